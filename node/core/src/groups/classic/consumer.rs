//! Parses topics and partitions out of Kafka's consumer protocol, for display. No assignment
//! depends on the result, so malformed bytes count as empty.
//!
//! Both messages start with a version, and later versions only append fields:
//!
//! ```text
//! subscription: version i16, count i32, topics (length i16, text)
//! assignment:   version i16, count i32, topics (length i16, text, count i32, partitions i32)
//! ```

use std::collections::BTreeSet;

use bytes::{Buf, Bytes};

use crate::groups::TopicPartitions;
use crate::ids::TopicName;

/// The topics in a consumer's subscription.
#[must_use]
pub fn subscribed(metadata: &Bytes) -> BTreeSet<TopicName> {
    topics(metadata.clone()).unwrap_or_default()
}

/// The partitions in a consumer's assignment.
#[must_use]
pub fn assigned(assignment: &Bytes) -> TopicPartitions {
    partitions(assignment.clone()).unwrap_or_default()
}

fn topics(mut rest: Bytes) -> Option<BTreeSet<TopicName>> {
    let _version = rest.try_get_i16().ok()?;
    let count = rest.try_get_i32().ok()?;
    let mut found = BTreeSet::new();
    for _ in 0..count {
        // Skip an invalid name, which no topic can have, and keep the others.
        found.extend(topic(&name(&mut rest)?));
    }
    Some(found)
}

fn partitions(mut rest: Bytes) -> Option<TopicPartitions> {
    let _version = rest.try_get_i16().ok()?;
    let mut found = TopicPartitions::new();
    for _ in 0..rest.try_get_i32().ok()? {
        let numbers = found.entry(topic(&name(&mut rest)?)?).or_default();
        for _ in 0..rest.try_get_i32().ok()? {
            numbers.insert(u32::try_from(rest.try_get_i32().ok()?).ok()?);
        }
    }
    Some(found)
}

fn name(rest: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(rest.try_get_i16().ok()?).ok()?;
    (length <= rest.len()).then(|| rest.split_to(length))
}

fn topic(name: &[u8]) -> Option<TopicName> {
    TopicName::new(std::str::from_utf8(name).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Version 3, cut off after the first field that is not parsed.
    const SUBSCRIPTION: &[u8] = b"\0\x03\0\0\0\x02\0\x01b\0\x01a\xff\xff\xff\xff";
    const ASSIGNMENT: &[u8] =
        b"\0\x03\0\0\0\x01\0\x01a\0\0\0\x02\0\0\0\0\0\0\0\x07\xff\xff\xff\xff";

    #[test]
    fn topics_and_partitions_are_seen() {
        let name = |name: &str| TopicName::new(name).expect("a name");
        let topics = subscribed(&Bytes::from_static(SUBSCRIPTION));
        assert_eq!(topics, [name("a"), name("b")].into());
        let with_bad_name = Bytes::from_static(b"\0\0\0\0\0\x02\0\x01#\0\x01a");
        assert_eq!(subscribed(&with_bad_name), [name("a")].into());
        let partitions = assigned(&Bytes::from_static(ASSIGNMENT));
        assert_eq!(partitions, [(name("a"), [0, 7].into())].into());
    }

    #[test]
    fn bytes_that_are_cut_or_mean_something_else_count_as_none() {
        for cut in 0..10 {
            assert!(subscribed(&Bytes::from_static(&SUBSCRIPTION[..cut])).is_empty());
        }
        let huge = Bytes::from_static(b"\0\0\x7f\xff\xff\xff\0\x01a");
        assert!(subscribed(&huge).is_empty() && assigned(&huge).is_empty());
        assert!(assigned(&Bytes::from_static(b"{\"version\": 1, \"leader\": 3}")).is_empty());
    }
}
