//! Makes a rule that takes its events in order wait for the rules that write to its topics.

use std::time::Duration;

use quipu_client::{GroupError, GroupOffset, Position, TopicPartition};
use tokio::time::{Instant, sleep};

use crate::checkpoint::{Checkpoint, Versioned, task_key};
use crate::error::RunError;
use crate::rule::Rule;
use crate::runner::{Context, WAIT_SILENT_MAX};

const POLL_EVERY: Duration = Duration::from_millis(50);

/// Waits until `upstream` has committed all that its topics have now.
pub(crate) async fn catch_up(
    context: &Context,
    rule: &Rule,
    upstream: &Rule,
) -> Result<(), RunError> {
    let Context { client, rules, topics, .. } = context;
    let began = Instant::now();
    let partitions = topics.inputs(upstream);
    let ends = partitions.iter().map(|TopicPartition { topic, partition }| async move {
        let ends = client.list_offsets(topic, *partition, Position::Latest).await?;
        Ok::<_, RunError>((topic, *partition, ends.high_watermark))
    });
    let mut unread = futures::future::try_join_all(Vec::from_iter(ends)).await?;
    loop {
        let committed = group_offsets(context, upstream, &partitions).await?;
        unread.retain(|(topic, number, end)| offset_in(&committed, topic, *number) < Some(*end));
        if !unread.is_empty() {
            // The group's offsets can expire or be set back, and only a new event commits one
            // again. A rule that others wait for has a single task.
            let key = task_key(upstream, 0);
            let (_, stored) = Versioned::read(client, rules.tasks_topic(), key).await?;
            let stored: Checkpoint = stored.unwrap_or_default();
            unread.retain(|(topic, number, end)| {
                stored.offset(&topics.get(topic).lineage.topic_id, *number) < Some(*end)
            });
        }
        let Some((topic, number, end)) = unread.first() else { return Ok(()) };
        if began.elapsed() >= WAIT_SILENT_MAX {
            let name = &upstream.name;
            let seconds = began.elapsed().as_secs();
            let text = format!(
                "it has waited {seconds} s for rule {name} to reach {topic}/{number}:{end}"
            );
            context.warn(rule, &text);
        }
        sleep(POLL_EVERY).await;
    }
}

pub(crate) async fn group_offsets(
    context: &Context,
    rule: &Rule,
    partitions: &[TopicPartition],
) -> Result<Vec<GroupOffset>, GroupError> {
    Box::pin(context.client.groups().fetch(&rule.group, partitions)).await
}

pub(crate) fn offset_in(offsets: &[GroupOffset], topic: &str, partition: u32) -> Option<u64> {
    let found = offsets.iter().find(|entry| entry.partition == partition && entry.topic == topic);
    found.map(|entry| entry.offset)
}
