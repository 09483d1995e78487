//! Reports a node's local state: its disk, its replicas that are not running, and each voter's lag
//! in the groups that it leads.
//!
//! A client collects this from all nodes to decide whether one of them can be stopped safely.

use node_core::cluster_report::name_of;
use node_core::ids::ReplicaId;
use node_core::metadata::MetadataState;
use quipu_proto::v1;

use crate::RequestContext;
use crate::error::ApiError;
use node_raft::{GroupStatus, Role};
use node_replica::cluster_node::ClusterNode;

pub fn inspect(ctx: &RequestContext) -> Result<v1::InspectNodeResponse, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let metadata = cluster_node.metadata();
    let mut led = Vec::new();
    let mut closed = Vec::new();
    for (group, record, _) in metadata.replicas_on(cluster_node.me()) {
        let name = name_of(&metadata, group, record);
        let Some(replica) = cluster_node.registry().replica(group) else {
            closed.push(name);
            continue;
        };
        match replica.raft().role() {
            Role::Stopped => closed.push(name),
            Role::Leader => {
                let own = replica.raft().replica();
                let status = replica.raft().status();
                led.push(v1::LedGroup {
                    name,
                    voters: lags(&cluster_node, &metadata, own, &status),
                });
            }
            _ => {}
        }
    }
    Ok(v1::InspectNodeResponse {
        node_id: cluster_node.label().0,
        version: cluster_node.release().build.clone(),
        disk_free_bytes: ctx.node_ctx.engine.space_left().ok().flatten(),
        disk_reserve_bytes: ctx.node_ctx.config.disk_reserve_bytes,
        led,
        closed,
    })
}

/// Returns how far each voter is behind the group's leader, which is the local replica.
fn lags(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    own: ReplicaId,
    status: &GroupStatus,
) -> Vec<v1::VoterLag> {
    let end = |index: Option<u64>| index.map_or(0, |index| index + 1);
    let lag = |voter: &ReplicaId| {
        let node = status.members.get(voter)?;
        let matched = status.matched.get(voter).copied().flatten();
        let behind = if *voter == own {
            Some(0)
        } else {
            matched.map(|index| end(status.last_index).saturating_sub(index + 1))
        };
        let label = cluster_node.label_of(*node);
        let label = label.or_else(|| metadata.nodes().get(node).map(|record| record.label))?;
        Some(v1::VoterLag { node_id: label.0, behind_entries: behind })
    };
    status.voters.iter().filter_map(lag).collect()
}
