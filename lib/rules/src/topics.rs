//! Describes the topics of the rules, and divides rules into tasks.

use std::collections::BTreeMap;

use quipu_client::{AdminError, Client, Code, ErrorCode, Lineage, Topic, TopicPartition};
use xxhash_rust::xxh3::xxh3_64;

use crate::engine::Limits;
use crate::error::RunError;
use crate::own_topics;
use crate::rule::{Kind, Rule, Rules};

/// The partitions of `NAME.tasks` and `NAME.state`, and so the most runners that get work.
pub(crate) const SLOTS: u32 = 12;
/// Between the slots of a rule's consecutive tasks. It has no divisor in common with `SLOTS`, and
/// spreads the tasks whether a member gets consecutive partitions or alternate ones.
const SLOT_STRIDE: u32 = 5;

/// The topics that the rules read and write, by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Topics(BTreeMap<String, Described>);

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Described {
    pub(crate) lineage: Lineage,
    pub(crate) partition_count: u32,
    batch_bytes_max: usize,
    is_compacted: bool,
    /// How far a record's timestamp may lie before and after its append.
    before_ms_max: i64,
    after_ms_max: i64,
}

impl Topics {
    /// Checks the rules' topics BEFORE it creates any.
    pub(crate) async fn prepare(client: &Client, rules: &Rules) -> Result<Topics, RunError> {
        let rejected = rules.rejected_topic();
        Topics::describe_all(client, rules, |topic| topic != rejected).await?;
        Box::pin(own_topics::prepare(client, rules)).await?;
        Topics::describe(client, rules).await
    }

    pub(crate) async fn describe(client: &Client, rules: &Rules) -> Result<Topics, RunError> {
        let mut topics = Topics::describe_all(client, rules, |_| true).await?;
        let tasks = client.admin().describe_with_lineage(&rules.tasks_topic()).await?;
        topics.0.insert(rules.tasks_topic(), tasks.into());
        Ok(topics)
    }

    async fn describe_all(
        client: &Client,
        rules: &Rules,
        is_wanted: impl Fn(&str) -> bool,
    ) -> Result<Topics, RunError> {
        let mut topics = BTreeMap::new();
        for rule in &rules.rules {
            let names = Vec::from_iter(rule.from.iter().map(String::as_str).chain(rule.outputs()));
            for name in names {
                if !is_wanted(name) || topics.contains_key(name) {
                    continue;
                }
                let topic = match client.admin().describe_with_lineage(name).await {
                    Err(AdminError::UnknownTopic { .. }) => {
                        let cause = format!(
                            "there is no topic {name}; `quipu topic create {name}` makes it"
                        );
                        return Err(rule.error(cause).into());
                    }
                    Err(error) if error.code() == Code::Server(ErrorCode::InvalidArgument) => {
                        return Err(rule.error(error).into());
                    }
                    described => described?,
                };
                topics.insert(name.to_owned(), topic.into());
            }
        }
        Ok(Topics(topics))
    }

    pub(crate) fn get(&self, name: &str) -> &Described {
        &self.0[name]
    }

    /// Checks that the rule's inputs still have the ids and partitions that were described.
    pub(crate) async fn check_inputs(&self, client: &Client, rule: &Rule) -> Result<(), RunError> {
        for name in &rule.from {
            let described = self.get(name);
            let current = client.admin().describe_topic(name).await?;
            if current.topic_id != described.lineage.topic_id
                || current.partitions.len() > described.partition_count as usize
            {
                return Err(RunError::Replaced { topic: name.clone() });
            }
        }
        Ok(())
    }

    /// Returns all partitions that the rule reads.
    pub(crate) fn inputs(&self, rule: &Rule) -> Vec<TopicPartition> {
        let of_topic = |topic: &String| {
            let numbers = 0..self.get(topic).partition_count;
            Vec::from_iter(numbers.map(|number| TopicPartition::new(topic, number)))
        };
        rule.from.iter().flat_map(of_topic).collect()
    }

    pub(crate) fn task_count(&self, rule: &Rule) -> u32 {
        match rule.kind {
            Kind::Webhook(_) => 0,
            _ if !rule.is_partitioned() => 1,
            _ => rule.from.iter().map(|topic| self.get(topic).partition_count).max().unwrap_or(0),
        }
    }

    /// The number of partitions over which the rule's states are spread, if they are.
    pub(crate) fn input_partitions(&self, rule: &Rule) -> Option<u32> {
        (rule.has_state() && rule.is_partitioned()).then(|| self.task_count(rule))
    }

    /// A transaction has one batch for each partition, and it is committed at a quarter of the
    /// smallest limit. So an output of up to half of that limit always fits.
    pub(crate) fn limits(&self, rule: &Rule) -> Limits {
        let bytes_max =
            rule.outputs().into_iter().map(|topic| self.get(topic).batch_bytes_max).min();
        Limits {
            record_bytes_max: bytes_max.unwrap_or(0) / 2,
            needs_key: self.get(&rule.output.to).is_compacted,
        }
    }
}

impl Described {
    /// Returns why the topic would refuse a record with this timestamp.
    pub(crate) fn refusal_of(&self, timestamp_ms: i64, now_ms: i64) -> Option<&'static str> {
        match timestamp_ms.saturating_sub(now_ms) {
            // This stands for no timestamp.
            _ if timestamp_ms == -1 => None,
            ahead_ms if ahead_ms > self.after_ms_max => {
                Some("its timestamp is later than message.timestamp.after.max.ms allows")
            }
            ahead_ms if ahead_ms.saturating_neg() > self.before_ms_max => {
                Some("its timestamp is earlier than message.timestamp.before.max.ms allows")
            }
            _ => None,
        }
    }
}

impl From<(Topic, Lineage)> for Described {
    fn from((topic, lineage): (Topic, Lineage)) -> Described {
        let setting = |name| topic.configs.get(name).map_or("", String::as_str);
        let is_stamped = setting("message.timestamp.type") == "LogAppendTime";
        let limit = |name| setting(name).parse().ok().filter(|_| !is_stamped).unwrap_or(i64::MAX);
        Described {
            before_ms_max: limit("message.timestamp.before.max.ms"),
            after_ms_max: limit("message.timestamp.after.max.ms"),
            partition_count: topic.partitions.len().try_into().unwrap_or(u32::MAX),
            batch_bytes_max: setting("max.batch.bytes").parse().unwrap_or(1 << 20),
            is_compacted: setting("cleanup.policy").contains("compact"),
            lineage,
        }
    }
}

/// The partition of `NAME.tasks` whose owner runs the task, and of `NAME.state` that has its state.
pub(crate) fn slot(rule: &str, number: u32) -> u32 {
    let first = xxh3_64(rule.as_bytes()) % u64::from(SLOTS);
    (u32::try_from(first).expect("it is a remainder") + number % SLOTS * SLOT_STRIDE) % SLOTS
}
