//! The admin requests about groups: DescribeGroups, ListGroups, DeleteGroups and OffsetDelete.

use std::collections::BTreeSet;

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
};
use kafka_protocol::protocol::StrBytes;
use node_core::access::ResourceKind;
use node_core::groups::GroupType;
use node_core::groups::classic::ClassicGroup;
use node_core::groups::classic::join_rounds::JoinRoundState;
use quipu_proto::v1::ErrorCode;

use super::authorized;
use super::groups::{AnswerSize, code_of, distinct, readable_partitions};
use super::members::text;
use node_replica::member::LeaderClassicGroup;
use node_service::access::Resource;
use node_service::groups::{self, Forget};
use node_service::{RequestContext, names};

/// The protocol type of consumer groups, as opposed to Kafka Connect's and others.
const CONSUMERS: &str = "consumer";

pub(super) async fn describe(
    ctx: &RequestContext,
    request: DescribeGroupsRequest,
    version: i16,
) -> DescribeGroupsResponse {
    let (mut described, mut size) = (Vec::new(), AnswerSize::new(version));
    for group in distinct(request.groups) {
        let led = match size.check() {
            Ok(()) => match groups::describe_led(ctx, names::group(&group)).await {
                Ok(led) => Ok(Some(led)),
                Err(api_error) if api_error.code == ErrorCode::UnknownGroup => Ok(None),
                Err(api_error) => Err(code_of(api_error)),
            },
            Err(code) => Err(code),
        };
        let is_requested = request.include_authorized_operations && led.is_ok();
        let resource = Resource(ResourceKind::Group, group.as_str());
        let answer = DescribedGroup::default()
            .with_authorized_operations(authorized::operations(ctx, is_requested, resource))
            .with_group_id(group);
        let answer = match led {
            Ok(Some(led)) => described_group(answer, led),
            // Kafka's state for a group that does not exist.
            Ok(None) => answer.with_group_state(StrBytes::from_static_str("Dead")),
            Err(code) => answer.with_error_code(code),
        };
        size.add(&answer).await;
        described.push(answer);
    }
    DescribeGroupsResponse::default().with_groups(described)
}

fn described_group(answer: DescribedGroup, led: LeaderClassicGroup) -> DescribedGroup {
    let answer = answer.with_group_state(state(led.state)).with_protocol_type(protocol_type(&led));
    let Some(ClassicGroup { protocol, members, .. }) = led.classic else { return answer };
    // During a rebalance, the protocol and the assignments are not settled.
    let is_stable = led.state == JoinRoundState::Stable;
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
    answer.with_members(members).with_protocol_data(protocol)
}

/// Returns the group's protocol type. Clients call a group without one a simple consumer group.
fn protocol_type(led: &LeaderClassicGroup) -> StrBytes {
    match &led.classic {
        Some(classic) => text(&classic.protocol_type),
        None if led.group_type == GroupType::Simple => StrBytes::default(),
        None => StrBytes::from_static_str(CONSUMERS),
    }
}

fn state(state: JoinRoundState) -> StrBytes {
    StrBytes::from_static_str(match state {
        JoinRoundState::Empty => "Empty",
        JoinRoundState::PreparingRebalance => "PreparingRebalance",
        JoinRoundState::CompletingRebalance => "CompletingRebalance",
        JoinRoundState::Stable => "Stable",
    })
}

/// Lists the groups whose coordinators this node leads. Tools query all nodes.
pub(super) fn list(ctx: &RequestContext, request: &ListGroupsRequest) -> ListGroupsResponse {
    let led = match groups::list_led(ctx) {
        Ok(led) => led,
        Err(api_error) => return ListGroupsResponse::default().with_error_code(code_of(api_error)),
    };
    let [states, types] = [&request.states_filter, &request.types_filter].map(|filter| {
        filter.iter().map(|it| it.to_ascii_lowercase()).collect::<BTreeSet<String>>()
    });
    let wanted = |filter: &BTreeSet<String>, text: &str| {
        filter.is_empty() || filter.contains(&text.to_ascii_lowercase())
    };
    let groups = led.into_iter().map(|led| {
        let is_consumer = led.group_type == GroupType::Consumer;
        let group_type = if is_consumer { "consumer" } else { "classic" };
        ListedGroup::default()
            .with_group_id(GroupId(text(&led.name)))
            .with_protocol_type(protocol_type(&led))
            .with_group_state(match led.state {
                JoinRoundState::PreparingRebalance if is_consumer => {
                    StrBytes::from_static_str("Reconciling")
                }
                other => state(other),
            })
            .with_group_type(StrBytes::from_static_str(group_type))
    });
    let groups =
        groups.filter(|it| wanted(&states, &it.group_state) && wanted(&types, &it.group_type));
    ListGroupsResponse::default().with_groups(groups.collect())
}

pub(super) async fn delete(
    ctx: &RequestContext,
    request: DeleteGroupsRequest,
) -> DeleteGroupsResponse {
    let mut results = Vec::new();
    for group in distinct(request.groups_names) {
        let code = groups::delete(ctx, names::group(&group)).await.err().map_or(0, code_of);
        results.push(DeletableGroupResult::default().with_group_id(group).with_error_code(code));
    }
    DeleteGroupsResponse::default().with_results(results)
}

/// OffsetDelete. Offsets of subscribed topics are kept, since the next commit would restore them.
pub(super) async fn delete_offsets(
    ctx: &RequestContext,
    request: OffsetDeleteRequest,
) -> OffsetDeleteResponse {
    let named = request.topics.iter().map(|topic| {
        (&topic.name, topic.partitions.iter().map(|it| it.partition_index).collect::<Vec<_>>())
    });
    let named: Vec<_> = named.collect();
    let refused = |api_error| OffsetDeleteResponse::default().with_error_code(code_of(api_error));
    let known = match readable_partitions(ctx, &named).await {
        Ok(known) => known,
        Err(api_error) => return refused(api_error),
    };
    let partitions = known.iter().flatten().cloned().collect();
    let asked = names::group(&request.group_id).map(|group| Forget { group, partitions });
    let consumed = match groups::forget(ctx, asked).await {
        Ok(consumed) => consumed,
        Err(api_error) => return refused(api_error),
    };
    let mut codes = known.into_iter().map(|it| match it {
        Err(code) => code,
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
