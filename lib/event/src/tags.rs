//! The tags of an event, the queries that match them, and the paths that derive them from its data
//! (docs/tags.md).

use std::borrow::Cow;
use std::str::FromStr;

use quipu_batch::names;

use crate::json;
use crate::{Attribute, Event, Path};

/// The most tags of an event in a topic with `tags=indexed`.
pub const TAGS_MAX: usize = 16;
/// The most bytes of such a tag.
pub const TAG_BYTES_MAX: usize = 255;

/// Selects events by their types and tags. An event matches if it matches any item, and every event
/// matches a query without items.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TagQuery {
    /// The alternatives.
    pub items: Vec<TagItem>,
}

/// One alternative of a [`TagQuery`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TagItem {
    /// The event has one of these types. Empty: any type, or none.
    pub types: Vec<String>,
    /// The event has all of these tags.
    pub tags: Vec<String>,
}

/// The setting `event.tags.paths`, such as `order:.id,product:.lines[].sku`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TagPaths(Vec<TagPath>);

#[derive(Debug, Clone, PartialEq, Eq)]
struct TagPath {
    name: String,
    path: Path,
    /// The path within each element of the array that `path` leads to.
    within: Option<Path>,
}

/// A text can't be a tag, or a list of paths.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum TagError {
    /// The beginning of the text that is no tag.
    #[error(
        "{0:?} is no tag: a tag has 1 to {TAG_BYTES_MAX} bytes, no comma, and no white space at \
         its ends"
    )]
    Tag(String),
    /// The item that is not `NAME:PATH`.
    #[error("{0:?} is not a name, a colon and a path, as in order:.id")]
    Path(String),
}

/// Checks that a list with commas can hold this tag.
///
/// # Errors
/// [`TagError::Tag`].
pub fn check_tag(tag: &str) -> Result<(), TagError> {
    let is_valid =
        (1..=TAG_BYTES_MAX).contains(&tag.len()) && !tag.contains(',') && tag.trim() == tag;
    if is_valid { Ok(()) } else { Err(TagError::Tag(tag.chars().take(40).collect())) }
}

/// Returns the tags in a list with commas, without the white space around them.
pub fn split_tags(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|tag| !tag.is_empty())
}

impl Event<'_> {
    /// Returns the tags of all its headers `ce_tags`, and of the attribute `tags` in structured
    /// mode. They depend on no setting, so an erasure finds them in any copy of the record. Each
    /// comes once, unless there are more than [`TAGS_MAX`].
    pub fn tags(&self) -> Vec<Cow<'_, str>> {
        let headers = self.record.headers.clone();
        let headers = headers.filter(|(name, _)| *name == names::TAGS.as_bytes());
        let lists = headers.filter_map(|(_, list)| list.map(Cow::Borrowed));
        let mut tags = Vec::new();
        let mut add = |tag| {
            if tags.len() > TAGS_MAX || !tags.contains(&tag) {
                tags.push(tag);
            }
        };
        for list in lists.chain(self.member("tags")) {
            if let Cow::Borrowed(bytes) = list
                && let Ok(text) = str::from_utf8(bytes)
            {
                split_tags(text).map(Cow::Borrowed).for_each(&mut add);
            } else {
                let text = String::from_utf8_lossy(&list);
                split_tags(&text).map(|tag| Cow::Owned(tag.to_owned())).for_each(&mut add);
            }
        }
        tags
    }
}

impl TagQuery {
    /// A query for the events that have all of these tags.
    pub fn tagged(tags: impl IntoIterator<Item = impl Into<String>>) -> TagQuery {
        TagQuery::default().or_tagged(tags)
    }

    /// Adds an item for the events that have all of these tags.
    #[must_use]
    pub fn or_tagged(mut self, tags: impl IntoIterator<Item = impl Into<String>>) -> TagQuery {
        let tags = tags.into_iter().map(Into::into).collect();
        self.items.push(TagItem { types: Vec::new(), tags });
        self
    }

    /// Limits the last item, or else the whole query, to these types.
    #[must_use]
    pub fn of_types(mut self, types: impl IntoIterator<Item = impl Into<String>>) -> TagQuery {
        let mut item = self.items.pop().unwrap_or_default();
        item.types.extend(types.into_iter().map(Into::into));
        self.items.push(item);
        self
    }

    /// Whether the event matches. Ask [`Event::error`] afterwards if its type can be in its data.
    #[must_use]
    pub fn matches(&self, event: &Event<'_>) -> bool {
        let tags = event.tags();
        let has_types = self.items.iter().any(|item| !item.types.is_empty());
        let own_type = has_types.then(|| event.attribute(Attribute::Type)).flatten();
        let is_own_type = |name: &String| own_type.as_deref() == Some(name.as_bytes());
        self.items.is_empty()
            || self.items.iter().any(|item| {
                item.tags.iter().all(|wanted| tags.iter().any(|tag| tag == wanted))
                    && (item.types.is_empty() || item.types.iter().any(is_own_type))
            })
    }
}

impl TagPaths {
    /// Whether there is no path.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns `NAME:VALUE` for the scalar at each path, and for each scalar of an array there. It
    /// stops one beyond [`TAGS_MAX`] different tags. Ask [`Event::error`] afterwards.
    #[must_use]
    pub fn tags_of(&self, event: &Event<'_>) -> Vec<String> {
        let mut tags = Vec::new();
        for TagPath { name, path, within } in &self.0 {
            let Some(found) = event.json_by(path) else { continue };
            json::for_each_element(found, |element| {
                let value = match within {
                    Some(within) => within.scalar(element.as_bytes()),
                    None => json::scalar(element),
                };
                let Some(value) = value else { return };
                let tag = format!("{name}:{value}");
                if tags.len() <= TAGS_MAX && !tags.contains(&tag) {
                    tags.push(tag);
                }
            });
        }
        tags
    }
}

impl FromStr for TagPaths {
    type Err = TagError;

    fn from_str(text: &str) -> Result<TagPaths, TagError> {
        let parse = |item: &str| {
            let (name, path) = item.split_once(":.").filter(|(name, _)| check_tag(name).is_ok())?;
            let (path, within) = path.split_once("[]").unwrap_or((path, ""));
            let within = (!within.is_empty()).then(|| within.parse()).transpose().ok()?;
            Some(TagPath { name: name.to_owned(), path: format!(".{path}").parse().ok()?, within })
        };
        let paths = split_tags(text).map(|it| parse(it).ok_or_else(|| TagError::Path(it.into())));
        paths.collect::<Result<_, _>>().map(TagPaths)
    }
}

#[cfg(test)]
mod tests {
    use quipu_batch::{Header, RecordView};

    use super::*;

    fn with_event<T>(
        headers: &[(&'static str, &'static str)],
        value: &str,
        read: impl FnOnce(&Event<'_>) -> T,
    ) -> T {
        let headers = Vec::from_iter(headers.iter().map(|&(name, text)| Header::new(name, text)));
        let (value, headers) = (Some(value.as_bytes()), headers[..].into());
        read(&Event::new(0, RecordView { value, headers, ..RecordView::default() }))
    }

    #[test]
    fn tags_come_from_every_header_and_from_the_envelope() {
        let tags = |headers, value| with_event(headers, value, |event| event.tags().join("|"));
        assert_eq!(tags(&[("ce_tags", "a:1, b c,,"), ("ce_tags", "d")], ""), "a:1|b c|d");
        assert_eq!(tags(&[], r#"{"tags": "a"}"#), "", "plain data has no attributes");
        let envelope = r#"{"specversion": "1.0", "id": "1", "source": "s", "type": "t", "tags": "#;
        let (text, array) = (format!(r#"{envelope}"a,b"}}"#), format!(r#"{envelope}["a", "b"]}}"#));
        assert_eq!(tags(&[], &text), "a|b");
        assert_eq!(tags(&[], &array), "a|b");
        assert_eq!(tags(&[("ce_tags", "c,a,c")], &text), "c|a|b");
    }

    #[test]
    fn an_item_needs_all_its_tags_and_one_of_its_types() {
        let headers = [("ce_tags", "a,b"), ("ce_type", "t")];
        let matches = |query: TagQuery| with_event(&headers, "", |event| query.matches(event));
        assert!(matches(TagQuery::default()));
        assert!(matches(TagQuery::tagged(["b", "a"]).of_types(["u", "t"])));
        assert!(matches(TagQuery::tagged(["c"]).or_tagged(["a"])));
        assert!(matches(TagQuery::default().of_types(["t"])));
        assert!(!matches(TagQuery::tagged(["a", "c"])));
        assert!(!matches(TagQuery::tagged(["a"]).of_types(["u"])));
        assert!(!matches(TagQuery::tagged(["t"])));
    }

    #[test]
    fn a_path_gives_a_tag_for_each_scalar() {
        let paths: TagPaths = "order:.id, product:.items,no:.thing,b:.items[].b".parse().unwrap();
        let tags = |value| with_event(&[], value, |event| paths.tags_of(event));
        let order = r#"{"id": 7, "items": ["a", null, {"b": 1}, "a", true]}"#;
        assert_eq!(tags(order), ["order:7", "product:a", "product:true", "b:1"]);
        let many = format!(r#"{{"items": {:?}}}"#, Vec::from_iter(0..1_000));
        assert_eq!(tags(&many).len(), TAGS_MAX + 1);
        for text in [".id", "order:id", ":.id", "order:.", "a:.b[]c", "a:.b[].c[]"] {
            assert!(text.parse::<TagPaths>().is_err(), "{text}");
        }
    }

    #[test]
    fn a_tag_must_survive_a_list() {
        assert_eq!(check_tag("student:Zoë Ada"), Ok(()));
        for tag in ["", " a", "a\n", "a,b", &"x".repeat(TAG_BYTES_MAX + 1)] {
            assert!(check_tag(tag).is_err(), "{tag}");
        }
    }
}
