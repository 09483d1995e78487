//! Finds the topic and key of the events that a record is a copy of (docs/formats/copies.md).
//!
//! An erasure removes the copies in another topic by erasing [`key_of_copies`] there. Dead letters,
//! rejected events and snapshots name their originals anyway, so those of earlier releases are
//! found too. Other records need the header [`COPY_OF`].

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use quipu_batch::{RecordView, names};
use quipu_event::{Event, split_tags};
use serde::Deserialize;

/// Its value is `TOPIC/KEY`.
const COPY_OF: &str = "quipu-copy-of";
const LETTER_TYPE: &[u8] = b"quipu.dead-letter";

#[derive(Deserialize)]
struct Letter {
    event: LetterEvent,
}

#[derive(Deserialize)]
struct LetterEvent {
    topic: String,
    key: Option<String>,
    key_base64: Option<String>,
    #[serde(default)]
    headers: BTreeMap<String, Option<String>>,
    #[serde(default)]
    headers_repeated: BTreeMap<String, Vec<Option<String>>>,
}

/// Stands for the events that have a tag.
#[must_use]
pub fn key_of_tag(tag: &str) -> Vec<u8> {
    [&b"\xfftag "[..], tag.as_bytes()].concat()
}

/// Stands for the copies of a key's events. It is not UTF-8, so that it is no key of a letter.
#[must_use]
pub fn key_of_copies(topic: &[u8], key: &[u8]) -> Vec<u8> {
    [&b"\xffcopy of "[..], topic, b"/", key].concat()
}

/// The [`key_of_copies`] of a snapshot, whose key is `TOPIC\0NAME\0KEY`.
pub(super) fn of_key(key: &[u8]) -> Option<Vec<u8>> {
    let (topic, rest) = split(key, 0)?;
    Some(key_of_copies(topic, split(rest, 0)?.1))
}

/// The [`key_of_tag`] of each tag of a record, and the [`key_of_copies`] of each original that it
/// names outside its key.
pub(super) fn of_content(record: &RecordView<'_>) -> Vec<Vec<u8>> {
    let event = Event::new(0, record.clone());
    let tags = Vec::from_iter(event.tags().iter().map(|tag| key_of_tag(tag)));
    let declared = record.headers.clone().filter(|(name, _)| *name == COPY_OF.as_bytes());
    let declared = declared.filter_map(|(_, value)| split(value?, b'/'));
    let mut keys = Vec::from_iter(declared.map(|(topic, key)| key_of_copies(topic, key)));
    keys.extend(of_letter(record).into_iter().flatten());
    if let Some(topic) = origin_of_rejected(record) {
        let own = record.key.into_iter().chain(tags.iter().map(Vec::as_slice));
        keys.extend(own.map(|key| key_of_copies(topic, key)));
    }
    keys.extend(tags);
    keys
}

fn of_letter(record: &RecordView<'_>) -> Option<Vec<Vec<u8>>> {
    record.headers.get(names::TYPE).filter(|name| *name == LETTER_TYPE)?;
    let Letter { event } = serde_json::from_slice(record.value?).ok()?;
    let key = match event.key_base64 {
        Some(encoded) => BASE64.decode(encoded).ok(),
        None => event.key.map(String::into_bytes),
    };
    let earlier = event.headers_repeated.get(names::TAGS).into_iter().flatten();
    let lists = earlier.chain(event.headers.get(names::TAGS)).flatten();
    let keys = lists.flat_map(|list| split_tags(list)).map(key_of_tag).chain(key);
    Some(keys.map(|key| key_of_copies(event.topic.as_bytes(), &key)).collect())
}

fn origin_of_rejected<'a>(record: &RecordView<'a>) -> Option<&'a [u8]> {
    record.headers.get("ce_rejected")?;
    Some(split(record.headers.get("ce_origin")?, b'/')?.0)
}

fn split(bytes: &[u8], separator: u8) -> Option<(&[u8], &[u8])> {
    let index = bytes.iter().position(|byte| *byte == separator)?;
    Some((&bytes[..index], &bytes[index + 1..]))
}

#[cfg(test)]
mod tests {
    use quipu_batch::Header;

    use super::*;
    use crate::ids::TopicId;
    use crate::partition::{ErasedKeys, KeyDigest};

    /// Whether the erasure of the copies of `people`'s key `a/b` hides the record at offset 4.
    fn is_hidden(key: &str, headers: &[(&'static str, &'static str)], value: &str) -> bool {
        let (salt, mut erased) = (TopicId(uuid::Uuid::nil()), ErasedKeys::default());
        erased.add(salt, &[(1, KeyDigest::of(salt, &key_of_copies(b"people", b"a/b")))], 5);
        let headers = Vec::from_iter(headers.iter().map(|&(name, text)| Header::new(name, text)));
        let (key, value) = (Some(key.as_bytes()), Some(value.as_bytes()));
        let record =
            RecordView { offset: 4, key, value, headers: headers[..].into(), timestamp_ms: 0 };
        assert!(!erased.hides(&RecordView { offset: 5, ..record.clone() }), "it came later");
        erased.hides(&record)
    }

    #[test]
    fn a_letter_is_hidden_by_the_topic_and_key_of_its_event() {
        let letter = |event: &str| {
            let value = format!(r#"{{"status": "failed", "event": {{"data": [1], {event}}}}}"#);
            is_hidden("people/0:1", &[(names::TYPE, "quipu.dead-letter")], &value)
        };
        assert!(letter(r#""topic": "people", "key": "a\/b""#));
        assert!(letter(r#""topic": "people", "key": null, "key_base64": "YS9i""#));
        assert!(!letter(r#""topic": "orders", "key": "a/b""#));
        assert!(!letter(r#""topic": "people", "key": "a""#));
        assert!(!letter(r#""topic": "people", "key": null"#));
        assert!(!letter("broken"));
    }

    #[test]
    fn a_rejected_event_is_hidden_by_its_key_and_the_topic_of_its_origin() {
        let from = |origin| [("ce_rejected", "late"), ("ce_origin", origin)];
        assert!(is_hidden("a/b", &from("people/0:7"), ""));
        assert!(!is_hidden("a/b", &from("orders/0:7"), ""));
        assert!(!is_hidden("c", &from("people/0:7"), ""));
        assert!(!is_hidden("a/b", &[], ""), "the same key is no copy");
    }

    #[test]
    fn a_tag_hides_its_events_and_their_letters_and_rejected_copies() {
        let (salt, mut erased) = (TopicId(uuid::Uuid::nil()), ErasedKeys::default());
        let keys = [key_of_tag("ada"), key_of_copies(b"people", &key_of_tag("bob"))];
        erased.add(salt, &Vec::from_iter((1..).zip(keys.map(|key| KeyDigest::of(salt, &key)))), 5);
        let is_hidden = |headers: &[(&'static str, &'static str)], value: &str| {
            let headers = Vec::from_iter(headers.iter().map(|&(name, it)| Header::new(name, it)));
            let (value, headers) = (Some(value.as_bytes()), headers[..].into());
            erased.hides(&RecordView { value, headers, ..RecordView::default() })
        };
        assert!(is_hidden(&[(names::TAGS, "c, ada")], ""));
        assert!(!is_hidden(&[(names::TAGS, "adam,bob")], ""));
        let rejected = [(names::TAGS, "bob"), ("ce_rejected", "late"), ("ce_origin", "people/0:7")];
        assert!(is_hidden(&rejected, ""));
        for (tags, expected) in [("c,bob", true), ("c", false)] {
            let event = format!(r#"{{"topic": "people", "headers": {{"ce_tags": "{tags}"}}}}"#);
            let letter = format!(r#"{{"event": {event}}}"#);
            assert_eq!(is_hidden(&[(names::TYPE, "quipu.dead-letter")], &letter), expected);
        }
    }

    #[test]
    fn a_snapshot_is_hidden_under_any_name() {
        assert!(is_hidden("people\0v2\0a/b", &[], ""));
        assert!(!is_hidden("people\0v2\0a/b\0c", &[], ""));
        assert!(!is_hidden("orders\0v2\0a/b", &[], ""));
    }

    #[test]
    fn any_record_is_hidden_by_one_of_its_headers() {
        assert!(is_hidden("k", &[(COPY_OF, "people/a/b"), (COPY_OF, "orders/7")], ""));
        assert!(!is_hidden("k", &[(COPY_OF, "people/a"), (COPY_OF, "")], ""));
    }
}
