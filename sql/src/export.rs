//! The options of `COPY … TO`, and its CSV. Only `command` opens files.

use std::path::PathBuf;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::Schema;
use datafusion::sql::sqlparser::ast::{
    CopyLegacyCsvOption, CopyLegacyOption, CopyOption, CopyTarget,
};

use crate::error::{Result, not_supported};
use crate::rows;

pub struct Export {
    /// `None` is `STDOUT`.
    pub file: Option<PathBuf>,
    pub is_parquet: bool,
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
        let mut format =
            file.as_ref().and_then(|file| file.extension()?.to_str()).unwrap_or_default();
        let (mut has_header, mut delimiter) = (false, ',');
        for option in options {
            match option {
                CopyOption::Format(name) => format = &name.value,
                CopyOption::Header(is_on) => has_header = *is_on,
                CopyOption::Delimiter(char) => delimiter = *char,
                _ => return Err(not_supported(format!("the option {option}"))),
            }
        }
        for option in legacy {
            match option {
                CopyLegacyOption::Csv(more)
                    if matches!(more[..], [] | [CopyLegacyCsvOption::Header]) =>
                {
                    (format, has_header) = ("csv", !more.is_empty());
                }
                CopyLegacyOption::Delimiter(char) => delimiter = *char,
                _ => return Err(not_supported(format!("the option {option}"))),
            }
        }
        let is_parquet = format.eq_ignore_ascii_case("parquet");
        if !is_parquet && !format.eq_ignore_ascii_case("csv") {
            return Err(not_supported("COPY without (FORMAT csv) or (FORMAT parquet)"));
        }
        Ok(Self { file, is_parquet, has_header, delimiter })
    }

    pub fn header(&self, schema: &Schema) -> Option<String> {
        self.has_header.then(|| self.line(schema.fields().iter().map(|it| Some(it.name().clone()))))
    }

    pub fn lines(&self, batch: &RecordBatch) -> Result<Vec<String>> {
        Ok(rows::texts(batch)?.into_iter().map(|row| self.line(row.into_iter())).collect())
    }

    /// As in PostgreSQL, and unlike in Arrow's writer, quotes tell an empty text from NULL.
    fn line(&self, values: impl Iterator<Item = Option<String>>) -> String {
        let quoted = values.map(|value| match value {
            Some(text)
                if matches!(&*text, "" | "\\.")
                    || text.contains([self.delimiter, '"', '\n', '\r']) =>
            {
                format!("\"{}\"", text.replace('"', "\"\""))
            }
            value => value.unwrap_or_default(),
        });
        Vec::from_iter(quoted).join(&self.delimiter.to_string()) + "\n"
    }
}
