//! Finds values in JSON text, without building the others.
//!
//! Filters and SQL call it for every event. It is faster than `serde_json`, and accepts the same
//! texts. Replicas find ids with it, so its results must never change.

use std::borrow::Cow;

/// The text is not valid JSON.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct NotJsonError;

/// The text of a value that was searched for, or `None` if valid JSON does not have it.
pub(crate) type Lookup<'a> = Result<Option<&'a str>, NotJsonError>;

/// Each method skips a part of the text, and returns `None` if that is malformed.
struct Scanner<'a> {
    text: &'a str,
    at: usize,
}

/// A field's name as it is written, with its quotes.
struct Name<'a> {
    quoted: &'a [u8],
    has_escape: bool,
}

/// Returns the text of a JSON object's last field of this name. `None` if it has no such field, or
/// if the text is no JSON object.
#[must_use]
pub fn json_field<'a>(object: &'a str, name: &str) -> Option<&'a str> {
    field(object, name).ok()?
}

/// The text of a record's value, without a byte-order mark.
#[inline]
pub(crate) fn text_of(value: &[u8]) -> Result<&str, NotJsonError> {
    let text = str::from_utf8(value).map_err(|_| NotJsonError)?;
    Ok(text.strip_prefix('\u{feff}').unwrap_or(text))
}

pub(crate) fn check(text: &str) -> Result<(), NotJsonError> {
    whole(text, |scanner| scanner.value().map(drop))
}

pub(crate) fn field<'a>(object: &'a str, name: &str) -> Lookup<'a> {
    let mut found = [None];
    fields(object, &[name], &mut found).map(|()| found[0])
}

/// Finds the last field of each name in one pass. `found` is void after an error.
pub(crate) fn fields<'a>(
    object: &'a str,
    names: &[impl AsRef<str>],
    found: &mut [Option<&'a str>],
) -> Result<(), NotJsonError> {
    let mut has_half_character = false;
    whole(object, |scanner| {
        scanner.items(b'{', b'}', |scanner| {
            let (Name { quoted, has_escape }, value) = (scanner.name()?, scanner.value()?);
            let unescaped = has_escape.then(|| serde_json::from_slice::<String>(quoted));
            has_half_character |= matches!(unescaped, Some(Err(_)));
            let name = match &unescaped {
                Some(Ok(name)) => name.as_bytes(),
                _ => &quoted[1..quoted.len() - 1],
            };
            for (wanted, found) in names.iter().zip(&mut *found) {
                if wanted.as_ref().as_bytes() == name {
                    *found = Some(value);
                }
            }
            Some(())
        })
    })?;
    // An object with a name that is no text counts as having no fields.
    if has_half_character {
        found.fill(None);
    }
    Ok(())
}

pub(crate) fn element(array: &str, index: usize) -> Lookup<'_> {
    let (mut found, mut count) = (None, 0);
    whole(array, |scanner| {
        scanner.items(b'[', b']', |scanner| {
            let element = scanner.value()?;
            found = found.or((count == index).then_some(element));
            count += 1;
            Some(())
        })
    })
    .map(|()| found)
}

/// Returns a string's content, or a number or boolean as it is written. `None` for other values.
pub(crate) fn scalar(json: &str) -> Option<Cow<'_, str>> {
    match json.as_bytes().first()? {
        b'{' | b'[' | b'n' => None,
        b'"' => match serde_json::from_str(json) {
            Ok(unescaped) => Some(Cow::Borrowed(unescaped)),
            Err(_) => serde_json::from_str(json).ok().map(Cow::Owned),
        },
        _ => Some(Cow::Borrowed(json)),
    }
}

/// Visits the elements of an array, or any other value itself. `json` must be valid.
pub(crate) fn for_each_element<'a>(json: &'a str, mut visit: impl FnMut(&'a str)) {
    if !json.starts_with('[') {
        return visit(json);
    }
    Scanner { text: json, at: 0 }.items(b'[', b']', |scanner| scanner.value().map(&mut visit));
}

/// Checks that only white space follows the value that `scan` skips.
#[inline]
fn whole<'a>(
    text: &'a str,
    scan: impl FnOnce(&mut Scanner<'a>) -> Option<()>,
) -> Result<(), NotJsonError> {
    let mut scanner = Scanner { text, at: 0 };
    scan(&mut scanner).filter(|()| scanner.token().is_none()).ok_or(NotJsonError)
}

impl<'a> Scanner<'a> {
    /// Calls `item` for each field or element. A value of another type is skipped.
    #[inline(always)]
    fn items(
        &mut self,
        open: u8,
        close: u8,
        mut item: impl FnMut(&mut Self) -> Option<()>,
    ) -> Option<()> {
        if !self.takes(open) {
            return self.value().map(drop);
        }
        if self.takes(close) {
            return Some(());
        }
        loop {
            item(self)?;
            if !self.takes(b',') {
                return self.takes(close).then_some(());
            }
        }
    }

    #[inline(always)]
    fn value(&mut self) -> Option<&'a str> {
        let (first, start) = (self.token()?, self.at);
        match first {
            b'{' | b'[' => self.at = Scanner { ..*self }.nested()?,
            _ => self.scalar(first)?,
        }
        self.text.get(start..self.at)
    }

    /// Returns the end of an object or array. It does not recurse, so any depth is allowed.
    fn nested(mut self) -> Option<usize> {
        // The bracket that ends the innermost open value, and those of the others.
        let (mut close, mut outer) = (None, Vec::new());
        loop {
            if close == Some(b'}') {
                self.name()?;
            }
            match self.token()? {
                open @ (b'{' | b'[') => {
                    self.at += 1;
                    let own = if open == b'{' { b'}' } else { b']' };
                    if !self.takes(own) {
                        outer.extend(close.replace(own));
                        continue;
                    }
                }
                first => self.scalar(first)?,
            }
            while close.is_some_and(|close| self.takes(close)) {
                close = outer.pop();
            }
            if close.is_none() {
                return Some(self.at);
            }
            self.takes(b',').then_some(())?;
        }
    }

    /// Skips the colon too.
    #[inline(always)]
    fn name(&mut self) -> Option<Name<'a>> {
        let start = (self.token()? == b'"').then_some(self.at)?;
        let has_escape = self.string()?;
        let quoted = self.text.as_bytes().get(start..self.at)?;
        self.takes(b':').then_some(Name { quoted, has_escape })
    }

    #[inline(always)]
    fn scalar(&mut self, first: u8) -> Option<()> {
        let word: &[u8] = match first {
            b'"' => return self.string().map(drop),
            b't' => b"true",
            b'f' => b"false",
            b'n' => b"null",
            _ => return self.number(),
        };
        self.rest().starts_with(word).then(|| self.at += word.len())
    }

    /// Returns whether the string has an escape.
    #[inline(always)]
    fn string(&mut self) -> Option<bool> {
        let mut has_escape = false;
        self.at += 1;
        loop {
            self.skip_until(|bytes| below(bytes, b' ') | equal(bytes, b'"') | equal(bytes, b'\\'));
            self.at += match self.rest() {
                [b'"', ..] => break,
                [b'\\', b'"' | b'\\' | b'/' | b'b' | b'f' | b'n' | b'r' | b't', ..] => 2,
                [b'\\', b'u', code @ ..] if code.get(..4)?.iter().all(u8::is_ascii_hexdigit) => 6,
                _ => return None,
            };
            has_escape = true;
        }
        self.at += 1;
        Some(has_escape)
    }

    #[inline(always)]
    fn number(&mut self) -> Option<()> {
        self.skips(b'-');
        if !self.skips(b'0') {
            self.digits()?;
        }
        if self.skips(b'.') {
            self.digits()?;
        }
        if self.skips(b'e') || self.skips(b'E') {
            _ = self.skips(b'+') || self.skips(b'-');
            self.digits()?;
        }
        Some(())
    }

    #[inline(always)]
    fn digits(&mut self) -> Option<()> {
        let start = self.at;
        self.skip_until(|bytes| below(bytes, b'0') | above(bytes, b'9'));
        (self.at > start).then_some(())
    }

    /// Tests eight bytes at a time. `marks` sets a bit in the first byte to stop at, and in none
    /// before it. It must stop at zeros, which stand for the end of the text.
    #[inline(always)]
    fn skip_until(&mut self, marks: impl Fn(u64) -> u64) {
        loop {
            let padded = |rest: &[u8]| rest.iter().rfold(0, |all, it| all << 8 | u64::from(*it));
            let next = self.rest().first_chunk().copied().map(u64::from_le_bytes);
            let marked = marks(next.unwrap_or_else(|| padded(self.rest())));
            if marked != 0 {
                self.at += marked.trailing_zeros() as usize / 8;
                return;
            }
            self.at += 8;
        }
    }

    /// Skips white space, and `byte` if that follows.
    #[inline(always)]
    fn takes(&mut self, byte: u8) -> bool {
        self.skips(byte) || (self.token().is_some() && self.skips(byte))
    }

    #[inline(always)]
    fn skips(&mut self, byte: u8) -> bool {
        let is_next = self.text.as_bytes().get(self.at) == Some(&byte);
        if is_next {
            self.at += 1;
        }
        is_next
    }

    /// Skips white space, and returns the byte after it.
    #[inline(always)]
    fn token(&mut self) -> Option<u8> {
        loop {
            match *self.text.as_bytes().get(self.at)? {
                b' ' | b'\n' | b'\t' | b'\r' => self.at += 1,
                byte => return Some(byte),
            }
        }
    }

    #[inline(always)]
    fn rest(&self) -> &'a [u8] {
        self.text.as_bytes().get(self.at..).unwrap_or_default()
    }
}

/// A number whose eight bytes are all `byte`.
const fn repeated(byte: u8) -> u64 {
    u64::from_ne_bytes([byte; 8])
}

// These mark the first such byte. A carry can mark later bytes too, but never an earlier one.

const fn below(bytes: u64, bound: u8) -> u64 {
    bytes.wrapping_sub(repeated(bound)) & !bytes & repeated(0x80)
}

const fn above(bytes: u64, bound: u8) -> u64 {
    (bytes.wrapping_add(repeated(0x7f - bound)) | bytes) & repeated(0x80)
}

const fn equal(bytes: u64, byte: u8) -> u64 {
    below(bytes ^ repeated(byte), 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;
    use serde_json::value::RawValue;

    use super::*;

    fn json() -> impl Strategy<Value = String> {
        let string = r#""([ab]|[a-z é😀]{0,20}|\\[n"\\/]|\\u0061|\\ud83d|\\ude00){0,2}""#;
        let number = r"-?(0|[1-9][0-9]{0,20})(\.[0-9]{1,20})?([eE][+-]?[0-9]{1,3})?";
        let spaced = |it| ("[ \t\r\n]?", it, " ?").prop_map(|(a, it, b)| format!("{a}{it}{b}"));
        let name = prop_oneof![3 => r#""(a|b|\\u0061)""#, 1 => string].boxed();
        let scalar = prop_oneof![string, number, "true|false|null"].boxed();
        spaced(scalar).prop_recursive(4, 24, 5, move |value| {
            let field = (spaced(name.clone()), value.clone()).prop_map(|(a, b)| format!("{a}:{b}"));
            let joined = |it| prop::collection::vec(it, 0..5).prop_map(|all| all.join(","));
            let object = joined(field.boxed()).prop_map(|fields| format!("{{{fields} }}"));
            let array = joined(value).prop_map(|elements| format!("[{elements}]"));
            spaced(prop_oneof![2 => object, 1 => array].boxed())
        })
    }

    fn assert_reads_as_serde_json(text: &str) {
        let valid = serde_json::from_str::<&RawValue>(text).map_err(|_| NotJsonError);
        assert_eq!(check(text), valid.map(drop));
        let object: BTreeMap<String, &RawValue> = serde_json::from_str(text).unwrap_or_default();
        let (names, mut found) = (["a", "b"], [None; 2]);
        let expected = names.map(|name| object.get(name).map(|value| value.get()));
        assert_eq!(fields(text, &names, &mut found).map(|()| found), valid.map(|_| expected));
        let array: Vec<&RawValue> = serde_json::from_str(text).unwrap_or_default();
        assert_eq!(element(text, 1), valid.map(|_| array.get(1).map(|value| value.get())));
    }

    proptest! {
        #[test]
        fn valid_and_damaged_text_is_read_as_serde_json_reads_it(
            text in json(),
            inserted in r#"[\[\]{}",:\\/ \n\x00\x1f\x7f.0189eEu+é-]"#,
        ) {
            assert!(check(&text).is_ok());
            assert_reads_as_serde_json(&text);
            for (at, removed) in text.char_indices() {
                let (before, after) = (&text[..at], &text[at + removed.len_utf8()..]);
                assert_reads_as_serde_json(before);
                assert_reads_as_serde_json(&[before, after].concat());
                assert_reads_as_serde_json(&[before, &inserted, after].concat());
                assert_reads_as_serde_json(&[before, &inserted, &text[at..]].concat());
            }
        }
    }
}
