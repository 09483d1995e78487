//! Deletes the offsets of deleted topics, so that a new topic of the same name starts without any.

use std::collections::BTreeSet;
use std::sync::Arc;

use node_core::features::FeatureLevel;
use node_core::groups::{GroupCommand, GroupTable, Incarnation};
use node_core::ids::{GroupId, TopicName};
use node_core::metadata::MetadataState;
use tokio::time::Instant;

use super::recreated::Commits;
use crate::cluster_node::{ClusterNode, Replica};
use crate::tables::Shared;
use node_runtime::limits;

/// The offsets under a topic's name, and the first Raft group of the topic that they are bound to.
type Stored = (TopicName, Option<GroupId>);

impl ClusterNode {
    /// Records the current topic ids to detect recreated topics. Runs on leaders and followers.
    pub(in crate::cluster_node) fn track_recreated(&self, metadata: &MetadataState) {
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
    pub(in crate::cluster_node) fn recreated_in(&self, replica: &Replica) -> Vec<TopicName> {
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

    /// Runs on a coordinator's leader.
    pub(in crate::cluster_node) async fn forget_deleted_topics(&self, replica: &Replica) {
        let Some(table) = replica.groups() else { return };
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        for topic in self.recreated_in(replica) {
            self.forget(replica, (topic, None), deadline).await;
        }
        let known = self.metadata();
        let gone = offsets_of_deleted(&known, &table.read());
        if gone.is_empty() {
            return;
        }
        // Fetch AFTER reading the table: stale metadata must not make a new topic look deleted.
        let Ok(fresh) = self.fresh_metadata(deadline).await else { return };
        for stored in gone {
            if is_deleted(&fresh, &stored.0, stored.1) {
                self.forget(replica, stored, deadline).await;
            }
        }
    }

    async fn forget(&self, replica: &Replica, (topic, first_group): Stored, deadline: Instant) {
        let command = if self.metadata().level() >= FeatureLevel::INCARNATIONS {
            GroupCommand::ForgetIncarnation { topic, first_group }
        } else {
            GroupCommand::ForgetTopic { topic }
        };
        let command = self.with_time(command.encode());
        if let Err(failure) = replica.raft().execute(command, deadline).await {
            tracing::debug!(%failure, "offsets of a deleted topic stay for now");
        }
    }
}

fn offsets_of_deleted(metadata: &MetadataState, table: &GroupTable) -> BTreeSet<Stored> {
    let topics = table.topics_with_offsets().into_iter().chain(table.incarnations().keys());
    topics
        .map(|topic| (topic, table.incarnations().get(topic).copied()))
        .filter(|(topic, first_group)| is_deleted(metadata, topic, *first_group))
        .map(|(topic, first_group)| (topic.clone(), first_group))
        .collect()
}

/// A later incarnation than that of the metadata counts too: a recovery has lost its creation.
fn is_deleted(metadata: &MetadataState, topic: &TopicName, first_group: Option<GroupId>) -> bool {
    Incarnation::of(metadata, topic)
        .is_none_or(|current| first_group.is_some_and(|bound| bound != current.first_group))
}
