//! Splits input into numbered lines of bounded length.
//!
//! A line ends at a line feed. In text mode a carriage return before it is stripped too; spaces are
//! always kept. Bytes after the last line feed, if any, form a final line.

use bytes::Bytes;
use quipu_command::source::{InputKind, Source};
use tokio::io::AsyncBufRead;

use super::{InputError, Item};

/// Reads lines one by one.
#[derive(Debug)]
pub(crate) struct Lines<R> {
    source: Source<R>,
    number: u64,
    limit_bytes: usize,
    is_text: bool,
}

impl<R: AsyncBufRead + Unpin> Lines<R> {
    /// Creates a line reader. With [`InputKind::Bytes`], every byte but the line feed is kept.
    pub(crate) fn new(input: R, kind: InputKind, limit_bytes: usize) -> Lines<R> {
        let is_text = kind != InputKind::Bytes;
        Lines { source: Source::new(input, kind), number: 0, limit_bytes, is_text }
    }

    /// Returns the next line, or `None` at the end. Must not be called again after an error.
    pub(crate) async fn next(&mut self) -> Result<Option<Item>, InputError> {
        self.number += 1;
        let number = self.number;
        let mut line = Vec::new();
        loop {
            let available = self.source.available().await;
            let available = available.map_err(|cause| InputError::new(number, cause))?;
            let end = available.iter().position(|byte| *byte == b'\n');
            let taken = end.unwrap_or(available.len());
            if line.len() + taken > self.limit_bytes {
                let cause = format!("longer than {} bytes", self.limit_bytes);
                return Err(InputError::new(number, cause));
            }
            line.extend_from_slice(&available[..taken]);
            let is_end_of_input = available.is_empty();
            self.source.consume(taken + usize::from(end.is_some()));
            if is_end_of_input && line.is_empty() {
                return Ok(None);
            }
            if end.is_some() || is_end_of_input {
                if self.is_text {
                    self.trim(&mut line, is_end_of_input)?;
                }
                return Ok(Some(Item { line: number, bytes: Bytes::from(line) }));
            }
        }
    }

    /// Returns the input from `first` on, which is the only line that was read.
    pub(super) fn into_source(mut self, first: &Item) -> Source<R> {
        self.source.unread(&[&first.bytes[..], b"\n"].concat());
        self.source
    }

    fn trim(&self, line: &mut Vec<u8>, is_end_of_input: bool) -> Result<(), InputError> {
        if line.last() == Some(&b'\r') {
            line.pop();
        }
        if is_end_of_input && self.number == 1 && line.contains(&b'\r') {
            let cause = "the lines end in carriage returns alone, as on old Macs; `tr '\\r' '\\n'` \
                         makes lines of them, and -i raw appends all of it as one record";
            return Err(InputError::new(1, cause));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    async fn lines(input: &[u8], kind: InputKind, limit: usize) -> Result<Vec<String>, String> {
        let mut lines = Lines::new(BufReader::with_capacity(3, input), kind, limit);
        let mut read = Vec::new();
        while let Some(item) = lines.next().await.map_err(|error| error.to_string())? {
            assert_eq!(item.line, u64::try_from(read.len()).unwrap() + 1);
            read.push(String::from_utf8(item.bytes.to_vec()).unwrap());
        }
        Ok(read)
    }

    #[tokio::test]
    async fn a_line_is_a_text_without_its_end() {
        let read = lines(b"one\n\n three \r\nlast", InputKind::Text, 100).await.unwrap();
        assert_eq!(read, ["one", "", " three ", "last"]);
        assert_eq!(lines(b"one\r\n", InputKind::Text, 100).await.unwrap(), ["one"]);
        assert_eq!(lines(b"", InputKind::Text, 100).await.unwrap(), Vec::<String>::new());
    }

    #[tokio::test]
    async fn raw_lines_keep_every_byte() {
        let read = lines(b"\xef\xbb\xbfone\r\n\ntwo\rthree", InputKind::Bytes, 100).await.unwrap();
        assert_eq!(read, ["\u{feff}one\r", "", "two\rthree"]);
    }

    #[tokio::test]
    async fn lines_of_an_old_mac_are_refused_and_a_carriage_return_within_a_line_is_not() {
        let error = lines(b"one\rtwo\r", InputKind::Text, 100).await.unwrap_err();
        assert!(error.starts_with("line 1: the lines end in carriage returns"), "{error}");
        assert_eq!(lines(b"1%\r2%\n", InputKind::Text, 100).await.unwrap(), ["1%\r2%"]);
    }

    #[tokio::test]
    async fn a_line_over_the_limit_is_an_error_with_its_number() {
        assert_eq!(lines(b"abcd\nabcd", InputKind::Text, 4).await.unwrap(), ["abcd", "abcd"]);
        let error = lines(b"abcd\nabcde\n", InputKind::Text, 4).await.unwrap_err();
        assert_eq!(error, "line 2: longer than 4 bytes");
    }
}
