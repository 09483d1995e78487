//! Groups failed input lines by error message.
//!
//! When a cluster is unavailable, thousands of records of several partitions fail interleaved.
//! Collecting them briefly lets each error be printed once, with all its lines.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// Line numbers by error message.
#[derive(Debug, Default)]
pub(super) struct FailedLines(BTreeMap<String, BTreeSet<u64>>);

impl FailedLines {
    pub(super) fn add(&mut self, line: u64, why: String) {
        self.0.entry(why).or_default().insert(line);
    }

    /// Drains the collected failures into one message per error.
    pub(super) fn take(&mut self) -> Vec<String> {
        let by_error = std::mem::take(&mut self.0).into_iter();
        by_error.map(|(why, lines)| format!("{}: {why}", spans(lines))).collect()
    }
}

/// Formats ascending line numbers as ranges: `line 7`, `lines 2, 5 to 9`.
pub(super) fn spans(lines: impl IntoIterator<Item = u64>) -> String {
    let mut spans: Vec<(u64, u64)> = Vec::new();
    for line in lines {
        match spans.last_mut() {
            // A line number can repeat, because several objects of an array may share a line.
            Some((_, last)) if line == *last || line == *last + 1 => *last = line,
            _ => spans.push((line, line)),
        }
    }
    let is_one = matches!(spans[..], [(first, last)] if first == last);
    let mut text = if is_one { "line" } else { "lines" }.to_owned();
    for (index, (first, last)) in spans.iter().enumerate() {
        text.push_str(if index == 0 { " " } else { ", " });
        let _ =
            if first == last { write!(text, "{first}") } else { write!(text, "{first} to {last}") };
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_error_is_reported_once_with_all_its_lines() {
        let mut failed_lines = FailedLines::default();
        for line in [9, 3, 4, 5, 1] {
            failed_lines.add(line, "too large".to_owned());
        }
        failed_lines.add(2, "expired".to_owned());
        assert_eq!(failed_lines.take(), ["line 2: expired", "lines 1, 3 to 5, 9: too large"]);
        assert_eq!(failed_lines.take(), [""; 0]);
    }

    #[test]
    fn lines_are_formatted_as_ranges() {
        assert_eq!(spans([7]), "line 7");
        assert_eq!(spans([7, 7]), "line 7");
        assert_eq!(spans([7, 8]), "lines 7 to 8");
        assert_eq!(spans([1, 3]), "lines 1, 3");
    }
}
