//! Describes the cluster's nodes to clients.

use node_core::ids::{ClusterId, GroupId, NodeLabel, NodeUuid};
use node_core::metadata::NodeState;

use node_replica::cluster_node::ClusterNode;

/// The cluster as this node knows it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cluster {
    /// `None` during bootstrap.
    pub id: Option<ClusterId>,
    /// Includes dead nodes, but not removed ones.
    pub nodes: Vec<Node>,
    /// The leader of the metadata group. `None` during an election.
    pub metadata_leader: Option<NodeLabel>,
}

/// A node of the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Node {
    pub label: NodeLabel,
    pub uuid: NodeUuid,
    /// "host:port" of its gRPC listener.
    pub address: String,
    pub rack: Option<String>,
    /// Whether the node responds to this node's heartbeats.
    pub alive: bool,
    pub node_state: NodeState,
    /// The version of the node's build.
    pub version: String,
}

pub fn describe(cluster_node: &ClusterNode) -> Cluster {
    let metadata = cluster_node.metadata();
    let nodes = metadata.members().map(|(uuid, node)| Node {
        label: node.label,
        uuid,
        address: node.address.to_string(),
        rack: node.rack.as_ref().map(ToString::to_string),
        alive: cluster_node.liveness().is_alive(uuid),
        node_state: node.node_state,
        version: node.version.build().to_owned(),
    });
    let leader = cluster_node.leader_of(GroupId::METADATA);
    Cluster {
        id: metadata.cluster_id(),
        nodes: nodes.collect(),
        metadata_leader: leader.and_then(|(replica, _)| cluster_node.label_of(replica.node)),
    }
}
