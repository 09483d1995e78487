//! Applies assignment changes to a group consumer: starts new partitions, releases revoked ones,
//! and drops all of them when the session is lost.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tokio::time::Instant;

use super::background::{BackgroundTasks, PartitionStart};
use super::{GroupConsumer, PartitionEvent};
use crate::record::TopicPartition;

/// How soon the start offset is committed for a partition that has no committed offset.
const FIRST_COMMIT_WITHIN: Duration = Duration::from_millis(100);

impl GroupConsumer {
    /// Whether the partitions being consumed belong to a session that has ended.
    pub(super) fn is_another_membership(&self) -> bool {
        self.heartbeat.membership().incarnation() != self.incarnation
    }

    /// Returns the partitions that are being consumed but are no longer assigned.
    pub(super) fn revoked(&self) -> Vec<TopicPartition> {
        let membership = self.heartbeat.membership();
        let assigned = membership.assigned();
        let is_revoked = |(topic_partition, id): &(&TopicPartition, &Bytes)| {
            assigned.get(*topic_partition) != Some(*id)
        };
        self.current
            .iter()
            .filter(is_revoked)
            .map(|(topic_partition, _)| topic_partition.clone())
            .collect()
    }

    /// Reconciles the consumed partitions with the assignment, and starts background tasks for the
    /// steps that need the coordinator. Partitions that stay assigned are not disturbed.
    pub(super) fn follow_assignment(&mut self) {
        let revoked = self.revoked();
        if !revoked.is_empty() {
            self.give_up(revoked);
        }
        let is_new = |topic_partition: &TopicPartition| {
            !self.current.contains_key(topic_partition)
                && !self.background.is_under_way(topic_partition)
        };
        let membership = self.heartbeat.membership();
        // These partitions were revoked before the consumer started on them.
        let unused: Vec<TopicPartition> = membership
            .revoking()
            .filter(|topic_partition| is_new(topic_partition))
            .cloned()
            .collect();
        let assigned =
            membership.assigned().iter().filter(|(topic_partition, _)| is_new(topic_partition));
        let added: Vec<(TopicPartition, Bytes)> =
            assigned.map(|(topic_partition, id)| (topic_partition.clone(), id.clone())).collect();
        drop(membership);
        if !unused.is_empty() {
            self.commits.release(&unused);
        }
        if !added.is_empty() {
            let client = self.client.clone();
            let group = self.config.group.clone();
            self.background.resolve_starts(client, group, self.config.start, added);
        }
    }

    /// Stops consuming revoked partitions, and releases them.
    fn give_up(&mut self, revoked: Vec<TopicPartition>) {
        self.notify_listener(PartitionEvent::Revoked(&revoked));
        self.note_positions();
        self.consumer.remove(&revoked);
        self.paused.retain(|topic_partition| !revoked.contains(topic_partition));
        self.current.retain(|topic_partition, _| !revoked.contains(topic_partition));
        if self.commits_itself() {
            self.background.give_up(Arc::clone(&self.commits), revoked);
        } else {
            self.commits.release(&revoked);
        }
    }

    /// Starts consuming newly assigned partitions.
    pub(super) fn begin(&mut self, partition_starts: Vec<PartitionStart>) {
        if partition_starts.is_empty() {
            return;
        }
        let topic_partition = |start: &PartitionStart| start.topic_partition.clone();
        let topic_partitions: Vec<TopicPartition> =
            partition_starts.iter().map(topic_partition).collect();
        self.consumer.add_resolved(partition_starts.iter().map(PartitionStart::found).collect());
        let is_first = partition_starts.iter().any(|start| start.committed.is_none());
        for start in partition_starts {
            self.commits.begin(&start);
            self.current.insert(start.topic_partition, start.topic_id);
        }
        if self.commits_itself() && is_first {
            // Commit soon, or the next owner would apply the reset policy again and could skip
            // records appended since.
            self.commit_at = self.commit_at.min(Instant::now() + FIRST_COMMIT_WITHIN);
        }
        self.notify_listener(PartitionEvent::Assigned(&topic_partitions));
    }

    /// Drops all partitions after the session has ended. Other members may be processing them.
    pub(super) fn lose(&mut self) {
        let lost: Vec<TopicPartition> = self.current.keys().cloned().collect();
        if !lost.is_empty() {
            self.notify_listener(PartitionEvent::Lost(&lost));
        }
        self.consumer.unassign();
        self.background = BackgroundTasks::default();
        self.current.clear();
        self.paused.clear();
        self.in_progress.clear();
        self.stopped = None;
        self.incarnation = self.heartbeat.membership().incarnation();
        self.commits.reset(self.incarnation);
    }
}
