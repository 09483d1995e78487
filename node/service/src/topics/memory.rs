//! Refuses partitions that the memory of the nodes can't hold.

use node_core::metadata::{MetadataCommand, MetadataState};
use node_core::position::RaftPosition;

use crate::ApiResult;
use crate::error::ApiError;
use node_replica::cluster_node::ClusterNode;
use node_runtime::metrics::InFlight;

/// Checks a valid `command` that adds `partitions`. Until the result is dropped, they count against
/// this node's other requests.
pub(super) fn reserve(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    command: &MetadataCommand,
    partitions: u32,
) -> ApiResult<InFlight> {
    let partitions = usize::try_from(partitions).unwrap_or(usize::MAX);
    let reserved = cluster_node.partitions_being_added().hold(partitions);
    let pending = reserved.others();
    let limits = metadata.members().filter_map(|(uuid, node)| {
        Some((uuid, node.label, usize::try_from(cluster_node.replicas_max(uuid)?).ok()?))
    });
    let groups = metadata.groups().len() + pending + partitions;
    let at_risk = Vec::from_iter(limits.filter(|(.., limit)| groups > *limit));
    let Some(applied) = metadata.applied().filter(|_| !at_risk.is_empty()) else {
        return Ok(reserved);
    };
    let mut after = metadata.clone();
    after.apply(RaftPosition { index: applied.index + 1, ..applied }, command);
    let too_small = at_risk.into_iter().filter_map(|(uuid, label, limit)| {
        let has = metadata.replicas_on(uuid).count();
        let more = after.replicas_on(uuid).count().saturating_sub(has);
        let room = limit.saturating_sub(has + pending);
        (more > room).then(|| (partitions * room / more, label, limit, has + pending + more))
    });
    match too_small.min() {
        None => Ok(reserved),
        Some((fit, label, limit, needed)) => Err(ApiError::invalid(format!(
            "partitions: {fit} more would fit, not {partitions}: the memory of node {label} has \
             room for {limit} replicas, and it would have {needed}; add nodes or memory (see the \
             node's setting memory-bytes), or delete topics"
        ))),
    }
}
