//! Deletes the replicas that the metadata don't want on this node, and says when a deleted topic is
//! out of reach for everybody.
//!
//! A topic that is gone from the metadata is not gone from the nodes: one that has not heard of it,
//! as after a start, goes on serving it, and would acknowledge appends for as long as a majority of
//! the replicas does. So a deletion is over only when so many of them are gone from their disks
//! that the others are no majority. Each node says so of its own, in the metadata, AFTER its disk
//! has done it; and what a disk does not have is made only by metadata that the node has just made
//! sure of (`reconcile`), so what is gone stays gone.

use futures::StreamExt as _;
use node_core::ids::{GroupId, ReplicaId};
use node_core::metadata::{GroupRecord, MetadataCommand, MetadataState, NodeState, Replica};
use tokio::time::Instant;

use super::{Member, ReplicaKind};
use node_runtime::limits;

impl Member {
    /// Waits until none of these groups, all of deleted topics, can commit an entry ever again.
    /// This node's metadata must have known them. Answers `false` if that is not so by `deadline`.
    pub async fn are_gone(&self, mut groups: Vec<GroupId>, deadline: Instant) -> bool {
        let mut changes = self.metadata.clone();
        let gone = changes.wait_for(|metadata| {
            let is_gone = |id: &mut GroupId| {
                metadata.groups().get(id).is_none_or(|group| !group.may_commit())
            };
            // What is gone stays gone, so each is looked for until it is, and not again.
            while groups.pop_if(is_gone).is_some() {}
            groups.is_empty()
        });
        matches!(tokio::time::timeout_at(deadline, gone).await, Ok(Ok(_)))
    }

    /// Deletes replicas that the metadata does not know any more.
    pub(super) async fn drop_what_is_not(&self, metadata: &MetadataState) {
        let unwanted = self.not_wanted(metadata);
        // Together, so that their writes and commands share syncs.
        futures::stream::iter(unwanted)
            .for_each_concurrent(limits::DELETIONS_AT_ONCE, async |(group, gone)| {
                self.drop_replica(metadata, group, gone).await;
            })
            .await;
        if self.leads_metadata() {
            self.settle_lost(metadata).await;
        }
    }

    /// Groups whose replica here is to be deleted, each with the replicas that are gone then.
    fn not_wanted(&self, metadata: &MetadataState) -> Vec<(GroupId, Vec<ReplicaId>)> {
        let seen = metadata.applied().map_or(0, |applied| applied.index);
        let mut unwanted = self.left_over(metadata);
        self.registry.each_local_replica(|local_replica| {
            if local_replica.kind == ReplicaKind::Metadata || local_replica.since > seen {
                return;
            }
            let record = metadata.groups().get(&local_replica.group);
            let placed = record.and_then(|record| record.replica(local_replica.replica)).is_some();
            let deleted = record.is_none_or(GroupRecord::is_deleted);
            if !placed || deleted {
                tracing::info!(group = %local_replica.group, "the replica is not wanted here any more");
                unwanted.push((local_replica.group, vec![local_replica.replica]));
            }
        });
        unwanted
    }

    /// Of deleted groups: what a replica that never opened has left on the disk, and those whose
    /// end the metadata has not heard of, because nobody led it just then.
    fn left_over(&self, metadata: &MetadataState) -> Vec<(GroupId, Vec<ReplicaId>)> {
        let deleted = metadata.groups().iter().filter(|(_, record)| record.is_deleted());
        let here = |replica: &&Replica| replica.node == self.node_ctx.me;
        let left = deleted.map(|(group, record)| {
            (*group, record.retiring.iter().filter(here).map(|replica| replica.id).collect())
        });
        left.filter(|(group, gone): &(_, Vec<_>)| {
            !gone.is_empty() && self.registry.local_replica(*group).is_none()
        })
        .collect()
    }

    async fn drop_replica(&self, metadata: &MetadataState, group: GroupId, gone: Vec<ReplicaId>) {
        // BEFORE anybody hears of it: what is said to be gone must not come back with the power.
        if let Err(error) = self.registry.remove(group).await {
            tracing::error!(%group, %error, "its data could not be deleted");
            return;
        }
        if metadata.groups().contains_key(&group) {
            self.propose_quietly(MetadataCommand::ReplicasSettled { group, gone }).await;
        }
    }

    /// Strikes off replicas of deleted groups whose node is gone for good.
    async fn settle_lost(&self, metadata: &MetadataState) {
        for (group, record) in metadata.groups().iter().filter(|(_, it)| it.is_deleted()) {
            let gone = self.lost_of(metadata, record);
            if !gone.is_empty() {
                let group = *group;
                self.propose_quietly(MetadataCommand::ReplicasSettled { group, gone }).await;
            }
        }
    }

    /// A node that was given up may run all the same, cut off from the others. So its replicas
    /// count as being there until the group is gone without them, or has no others.
    fn lost_of(&self, metadata: &MetadataState, record: &GroupRecord) -> Vec<ReplicaId> {
        let node_of = |replica: &Replica| {
            metadata.nodes().get(&replica.node).filter(|record| record.is_member())
        };
        if record.may_commit() && record.retiring.iter().any(|it| node_of(it).is_some()) {
            return Vec::new();
        }
        let lost = |replica: &&Replica| match node_of(replica) {
            None => true,
            // Its removal waits for this, and it may never come back to do it itself.
            Some(node) => {
                node.node_state == NodeState::Removing && !self.liveness.is_alive(replica.node)
            }
        };
        record.retiring.iter().filter(lost).map(|replica| replica.id).collect()
    }
}
