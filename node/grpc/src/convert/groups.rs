//! Converts the messages about consumer groups to the types of `node_service::groups` and back.

use std::time::Duration;

use node_core::groups::classic::ClassicGroup;
use node_core::groups::{Committer, ConsumerGroup, MemberProfile, TopicPartitions};
use node_core::ids::{Generation, GroupId, InstanceId, InvalidNameError, MemberId};
use quipu_proto::v1;

use super::{generation_out, ms_rounded_up, within};
use node_runtime::limits;
use node_service::error::ApiError;
use node_service::groups::{
    Assignment, Commit, Committed, Describe, Description, FetchOffsets, GroupNames, GroupsPage,
    Lag, Leave, MemberHeartbeat, MemberHeartbeatResult, check_count, offset_commit,
};
use node_service::{ApiResult, names};

/// The generation that a member sends to leave.
const LEAVES: i64 = -1;
/// The generation that a member with an instance id sends to leave temporarily.
const LEAVES_FOR_A_MOMENT: i64 = -2;

/// A heartbeat request, which is either a real heartbeat or a leave.
pub(crate) enum Heartbeat {
    MemberHeartbeat(ApiResult<MemberHeartbeat>),
    Leave {
        leave: ApiResult<Leave>,
        /// Echoed in the response.
        generation: i64,
    },
}

pub(crate) fn heartbeat(request: v1::GroupHeartbeatRequest) -> Heartbeat {
    match request.generation {
        generation @ (LEAVES | LEAVES_FOR_A_MOMENT) => {
            Heartbeat::Leave { leave: leave(&request), generation }
        }
        _ => Heartbeat::MemberHeartbeat(member_heartbeat(request)),
    }
}

fn leave(request: &v1::GroupHeartbeatRequest) -> ApiResult<Leave> {
    let group = names::group(&request.group)?;
    let member = member_id(&request.member_id)?;
    let stays = request.generation == LEAVES_FOR_A_MOMENT;
    if stays && request.instance_id.is_empty() {
        let message = "generation: only a member with an instance_id leaves for a moment (-2)";
        return Err(ApiError::invalid(message));
    }
    Ok(Leave { group, member, stays })
}

fn member_heartbeat(request: v1::GroupHeartbeatRequest) -> ApiResult<MemberHeartbeat> {
    let instance = (!request.instance_id.is_empty())
        .then(|| InstanceId::new(request.instance_id).map_err(invalid("instance_id")));
    let or = |ms: u32, otherwise| if ms == 0 { otherwise } else { ms };
    let topics = request.topics.iter().map(|topic| names::topic(topic));
    let mut owned = TopicPartitions::new();
    for part in &request.owned {
        let topic = names::topic(&part.topic)?;
        owned.entry(topic).or_default().extend(&part.partitions);
    }
    owned.retain(|_, partitions| !partitions.is_empty());
    Ok(MemberHeartbeat {
        group: names::group(&request.group)?,
        member: member_id(&request.member_id)?,
        generation: generation(request.generation)?,
        profile: MemberProfile {
            instance: instance.transpose()?,
            client: request.client,
            session_ms: or(request.session_timeout_ms, limits::GROUP_SESSION_DEFAULT_MS),
            rebalance_ms: or(request.rebalance_timeout_ms, limits::GROUP_REBALANCE_DEFAULT_MS),
            topics: topics.collect::<Result<_, _>>()?,
        },
        owned,
        wait: Duration::from_millis(request.max_wait_ms.into()),
    })
}

pub(crate) fn heartbeat_response(result: MemberHeartbeatResult) -> v1::GroupHeartbeatResponse {
    let MemberHeartbeatResult { assignment, has_changed, pause } = result;
    v1::GroupHeartbeatResponse {
        generation: generation_out(assignment.generation),
        heartbeat_interval_ms: ms_rounded_up(pause),
        assignment: has_changed.then(|| assigned_out(&assignment)),
    }
}

pub(crate) fn commit(request: v1::CommitOffsetsRequest) -> ApiResult<Commit> {
    check_count(request.offsets.len())?;
    let group = names::group(&request.group)?;
    let committer = committer(&request.member_id, request.generation)?;
    let offsets = request.offsets.into_iter().map(|wanted| {
        let v1::GroupOffset { topic, partition, offset, metadata, .. } = wanted;
        offset_commit(&topic, partition, offset, metadata)
    });
    Ok(Commit {
        group,
        offsets: offsets.collect::<Result<_, _>>()?,
        committer,
        reset: request.reset,
        within: within(request.timeout_ms, limits::CALL_WITHIN),
    })
}

/// Parses the committer. An empty member id means that it is not a member of the group.
fn committer(id: &str, last: i64) -> Result<Option<Committer>, ApiError> {
    if id.is_empty() {
        return Ok(None);
    }
    Ok(Some(Committer { member: member_id(id)?, generation: generation(last)? }))
}

fn member_id(id: &str) -> Result<MemberId, ApiError> {
    MemberId::new(id).map_err(invalid("member_id"))
}

fn invalid(field: &'static str) -> impl Fn(InvalidNameError) -> ApiError {
    move |error| ApiError::invalid(format!("{field}: {error}"))
}

fn generation(number: i64) -> Result<Generation, ApiError> {
    u64::try_from(number).map(Generation).map_err(|_| {
        ApiError::invalid(format!(
            "generation: {number} is neither -2, -1, 0 nor one that was told"
        ))
    })
}

pub(crate) fn fetch_offsets(request: &v1::FetchOffsetsRequest) -> ApiResult<FetchOffsets> {
    let count = request.partitions.len();
    if count > limits::GROUP_PARTITIONS_PER_FETCH_MAX {
        return Err(ApiError::invalid(format!(
            "partitions: at most {} at a time, not {count}; leave them out to get all",
            limits::GROUP_PARTITIONS_PER_FETCH_MAX
        )));
    }
    let group = names::group(&request.group)?;
    let partitions = request.partitions.iter();
    let partitions =
        partitions.map(|wanted| Ok((names::topic(&wanted.topic)?, vec![wanted.partition])));
    let partitions = partitions.collect::<ApiResult<Vec<_>>>()?;
    Ok(FetchOffsets { group, partitions: (count > 0).then_some(partitions) })
}

/// A negative offset that a Kafka client committed counts as none.
pub(crate) fn offsets(offsets: Vec<Committed>) -> Vec<v1::GroupOffset> {
    let offsets = offsets.into_iter().filter(|committed| committed.at.position().is_some());
    let offsets = offsets.map(|Committed { topic, partition, at }| v1::GroupOffset {
        topic: topic.to_string(),
        partition,
        offset: at.offset,
        metadata: at.metadata,
        committed_at_ms: at.committed_at.ms(),
    });
    offsets.collect()
}

pub(crate) fn groups_page(request: &v1::ListGroupsRequest) -> ApiResult<GroupsPage> {
    let after = (!request.after.is_empty()).then(|| names::group(&request.after)).transpose();
    let topic = (!request.topic.is_empty()).then(|| names::topic(&request.topic)).transpose();
    Ok(GroupsPage {
        coordinators: request.coordinators.iter().copied().map(GroupId).collect(),
        after: after?,
        limit: request.limit,
        topic: topic?,
    })
}

pub(crate) fn listed(names: GroupNames) -> v1::ListGroupsResponse {
    let GroupNames { names, more, of_topic } = names;
    v1::ListGroupsResponse { groups: names, more, of_topic }
}

pub(crate) fn describe(request: &v1::DescribeGroupRequest) -> ApiResult<Describe> {
    Ok(Describe { group: names::group(&request.group)?, with_lag: request.with_lag })
}

pub(crate) fn described(description: Description) -> v1::DescribeGroupResponse {
    let consumer_group = description.consumer_group.as_ref();
    let classic = description.classic.as_ref();
    let own =
        || consumer_group.map_or(0, |consumer_group| generation_out(consumer_group.generation()));
    v1::DescribeGroupResponse {
        group: description.group.to_string(),
        coordinator: description.coordinator.0,
        leader_node: description.leader.map_or(0, |label| label.0),
        offsets: offsets(description.offsets),
        generation: classic.map_or_else(own, |classic| classic.generation.0.into()),
        members: consumer_group.map(members).or(classic.map(classic_members)).unwrap_or_default(),
        settled: consumer_group.is_none_or(ConsumerGroup::is_settled)
            && classic.is_none_or(|group| group.assigned),
        lags: description.lags.iter().map(lag).collect(),
    }
}

fn members(consumer_group: &ConsumerGroup) -> Vec<v1::GroupMember> {
    let members =
        consumer_group.members_with_partitions().map(|(member, partitions)| v1::GroupMember {
            member_id: member.id.to_string(),
            instance_id: member
                .profile
                .instance
                .as_ref()
                .map(ToString::to_string)
                .unwrap_or_default(),
            client: member.profile.client.clone(),
            generation: generation_out(member.generation),
            session_timeout_ms: member.profile.session_ms,
            rebalance_timeout_ms: member.profile.rebalance_ms,
            joined_at_ms: member.joined_at.ms(),
            away: member.away,
            topics: member.profile.topics.iter().map(ToString::to_string).collect(),
            assigned: topics_out(&partitions.assigned),
            giving_up: topics_out(&partitions.giving_up),
            waiting_for: topics_out(&partitions.waiting_for),
        });
    members.collect()
}

/// Describes the members of a classic group, as far as the fields apply. Join times are not stored.
fn classic_members(classic: &ClassicGroup) -> Vec<v1::GroupMember> {
    let members = classic.members.iter().map(|member| {
        let topics = classic.subscribed_by(member);
        v1::GroupMember {
            member_id: member.id.to_string(),
            instance_id: member.instance.as_ref().map(ToString::to_string).unwrap_or_default(),
            client: member.client.clone(),
            generation: classic.generation.0.into(),
            session_timeout_ms: member.session_ms,
            rebalance_timeout_ms: member.rebalance_ms,
            topics: topics.iter().map(ToString::to_string).collect(),
            assigned: topics_out(&classic.assigned(member)),
            ..v1::GroupMember::default()
        }
    });
    members.collect()
}

fn lag(lag: &Lag) -> v1::PartitionLag {
    let ms = |waiting: Duration| u64::try_from(waiting.as_millis()).unwrap_or(u64::MAX);
    v1::PartitionLag {
        topic: lag.topic.to_string(),
        partition: lag.partition,
        group_offset: lag.offset,
        log_start_offset: lag.measured.map(|measured| measured.log_start),
        high_watermark: lag.measured.map(|measured| measured.high_watermark),
        lag: lag.records(),
        lag_ms: lag.measured.map(|measured| ms(measured.waiting)),
        member_id: lag.owner.as_ref().map(ToString::to_string).unwrap_or_default(),
    }
}

fn assigned_out(assignment: &Assignment) -> v1::GroupAssignment {
    let mut partitions = topics_out(&assignment.assigned);
    for part in &mut partitions {
        if let Some(id) = assignment.topic_ids.get(part.topic.as_str()) {
            part.topic_id = bytes::Bytes::copy_from_slice(id.0.as_bytes());
        }
    }
    v1::GroupAssignment { partitions }
}

fn topics_out(partitions: &TopicPartitions) -> Vec<v1::TopicPartitions> {
    let out = partitions.iter().map(|(topic, numbers)| v1::TopicPartitions {
        topic: topic.to_string(),
        partitions: numbers.iter().copied().collect(),
        topic_id: bytes::Bytes::new(),
    });
    out.collect()
}
