//! The options of `COPY … TO`, and its formats but Parquet. Only `command` opens files.

use std::path::PathBuf;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use datafusion::sql::sqlparser::ast::{
    CopyLegacyCsvOption, CopyLegacyOption, CopyOption, CopyTarget,
};
use pgwire::api::portal::Format as Encoding;

use crate::error::{Result, SqlState, not_supported};
use crate::rows;
use crate::topic::Warning;

const BINARY_HEADER: &[u8] = b"PGCOPY\n\xff\r\n\0\0\0\0\0\0\0\0\0";
const BINARY_TRAILER: &[u8] = b"\xff\xff";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Text,
    Csv,
    /// CSV in which no text is a formula.
    Spreadsheet,
    Binary,
    Parquet,
}

pub struct Export {
    /// `None` is `STDOUT`.
    pub file: Option<PathBuf>,
    pub format: Format,
    has_header: bool,
    delimiter: char,
}

impl Export {
    pub fn new(
        target: &CopyTarget,
        options: &[CopyOption],
        legacy: &[CopyLegacyOption],
    ) -> Result<Self> {
        let file = match target {
            CopyTarget::Stdout => None,
            CopyTarget::File { filename } => Some(PathBuf::from(filename)),
            _ => return Err(not_supported(format!("COPY TO {target}"))),
        };
        let mut name = match &file {
            Some(file) => file.extension().and_then(|it| it.to_str()).unwrap_or_default(),
            None => "text",
        };
        let (mut has_header, mut delimiter) = (false, None);
        for option in options {
            match option {
                CopyOption::Format(format) => name = &format.value,
                CopyOption::Header(is_on) => has_header = *is_on,
                CopyOption::Delimiter(char) => delimiter = Some(*char),
                _ => return Err(not_supported(format!("the option {option}"))),
            }
        }
        for option in legacy {
            match option {
                CopyLegacyOption::Csv(more)
                    if matches!(more[..], [] | [CopyLegacyCsvOption::Header]) =>
                {
                    (name, has_header) = ("csv", !more.is_empty());
                }
                CopyLegacyOption::Binary => name = "binary",
                CopyLegacyOption::Delimiter(char) => delimiter = Some(*char),
                _ => return Err(not_supported(format!("the option {option}"))),
            }
        }
        let format = match &*name.to_lowercase() {
            "text" => Format::Text,
            "csv" => Format::Csv,
            "spreadsheet" => Format::Spreadsheet,
            "binary" => Format::Binary,
            "parquet" => Format::Parquet,
            _ => return Err(not_supported("COPY without a FORMAT like csv or parquet")),
        };
        let delimiter = delimiter.unwrap_or(if format == Format::Text { '\t' } else { ',' });
        Ok(Self { file, format, has_header, delimiter })
    }

    /// What precedes the first row.
    pub fn header(&self, schema: &Schema) -> Vec<u8> {
        match self.format {
            Format::Binary => BINARY_HEADER.into(),
            _ if self.has_header => {
                self.line(schema.fields().iter().map(|it| Some(self.cell(it.name().clone()))))
            }
            _ => Vec::new(),
        }
    }

    pub fn trailer(&self) -> &'static [u8] {
        if self.format == Format::Binary { BINARY_TRAILER } else { b"" }
    }

    pub fn rows(&self, batch: &RecordBatch, warning: &Warning) -> Result<Vec<Vec<u8>>> {
        let schema = batch.schema_ref();
        if self.format == Format::Binary {
            let count = column_count(schema)?.to_be_bytes();
            let rows = rows::encode(batch, &rows::fields(schema, &Encoding::UnifiedBinary)?)?;
            return Ok(rows.into_iter().map(|row| [&count[..], &row.data].concat()).collect());
        }
        let lines = rows::texts(batch)?.into_iter().map(|row| {
            self.line(row.into_iter().zip(schema.fields()).map(|(value, field)| {
                let text = value?;
                if self.format == Format::Csv && field.data_type().is_string() && is_formula(&text)
                {
                    warning.set(|| {
                        let advice = "(FORMAT spreadsheet) keeps it text";
                        format!(
                            "a spreadsheet would run a value of {} as a formula; {advice}",
                            field.name()
                        )
                    });
                }
                Some(self.cell(text))
            }))
        });
        Ok(lines.collect())
    }

    fn cell(&self, text: String) -> String {
        if self.format == Format::Spreadsheet && is_formula(&text) {
            format!("'{text}")
        } else {
            text
        }
    }

    fn line(&self, values: impl Iterator<Item = Option<String>>) -> Vec<u8> {
        let spelled = values.map(|value| match (self.format, value) {
            (Format::Text, None) => "\\N".into(),
            (Format::Text, Some(text)) => self.escaped(&text),
            (_, None) => String::new(),
            (_, Some(text)) => self.quoted(text),
        });
        (Vec::from_iter(spelled).join(&self.delimiter.to_string()) + "\n").into()
    }

    fn escaped(&self, text: &str) -> String {
        let each = text.chars().flat_map(|char| match char {
            '\n' => [Some('\\'), Some('n')],
            '\r' => [Some('\\'), Some('r')],
            '\t' => [Some('\\'), Some('t')],
            _ => [(char == '\\' || char == self.delimiter).then_some('\\'), Some(char)],
        });
        each.flatten().collect()
    }

    /// As in PostgreSQL, and unlike in Arrow's writer, quotes tell an empty text from NULL.
    fn quoted(&self, text: String) -> String {
        // A spreadsheet splits at the delimiter of its locale.
        let may_split = self.format == Format::Spreadsheet && text.contains([',', ';', '\t']);
        let needs_quotes = may_split
            || matches!(&*text, "" | "\\.")
            || text.contains([self.delimiter, '"', '\n', '\r']);
        if needs_quotes { format!("\"{}\"", text.replace('"', "\"\"")) } else { text }
    }
}

pub fn column_count(schema: &Schema) -> Result<i16> {
    schema.fields().len().try_into().map_err(|_| SqlState::LIMIT_EXCEEDED.error("too many columns"))
}

fn is_formula(text: &str) -> bool {
    let is_number = || text.parse().is_ok_and(f64::is_finite);
    text.starts_with(['\t', '\r'])
        || text.trim_start().starts_with(['=', '+', '-', '@']) && !is_number()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_spreadsheet_gets_formulas_as_text_and_numbers_as_numbers() {
        let export =
            Export { file: None, format: Format::Spreadsheet, has_header: false, delimiter: ',' };
        let cells = ["=1+1", " @a", "-1.5", "a;=1"].map(|it| Some(export.cell(it.into())));
        assert_eq!(export.line(cells.into_iter()), b"'=1+1,' @a,-1.5,\"a;=1\"\n");
    }
}
