//! Kafka's classic group protocol: JoinGroup, SyncGroup, Heartbeat and LeaveGroup.

use bytes::Bytes;
use kafka_protocol::messages::join_group_response::JoinGroupResponseMember;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::leave_group_response::MemberResponse;
use kafka_protocol::messages::{
    HeartbeatRequest, HeartbeatResponse, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest,
    LeaveGroupResponse, SyncGroupRequest, SyncGroupResponse,
};
use kafka_protocol::protocol::StrBytes;
use node_core::groups::classic::join_rounds::{Caller, Join, JoinRoundError, Leaver, Sync};
use node_core::groups::classic::{ClassicGeneration, ClassicMember, ClassicProtocol};
use node_core::ids::{GroupName, InstanceId, MemberId};
use node_core::limits::{GROUP_MEMBER_NAME_BYTES_MAX, REBALANCE_MS};
use quipu_proto::v1::ErrorCode;

use super::errors;
use super::groups::Sender;
use node_service::error::ApiError;
use node_service::groups::{self, ClassicGroupError};
use node_service::{ApiResult, RequestContext, names};

/// The first version of JoinGroup in which a new member gets its id before it joins (KIP-394).
const LEARNS_ID_FIRST: i16 = 4;
/// The first version of JoinGroup in which the leader can be told to skip the assignment.
const CAN_SKIP: i16 = 9;
/// The first version of LeaveGroup with several members, which may be named by instance id.
const LEAVES_TOGETHER: i16 = 3;

pub(super) async fn join(
    ctx: &RequestContext,
    sender: Sender,
    request: JoinGroupRequest,
    version: i16,
) -> JoinGroupResponse {
    let member_id = request.member_id.clone();
    match groups::join(ctx, join_of(sender, request, version)).await {
        Ok(joined) => {
            let members = joined.members.into_iter().map(|(id, instance, metadata)| {
                JoinGroupResponseMember::default()
                    .with_member_id(text(&id))
                    .with_group_instance_id(instance.as_ref().map(text))
                    .with_metadata(metadata)
            });
            JoinGroupResponse::default()
                .with_generation_id(generation_out(joined.generation))
                // Older versions lack this field.
                .with_protocol_type((version >= 7).then(|| joined.protocol_type.into()))
                .with_protocol_name(Some(joined.protocol.into()))
                .with_leader(text(&joined.leader))
                .with_skip_assignment(joined.skip_assignment)
                .with_member_id(text(&joined.member))
                .with_members(members.collect())
        }
        Err(error) => {
            let member_id = match &error {
                ClassicGroupError::JoinRound(JoinRoundError::MemberIdRequired(id)) => text(id),
                _ => member_id,
            };
            JoinGroupResponse::default()
                .with_error_code(errors::of_group(&error).code())
                .with_generation_id(-1)
                .with_protocol_name((version < 7).then(StrBytes::default))
                .with_member_id(member_id)
        }
    }
}

fn join_of(
    sender: Sender,
    request: JoinGroupRequest,
    version: i16,
) -> ApiResult<(GroupName, Join)> {
    let session_ms = u32::try_from(request.session_timeout_ms).unwrap_or(0);
    // Version 0 has only the session timeout. The value is clamped below, as Kafka Streams sends
    // the maximum.
    let rebalance_ms = u32::try_from(request.rebalance_timeout_ms).unwrap_or(session_ms);
    let protocols = request.protocols.into_iter().map(|protocol| ClassicProtocol {
        name: protocol.name.to_string(),
        metadata: protocol.metadata,
    });
    let known_as = parse_member_id(&request.member_id)?;
    let member = ClassicMember {
        // A known member keeps its id. The id is set here because it counts towards the member's
        // size.
        id: known_as.clone().unwrap_or_else(|| groups::new_member_id(&sender.client)),
        instance: instance(request.group_instance_id.as_ref())?,
        client: shortened(sender.client),
        host: sender.host,
        session_ms,
        rebalance_ms: rebalance_ms.clamp(*REBALANCE_MS.start(), *REBALANCE_MS.end()),
        protocols: protocols.collect(),
        assignment: Bytes::new(),
    };
    let join = Join {
        known_as,
        member,
        protocol_type: request.protocol_type.to_string(),
        learns_id_first: version >= LEARNS_ID_FIRST,
        can_skip: version >= CAN_SKIP,
    };
    Ok((names::group(&request.group_id)?, join))
}

pub(super) async fn sync(
    ctx: &RequestContext,
    request: SyncGroupRequest,
    version: i16,
) -> SyncGroupResponse {
    match groups::sync(ctx, sync_of(request)).await {
        Ok(synced) => {
            let since = |name: String| (version >= 5).then(|| name.into());
            SyncGroupResponse::default()
                .with_protocol_type(since(synced.protocol_type))
                .with_protocol_name(since(synced.protocol))
                .with_assignment(synced.assignment)
        }
        Err(error) => SyncGroupResponse::default().with_error_code(errors::of_group(&error).code()),
    }
}

fn sync_of(request: SyncGroupRequest) -> ApiResult<(GroupName, Sync)> {
    let SyncGroupRequest { generation_id, member_id, group_instance_id, .. } = &request;
    let caller = caller(member_id, group_instance_id.as_ref(), *generation_id)?;
    let assignments = request.assignments.into_iter();
    // An invalid id can't belong to a member, so its assignment is dropped.
    let assignments = assignments.filter_map(|assignment| {
        Some((MemberId::new(assignment.member_id.as_str()).ok()?, assignment.assignment))
    });
    let sync = Sync {
        caller,
        protocol_type: request.protocol_type.map(|name| name.to_string()),
        protocol: request.protocol_name.map(|name| name.to_string()),
        assignments: assignments.collect(),
    };
    Ok((names::group(&request.group_id)?, sync))
}

pub(super) async fn heartbeat(
    ctx: &RequestContext,
    request: HeartbeatRequest,
) -> HeartbeatResponse {
    let HeartbeatRequest { group_id, generation_id, member_id, group_instance_id, .. } = request;
    let parsed = names::group(&group_id).and_then(|group| {
        Ok((group, caller(&member_id, group_instance_id.as_ref(), generation_id)?))
    });
    let error = match groups::classic_heartbeat(ctx, parsed).await {
        Ok(()) => 0,
        Err(api_error) => errors::of_group(&api_error).code(),
    };
    HeartbeatResponse::default().with_error_code(error)
}

pub(super) async fn leave(
    ctx: &RequestContext,
    request: LeaveGroupRequest,
    version: i16,
) -> LeaveGroupResponse {
    let members = if version >= LEAVES_TOGETHER {
        request.members
    } else {
        vec![MemberIdentity::default().with_member_id(request.member_id)]
    };
    let leavers = members.iter().map(|member| -> ApiResult<Leaver> {
        let instance = instance(member.group_instance_id.as_ref())?;
        Ok(Leaver { member: parse_member_id(&member.member_id)?, instance })
    });
    let parsed = names::group(&request.group_id)
        .and_then(|group| Ok((group, leavers.collect::<ApiResult<Vec<Leaver>>>()?)));
    let left = match groups::leave_classic(ctx, parsed).await {
        Ok(left) => left,
        Err(api_error) => {
            let error = errors::of_group(&api_error).code();
            return LeaveGroupResponse::default().with_error_code(error);
        }
    };
    let codes = left.into_iter().map(|left| match left {
        Ok(()) => 0,
        Err(error) => errors::of_group(&ClassicGroupError::JoinRound(error)).code(),
    });
    if version < LEAVES_TOGETHER {
        return LeaveGroupResponse::default().with_error_code(codes.max().unwrap_or(0));
    }
    let members = members.into_iter().zip(codes).map(|(member, code)| {
        MemberResponse::default()
            .with_member_id(member.member_id)
            .with_group_instance_id(member.group_instance_id)
            .with_error_code(code)
    });
    LeaveGroupResponse::default().with_members(members.collect())
}

/// Parses a member's identity. An empty or invalid member id is an unknown member.
pub(super) fn caller(
    member: &StrBytes,
    instance_id: Option<&StrBytes>,
    generation: i32,
) -> ApiResult<Caller> {
    Ok(Caller {
        member: parse_member_id(member)?.ok_or_else(unknown_member)?,
        instance: instance(instance_id)?,
        generation: ClassicGeneration(u32::try_from(generation).unwrap_or(0)),
    })
}

fn unknown_member() -> ApiError {
    ApiError::new(ErrorCode::UnknownMember, "member id: no member was given such a one")
}

pub(super) fn parse_member_id(id: &StrBytes) -> ApiResult<Option<MemberId>> {
    if id.is_empty() {
        Ok(None)
    } else {
        MemberId::new(id.as_str()).map(Some).map_err(|_| unknown_member())
    }
}

pub(super) fn instance(id: Option<&StrBytes>) -> ApiResult<Option<InstanceId>> {
    let instance = id.map(|id| InstanceId::new(id.as_str())).transpose();
    instance.map_err(|error| ApiError::invalid(format!("group instance id: {error}")))
}

pub(super) fn text(name: &impl AsRef<str>) -> StrBytes {
    StrBytes::from_string(name.as_ref().to_owned())
}

fn generation_out(generation: ClassicGeneration) -> i32 {
    i32::try_from(generation.0).unwrap_or(i32::MAX)
}

/// Truncates a client id to the length that is stored.
pub(super) fn shortened(mut text: String) -> String {
    let end = (0..=GROUP_MEMBER_NAME_BYTES_MAX).rev().find(|end| text.is_char_boundary(*end));
    text.truncate(end.unwrap_or(0));
    text
}
