//! The consumer group protocol of KIP-848 (`group.protocol=consumer`), in which the coordinator
//! assigns the partitions: ConsumerGroupHeartbeat and ConsumerGroupDescribe.

use std::collections::{BTreeMap, BTreeSet};

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::consumer_group_describe_response::{
    Assignment as DescribedAssignment, DescribedGroup, Member as DescribedMember,
    TopicPartitions as DescribedPartitions,
};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions as OwnedPartitions;
use kafka_protocol::messages::consumer_group_heartbeat_response::{Assignment, TopicPartitions};
use kafka_protocol::messages::{
    ConsumerGroupDescribeRequest, ConsumerGroupDescribeResponse, ConsumerGroupHeartbeatRequest,
    ConsumerGroupHeartbeatResponse, GroupId, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use node_core::access::ResourceKind;
use node_core::features::FeatureLevel;
use node_core::groups::assignor::Assignor;
use node_core::groups::kafka::epoch_of;
use node_core::groups::{GroupMember, MemberPartitions, TopicPartitions as Partitions};
use node_core::ids::{MemberId, TopicId};
use node_core::limits::REBALANCE_MS;
use quipu_proto::v1::ErrorCode;

use super::classic_protocol::{instance, parse_member_id, shortened, text};
use super::groups::{ResponseSize, Sender, code_of, distinct};
use super::{authorized, errors};
use node_service::access::Resource;
use node_service::error::ApiError;
use node_service::groups::{
    self, ClassicGroupError, KafkaHeartbeatRequest, KafkaHeartbeatResponse, LeaderConsumerGroup,
    Leave, check_member,
};
use node_service::{ApiResult, RequestContext, names};

/// The member epoch with which a member leaves permanently.
const LEAVES: i32 = -1;
/// The member epoch with which a static member leaves temporarily and keeps its partitions.
const LEAVES_TO_RETURN: i32 = -2;
/// The values of `group.remote.assignor`.
const UNIFORM: &str = "uniform";
const RANGE: &str = "range";
/// The member type of a KIP-848 consumer.
const MEMBER_TYPE: i8 = 1;

pub(super) async fn heartbeat(
    ctx: &RequestContext,
    sender: Sender,
    mut request: ConsumerGroupHeartbeatRequest,
) -> ConsumerGroupHeartbeatResponse {
    let epoch = request.member_epoch;
    if epoch == 0 && request.member_id.is_empty() {
        request.member_id = text(&groups::new_member_id(&sender.client));
    }
    let response = ConsumerGroupHeartbeatResponse::default()
        .with_member_id(Some(request.member_id.clone()))
        .with_member_epoch(epoch);
    let result = match epoch {
        LEAVES | LEAVES_TO_RETURN => match groups::leave(ctx, leave_of(&request)).await {
            Ok(()) => return response,
            Err(error) => Err(error),
        },
        _ => groups::handle_kafka_heartbeat(ctx, heartbeat_of(ctx, sender, request)).await,
    };
    match result {
        Ok(KafkaHeartbeatResponse { epoch, assigned, pause }) => response
            .with_member_epoch(epoch)
            .with_heartbeat_interval_ms(i32::try_from(pause.as_millis()).unwrap_or(i32::MAX))
            .with_assignment(assigned.map(assignment)),
        Err(error) => ConsumerGroupHeartbeatResponse::default()
            .with_error_code(heartbeat_error(&error, epoch).code())
            .with_error_message(Some(errors::text(&error))),
    }
}

fn leave_of(request: &ConsumerGroupHeartbeatRequest) -> ApiResult<Leave> {
    Ok(Leave {
        group: names::group(&request.group_id)?,
        member: parse_member_id(&request.member_id)?.ok_or_else(no_id)?,
        stays: request.member_epoch == LEAVES_TO_RETURN,
    })
}

fn no_id() -> ApiError {
    ApiError::invalid("member id: it is empty")
}

fn heartbeat_of(
    ctx: &RequestContext,
    sender: Sender,
    request: ConsumerGroupHeartbeatRequest,
) -> ApiResult<KafkaHeartbeatRequest> {
    let ConsumerGroupHeartbeatRequest { member_epoch: epoch, rebalance_timeout_ms, .. } = request;
    let is_complete = rebalance_timeout_ms >= 0
        && (request.subscribed_topic_names.is_some() || request.subscribed_topic_regex.is_some());
    if epoch < 0 || (epoch == 0 && !is_complete) {
        let message = "member epoch: who joins with 0 says its topics and its rebalance time-out";
        return Err(ApiError::invalid(message));
    }
    let assignor = request.server_assignor.map(|name| assignor_of(ctx, &name));
    // An invalid name is treated as a topic that never exists. The other topics are still consumed.
    let topics = request
        .subscribed_topic_names
        .map(|topics| topics.iter().filter_map(|topic| names::topic(topic).ok()).collect());
    // Clamped, because Kafka Streams sends the maximum.
    let rebalance_ms = u32::try_from(rebalance_timeout_ms).ok();
    let rebalance_ms = rebalance_ms.map(|ms| ms.clamp(*REBALANCE_MS.start(), *REBALANCE_MS.end()));
    Ok(KafkaHeartbeatRequest {
        group: names::group(&request.group_id)?,
        member: parse_member_id(&request.member_id)?.ok_or_else(no_id)?,
        epoch,
        instance: instance(request.instance_id.as_ref())?,
        client: shortened(sender.client),
        host: sender.host,
        rebalance_ms,
        topics,
        assignor: assignor.transpose()?,
        pattern: request.subscribed_topic_regex.map(|pattern| pattern.to_string()),
        owned: request.topic_partitions.map(owned),
    })
}

fn assignor_of(ctx: &RequestContext, name: &str) -> ApiResult<Assignor> {
    let level = FeatureLevel::KAFKA_OFFSETS;
    let reason = match name {
        UNIFORM => return Ok(Assignor::Uniform),
        RANGE if ctx.local_node()?.metadata().level() >= level => return Ok(Assignor::Range),
        RANGE => format!("it needs feature level {level}; run `quipu upgrade finalize`"),
        _ => format!("there are only {UNIFORM} and {RANGE}"),
    };
    Err(ApiError::new(ErrorCode::NotSupported, format!("server assignor {name}: {reason}")))
}

fn owned(topics: Vec<OwnedPartitions>) -> BTreeMap<TopicId, BTreeSet<u32>> {
    let mut owned: BTreeMap<TopicId, BTreeSet<u32>> = BTreeMap::new();
    for topic in topics {
        let partitions =
            topic.partitions.into_iter().filter_map(|number| u32::try_from(number).ok());
        owned.entry(TopicId(topic.topic_id)).or_default().extend(partitions);
    }
    owned
}

fn assignment(assigned: BTreeMap<TopicId, BTreeSet<u32>>) -> Assignment {
    let topics = assigned.into_iter().map(|(topic, partitions)| {
        TopicPartitions::default().with_topic_id(topic.0).with_partitions(numbers(&partitions))
    });
    Assignment::default().with_topic_partitions(topics.collect())
}

fn numbers(partitions: &BTreeSet<u32>) -> Vec<i32> {
    partitions.iter().filter_map(|number| i32::try_from(*number).ok()).collect()
}

/// Maps the error of a heartbeat. The Java consumer treats an unexpected code as fatal.
fn heartbeat_error(error: &ApiError, epoch: i32) -> ResponseError {
    match error.code {
        // A group without members or offsets is deleted, so its former members are unknown.
        ErrorCode::UnknownGroup => ResponseError::UnknownMemberId,
        ErrorCode::GroupMemberFenced => ResponseError::FencedMemberEpoch,
        ErrorCode::GroupInstanceFenced if epoch == 0 => ResponseError::UnreleasedInstanceId,
        ErrorCode::GroupInstanceFenced => ResponseError::FencedInstanceId,
        ErrorCode::GroupFull => ResponseError::GroupMaxSizeReached,
        // The group has members that use another protocol.
        ErrorCode::GroupNotEmpty => ResponseError::InconsistentGroupProtocol,
        ErrorCode::NotSupported if error.message.starts_with("server assignor") => {
            ResponseError::UnsupportedAssignor
        }
        ErrorCode::InvalidArgument if error.message.starts_with("pattern:") => {
            ResponseError::InvalidRegularExpression
        }
        ErrorCode::InvalidArgument => ResponseError::InvalidRequest,
        _ => errors::of_group(&ClassicGroupError::Call(error.clone())),
    }
}

/// Checks the member id and epoch of an OffsetFetch request, if it has them.
pub(super) async fn check(
    ctx: &RequestContext,
    group: &GroupId,
    member: Option<&StrBytes>,
    epoch: i32,
) -> Result<(), ApiError> {
    let Some(member) = member.filter(|member| epoch >= 0 && !member.is_empty()) else {
        return Ok(());
    };
    let request = names::group(group).and_then(|group| {
        let member: MemberId = parse_member_id(member)?.ok_or_else(no_id)?;
        Ok((group, member, epoch))
    });
    check_member(ctx, request).await
}

pub(super) async fn describe(
    ctx: &RequestContext,
    request: ConsumerGroupDescribeRequest,
    version: i16,
) -> ConsumerGroupDescribeResponse {
    let mut described = Vec::new();
    let mut size = ResponseSize::new(version);
    for group in distinct(request.group_ids) {
        let response = DescribedGroup::default().with_group_id(group.clone());
        if let Err(code) = size.check() {
            described.push(response.with_error_code(code));
            continue;
        }
        let response = match groups::describe_consumer_group(ctx, names::group(&group)).await {
            Ok(Some(found)) => {
                let is_requested = request.include_authorized_operations;
                let resource = Resource(ResourceKind::Group, group.as_str());
                let operations = authorized::operations(ctx, is_requested, resource);
                described_group(response, &found).with_authorized_operations(operations)
            }
            // On this error, clients fall back to DescribeGroups.
            Ok(None) => {
                response.with_error_code(ResponseError::GroupIdNotFound.code()).with_error_message(
                    Some(StrBytes::from_static_str("there is no such group of type consumer")),
                )
            }
            Err(error) => response
                .with_error_message(Some(errors::text(&error)))
                .with_error_code(code_of(error)),
        };
        size.add(&response).await;
        described.push(response);
    }
    ConsumerGroupDescribeResponse::default().with_groups(described)
}

fn described_group(response: DescribedGroup, group: &LeaderConsumerGroup) -> DescribedGroup {
    let epoch = epoch_of(group.consumer_group.generation());
    let state = if group.consumer_group.members().is_empty() {
        "Empty"
    } else if group.consumer_group.is_settled() {
        "Stable"
    } else {
        "Reconciling"
    };
    let assignor = match group.consumer_group.assignor() {
        Assignor::Uniform => UNIFORM,
        Assignor::Range => RANGE,
    };
    let members = group.consumer_group.members_with_partitions();
    let members = members.map(|(member, partitions)| described_member(group, member, partitions));
    response
        .with_group_state(StrBytes::from_static_str(state))
        .with_group_epoch(epoch)
        .with_assignment_epoch(epoch)
        .with_assignor_name(StrBytes::from_static_str(assignor))
        .with_members(members.collect())
}

fn described_member(
    group: &LeaderConsumerGroup,
    member: &GroupMember,
    partitions: MemberPartitions,
) -> DescribedMember {
    let topics = member.profile.topics.iter();
    let topics = topics.map(|topic| TopicName(text(topic)));
    let kafka = member.kafka.as_ref();
    let pattern = kafka.and_then(|kafka| kafka.pattern.as_ref());
    let MemberPartitions { assigned: mut current, giving_up, waiting_for } = partitions;
    let mut target = current.clone();
    for (partitions, more) in [(&mut current, giving_up), (&mut target, waiting_for)] {
        for (topic, numbers) in more {
            partitions.entry(topic).or_default().extend(numbers);
        }
    }
    DescribedMember::default()
        .with_member_id(text(&member.id))
        .with_instance_id(member.profile.instance.as_ref().map(text))
        .with_member_epoch(epoch_of(member.generation))
        .with_client_id(member.profile.client.clone().into())
        .with_client_host(kafka.map_or_else(String::new, |kafka| kafka.host.clone()).into())
        .with_subscribed_topic_names(topics.collect())
        .with_subscribed_topic_regex(Some(
            pattern.map(|pattern| text(&pattern.text)).unwrap_or_default(),
        ))
        .with_assignment(described_assignment(group, &current))
        .with_target_assignment(described_assignment(group, &target))
        .with_member_type(MEMBER_TYPE)
}

fn described_assignment(
    group: &LeaderConsumerGroup,
    partitions: &Partitions,
) -> DescribedAssignment {
    let topics = partitions.iter().filter_map(|(topic, partitions)| {
        let described = DescribedPartitions::default().with_topic_name(TopicName(text(topic)));
        let described = described.with_topic_id(group.topic_ids.get(topic)?.0);
        Some(described.with_partitions(numbers(partitions)))
    });
    DescribedAssignment::default().with_topic_partitions(topics.collect())
}
