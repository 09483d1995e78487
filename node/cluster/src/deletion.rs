//! Deletes the local replicas that the metadata no longer assigns to this node, and decides when a
//! topic's deletion is complete.
//!
//! Removing a topic from the metadata does not stop its replicas. A node with stale metadata, for
//! example after a restart, keeps serving it, and appends succeed while a majority of replicas does
//! so. A deletion is therefore complete only when the replicas left on disk are no majority. Each
//! node reports its own replicas to the metadata AFTER deleting them from disk. A replica is
//! created only from metadata just read linearizably (`reconcile`), so a deleted one never returns.

use futures::StreamExt as _;
use node_core::ids::{GroupId, ReplicaId};
use node_core::metadata::{GroupRecord, MetadataCommand, MetadataState, NodeState, Replica};

use super::{Reconciliation, ReplicaKind};
use node_runtime::limits;

impl Reconciliation<'_> {
    /// Deletes the local replicas that the metadata no longer assigns to this node.
    pub(super) async fn delete_unassigned_replicas(self, metadata: &MetadataState) {
        let unwanted = self.unassigned_replicas(metadata);
        // Delete concurrently, so that the writes and proposals share syncs.
        futures::stream::iter(unwanted)
            .for_each_concurrent(limits::DELETIONS_AT_ONCE, async |(group, gone)| {
                self.drop_replica(metadata, group, gone).await;
            })
            .await;
        if self.host.leads_metadata() {
            self.settle_lost(metadata).await;
        }
    }

    /// The groups whose local replica must be deleted, each with the replica ids to report as gone.
    fn unassigned_replicas(self, metadata: &MetadataState) -> Vec<(GroupId, Vec<ReplicaId>)> {
        let seen = metadata.applied().map_or(0, |applied| applied.index);
        let mut unwanted = self.leftover_replicas(metadata);
        self.host.registry.each_local_replica(|local_replica| {
            if local_replica.kind == ReplicaKind::Metadata || local_replica.since > seen {
                return;
            }
            let record = metadata.groups().get(&local_replica.group);
            let placed = record.and_then(|record| record.replica(local_replica.replica)).is_some();
            let deleted = record.is_none_or(GroupRecord::is_deleted);
            if !placed || deleted {
                let group = local_replica.group;
                tracing::info!(%group, "the replica is not wanted here any more");
                unwanted.push((group, vec![local_replica.replica]));
            }
        });
        unwanted
    }

    /// Replicas of deleted groups that the registry does not know: those that never opened but may
    /// have left rows, and those whose deletion was not reported because the metadata had no
    /// leader.
    fn leftover_replicas(self, metadata: &MetadataState) -> Vec<(GroupId, Vec<ReplicaId>)> {
        let deleted = metadata.groups().iter().filter(|(_, record)| record.is_deleted());
        let here = |replica: &&Replica| replica.node == self.host.node_ctx.me;
        let left = deleted.map(|(group, record)| {
            (*group, record.retiring.iter().filter(here).map(|replica| replica.id).collect())
        });
        left.filter(|(group, gone): &(_, Vec<_>)| {
            !gone.is_empty() && self.host.registry.local_replica(*group).is_none()
        })
        .collect()
    }

    async fn drop_replica(self, metadata: &MetadataState, group: GroupId, gone: Vec<ReplicaId>) {
        // Delete durably BEFORE reporting it: the replica must not return after a power failure.
        if let Err(error) = self.host.registry.remove(group).await {
            tracing::error!(%group, %error, "its data could not be deleted");
            return;
        }
        if metadata.groups().contains_key(&group) {
            self.propose_best_effort(MetadataCommand::ReplicasSettled { group, gone }).await;
        }
    }

    /// Reports as gone the replicas of deleted groups whose node has left for good.
    async fn settle_lost(self, metadata: &MetadataState) {
        for (group, record) in metadata.groups().iter().filter(|(_, record)| record.is_deleted()) {
            let gone = self.lost_replicas(metadata, record);
            if !gone.is_empty() {
                let group = *group;
                self.propose_best_effort(MetadataCommand::ReplicasSettled { group, gone }).await;
            }
        }
    }

    /// A removed node may still be running, partitioned from the others. So its replicas count as
    /// existing until the group can no longer commit, or has no replicas on members.
    fn lost_replicas(self, metadata: &MetadataState, record: &GroupRecord) -> Vec<ReplicaId> {
        let node_of = |replica: &Replica| {
            metadata.nodes().get(&replica.node).filter(|record| record.is_member())
        };
        if record.may_commit() && record.retiring.iter().any(|replica| node_of(replica).is_some()) {
            return Vec::new();
        }
        let lost = |replica: &&Replica| match node_of(replica) {
            None => true,
            // The node's removal waits for this replica, and the node may never return.
            Some(node) => {
                node.node_state == NodeState::Removing && !self.host.liveness.is_alive(replica.node)
            }
        };
        record.retiring.iter().filter(lost).map(|replica| replica.id).collect()
    }
}
