//! Splits input into JSON objects in any layout: one per line, pretty-printed, or in arrays.
//!
//! An object on a single line is returned byte for byte. One that spans lines is minified, because
//! records are printed one per line. Only one object is in memory at a time, even in an endless
//! array.

use bytes::Bytes;
use quipu_command::source::{InputKind, Source};
use quipu_query::json::on_one_line;
use quipu_query::json_error;
use serde::de::IgnoredAny;
use tokio::io::AsyncBufRead;

use super::{InputError, Item};

/// Reads objects one by one.
#[derive(Debug)]
pub(crate) struct JsonValues<R> {
    source: Source<R>,
    /// The line of the next byte, counted from 1.
    line: u64,
    nesting: Nesting,
    limit_bytes: usize,
}

/// The parser's position in the top-level structure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Nesting {
    /// Outside of any array.
    Top,
    /// In the array that began on this line.
    Array(u64, Expected),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expected {
    ValueOrEnd,
    CommaOrEnd,
    Value,
}

impl<R: AsyncBufRead + Unpin> JsonValues<R> {
    pub(crate) fn new(input: R, limit_bytes: usize) -> JsonValues<R> {
        JsonValues::of_source(Source::new(input, InputKind::Json), limit_bytes)
    }

    pub(super) fn of_source(source: Source<R>, limit_bytes: usize) -> JsonValues<R> {
        JsonValues { source, line: 1, nesting: Nesting::Top, limit_bytes }
    }

    /// Returns the next item, which is not yet validated as an object, or `None` at the end. Must
    /// not be called again after an error.
    pub(crate) async fn next(&mut self) -> Result<Option<Item>, InputError> {
        loop {
            let next = self.skip_whitespace(true).await?;
            let (began, expected) = match (self.nesting, next) {
                (Nesting::Top, None) => return Ok(None),
                (Nesting::Top, Some(b'[')) => {
                    self.source.consume(1);
                    self.nesting = Nesting::Array(self.line, Expected::ValueOrEnd);
                    continue;
                }
                (Nesting::Top, Some(_)) => return self.value().await.map(Some),
                (Nesting::Array(began, _), None) => {
                    return Err(InputError::new(began, "the array that begins here has no end"));
                }
                (Nesting::Array(began, expected), Some(_)) => (began, expected),
            };
            match (expected, next) {
                (Expected::ValueOrEnd | Expected::CommaOrEnd, Some(b']')) => {
                    self.source.consume(1);
                    self.nesting = Nesting::Top;
                }
                (Expected::CommaOrEnd, Some(b',')) => {
                    self.source.consume(1);
                    self.nesting = Nesting::Array(began, Expected::Value);
                }
                (Expected::CommaOrEnd, _) => {
                    let cause = "no comma between two values of an array";
                    return Err(InputError::new(self.line, cause));
                }
                (Expected::Value, Some(b']')) => {
                    let cause = "a comma, and no value behind it, at the end of an array";
                    return Err(InputError::new(self.line, cause));
                }
                (Expected::ValueOrEnd | Expected::Value, _) => {
                    self.nesting = Nesting::Array(began, Expected::CommaOrEnd);
                    return self.value().await.map(Some);
                }
            }
        }
    }

    /// Skips whitespace, including line feeds if `over_lines` is set, and peeks at the next byte.
    async fn skip_whitespace(&mut self, over_lines: bool) -> Result<Option<u8>, InputError> {
        loop {
            let line = self.line;
            let available = self.source.available().await;
            let available = available.map_err(|cause| InputError::new(line, cause))?;
            let Some(next) = available.first().copied() else { return Ok(None) };
            match next {
                b' ' | b'\t' | b'\r' => {}
                b'\n' if over_lines => self.line += 1,
                _ => return Ok(Some(next)),
            }
            self.source.consume(1);
        }
    }

    async fn value(&mut self) -> Result<Item, InputError> {
        let line = self.line;
        let mut text = Vec::new();
        let mut scan = Scan { is_element: self.nesting != Nesting::Top, ..Scan::default() };
        // An object that is not closed on its first line may be malformed. Validate it each time
        // its line count doubles, so that the error is reported before the whole input is buffered.
        let mut check_at_line = line + 1;
        while !scan.is_over {
            let available = self.source.available().await;
            let available = available.map_err(|cause| InputError::new(self.line, cause))?;
            if available.is_empty() {
                break;
            }
            let taken = scan.take(available);
            if text.len() + taken > self.limit_bytes {
                let cause = format!("longer than {} bytes", self.limit_bytes);
                return Err(InputError::new(line, cause));
            }
            text.extend_from_slice(&available[..taken]);
            self.source.consume(taken);
            self.line = line + scan.line_feeds;
            if self.line >= check_at_line && !scan.is_over {
                check(&text, line, false)?;
                check_at_line = line + 2 * scan.line_feeds;
            }
        }
        if scan.line_feeds > 0 {
            check(&text, line, true)?;
            text = on_one_line(&text);
        }
        if self.nesting == Nesting::Top {
            self.check_rest_of_line(&text).await?;
        }
        Ok(Item { line, bytes: Bytes::from(text) })
    }

    /// Rejects trailing garbage on an object's line BEFORE the object is returned.
    async fn check_rest_of_line(&mut self, text: &[u8]) -> Result<(), InputError> {
        let next = self.skip_whitespace(false).await?;
        let cause = match next {
            None | Some(b'\n' | b'{' | b'[') => return Ok(()),
            // The item is not an object at all; the caller reports that when it parses it.
            Some(_) if text.first() != Some(&b'{') => return Ok(()),
            Some(b',') => "a comma behind the object; objects with commas between them stand in \
                           an array, [ … ]"
                .to_owned(),
            Some(byte) => format!("`{}` behind the object", char::from(byte).escape_default()),
        };
        Err(InputError::new(self.line, cause))
    }
}

/// Checks that multi-line text is valid JSON or, unless `is_complete`, a prefix of valid JSON.
fn check(text: &[u8], line: u64, is_complete: bool) -> Result<(), InputError> {
    match serde_json::from_slice::<IgnoredAny>(text) {
        Ok(_) => Ok(()),
        Err(error) if error.is_eof() && !is_complete => Ok(()),
        Err(error) if error.is_eof() => {
            Err(InputError::new(line, "the object that begins here has no end"))
        }
        Err(error) => {
            let at = line + u64::try_from(error.line()).unwrap_or(1) - 1;
            let fault = json_error::text(&error);
            Err(InputError::new(line, format!("the object that begins here: {fault} of line {at}")))
        }
    }
}

/// Tracks nesting and strings to find the end of an object.
#[derive(Debug, Default)]
struct Scan {
    /// The item is an element of an array, and so may be any JSON value.
    is_element: bool,
    depth: u32,
    in_string: bool,
    is_escaped: bool,
    first: Option<u8>,
    is_over: bool,
    line_feeds: u64,
}

impl Scan {
    /// Returns how many of `bytes` belong to the item. Outside of an array, an item that is not an
    /// object ends with its line.
    fn take(&mut self, bytes: &[u8]) -> usize {
        for (index, byte) in bytes.iter().enumerate() {
            let first = self.first.unwrap_or(*byte);
            let has_brackets = first == b'{' || (first == b'[' && self.is_element);
            let ends_element = self.is_element
                && !has_brackets
                && !self.in_string
                && self.first.is_some()
                && b",] \t\r".contains(byte);
            if ends_element || (*byte == b'\n' && (self.in_string || !has_brackets)) {
                self.is_over = true;
                return index;
            }
            self.line_feeds += u64::from(*byte == b'\n');
            self.step(*byte);
            if has_brackets && self.depth == 0 {
                self.is_over = true;
                return index + 1;
            }
        }
        bytes.len()
    }

    fn step(&mut self, byte: u8) {
        self.first.get_or_insert(byte);
        match byte {
            _ if self.is_escaped => self.is_escaped = false,
            b'\\' if self.in_string => self.is_escaped = true,
            b'"' => self.in_string = !self.in_string,
            _ if self.in_string => {}
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => self.depth = self.depth.saturating_sub(1),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, BufReader};

    use super::*;

    async fn values(input: &[u8]) -> Result<Vec<(u64, String)>, String> {
        let mut known = None;
        for piece in [1, 7, 1_000] {
            let mut values = JsonValues::new(BufReader::with_capacity(piece, input), 1_000);
            let mut read = Vec::new();
            while let Some(item) = values.next().await.map_err(|error| error.to_string())? {
                read.push((item.line, String::from_utf8(item.bytes.to_vec()).unwrap()));
            }
            assert!(known.is_none_or(|known| known == read), "cut into pieces of {piece} bytes");
            known = Some(read);
        }
        Ok(known.unwrap())
    }

    async fn texts(input: &str) -> Vec<String> {
        let read = values(input.as_bytes()).await;
        read.unwrap_or_else(|error| panic!("{input}: {error}"))
            .into_iter()
            .map(|item| item.1)
            .collect()
    }

    #[tokio::test]
    async fn the_elements_of_an_array_are_any_values() {
        let read = texts("[1, \"a, ]\" ,[2,\n[3]],\r\nnull\r\n]").await;
        assert_eq!(read, ["1", "\"a, ]\"", "[2,[3]]", "null"]);
    }

    async fn error_of(input: &str) -> String {
        values(input.as_bytes()).await.expect_err(input)
    }

    #[tokio::test]
    async fn objects_are_the_same_in_every_layout() {
        let wanted = [r#"{"a":"{ \"x\" ]"}"#, r#"{"b":[1,{"c":"\\"}]}"#];
        let [a, b] = wanted;
        for input in [
            format!("{a}\n{b}\n"),
            format!("{a}\r\n\r\n  \n{b}"),
            format!("{a}\r{b}\r"),
            format!("{a} {b}"),
            format!("[{a},{b}]"),
            format!("[{a}]\n[{b}]\n[]\n"),
            format!("[\n{a}\n,\n{b}\n]\n"),
            "{\n  \"a\": \"{ \\\"x\\\" ]\"\n}\n{\"b\":\n[1, {\n\"c\": \"\\\\\"}]}".to_owned(),
        ] {
            assert_eq!(texts(&input).await, wanted, "{input}");
        }
        assert_eq!(texts("").await, [""; 0]);
        assert_eq!(texts("\n \n").await, [""; 0]);
    }

    #[tokio::test]
    async fn an_object_on_one_line_keeps_its_bytes_and_line_number() {
        let read = values(b"\n {\"a\" : 1.50 } \n[\n{\"b\": 2},\n{\n\"c\":3}]").await.unwrap();
        let read: Vec<_> = read.iter().map(|(line, text)| (*line, text.as_str())).collect();
        assert_eq!(read, [(2, "{\"a\" : 1.50 }"), (4, "{\"b\": 2}"), (5, "{\"c\":3}")]);
    }

    #[tokio::test]
    async fn what_is_no_object_is_given_as_the_line_it_is() {
        assert_eq!(texts("// exported\n{\"a\":1}").await, ["// exported", "{\"a\":1}"]);
        assert_eq!(texts("x {\n{\"a\":1}").await, ["x {", "{\"a\":1}"]);
        assert_eq!(texts("{\"a\":\"b}\n{\"a\":1}").await, ["{\"a\":\"b}", "{\"a\":1}"]);
    }

    #[tokio::test]
    async fn a_faulty_layout_is_an_error_with_its_line() {
        for (input, wanted) in [
            ("{}\n{},\n", "line 2: a comma behind the object"),
            ("{} x\n", "line 1: `x` behind the object"),
            ("[{},\n{}\n", "line 1: the array that begins here has no end"),
            ("[{}\n{}]", "line 2: no comma between two values"),
            ("[{},\n]", "line 2: a comma, and no value behind it"),
            ("{}\n{\"a\":\n1", "line 2: the object that begins here has no end"),
            ("{\"a\":1\n{\"a\":2}\n", "line 1: the object that begins here: expected `,` or `}`"),
        ] {
            let error = error_of(input).await;
            assert!(error.starts_with(wanted), "{input:?}: {error}");
        }
        let long = format!("{{\"a\":\"{}\"}}", "x".repeat(1_000));
        assert_eq!(error_of(&long).await, "line 1: longer than 1000 bytes");
    }

    #[tokio::test]
    async fn a_pipe_that_stays_open_gives_each_object_and_each_fault_with_its_line() {
        let (mut writer, reader) = tokio::io::duplex(1_000);
        let mut values = JsonValues::new(BufReader::new(reader), 1_000);
        writer.write_all(b"{\"a\":1}\n").await.unwrap();
        assert_eq!(values.next().await.unwrap().unwrap().bytes, "{\"a\":1}");
        writer.write_all(b"{\"a\":1\n{\"a\":2}\n").await.unwrap();
        let error = values.next().await.unwrap_err();
        assert_eq!(error.line, 2);
        drop(writer);
    }
}
