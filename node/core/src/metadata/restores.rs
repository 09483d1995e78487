//! Makes a restore one step for clients. Its topics have replicas from the start, but they are in
//! no list of topics until one command finishes it. A recovery hides its topics in the same way.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use super::backup::{Source, read_sources, write_sources};
use super::lineage::{read_ends, write_ends};
use super::{
    CreateTopic, Erase, GroupKind, Lineage, MetadataOutcome, MetadataState, TopicRecord, backup,
    erasures, topics,
};
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::{ClusterId, GroupId, TopicId, TopicName};
use crate::limits::{ENTRY_BYTES_MAX, GROUPS_MAX, SETTING_VALUE_BYTES_MAX};
use crate::partition::KeyDigest;

const STEP_BEGIN: u8 = 1;
const STEP_FINISH: u8 = 2;
const STEP_CANCEL: u8 = 3;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restores {
    pub running: Option<Restore>,
    /// The last restore of all topics, and those of single topics that still exist.
    pub finished: Vec<Restore>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Restore {
    /// Names its plan; empty for a recovery.
    pub plan: String,
    /// Encoded, to recognize a repeat.
    pub request: Bytes,
    /// Encoded, as its callers are told.
    pub summary: Bytes,
    /// Set if it restores only this topic.
    pub topic: Option<TopicId>,
}

/// See [`MetadataCommand::Restore`](super::MetadataCommand::Restore).
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RestoreCommand {
    /// Creates all topics, hidden, or none.
    Begin {
        restore: Restore,
        topics: Vec<(CreateTopic, Lineage)>,
        /// The folders that their remote segments may be in.
        sources: BTreeMap<ClusterId, Source>,
        /// The last erasure that the plan knows. The command is refused after a later one.
        erasure_id_last: u64,
    },
    /// Lets its topics serve.
    Finish {
        plan: String,
        summary: Bytes,
        /// The ends of the partitions, for each hidden topic in the order of their names.
        ends: Vec<Vec<u64>>,
        /// The topics that have brought erased records back onto the disks. Each gets an erasure.
        swept: Vec<TopicId>,
        /// The folders that this cluster has taken over from.
        predecessors: Vec<ClusterId>,
        time_ms: u64,
        /// The last erasure that its partitions obey. The command is refused after a later one.
        erasure_id_last: u64,
    },
    /// Deletes its topics.
    Cancel { plan: String },
}

impl MetadataState {
    #[must_use]
    pub fn restores(&self) -> &Restores {
        &self.restores
    }

    /// The topics of the running restore, which clients don't see.
    #[must_use]
    pub fn hidden_topics(&self) -> &BTreeMap<TopicName, TopicRecord> {
        &self.hidden
    }

    /// The topics that have replicas: those that serve, and then the hidden ones.
    pub fn all_topics(&self) -> impl Iterator<Item = (&TopicName, &TopicRecord)> + Clone {
        self.topics.iter().chain(&self.hidden)
    }

    /// A topic that serves or is hidden.
    #[must_use]
    pub fn any_topic(&self, name: &TopicName) -> Option<&TopicRecord> {
        self.topics.get(name).or_else(|| self.hidden.get(name))
    }

    /// Whether a group is a partition of a hidden topic.
    #[must_use]
    pub fn is_hidden(&self, group: GroupId) -> bool {
        let kind = self.groups.get(&group).map(|record| record.kind);
        matches!(kind, Some(GroupKind::Partition { topic, .. })
            if self.hidden.values().any(|hidden| hidden.id == topic))
    }
}

pub(super) fn restore(metadata: &mut MetadataState, command: &RestoreCommand) -> MetadataOutcome {
    let runs = |plan: &str| metadata.restores.running.as_ref().is_some_and(|it| it.plan == plan);
    match command {
        RestoreCommand::Begin { restore, .. } if runs(&restore.plan) => {}
        RestoreCommand::Begin { restore, topics, sources, erasure_id_last } => {
            if metadata.restores.running.is_some() || *erasure_id_last != metadata.erasure_id_last()
            {
                return MetadataOutcome::SettingsStale;
            }
            if let Err(refused) = create_hidden(metadata, topics) {
                return refused;
            }
            backup::add_sources(metadata, sources.clone());
            Arc::make_mut(&mut metadata.restores).running = Some(restore.clone());
        }
        RestoreCommand::Finish { plan, .. } | RestoreCommand::Cancel { plan } if !runs(plan) => {
            return MetadataOutcome::SettingsStale;
        }
        RestoreCommand::Finish { erasure_id_last, .. }
            if *erasure_id_last != metadata.erasure_id_last() =>
        {
            return MetadataOutcome::SettingsStale;
        }
        RestoreCommand::Finish { summary, ends, swept, predecessors, time_ms, .. } => {
            finish_restore(metadata, summary, ends, swept, *time_ms);
            for folder in predecessors {
                let source = Arc::make_mut(&mut metadata.backup).sources.entry(*folder);
                source.and_modify(|source| source.is_predecessor = true);
            }
        }
        RestoreCommand::Cancel { .. } => cancel_restore(metadata),
    }
    MetadataOutcome::Configured
}

pub(super) fn cancel_restore(metadata: &mut MetadataState) {
    Arc::make_mut(&mut metadata.restores).running = None;
    for (name, topic) in std::mem::take(&mut metadata.hidden) {
        topics::retire_topic(metadata, &name, topic);
    }
}

/// So that the same request restores it again.
pub(super) fn forget_restore_of(metadata: &mut MetadataState, topic: TopicId) {
    if metadata.restores.finished.iter().any(|it| it.topic == Some(topic)) {
        Arc::make_mut(&mut metadata.restores).finished.retain(|it| it.topic != Some(topic));
    }
}

fn create_hidden(
    metadata: &mut MetadataState,
    topics: &[(CreateTopic, Lineage)],
) -> Result<(), MetadataOutcome> {
    let mut next = metadata.clone();
    for (create, lineage) in topics {
        match topics::create_topic(&mut next, create, None) {
            MetadataOutcome::TopicCreated => {}
            refused => return Err(refused),
        }
        let topic = next.topics.remove(&create.name).expect("it was just created");
        let lineage = Arc::new(lineage.clone());
        next.hidden.insert(create.name.clone(), TopicRecord { lineage, ..topic });
    }
    *metadata = next;
    Ok(())
}

fn finish_restore(
    metadata: &mut MetadataState,
    summary: &Bytes,
    ends: &[Vec<u64>],
    swept: &[TopicId],
    ms: u64,
) {
    let restores = Arc::make_mut(&mut metadata.restores);
    if let Some(restore) = restores.running.take().filter(|it| !it.plan.is_empty()) {
        restores.finished.retain(|it| it.topic != restore.topic);
        restores.finished.push(Restore { summary: summary.clone(), ..restore });
    }
    for (number, (name, mut topic)) in std::mem::take(&mut metadata.hidden).into_iter().enumerate()
    {
        Arc::make_mut(&mut topic.lineage).begin_at(ends.get(number).map_or(&[], Vec::as_slice));
        let sweep = swept.contains(&topic.id).then(|| Erase {
            topic: name.clone(),
            topic_id: topic.id,
            partitions: u32::try_from(topic.partitions.len()).expect("at most the limit"),
            key: KeyDigest([0; 16]),
            requested_ms: ms,
            within_ms: 0,
        });
        metadata.topics.insert(name, topic);
        if let Some(sweep) = sweep {
            erasures::erase(metadata, &sweep);
        }
    }
}

impl Restores {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.option(self.running.as_ref(), |writer, restore| restore.write(writer));
        writer.list(&self.finished, GROUPS_MAX, |writer, restore| restore.write(writer));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<Restores, DecodeError> {
        let running = reader.option(Restore::read)?;
        Ok(Restores { running, finished: reader.list(GROUPS_MAX, 13, Restore::read)? })
    }
}

impl Restore {
    fn write(&self, writer: &mut Writer) {
        writer.text(&self.plan);
        writer.bytes(&self.request);
        writer.bytes(&self.summary);
        writer.option(self.topic, |writer, topic| topic.write(writer));
    }

    fn read(reader: &mut Reader) -> Result<Restore, DecodeError> {
        Ok(Restore {
            plan: reader.text(SETTING_VALUE_BYTES_MAX)?,
            request: reader.bytes(ENTRY_BYTES_MAX)?,
            summary: reader.bytes(ENTRY_BYTES_MAX)?,
            topic: reader.option(TopicId::read)?,
        })
    }
}

impl RestoreCommand {
    pub(super) fn write(&self, writer: &mut Writer) {
        match self {
            RestoreCommand::Begin { restore, topics, sources, erasure_id_last } => {
                writer.u8(STEP_BEGIN);
                restore.write(writer);
                writer.list(topics, GROUPS_MAX, |writer, (create, lineage)| {
                    create.write(FeatureLevel::SETTINGS, writer);
                    lineage.write(writer);
                });
                write_sources(writer, sources);
                writer.u64(*erasure_id_last);
            }
            RestoreCommand::Finish {
                plan,
                summary,
                ends,
                swept,
                predecessors,
                time_ms,
                erasure_id_last,
            } => {
                writer.u8(STEP_FINISH);
                writer.text(plan);
                writer.bytes(summary);
                writer.list(ends, GROUPS_MAX, |writer, ends| write_ends(writer, ends));
                writer.list(swept, GROUPS_MAX, |writer, topic| topic.write(writer));
                writer.list(predecessors, GROUPS_MAX, |writer, folder| folder.write(writer));
                writer.u64(*time_ms);
                writer.u64(*erasure_id_last);
            }
            RestoreCommand::Cancel { plan } => {
                writer.u8(STEP_CANCEL);
                writer.text(plan);
            }
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<RestoreCommand, DecodeError> {
        Ok(match reader.u8()? {
            STEP_BEGIN => RestoreCommand::Begin {
                restore: Restore::read(reader)?,
                topics: reader.list(GROUPS_MAX, 32, |reader| {
                    Ok((CreateTopic::read(FeatureLevel::SETTINGS, reader)?, Lineage::read(reader)?))
                })?,
                sources: read_sources(reader)?,
                erasure_id_last: reader.u64()?,
            },
            STEP_FINISH => RestoreCommand::Finish {
                plan: reader.text(SETTING_VALUE_BYTES_MAX)?,
                summary: reader.bytes(ENTRY_BYTES_MAX)?,
                ends: reader.list(GROUPS_MAX, 4, read_ends)?,
                swept: reader.list(GROUPS_MAX, 16, TopicId::read)?,
                predecessors: reader.list(GROUPS_MAX, 16, ClusterId::read)?,
                time_ms: reader.u64()?,
                erasure_id_last: reader.u64()?,
            },
            STEP_CANCEL => RestoreCommand::Cancel { plan: reader.text(SETTING_VALUE_BYTES_MAX)? },
            step => return Err(reader.unknown_kind(step)),
        })
    }
}
