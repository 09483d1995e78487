//! Ties offsets to one incarnation of a topic, so that a topic that is created again under the same
//! name neither inherits the old offsets nor loses its own. Since [`FeatureLevel::INCARNATIONS`].
//!
//! An incarnation is known by the Raft group of its first partition: group ids only grow, and a
//! recovery keeps them. A table has offsets of one incarnation for each name. Offsets that were
//! committed at an earlier level get theirs from the next commit for the topic.

use std::collections::BTreeMap;

use super::membership::topic_bytes;
use super::{GroupCommand, GroupOutcome, GroupTable, membership};
use crate::codec::{DecodeError, Reader, Writer};
#[cfg(doc)]
use crate::features::FeatureLevel;
use crate::ids::{GroupId, TopicId, TopicName};
use crate::limits::COMMIT_OFFSETS_MAX;
use crate::metadata::MetadataState;

/// The smallest encoded incarnation, with a one-letter topic name.
const INCARNATION_BYTES_MIN: usize = 4 + 1 + 4 + 16;

/// One of the topics that have had the same name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Incarnation {
    pub first_group: GroupId,
    pub id: TopicId,
}

/// A command that commits offsets, and the incarnations of its topics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundCommit {
    pub topics: BTreeMap<TopicName, Incarnation>,
    /// Has a [`GroupCommand::commit`], and is not bound itself.
    pub command: Box<GroupCommand>,
}

impl Incarnation {
    /// The topic that has this name now, be it serving or hidden.
    #[must_use]
    pub fn of(metadata: &MetadataState, topic: &TopicName) -> Option<Incarnation> {
        let record = metadata.any_topic(topic)?;
        Some(Incarnation { first_group: *record.partitions.first()?, id: record.id })
    }
}

impl BoundCommit {
    /// Binds a commit to the topics of `metadata`. The error names a topic that does not exist.
    pub fn new(metadata: &MetadataState, command: GroupCommand) -> Result<BoundCommit, TopicName> {
        let mut topics = BTreeMap::new();
        for offset in command.commit().iter().flat_map(|commit| &commit.offsets) {
            if !topics.contains_key(&offset.topic) {
                let incarnation = Incarnation::of(metadata, &offset.topic);
                topics.insert(offset.topic.clone(), incarnation.ok_or(offset.topic.clone())?);
            }
        }
        Ok(BoundCommit { topics, command: Box::new(command) })
    }

    pub(super) fn write_topics(&self, writer: &mut Writer) {
        writer.count(self.topics.len());
        for (topic, Incarnation { first_group, id }) in &self.topics {
            topic.write(writer);
            first_group.write(writer);
            id.write(writer);
        }
    }

    pub(super) fn read_topics(
        reader: &mut Reader,
    ) -> Result<BTreeMap<TopicName, Incarnation>, DecodeError> {
        let topics = reader.list(COMMIT_OFFSETS_MAX, INCARNATION_BYTES_MIN, |reader| {
            let topic = TopicName::read(reader)?;
            let first_group = GroupId::read(reader)?;
            Ok((topic, Incarnation { first_group, id: TopicId::read(reader)? }))
        })?;
        if !topics.is_sorted_by(|(earlier, _), (later, _)| earlier < later) {
            return Err(reader.invalid("the topics of a commit are out of order"));
        }
        Ok(topics.into_iter().collect())
    }
}

impl GroupTable {
    /// The first Raft group of each topic that offsets are bound to.
    #[must_use]
    pub fn incarnations(&self) -> &BTreeMap<TopicName, GroupId> {
        &self.incarnations
    }

    /// Whether the offsets under this name are bound to another topic than `metadata` has.
    #[must_use]
    pub fn has_other_incarnation(&self, metadata: &MetadataState, topic: &TopicName) -> bool {
        let both = self.incarnations.get(topic).zip(Incarnation::of(metadata, topic));
        both.is_some_and(|(bound, current)| *bound != current.first_group)
    }
}

pub(super) fn commit_bound(table: &mut GroupTable, bound: &BoundCommit) -> GroupOutcome {
    let is_replaced = |(topic, incarnation): &(&TopicName, &Incarnation)| {
        table.incarnations.get(*topic).is_some_and(|known| *known > incarnation.first_group)
    };
    if let Some((topic, _)) = bound.topics.iter().find(is_replaced) {
        return GroupOutcome::TopicGone { topic: topic.clone() };
    }
    for (topic, incarnation) in &bound.topics {
        if table.incarnations.get(topic).is_some_and(|known| *known < incarnation.first_group) {
            table.delete_offsets_of(topic);
        }
        // A member that still owns a partition of the deleted topic must not commit for this.
        if table.topics.get(topic).is_some_and(|fact| fact.id != incarnation.id) {
            membership::withdraw_topic(table, topic);
        }
    }
    let outcome = table.execute(&bound.command);
    if outcome == GroupOutcome::Committed {
        for (topic, incarnation) in &bound.topics {
            if table.incarnations.insert(topic.clone(), incarnation.first_group).is_none() {
                table.bytes += topic_bytes(topic);
            }
        }
    }
    outcome
}

pub(super) fn forget_incarnation(
    table: &mut GroupTable,
    topic: &TopicName,
    first_group: Option<GroupId>,
) -> GroupOutcome {
    if table.incarnations.get(topic).copied() == first_group {
        table.delete_offsets_of(topic)
    } else {
        GroupOutcome::TopicForgotten { offsets: 0 }
    }
}
