//! Formats `serde_json` errors without their line number, which is relative to one record. The
//! caller adds the line number within the input.

/// Bytes of input quoted from the position of the error.
const SHOWN_BYTES: usize = 16;

/// The error's text, with the column but without the line.
pub fn text(error: &serde_json::Error) -> String {
    let text = error.to_string();
    match text.rsplit_once(" at line ") {
        Some((what, _)) => format!("{what} at column {}", error.column()),
        None => text,
    }
}

/// Like [`text`], followed by an excerpt of `line` at the error.
pub fn text_in(error: &serde_json::Error, line: &[u8]) -> String {
    let text = text(error);
    // For most errors, the column is the 1-based position of the offending byte.
    let from = error.column().saturating_sub(1).min(line.len());
    let until = line.len().min(from + SHOWN_BYTES);
    match String::from_utf8_lossy(&line[from..until]).trim() {
        "" => text,
        there => format!("{text}, `{}`", there.escape_debug()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_column_stays_and_the_line_goes() {
        let error = serde_json::from_str::<u64>("x").unwrap_err();
        assert_eq!(text(&error), "expected value at column 1");
    }

    #[test]
    fn what_is_wrong_is_shown() {
        for (line, wanted) in [
            ("// exported 2022-11-07", "expected value at column 1, `// exported 2022`"),
            ("{\"a\":NaN}", "expected value at column 6, `NaN}`"),
            ("{\"a\":1", "EOF while parsing an object at column 6, `1`"),
        ] {
            let error = serde_json::from_str::<serde_json::Value>(line).unwrap_err();
            assert_eq!(text_in(&error, line.as_bytes()), wanted);
        }
    }
}
