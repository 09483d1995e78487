//! What tools ask of groups: DescribeGroups, ListGroups, DeleteGroups and OffsetDelete.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::delete_groups_response::DeletableGroupResult;
use kafka_protocol::messages::describe_groups_response::{DescribedGroup, DescribedGroupMember};
use kafka_protocol::messages::list_groups_response::ListedGroup;
use kafka_protocol::messages::offset_delete_response::{
    OffsetDeleteResponsePartition, OffsetDeleteResponseTopic,
};
use kafka_protocol::messages::{
    DeleteGroupsRequest, DeleteGroupsResponse, DescribeGroupsRequest, DescribeGroupsResponse,
    GroupId, ListGroupsRequest, ListGroupsResponse, OffsetDeleteRequest, OffsetDeleteResponse,
    TopicName,
};
use kafka_protocol::protocol::StrBytes;
use node_core::groups::classic::ClassicGroup;
use node_core::groups::classic::meetings::MeetingState;
use quipu_proto::v1::ErrorCode;
use tokio::time::Instant;

use super::errors;
use super::members::text;
use crate::limits;
use crate::member::LedGroup;
use crate::service::access::{self, Operation};
use crate::service::groups::{self, ClassicRefusal, Forget};
use crate::service::names::PartitionName;
use crate::service::{Door, names, route};

/// The kind of all groups but those of Kafka Connect and the like.
const CONSUMERS: &str = "consumer";

pub(super) async fn describe(
    door: &Door,
    request: DescribeGroupsRequest,
) -> DescribeGroupsResponse {
    let mut described = Vec::with_capacity(request.groups.len());
    for group in request.groups {
        let answer = DescribedGroup::default()
            .with_group_id(group.clone())
            .with_authorized_operations(i32::MIN);
        described.push(match groups::describe_led(door, names::group(&group)).await {
            Ok(led) => described_group(answer, led),
            // As Kafka calls a group that there is not.
            Err(refusal) if refusal.code == ErrorCode::UnknownGroup => {
                answer.with_group_state(StrBytes::from_static_str("Dead"))
            }
            Err(refusal) => {
                answer.with_error_code(errors::of_group(&ClassicRefusal::Call(refusal)).code())
            }
        });
    }
    DescribeGroupsResponse::default().with_groups(described)
}

fn described_group(answer: DescribedGroup, led: LedGroup) -> DescribedGroup {
    let answer = answer.with_group_state(state(led.state));
    let Some(group) = led.classic else {
        return answer.with_protocol_type(StrBytes::from_static_str(CONSUMERS));
    };
    let ClassicGroup { protocol_type, protocol, members, .. } = group;
    // While members meet nobody knows by which protocol they will share.
    let is_stable = led.state == MeetingState::Stable;
    let members = members.into_iter().map(|member| {
        let metadata = if is_stable { member.metadata(&protocol) } else { Bytes::new() };
        DescribedGroupMember::default()
            .with_member_id(text(&member.id))
            .with_group_instance_id(member.instance.as_ref().map(text))
            .with_client_id(member.client.into())
            .with_client_host(member.host.into())
            .with_member_metadata(metadata)
            .with_member_assignment(if is_stable { member.assignment } else { Bytes::new() })
    });
    let members = members.collect();
    let protocol = if is_stable { protocol.into() } else { StrBytes::default() };
    answer
        .with_members(members)
        .with_protocol_type(protocol_type.into())
        .with_protocol_data(protocol)
}

fn state(state: MeetingState) -> StrBytes {
    StrBytes::from_static_str(match state {
        MeetingState::Empty => "Empty",
        MeetingState::PreparingRebalance => "PreparingRebalance",
        MeetingState::CompletingRebalance => "CompletingRebalance",
        MeetingState::Stable => "Stable",
    })
}

/// The groups that this node leads; tools ask all nodes.
pub(super) fn list(door: &Door, request: &ListGroupsRequest) -> ListGroupsResponse {
    let led = match groups::list_led(door) {
        Ok(led) => led,
        Err(refusal) => {
            let error = errors::of_group(&ClassicRefusal::Call(refusal));
            return ListGroupsResponse::default().with_error_code(error.code());
        }
    };
    let wanted = |filter: &[StrBytes], text: &str| {
        filter.is_empty() || filter.iter().any(|it| it.eq_ignore_ascii_case(text))
    };
    let groups = led.into_iter().map(|led| {
        let kind = led.classic.map_or_else(|| CONSUMERS.to_owned(), |it| it.protocol_type);
        ListedGroup::default()
            .with_group_id(GroupId(text(&led.name)))
            .with_protocol_type(kind.into())
            .with_group_state(match led.has_roster && led.state != MeetingState::Stable {
                true => StrBytes::from_static_str("Reconciling"),
                false => state(led.state),
            })
            .with_group_type(StrBytes::from_static_str(match led.has_roster {
                true => "consumer",
                false => "classic",
            }))
    });
    let groups = groups.filter(|group| {
        wanted(&request.states_filter, &group.group_state)
            && wanted(&request.types_filter, &group.group_type)
    });
    ListGroupsResponse::default().with_groups(groups.collect())
}

pub(super) async fn delete(door: &Door, request: DeleteGroupsRequest) -> DeleteGroupsResponse {
    let mut results = Vec::with_capacity(request.groups_names.len());
    for group in request.groups_names {
        let code = match groups::delete(door, names::group(&group)).await {
            Ok(()) => 0,
            Err(refusal) => errors::of_group(&ClassicRefusal::Call(refusal)).code(),
        };
        results.push(DeletableGroupResult::default().with_group_id(group).with_error_code(code));
    }
    DeleteGroupsResponse::default().with_results(results)
}

/// Offsets of topics that somebody consumes stay: the next commit would bring them back.
pub(super) async fn delete_offsets(
    door: &Door,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let mut known = Vec::new();
    let deadline = Instant::now() + limits::CALL_WITHIN;
    for topic in &request.topics {
        for partition in &topic.partitions {
            known.push(partition_of(door, &topic.name, partition.partition_index, deadline).await);
        }
    }
    let partitions = known.iter().filter_map(|it| it.as_ref().ok().cloned()).collect();
    let asked = names::group(&request.group_id).map(|group| Forget { group, partitions });
    let consumed = match groups::forget(door, asked).await {
        Ok(consumed) => consumed,
        Err(refusal) => {
            let error = errors::of_group(&ClassicRefusal::Call(refusal));
            return OffsetDeleteResponse::default().with_error_code(error.code());
        }
    };
    let mut codes = known.into_iter().map(|it| match it {
        Err(error) => error.code(),
        Ok(it) if consumed.contains(&it.topic) => ResponseError::GroupSubscribedToTopic.code(),
        Ok(_) => 0,
    });
    let topics = request.topics.into_iter().map(|topic| {
        let partitions = topic.partitions.iter().zip(&mut codes).map(|(partition, code)| {
            OffsetDeleteResponsePartition::default()
                .with_partition_index(partition.partition_index)
                .with_error_code(code)
        });
        let partitions = partitions.collect();
        OffsetDeleteResponseTopic::default().with_name(topic.name).with_partitions(partitions)
    });
    OffsetDeleteResponse::default().with_topics(topics.collect())
}

async fn partition_of(
    door: &Door,
    topic: &TopicName,
    number: i32,
    deadline: Instant,
) -> Result<PartitionName, ResponseError> {
    let unknown = |_| ResponseError::UnknownTopicOrPartition;
    let name = names::partition(topic, u32::try_from(number).map_err(unknown)?);
    let name = name.map_err(|_| ResponseError::UnknownTopicOrPartition)?;
    let member = door.member().map_err(|_| ResponseError::NotCoordinator)?;
    door.allow(Operation::Read, access::topic(&name.topic))
        .map_err(|it| errors::of_group(&it.into()))?;
    let partition = [(&name.topic, name.number)];
    let found = route::partitions_exist(&member, partition.into_iter(), deadline).await;
    found.map_err(|refusal| errors::of_group(&ClassicRefusal::Call(refusal)))?;
    Ok(name)
}
