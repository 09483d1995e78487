//! Creates the runners' own topics, describes those of the rules, and divides rules into tasks.

use std::collections::BTreeMap;

use quipu_client::{AdminError, Client, Code, ErrorCode, Lineage, NewTopic, Topic, TopicPartition};
use xxhash_rust::xxh3::xxh3_64;

use crate::engine::Limits;
use crate::error::RunError;
use crate::rule::{Kind, Rule, Rules};

/// The partitions of `NAME.tasks` and `NAME.state`, and so the most runners that get work.
const SLOTS: u32 = 12;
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
}

impl Topics {
    /// Checks the rules' topics BEFORE it creates any.
    pub(crate) async fn prepare(client: &Client, rules: &Rules) -> Result<Topics, RunError> {
        let own = [rules.rejected_topic(), rules.tasks_topic(), rules.state_topic()];
        Topics::describe_all(client, rules, |topic| topic != own[0]).await?;
        let [rejected, tasks, state] = own;
        let (compacted, large) = (("cleanup.policy", "compact"), ("max.batch.bytes", "33554432"));
        if rules.writes(&rejected) || rules.inputs().contains(&*rejected) {
            create(client, rejected, 1, &[large]).await?;
        }
        if rules.rules.iter().any(|rule| rule.has_state()) {
            create(client, state, SLOTS, &[compacted, large]).await?;
        }
        create(client, tasks, SLOTS, &[compacted, ("keys", "indexed")]).await?;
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

    /// Checks that the rule's inputs were not created again or restored since they were described.
    pub(crate) async fn check_inputs(&self, client: &Client, rule: &Rule) -> Result<(), RunError> {
        for name in &rule.from {
            if client.admin().describe_topic(name).await?.topic_id
                != self.get(name).lineage.topic_id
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
            _ => rule.from.iter().map(|it| self.get(it).partition_count).max().unwrap_or(0),
        }
    }

    /// A transaction has one batch for each partition, and it is committed at a quarter of the
    /// smallest limit. So an output of up to half of that limit always fits.
    pub(crate) fn limits(&self, rule: &Rule) -> Limits {
        let bytes_max = rule.outputs().into_iter().map(|it| self.get(it).batch_bytes_max).min();
        Limits {
            record_bytes_max: bytes_max.unwrap_or(0) / 2,
            needs_key: self.get(&rule.output.to).is_compacted,
        }
    }
}

impl From<(Topic, Lineage)> for Described {
    fn from((topic, lineage): (Topic, Lineage)) -> Described {
        let setting = |name| topic.configs.get(name).map_or("", String::as_str);
        Described {
            partition_count: topic.partitions.len().try_into().unwrap_or(u32::MAX),
            batch_bytes_max: setting("max.batch.bytes").parse().unwrap_or(1 << 20),
            is_compacted: setting("cleanup.policy").contains("compact"),
            lineage,
        }
    }
}

/// The partition of `NAME.tasks` whose owner runs the task, and of `NAME.state` that has its state.
pub(crate) fn slot(rule: &Rule, number: u32) -> u32 {
    let first = xxh3_64(rule.name.as_bytes()) % u64::from(SLOTS);
    (u32::try_from(first).expect("it is a remainder") + number % SLOTS * SLOT_STRIDE) % SLOTS
}

async fn create(
    client: &Client,
    name: String,
    partitions: u32,
    settings: &[(&str, &str)],
) -> Result<(), AdminError> {
    // A runner needs no permission to create a topic that an operator has made for it.
    match client.admin().describe_topic(&name).await {
        Err(AdminError::UnknownTopic { .. }) => {}
        described => return described.map(drop),
    }
    let configs = settings.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let topic = NewTopic { configs: configs.collect(), ..NewTopic::new(name, partitions) };
    match client.admin().create_topic(topic).await {
        Ok(_) | Err(AdminError::TopicExists { .. }) => Ok(()),
        Err(error) => Err(error),
    }
}
