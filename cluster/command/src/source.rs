//! Detects the encoding of an input and streams it as UTF-8.
//!
//! A byte-order mark (BOM) is stripped, and UTF-16 is converted. Compressed input is rejected, with
//! the command that unpacks it, BEFORE any line is appended. Detection never waits for bytes after
//! a line feed, so each line of an open pipe is available as soon as it arrives.

use std::fmt;

use encoding_rs::{Decoder, DecoderResult, Encoding, UTF_8, UTF_16BE, UTF_16LE};
use tokio::io::{AsyncBufRead, AsyncBufReadExt as _};

/// The expected content of an input, which decides how its encoding is detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum InputKind {
    /// Raw bytes: no detection and no conversion.
    Bytes,
    /// Any text. UTF-16 needs a BOM.
    Text,
    /// JSON. Its first character is ASCII, so UTF-16 is recognized even without a BOM.
    Json,
}

/// Magic numbers of compressed files, with the command that unpacks each. None has a line feed.
const COMPRESSED: [(&[u8], &str); 6] = [
    (b"\x1f\x8b", "gzip -dc"),
    (b"\x28\xb5\x2f\xfd", "zstd -dc"),
    (b"\xfd7zXZ\0", "xz -dc"),
    (b"BZh91AY&SY", "bzip2 -dc"),
    (b"\x04\x22\x4d\x18", "lz4 -dc"),
    (b"PK\x03\x04", "unzip -p"),
];

const BOM_UTF_8: &[u8] = b"\xef\xbb\xbf";
const BOMS_UTF_32: [&[u8]; 2] = [b"\xff\xfe\0\0", b"\0\0\xfe\xff"];

/// A buffered input that yields UTF-8, or raw bytes for [`InputKind::Bytes`].
#[derive(Debug)]
pub struct Source<R> {
    input: R,
    kind: InputKind,
    is_detected: bool,
    utf16: Option<Utf16>,
    /// Bytes that were read for detection, or decoded. They are returned before any more input.
    ready: Vec<u8>,
    ready_at: usize,
}

/// The result of detecting the encoding from the first bytes.
#[derive(Debug, PartialEq, Eq)]
enum Detection {
    /// More bytes are needed.
    More,
    /// UTF-8 or binary data, passed through after a BOM of this length.
    Plain(usize),
    Utf16 {
        encoding: &'static Encoding,
        bom_bytes: usize,
    },
    Rejected(String),
}

impl<R: AsyncBufRead + Unpin> Source<R> {
    pub fn new(input: R, kind: InputKind) -> Source<R> {
        let is_detected = kind == InputKind::Bytes;
        Source { input, kind, is_detected, utf16: None, ready: Vec::new(), ready_at: 0 }
    }

    /// Returns the next bytes without consuming them. The slice is empty only at the end.
    ///
    /// # Errors
    /// A message for the user if the input can't be read or decoded.
    pub async fn available(&mut self) -> Result<&[u8], String> {
        if !self.is_detected {
            self.open().await?;
            self.is_detected = true;
        }
        if self.utf16.is_some() {
            self.decode().await?;
        }
        if self.ready_at < self.ready.len() {
            return Ok(&self.ready[self.ready_at..]);
        }
        if self.utf16.is_some() {
            return Ok(&[]);
        }
        self.input.fill_buf().await.map_err(|error| format!("can't read: {error}"))
    }

    /// Consumes `count` of the bytes that [`Source::available`] returned.
    pub fn consume(&mut self, count: usize) {
        if self.ready_at < self.ready.len() {
            self.ready_at += count;
        } else {
            self.input.consume(count);
        }
    }

    /// Puts consumed bytes back in front of the rest.
    pub fn unread(&mut self, bytes: &[u8]) {
        self.ready = [bytes, &self.ready[self.ready_at..]].concat();
        self.ready_at = 0;
    }

    async fn open(&mut self) -> Result<(), String> {
        let mut is_end = false;
        loop {
            match detect(&self.ready, is_end, self.kind) {
                Detection::More => {}
                Detection::Plain(bom_bytes) => {
                    self.ready_at = bom_bytes;
                    return Ok(());
                }
                Detection::Utf16 { encoding, bom_bytes } => {
                    let head = std::mem::take(&mut self.ready);
                    let utf16 = self.utf16.insert(Utf16::new(encoding));
                    utf16.decode_into(&head[bom_bytes..], &mut self.ready, false)?;
                    return Ok(());
                }
                Detection::Rejected(why) => return Err(why),
            }
            let next =
                self.input.fill_buf().await.map_err(|error| format!("can't read: {error}"))?;
            match next.first() {
                Some(byte) => {
                    self.ready.push(*byte);
                    self.input.consume(1);
                }
                None => is_end = true,
            }
        }
    }

    /// Decodes UTF-16 input until `ready` has unconsumed bytes or the input has ended.
    async fn decode(&mut self) -> Result<(), String> {
        let Some(utf16) = &mut self.utf16 else { return Ok(()) };
        while self.ready_at >= self.ready.len() && !utf16.is_finished {
            self.ready.clear();
            self.ready_at = 0;
            let next =
                self.input.fill_buf().await.map_err(|error| format!("can't read: {error}"))?;
            let count = next.len();
            utf16.decode_into(next, &mut self.ready, count == 0)?;
            self.input.consume(count);
        }
        Ok(())
    }
}

/// Detects the encoding from `head`. Requests more bytes only while `head` has no line feed.
fn detect(head: &[u8], is_end: bool, kind: InputKind) -> Detection {
    if let Some((_, unpack)) = COMPRESSED.iter().find(|(magic, _)| head.starts_with(magic)) {
        let sheet =
            if head.starts_with(b"PK") { ". Save a spreadsheet as CSV instead" } else { "" };
        return Detection::Rejected(format!(
            "the input is compressed; `{unpack} FILE | quipu append …` appends what is in it{sheet}"
        ));
    }
    if BOMS_UTF_32.iter().any(|mark| head.starts_with(mark)) {
        let why = "the input is UTF-32; `iconv -f UTF-32 -t UTF-8 FILE` makes it UTF-8";
        return Detection::Rejected(why.to_owned());
    }
    let magics = COMPRESSED.iter().map(|(magic, _)| *magic).chain(BOMS_UTF_32).chain([BOM_UTF_8]);
    let may_become = |magic: &[u8]| head.len() < magic.len() && magic.starts_with(head);
    if !is_end && magics.into_iter().any(may_become) {
        return Detection::More;
    }
    match Encoding::for_bom(head) {
        Some((encoding, bom_bytes)) if encoding == UTF_8 => Detection::Plain(bom_bytes),
        Some((encoding, bom_bytes)) => Detection::Utf16 { encoding, bom_bytes },
        None if !is_end && matches!(head, [0xfe | 0xff]) => Detection::More,
        None => detect_without_bom(head, is_end, kind),
    }
}

/// Detects UTF-16 without a BOM: in Latin scripts, every other byte is zero.
fn detect_without_bom(head: &[u8], is_end: bool, kind: InputKind) -> Detection {
    let is_text = |byte: &u8| (b' '..=b'~').contains(byte) || *byte == b'\t' || *byte == b'\r';
    let wanted = if kind == InputKind::Json { 2 } else { 4 };
    let of_order = |is_big_endian: bool| {
        (0..).zip(head).take(wanted).all(|(index, byte)| {
            let is_high_byte = (index % 2 == 0) == is_big_endian;
            if is_high_byte { *byte == 0 } else { is_text(byte) }
        })
    };
    let Some(is_big_endian) = [false, true].into_iter().find(|order| of_order(*order)) else {
        return Detection::Plain(0);
    };
    let encoding = if is_big_endian { UTF_16BE } else { UTF_16LE };
    match (head.len() < wanted, kind) {
        (true, _) if is_end => Detection::Plain(0),
        (true, _) => Detection::More,
        // JSON in UTF-8 never contains a zero byte, so this is certain.
        (false, InputKind::Json) => Detection::Utf16 { encoding, bom_bytes: 0 },
        (false, _) => {
            let name = encoding.name();
            Detection::Rejected(format!(
                "the input looks like UTF-16 without a byte-order mark; `iconv -f {name} -t UTF-8 \
                 FILE` makes it UTF-8, and -i raw appends the bytes as they are"
            ))
        }
    }
}

const NOT_UTF_16: &str = "the input began as UTF-16 and is not";

/// A streaming UTF-16 decoder. Chunks may end within a code unit or a surrogate pair.
struct Utf16 {
    decoder: Decoder,
    /// The last chunk was decoded. `encoding_rs` panics if the decoder is used after that.
    is_finished: bool,
}

impl Utf16 {
    fn new(encoding: &'static Encoding) -> Utf16 {
        Utf16 { decoder: encoding.new_decoder_without_bom_handling(), is_finished: false }
    }

    /// Appends `chunk` to `out` as UTF-8. Malformed input is an error, and is never replaced.
    fn decode_into(&mut self, chunk: &[u8], out: &mut Vec<u8>, is_end: bool) -> Result<(), String> {
        let bytes_max = self.decoder.max_utf8_buffer_length_without_replacement(chunk.len());
        let start = out.len();
        out.resize(start + bytes_max.expect("a chunk is far smaller than usize::MAX"), 0);
        let (result, _, written) =
            self.decoder.decode_to_utf8_without_replacement(chunk, &mut out[start..], is_end);
        out.truncate(start + written);
        self.is_finished = is_end;
        match result {
            DecoderResult::InputEmpty => Ok(()),
            DecoderResult::Malformed(..) => Err(NOT_UTF_16.to_owned()),
            DecoderResult::OutputFull => unreachable!("the buffer has the worst-case size"),
        }
    }
}

impl fmt::Debug for Utf16 {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Utf16").field(self.decoder.encoding()).finish()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::BufReader;

    use super::*;

    async fn read(input: &[u8], kind: InputKind) -> Result<Vec<u8>, String> {
        let mut whole = Vec::new();
        for piece in [1, 3, 1_000] {
            let mut source = Source::new(BufReader::with_capacity(piece, input), kind);
            let mut read = Vec::new();
            loop {
                let available = source.available().await?;
                if available.is_empty() {
                    break;
                }
                // Consume only a part, as a caller that stops at a line feed does.
                let taken = available.len().div_ceil(2);
                read.extend_from_slice(&available[..taken]);
                source.consume(taken);
            }
            assert!(whole.is_empty() || whole == read, "cut into pieces of {piece} bytes");
            whole = read;
        }
        Ok(whole)
    }

    fn utf16(text: &str, is_big_endian: bool) -> Vec<u8> {
        let bytes = |unit: u16| if is_big_endian { unit.to_be_bytes() } else { unit.to_le_bytes() };
        text.encode_utf16().flat_map(bytes).collect()
    }

    #[tokio::test]
    async fn a_byte_order_mark_is_no_part_of_a_text() {
        let marked = b"\xef\xbb\xbfone\n";
        assert_eq!(read(marked, InputKind::Text).await.unwrap(), b"one\n");
        assert_eq!(read(marked, InputKind::Bytes).await.unwrap(), marked);
        for text in ["", "a", "\n", "\u{feff}", "(\u{b5}", "BZ\n", "P"] {
            let text = text.trim_start_matches('\u{feff}').as_bytes();
            assert_eq!(read(text, InputKind::Text).await.unwrap(), text);
        }
    }

    #[tokio::test]
    async fn utf_16_becomes_utf_8() {
        let text = "\u{feff}{\"name\":\"Zo\u{eb} \u{1d11e}\"}\r\n";
        let wanted = text.trim_start_matches('\u{feff}');
        for is_big_endian in [false, true] {
            let marked = utf16(text, is_big_endian);
            assert_eq!(read(&marked, InputKind::Text).await.unwrap(), wanted.as_bytes());
            let unmarked = utf16(wanted, is_big_endian);
            assert_eq!(read(&unmarked, InputKind::Json).await.unwrap(), wanted.as_bytes());
            let refused = read(&unmarked, InputKind::Text).await.unwrap_err();
            assert!(refused.contains("iconv -f UTF-16"), "{refused}");
            assert!(read(&marked[..marked.len() - 1], InputKind::Text).await.is_err());
        }
    }

    #[tokio::test]
    async fn an_unpaired_surrogate_is_an_error() {
        for input in [&b"\xff\xfea\0\0\xd8"[..], b"\xff\xfe\0\xd8a\0", b"\xfe\xff\xdc\0"] {
            assert_eq!(read(input, InputKind::Text).await.unwrap_err(), NOT_UTF_16, "{input:?}");
        }
    }

    #[tokio::test]
    async fn compressed_input_is_rejected_with_the_command_that_unpacks_it() {
        let packed = zstd::encode_all(&b"one\n"[..], 1).unwrap();
        let refused = read(&packed, InputKind::Text).await.unwrap_err();
        assert!(refused.contains("`zstd -dc FILE | quipu append"), "{refused}");
        assert!(read(b"\x1f\x8b\x08\x00", InputKind::Json).await.unwrap_err().contains("gzip -dc"));
        assert_eq!(read(&packed, InputKind::Bytes).await.unwrap(), packed);
    }

    #[test]
    fn nothing_behind_a_line_feed_is_waited_for() {
        for head in [&b"a\n"[..], b"\n", b"{\n", b"B\n", b"(\n", b"\xef\n", b"\xff\n"] {
            assert_ne!(detect(head, false, InputKind::Text), Detection::More, "{head:?}");
            assert_ne!(detect(head, false, InputKind::Json), Detection::More, "{head:?}");
        }
    }
}
