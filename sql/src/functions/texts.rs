//! Functions that write values as text.

use datafusion::arrow::array::{Array, ArrayRef, AsArray, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::common::{Result, exec_err, not_impl_err};
use datafusion::logical_expr::{Expr, ScalarUDF, Signature, Volatility};

use super::{Function, INTERVAL, function, intervals};
use crate::catalog::BUILT_IN;
use crate::rows;

/// The text that a client gets for `value`, which has the type `from`.
pub fn output(value: Expr, from: &DataType) -> Expr {
    let signature = Signature::any(1, Volatility::Immutable);
    let udf = Function::new("text", signature, DataType::Utf8, |it| Ok(rows::text_column(&it[0])?));
    ScalarUDF::from(udf).call(vec![intervals::interval(value, from)])
}

/// Adds the padding and the line breaks that DataFusion's `encode` leaves out.
pub fn padded_base64(encoded: Expr) -> Expr {
    const LINE: usize = 76;
    let pad = |text: &str| {
        let padded = text.to_owned() + &"=".repeat(text.len().wrapping_neg() % 4);
        let lines = padded.as_bytes().chunks(LINE).map(String::from_utf8_lossy);
        let ends_line = !text.is_empty() && text.len().is_multiple_of(LINE);
        Vec::from_iter(lines).join("\n") + if ends_line { "\n" } else { "" }
    };
    let udf = function("padded_base64", &[DataType::Utf8], DataType::Utf8, move |arrays| {
        Ok(StringArray::from_iter(arrays[0].as_string::<i32>().iter().map(|it| it.map(pad))))
    });
    udf.call(vec![encoded])
}

/// `pattern` is one of `strftime`.
pub fn interval_to_char(interval: Expr, pattern: &str) -> Result<Expr> {
    const CODES: [(&str, usize); 7] =
        [("%Y", 4), ("%m", 2), ("%d", 2), ("%H", 2), ("%M", 2), ("%S", 2), ("%3f", 3)];
    if CODES.iter().fold(pattern.to_owned(), |rest, (code, _)| rest.replace(code, "")).contains('%')
    {
        return not_impl_err!(
            "this pattern for an interval; use YYYY, MM, DD, HH24, MI, SS and MS"
        );
    }
    let (name, pattern) = (format!("to_char_{pattern}"), pattern.to_owned());
    let udf = function(&name, &[INTERVAL], DataType::Utf8, move |arrays| {
        let each = intervals::of(&arrays[0]).iter().map(|interval| {
            let Some(it) = interval else { return Ok(None) };
            let (months, millis) = (i64::from(it.months), it.nanoseconds / 1_000_000);
            if months < 0 || it.days < 0 || it.nanoseconds < 0 {
                return not_impl_err!("to_char of a negative interval");
            }
            let time =
                [millis / 3_600_000, millis / 60_000 % 60, millis / 1_000 % 60, millis % 1_000];
            let parts = [months / 12, months % 12, it.days.into()].into_iter().chain(time);
            Ok(Some(
                CODES.iter().zip(parts).fold(pattern.clone(), |text, ((code, width), part)| {
                    text.replace(code, &format!("{part:0width$}"))
                }),
            ))
        });
        each.collect::<Result<StringArray>>()
    });
    Ok(udf.call(vec![interval]))
}

pub fn format() -> ScalarUDF {
    let kernel = |arrays: &[ArrayRef]| {
        let columns = Vec::from_iter(arrays.iter().map(|it| it.as_string::<i32>()));
        let each = (0..columns[0].len()).map(|row| {
            let mut values = columns.iter().map(|it| it.is_valid(row).then(|| it.value(row)));
            values.next().flatten().map(|pattern| formatted(pattern, values)).transpose()
        });
        each.collect::<Result<StringArray>>()
    };
    let signature = Signature::variadic(vec![DataType::Utf8], Volatility::Immutable);
    Function::new("format", signature, DataType::Utf8, kernel).into()
}

fn formatted<'a>(
    pattern: &str,
    mut values: impl Iterator<Item = Option<&'a str>>,
) -> Result<String> {
    let (mut text, mut chars) = (String::new(), pattern.chars());
    while let Some(char) = chars.next() {
        let code = if char == '%' { chars.next() } else { Some('%') };
        if code == Some('%') {
            text.push(char);
            continue;
        }
        text += &match (code, values.next()) {
            (Some('s'), Some(value)) => value.unwrap_or_default().into(),
            (Some('I'), Some(Some(name))) => identifier(name),
            (Some('L'), Some(value)) => value.map_or("NULL".into(), literal),
            (Some('s' | 'I' | 'L'), _) => return exec_err!("too few arguments for format"),
            _ => return not_impl_err!("format with other codes than %s, %I, %L and %%"),
        };
    }
    Ok(text)
}

fn identifier(name: &str) -> String {
    let is_plain = |it: char| it.is_ascii_lowercase() || it.is_ascii_digit() || it == '_';
    let is_reserved = || {
        BUILT_IN.pg_get_keywords.data().iter().any(|batch| {
            let [words, classes] = [0, 1].map(|column| batch.column(column).as_string::<i32>());
            words.iter().zip(classes).any(|(word, class)| word == Some(name) && class != Some("U"))
        })
    };
    if name.starts_with(|it: char| !it.is_ascii_digit())
        && name.chars().all(is_plain)
        && !is_reserved()
    {
        return name.into();
    }
    format!("\"{}\"", name.replace('"', "\"\""))
}

fn literal(text: &str) -> String {
    let prefix = if text.contains('\\') { "E" } else { "" };
    format!("{prefix}'{}'", text.replace('\'', "''").replace('\\', "\\\\"))
}
