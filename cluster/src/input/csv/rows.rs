//! Splits CSV text, which arrives in pieces, into rows of cells (RFC 4180, with any line ends).

use csv_core::{ReadFieldResult, Reader, ReaderBuilder};

use crate::input::InputError;

/// Bytes that are unquoted at once.
const STEP_BYTES: usize = 256;

/// The cells of one row.
#[derive(Debug, Clone, Default)]
pub(super) struct Row {
    /// Counts rows from 0. Blank lines are no rows.
    pub(super) number: usize,
    /// The lines on which it begins and ends, counted from 1.
    pub(super) line: u64,
    pub(super) line_last: u64,
    pub(super) cells: Vec<Vec<u8>>,
}

#[derive(Debug)]
pub(super) struct RowParser {
    reader: Box<Reader>,
    limit_bytes: usize,
    /// The unfinished row, its unfinished cell, and the bytes of input that they took.
    row: Row,
    cell: Vec<u8>,
    bytes: usize,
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
    pub(super) fn new(separator: u8, limit_bytes: usize) -> RowParser {
        let reader = Box::new(ReaderBuilder::new().delimiter(separator).build());
        RowParser { reader, limit_bytes, row: Row::default(), cell: Vec::new(), bytes: 0 }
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
        let (result, used, written) = self.reader.read_field(input, &mut unquoted);
        self.cell.extend_from_slice(&unquoted[..written]);
        self.bytes += used;
        if self.bytes > self.limit_bytes {
            let cause = format!("longer than {} bytes; is a quote not closed?", self.limit_bytes);
            return Err(InputError::new(self.row.line, cause));
        }
        let ReadFieldResult::Field { record_end } = result else { return Ok((used, None)) };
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
            return Err(InputError::new(self.row.line, "a quote is not closed"));
        }
        Ok(row)
    }
}
