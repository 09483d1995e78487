//! Consumer groups: committed offsets and membership. Each group belongs to one coordinator, a Raft
//! group. This node serves a request if it has a replica of the coordinator, and otherwise
//! redirects to its leader.
//!
//! This file commits and fetches offsets, and describes and deletes groups.
//!
//! - `members`, `classic` and `kafka` handle membership: by the native protocol, Kafka's classic
//!   protocol and KIP-848.
//! - `list` lists groups, `lag` computes their lag, and `deletion` deletes individual offsets.
//! - `coordinator` finds a group's coordinator and converts its errors.
//! - `positions` checks a commit against its partitions.

mod classic;
pub(crate) mod coordinator;
mod deletion;
mod kafka;
mod lag;
mod list;
mod members;
mod positions;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use node_core::groups::classic::ClassicGroup;
use node_core::groups::{
    CommitOffsets, Committer, ConsumerGroup, GroupOffset, GroupOutcome, GroupTable, KafkaFields,
    OffsetCommit,
};
use node_core::ids::{GroupId, GroupName, NodeLabel, TopicName};
use node_core::metadata::MetadataState;
use node_core::time::EntryTime;
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;

pub use self::classic::{
    ClassicCommit, ClassicGroupError, LeaderClassicGroup, classic_heartbeat, commit_classic,
    describe_local, join, leave_classic, list_local, new_member_id, sync,
};
use self::coordinator::{coordinator_of, group_error, of_outcome, read_coordinator};
pub use self::deletion::{DeleteOffsetsRequest, delete_offsets};
pub use self::kafka::{
    KafkaHeartbeatRequest, KafkaHeartbeatResponse, LeaderConsumerGroup, check_member,
    describe_consumer_group, handle_kafka_heartbeat,
};
pub use self::lag::Lag;
pub use self::list::{GroupNames, GroupsPage, list};
pub use self::members::{
    Assignment, Leave, MemberHeartbeat, MemberHeartbeatResult, heartbeat, leave,
};
pub(crate) use self::positions::Positions;
use super::error::ApiError;
use super::{ApiResult, RequestContext, deadline, names, route};
use crate::access::{self, Operation};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// A request to commit offsets atomically.
#[derive(Debug)]
pub struct Commit {
    pub group: GroupName,
    /// Built by [`offset_commit`]; their number must pass [`check_count`].
    pub offsets: Vec<OffsetCommit>,
    /// The committing member. `None` if the committer is not a member of the group.
    pub committer: Option<Committer>,
    /// Allows offsets lower than the committed ones.
    pub reset: bool,
    /// The timeout, capped at [`limits::APPEND_WITHIN_MAX`].
    pub within: Duration,
}

/// A request for committed offsets.
#[derive(Debug)]
pub struct FetchOffsets {
    pub group: GroupName,
    /// Partition numbers by topic; `None` means all. A repeated partition is returned once.
    pub partitions: Option<Vec<(TopicName, Vec<u32>)>>,
}

/// A group's committed offset of one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Committed {
    pub topic: TopicName,
    pub partition: u32,
    pub at: GroupOffset,
}

/// A request to describe a group.
#[derive(Debug)]
pub struct Describe {
    pub group: GroupName,
    /// Whether to compute the lag, which costs a request to the leader of each partition.
    pub with_lag: bool,
}

/// A group's coordinator, offsets, members and lag.
#[derive(Debug)]
pub struct Description {
    pub group: GroupName,
    pub coordinator: GroupId,
    /// The node that leads the coordinator.
    pub leader: Option<NodeLabel>,
    pub offsets: Vec<Committed>,
    /// The members, if the coordinator assigns their partitions (native protocol or KIP-848).
    pub consumer_group: Option<ConsumerGroup>,
    /// The members, if the group uses Kafka's classic protocol.
    pub classic: Option<ClassicGroup>,
    /// Empty unless `with_lag` was set.
    pub lags: Vec<Lag>,
}

/// Rejects a commit with too many offsets. Call it before converting them.
pub fn check_count(count: usize) -> Result<(), ApiError> {
    if count > limits::GROUP_OFFSETS_PER_COMMIT_MAX {
        return Err(ApiError::invalid(format!(
            "offsets: a commit has at most {}, this one has {count}; commit them in parts",
            limits::GROUP_OFFSETS_PER_COMMIT_MAX
        )));
    }
    Ok(())
}

/// Validates one offset of a commit.
pub fn offset_commit(
    topic: &str,
    partition: u32,
    offset: u64,
    metadata: Option<String>,
) -> Result<OffsetCommit, ApiError> {
    let bytes = metadata.as_ref().map_or(0, String::len);
    if bytes > limits::GROUP_OFFSET_METADATA_BYTES_MAX {
        return Err(ApiError::invalid(format!(
            "metadata: an offset's has at most {} bytes, this one has {bytes}",
            limits::GROUP_OFFSET_METADATA_BYTES_MAX
        )));
    }
    Ok(OffsetCommit {
        topic: names::topic(topic)?,
        partition,
        offset,
        metadata,
        kafka: KafkaFields::default(),
    })
}

/// Commits all offsets or none.
pub async fn commit(ctx: &RequestContext, request: ApiResult<Commit>) -> Result<(), ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let request = request?;
    ctx.allow_reading(&request.group, request.offsets.iter().map(|offset| &offset.topic))?;
    if !request.reset || request.committer.is_some() {
        return commit_in(cluster_node, request).await;
    }
    let name = request.group.clone();
    ctx.run_audited(
        Operation::Read,
        access::group(&name),
        "reset offsets",
        commit_in(cluster_node, request).boxed(),
    )
    .await
}

pub(crate) async fn positions(
    cluster_node: &ClusterNode,
    request: Commit,
    deadline: Instant,
) -> ApiResult<Positions> {
    let Commit { group, offsets, committer, reset, .. } = request;
    let time = EntryTime::from_ms(cluster_node.clock().now_ms());
    let commit = CommitOffsets { group, offsets, committer, reset, time };
    commit.check().map_err(|error| ApiError::invalid(format!("offsets: {error}")))?;

    // Offsets of a topic that does not exist would be acknowledged, and soon garbage-collected.
    let partitions = commit.offsets.iter().map(|offset| (&offset.topic, offset.partition));
    let metadata = route::partitions_exist(cluster_node, partitions, deadline).await?;
    Positions::new(&metadata, commit)
}

async fn commit_in(cluster_node: Arc<ClusterNode>, request: Commit) -> Result<(), ApiError> {
    let (group, deadline) = (request.group.clone(), deadline(Instant::now(), request.within));
    let positions = positions(&cluster_node, request, deadline).await?;
    positions.check_ends(&cluster_node, false, deadline).boxed().await?;
    let outcome =
        cluster_node.coordinators().commit_offsets(positions.commit, deadline).boxed().await;
    match outcome.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))? {
        GroupOutcome::Committed => {
            cluster_node.metrics().group_offset_commits.inc();
            Ok(())
        }
        other => Err(of_outcome(&group, &other)),
    }
}

/// Returns a group's committed offsets. The result is empty if the group does not exist.
pub async fn fetch_offsets(
    ctx: &RequestContext,
    request: ApiResult<FetchOffsets>,
) -> Result<Vec<Committed>, ApiError> {
    let (offsets, unstable) = fetch_stable_offsets(ctx, request, true).await?;
    if unstable.is_empty() {
        return Ok(offsets);
    }
    let message = "an open transaction has offsets of this group; see `quipu transaction ls`";
    Err(ApiError::new(ErrorCode::TimedOut, message))
}

/// Waits for offsets in transactions that are decided, and in others if it `awaits_undecided`. Also
/// returns the partitions still pending.
pub async fn fetch_stable_offsets(
    ctx: &RequestContext,
    request: ApiResult<FetchOffsets>,
    awaits_undecided: bool,
) -> ApiResult<(Vec<Committed>, BTreeSet<(TopicName, u32)>)> {
    let fetched = async {
        let cluster_node = ctx.cluster_node()?;
        let FetchOffsets { group, partitions } = request?;
        ctx.allow(Operation::Describe, access::group(&group))?;
        let coordinator = coordinator_of(&cluster_node, &group)?;
        let named = partitions.iter().flatten();
        let named = BTreeSet::from_iter(
            named.flat_map(|(topic, numbers)| numbers.iter().map(move |number| (topic, *number))),
        );
        let is_wanted =
            |key: &(TopicName, u32)| partitions.is_none() || named.contains(&(&key.0, key.1));
        let deadline = Instant::now() + limits::CALL_WITHIN;
        // The caller may know a new topic of an old name, which this node has yet to see.
        let metadata = route::fresh_metadata(&cluster_node, deadline).await?;
        loop {
            let recreated_topics = cluster_node.coordinators().recreated_topics(coordinator);
            let read =
                |table: &GroupTable| offsets_of(table, &metadata, &group, partitions.as_deref());
            let read = cluster_node.coordinators().read_stable_offsets(
                (coordinator, &group),
                &is_wanted,
                (awaits_undecided, deadline),
                read,
            );
            let (offsets, mut unstable) = read
                .boxed()
                .await
                .map_err(|failure| group_error(&cluster_node, &group, failure, deadline))?;
            // Old offsets may have been deleted just before the read, or just after it.
            if cluster_node.coordinators().recreated_topics(coordinator) != recreated_topics {
                continue;
            }
            let mut offsets = offsets.unwrap_or_default();
            let is_visible = ctx.visibility_filter()?;
            offsets.retain(|offset| {
                metadata.any_topic(&offset.topic).is_some()
                    && !recreated_topics.contains(&offset.topic)
                    && is_visible(access::topic(&offset.topic))
            });
            unstable.retain(|(topic, _)| is_visible(access::topic(topic)));
            return Ok((offsets, unstable));
        }
    };
    ctx.unless_stopped(fetched).await
}

pub async fn describe(
    ctx: &RequestContext,
    request: ApiResult<Describe>,
) -> Result<Description, ApiError> {
    let described = async {
        let cluster_node = ctx.cluster_node()?;
        let Describe { group, with_lag } = request?;
        ctx.allow(Operation::Describe, access::group(&group))?;
        let metadata = cluster_node.metadata();
        let (offsets, consumer_group, classic, states) =
            read_coordinator(&cluster_node, &group, |table| {
                let states = with_lag.then(|| lag::states(table, &metadata, &group));
                let classic = table.classic(&group).cloned();
                (
                    offsets_of(table, &metadata, &group, None),
                    table.consumer_group(&group).cloned(),
                    classic,
                    states,
                )
            })
            .await?;
        let mut offsets = offsets.ok_or_else(|| ApiError::unknown_group(group.as_str()))?;
        let coordinator = coordinator_of(&cluster_node, &group)?;
        let leader = cluster_node.leader_of(coordinator);
        let leader = leader.and_then(|(replica, _)| cluster_node.label_of(replica.node));
        let mut lags = match states {
            Some(states) => lag::lags(&cluster_node, states).boxed().await,
            None => Vec::new(),
        };
        let is_visible = ctx.visibility_filter()?;
        let recreated_topics = cluster_node.coordinators().recreated_topics(coordinator);
        let is_shown = |topic: &TopicName| {
            is_visible(access::topic(topic)) && !recreated_topics.contains(topic)
        };
        offsets.retain(|offset| is_shown(&offset.topic));
        lags.retain(|lag| is_shown(&lag.topic));
        let consumer_group = consumer_group
            .filter(|group| topics_of(group).all(|topic| is_visible(access::topic(topic))));
        let classic = classic.filter(|group| {
            group.subscribed().iter().all(|topic| is_visible(access::topic(topic)))
        });
        Ok(Description { group, coordinator, leader, offsets, consumer_group, classic, lags })
    };
    ctx.unless_stopped(described).await
}

/// Deletes a group from its coordinator.
pub async fn delete(ctx: &RequestContext, request: ApiResult<GroupName>) -> Result<(), ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let request = request?;
    let name = request.clone();
    let what = "delete";
    ctx.run_audited(
        Operation::Delete,
        access::group(&name),
        what,
        delete_in(cluster_node, request).boxed(),
    )
    .await
}

async fn delete_in(cluster_node: Arc<ClusterNode>, group: GroupName) -> Result<(), ApiError> {
    let deadline = Instant::now() + limits::CALL_WITHIN;
    let outcome = cluster_node.coordinators().delete_group(group.clone(), deadline).boxed().await;
    match outcome.map_err(|failure| group_error(&cluster_node, &group, failure, deadline))? {
        GroupOutcome::Deleted => Ok(()),
        other => Err(of_outcome(&group, &other)),
    }
}

/// Returns the topics that the members subscribe to. The members are shown only to a caller that
/// may see all of these, because a member's pattern may match hidden topics.
fn topics_of(consumer_group: &ConsumerGroup) -> impl Iterator<Item = &TopicName> {
    consumer_group.members().values().flat_map(|member| &member.profile.topics)
}

/// Returns a group's offsets of the `wanted` partitions, or of all, except those of an earlier
/// topic of the same name. `None` if all are wanted and the group does not exist.
fn offsets_of(
    table: &GroupTable,
    metadata: &MetadataState,
    group: &GroupName,
    wanted: Option<&[(TopicName, Vec<u32>)]>,
) -> Option<Vec<Committed>> {
    let committed = |topic: &TopicName, partition, at: &GroupOffset| {
        let is_current = !table.has_other_incarnation(metadata, topic);
        is_current.then(|| Committed { topic: topic.clone(), partition, at: at.clone() })
    };
    let Some(wanted) = wanted else {
        let all = table.offsets(group)?.iter();
        return Some(
            all.filter_map(|((topic, number), at)| committed(topic, *number, at)).collect(),
        );
    };
    let mut found = Vec::new();
    let mut answered = BTreeSet::new();
    for (topic, numbers) in wanted {
        for number in numbers {
            let at = table.offset(group, topic, *number);
            let at = at.filter(|_| answered.insert((topic, *number)));
            found.extend(at.and_then(|at| committed(topic, *number, at)));
        }
    }
    Some(found)
}

#[cfg(test)]
mod tests {
    use quipu_proto::v1::ErrorCode;

    use super::*;

    #[test]
    fn a_commit_is_held_to_its_limits() {
        assert_eq!(check_count(limits::GROUP_OFFSETS_PER_COMMIT_MAX), Ok(()));
        let many = check_count(limits::GROUP_OFFSETS_PER_COMMIT_MAX + 1);
        assert_eq!(many.expect_err("too many").code, ErrorCode::InvalidArgument);
        let text = |bytes| offset_commit("t", 0, 0, Some("x".repeat(bytes)));
        assert!(text(limits::GROUP_OFFSET_METADATA_BYTES_MAX).is_ok());
        let long = text(limits::GROUP_OFFSET_METADATA_BYTES_MAX + 1);
        assert_eq!(long.expect_err("too long").code, ErrorCode::InvalidArgument);
    }
}
