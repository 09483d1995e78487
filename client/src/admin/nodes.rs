//! Node lifecycle: status, draining, removal, and cancelling either.

use quipu_proto::v1;

use super::{Admin, Idempotency};
use crate::calls::Target;
use crate::error::{AdminError, CallError};

/// A node's lifecycle state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Standing {
    /// The node was admitted, but has not received the cluster's metadata yet.
    Joining,
    /// The node is in normal service.
    Active,
    /// The node is transferring its leaderships, and still has some.
    Draining,
    /// The node leads no group that another node could lead.
    Drained,
    /// The node's replicas are being moved to other nodes.
    Removing,
    /// The node is no longer a member of the cluster.
    Removed,
    /// A state that this version of the library does not know.
    Other,
}

/// A node's status, combined from the reports of all nodes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeStatus {
    /// The node id.
    pub node_id: u64,
    /// The node's UUID, stored in its data directory.
    pub uuid: String,
    /// The node's address, as "host:port".
    pub address: String,
    /// The node's software version.
    pub version: String,
    /// The node's rack, if one is configured.
    pub rack: Option<String>,
    /// Whether the node responded while this status was collected.
    pub alive: bool,
    /// The node's lifecycle state.
    pub standing: Standing,
    /// Number of Raft groups that the node leads: partitions, coordinators and the metadata group.
    pub leaders: u32,
    /// Number of replicas, of all kinds, that are assigned to the node.
    pub replicas: u32,
    /// Total size of the node's partitions, in bytes.
    pub bytes: u64,
    /// Number of the node's replicas that are not open, or lag more than briefly.
    pub behind: u32,
    /// The greatest lag among the node's replicas, in log entries.
    pub behind_entries: u64,
    /// Number of groups that would lose their majority if the node stopped now.
    pub critical: u32,
    /// Names of the first few groups counted in `critical`.
    pub critical_names: Vec<String>,
    /// Number of groups whose only replica is on this node.
    pub only_copies: u32,
    /// Names of the first few groups counted in `only_copies`.
    pub only_copy_names: Vec<String>,
    /// Number of the node's groups whose state could not be determined.
    pub unknown: u32,
    /// During a removal: the number of groups that remain to be moved.
    pub moves_left: u32,
    /// During a removal: the size of those groups, in bytes.
    pub bytes_left: u64,
    /// Why the first few of those moves are waiting, and how far the node's own snapshots are.
    pub waits: Vec<String>,
}

impl NodeStatus {
    /// Whether the node can stop now without any replicated group losing its majority.
    #[must_use]
    pub fn may_stop(&self) -> bool {
        self.critical == 0
    }

    /// Whether the node is alive, and all its replicas are open and up to date.
    #[must_use]
    pub fn is_caught_up(&self) -> bool {
        self.alive && self.behind == 0 && self.unknown == 0
    }
}

/// The move of a replica from one node to another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaMove {
    /// "topic/partition" for a partition, otherwise the Raft group's name.
    pub what: String,
    /// Id of the source node.
    pub from_node: u64,
    /// Id of the target node.
    pub to_node: u64,
    /// The replica's size, in bytes.
    pub bytes: u64,
}

/// The plan for removing a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Removal {
    /// The node's status; its `moves_left` counts all moves.
    pub node: NodeStatus,
    /// Where the node's replicas will go, given the cluster's current state.
    pub moves: Vec<ReplicaMove>,
}

impl Admin {
    /// Returns the status of `nodes`, or of all nodes if it is empty, sorted by id.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if a node does not exist; `UNIMPLEMENTED` from an older node.
    pub async fn describe_nodes(&self, nodes: &[u64]) -> Result<Vec<NodeStatus>, AdminError> {
        let request = v1::DescribeNodesRequest { node_ids: nodes.to_vec() };
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| {
                let request = request.clone();
                async move { admin.describe_nodes(request).await }
            })
            .await?;
        Ok(response.nodes.into_iter().map(Into::into).collect())
    }

    /// Returns the status of one node.
    ///
    /// # Errors
    /// As [`Admin::describe_nodes`].
    pub async fn node_status(&self, node: u64) -> Result<NodeStatus, AdminError> {
        let nodes = self.describe_nodes(&[node]).await?;
        take(nodes.into_iter().next())
    }

    /// Starts draining a node: it transfers its leaderships, and takes no new ones that another
    /// node could take. Returns immediately; the drain is complete at [`Standing::Drained`].
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the node does not exist or is being removed.
    pub async fn drain_node(&self, node: u64) -> Result<NodeStatus, AdminError> {
        let request = v1::DrainNodeRequest { node_id: node };
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.drain_node(request).await
            })
            .await?;
        take(response.node.map(Into::into))
    }

    /// Ends a drain, so that the node may lead again.
    ///
    /// # Errors
    /// As [`Admin::drain_node`].
    pub async fn resume_node(&self, node: u64) -> Result<NodeStatus, AdminError> {
        let request = v1::ResumeNodeRequest { node_id: node };
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.resume_node(request).await
            })
            .await?;
        take(response.node.map(Into::into))
    }

    /// Starts removing a node: its replicas move to other nodes, and then it leaves the cluster.
    /// Returns immediately. With `dry_run`, only reports what would be moved.
    ///
    /// # Errors
    /// `INVALID_REPLICATION` if too few nodes would remain for some topic.
    pub async fn remove_node(&self, node: u64, dry_run: bool) -> Result<Removal, AdminError> {
        let request = v1::RemoveNodeRequest { node_id: node, dry_run };
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.remove_node(request).await
            })
            .await?;
        let node = take(response.node.map(Into::into))?;
        Ok(Removal { node, moves: response.moves.into_iter().map(Into::into).collect() })
    }

    /// Cancels a removal. Moves in progress are rolled back; completed moves are kept.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the node is not being removed.
    pub async fn cancel_removal(&self, node: u64) -> Result<NodeStatus, AdminError> {
        let request = v1::CancelRemovalRequest { node_id: node };
        let response = self
            .call(Target::Any, Idempotency::NotIdempotent, |mut admin| async move {
                admin.cancel_removal(request).await
            })
            .await?;
        take(response.node.map(Into::into))
    }
}

fn take(node: Option<NodeStatus>) -> Result<NodeStatus, AdminError> {
    node.ok_or_else(|| AdminError::Call(CallError::bad_response("node", "described no node")))
}

impl Standing {
    /// Returns the lower-case name, for display.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Standing::Joining => "joining",
            Standing::Active => "active",
            Standing::Draining => "draining",
            Standing::Drained => "drained",
            Standing::Removing => "removing",
            Standing::Removed => "removed",
            Standing::Other => "unknown",
        }
    }
}

impl From<v1::Standing> for Standing {
    fn from(standing: v1::Standing) -> Standing {
        match standing {
            v1::Standing::Unspecified => Standing::Other,
            v1::Standing::Joining => Standing::Joining,
            v1::Standing::Active => Standing::Active,
            v1::Standing::Draining => Standing::Draining,
            v1::Standing::Drained => Standing::Drained,
            v1::Standing::Removing => Standing::Removing,
            v1::Standing::Removed => Standing::Removed,
        }
    }
}

impl From<v1::NodeStatus> for NodeStatus {
    fn from(node: v1::NodeStatus) -> NodeStatus {
        let standing = node.standing().into();
        NodeStatus {
            node_id: node.node_id,
            uuid: node.uuid,
            address: node.address,
            version: node.version,
            rack: (!node.rack.is_empty()).then_some(node.rack),
            alive: node.alive,
            standing,
            leaders: node.leaders,
            replicas: node.replicas,
            bytes: node.bytes,
            behind: node.behind,
            behind_entries: node.behind_entries,
            critical: node.critical,
            critical_names: node.critical_names,
            only_copies: node.only_copies,
            only_copy_names: node.only_copy_names,
            unknown: node.unknown,
            moves_left: node.moves_left,
            bytes_left: node.bytes_left,
            waits: node.waits,
        }
    }
}

impl From<v1::ReplicaMove> for ReplicaMove {
    fn from(planned: v1::ReplicaMove) -> ReplicaMove {
        ReplicaMove {
            what: planned.what,
            from_node: planned.from_node,
            to_node: planned.to_node,
            bytes: planned.bytes,
        }
    }
}
