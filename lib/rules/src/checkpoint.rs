//! The records of the topic `NAME.tasks` (docs/formats/rules.md), each the newest of its key.
//!
//! A task's checkpoint is also its fence. Every transaction of the task expects the checkpoint's
//! version and raises it, so a runner that claims a task makes its earlier runner's commits fail.

use std::collections::BTreeMap;

use quipu_client::{
    AtomicAppend, Client, Code, ErrorCode, GroupError, ProduceRecord, ReadKeyOptions,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use crate::engine::Progress;
use crate::engine::output::json_bytes;
use crate::error::RunError;
use crate::rule::{Rule, Rules};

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
    ) -> Result<(), RunError> {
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
        let (shape, partitioned) = (rule.shape(), rule.is_partitioned());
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
