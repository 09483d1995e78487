//! The records of the topic `NAME.tasks` (docs/formats/rules.md), each the newest of its key.
//!
//! A task's checkpoint is also its fence. Every transaction of the task expects the checkpoint's
//! version and raises it, so a runner that claims a task makes its earlier runner's commits fail.

use std::collections::BTreeMap;

use quipu_client::{
    AppendError, AtomicAppend, Client, Code, ErrorCode, GroupError, Lineage, ProduceRecord,
    ReadKeyOptions,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::engine::Progress;
use crate::engine::output::json_bytes;
use crate::error::RunError;
use crate::rule::{Rule, Rules};

/// A checkpoint has its offsets for a topic and its nearest ancestors, so that it also fits another
/// restore of one of those. More would only make every commit larger.
const TOPIC_IDS_MAX: usize = 4;

/// A key of the topic, and the version at which it was last read or written.
pub(crate) struct Versioned {
    topic: String,
    key: String,
    version: u64,
}

/// What a rule's first start has fixed. Its key is the rule's name.
#[derive(Serialize, Deserialize)]
pub(crate) struct Registration {
    pub(crate) shape: String,
    pub(crate) started_ms: i64,
    /// Unlike the rest, this can change for a rule without a state.
    #[serde(default)]
    pub(crate) partitioned: bool,
}

/// How far a task is. Its key is `RULE/NUMBER`.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct Checkpoint {
    #[serde(flatten)]
    pub(crate) progress: Progress,
    /// The number of keys that have a state.
    pub(crate) keys: usize,
    /// By topic id and partition. The rule's group has them too, but those can expire.
    pub(crate) offsets: BTreeMap<String, u64>,
    /// The cluster's last erasure that the state has followed. Without it, the records of the state
    /// may lack their originals.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) erasure_id: Option<u64>,
    /// The input's number of partitions, which decides the task that has a key's state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) input_partitions: Option<u32>,
    /// When, by the runner's clock, the earliest timer fires if no further event comes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) next_due_ms: Option<i64>,
}

/// The state of a webhook's circuit breaker. Its key is `.circuit/RULE`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Circuit {
    /// It counts as open until then, so a runner that dies leaves no open circuit behind.
    pub(crate) open_until_ms: i64,
}

/// Where a task goes on in a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resume {
    /// Where the rule starts.
    Start,
    At(u64),
    /// Somebody has set its group back to this offset.
    Rewound(u64),
    /// The topic was restored or recovered, and the task has read this many offsets that are lost.
    /// The group's offset is of another moment than the task's state, and must be replaced.
    Restored {
        offset: u64,
        lost_count: u64,
    },
}

impl Checkpoint {
    pub(crate) fn set_offset(&mut self, lineage: &Lineage, partition: u32, offset: u64) {
        let ends = lineage.ends(partition).take(TOPIC_IDS_MAX);
        self.offsets.extend(ends.map(|(id, end)| (offset_key(id, partition), offset.min(end))));
    }

    pub(crate) fn offset(&self, topic_id: &str, partition: u32) -> Option<u64> {
        self.offsets.get(&offset_key(topic_id, partition)).copied()
    }

    /// Whether the task has had this offset in a deleted topic, and has none in `lineage` yet. Its
    /// last commit may have reached the group after that topic was created again.
    pub(crate) fn is_of_deleted(
        &self,
        inputs: &[&Lineage],
        lineage: &Lineage,
        (partition, offset): (u32, u64),
    ) -> bool {
        let keys = |input: &Lineage| {
            Vec::from_iter(input.ends(partition).map(|(id, _)| offset_key(id, partition)))
        };
        let is_live = |key| inputs.iter().any(|input| keys(input).contains(key));
        let suffix = offset_key("", partition);
        let mut equal = self
            .offsets
            .iter()
            .filter(|(key, stored)| **stored == offset && key.ends_with(&suffix));
        !keys(lineage).iter().any(|key| self.offsets.contains_key(key))
            && equal.any(|(key, _)| !is_live(key))
    }

    /// `committed` is the offset of the rule's group.
    pub(crate) fn resume(
        &self,
        lineage: &Lineage,
        partition: u32,
        committed: Option<u64>,
    ) -> Resume {
        let stored = lineage
            .ends(partition)
            .find_map(|(id, end)| Some((id, self.offset(id, partition)?, end)));
        match (stored, committed) {
            (Some((id, offset, end)), _) if id != lineage.topic_id => {
                Resume::Restored { offset: offset.min(end), lost_count: offset.saturating_sub(end) }
            }
            (Some((_, stored, _)), Some(offset)) if offset < stored => Resume::Rewound(offset),
            (_, Some(offset)) | (Some((_, offset, _)), None) => Resume::At(offset),
            (None, None) => Resume::Start,
        }
    }
}

impl Versioned {
    pub(crate) async fn read<T: DeserializeOwned>(
        client: &Client,
        topic: String,
        key: String,
    ) -> Result<(Versioned, Option<T>), RunError> {
        let read =
            client.read_key_backward(&topic, key.clone(), None, 1, ReadKeyOptions::default());
        let page = Box::pin(read).await?;
        let value = page.records.first().map(|newest| {
            let value = serde_json::from_slice(newest.record.value.as_deref().unwrap_or_default());
            value.map_err(|_| RunError::Foreign {
                topic: topic.clone(),
                offset: newest.record.offset,
            })
        });
        let value = value.transpose()?;
        Ok((Versioned { topic, key, version: page.version }, value))
    }

    /// Appends the key's next value together with `rest`, unless somebody else has changed it.
    pub(crate) async fn write(
        &mut self,
        client: &Client,
        value: &(impl Serialize + Sync),
        rest: AtomicAppend,
    ) -> Result<(), AppendError> {
        let record = ProduceRecord::keyed(&self.topic, self.key.clone(), json_bytes(value));
        let append = rest.record(record).expect(&self.topic, self.key.clone(), self.version);
        client.append_atomic(append).await?;
        self.version += 1;
        Ok(())
    }
}

impl Registration {
    /// Registers a new rule, or checks that a known one has kept its shape.
    pub(crate) async fn of(
        client: &Client,
        rules: &Rules,
        rule: &Rule,
        now_ms: i64,
    ) -> Result<Registration, RunError> {
        let shape = rule.shape();
        let partitioned = rule.is_partitioned();
        let (mut key, known) =
            Versioned::read::<Registration>(client, rules.tasks_topic(), rule.name.clone()).await?;
        let started_ms = match known {
            Some(Registration { shape: old, .. }) if old != shape => {
                let cause = format!(
                    "it was `{old}` and is `{shape}` now, which its state does not fit; give it \
                     a new name, and perhaps `start = \"latest\"`"
                );
                return Err(rule.error(cause).into());
            }
            Some(known) if known.partitioned == partitioned => return Ok(known),
            // The old tasks have other checkpoints, so the new ones would not fence them.
            Some(_) if has_runners(client, rules).await? => {
                return Err(RunError::EarlierRunners { rule: rule.name.clone() });
            }
            Some(known) => known.started_ms,
            None => now_ms,
        };
        let new = Registration { shape, started_ms, partitioned };
        key.write(client, &new, AtomicAppend::new()).await?;
        Ok(new)
    }
}

async fn has_runners(client: &Client, rules: &Rules) -> Result<bool, GroupError> {
    match Box::pin(client.groups().describe_members(&rules.name)).await {
        Err(error) if error.code() == Code::Server(ErrorCode::UnknownGroup) => Ok(false),
        described => Ok(!described?.members.is_empty()),
    }
}

pub(crate) fn task_key(rule: &Rule, number: u32) -> String {
    format!("{}/{number}", rule.name)
}

pub(crate) fn circuit_key(rule: &str) -> String {
    format!(".circuit/{rule}")
}

fn offset_key(topic_id: &str, partition: u32) -> String {
    format!("{topic_id}/{partition}")
}

#[cfg(test)]
mod tests {
    use quipu_client::Ancestor;

    use super::*;

    fn restored(id: &str, end: u64) -> Lineage {
        Lineage::new(id, vec![Ancestor::new("old", Some(1), vec![end])])
    }

    fn at(lineage: &Lineage, offset: u64) -> Checkpoint {
        let mut checkpoint = Checkpoint::default();
        checkpoint.set_offset(lineage, 0, offset);
        checkpoint
    }

    #[test]
    fn the_group_decides_unless_the_topic_was_restored() {
        let old = Lineage::new("old", Vec::new());
        let checkpoint = at(&old, 7);
        assert_eq!(checkpoint.offsets, [("old/0".to_owned(), 7)].into());
        let resumed = [None, Some(9), Some(2)].map(|group| checkpoint.resume(&old, 0, group));
        assert_eq!(resumed, [Resume::At(7), Resume::At(9), Resume::Rewound(2)]);
        for group in [None, Some(2), Some(7)] {
            let resumed = [9, 5].map(|end| checkpoint.resume(&restored("new", end), 0, group));
            let expected = [(7, 0), (5, 2)];
            assert_eq!(
                resumed,
                expected.map(|(offset, lost_count)| Resume::Restored { offset, lost_count })
            );
        }
        assert_eq!(checkpoint.resume(&Lineage::new("other", Vec::new()), 0, None), Resume::Start);
    }

    #[test]
    fn an_offset_that_the_task_had_in_a_deleted_topic_is_told_from_a_seek() {
        let [old, new] = ["old", "new"].map(|id| Lineage::new(id, Vec::new()));
        let checkpoint = at(&old, 84);
        let is_late = |inputs: &[_], place| checkpoint.is_of_deleted(inputs, &new, place);
        assert!(is_late(&[&new], (0, 84)));
        assert!(!is_late(&[&new], (0, 83)) && !is_late(&[&new], (1, 84)));
        assert!(!is_late(&[&old, &new], (0, 84)), "that is the offset of another input");
        let restored = restored("new", 90);
        assert!(!checkpoint.is_of_deleted(&[&restored], &restored, (0, 84)));
    }

    #[test]
    fn a_checkpoint_fits_a_second_restore_of_the_same_topic() {
        let resumed = at(&restored("first", 5), 8).resume(&restored("second", 7), 0, Some(1));
        assert_eq!(resumed, Resume::Restored { offset: 5, lost_count: 0 });
    }
}
