//! Consumer groups: commands and linearizable reads on the coordinator Raft groups.
//!
//! - `commits`: binds offsets to their topics. `pending`: offsets in transactions.
//! - `sessions`: members' heartbeats and session expiry.
//! - `classic`: Kafka's classic protocol. `kafka`: KIP-848 consumers.
//! - `patterns`: subscriptions by regular expression.
//! - `expiry`: deletes unused groups. `deleted_topics`: deletes the offsets of deleted topics.
//! - `recreated`: detects recreated topics for offsets that are not bound to an incarnation.

mod classic;
mod commits;
mod deleted_topics;
mod expiry;
mod kafka;
mod patterns;
mod pending;
mod recreated;
mod sessions;

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use node_core::groups::{CommitOffsets, DeleteOffsets, GroupCommand, GroupOutcome, GroupTable};
use node_core::ids::{GroupId, GroupName};
use node_core::time::EntryTime;
use node_core::zoo::{self, Bug};
use tokio::time::Instant;

pub use self::classic::LeaderClassicGroup;
pub(super) use self::deleted_topics::DeletedTopics;
pub use self::kafka::{KafkaHeartbeatRequest, LeaderConsumerGroup};
pub(super) use self::recreated::Recreated;
pub use self::sessions::{Assignment, GroupSessions};
use crate::Coordinators;
use node_cluster::Replica;
use node_raft::{Applied, RaftGroupError};

/// Why a coordinator could not handle a request.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CoordinatorError {
    #[error("this node has no replica of coordinator {coordinator}")]
    NotHere { coordinator: GroupId },
    #[error("this needs feature level {needed}, which is not finalized")]
    Level { needed: FeatureLevel },
    /// The commit had no effect.
    #[error("a topic of the commit was just deleted or created again")]
    TopicChanging,
    /// The commit is stored, but may be discarded with a deleted topic.
    #[error("the metadata did not confirm that the topics of the commit still exist")]
    TopicsUnconfirmed,
    #[error(transparent)]
    Raft(#[from] RaftGroupError),
}

impl Coordinators {
    /// The coordinator of a consumer group; `None` before the cluster is bootstrapped.
    pub fn coordinator_of(&self, group: &GroupName) -> Option<GroupId> {
        let count = self.host.metadata().coordinator_count();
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

    pub async fn execute_on(
        &self,
        group: &GroupName,
        command: GroupCommand,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        self.needs_level(command.known_since())?;
        let unknown = RaftGroupError::NotLeader { leader: None };
        let coordinator = self.coordinator_of(group).ok_or(unknown)?;
        let replica = self.host.registry().replica(coordinator);
        let replica = replica.ok_or(CoordinatorError::NotHere { coordinator })?;
        replica.activity().touch();
        let outcome = match command.commit() {
            Some(_) => self.execute_commit(&replica, command, deadline).boxed().await?,
            None => self.execute_in(&replica, &command, deadline).await?,
        };
        self.warn_if_full(coordinator, group, &outcome);
        Ok(outcome)
    }

    async fn execute_in(
        &self,
        replica: &Replica,
        command: &GroupCommand,
        deadline: Instant,
    ) -> Result<GroupOutcome, RaftGroupError> {
        self.track_usage(replica, deadline).boxed().await?;
        if zoo::is(Bug::CommitFromMemory) && matches!(command.unbound(), GroupCommand::Commit(_)) {
            let _proposed = replica.raft().propose(command.encode()).await?;
            return Ok(GroupOutcome::Committed);
        }
        let has_time = command.time() != EntryTime::default();
        let command =
            if has_time { command.encode() } else { self.host.with_time(command.encode()) };
        match replica.raft().execute(command, deadline).await? {
            (Applied::Group(outcome), _) => Ok(outcome),
            (other, _) => Err(RaftGroupError::unexpected_reply("coordinator", other)),
        }
    }

    /// Rejects a command that an older release in the cluster could not read.
    fn needs_level(&self, needed: FeatureLevel) -> Result<(), CoordinatorError> {
        if needed <= self.host.metadata().level() {
            Ok(())
        } else {
            Err(CoordinatorError::Level { needed })
        }
    }

    /// Runs `inspect` on a coordinator's table as a linearizable read.
    pub async fn read_groups<R>(
        &self,
        coordinator: GroupId,
        deadline: Instant,
        inspect: impl FnOnce(&GroupTable) -> R,
    ) -> Result<R, CoordinatorError> {
        let replica = self.host.registry().replica(coordinator);
        let replica = replica.ok_or(CoordinatorError::NotHere { coordinator })?;
        let table = replica.groups().ok_or(CoordinatorError::NotHere { coordinator })?;
        self.host.linearizer.linearize(replica.raft(), deadline).await?;
        let result = inspect(&table.read());
        Ok(result)
    }
}
