//! [`ClusterNode`]: the parts of a node that belongs to a cluster.

use std::ops::Deref;
use std::sync::Arc;

use node_core::ids::ClusterId;

pub use node_archive::{Backups, StepError};
pub use node_cluster::{
    LocalReplica, MeasuredPosition, NodeContext, OpenError, PositionQuery, Registry, Replica,
    ReplicaHost, ReplicaKind, RouteError, decode_position_queries, encode_positions, node_spec,
};
pub use node_coordinator::{
    Assignment, CoordinatorError, Coordinators, GroupSessions, KafkaHeartbeatRequest,
    LeaderClassicGroup, LeaderConsumerGroup,
};
pub use node_lifecycle::{IntegritySurvey, Lifecycle};

/// A node that belongs to a cluster. It dereferences to its [`ReplicaHost`], which nearly every
/// request needs, and on which the other parts are built.
pub struct ClusterNode {
    host: Arc<ReplicaHost>,
    coordinators: Arc<Coordinators>,
    lifecycle: Arc<Lifecycle>,
    backups: Arc<Backups>,
}

impl ClusterNode {
    /// Starts opening the stored replicas, and starts the background jobs.
    pub async fn open(
        node_ctx: NodeContext,
        cluster_id: ClusterId,
    ) -> Result<Arc<Self>, OpenError> {
        let host = ReplicaHost::new(node_ctx, cluster_id);
        let coordinators = Coordinators::new(host.clone());
        let lifecycle = Lifecycle::new(host.clone());
        let backups = Backups::new(host.clone(), coordinators.clone());
        host.start(Arc::<Backups>::downgrade(&backups)).await?;
        coordinators.start_jobs();
        lifecycle.start_jobs();
        backups.start_jobs();
        Ok(Arc::new(Self { host, coordinators, lifecycle, backups }))
    }

    /// Consumer groups and transactions.
    pub fn coordinators(&self) -> &Arc<Coordinators> {
        &self.coordinators
    }

    /// Compaction, erasures and scrubs.
    pub fn lifecycle(&self) -> &Lifecycle {
        &self.lifecycle
    }

    pub fn backups(&self) -> &Arc<Backups> {
        &self.backups
    }
}

impl Deref for ClusterNode {
    type Target = Arc<ReplicaHost>;

    fn deref(&self) -> &Self::Target {
        &self.host
    }
}
