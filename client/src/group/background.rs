//! A group member's background requests: start offsets of newly assigned partitions, commits of
//! revoked partitions, and periodic commits.
//!
//! Each runs as a separate task, so a slow coordinator does not delay the partitions that stay
//! assigned. [`GroupConsumer`](super::GroupConsumer) applies the results between two records.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use tokio::task::{JoinError, JoinSet};
use tokio::time::sleep;

use super::commits::Commits;
use super::config::ResetPolicy;
use super::error::GroupConsumeError;
use super::membership::text_of_id;
use crate::client::Client;
use crate::consumer::{self, StartAt, StartOffset};
use crate::error::{CallError, Code, ErrorCode};
use crate::groups::GroupOffset;
use crate::record::TopicPartition;

/// Where a member starts in a newly assigned partition.
#[derive(Debug)]
pub(super) struct PartitionStart {
    pub(super) topic_partition: TopicPartition,
    pub(super) topic_id: Bytes,
    /// The group's committed offset, if it has one.
    pub(super) committed: Option<u64>,
    /// The metadata of that commit.
    pub(super) metadata: Option<String>,
    /// Offset of the first record to deliver.
    pub(super) offset: u64,
}

impl PartitionStart {
    /// Converts to the start position of the underlying consumer.
    pub(super) fn found(&self) -> StartOffset {
        StartOffset {
            topic_partition: self.topic_partition.clone(),
            offset: self.offset,
            topic_id: text_of_id(&self.topic_id),
        }
    }
}

/// The result of a background task.
#[derive(Debug)]
pub(super) enum TaskResult {
    /// The start offsets of these partitions were looked up.
    Resolved(Vec<TopicPartition>, Result<Vec<PartitionStart>, GroupConsumeError>),
    /// These partitions were released, even if their last commit failed. The next heartbeat tells
    /// the coordinator.
    GivenUp(Vec<TopicPartition>),
    /// A commit of all partitions has finished.
    Committed(Result<(), CallError>),
}

/// The background tasks of one membership.
#[derive(Debug, Default)]
pub(super) struct BackgroundTasks {
    tasks: JoinSet<TaskResult>,
    /// A result that has arrived but was not taken yet.
    ended: Option<TaskResult>,
    /// Partitions whose start is being looked up, or that are being released.
    under_way: BTreeSet<TopicPartition>,
    is_committing: bool,
}

impl BackgroundTasks {
    /// Whether a task is still working on the partition, so that no other may start.
    pub(super) fn is_under_way(&self, topic_partition: &TopicPartition) -> bool {
        self.under_way.contains(topic_partition)
    }

    /// Looks up the committed offsets, and applies the policy `start` where there are none.
    pub(super) fn resolve_starts(
        &mut self,
        client: Client,
        group: String,
        start: ResetPolicy,
        added: Vec<(TopicPartition, Bytes)>,
    ) {
        let topic_partitions: Vec<TopicPartition> =
            added.iter().map(|(topic_partition, _)| topic_partition.clone()).collect();
        self.under_way.extend(topic_partitions.iter().cloned());
        self.tasks.spawn(async move {
            let found = match partition_starts(&client, &group, start, added).await {
                // A topic was just deleted, and the coordinator is about to revoke it. Partitions
                // that stay assigned are looked up again.
                Err(error) if is_about_existence(&error) => {
                    sleep(client.shared.backoff().max).await;
                    Ok(Vec::new())
                }
                found => found,
            };
            TaskResult::Resolved(topic_partitions, found)
        });
    }

    /// Commits the processed offsets of the partitions and then releases them, even while the
    /// application is busy.
    pub(super) fn give_up(&mut self, commits: Arc<Commits>, topic_partitions: Vec<TopicPartition>) {
        self.under_way.extend(topic_partitions.iter().cloned());
        self.tasks.spawn(async move {
            // The next owner reprocesses the records that could not be committed.
            if let Err(error) = commits.commit(Some(&topic_partitions)).await {
                tracing::warn!(%error, "partitions are given up uncommitted");
            }
            commits.release(&topic_partitions);
            TaskResult::GivenUp(topic_partitions)
        });
    }

    /// Commits the processed offsets of all partitions, unless such a commit is in flight.
    pub(super) fn commit(&mut self, commits: Arc<Commits>) {
        if !self.is_committing {
            self.is_committing = true;
            self.tasks.spawn(async move { TaskResult::Committed(commits.commit(None).await) });
        }
    }

    /// Completes when a result is ready to take. Stays pending while there is no task.
    pub(super) async fn ended(&mut self) {
        if self.ended.is_some() {
            return;
        }
        match self.tasks.join_next().await {
            Some(joined) => self.ended = Some(done(joined)),
            None => std::future::pending().await,
        }
    }

    /// Takes the result of any finished task.
    pub(super) fn take(&mut self) -> Option<TaskResult> {
        let ended = self.ended.take().or_else(|| self.tasks.try_join_next().map(done))?;
        match &ended {
            TaskResult::Resolved(topic_partitions, _) | TaskResult::GivenUp(topic_partitions) => {
                self.under_way
                    .retain(|topic_partition| !topic_partitions.contains(topic_partition));
            }
            TaskResult::Committed(_) => self.is_committing = false,
        }
        Some(ended)
    }
}

fn done(joined: Result<TaskResult, JoinError>) -> TaskResult {
    joined.unwrap_or_else(|error| match error.try_into_panic() {
        Ok(panic) => std::panic::resume_unwind(panic),
        Err(error) => unreachable!("nobody ends an errand but by dropping all: {error}"),
    })
}

fn is_about_existence(error: &GroupConsumeError) -> bool {
    let codes = [ErrorCode::UnknownTopic, ErrorCode::UnknownPartition];
    codes.map(Code::Server).contains(&error.code())
}

async fn partition_starts(
    client: &Client,
    group: &str,
    start: ResetPolicy,
    added: Vec<(TopicPartition, Bytes)>,
) -> Result<Vec<PartitionStart>, GroupConsumeError> {
    let topic_partitions: Vec<TopicPartition> =
        added.iter().map(|(topic_partition, _)| topic_partition.clone()).collect();
    let offsets = client.groups().fetch(group, &topic_partitions).await?;
    let committed = |topic_partition: &TopicPartition| {
        let is_same = |offset: &&GroupOffset| {
            offset.topic == topic_partition.topic && offset.partition == topic_partition.partition
        };
        offsets.iter().find(is_same)
    };
    let mut starts = Vec::with_capacity(topic_partitions.len());
    for topic_partition in topic_partitions {
        let at = committed(&topic_partition).map(|commit| StartAt::Offset(commit.offset));
        let Some(at) = at.or_else(|| start.start()) else {
            let TopicPartition { topic, partition } = topic_partition;
            return Err(GroupConsumeError::NoOffset { group: group.to_owned(), topic, partition });
        };
        starts.push((topic_partition, at));
    }
    let found = consumer::find_all(client, starts).await?;
    let offsets = found.into_iter().zip(added);
    let partition_start = |((topic_partition, offset), (_, topic_id))| {
        let commit = committed(&topic_partition);
        let metadata = commit.and_then(|commit| commit.metadata.clone());
        let committed = commit.map(|commit| commit.offset);
        PartitionStart { topic_partition, topic_id, committed, metadata, offset }
    };
    Ok(offsets.map(partition_start).collect())
}
