//! What a protocol may ask this node and its replicas besides the operations: the cluster's layout,
//! for routing, and a replica's offsets and terms. Nothing here checks a permission.

use std::io;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use node_core::cluster_report::ClusterReport;
use node_core::ids::{ClusterId, GroupId, GroupName, NodeLabel, NodeUuid, ProducerId, ReplicaId};
use node_core::metadata::{MetadataState, Replica};
use node_core::partition::ProducerSummary;
use node_core::transactions::{Owner, Transaction};
use tokio::time::Instant;

use crate::names::TopicPartition;
use crate::{ApiResult, RequestContext, route};
pub use node_partition::PartitionView;
use node_partition::{Partition, TermEnd};
pub use node_raft::Role;
use node_raft::{RaftSummary, ReplicaAddr};
use node_replica::cluster_node::ClusterNode;

/// This node, as a member of its cluster.
pub struct LocalNode(pub(crate) Arc<ClusterNode>);

/// This node's replica of a partition.
pub struct PartitionReplica(Arc<Partition>);

impl RequestContext {
    /// Fails if the node is starting, stopping or in no cluster.
    pub fn local_node(&self) -> ApiResult<LocalNode> {
        self.cluster_node().map(LocalNode)
    }
}

impl LocalNode {
    pub fn cluster_id(&self) -> ClusterId {
        self.0.cluster_id()
    }

    pub fn me(&self) -> NodeUuid {
        self.0.me()
    }

    pub fn label(&self) -> NodeLabel {
        self.0.label()
    }

    /// It may be stale.
    pub fn metadata(&self) -> Arc<MetadataState> {
        self.0.metadata()
    }

    /// Returns metadata that includes every change acknowledged before this call.
    pub async fn fresh_metadata(&self, deadline: Instant) -> ApiResult<Arc<MetadataState>> {
        route::fresh_metadata(&self.0, deadline).await
    }

    /// Asks all nodes about their replicas.
    pub fn cluster_report(&self) -> BoxFuture<'_, ClusterReport> {
        self.0.cluster_report().boxed()
    }

    /// A group's leader and its term, unless that node was found dead.
    pub fn live_leader_of(&self, group: GroupId) -> Option<(ReplicaAddr, u64)> {
        self.0.live_leader_of(group)
    }

    pub fn is_in_sync(&self, group: GroupId, replica: Replica) -> bool {
        self.0.liveness().is_in_sync(group, replica.id, replica.node)
    }

    pub fn was_found_dead(&self, node: NodeUuid) -> bool {
        self.0.liveness().was_found_dead(node)
    }

    pub fn group_coordinator(&self, group: &GroupName) -> Option<GroupId> {
        self.0.coordinators().coordinator_of(group)
    }

    pub fn transaction_coordinator(&self, owner: &Owner) -> Option<GroupId> {
        self.0.coordinators().transaction_coordinator(owner)
    }

    /// Fails unless the cluster's feature level has transactions.
    pub async fn check_transactions(&self) -> ApiResult<()> {
        crate::transactions::check_level(&self.0).await
    }

    /// `None` unless this node has the replica open.
    pub fn open_replica(&self, group: GroupId) -> Option<PartitionReplica> {
        self.0.registry().partition(group).map(PartitionReplica)
    }

    /// Fails with the leader's address if this node has no replica.
    pub async fn replica(
        &self,
        name: &TopicPartition,
        until: Instant,
    ) -> ApiResult<PartitionReplica> {
        route::partition(&self.0, name, until).await.map(PartitionReplica)
    }

    /// Fails with the leader's address if this node does not lead.
    pub async fn leader(
        &self,
        name: &TopicPartition,
        until: Instant,
    ) -> ApiResult<PartitionReplica> {
        route::leader_partition(&self.0, name, until).await.map(PartitionReplica)
    }
}

impl PartitionReplica {
    pub fn group(&self) -> GroupId {
        self.0.group()
    }

    /// Its offsets now.
    pub fn view(&self) -> PartitionView {
        self.0.view()
    }

    /// Its role and term now.
    pub fn summary(&self) -> RaftSummary {
        self.0.raft().summary()
    }

    pub fn role(&self) -> Role {
        self.0.raft().role()
    }

    pub fn leads(&self) -> bool {
        self.0.leads()
    }

    pub fn is_far_behind(&self) -> bool {
        self.0.is_far_behind()
    }

    /// Waits until it has records after `high_watermark`, stops, or no longer leads if it `led`.
    pub fn changed(&self, high_watermark: u64, led: bool) -> BoxFuture<'_, ()> {
        self.0.changed(high_watermark, led).boxed()
    }

    /// The term in which the record at an offset was appended.
    pub async fn term_at(&self, offset: u64) -> Option<u64> {
        self.0.term_at(offset).await
    }

    /// `None` if a linearizable read fails.
    pub async fn end_of_term(&self, term: u64, deadline: Instant) -> Option<TermEnd> {
        self.0.end_of_term(term, deadline).await.ok()
    }

    /// The followers that have the entry at an offset. Only a leader knows any.
    pub async fn followers_with(&self, offset: u64) -> Vec<ReplicaId> {
        let Some(index) = self.0.entry_at(offset).await else { return Vec::new() };
        let matched = self.0.raft().status().matched.into_iter();
        matched.filter(|(_, last)| *last >= Some(index)).map(|(replica, _)| replica).collect()
    }

    pub async fn producers(&self, ctx: &RequestContext) -> io::Result<Vec<ProducerSummary>> {
        self.0.producers(&*ctx.node_ctx.engine).await
    }

    /// A producer's open transaction, and its first offset here if it has records.
    pub fn open_transaction(&self, producer: ProducerId) -> Option<(Transaction, Option<u64>)> {
        let open = self.0.transactions().open_transactions();
        open.of(producer).map(|open| (open.transaction.clone(), open.base_offset))
    }
}
