//! The cluster's erasures, and how far each node is with them.
//!
//! A node reports twice: when its replicas have *removed* the records, and when it has *swept* its
//! files afterwards. A replica that still has the records can pass them to any node, so each
//! report of a removal voids the earlier sweeps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::{MetadataOutcome, MetadataState, TopicRecord};
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{NodeUuid, TopicId, TopicName};
use crate::limits::{ERASED_KEYS_UNRECORDED_MAX, ERASURES_DONE_MAX, ERASURES_OPEN_MAX, GROUPS_MAX};
use crate::partition::KeyDigest;

/// Two for each name that a topic has or had.
const NAMES_MAX: usize = 2 * (GROUPS_MAX + 1);

/// By id, which counts from 1. The newest one is never forgotten.
pub type Erasures = BTreeMap<u64, Arc<Erasure>>;

/// A request to erase a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Erase {
    pub topic: TopicName,
    pub topic_id: TopicId,
    /// Partitions that are added later are not affected.
    pub partitions: u32,
    /// All zero once the erasure is complete, and in one that only clears up after a restore.
    pub key: KeyDigest,
    pub requested_ms: u64,
    /// The time that it may take; 0 to hurry.
    pub within_ms: u64,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Erasure {
    pub request: Erase,
    pub removed: BTreeSet<NodeUuid>,
    /// The entry that last added to `removed`.
    pub removed_index: u64,
    pub swept: BTreeSet<NodeUuid>,
    pub done_ms: Option<u64>,
}

/// A request to erase a key in a topic and its [relatives](MetadataState::relatives).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EraseRelatives {
    /// One for each, in their order.
    pub requests: Vec<Erase>,
    /// The key's digest for each name of the first topic, with the [salt](super::salt_of_name), and
    /// likewise that of its [copies](super::salt_of_copies).
    pub names: Vec<(TopicId, KeyDigest)>,
}

/// What a restore must know of an erasure.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasedKey {
    pub id: u64,
    pub salt: TopicId,
    pub digest: KeyDigest,
    /// Those of the topic with this salt; `None` if it is the salt of a name.
    pub partitions: Option<u32>,
}

/// A node's progress.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ErasureReport {
    pub node: NodeUuid,
    pub time_ms: u64,
    /// For a sweep, the last entry of the metadata that the node had applied BEFORE it.
    pub swept_after: Option<u64>,
    pub ids: Vec<u64>,
}

impl MetadataState {
    #[must_use]
    pub fn erasures(&self) -> &Erasures {
        &self.erasures
    }

    pub fn open_erasures(&self) -> impl Iterator<Item = (u64, &Erasure)> {
        self.erasures.iter().filter(|(_, it)| it.done_ms.is_none()).map(|(id, it)| (*id, &**it))
    }

    /// 0 before the first.
    #[must_use]
    pub fn erasure_id_last(&self) -> u64 {
        self.erasures.last_key_value().map_or(0, |(id, _)| *id)
    }

    /// The keys of the open erasures, and those that no manifest has yet. Some are there twice.
    pub fn erased_keys(&self) -> impl Iterator<Item = ErasedKey> {
        let open = self.open_erasures().map(|(id, erasure)| erased_key(self, id, &erasure.request));
        self.backup.unrecorded.iter().cloned().chain(open)
    }

    /// The topics with copies of the events that an erasure in `topic` reaches, each with the name
    /// in its `copies.of`. Of topics that are relatives it has one, which stands for the others.
    #[must_use]
    pub fn holders_of_copies(&self, topic: &TopicName) -> Vec<(&TopicName, &str)> {
        let names = self.erased_names(topic);
        let (mut reached, mut found) = (BTreeSet::new(), Vec::new());
        for (holder, record) in self.all_topics() {
            for origin in record.config.origins().filter(|origin| names.contains(origin)) {
                if !reached.contains(&(holder, origin)) {
                    reached.extend(self.relatives(holder).iter().map(|(name, _)| (*name, origin)));
                    found.push((holder, origin));
                }
            }
        }
        found
    }

    /// The names that the topics have or had which an erasure in `topic` reaches.
    #[must_use]
    pub fn erased_names(&self, topic: &TopicName) -> BTreeSet<&str> {
        let relatives = self.relatives(topic).into_iter();
        relatives.flat_map(|(name, record)| record.names(name)).map(TopicName::as_str).collect()
    }
}

/// Begins all these erasures or none. Their ids are successive, and the outcome has the first
/// of the originals.
pub(super) fn erase_everywhere(
    metadata: &mut MetadataState,
    all: &[EraseRelatives],
) -> MetadataOutcome {
    let Some(own) = all.last().and_then(|originals| originals.requests.first()) else {
        return MetadataOutcome::UnknownTopic;
    };
    if let Some((id, _)) = metadata.open_erasures().find(|(_, it)| it.request == *own) {
        return MetadataOutcome::ErasureBegun { id };
    }
    let holders = metadata.holders_of_copies(&own.topic).into_iter().map(|(holder, _)| holder);
    let topics = holders.chain([&own.topic]).flat_map(|topic| metadata.relatives(topic));
    let requests = all.iter().flat_map(|it| &it.requests);
    if !topics.map(|(_, topic)| topic.id).eq(requests.clone().map(|it| it.topic_id)) {
        return MetadataOutcome::SettingsStale;
    }
    if !has_room_for_erasures(metadata, requests.count(), all.iter().map(|it| it.names.len()).sum())
    {
        return MetadataOutcome::ErasuresFull;
    }
    let mut id = 0;
    for EraseRelatives { requests, names } in all {
        id = metadata.erasure_id_last() + 1;
        for request in requests {
            begin_erasure(metadata, request);
        }
        for (salt, digest) in names.iter().copied() {
            keep_for_backup(metadata, ErasedKey { id, salt, digest, partitions: None });
        }
    }
    MetadataOutcome::ErasureBegun { id }
}

pub(super) fn erase(metadata: &mut MetadataState, request: &Erase) -> MetadataOutcome {
    if metadata.any_topic(&request.topic).is_none_or(|topic| topic.id != request.topic_id) {
        return MetadataOutcome::UnknownTopic;
    }
    if let Some((id, _)) = metadata.open_erasures().find(|(_, it)| it.request == *request) {
        return MetadataOutcome::ErasureBegun { id };
    }
    if !has_room_for_erasures(metadata, 1, 0) {
        return MetadataOutcome::ErasuresFull;
    }
    begin_erasure(metadata, request);
    MetadataOutcome::ErasureBegun { id: metadata.erasure_id_last() }
}

fn begin_erasure(metadata: &mut MetadataState, request: &Erase) {
    let id = metadata.erasure_id_last() + 1;
    let (removed, swept) = Default::default();
    let erasure =
        Erasure { request: request.clone(), removed, removed_index: 0, swept, done_ms: None };
    Arc::make_mut(&mut metadata.erasures).insert(id, Arc::new(erasure));
    keep_for_backup(metadata, erased_key(metadata, id, request));
}

fn has_room_for_erasures(metadata: &MetadataState, topics: usize, names: usize) -> bool {
    metadata.open_erasures().count() + topics <= ERASURES_OPEN_MAX
        && metadata.backup.unrecorded.len() + topics + names <= ERASED_KEYS_UNRECORDED_MAX
}

fn erased_key(metadata: &MetadataState, id: u64, request: &Erase) -> ErasedKey {
    let topic = metadata.any_topic(&request.topic).filter(|topic| topic.id == request.topic_id);
    let salt = topic.map_or(request.topic_id, TopicRecord::salt);
    ErasedKey { id, salt, digest: request.key, partitions: Some(request.partitions) }
}

/// An erasure in a deleted topic completes without the backup, and then forgets its key.
fn keep_for_backup(metadata: &mut MetadataState, key: ErasedKey) {
    if metadata.level >= FeatureLevel::BACKUP_RECORD && metadata.settings.object_store().is_some() {
        Arc::make_mut(&mut Arc::make_mut(&mut metadata.backup).unrecorded).push(key);
    }
}

pub(super) fn report_erasures(
    metadata: &mut MetadataState,
    index: u64,
    report: &ErasureReport,
) -> MetadataOutcome {
    let members = BTreeSet::from_iter(metadata.members().map(|(node, _)| node));
    if !members.contains(&report.node) {
        return MetadataOutcome::UnknownNode;
    }
    let erasures = Arc::make_mut(&mut metadata.erasures);
    for id in &report.ids {
        let open = erasures.get_mut(id).filter(|erasure| erasure.done_ms.is_none());
        let Some(erasure) = open.map(Arc::make_mut) else { continue };
        if erasure.removed.insert(report.node) {
            erasure.removed_index = index;
            erasure.swept.clear();
        } else if report.swept_after >= Some(erasure.removed_index) {
            erasure.swept.insert(report.node);
        }
        if erasure.swept.is_superset(&members) {
            (erasure.removed, erasure.swept) = Default::default();
            (erasure.request.key, erasure.done_ms) = (KeyDigest([0; 16]), Some(report.time_ms));
        }
    }
    let mut done = erasures.iter().rev().filter(|(_, erasure)| erasure.done_ms.is_some());
    if let Some((&forgotten, _)) = done.nth(ERASURES_DONE_MAX) {
        erasures.retain(|id, erasure| *id > forgotten || erasure.done_ms.is_none());
    }
    MetadataOutcome::NodeUpdated
}

pub(super) fn write_erasures(metadata: &MetadataState, writer: &mut Writer) {
    writer.count(metadata.erasures.len());
    for (id, erasure) in metadata.erasures.iter() {
        writer.u64(*id);
        erasure.request.write(writer);
        for nodes in [&erasure.removed, &erasure.swept] {
            writer.count(nodes.len());
            nodes.iter().for_each(|node| node.write(writer));
        }
        writer.u64(erasure.removed_index);
        writer.option(erasure.done_ms, Writer::u64);
    }
}

pub(super) fn read_erasures(
    metadata: &mut MetadataState,
    reader: &mut Reader,
) -> Result<(), DecodeError> {
    let nodes =
        |reader: &mut Reader| reader.list(usize::MAX, 16, NodeUuid::read).map(BTreeSet::from_iter);
    let erasures = reader.list(ERASURES_OPEN_MAX + ERASURES_DONE_MAX, 64, |reader| {
        let id = reader.u64()?;
        let erasure = Erasure {
            request: Erase::read(reader)?,
            removed: nodes(reader)?,
            swept: nodes(reader)?,
            removed_index: reader.u64()?,
            done_ms: reader.option(Reader::u64)?,
        };
        Ok((id, Arc::new(erasure)))
    })?;
    metadata.erasures = Arc::new(erasures.into_iter().collect());
    Ok(())
}

impl Erase {
    /// Whether `1 / divisor` of the time for the erasure has passed. A request that lies as far in
    /// the future came from a wrong clock, and must not wait for that time.
    #[must_use]
    pub fn has_used(&self, divisor: u64, now_ms: u64) -> bool {
        now_ms.abs_diff(self.requested_ms) >= self.within_ms / divisor
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        self.topic.write(writer);
        self.topic_id.write(writer);
        writer.u32(self.partitions);
        writer.raw(&self.key.0);
        writer.u64(self.requested_ms);
        writer.u64(self.within_ms);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Erase, DecodeError> {
        Ok(Erase {
            topic: TopicName::read(reader)?,
            topic_id: TopicId::read(reader)?,
            partitions: reader.u32()?,
            key: KeyDigest(reader.array()?),
            requested_ms: reader.u64()?,
            within_ms: reader.u64()?,
        })
    }
}

impl EraseRelatives {
    pub(super) fn write_all(writer: &mut Writer, all: &[EraseRelatives]) {
        writer.list(all, ERASURES_OPEN_MAX, |writer, EraseRelatives { requests, names }| {
            writer.list(requests, GROUPS_MAX, |writer, request| request.write(writer));
            writer.list(names, NAMES_MAX, |writer, (salt, digest)| {
                salt.write(writer);
                writer.raw(&digest.0);
            });
        });
    }

    pub(super) fn read_all(reader: &mut Reader) -> Result<Vec<EraseRelatives>, DecodeError> {
        let name = |reader: &mut Reader| Ok((TopicId::read(reader)?, KeyDigest(reader.array()?)));
        reader.list(ERASURES_OPEN_MAX, 8, |reader| {
            let requests = reader.list(GROUPS_MAX, 56, Erase::read)?;
            Ok(EraseRelatives { requests, names: reader.list(NAMES_MAX, 32, name)? })
        })
    }
}

impl ErasedKey {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.id);
        self.salt.write(writer);
        writer.raw(&self.digest.0);
        writer.option(self.partitions, Writer::u32);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<ErasedKey, DecodeError> {
        Ok(ErasedKey {
            id: reader.u64()?,
            salt: TopicId::read(reader)?,
            digest: KeyDigest(reader.array()?),
            partitions: reader.option(Reader::u32)?,
        })
    }
}

impl ErasureReport {
    pub(super) fn write(&self, writer: &mut Writer) {
        self.node.write(writer);
        writer.u64(self.time_ms);
        writer.option(self.swept_after, Writer::u64);
        writer.list(&self.ids, ERASURES_OPEN_MAX, |writer, id| writer.u64(*id));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<ErasureReport, DecodeError> {
        Ok(ErasureReport {
            node: NodeUuid::read(reader)?,
            time_ms: reader.u64()?,
            swept_after: reader.option(Reader::u64)?,
            ids: reader.list(ERASURES_OPEN_MAX, 8, Reader::u64)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_erasure_from_a_clock_that_is_far_ahead_is_due_at_once() {
        let erase = Erase {
            topic: "t".parse().expect("it is valid"),
            topic_id: TopicId(uuid::Uuid::nil()),
            partitions: 1,
            key: KeyDigest::of(TopicId(uuid::Uuid::nil()), b"ada"),
            requested_ms: 1_000,
            within_ms: 800,
        };
        let is_due = [0, 950, 1_050, 1_100].map(|now_ms| erase.has_used(8, now_ms));
        assert_eq!(is_due, [true, false, false, true]);
    }
}
