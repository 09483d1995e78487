//! Where a restored or recovered topic comes from (docs/adr/0022-identity-of-topics.md).
//!
//! Such a topic has a new id, because its offsets may be used again. Its *ancestors* say up to
//! which offsets it has the records of earlier topics. Its names say which erasures reach it.

use std::collections::BTreeSet;

use uuid::Uuid;

use super::{MetadataState, TopicRecord};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{TopicId, TopicName};
use crate::limits::{ANCESTORS_MAX, GROUPS_MAX};
use crate::metadata::topic_commands::partitions_max;

/// Empty for a topic that a client has created.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Lineage {
    /// The nearest first; at most [`ANCESTORS_MAX`].
    pub ancestors: Vec<Ancestor>,
    /// The names of all ancestors, also of those beyond that limit.
    pub names: BTreeSet<TopicName>,
    /// What the digests of its erased keys are made with, if not its id. A recovery keeps the one
    /// that the replicas know.
    pub salt: Option<TopicId>,
}

/// An earlier topic, whose first records a later one has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ancestor {
    pub id: TopicId,
    /// The moment at which the later topic has left it; 0 for a recovery.
    pub at_ms: u64,
    /// For each partition, the two have the same records below this offset. Empty until the restore
    /// is finished.
    pub ends: Vec<u64>,
}

impl Lineage {
    /// That of a topic which continues `parent` as it was at `at_ms`.
    #[must_use]
    pub fn after(name: &TopicName, parent: &TopicRecord, at_ms: u64) -> Lineage {
        let Lineage { mut ancestors, mut names, .. } = Lineage::clone(&parent.lineage);
        ancestors.insert(0, Ancestor { id: parent.id, at_ms, ends: Vec::new() });
        ancestors.truncate(ANCESTORS_MAX);
        names.insert(name.clone());
        Lineage { ancestors, names, salt: None }
    }

    /// The offset below which a partition has the records of `ancestor`; `None` if that is none.
    #[must_use]
    pub fn shared_end(&self, ancestor: TopicId, partition: u32) -> Option<u64> {
        let ancestor = self.ancestors.iter().find(|it| it.id == ancestor)?;
        Some(ancestor.ends.get(partition as usize).copied().unwrap_or(0))
    }

    /// Takes the ends of the partitions at the start of this topic.
    pub(super) fn begin_at(&mut self, ends: &[u64]) {
        let Some((parent, earlier)) = self.ancestors.split_first_mut() else { return };
        parent.ends = ends.to_vec();
        for ancestor in earlier {
            ancestor.ends.iter_mut().zip(ends).for_each(|(own, end)| *own = *end.min(own));
        }
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.list(&self.ancestors, ANCESTORS_MAX, |writer, ancestor| {
            ancestor.id.write(writer);
            writer.u64(ancestor.at_ms);
            write_ends(writer, &ancestor.ends);
        });
        writer.count(self.names.len());
        self.names.iter().for_each(|name| name.write(writer));
        writer.option(self.salt, |writer, salt| salt.write(writer));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Lineage, DecodeError> {
        let ancestors = reader.list(ANCESTORS_MAX, 28, |reader| {
            let (id, at_ms) = (TopicId::read(reader)?, reader.u64()?);
            Ok(Ancestor { id, at_ms, ends: read_ends(reader)? })
        })?;
        let names = reader.list(GROUPS_MAX, 5, TopicName::read)?.into_iter().collect();
        Ok(Lineage { ancestors, names, salt: reader.option(TopicId::read)? })
    }
}

impl TopicRecord {
    /// What the digests of its erased keys are made with.
    #[must_use]
    pub fn salt(&self) -> TopicId {
        self.lineage.salt.unwrap_or(self.id)
    }

    /// `name`, which it has, and the names that it had.
    #[must_use]
    pub fn names<'a>(&'a self, name: &'a TopicName) -> BTreeSet<&'a TopicName> {
        self.lineage.names.iter().chain([name]).collect()
    }
}

impl MetadataState {
    /// The topics that an erasure in `name` reaches: those that have or had one of its names. The
    /// topic itself is the first; empty if there is none.
    #[must_use]
    pub fn relatives(&self, name: &TopicName) -> Vec<(&TopicName, &TopicRecord)> {
        let own = self.topics.get_key_value(name).or_else(|| self.hidden.get_key_value(name));
        let Some(own) = own else { return Vec::new() };
        let names = own.1.names(name);
        let others = self.all_topics().filter(|(other, topic)| {
            *other != name
                && topic.lineage.names.iter().chain([*other]).any(|it| names.contains(it))
        });
        [own].into_iter().chain(others).collect()
    }
}

/// What the digests of the keys are made with that are erased in all topics of this name.
#[must_use]
pub fn salt_of_name(name: &TopicName) -> TopicId {
    TopicId(derived_uuid(&[b"topic name", name.as_str().as_bytes()]))
}

/// The same for the copies of their events, in all topics that have this name in `copies.of`.
#[must_use]
pub fn salt_of_copies(name: &str) -> TopicId {
    TopicId(derived_uuid(&[b"copies of", name.as_bytes()]))
}

/// The same on every replica.
pub(super) fn derived_uuid(parts: &[&[u8]]) -> Uuid {
    Uuid::from_bytes(*quipu_proof::sha256(parts).first_chunk().expect("a hash has 32 bytes"))
}

pub(super) fn write_ends(writer: &mut Writer, ends: &[u64]) {
    writer.list(ends, partitions_max(), |writer, end| writer.varint(*end));
}

pub(super) fn read_ends(reader: &mut Reader) -> Result<Vec<u64>, DecodeError> {
    reader.list(partitions_max(), 1, Reader::varint)
}
