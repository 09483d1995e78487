//! The `Groups` service: consumer groups, on top of `node_service::groups`.

use quipu_proto::v1::groups_server::Groups;
use quipu_proto::{MESSAGE_BYTES_MAX, v1, v1::ErrorCode};
use tonic::{Request, Response, Status};

use super::convert::groups::{self as convert, Heartbeat};
use super::login::context_of;
use super::status::answer;
use node_service::error::ApiError;
use node_service::groups;
use node_service::{RequestContext, names};

/// quipu.v1.Groups.
pub(super) struct GroupsService;

#[tonic::async_trait]
impl Groups for GroupsService {
    async fn group_heartbeat(
        &self,
        request: Request<v1::GroupHeartbeatRequest>,
    ) -> Result<Response<v1::GroupHeartbeatResponse>, Status> {
        answer(heartbeat(&context_of(&request), request.into_inner()).await)
    }

    async fn commit_offsets(
        &self,
        request: Request<v1::CommitOffsetsRequest>,
    ) -> Result<Response<v1::CommitOffsetsResponse>, Status> {
        let committed =
            groups::commit(&context_of(&request), convert::commit(request.into_inner())).await;
        answer(committed.map(|()| v1::CommitOffsetsResponse {}))
    }

    async fn fetch_offsets(
        &self,
        request: Request<v1::FetchOffsetsRequest>,
    ) -> Result<Response<v1::FetchOffsetsResponse>, Status> {
        let parsed = convert::fetch_offsets(request.get_ref());
        let offsets =
            groups::fetch_offsets(&context_of(&request), parsed).await.map(convert::offsets);
        answer(offsets.and_then(|offsets| check_size(v1::FetchOffsetsResponse { offsets })))
    }

    async fn list_groups(
        &self,
        request: Request<v1::ListGroupsRequest>,
    ) -> Result<Response<v1::ListGroupsResponse>, Status> {
        let listed =
            groups::list(&context_of(&request), convert::groups_page(request.get_ref())).await;
        answer(listed.map(convert::listed).and_then(check_size))
    }

    async fn describe_group(
        &self,
        request: Request<v1::DescribeGroupRequest>,
    ) -> Result<Response<v1::DescribeGroupResponse>, Status> {
        let described =
            groups::describe(&context_of(&request), convert::describe(request.get_ref())).await;
        answer(described.map(convert::described).and_then(check_size))
    }

    async fn delete_group(
        &self,
        request: Request<v1::DeleteGroupRequest>,
    ) -> Result<Response<v1::DeleteGroupResponse>, Status> {
        let deleted =
            groups::delete(&context_of(&request), names::group(&request.get_ref().group)).await;
        answer(deleted.map(|()| v1::DeleteGroupResponse {}))
    }
}

async fn heartbeat(
    ctx: &RequestContext,
    request: v1::GroupHeartbeatRequest,
) -> Result<v1::GroupHeartbeatResponse, ApiError> {
    match convert::heartbeat(request) {
        Heartbeat::MemberHeartbeat(heartbeat) => {
            groups::heartbeat(ctx, heartbeat).await.map(convert::heartbeat_response)
        }
        Heartbeat::Leave { leave, generation } => {
            groups::leave(ctx, leave).await?;
            Ok(v1::GroupHeartbeatResponse { generation, ..v1::GroupHeartbeatResponse::default() })
        }
    }
}

/// Rejects a response that is larger than clients accept.
fn check_size<M: prost::Message>(response: M) -> Result<M, ApiError> {
    if response.encoded_len() <= MESSAGE_BYTES_MAX {
        return Ok(response);
    }
    let message = format!(
        "the answer would have more than {MESSAGE_BYTES_MAX} bytes; ask for some partitions at a \
         time, or delete groups that are not used any more"
    );
    Err(ApiError::new(ErrorCode::NotSupported, message))
}
