//! Proposes commits of offsets. A commit names its topics without their ids, so the coordinator's
//! leader binds it to the topics that it knows on its arrival.
//!
//! A node may lag behind the metadata. The leader therefore reads it linearizably while the commit
//! is replicated, and acknowledges the commit only if those topics are still current.

use futures::FutureExt as _;
use futures::future::try_join;
use node_core::features::FeatureLevel;
use node_core::groups::{BoundCommit, GroupCommand, GroupOutcome, GroupTable, Incarnation};
use node_core::ids::TopicName;
use node_core::metadata::MetadataState;
use node_core::zoo::{self, Bug};
use tokio::time::Instant;

use super::CoordinatorError;
use super::sessions::read;
use crate::Coordinators;
use node_cluster::Replica;
use node_raft::{RaftGroupError, Role};

impl Coordinators {
    pub(super) async fn execute_commit(
        &self,
        replica: &Replica,
        command: GroupCommand,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let on_arrival = self.host.metadata();
        let leads = replica.raft().role() == Role::Leader;
        if leads && read(replica, |table| is_ahead_of(table, &on_arrival)) == Some(true) {
            self.host.fresh_metadata(deadline).await.or(Err(RaftGroupError::NoQuorum))?;
        }
        let metadata = self.host.metadata();
        // Unbound offsets of a deleted topic must go first, or the commit would share their fate.
        let recreated = self.recreated_topics(replica.local_replica().group);
        let is_changing = |topic: &TopicName| {
            recreated.contains(topic)
                || Incarnation::of(&on_arrival, topic) != Incarnation::of(&metadata, topic)
        };
        let mut offsets = command.commit().into_iter().flat_map(|commit| &commit.offsets);
        if offsets.any(|offset| is_changing(&offset.topic)) {
            let leader = replica.raft().leader().map(|(leader, _)| leader);
            let redirect = CoordinatorError::Raft(RaftGroupError::NotLeader { leader });
            return Err(if leads { CoordinatorError::TopicChanging } else { redirect });
        }
        if metadata.level() < FeatureLevel::INCARNATIONS {
            return Ok(self.execute_in(replica, &command, deadline).await?);
        }
        match BoundCommit::new(&metadata, command) {
            Ok(bound) => self.execute_bound(replica, bound, deadline).await,
            Err(topic) => Ok(GroupOutcome::TopicGone { topic }),
        }
    }

    async fn execute_bound(
        &self,
        replica: &Replica,
        bound: BoundCommit,
        deadline: Instant,
    ) -> Result<GroupOutcome, CoordinatorError> {
        let topics = bound.topics.clone();
        let command = GroupCommand::Bound(bound);
        let executed = self.execute_in(replica, &command, deadline);
        if zoo::is(Bug::CommitFromMemory) {
            return Ok(executed.await?);
        }
        let (outcome, fresh) =
            try_join(executed, self.host.fresh_metadata(deadline).map(Ok)).await?;
        let are_current = fresh.ok().map(|fresh| {
            topics.iter().all(|(topic, bound)| {
                Incarnation::of(&fresh, topic).map(|now| now.first_group) == Some(bound.first_group)
            })
        });
        confirmed(outcome, are_current)
    }
}

/// Whether an earlier leader knew newer metadata.
fn is_ahead_of(table: &GroupTable, metadata: &MetadataState) -> bool {
    let index = metadata.applied().map_or(0, |applied| applied.index);
    index < table.metadata_index()
        || (metadata.level() < FeatureLevel::INCARNATIONS && !table.incarnations().is_empty())
}

/// The answer to a commit. `are_current` is `None` if the metadata could not be read.
fn confirmed(
    outcome: GroupOutcome,
    are_current: Option<bool>,
) -> Result<GroupOutcome, CoordinatorError> {
    match (outcome, are_current) {
        (outcome, Some(true)) => Ok(outcome),
        (GroupOutcome::Committed, _) => Err(CoordinatorError::TopicsUnconfirmed),
        // The refusal may be about the offsets of the deleted topic.
        (_, Some(false)) => Err(CoordinatorError::TopicChanging),
        (refusal, None) => Ok(refusal),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_commit_to_current_topics_is_acknowledged() {
        let (stored, refused) = (GroupOutcome::Committed, GroupOutcome::UnknownMember);
        for (outcome, are_current, answer) in [
            (&stored, Some(true), Ok(stored.clone())),
            (&stored, Some(false), Err(CoordinatorError::TopicsUnconfirmed)),
            (&stored, None, Err(CoordinatorError::TopicsUnconfirmed)),
            (&refused, Some(true), Ok(refused.clone())),
            (&refused, Some(false), Err(CoordinatorError::TopicChanging)),
            (&refused, None, Ok(refused.clone())),
        ] {
            assert_eq!(confirmed(outcome.clone(), are_current), answer);
        }
    }
}
