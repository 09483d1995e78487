//! Lists group names in pages, from all coordinators, including those on other nodes.

use std::collections::BTreeSet;

use futures::FutureExt as _;
use node_core::groups::GroupTable;
use node_core::ids::{GroupId, GroupName};
use tokio::time::Instant;

use super::coordinator::coordinator_error;
use crate::access::{self, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext, route};
pub use node_raft::peer::{GroupNames, GroupsPage};
use node_replica::cluster_node::{ClusterNode, CoordinatorError};
use node_runtime::limits;

/// Returns a page of at most [`limits::GROUPS_LISTED_MAX`] names. A limit of 0 means this maximum.
pub async fn list(
    ctx: &RequestContext,
    request: ApiResult<GroupsPage>,
) -> Result<GroupNames, ApiError> {
    let listed = async {
        let cluster_node = ctx.cluster_node()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let count = cluster_node.metadata().coordinator_count();
        if count == 0 {
            return Err(ApiError::not_leader("the coordinators", None));
        }
        let page = request?;
        if let Some(topic) = &page.topic {
            ctx.allow(Operation::Describe, access::topic(topic))?;
        }
        let limit = limit_of(&page);
        let mut names: BTreeSet<String> = BTreeSet::new();
        let mut more = false;
        let mut of_topic = page.topic.is_some();
        for coordinator in coordinators(&page.coordinators, count) {
            let found = visible_names(ctx, &cluster_node, &page, coordinator, deadline).await?;
            more |= found.more;
            of_topic &= found.of_topic;
            names.extend(found.names);
        }
        let mut names: Vec<String> = names.into_iter().collect();
        more |= names.len() > limit;
        names.truncate(limit);
        Ok(GroupNames { names, more, of_topic })
    };
    ctx.unless_stopped(listed).await
}

fn limit_of(page: &GroupsPage) -> usize {
    match usize::try_from(page.limit).unwrap_or(usize::MAX) {
        0 => limits::GROUPS_LISTED_MAX,
        limit => limit.min(limits::GROUPS_LISTED_MAX),
    }
}

/// Returns the coordinators in `named`, or all if it is empty.
fn coordinators(named: &[GroupId], count: u32) -> impl Iterator<Item = GroupId> {
    let first = GroupId::COORDINATOR_FIRST.0;
    let all = (first..first.saturating_add(count)).map(GroupId);
    all.filter(|id| named.is_empty() || named.contains(id))
}

/// Fills a page with one coordinator's groups, reading past those that the caller may not see.
async fn visible_names(
    ctx: &RequestContext,
    cluster_node: &ClusterNode,
    page: &GroupsPage,
    coordinator: GroupId,
    deadline: Instant,
) -> Result<GroupNames, ApiError> {
    let mut next = page.clone();
    let mut names = Vec::new();
    let is_visible = ctx.visibility_filter()?;
    loop {
        let mut found = names_of(ctx, cluster_node, &next, coordinator, deadline).await?;
        next.after = found.names.last().and_then(|name| name.parse().ok());
        next.limit = 0;
        found.names.retain(|name| name.parse().is_ok_and(|name| is_visible(access::group(&name))));
        names.append(&mut found.names);
        if !found.more || next.after.is_none() || names.len() >= limit_of(page) {
            return Ok(GroupNames { names, ..found });
        }
    }
}

/// Reads the group names of one coordinator from the local replica, or else from another node.
async fn names_of(
    ctx: &RequestContext,
    cluster_node: &ClusterNode,
    page: &GroupsPage,
    coordinator: GroupId,
    deadline: Instant,
) -> Result<GroupNames, ApiError> {
    let names = |table: &GroupTable| {
        let wanted = |group: &&GroupName| {
            page.topic.as_ref().is_none_or(|topic| table.reads_topic(group, topic))
        };
        let mut groups = table.group_names_after(page.after.as_ref()).filter(wanted);
        let names = groups.by_ref().take(limit_of(page)).map(ToString::to_string).collect();
        GroupNames { names, more: groups.next().is_some(), of_topic: page.topic.is_some() }
    };
    let failure =
        match cluster_node.coordinators().read_groups(coordinator, deadline, names).boxed().await {
            Ok(names) => return Ok(names),
            Err(failure) => failure,
        };
    // A request that names coordinators is never forwarded.
    let asks_only_this_node = !page.coordinators.is_empty();
    match failure {
        CoordinatorError::NotHere { .. } if !asks_only_this_node => {
            let page = GroupsPage { coordinators: vec![coordinator], ..page.clone() };
            names_elsewhere(ctx, cluster_node, page, coordinator, deadline).await
        }
        failure => Err(coordinator_error(cluster_node, coordinator, failure, deadline)),
    }
}

async fn names_elsewhere(
    ctx: &RequestContext,
    cluster_node: &ClusterNode,
    page: GroupsPage,
    coordinator: GroupId,
    deadline: Instant,
) -> Result<GroupNames, ApiError> {
    let metadata = cluster_node.metadata();
    let replicas = metadata.groups().get(&coordinator).map_or(&[][..], |group| &group.replicas);
    for replica in replicas {
        let left = deadline.saturating_duration_since(Instant::now());
        if left.is_zero() || !cluster_node.liveness().is_alive(replica.node) {
            continue;
        }
        let Some(link) = ctx.node_ctx.peers.get(replica.node) else { continue };
        match link.list_groups(page.clone(), left).await {
            Ok(names) => return Ok(names),
            Err(error) => tracing::debug!(%coordinator, %error, "its groups are asked elsewhere"),
        }
    }
    let what = format!("coordinator {coordinator}");
    Err(ApiError::not_leader(&what, route::leader_address(cluster_node, coordinator, None)))
}
