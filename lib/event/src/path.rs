//! A `jq`-style path into JSON: `.subject`, `.data.items[0].id`, `."name.with.dots"`.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use crate::json::{self, Lookup};

/// The steps from the top of a JSON object to one of its values.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Path {
    text: String,
    steps: Vec<Step>,
}

/// A text is not a path.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is not a path; expected .name or .a.b[0]")]
pub struct PathError(String);

#[derive(Debug, Clone, PartialEq, Eq)]
enum Step {
    Field(String),
    Element(usize),
}

impl Path {
    /// Returns the text of the value at this path. `None` if `json` lacks it or is invalid.
    #[must_use]
    pub fn find<'a>(&self, json: &'a [u8]) -> Option<&'a str> {
        self.lookup(json::text_of(json).ok()?).ok()?
    }

    /// Returns the content of the string at this path, or a number or boolean as it is written.
    #[must_use]
    pub fn scalar<'a>(&self, json: &'a [u8]) -> Option<Cow<'a, str>> {
        json::scalar(self.find(json)?)
    }

    pub(crate) fn lookup<'a>(&self, json: &'a str) -> Lookup<'a> {
        self.steps.iter().try_fold(Some(json), |parent, step| match (parent, step) {
            (None, _) => Ok(None),
            (Some(parent), Step::Field(name)) => json::field(parent, name),
            (Some(parent), Step::Element(index)) => json::element(parent, *index),
        })
    }
}

impl FromStr for Path {
    type Err = PathError;

    fn from_str(text: &str) -> Result<Path, PathError> {
        let steps = steps_of(text).ok_or_else(|| PathError(text.to_owned()))?;
        Ok(Path { text: text.to_owned(), steps })
    }
}

impl fmt::Display for Path {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

fn steps_of(mut rest: &str) -> Option<Vec<Step>> {
    let mut steps = Vec::new();
    while steps.is_empty() || !rest.is_empty() {
        let name;
        (name, rest) = split_name(rest.strip_prefix('.')?)?;
        steps.push(Step::Field(name.to_owned()));
        while let Some(inner) = rest.strip_prefix('[') {
            let digits;
            (digits, rest) = inner.split_once(']')?;
            steps.push(Step::Element(digits.parse().ok()?));
        }
    }
    Some(steps)
}

/// Splits a field's name, with or without quotes, from what follows it.
fn split_name(text: &str) -> Option<(&str, &str)> {
    if let Some(quoted) = text.strip_prefix('"') {
        return quoted.split_once('"');
    }
    let (name, rest) = text.split_at(text.find(['.', '[', ']']).unwrap_or(text.len()));
    (!name.is_empty()).then_some((name, rest))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scalar(path: &str, json: &str) -> Option<String> {
        path.parse::<Path>().unwrap().scalar(json.as_bytes()).map(Cow::into_owned)
    }

    #[test]
    fn a_value_is_found_at_any_depth() {
        assert_eq!(scalar(".subject", r#"{"subject":"N14228"}"#).unwrap(), "N14228");
        assert_eq!(scalar(".a.b[1].c", r#"{"a":{"b":[0,{"c":"x\n"},2]}}"#).unwrap(), "x\n");
        assert_eq!(scalar(r#"."a.b".Order No"#, r#"{"a.b":{"Order No":"7"}}"#).unwrap(), "7");
    }

    #[test]
    fn numbers_and_booleans_stay_as_they_are_written() {
        assert_eq!(scalar(".n", r#"{"n":1.50}"#).unwrap(), "1.50");
        assert_eq!(scalar(".b", r#"{"b":true}"#).unwrap(), "true");
    }

    #[test]
    fn other_values_and_missing_ones_are_no_scalars() {
        for json in [r#"{"a":[1]}"#, r#"{"a":[1,null]}"#, r#"{"a":[1,{}]}"#, r#"{"a":1}"#, "x"] {
            assert_eq!(scalar(".a[1]", json), None, "{json}");
        }
    }

    #[test]
    fn what_is_no_path_is_refused() {
        for path in ["", "a", ".", "..a", ".a.", ".a[", ".a[]", ".a[x]", ".a]", ".a[0]b", ".\"a"] {
            assert!(path.parse::<Path>().is_err(), "{path}");
        }
    }
}
