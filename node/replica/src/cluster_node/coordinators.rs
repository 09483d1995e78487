//! Consumer groups: commands and linearizable reads on the coordinator Raft groups.
//!
//! - `sessions`: members' heartbeats and session expiry.
//! - `classic`: Kafka's classic protocol. `kafka`: KIP-848 consumers.
//! - `patterns`: subscriptions by regular expression.
//! - `expiry`: deletes unused groups. `recreated`: discards offsets of recreated topics.

mod classic;
mod expiry;
mod kafka;
mod patterns;
mod pending;
mod recreated;
mod sessions;

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::groups::{CommitOffsets, DeleteOffsets, GroupCommand, GroupOutcome, GroupTable};
use node_core::ids::{GroupId, GroupName, TopicName};
use node_core::metadata::MetadataState;
use node_core::time::EntryTime;
use node_core::zoo::{self, Bug};
use tokio::time::Instant;

pub use self::classic::LeaderClassicGroup;
pub use self::kafka::{KafkaHeartbeatRequest, LeaderConsumerGroup};
use self::recreated::Commits;
pub(super) use self::recreated::Recreated;
pub use self::sessions::{Assignment, GroupSessions};
use super::{ClusterNode, Replica};
use crate::tables::Shared;
use node_raft::{Applied, RaftGroupError};
use node_runtime::limits;

/// Why a coordinator could not handle a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    #[error("this node has no replica of coordinator {coordinator}")]
    NotHere { coordinator: GroupId },
    #[error("this needs feature level {needed}, which is not finalized")]
    Level { needed: FeatureLevel },
    #[error(transparent)]
    Raft(#[from] RaftGroupError),
}

impl ClusterNode {
    /// The coordinator of a consumer group; `None` before the cluster is bootstrapped.
    pub fn coordinator_of(&self, group: &GroupName) -> Option<GroupId> {
        let count = self.metadata.borrow().coordinator_count();
        (count > 0).then(|| node_core::groups::coordinator_of(group, count))
    }

    /// Commits offsets through the group's coordinator.
    pub async fn commit_offsets(
        &self,
        commit: CommitOffsets,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let group = commit.group.clone();
        self.execute_on(&group, GroupCommand::Commit(commit), deadline).await
    }

    /// Deletes a group through its coordinator.
    pub async fn delete_group(
        &self,
        group: GroupName,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let command = GroupCommand::Delete { group: group.clone() };
        self.execute_on(&group, command, deadline).await
    }

    /// Deletes a group's offsets for some partitions through its coordinator.
    pub async fn delete_offsets(
        &self,
        delete: DeleteOffsets,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let group = delete.group.clone();
        self.execute_on(&group, GroupCommand::DeleteOffsets(delete), deadline).await
    }

    pub(super) async fn execute_on(
        &self,
        group: &GroupName,
        command: GroupCommand,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        self.needs_level(command.known_since())?;
        let unknown = RaftGroupError::NotLeader { leader: None };
        let coordinator = self.coordinator_of(group).ok_or(unknown)?;
        let replica = self.registry.replica(coordinator);
        let replica = replica.ok_or(CoordinatorError::NotHere { coordinator })?;
        replica.activity().touch();
        self.track_usage(&replica, deadline).boxed().await?;
        if zoo::is(Bug::CommitFromMemory) && matches!(command, GroupCommand::Commit(_)) {
            return replica.raft().propose(command.encode()).await.map_or_else(
                |failure| Err(failure.into()),
                |_proposed| Ok(GroupOutcome::Committed),
            );
        }
        let has_time = command.time() != EntryTime::default();
        let command = if has_time { command.encode() } else { self.with_time(command.encode()) };
        match replica.raft().execute(command, deadline).await? {
            (Applied::Group(outcome), _) => {
                self.warn_if_full(coordinator, group, &outcome);
                Ok(outcome)
            }
            (other, _) => Err(RaftGroupError::unexpected_reply("coordinator", other).into()),
        }
    }

    /// Rejects a command that an older release in the cluster could not read.
    fn needs_level(&self, needed: FeatureLevel) -> Result<(), CoordinatorError> {
        if needed <= self.metadata().level() {
            Ok(())
        } else {
            Err(CoordinatorError::Level { needed })
        }
    }

    /// Records the current topic ids to detect recreated topics. Runs on leaders and followers.
    pub(super) fn track_recreated(&self, metadata: &MetadataState) {
        let tables: Vec<_> = self
            .registry
            .all()
            .iter()
            .filter_map(|replica| Some((replica.local_replica().group, replica.groups()?.clone())))
            .collect();
        let commits = |topic: &TopicName| {
            let of_table = |(coordinator, table): &(GroupId, Arc<Shared<GroupTable>>)| {
                Commits::of(*coordinator, &table.read(), topic)
            };
            tables.iter().filter_map(of_table).collect()
        };
        self.recreated.lock().note(metadata, commits);
    }

    /// Recreated topics for which this coordinator replica still holds the old topic's offsets.
    pub(super) fn recreated_in(&self, replica: &Replica) -> Vec<TopicName> {
        let Some(table) = replica.groups() else { return Vec::new() };
        let coordinator = replica.local_replica().group;
        let metadata = self.metadata();
        let mut recreated = self.recreated.lock();
        let table = table.read();
        recreated.note_table(&metadata, coordinator, &table);
        recreated.stale_in(coordinator, &table)
    }

    /// Recreated topics whose old offsets this coordinator has yet to delete. Consumers must not
    /// resume from those offsets meanwhile.
    pub fn recreated_topics(&self, coordinator: GroupId) -> Vec<TopicName> {
        let Some(replica) = self.registry.replica(coordinator) else { return Vec::new() };
        let metadata = self.metadata();
        // Tracking visits every topic, and one request can name many groups, so skip it if the
        // metadata is unchanged.
        if !self.recreated.lock().is_up_to_date(&metadata) {
            self.track_recreated(&metadata);
        }
        self.recreated_in(&replica)
    }

    /// On a coordinator's leader, deletes the offsets of deleted topics, so that a new topic of the
    /// same name does not inherit them. If that new topic exists already, offsets that a fast
    /// consumer has committed for it are deleted too, and it consumes those records again.
    pub(super) async fn forget_deleted_topics(&self, replica: &Replica) {
        let Some(table) = replica.groups() else { return };
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        for topic in self.recreated_in(replica) {
            let command = self.with_time(GroupCommand::ForgetTopic { topic }.encode());
            if let Err(failure) = replica.raft().execute(command, deadline).await {
                tracing::debug!(%failure, "offsets of an earlier topic stay for now");
            }
        }
        let known = self.metadata();
        let mut gone = topics_not_in(&known, &table.read());
        if gone.is_empty() {
            return;
        }
        // Fetch AFTER reading the table: stale metadata must not make a new topic look deleted.
        let Ok(fresh) = self.fresh_metadata(deadline).await else { return };
        gone.retain(|topic| fresh.any_topic(topic).is_none());
        for topic in gone {
            let command = self.with_time(GroupCommand::ForgetTopic { topic }.encode());
            if let Err(failure) = replica.raft().execute(command, deadline).await {
                tracing::debug!(%failure, "offsets of a deleted topic stay for now");
            }
        }
    }

    /// Runs `inspect` on a coordinator's table as a linearizable read.
    pub async fn read_groups<R>(
        &self,
        coordinator: GroupId,
        deadline: Instant,
        inspect: impl FnOnce(&GroupTable) -> R,
    ) -> Result<R, CoordinatorError> {
        let replica = self.registry.replica(coordinator);
        let replica = replica.ok_or(CoordinatorError::NotHere { coordinator })?;
        let table = replica.groups().ok_or(CoordinatorError::NotHere { coordinator })?;
        self.linearizer.linearize(replica.raft(), deadline).await?;
        let result = inspect(&table.read());
        Ok(result)
    }
}

fn topics_not_in(metadata: &MetadataState, table: &GroupTable) -> BTreeSet<TopicName> {
    let groups = table.group_names().filter_map(|group| table.offsets(group));
    let topics = groups.flat_map(|offsets| offsets.keys().map(|(topic, _)| topic));
    topics.filter(|topic| metadata.any_topic(topic).is_none()).cloned().collect()
}
