//! Finds and reads a group's coordinator, and converts its errors and outcomes to [`ApiError`]s.

use futures::FutureExt as _;
use node_core::groups::{GroupOutcome, GroupTable};
use node_core::ids::{GroupId, GroupName};
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;

use crate::error::ApiError;
use crate::route;
use node_raft::RaftGroupError;
use node_replica::cluster_node::{ClusterNode, CoordinatorError};
use node_runtime::limits;

/// Runs a read on the state of a group's coordinator, of which this node must have a replica.
pub(super) async fn read_coordinator<R>(
    cluster_node: &ClusterNode,
    group: &GroupName,
    read: impl FnOnce(&GroupTable) -> R + Send,
) -> Result<R, ApiError> {
    let coordinator = coordinator_of(cluster_node, group)?;
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let result = cluster_node.coordinators().read_groups(coordinator, deadline, read).boxed().await;
    result.map_err(|failure| coordinator_error(cluster_node, coordinator, failure, deadline))
}

pub(crate) fn coordinator_of(
    cluster_node: &ClusterNode,
    group: &GroupName,
) -> Result<GroupId, ApiError> {
    // There are no coordinators during bootstrap.
    cluster_node
        .coordinators()
        .coordinator_of(group)
        .ok_or_else(|| ApiError::not_leader("the coordinators", None))
}

pub(crate) fn group_error(
    cluster_node: &ClusterNode,
    group: &GroupName,
    failure: CoordinatorError,
    deadline: Instant,
) -> ApiError {
    match coordinator_of(cluster_node, group) {
        Ok(coordinator) => coordinator_error(cluster_node, coordinator, failure, deadline),
        Err(error) => error,
    }
}

pub(crate) fn coordinator_error(
    cluster_node: &ClusterNode,
    coordinator: GroupId,
    failure: CoordinatorError,
    deadline: Instant,
) -> ApiError {
    let what = format!("coordinator {coordinator}");
    match failure {
        CoordinatorError::NotHere { .. } => match cluster_node.registry().why_closed(coordinator) {
            Some(why) => route::not_open(cluster_node, &what, coordinator, &why),
            None => {
                ApiError::not_leader(&what, route::leader_address(cluster_node, coordinator, None))
            }
        },
        CoordinatorError::Level { needed } => ApiError::level_too_low(needed),
        CoordinatorError::TopicChanging => ApiError::overloaded(format!("{failure}; try again")),
        CoordinatorError::TopicsUnconfirmed => {
            let mut error = ApiError::outcome_unknown("the commit", false);
            error.message = format!("{failure}; commit again");
            error
        }
        CoordinatorError::Raft(RaftGroupError::NotLeader { leader }) => {
            ApiError::not_leader(&what, route::leader_address(cluster_node, coordinator, leader))
        }
        CoordinatorError::Raft(failure) => {
            ApiError::of_proposal(failure, &what, Instant::now() < deadline)
        }
    }
}

/// Converts the outcome of a command that the coordinator rejected.
pub(crate) fn of_outcome(group: &GroupName, outcome: &GroupOutcome) -> ApiError {
    match outcome {
        GroupOutcome::UnknownGroup => ApiError::unknown_group(group.as_str()),
        GroupOutcome::UnknownMember => {
            let message = format!(
                "group {group} has no such member: it left, was expired, or another process took \
                 its place; drop its partitions and join again under a new member id"
            );
            ApiError::new(ErrorCode::UnknownMember, message)
        }
        GroupOutcome::MemberFenced { current } => {
            let message = format!(
                "this member id is in group {group} with generation {current}, and was not in \
                 it with the one that was sent; drop its partitions and join under a new member id"
            );
            ApiError::member_fenced(message, *current)
        }
        GroupOutcome::InstanceFenced => {
            let message = format!(
                "another process has joined group {group} with this instance id; this one must \
                 stop, or have an id of its own"
            );
            ApiError::new(ErrorCode::GroupInstanceFenced, message)
        }
        GroupOutcome::NotOwner { topic, partition } => {
            let message = format!(
                "the member does not own {topic}/{partition} of group {group} any more, or got it \
                 anew since; its owner goes on from the group offset"
            );
            ApiError::new(ErrorCode::PartitionNotOwned, message)
        }
        GroupOutcome::NotEmpty { members } => {
            let message = format!(
                "group {group} has {members} members; stop them first, or commit as one of them"
            );
            ApiError::new(ErrorCode::GroupNotEmpty, message)
        }
        GroupOutcome::GroupFull { limit } => {
            let message = format!(
                "group {group} has {limit} members, and no group has more; use fewer consumers, \
                 or several groups"
            );
            ApiError::new(ErrorCode::GroupFull, message)
        }
        GroupOutcome::Regression { topic, partition, committed } => {
            let message = format!(
                "group {group} has committed offset {committed} of {topic}/{partition}; to go \
                 back on purpose reset it (`quipu group seek`)"
            );
            ApiError::regression(message, *committed)
        }
        GroupOutcome::TopicGone { topic } => ApiError::unknown_topic(topic.as_str()),
        GroupOutcome::TableFull { limit_bytes } => table_full(group, *limit_bytes >> 20),
        GroupOutcome::TransactionEnded | GroupOutcome::OffsetsPending => {
            ApiError::overloaded(format!("a transaction of group {group} is ending; try again"))
        }
        GroupOutcome::Transactions(_)
        | GroupOutcome::Committed
        | GroupOutcome::Deleted
        | GroupOutcome::OffsetsDeleted { .. }
        | GroupOutcome::MembersChanged
        | GroupOutcome::TopicForgotten { .. }
        | GroupOutcome::HeartbeatAccepted { .. }
        | GroupOutcome::Left
        | GroupOutcome::Expired { .. }
        | GroupOutcome::OffsetsExpired { .. }
        | GroupOutcome::Classic(_)
        | GroupOutcome::TopicsLearned { .. } => {
            ApiError::internal(&format!("the coordinator answered {outcome:?}"))
        }
    }
}

fn table_full(group: &GroupName, limit_mib: usize) -> ApiError {
    let message = format!(
        "the table of consumer groups that holds group {group} is full ({limit_mib} MiB); delete \
         unused groups with `quipu group rm`, or set offsets.retention.minutes"
    );
    ApiError::new(ErrorCode::GroupFull, message)
}
