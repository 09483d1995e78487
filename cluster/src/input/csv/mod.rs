//! Reads CSV with a header, as spreadsheets save it, and turns each row into a JSON object.
//!
//! - `rows` splits the text into cells; `layout` finds the separator and the header.

mod layout;
mod rows;

use std::time::Duration;

use bytes::Bytes;
use quipu_command::output::note;
use quipu_command::source::{InputKind, Source};
use quipu_event::Path;
use tokio::io::AsyncBufRead;
use tokio::time::timeout;

use self::layout::Layout;
use self::rows::{Row, RowParser};
use super::{InputError, Item};
use crate::args::CsvArgs;

/// The start of the input from which the layout is found.
const SAMPLE_BYTES: usize = 64 << 10;

/// The sample also ends when a pipe that has sent two lines is silent for this long.
const SAMPLE_SILENCE: Duration = Duration::from_millis(500);

/// Reads rows one by one.
#[derive(Debug)]
pub(crate) struct CsvRows<R> {
    source: Source<R>,
    args: Box<CsvArgs>,
    limit_bytes: usize,
    /// `None` until the sample has been read.
    table: Option<(Layout, RowParser)>,
    types: Vec<ColumnTypes>,
    pub(super) key_path: Option<Path>,
}

/// The types that a column's cells have had so far.
#[derive(Debug, Clone, Copy, Default)]
struct ColumnTypes {
    has_number: bool,
    has_text: bool,
    /// It has the keys, and each so far is spelt as its cell.
    has_literal_keys: bool,
}

impl ColumnTypes {
    /// Adds a JSON value, and returns whether it is the one that makes the column mixed.
    fn add(&mut self, value: &str) -> bool {
        let was_mixed = self.has_number && self.has_text;
        self.has_number |= value.ends_with(|last: char| last.is_ascii_digit());
        self.has_text |= value.ends_with('"');
        self.has_number && self.has_text && !was_mixed
    }
}

impl<R: AsyncBufRead + Unpin> CsvRows<R> {
    /// What `args` leave open is detected.
    pub(crate) fn new(input: R, args: Box<CsvArgs>, limit_bytes: usize) -> CsvRows<R> {
        CsvRows {
            source: Source::new(input, InputKind::Text),
            args,
            limit_bytes,
            table: None,
            types: Vec::new(),
            key_path: None,
        }
    }

    /// Returns the next row that is not empty, or `None` at the end. Must not be called again after
    /// an error.
    pub(crate) async fn next(&mut self) -> Result<Option<Item>, InputError> {
        if self.table.is_none() {
            let sample = self.sample().await.map_err(|cause| InputError::new(1, cause))?;
            let Some(layout) = Layout::of(&sample, &self.args)? else { return Ok(None) };
            if layout.has_title {
                note(&format!("line {} is the header; the text above it is left out", layout.line));
            }
            self.source.unread(&sample);
            let mut parser = RowParser::new(layout.separator, self.args.quoting, self.limit_bytes);
            parser.is_padded = layout.is_padded;
            for name in &layout.names {
                let object = format!("{{{name}:0}}");
                let key = self.key_path.as_ref().and_then(|path| path.find(object.as_bytes()));
                self.types
                    .push(ColumnTypes { has_literal_keys: key.is_some(), ..Default::default() });
            }
            self.table = Some((layout, parser));
        }
        let (layout, parser) = self.table.as_mut().expect("it was set above");
        loop {
            let available = self.source.available().await;
            let available = available.map_err(|cause| InputError::new(parser.line(), cause))?;
            let is_end = available.is_empty();
            let (count, row) =
                if is_end { (0, parser.finish()?) } else { parser.feed(available)? };
            self.source.consume(count);
            match row {
                Some(row) if row.number > layout.row_number && row.filled() > 0 => {
                    let bytes = object_of(&row, layout, &mut self.types)
                        .map_err(|why| InputError::new(row.line, why));
                    return Ok(Some(Item { line: row.line, bytes: bytes? }));
                }
                None if is_end => return Ok(None),
                _ => {}
            }
        }
    }

    async fn sample(&mut self) -> Result<Vec<u8>, String> {
        let mut sample = Vec::new();
        let mut lines = 0;
        while sample.len() < SAMPLE_BYTES {
            let silence = if lines < 2 { Duration::MAX } else { SAMPLE_SILENCE };
            let Ok(available) = timeout(silence, self.source.available()).await else { break };
            let available = available?;
            let count = available.len().min(SAMPLE_BYTES - sample.len());
            if count == 0 {
                // The line feed ends a last row that has none.
                sample.push(b'\n');
                break;
            }
            lines += available.iter().filter(|byte| **byte == b'\n').take(2).count();
            sample.extend_from_slice(&available[..count]);
            self.source.consume(count);
        }
        Ok(sample)
    }
}

fn object_of(row: &Row, layout: &Layout, types: &mut [ColumnTypes]) -> Result<Bytes, String> {
    if let Some(doubt) = &row.doubt {
        return Err(doubt.clone());
    }
    let mut json = String::from("{");
    for column in 0..row.cells.len().max(layout.names.len()) {
        let cell = row.text(column)?;
        match layout.names.get(column).zip(types.get_mut(column)) {
            Some((name, types)) => {
                let comma = if json.len() > 1 { "," } else { "" };
                let value = value_of(cell, layout.separator);
                if types.add(&value) {
                    note(&format!(
                        "line {}: the column {name} has both numbers and text; a filter compares \
                         only one kind at a time",
                        row.line
                    ));
                }
                let word = cell.trim();
                if types.has_literal_keys
                    && !word.is_empty()
                    && !value.ends_with('"')
                    && value != word
                {
                    types.has_literal_keys = false;
                    note(&format!(
                        "line {}: `{word}` becomes the key `{value}`; read and erase such keys as \
                         JSON spells them",
                        row.line
                    ));
                }
                json.extend([comma, name, ":", &value]);
            }
            None if cell.trim().is_empty() => {}
            None => {
                let (number, line) = (column + 1, layout.line);
                return Err(format!(
                    "column {number} has a value, but no name in the header, line {line}; a cell \
                     with `{}` in it needs quotes",
                    char::from(layout.separator).escape_default()
                ));
            }
        }
    }
    Ok(Bytes::from(json + "}"))
}

/// Converts a cell to JSON. Only plain decimal numbers become numbers, so `007` and `12E3` stay
/// text. Semicolons as separators go with a decimal comma, so there `1.234` is ambiguous and stays
/// text.
fn value_of(cell: &str, separator: u8) -> String {
    let word = cell.trim();
    let marks: &[char] = if separator == b';' { &['.', ','] } else { &['.'] };
    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    let unsigned = word.strip_prefix('-').unwrap_or(word);
    let (whole, fraction) = unsigned.split_once(marks).unwrap_or((unsigned, "0"));
    // A longer number is an id, which a double would change.
    let fits = whole.parse::<i64>().is_ok() && (whole == "0" || !whole.starts_with('0'));
    let may_be_grouped = separator == b';'
        && word.contains('.')
        && fraction.len() == 3
        && whole.len() <= 3
        && whole != "0";
    match word {
        "" => "null".to_owned(),
        "true" | "True" | "TRUE" | "false" | "False" | "FALSE" => word.to_lowercase(),
        _ if is_digits(whole) && is_digits(fraction) && fits && !may_be_grouped => {
            word.replace(',', ".")
        }
        _ => serde_json::Value::from(cell.replace("\r\n", "\n")).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncWriteExt as _, BufReader};

    use super::*;
    use crate::args::Quoting;

    async fn rows(input: &[u8]) -> Result<Vec<(u64, String)>, String> {
        rows_with(input, CsvArgs::default()).await
    }

    async fn rows_with(input: &[u8], args: CsvArgs) -> Result<Vec<(u64, String)>, String> {
        let mut rows = CsvRows::new(BufReader::with_capacity(3, input), args.into(), 1_000);
        let mut read = Vec::new();
        while let Some(item) = rows.next().await.map_err(|error| error.to_string())? {
            read.push((item.line, String::from_utf8(item.bytes.to_vec()).unwrap()));
        }
        Ok(read)
    }

    #[tokio::test]
    async fn every_way_to_save_a_table_gives_the_same_objects() {
        let wanted = [
            r#"{"id":"007","note":"a, \"b\";\nc","sum":-1.5}"#,
            r#"{"id":2,"note":null,"sum":true}"#,
        ];
        let clean = "id,note,sum\n007,\"a, \"\"b\"\";\nc\",-1.5\n2,,TRUE\n";
        let semicolons = "id;note;sum\n007;\"a, \"\"b\"\";\nc\";-1,5\n2;;TRUE";
        for input in [
            clean,
            semicolons,
            &format!("\u{feff}{}", clean.replace('\n', "\r\n")),
            "id, note, sum\n007, \"a, \"\"b\"\";\nc\" , -1.5\n2, , TRUE\n",
            &format!("# by logger, version 2, UTC\n# more\n{clean}"),
            &format!("Orders\n{clean}"),
            &format!("sep=;\n{semicolons}"),
            &format!("Orders, by day\n\n{clean}"),
            &format!("Orders;;\nExported:;2026-01-05;by Ann\n;;\n{semicolons}\n;;\n\n"),
            "id\tnote\tsum\t\n007\t\"a, \"\"b\"\";\nc\"\t-1.5\t\n\n2\t\ttrue\t\n",
            "\"id\"| note |sum\r\"007\"|\"a, \"\"b\"\";\nc\"|\"-1.5\"\r2||true\r",
        ] {
            let read = rows(input.as_bytes()).await.unwrap();
            assert_eq!(Vec::from_iter(read.iter().map(|row| &row.1)), wanted, "{input}");
        }
    }

    #[tokio::test]
    async fn a_table_with_two_readings_is_refused_and_each_flag_gives_its_own() {
        // Each has the table, and for each reading its flag and its first row.
        let tables = [
            (
                "Artikel;Preis, netto\nTisch;12,50\n",
                ("--separator ';'", r#"{"Artikel":"Tisch","Preis, netto":12.50}"#),
                ("--separator ','", r#"{"Artikel;Preis":"Tisch;12","netto":50}"#),
            ),
            (
                "a\tb\n\"Heroes\t1977\n12\" single\t1980\n",
                ("--quoting off", r#"{"a":"\"Heroes","b":1977}"#),
                ("--quoting on", r#"{"a":"Heroes\t1977\n12 single","b":1980}"#),
            ),
            (
                "a\tb\n\"x\t1\n12\"\t2\n",
                ("--quoting off", r#"{"a":"\"x","b":1}"#),
                ("--quoting on", r#"{"a":"x\t1\n12","b":2}"#),
            ),
            (
                "country,2023\n\nChile,10\nPeru,20\n",
                ("--header-line 1", r#"{"country":"Chile","2023":10}"#),
                ("--header-line 3", r#"{"Chile":"Peru","10":20}"#),
            ),
            (
                "name\nDoe, Jo\nRoe, Al\n",
                ("--header-line 1", r#"{"name":"Doe, Jo"}"#),
                ("--header-line 2", r#"{"Doe":"Roe","Jo":"Al"}"#),
            ),
            (
                "#a,b\nc,d\ne,f\n",
                ("--header-line 1", r##"{"#a":"c","b":"d"}"##),
                ("--header-line 2", r#"{"c":"e","d":"f"}"#),
            ),
        ];
        for (table, one, other) in tables {
            let error = rows(table.as_bytes()).await.unwrap_err();
            for (flag, wanted) in [one, other] {
                assert!(error.contains(flag), "{error}");
                let mut args = CsvArgs::default();
                match flag.split_once(' ').unwrap() {
                    ("--separator", it) => args.separator = it.trim_matches('\'').parse().ok(),
                    ("--header-line", it) => args.header_line = it.parse().ok(),
                    (_, "on") => args.quoting = Some(Quoting::On),
                    _ => args.quoting = Some(Quoting::Off),
                }
                assert_eq!(rows_with(table.as_bytes(), args).await.unwrap()[0].1, wanted);
            }
        }
    }

    #[tokio::test]
    async fn a_table_with_one_sensible_reading_needs_no_flag() {
        for (table, wanted) in [
            ("x;\"a,b\"\ny;\"c,d\"\n", r#"{"x":"y","a,b":"c,d"}"#),
            ("#id,name\n1, Ann\n", r##"{"#id":1,"name":" Ann"}"##),
            ("Staff\n\nname,size\nAnn,12\" tall\n", r#"{"name":"Ann","size":"12\" tall"}"#),
        ] {
            assert_eq!(rows(table.as_bytes()).await.unwrap()[0].1, wanted);
        }
    }

    #[tokio::test]
    async fn a_row_has_the_line_on_which_it_begins() {
        for input in ["a,b\n\n1,\"x\ny\"\n2\n", "a,b\r\n\r\n1,\"x\r\ny\"\r\n2"] {
            let wanted = [(3, r#"{"a":1,"b":"x\ny"}"#), (5, r#"{"a":2,"b":null}"#)];
            let wanted = wanted.map(|(line, json)| (line, json.to_owned()));
            assert_eq!(rows(input.as_bytes()).await.unwrap(), wanted);
        }
    }

    #[tokio::test]
    async fn a_table_may_have_one_column_an_unnamed_first_one_or_no_rows() {
        assert_eq!(rows(b"name\nAnn\nBo, jr").await.unwrap_err()[..16], *"line 3: column 2");
        assert_eq!(rows(b"name\nAnn\n").await.unwrap(), [(2, r#"{"name":"Ann"}"#.to_owned())]);
        assert_eq!(rows(b",a\n0,x\n").await.unwrap()[0].1, r#"{"column1":0,"a":"x"}"#);
        for input in ["", "\n\n", "a,b"] {
            assert_eq!(rows(input.as_bytes()).await.unwrap(), []);
        }
    }

    #[test]
    fn only_a_cell_that_is_certainly_a_number_becomes_one() {
        let cells = ["1.234", "1,234", "0.125", "12.5", "12E3", "1.", "+1", "99999999999999999999"];
        let numbers = |separator| {
            Vec::from_iter(
                cells.into_iter().filter(|cell| !value_of(cell, separator).contains('"')),
            )
        };
        assert_eq!(numbers(b','), ["1.234", "0.125", "12.5"]);
        assert_eq!(numbers(b';'), ["1,234", "0.125", "12.5"]);
    }

    #[tokio::test]
    async fn a_fault_is_named_with_its_line() {
        let long = format!("a,b\n1,{}", "x".repeat(2_000));
        for (input, wanted) in [
            (&b"a,b\n1,2\n3,4,5\n6,7\n"[..], "line 3: column 3 has a value, but no name"),
            (b"name,city\nDoe,Bonn,x\nRoe,Ulm,y\n", "line 2: column 3 has a value"),
            (b"a,b\n1,2\n3,\"4\n5,6\n", "line 3: a quote is not closed"),
            (b"a,b,a\n1,2,3\n", "line 1: the header has the name \"a\" twice"),
            (b"a,b\n1,K\xf6ln\n", "line 2: the text is not UTF-8"),
            (b"1,2\n3,4\n", "line 1: this looks like data"),
            (b"1,ada\n2,bob\n", "line 1: this looks like data"),
            (b"2024-01-01,ada\n2024-01-02,bob\n", "line 1: this looks like data"),
            (long.as_bytes(), "line 2: longer than 1000 bytes"),
        ] {
            let error = rows(input).await.unwrap_err();
            assert!(error.starts_with(wanted), "{error}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_row_of_an_open_pipe_is_returned() {
        let (reader, mut writer) = tokio::io::duplex(100);
        writer.write_all(b"a,b\n1,2\n").await.unwrap();
        let mut rows = CsvRows::new(BufReader::new(reader), Box::default(), 1_000);
        assert_eq!(rows.next().await.unwrap().unwrap().bytes, r#"{"a":1,"b":2}"#);
    }
}
