//! The keys that were erased since a rule has last asked.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quipu_client::{Client, RecordView, erasure_keys};
use ring::digest::{Context, SHA256};

use crate::error::RunError;

/// The erasures in some topics after an id.
#[derive(Default)]
pub(crate) struct Erased {
    pub(crate) id_last: u64,
    /// There may be more, whose keys the cluster has forgotten.
    pub(crate) is_incomplete: bool,
    /// The salt and the digests of the keys, by topic.
    digests: BTreeMap<Vec<u8>, (Bytes, BTreeSet<Bytes>)>,
}

impl Erased {
    /// Lists the erasures after `after_id`, once their events can no longer be read. `None` if the
    /// node can't list them.
    pub(crate) async fn after(
        client: &Client,
        topics: &[&str],
        after_id: u64,
    ) -> Result<Option<Erased>, RunError> {
        let Some(listed) = client.admin().erased_keys(topics, after_id).await? else {
            return Ok(None);
        };
        let mut digests = BTreeMap::<_, (Bytes, BTreeSet<_>)>::new();
        for key in listed.keys {
            let (_, of_topic) =
                digests.entry(key.topic.into_bytes()).or_insert((key.salt, BTreeSet::new()));
            of_topic.insert(key.digest);
        }
        Ok(Some(Erased { id_last: listed.id_last, is_incomplete: listed.is_incomplete, digests }))
    }

    /// Adds the erasures that have followed.
    pub(crate) fn extend(&mut self, later: Erased) {
        self.id_last = later.id_last;
        self.is_incomplete |= later.is_incomplete;
        for (topic, (salt, digests)) in later.digests {
            let (known_salt, known) =
                self.digests.entry(topic).or_insert((salt.clone(), BTreeSet::new()));
            // A topic that was created again has another salt.
            self.is_incomplete |= *known_salt != salt;
            known.extend(digests);
        }
    }

    /// Keeps only the id.
    pub(crate) fn clear(&mut self) {
        *self = Erased { id_last: self.id_last, ..Erased::default() };
    }

    pub(crate) fn key_count(&self) -> usize {
        self.digests.values().map(|(_, digests)| digests.len()).sum()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.digests.is_empty() && !self.is_incomplete
    }

    /// Whether an event that was fetched earlier may be erased, by its key or by a tag.
    pub(crate) fn may_have(&self, topic: &str, record: &RecordView<'_>) -> bool {
        let is_erased = |key: &Vec<u8>| self.is_incomplete || self.has(topic.as_bytes(), key);
        !self.is_empty() && erasure_keys(record).iter().any(is_erased)
    }

    /// Whether the nodes have erased the copies of this `TOPIC/KEY` in a topic.
    pub(crate) fn has_copies(&self, topic: &str, original: &[u8]) -> bool {
        self.has(topic.as_bytes(), &key_of_copies(original))
    }

    /// Whether this `TOPIC/KEY` is erased.
    pub(crate) fn has_original(&self, original: &[u8]) -> bool {
        let slash = original.iter().position(|byte| *byte == b'/');
        slash.is_some_and(|index| self.has(&original[..index], &original[index + 1..]))
    }

    fn has(&self, topic: &[u8], key: &[u8]) -> bool {
        self.digests.get(topic).is_some_and(|(salt, digests)| {
            let mut hash = Context::new(&SHA256);
            [&salt[..], key].iter().for_each(|part| hash.update(part));
            digests.contains(&hash.finish().as_ref()[..16])
        })
    }
}

/// The key that stands for the copies of this `TOPIC/KEY` (docs/formats/copies.md).
pub(crate) fn key_of_copies(original: &[u8]) -> Vec<u8> {
    [b"\xffcopy of ", original].concat()
}

#[cfg(test)]
mod tests {
    use ring::digest::digest;

    use super::*;

    fn erasure(id_last: u64, salt: &'static str, key: &str) -> Erased {
        let hash = digest(&SHA256, format!("{salt}{key}").as_bytes());
        let keys = (salt.into(), [Bytes::copy_from_slice(&hash.as_ref()[..16])].into());
        Erased { id_last, is_incomplete: false, digests: [(b"people".to_vec(), keys)].into() }
    }

    #[test]
    fn erasures_add_up_and_another_salt_leaves_every_key_in_doubt() {
        let of = |key: &'static str| RecordView { key: Some(key.as_bytes()), ..Default::default() };
        let may_have =
            |erased: &Erased| ["ada", "bob", "eve"].map(|key| erased.may_have("people", &of(key)));
        let mut erased = erasure(1, "salt", "ada");
        erased.extend(erasure(2, "salt", "bob"));
        assert_eq!((erased.id_last, erased.key_count()), (2, 2));
        assert_eq!(may_have(&erased), [true, true, false]);
        assert!(!erased.may_have("others", &of("ada")));

        erased.extend(erasure(3, "other salt", "eve"));
        assert_eq!(may_have(&erased), [true; 3]);
    }
}
