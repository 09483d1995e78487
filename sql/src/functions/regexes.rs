//! Translates PostgreSQL's regular expressions and replacements to those of the crate `regex`.

use datafusion::arrow::array::{AsArray, StringArray};
use datafusion::arrow::datatypes::DataType;
use datafusion::logical_expr::{Expr, cast};

use super::function;

pub fn pattern(text: Expr) -> Expr {
    translated("regex", translate_pattern, text)
}

pub fn replacement(text: Expr) -> Expr {
    translated("replacement", translate_replacement, text)
}

fn translated(name: &str, translate: fn(&str) -> String, text: Expr) -> Expr {
    let udf = function(name, &[DataType::Utf8], DataType::Utf8, move |arrays| {
        Ok(StringArray::from_iter(arrays[0].as_string::<i32>().iter().map(|it| it.map(translate))))
    });
    udf.call(vec![cast(text, DataType::Utf8)])
}

fn translate_pattern(pattern: &str) -> String {
    let (mut result, mut chars) = (String::new(), pattern.chars());
    // A dot matches a newline too.
    if pattern.contains('.') {
        result += "(?s)";
    }
    while let Some(char) = chars.next() {
        if char != '\\' {
            result.push(char);
            continue;
        }
        match chars.next() {
            Some('y') => result += r"\b",
            Some('Y') => result += r"\B",
            Some('m') => result += r"\b{start}",
            Some('M') => result += r"\b{end}",
            Some('b') => result += r"\x08",
            Some('B') => result += r"\\",
            Some('Z') => result += r"\z",
            Some(bracket @ ('<' | '>')) => result.push(bracket),
            other => result.extend([char].into_iter().chain(other)),
        }
    }
    result
}

fn translate_replacement(replacement: &str) -> String {
    let (mut result, mut chars) = (String::new(), replacement.chars().peekable());
    while let Some(char) = chars.next() {
        match (char, chars.peek().copied()) {
            ('\\', Some(next @ ('&' | '\\' | '1'..='9'))) => {
                chars.next();
                match next {
                    '&' => result += "${0}",
                    '\\' => result += BACKSLASH,
                    group => result += &format!("${{{group}}}"),
                }
            }
            ('\\', _) => result += BACKSLASH,
            ('$', Some('1'..='9' | '{')) => result.push('$'),
            ('$', _) => result += "$$",
            _ => result.push(char),
        }
    }
    result
}

/// DataFusion reads a backslash before a digit as a group. A group that does not exist is empty.
const BACKSLASH: &str = r"\${none}";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_keep_their_meaning() {
        assert_eq!(translate_pattern(r"\ya.\\y\b"), r"(?s)\ba.\\y\x08");
        assert_eq!(translate_replacement(r"$ \& \12 \\1"), r"$$ ${0} ${1}2 \${none}1");
    }
}
