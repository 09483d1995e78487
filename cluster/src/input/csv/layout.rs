//! Finds a table's separator and header in the start of its text, below any title. Where two
//! readings are equally likely, it refuses the table with both.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quipu_query::time::Written;

use super::rows::{Row, RowParser, shown};
use crate::args::{CsvArgs, Quoting};
use crate::input::InputError;

/// The first is chosen if none fits.
const SEPARATORS: [u8; 4] = *b",;\t|";
/// Stands for the separator of a table with one column.
const NO_SEPARATOR: u8 = 0;

/// How a table is written.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) separator: u8,
    /// The [number](Row::number) and the line of the header.
    pub(super) row_number: usize,
    pub(super) line: u64,
    /// Whether the detection has left out text above the header.
    pub(super) has_title: bool,
    /// Whether a blank follows each separator of the header.
    pub(super) is_padded: bool,
    /// Each column's name as a JSON string.
    pub(super) names: Vec<String>,
}

impl Layout {
    /// Returns `None` if the sample is blank.
    pub(super) fn of(sample: &[u8], args: &CsvArgs) -> Result<Option<Layout>, InputError> {
        // Excel understands a first line such as `sep=;`.
        let declared = match sample {
            [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] => Some(*separator),
            _ => None,
        };
        let rows_by = |separator| {
            let rows = rows_of(sample, separator, args.quoting).into_iter();
            let rows = rows.skip(usize::from(declared.is_some()));
            Vec::from_iter(
                rows.filter(|row| row.filled() > 0 && Some(row.line) >= args.header_line),
            )
        };
        let named = args.separator.as_ref().map(|separator| separator.0[0]).or(declared);
        let is_chosen = args.header_line.is_some();
        let separator = named.map_or_else(|| separator_of(rows_by, is_chosen), Ok)?;
        let rows = rows_by(separator);
        let at = match args.header_line {
            Some(line) => rows.iter().position(|row| row.line == line),
            None => {
                header_of(&rows).map(|at| checked_header(&rows, at, named.is_some())).transpose()?
            }
        };
        let Some(at) = at else {
            let is_blank =
                sample.iter().all(|byte| byte.is_ascii_whitespace() || *byte == separator);
            let cause = "there is no whole header; is a quote not closed?";
            let error = InputError::new(args.header_line.unwrap_or(1), cause);
            return if is_blank { Ok(None) } else { Err(error) };
        };
        let header = &rows[at];
        Ok(Some(Layout {
            separator,
            row_number: header.number,
            line: header.line,
            has_title: at > 0,
            is_padded: header.padded_count >= header.width().max(2) - 1,
            names: names_of(header, is_chosen).map_err(|why| InputError::new(header.line, why))?,
        }))
    }
}

/// The whole rows of the sample.
fn rows_of(mut sample: &[u8], separator: u8, quoting: Option<Quoting>) -> Vec<Row> {
    let mut parser = RowParser::new(separator, quoting, usize::MAX);
    let mut rows = Vec::new();
    while !sample.is_empty()
        && let Ok((used, row)) = parser.feed(sample)
    {
        rows.extend(row);
        sample = &sample[used..];
    }
    rows
}

/// The separator that splits the most rows alike, and of those the one that leaves no stray quote.
fn separator_of(rows_by: impl Fn(u8) -> Vec<Row>, has_header: bool) -> Result<u8, InputError> {
    let mut fitting = Vec::from_iter(SEPARATORS.into_iter().filter_map(|separator| {
        let rows = rows_by(separator);
        let (count, cells) = fit(&rows).filter(|_| !has_header || rows[0].cells.len() > 1)?;
        let rank = (count, rows.iter().all(|row| !row.has_stray_quote));
        Some((rank, separator, rows.into_iter().find(|row| row.cells.len() == cells)?))
    }));
    fitting.sort_by_key(|(rank, ..)| Reverse(*rank));
    match &fitting[..] {
        [] => Ok(if has_header { NO_SEPARATOR } else { SEPARATORS[0] }),
        [best, next, ..] if best.0 == next.0 => {
            let [one, other] = [best, next].map(|(_, separator, row)| {
                format!("{} (--separator '{}')", cells_of(row), shown(&[*separator]))
            });
            Err(InputError::new(best.2.line, format!("the columns are either {one} or {other}")))
        }
        [(_, separator, _), ..] => Ok(*separator),
    }
}

/// Returns how many rows have the commonest number of cells above one, and that number. A single
/// such row counts only if it is the first.
fn fit(rows: &[Row]) -> Option<(usize, usize)> {
    let mut counts = BTreeMap::<usize, usize>::new();
    rows.iter().for_each(|row| *counts.entry(row.cells.len()).or_default() += 1);
    let first = rows.first()?.cells.len();
    let fits = counts.into_iter().map(|(cells, count)| (count, cells));
    fits.filter(|(count, cells)| *cells > 1 && (*count > 1 || *cells == first)).max()
}

/// The header is the first row that is as wide as the table and nearly full. A row like `Exported:,
/// 2026-01-05` is part of the title if a blank row follows it.
fn header_of(rows: &[Row]) -> Option<usize> {
    let cells = fit(rows).map_or(1, |(_, cells)| cells);
    let width = rows.iter().filter(|row| row.cells.len() == cells).map(Row::width).max()?;
    let is_set_apart =
        |at: usize| rows.get(at + 1).is_some_and(|next| next.line > rows[at].line_last + 1);
    let has_caption = |row: &Row| {
        has_label(row) || row.cells.iter().any(|cell| cell.first().is_some_and(u8::is_ascii_digit))
    };
    let is_header = |at: &usize| {
        let row = &rows[*at];
        let is_wide = row.width() >= width && row.filled() + 1 >= width;
        // Its rows then fail for their surplus cells, instead of the first one becoming the header.
        let lacks_names = row.filled() == row.cells.len() && row.filled() * 2 > width;
        if is_wide {
            !(is_set_apart(*at) && has_caption(row))
        } else {
            lacks_names && !is_set_apart(*at) && !has_caption(row)
        }
    };
    Some((0..rows.len()).find(is_header).unwrap_or(0))
}

/// Returns the header that `at` is or comments on, unless another row is as likely to be it.
fn checked_header(rows: &[Row], at: usize, has_separator: bool) -> Result<usize, InputError> {
    let header = &rows[at];
    let either = |first: &Row, second: &Row| {
        let [one, other] =
            [first, second].map(|row| format!("{} (--header-line {})", cells_of(row), row.line));
        Err(InputError::new(first.line, format!("the header is either {one} or {other}")))
    };
    if is_comment(header) {
        return match (at..rows.len()).find(|next| !is_comment(&rows[*next])) {
            None => Ok(at),
            Some(next) if next == at + 1 && is_numeric(&rows[next].cells[0]) => Ok(at),
            Some(next) if begins_with_names(&rows[next..]) => Ok(next),
            Some(next) => either(header, &rows[next]),
        };
    }
    let is_adjacent = rows[..at].last().is_some_and(|above| above.line_last + 1 == header.line);
    let may_be_header = |row: &&Row| {
        let is_wide = row.width() >= header.width() && row.filled() + 1 >= header.width();
        let is_close = is_adjacent && (row.cells.len() > 1 || !has_separator);
        (is_wide || is_close) && !is_comment(row) && !has_label(row)
    };
    match rows[..at].iter().find(may_be_header) {
        Some(rival) if !begins_with_names(&rows[at..]) => either(rival, header),
        _ => Ok(at),
    }
}

/// Whether the first row has only words, and one of them stands above numbers or dates.
fn begins_with_names(rows: &[Row]) -> bool {
    let [first, rest @ ..] = rows else { return false };
    let has_numbers = |column: usize| {
        let cells = rest.iter().filter_map(|row| row.cells.get(column));
        2 * cells.filter(|cell| is_numeric(cell)).count() > rest.len()
    };
    !first.cells.iter().any(|cell| is_numeric(cell)) && (0..first.width()).any(has_numbers)
}

fn is_numeric(cell: &[u8]) -> bool {
    matches!(cell.trim_ascii(), [b'0'..=b'9', ..] | [b'-', b'0'..=b'9', ..])
}

/// A `#` alone is the name of a column.
fn is_comment(row: &Row) -> bool {
    matches!(row.cells[0].trim_ascii(), [b'#', _, ..])
}

fn has_label(row: &Row) -> bool {
    row.cells.iter().any(|cell| cell.trim_ascii().ends_with(b":"))
}

fn cells_of(row: &Row) -> String {
    format!("`{}`", shown(&row.cells.join(&b"`, `"[..])))
}

fn names_of(header: &Row, is_chosen: bool) -> Result<Vec<String>, String> {
    if let Some(doubt) = &header.doubt {
        return Err(doubt.clone());
    }
    let texts = (0..header.width()).map(|column| header.text(column).map(str::trim));
    let texts = texts.collect::<Result<Vec<_>, _>>()?;
    // Later names may be years or dates, as in a table with a column for each.
    let is_value = |text: &&str| {
        text.parse::<f64>().is_ok_and(f64::is_finite) || Written::parse(text).is_some()
    };
    if !is_chosen && texts.first().is_none_or(is_value) {
        return Err(format!(
            "this looks like data; the first row must have the columns' names, and --header-line \
             {} takes these",
            header.line
        ));
    }
    let mut seen = BTreeSet::new();
    let name = |(column, text): (usize, &&str)| {
        let name =
            if text.is_empty() { format!("column{}", column + 1) } else { (*text).to_owned() };
        if !seen.insert(name.clone()) {
            return Err(format!("the header has the name {name:?} twice"));
        }
        Ok(serde_json::Value::from(name).to_string())
    };
    texts.iter().enumerate().map(name).collect()
}
