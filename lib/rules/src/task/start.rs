//! Finds where a task goes on in each partition, from its checkpoint and its group's offsets.

use quipu_client::{GroupOffset, TopicPartition};

use crate::checkpoint::{Checkpoint, Resume, Versioned, task_key};
use crate::error::RunError;
use crate::rule::Rule;
use crate::runner::Context;
use crate::upstream::{group_offsets, offset_in};

pub(super) struct Start {
    /// Each with the id of its topic.
    pub(super) positions: Vec<(String, GroupOffset)>,
    /// The offsets that the rule's group has committed.
    pub(super) committed: Vec<GroupOffset>,
    /// An input was restored or recovered since the checkpoint.
    pub(super) is_restored: bool,
    /// Lines for the log about what has changed since the checkpoint.
    pub(super) warnings: Vec<String>,
}

impl Start {
    /// Sets back a group that is ahead of the start, and counts a seek backwards in `checkpoint`.
    pub(super) async fn find(
        context: &Context,
        rule: &Rule,
        number: u32,
        checkpoint: &mut Checkpoint,
    ) -> Result<Start, RunError> {
        let Context { client, topics, .. } = context;
        let mut partitions = topics.inputs(rule);
        partitions.retain(|input| !rule.is_partitioned() || input.partition == number);
        let mut committed = group_offsets(context, rule, &partitions).await?;
        // AFTER the offsets were read, which apply to whichever topic has the name.
        Box::pin(topics.check_inputs(client, rule)).await?;
        let mut positions = Vec::new();
        let mut ahead = Vec::new();
        let mut is_restored = false;
        let mut warnings = Vec::from_iter(check_partitions(context, rule, checkpoint).await?);
        let lineages = Vec::from_iter(rule.from.iter().map(|topic| &topics.get(topic).lineage));
        for TopicPartition { topic, partition } in partitions {
            let lineage = &topics.get(&topic).lineage;
            let group_offset = offset_in(&committed, &topic, partition);
            let is_own =
                |offset: &u64| !checkpoint.is_of_deleted(&lineages, lineage, (partition, *offset));
            let offset = match checkpoint.resume(lineage, partition, group_offset.filter(is_own)) {
                Resume::Start => {
                    let start = client.list_offsets(&topic, partition, context.start(rule)).await?;
                    if group_offset > Some(start.offset) {
                        ahead.push(GroupOffset::new(&topic, partition, start.offset));
                    }
                    start.offset
                }
                Resume::At(offset) => {
                    let own = checkpoint.offset(&lineage.topic_id, partition).unwrap_or(offset);
                    if own < offset {
                        warnings.push(format!(
                            "it goes on at {topic}/{partition} offset {offset} and not {own}, \
                             since group {} has moved there, as by a seek or a consumer",
                            rule.group
                        ));
                    }
                    offset
                }
                Resume::Rewound(offset) => {
                    checkpoint.progress.rewinds += 1;
                    offset
                }
                Resume::Restored { offset, lost_count } => {
                    is_restored = true;
                    if group_offset > Some(offset) {
                        ahead.push(GroupOffset::new(&topic, partition, offset));
                    }
                    if lost_count > 0 {
                        (context.options.report)(&format!(
                            "rule {}: {topic}/{partition} has lost {lost_count} offsets that it \
                             had read; it goes on at offset {offset}",
                            rule.name
                        ));
                    }
                    offset
                }
            };
            positions.push((lineage.topic_id.clone(), GroupOffset::new(topic, partition, offset)));
        }
        if !ahead.is_empty() {
            // A transaction can't move a group back.
            committed.retain(|stored| offset_in(&ahead, &stored.topic, stored.partition).is_none());
            Box::pin(client.groups().reset(&rule.group, ahead)).await?;
        }
        Ok(Start { positions, committed, is_restored, warnings })
    }
}

/// Returns a warning if the input has got more partitions, which separates keys from their states.
/// With fewer, no task would end the windows and deadlines of the others, so that is refused.
async fn check_partitions(
    context: &Context,
    rule: &Rule,
    checkpoint: &Checkpoint,
) -> Result<Option<String>, RunError> {
    let counts = checkpoint.input_partitions.zip(context.topics.input_partitions(rule));
    let Some((had, has)) = counts.filter(|(had, has)| had != has) else { return Ok(None) };
    let topic = rule.from[0].clone();
    if has > had {
        return Ok((checkpoint.keys > 0).then(|| {
            format!(
                "{topic} has {has} partitions and had {had}, so a key that has moved begins a \
                 second state"
            )
        }));
    }
    for number in 0..had {
        let key = task_key(rule, number);
        let read = Versioned::read::<Checkpoint>(&context.client, context.rules.tasks_topic(), key);
        let (_, other) = Box::pin(read).await?;
        if other.is_some_and(|other| other.keys > 0 && other.input_partitions != Some(has)) {
            return Err(RunError::FewerPartitions { topic, had, has });
        }
    }
    Ok(None)
}
