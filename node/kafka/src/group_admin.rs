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
use super::classic_protocol::text;
use super::groups::{ResponseSize, allowed_partitions, code_of, distinct};
use node_service::access::{Operation, Resource};
use node_service::groups::LeaderClassicGroup;
use node_service::groups::{self, DeleteOffsetsRequest};
use node_service::{RequestContext, names};

/// The protocol type of consumer groups, as opposed to Kafka Connect's and others.
const CONSUMERS: &str = "consumer";

pub(super) async fn describe(
    ctx: &RequestContext,
    request: DescribeGroupsRequest,
    version: i16,
) -> DescribeGroupsResponse {
    let mut described = Vec::new();
    let mut size = ResponseSize::new(version);
    for group in distinct(request.groups) {
        let found = match size.check() {
            Ok(()) => match groups::describe_local(ctx, names::group(&group)).await {
                Ok(found) => Ok(Some(found)),
                Err(error) if error.code == ErrorCode::UnknownGroup => Ok(None),
                Err(error) => Err(code_of(error)),
            },
            Err(code) => Err(code),
        };
        let is_requested = request.include_authorized_operations && found.is_ok();
        let resource = Resource(ResourceKind::Group, group.as_str());
        let response = DescribedGroup::default()
            .with_authorized_operations(authorized::operations(ctx, is_requested, resource))
            .with_group_id(group);
        let response = match found {
            Ok(Some(found)) => described_group(response, found),
            // Kafka's state for a group that does not exist.
            Ok(None) => response.with_group_state(StrBytes::from_static_str("Dead")),
            Err(code) => response.with_error_code(code),
        };
        size.add(&response).await;
        described.push(response);
    }
    DescribeGroupsResponse::default().with_groups(described)
}

fn described_group(response: DescribedGroup, found: LeaderClassicGroup) -> DescribedGroup {
    let response =
        response.with_group_state(state(found.state)).with_protocol_type(protocol_type(&found));
    let Some(ClassicGroup { protocol, members, .. }) = found.classic else { return response };
    // During a rebalance, the protocol and the assignments are not settled.
    let is_stable = found.state == JoinRoundState::Stable;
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
    response.with_members(members).with_protocol_data(protocol)
}

/// Returns the group's protocol type. Clients call a group without one a simple consumer group.
fn protocol_type(found: &LeaderClassicGroup) -> StrBytes {
    match &found.classic {
        Some(classic) => text(&classic.protocol_type),
        None if found.group_type == GroupType::Simple => StrBytes::default(),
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
    let found = match groups::list_local(ctx) {
        Ok(found) => found,
        Err(error) => return ListGroupsResponse::default().with_error_code(code_of(error)),
    };
    let [states, types] = [&request.states_filter, &request.types_filter].map(|filter| {
        filter.iter().map(|value| value.to_ascii_lowercase()).collect::<BTreeSet<String>>()
    });
    let wanted = |filter: &BTreeSet<String>, text: &str| {
        filter.is_empty() || filter.contains(&text.to_ascii_lowercase())
    };
    let groups = found.into_iter().map(|found| {
        let is_consumer = found.group_type == GroupType::Consumer;
        let group_type = if is_consumer { "consumer" } else { "classic" };
        ListedGroup::default()
            .with_group_id(GroupId(text(&found.name)))
            .with_protocol_type(protocol_type(&found))
            .with_group_state(match found.state {
                JoinRoundState::PreparingRebalance if is_consumer => {
                    StrBytes::from_static_str("Reconciling")
                }
                other => state(other),
            })
            .with_group_type(StrBytes::from_static_str(group_type))
    });
    let groups = groups
        .filter(|group| wanted(&states, &group.group_state) && wanted(&types, &group.group_type));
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
        (
            &topic.name,
            topic.partitions.iter().map(|partition| partition.partition_index).collect::<Vec<_>>(),
        )
    });
    let named: Vec<_> = named.collect();
    let refused = |error| OffsetDeleteResponse::default().with_error_code(code_of(error));
    let known = match allowed_partitions(ctx, Operation::Read, &named).await {
        Ok(known) => known,
        Err(error) => return refused(error),
    };
    let partitions = known.iter().flatten().cloned().collect();
    let parsed =
        names::group(&request.group_id).map(|group| DeleteOffsetsRequest { group, partitions });
    let consumed = match groups::delete_offsets(ctx, parsed).await {
        Ok(consumed) => consumed,
        Err(error) => return refused(error),
    };
    let mut codes = known.into_iter().map(|partition| match partition {
        Err(code) => code,
        Ok(partition) if consumed.contains(&partition.topic) => {
            ResponseError::GroupSubscribedToTopic.code()
        }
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
