//! Finds a table's separator and header in the start of its text, below any title.

use std::collections::{BTreeMap, BTreeSet};

use super::rows::{Row, RowParser};
use crate::input::InputError;

/// Of separators that fit equally well, the comma is chosen.
const SEPARATORS: [u8; 4] = *b"|,;\t";

/// How a table is written.
#[derive(Debug)]
pub(super) struct Layout {
    pub(super) separator: u8,
    /// The [number](Row::number) and the line of the header.
    pub(super) row_number: usize,
    pub(super) line: u64,
    /// Whether text stands above the header.
    pub(super) has_title: bool,
    /// Each column's name as a JSON string.
    pub(super) names: Vec<String>,
}

impl Layout {
    /// Returns `None` if the sample is blank.
    pub(super) fn of(sample: &[u8], separator: Option<u8>) -> Result<Option<Layout>, InputError> {
        // Excel understands a first line such as `sep=;`.
        let declared = match sample {
            [b's', b'e', b'p', b'=', separator, b'\r' | b'\n', ..] => Some(*separator),
            _ => None,
        };
        let rows_by = |separator| {
            let rows = rows_of(sample, separator).into_iter().skip(usize::from(declared.is_some()));
            Vec::from_iter(rows.filter(|row| row.filled() > 0))
        };
        let best = || SEPARATORS.into_iter().max_by_key(|one| (fit(&rows_by(*one)), *one == b','));
        let separator = separator.or(declared).or_else(best).expect("there are separators");
        let rows = rows_by(separator);
        let Some(header) = header_of(&rows) else {
            let is_blank =
                sample.iter().all(|byte| byte.is_ascii_whitespace() || *byte == separator);
            let cause = "there is no whole header; is a quote not closed?";
            return if is_blank { Ok(None) } else { Err(InputError::new(1, cause)) };
        };
        let names = names_of(header).map_err(|why| InputError::new(header.line, why))?;
        let has_title = header.number > rows[0].number;
        Ok(Some(Layout {
            separator,
            row_number: header.number,
            line: header.line,
            has_title,
            names,
        }))
    }
}

/// The whole rows of the sample.
fn rows_of(mut sample: &[u8], separator: u8) -> Vec<Row> {
    let mut parser = RowParser::new(separator, usize::MAX);
    let mut rows = Vec::new();
    while !sample.is_empty()
        && let Ok((used, row)) = parser.feed(sample)
    {
        rows.extend(row);
        sample = &sample[used..];
    }
    rows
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
fn header_of(rows: &[Row]) -> Option<&Row> {
    let cells = fit(rows).map_or(1, |(_, cells)| cells);
    let width = rows.iter().filter(|row| row.cells.len() == cells).map(Row::width).max()?;
    let is_set_apart =
        |at: usize| rows.get(at + 1).is_some_and(|next| next.line > rows[at].line_last + 1);
    let has_caption = |row: &Row| {
        row.cells.iter().any(|cell| {
            cell.trim_ascii().ends_with(b":") || cell.first().is_some_and(u8::is_ascii_digit)
        })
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
    (0..rows.len()).find(is_header).map(|at| &rows[at]).or(rows.first())
}

fn names_of(header: &Row) -> Result<Vec<String>, String> {
    let texts = (0..header.width()).map(|column| header.text(column).map(str::trim));
    let texts = texts.collect::<Result<Vec<_>, _>>()?;
    let is_number = |text: &&str| text.parse::<f64>().is_ok_and(f64::is_finite);
    if texts.iter().all(is_number) {
        return Err("this looks like data; the first row must have the columns' names".to_owned());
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
