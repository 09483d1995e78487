//! Reads the texts of PostgreSQL that Arrow would refuse or misread.

use datafusion::arrow::array::{AsArray, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::logical_expr::{Expr, ScalarUDF};

use super::function;
use crate::error::{Result, SqlState};

/// Makes of `text` what Arrow's cast to `to` needs.
pub fn for_cast(text: Expr, to: &DataType) -> Expr {
    let (name, convert): (_, fn(&str) -> String) = match to {
        DataType::Interval(_) => ("interval_text", with_units),
        DataType::Timestamp(_, Some(_)) => ("timestamptz_text", with_seconds),
        DataType::Timestamp(_, None) => ("timestamp_text", |it| without_zone(&with_seconds(it))),
        _ => return text,
    };
    let udf = function(name, &[DataType::Utf8], DataType::Utf8, move |arrays| {
        Ok(StringArray::from_iter(arrays[0].as_string::<i32>().iter().map(|it| it.map(convert))))
    });
    udf.call(vec![text])
}

/// `1:30` as `1 hours 30 minutes`. A last number without a unit counts seconds.
pub fn with_units(interval: &str) -> String {
    let words = interval.split_whitespace().map(|word| {
        let Some((hours, rest)) = word.split_once(':') else { return word.into() };
        let (minutes, seconds) = rest.split_once(':').unwrap_or((rest, "0"));
        let sign = if hours.starts_with('-') { "-" } else { "" };
        format!("{hours} hours {sign}{minutes} minutes {sign}{seconds} seconds")
    });
    let text = Vec::from_iter(words).join(" ");
    if text.ends_with(|it: char| it.is_ascii_digit()) { text + " seconds" } else { text }
}

/// Completes a time like `2013-01-02 10:00`, and spells `epoch`.
pub fn with_seconds(time: &str) -> String {
    match time.split_at_checked(16) {
        None if time.eq_ignore_ascii_case("epoch") => "1970-01-01 00:00:00Z".into(),
        Some((minute, zone)) if minute.as_bytes()[13] == b':' && !zone.starts_with(':') => {
            format!("{minute}:00{zone}")
        }
        _ => time.into(),
    }
}

fn without_zone(time: &str) -> String {
    let zone = time.char_indices().skip(19).find(|(_, it)| !it.is_ascii_digit() && *it != '.');
    time[..zone.map_or(time.len(), |(at, _)| at)].into()
}

/// PostgreSQL's function behind `ESCAPE`. It returns the pattern that escapes with a backslash.
pub fn like_escape() -> ScalarUDF {
    function("like_escape", &[DataType::Utf8, DataType::Utf8], DataType::Utf8, |arrays| {
        let pairs = arrays[0].as_string::<i32>().iter().zip(arrays[1].as_string::<i32>());
        let each =
            pairs.map(|(pattern, escape)| pattern.zip(escape).map(with_backslash).transpose());
        Ok(each.collect::<Result<StringArray>>()?)
    })
}

fn with_backslash((pattern, escape): (&str, &str)) -> Result<String> {
    if escape.chars().count() > 1 {
        return Err(SqlState::INVALID_PARAMETER.error("ESCAPE takes one character"));
    }
    let (mut converted, mut chars) = (String::new(), pattern.chars());
    while let Some(char) = chars.next() {
        match char {
            _ if escape.starts_with(char) => {
                converted.extend(['\\'].into_iter().chain(chars.next()))
            }
            '\\' => converted.push_str("\\\\"),
            _ => converted.push(char),
        }
    }
    Ok(converted)
}

/// Parses an array of one dimension, like `{a,"b c",NULL}`.
pub fn array_elements(text: &str) -> Result<Vec<Option<String>>> {
    let invalid = || SqlState::INVALID_TEXT.error(format!("invalid array: {text:.100}"));
    let inner = text.trim().strip_prefix('{').and_then(|it| it.strip_suffix('}'));
    let (mut rest, mut elements) = (inner.ok_or_else(invalid)?.trim(), Vec::new());
    while !rest.is_empty() {
        let (element, after) = first_element(rest).ok_or_else(invalid)?;
        elements.push(element);
        rest = match after.trim_start() {
            "" => "",
            more => {
                more.strip_prefix(',').filter(|it| !it.is_empty()).ok_or_else(invalid)?.trim_start()
            }
        };
    }
    Ok(elements)
}

/// Also returns the text after it.
fn first_element(text: &str) -> Option<(Option<String>, &str)> {
    let Some(quoted) = text.strip_prefix('"') else {
        let (word, rest) =
            text.split_at(text.find([',', '{', '}', '"', '\\']).unwrap_or(text.len()));
        let word = Some(word.trim_end()).filter(|it| !it.is_empty())?;
        return Some(((!word.eq_ignore_ascii_case("null")).then(|| word.into()), rest));
    };
    let (mut element, mut chars) = (String::new(), quoted.chars());
    loop {
        match chars.next()? {
            '"' => return Some((Some(element), chars.as_str())),
            '\\' => element.push(chars.next()?),
            char => element.push(char),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_tell_an_arrays_texts_from_null() {
        let elements = array_elements(r#"{a b, "", NULL,"NULL","\"," }"#).expect("it is valid");
        let expected = [Some("a b"), Some(""), None, Some("NULL"), Some("\",")];
        assert_eq!(Vec::from_iter(elements.iter().map(Option::as_deref)), expected);
        for invalid in ["a", "{a,}", "{,}", "{{a}}", "{\"a}"] {
            assert!(array_elements(invalid).is_err(), "{invalid}");
        }
    }
}
