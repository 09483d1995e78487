//! Creates the runners' own topics, and refuses a topic of the user's that has one of their names.
//!
//! A topic counts as the runners' if an earlier start has listed it in the flow, if it begins with
//! a runner's record, or if it is empty and has the settings that a runner would give it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quipu_batch::names;
use quipu_client::{AdminError, Client, ConsumedRecord, FetchOptions, NewTopic, Position, Topic};
use serde_json::Value as Json;

use crate::checkpoint::{Checkpoint, Registration, Versioned};
use crate::engine::originals::COPY_OF;
use crate::error::RunError;
use crate::flow;
use crate::rule::Rules;
use crate::task::DUE;
use crate::topics::{SLOTS, slot};

/// The field of the stored flow that lists the runners' own topics.
pub(crate) const LISTED: &str = "topics";
/// How many fetches may skip aborted and compacted records in search of a partition's first one.
const FETCHES_MAX: usize = 100;

const COMPACTED: Setting = ("cleanup.policy", "compact");
const INDEXED: Setting = ("keys", "indexed");
const LARGE: Setting = ("max.batch.bytes", "33554432");
/// A runner that starts reads all that is not compacted yet, by Kafka's defaults up to 1 GiB.
const SEGMENT_BYTES: Setting = ("segment.bytes", "67108864");
const SEGMENT_MS: Setting = ("segment.ms", "600000");
/// Removed states leave the topic even if they are few.
const LAG_MS: Setting = ("max.compaction.lag.ms", "86400000");

type Setting = (&'static str, &'static str);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Own {
    Tasks,
    State,
    Rejected,
}

/// Checks all topics BEFORE it creates any. A runner needs no permission to create a topic that an
/// operator has made for it.
pub(crate) async fn prepare(client: &Client, rules: &Rules) -> Result<(), RunError> {
    let mut missing = Vec::new();
    let mut flow = Json::Null;
    for own in [Own::Tasks, Own::State, Own::Rejected] {
        if !own.is_used(rules) {
            continue;
        }
        let topic = match client.admin().describe_topic(&own.name(rules)).await {
            Err(AdminError::UnknownTopic { .. }) => {
                missing.push(own);
                continue;
            }
            described => described?,
        };
        if own == Own::Tasks && has(&topic, INDEXED) {
            let (_, stored) = Versioned::read(client, topic.name.clone(), flow::KEY.into()).await?;
            flow = stored.unwrap_or_default();
        }
        if own.is_claimed(rules) {
            own.check(client, &topic, &flow).await?;
        }
    }
    for own in missing.into_iter().rev() {
        let configs = own.settings().iter().map(|(name, value)| ((*name).into(), (*value).into()));
        let topic = NewTopic::new(own.name(rules), own.partition_count());
        match client.admin().create_topic(NewTopic { configs: configs.collect(), ..topic }).await {
            Ok(_) | Err(AdminError::TopicExists { .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// Makes the erasures and permissions of the rules' inputs apply to their states and rejected
/// events. Returns `false` if the cluster can't do that before its upgrade is finalized.
pub(crate) async fn declare_copies(
    client: &Client,
    rules: &Rules,
    report: &(dyn Fn(&str) + Sync),
) -> Result<bool, RunError> {
    let state = rules.state_topic();
    let mut holders = BTreeMap::<&str, BTreeSet<&str>>::new();
    for rule in rules.rules.iter().filter(|rule| !rule.outputs().is_empty()) {
        let rejected = [rule.late_topic.as_str(), rule.error_topic.as_str()];
        for holder in rejected.into_iter().chain(rule.has_state().then_some(state.as_str())) {
            holders.entry(holder).or_default().extend(rule.from.iter().map(String::as_str));
        }
    }
    for (holder, origins) in holders {
        let admin = client.admin();
        let origins = Vec::from_iter(origins);
        match admin.declare_copies(holder, &origins).await.map_err(RunError::from) {
            Ok(true) => {}
            Ok(false) => return Ok(false),
            Err(error) if error.may_pass() => return Err(error),
            Err(error) => report(&format!(
                "erasures don't reach topic {holder} until it has copies.of={}: {error}",
                origins.join(",")
            )),
        }
    }
    Ok(true)
}

/// The topics that [`prepare`] has found to be the runners'.
pub(crate) fn claimed(rules: &Rules) -> Vec<String> {
    let claimed = [Own::State, Own::Rejected].into_iter().filter(|own| own.is_claimed(rules));
    claimed.map(|own| own.name(rules)).collect()
}

impl Own {
    fn name(self, rules: &Rules) -> String {
        match self {
            Own::Tasks => rules.tasks_topic(),
            Own::State => rules.state_topic(),
            Own::Rejected => rules.rejected_topic(),
        }
    }

    fn partition_count(self) -> u32 {
        if self == Own::Rejected { 1 } else { SLOTS }
    }

    /// The first setting that the runner may see tells its own empty topic from a user's.
    fn settings(self) -> &'static [Setting] {
        match self {
            Own::Tasks => &[COMPACTED, INDEXED, SEGMENT_BYTES, SEGMENT_MS],
            Own::State => &[COMPACTED, LARGE, SEGMENT_BYTES, SEGMENT_MS, LAG_MS],
            Own::Rejected => &[LARGE],
        }
    }

    fn is_used(self, rules: &Rules) -> bool {
        let name = self.name(rules);
        self.is_claimed(rules)
            || (self == Own::Rejected && (rules.writes(&name) || rules.inputs().contains(&*name)))
    }

    /// Whether the runners write to it although the file does not name it.
    fn is_claimed(self, rules: &Rules) -> bool {
        match self {
            Own::Tasks => true,
            Own::State => rules.rules.iter().any(|rule| rule.has_state()),
            Own::Rejected => rules.rules.iter().any(|rule| rule.rejects_to_default),
        }
    }

    async fn check(self, client: &Client, topic: &Topic, flow: &Json) -> Result<(), RunError> {
        let count = u32::try_from(topic.partitions.len()).unwrap_or(u32::MAX);
        if count < self.partition_count() {
            return Err(self.taken(topic, &format!("has fewer than {SLOTS} partitions")));
        }
        if self == Own::Tasks && !has(topic, INDEXED) {
            return Err(self.taken(topic, "lacks keys=indexed"));
        }
        if self.is_listed(&topic.name, flow) {
            return Ok(());
        }
        let mut is_empty = true;
        for partition in 0..count {
            match first_record(client, &topic.name, partition).await? {
                Some(record) if self.has_written(&record) => return Ok(()),
                first => is_empty &= first.is_none(),
            }
        }
        let shown = self.settings().iter().find(|(name, _)| topic.configs.contains_key(*name));
        match shown.filter(|setting| !has(topic, **setting)) {
            _ if !is_empty => Err(self.taken(topic, "has records that no runner wrote")),
            Some((name, value)) => Err(self.taken(topic, &format!("lacks {name}={value}"))),
            None => Ok(()),
        }
    }

    /// A flow of an earlier release has no list, but its rules show which topics it used.
    fn is_listed(self, name: &str, flow: &Json) -> bool {
        let Some(rules) = flow["rules"].as_array() else { return false };
        let has_kind_but = |kinds: &[&str]| {
            rules.iter().any(|rule| kinds.iter().all(|kind| rule["kind"] != *kind))
        };
        match (self, flow[LISTED].as_array()) {
            (Own::Tasks, _) => true,
            (_, Some(listed)) => listed.iter().any(|listed| listed == name),
            (Own::State, None) => has_kind_but(&["route", "webhook"]),
            (Own::Rejected, None) => has_kind_but(&["webhook"]),
        }
    }

    fn has_written(self, record: &ConsumedRecord) -> bool {
        let value = record.value.as_deref().unwrap_or_default();
        match self {
            Own::Tasks => {
                serde_json::from_slice::<Registration>(value).is_ok()
                    || serde_json::from_slice::<Checkpoint>(value).is_ok()
            }
            Own::State => {
                let key = String::from_utf8_lossy(record.key.as_deref().unwrap_or_default());
                let parts = Vec::from_iter(key.splitn(3, '/'));
                let [rule, number, _] = parts[..] else { return false };
                number.parse().is_ok_and(|number| slot(rule, number) == record.partition)
                    && record
                        .headers
                        .iter()
                        .all(|header| header.name == DUE || header.name == COPY_OF)
            }
            Own::Rejected => {
                record.header("ce_rejected").is_some()
                    && record
                        .header(names::SOURCE)
                        .is_some_and(|source| source.starts_with(b"/rules/"))
            }
        }
    }

    fn taken(self, topic: &Topic, why: &str) -> RunError {
        let advice = match self {
            Own::Rejected => ", or name topics for `late` and `errors` in each rule",
            Own::Tasks | Own::State => "",
        };
        let cause = format!("it {why}; give the file another `name`{advice}");
        RunError::Taken { topic: topic.name.clone(), cause }
    }
}

fn has(topic: &Topic, (name, value): Setting) -> bool {
    topic.configs.get(name).is_some_and(|actual| actual == value)
}

async fn first_record(
    client: &Client,
    topic: &str,
    partition: u32,
) -> Result<Option<ConsumedRecord>, RunError> {
    let ends = client.list_offsets(topic, partition, Position::Latest).await?;
    let mut offset = ends.log_start_offset;
    for _ in 0..FETCHES_MAX {
        if offset >= ends.high_watermark {
            break;
        }
        let options = FetchOptions { max_wait: Duration::ZERO, ..FetchOptions::default() };
        let fetched = Box::pin(client.fetch(topic, partition, offset, options)).await?;
        if !fetched.records.is_empty() || fetched.next_offset == offset {
            return Ok(fetched.records.into_iter().next());
        }
        offset = fetched.next_offset;
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_flow_vouches_only_for_the_topics_that_its_rules_used() {
        let listed = |flow: Json| {
            [(Own::Tasks, "a.tasks"), (Own::State, "a.state"), (Own::Rejected, "a.rejected")]
                .map(|(own, name)| own.is_listed(name, &flow))
        };
        let earlier = |kind| json!({"rules": [{"kind": "webhook"}, {"kind": kind}]});
        assert_eq!(listed(earlier("webhook")), [true, false, false]);
        assert_eq!(listed(earlier("route")), [true, false, true]);
        assert_eq!(listed(earlier("window")), [true, true, true]);
        let flow = json!({"rules": [{"kind": "window"}], "topics": ["a.state"]});
        assert_eq!(listed(flow), [true, true, false]);
        assert_eq!(listed(Json::Null), [false; 3]);
    }
}
