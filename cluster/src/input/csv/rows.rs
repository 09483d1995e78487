//! Splits CSV text, which arrives in pieces, into rows of cells (RFC 4180, with any line ends).

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::args::Quoting;
use crate::input::InputError;

/// Bytes that are unquoted at once.
const STEP_BYTES: usize = 256;

/// How much of a cell or a row a message shows.
const SHOWN_CHARS_MAX: usize = 60;

/// The cells of one row.
#[derive(Debug, Clone, Default)]
pub(super) struct Row {
    /// Counts rows from 0. Blank lines are no rows.
    pub(super) number: usize,
    /// The lines on which it begins and ends, counted from 1.
    pub(super) line: u64,
    pub(super) line_last: u64,
    pub(super) cells: Vec<Vec<u8>>,
    /// How many of its separators are followed by a blank.
    pub(super) padded_count: usize,
    /// It has a quote that encloses no cell.
    pub(super) has_stray_quote: bool,
    /// The two readings of a cell whose first quote may be text, unless `--quoting` decides.
    pub(super) doubt: Option<String>,
}

#[derive(Debug)]
pub(super) struct RowParser {
    reader: Box<Reader>,
    separator: u8,
    quoting: Option<Quoting>,
    /// The blanks after a separator belong to no cell. Those before a quote never do.
    pub(super) is_padded: bool,
    limit_bytes: usize,
    /// The unfinished row, its unfinished cell, and the bytes of input that they took.
    row: Row,
    cell: Vec<u8>,
    bytes: usize,
    start: CellStart,
}

/// How the unfinished cell begins.
#[derive(Debug)]
enum CellStart {
    /// It has only this many blanks so far.
    Blanks(usize),
    Plain,
    /// With its text as it is written.
    Quote(Vec<u8>),
}

impl Row {
    /// A cell that the row lacks is empty.
    pub(super) fn text(&self, column: usize) -> Result<&str, &'static str> {
        str::from_utf8(self.cells.get(column).map_or(&[], Vec::as_slice)).map_err(|_| {
            "the text is not UTF-8; save it as \"CSV UTF-8\", or convert it with `iconv -f \
             WINDOWS-1252 -t UTF-8 FILE`"
        })
    }

    /// The number of cells that are not blank.
    pub(super) fn filled(&self) -> usize {
        self.cells.iter().filter(|cell| !cell.trim_ascii().is_empty()).count()
    }

    /// The number of cells up to the last one that is not blank.
    pub(super) fn width(&self) -> usize {
        self.cells.iter().rposition(|cell| !cell.trim_ascii().is_empty()).map_or(0, |at| at + 1)
    }
}

impl RowParser {
    pub(super) fn new(separator: u8, quoting: Option<Quoting>, limit_bytes: usize) -> RowParser {
        let has_quotes = quoting != Some(Quoting::Off);
        RowParser {
            reader: Box::new(ReaderBuilder::new().delimiter(separator).quoting(has_quotes).build()),
            separator,
            quoting,
            is_padded: false,
            limit_bytes,
            row: Row::default(),
            cell: Vec::new(),
            bytes: 0,
            start: CellStart::Blanks(0),
        }
    }

    /// The line on which the unfinished row begins.
    pub(super) fn line(&self) -> u64 {
        if self.bytes == 0 { self.reader.line() } else { self.row.line }
    }

    /// Parses the start of `input`, which is not empty. Returns the bytes used, and a finished row.
    pub(super) fn feed(&mut self, input: &[u8]) -> Result<(usize, Option<Row>), InputError> {
        let mut unquoted = [0; STEP_BYTES];
        if self.bytes == 0 && matches!(input[0], b'\r' | b'\n') {
            self.reader.read_field(&input[..1], &mut unquoted);
            return Ok((1, None));
        }
        self.row.line = self.line();
        let (result, used, written) = if self.skips_blank(input[0]) {
            (ReadFieldResult::InputEmpty, 1, 0)
        } else {
            self.reader.read_field(input, &mut unquoted)
        };
        self.cell.extend_from_slice(&unquoted[..written]);
        if let CellStart::Quote(text) = &mut self.start {
            text.extend_from_slice(&input[..used]);
        }
        self.bytes += used;
        if self.bytes > self.limit_bytes {
            let cause = format!("longer than {} bytes; is a quote not closed?", self.limit_bytes);
            return Err(InputError::new(self.row.line, cause));
        }
        let ReadFieldResult::Field { record_end } = result else { return Ok((used, None)) };
        match std::mem::replace(&mut self.start, CellStart::Blanks(0)) {
            CellStart::Quote(text) => self.check_quotes(&text[..text.len() - 1]),
            _ => self.row.has_stray_quote |= self.cell.contains(&b'"'),
        }
        self.row.cells.push(std::mem::take(&mut self.cell));
        if !record_end {
            return Ok((used, None));
        }
        self.bytes = 0;
        self.row.line_last = self.reader.line() - u64::from(input[..used].ends_with(b"\n"));
        let next = Row { number: self.row.number + 1, ..Row::default() };
        Ok((used, Some(std::mem::replace(&mut self.row, next))))
    }

    /// Returns the last row, if no line end follows it.
    pub(super) fn finish(&mut self) -> Result<Option<Row>, InputError> {
        let (_, row) = self.feed(b"\n")?;
        if self.bytes > 0 {
            let cause = "a quote is not closed; with --quoting off, quotes are text";
            return Err(InputError::new(self.row.line, cause));
        }
        Ok(row)
    }

    /// Holds the blanks after a separator back until `next` shows whether the cell has quotes.
    fn skips_blank(&mut self, next: u8) -> bool {
        let CellStart::Blanks(count) = self.start else { return false };
        if next == b' ' && next != self.separator && !self.row.cells.is_empty() {
            self.start = CellStart::Blanks(count + 1);
            return true;
        }
        self.row.padded_count += usize::from(count > 0);
        if next == b'"' && self.quoting != Some(Quoting::Off) {
            self.start = CellStart::Quote(Vec::new());
        } else {
            self.start = CellStart::Plain;
            self.cell.resize(if self.is_padded { 0 } else { count }, b' ');
        }
        false
    }

    /// Databases print tabs without quoting, so a cell may just begin with a quote. That shows in
    /// text after the closing one, or in a cell that has swallowed rows.
    fn check_quotes(&mut self, text: &[u8]) {
        let blank_count = text.iter().rev().take_while(|byte| **byte == b' ').count();
        let is_enclosed = text[1..text.len() - blank_count].strip_suffix(b"\"").is_some_and(|it| {
            it.chunk_by(u8::eq).all(|run| run[0] != b'"' || run.len().is_multiple_of(2))
        });
        if is_enclosed {
            self.cell.truncate(self.cell.len() - blank_count);
        }
        self.row.has_stray_quote |= !is_enclosed;
        let has_rows = self.separator == b'\t' && text.contains(&b'\t') && text.contains(&b'\n');
        if (has_rows || !is_enclosed) && self.quoting.is_none() && self.row.doubt.is_none() {
            let plain = text.split(|byte| [self.separator, b'\r', b'\n'].contains(byte)).next();
            self.row.doubt = Some(format!(
                "column {} is either `{}` (--quoting on) or `{}` (--quoting off)",
                self.row.cells.len() + 1,
                shown(&self.cell),
                shown(plain.unwrap_or_default())
            ));
        }
    }
}

/// The start of a text, on one line.
pub(super) fn shown(text: &[u8]) -> String {
    let escaped = |char: char| match char.is_control() {
        true => char.escape_default().to_string(),
        false => char.to_string(),
    };
    String::from_utf8_lossy(text).chars().take(SHOWN_CHARS_MAX).map(escaped).collect()
}
