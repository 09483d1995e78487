//! Deletes the offsets of deleted topics, so that a new topic of the same name starts without any.

use std::collections::BTreeSet;
use std::sync::Arc;

use node_core::features::FeatureLevel;
use node_core::groups::{GroupCommand, GroupTable, Incarnation};
use node_core::ids::{GroupId, TopicName};
use node_core::metadata::MetadataState;
use tokio::sync::watch;
use tokio::time::Instant;

use super::recreated::Commits;
use crate::Coordinators;
use node_cluster::Replica;
use node_cluster::tables::Shared;
use node_raft::Role;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

/// The offsets under a topic's name, and the first Raft group of the topic that they are bound to.
type Stored = (TopicName, Option<GroupId>);

/// Runs on every change of the metadata, and periodically.
pub(crate) struct DeletedTopics {
    coordinators: Arc<Coordinators>,
    changes: watch::Receiver<Arc<MetadataState>>,
}

impl DeletedTopics {
    pub(crate) fn new(coordinators: &Arc<Coordinators>) -> Self {
        Self { coordinators: coordinators.clone(), changes: coordinators.host.watch_metadata() }
    }
}

impl Job for DeletedTopics {
    fn name(&self) -> &'static str {
        "deleted_topics"
    }

    async fn tick(&mut self) -> Tick {
        let coordinators = &self.coordinators;
        let metadata = self.changes.borrow_and_update().clone();
        coordinators.track_recreated(&metadata);
        let mut tick = Ok(());
        for replica in coordinators.host.registry().coordinators() {
            let leads = || replica.raft().role() == Role::Leader;
            if leads() {
                let forgotten = coordinators.forget_deleted_topics(&replica).await;
                // Otherwise the next leader does it.
                if leads() {
                    tick = tick.and(forgotten);
                }
            } else {
                // A follower only drops the marks of the offsets that are gone.
                coordinators.recreated_in(&replica);
            }
        }
        tick
    }

    fn pause(&self) -> Pause {
        let registry = self.coordinators.host.registry();
        Pause {
            min: registry.scan_pause(limits::URGENT_SCAN_PAUSE_PER_GROUP),
            max: registry.scan_pause(limits::SCAN_PAUSE_PER_GROUP).max(limits::RECONCILE_INTERVAL),
        }
    }

    async fn wakeup(&mut self) {
        drop(self.changes.changed().await);
    }
}

impl Coordinators {
    /// Records the current topic ids to detect recreated topics. Runs on leaders and followers.
    fn track_recreated(&self, metadata: &MetadataState) {
        let tables: Vec<_> = self
            .host
            .registry()
            .coordinators()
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
    fn recreated_in(&self, replica: &Replica) -> Vec<TopicName> {
        let Some(table) = replica.groups() else { return Vec::new() };
        let coordinator = replica.local_replica().group;
        let metadata = self.host.metadata();
        let mut recreated = self.recreated.lock();
        let table = table.read();
        recreated.note_table(&metadata, coordinator, &table);
        recreated.stale_in(coordinator, &table)
    }

    /// Recreated topics whose old offsets this coordinator has yet to delete. Consumers must not
    /// resume from those offsets meanwhile.
    pub fn recreated_topics(&self, coordinator: GroupId) -> Vec<TopicName> {
        let Some(replica) = self.host.registry().replica(coordinator) else { return Vec::new() };
        let metadata = self.host.metadata();
        // Tracking visits every topic, and one request can name many groups, so skip it if the
        // metadata is unchanged.
        if !self.recreated.lock().is_up_to_date(&metadata) {
            self.track_recreated(&metadata);
        }
        self.recreated_in(&replica)
    }

    /// Runs on a coordinator's leader.
    async fn forget_deleted_topics(&self, replica: &Replica) -> Tick {
        let Some(table) = replica.groups() else { return Ok(()) };
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        for topic in self.recreated_in(replica) {
            self.forget(replica, (topic, None), deadline).await?;
        }
        let known = self.host.metadata();
        let gone = offsets_of_deleted(&known, &table.read());
        if gone.is_empty() {
            return Ok(());
        }
        // Fetch AFTER reading the table: stale metadata must not make a new topic look deleted.
        let fresh = self.host.fresh_metadata(deadline).await?;
        for stored in gone {
            if is_deleted(&fresh, &stored.0, stored.1) {
                self.forget(replica, stored, deadline).await?;
            }
        }
        Ok(())
    }

    async fn forget(&self, replica: &Replica, stored: Stored, deadline: Instant) -> Tick {
        let (topic, first_group) = stored.clone();
        let command = if self.host.metadata().level() >= FeatureLevel::INCARNATIONS {
            GroupCommand::ForgetIncarnation { topic, first_group }
        } else {
            GroupCommand::ForgetTopic { topic }
        };
        let executed =
            replica.raft().execute(self.host.with_time(command.encode()), deadline).await;
        executed.map(drop).map_err(|error| format!("offsets of {}: {error}", stored.0).into())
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
