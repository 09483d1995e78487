//! Rebalancing of replicas and leaders: computing a plan and executing its steps.
//!
//! A group here is a Raft group, such as a partition, and not a consumer group.

use quipu_proto::v1;

use super::{Admin, Idempotency};
use crate::calls::Target;
use crate::error::AdminError;

/// The changes that would balance the cluster in its current state.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RebalancePlan {
    /// Groups whose set or order of replicas should change.
    pub changes: Vec<PlannedChange>,
    /// Groups that should be led by another node.
    pub leaders: Vec<LeaderMove>,
    /// Number of groups whose replicas are being moved right now.
    pub under_way: u32,
}

/// The current and the planned placement of a group's replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PlannedChange {
    /// Id of the Raft group.
    pub group: u32,
    /// "topic/partition" for a partition, otherwise the Raft group's name.
    pub what: String,
    /// Ids of the nodes that hold the replicas now. The first is the preferred leader.
    pub from_nodes: Vec<u64>,
    /// Ids of the nodes that should hold them. The first is the preferred leader.
    pub to_nodes: Vec<u64>,
    /// Size of one replica, in bytes.
    pub bytes: u64,
    /// Number of replicas to create; 0 if only the order changes.
    pub replicas_made: u32,
}

/// A planned leadership transfer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderMove {
    /// Id of the Raft group.
    pub group: u32,
    /// "topic/partition" for a partition, otherwise the Raft group's name.
    pub what: String,
    /// Node id of the current leader.
    pub from_node: u64,
    /// Node id of the planned leader.
    pub to_node: u64,
}

impl Admin {
    /// Computes a plan that would balance the cluster. The plan also gives each group at least
    /// `replication` replicas (3 or 5; 0 keeps the current number).
    ///
    /// # Errors
    /// `INVALID_REPLICATION`.
    pub async fn plan_rebalance(&self, replication: u32) -> Result<RebalancePlan, AdminError> {
        let request = v1::PlanRebalanceRequest { replication };
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.plan_rebalance(request).await
            })
            .await?;
        Ok(RebalancePlan {
            changes: response.changes.into_iter().map(Into::into).collect(),
            leaders: response.leaders.into_iter().map(Into::into).collect(),
            under_way: response.under_way,
        })
    }

    /// Stores the planned placement of a group's replicas. It does not wait for them to move.
    ///
    /// # Errors
    /// `STALE_REPLICA` if the replicas are no longer on the change's `from_nodes`.
    pub async fn place_replicas(&self, change: &PlannedChange) -> Result<(), AdminError> {
        let request = v1::PlaceReplicasRequest {
            group: change.group,
            expected_nodes: change.from_nodes.clone(),
            nodes: change.to_nodes.clone(),
        };
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| {
            let request = request.clone();
            async move { admin.place_replicas(request).await }
        })
        .await?;
        Ok(())
    }

    /// Transfers a group's leadership, by a request to its current leader.
    ///
    /// # Errors
    /// Fails if the current leader cannot be reached or rejects the transfer.
    pub async fn move_group_leader(&self, lead: &LeaderMove) -> Result<(), AdminError> {
        let group = lead.group;
        let to_node = lead.to_node;
        let request = v1::MoveLeaderRequest { group, to_node, ..v1::MoveLeaderRequest::default() };
        self.call(Target::Node(lead.from_node), Idempotency::Idempotent, |mut admin| {
            let request = request.clone();
            async move { admin.move_leader(request).await }
        })
        .await?;
        Ok(())
    }
}

impl From<v1::PlannedChange> for PlannedChange {
    fn from(change: v1::PlannedChange) -> PlannedChange {
        PlannedChange {
            group: change.group,
            what: change.what,
            from_nodes: change.from_nodes,
            to_nodes: change.to_nodes,
            bytes: change.bytes,
            replicas_made: change.replicas_made,
        }
    }
}

impl From<v1::LeaderMove> for LeaderMove {
    fn from(lead: v1::LeaderMove) -> LeaderMove {
        LeaderMove {
            group: lead.group,
            what: lead.what,
            from_node: lead.from_node,
            to_node: lead.to_node,
        }
    }
}
