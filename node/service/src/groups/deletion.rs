//! Deletes a group's committed offsets of individual partitions.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures::FutureExt as _;
use node_core::groups::{DeleteOffsets, GroupOutcome, GroupTable, MembersSeen};
use node_core::ids::{GroupName, TopicName};
use tokio::time::Instant;

use super::check_count;
use super::coordinator::{group_error, of_outcome, read_coordinator};
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::names::TopicPartition;
use crate::{ApiResult, RequestContext};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// A request to delete committed offsets.
#[derive(Debug)]
pub struct DeleteOffsetsRequest {
    pub group: GroupName,
    pub partitions: Vec<TopicPartition>,
}

/// A group's members and the topics they subscribe to, from one read of the coordinator.
struct Subscriptions {
    members: MembersSeen,
    consumed: BTreeSet<TopicName>,
}

/// Deletes the offsets, except those of topics that a member subscribes to. Returns these topics.
pub async fn delete_offsets(
    ctx: &RequestContext,
    request: ApiResult<DeleteOffsetsRequest>,
) -> Result<BTreeSet<TopicName>, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let request = request?;
    let name = request.group.clone();
    let what = "delete offsets";
    ctx.run_audited(
        Operation::Delete,
        access::group(&name),
        what,
        delete_unsubscribed(cluster_node, request).boxed(),
    )
    .await
}

async fn delete_unsubscribed(
    cluster_node: Arc<ClusterNode>,
    request: DeleteOffsetsRequest,
) -> Result<BTreeSet<TopicName>, ApiError> {
    let DeleteOffsetsRequest { group, partitions } = request;
    check_count(partitions.len())?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    loop {
        let seen = read_coordinator(&cluster_node, &group, |table| subscriptions_of(table, &group))
            .await?;
        let seen = seen.map_err(|outcome| of_outcome(&group, &outcome))?;
        let free = partitions.iter().filter(|partition| !seen.consumed.contains(&partition.topic));
        let free: Vec<_> =
            free.map(|partition| (partition.topic.clone(), partition.number)).collect();
        let mut consumed = seen.consumed;
        consumed.retain(|topic| partitions.iter().any(|partition| partition.topic == *topic));
        if free.is_empty() {
            return Ok(consumed);
        }
        let delete = DeleteOffsets { group: group.clone(), seen: seen.members, partitions: free };
        let outcome = cluster_node.coordinators().delete_offsets(delete, deadline).boxed().await;
        match outcome.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))? {
            GroupOutcome::OffsetsDeleted { .. } => return Ok(consumed),
            GroupOutcome::MembersChanged if Instant::now() < deadline => {}
            GroupOutcome::MembersChanged => {
                return Err(ApiError::too_late("deleting offsets of a group that changes"));
            }
            other => return Err(of_outcome(&group, &other)),
        }
    }
}

/// Reads the subscriptions of a group's members. Fails for a non-empty classic group that is not of
/// consumers, since its subscriptions can't be parsed.
fn subscriptions_of(table: &GroupTable, group: &GroupName) -> Result<Subscriptions, GroupOutcome> {
    if table.offsets(group).is_none() {
        return Err(GroupOutcome::UnknownGroup);
    }
    let members = table.members_seen(group);
    let mut consumed = BTreeSet::new();
    if let Some(classic) = table.classic(group) {
        if !classic.is_of_consumers() && !classic.members.is_empty() {
            return Err(GroupOutcome::NotEmpty { members: classic.members.len() });
        }
        consumed.extend(classic.subscribed());
    }
    let consumer_group = table
        .consumer_group(group)
        .into_iter()
        .flat_map(|consumer_group| consumer_group.members().values());
    consumed.extend(consumer_group.flat_map(|member| member.profile.topics.iter().cloned()));
    Ok(Subscriptions { members, consumed })
}
