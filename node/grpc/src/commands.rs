//! The `Commands` service: loads whose leader is confirmed by the append that follows them.

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use quipu_proto::v1::command_stream_request::Call;
use quipu_proto::v1::command_stream_response::Result as Answered;
use quipu_proto::v1::commands_server::Commands;
use quipu_proto::{UNORDERED_BYTES_MAX, v1};
use tonic::{Request, Response, Status, Streaming};

use super::delivery::{self, Outbox};
use super::log::begin_stream;
use super::login::context_of;
use super::{convert, read_stream, status, tags, with_permit};
use crate::status::IntoGrpc as _;
use node_runtime::limits;
use node_service::access::Meter;
use node_service::append::{self, PendingAppend};
use node_service::error::ApiError;
use node_service::read::{self, Reservation};
use node_service::{ApiResult, RequestContext};

/// quipu.v1.Commands.
pub(super) struct CommandsService;

#[tonic::async_trait]
impl Commands for CommandsService {
    async fn load(
        &self,
        request: Request<v1::ReadKeyRequest>,
    ) -> Result<Response<v1::LoadResponse>, Status> {
        let ctx = context_of(&request);
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let loaded = load(&ctx, request.into_inner(), &mut memory).await;
        delivery::answer(&ctx, loaded, memory)
    }

    async fn append_after_load(
        &self,
        request: Request<v1::AppendAfterLoadRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        let ctx = context_of(&request);
        let appended = async { appended(&ctx, enqueue(&ctx, request.into_inner()).await?).await };
        status::answer(appended.await)
    }

    async fn command_stream(
        &self,
        request: Request<Streaming<v1::CommandStreamRequest>>,
    ) -> Result<Response<BoxStream<'static, Result<v1::CommandStreamResponse, Status>>>, Status>
    {
        let (ctx, permit) = begin_stream(&request)?;
        let outbox = Outbox::new(&ctx);
        let responses =
            read_stream::pipelined(request.into_inner(), ctx, |ctx, request| async move {
                let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
                let result = answer(&ctx, request.call, &mut memory).await;
                let refused = |error| Answered::Error(ctx.redirect(error).into_error());
                let result = Some(result.unwrap_or_else(refused));
                (v1::CommandStreamResponse { request_id: request.request_id, result }, memory)
            });
        Ok(outbox.stream(with_permit(permit, responses)))
    }
}

/// Serves a call of the node's own gateway, which has passed no gRPC layer.
pub fn serve_command(ctx: &RequestContext, call: Call) -> BoxFuture<'_, Answered> {
    Box::pin(async move {
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let result = answer(ctx, Some(call), &mut memory).await;
        result.unwrap_or_else(|error| Answered::Error(error.into_error()))
    })
}

async fn answer(
    ctx: &RequestContext,
    call: Option<Call>,
    memory: &mut Reservation,
) -> ApiResult<Answered> {
    // Checked BEFORE any wait, which bounds the memory of a stream's unanswered requests.
    let refusal = match &call {
        Some(Call::Append(append)) if !append.is_small() => Some("append: has"),
        Some(Call::AppendIf(append)) if !append.is_small() => Some("append_if: has"),
        Some(Call::QueryTags(query)) if !query.is_small() => Some("query_tags: waits, or has"),
        _ => None,
    };
    if let Some(refusal) = refusal {
        let limit = UNORDERED_BYTES_MAX;
        return Err(ApiError::invalid(format!("{refusal} over {limit} bytes; call it alone")));
    }
    ctx.throttle(Meter::Requests, 1).await?;
    match call {
        Some(Call::Load(read)) => load(ctx, read, memory).await.map(Answered::Loaded),
        Some(Call::Append(append)) => {
            let permit = ctx.calls.take()?;
            let pending = enqueue(ctx, append).await?;
            drop(permit);
            appended(ctx, pending).await.map(Answered::Appended)
        }
        Some(Call::QueryTags(query)) => {
            Box::pin(tags::query(ctx, query, memory)).await.map(Answered::Tagged)
        }
        Some(Call::AppendIf(append)) => {
            let permit = ctx.calls.take()?;
            let pending = Box::pin(tags::enqueue(ctx, append)).await?;
            drop(permit);
            appended(ctx, pending).await.map(Answered::Appended)
        }
        None => Err(ApiError::invalid("call: is missing, or of a kind that this node can't read")),
    }
}

async fn load(
    ctx: &RequestContext,
    request: v1::ReadKeyRequest,
    memory: &mut Reservation,
) -> ApiResult<v1::LoadResponse> {
    let request = v1::ReadKeyRequest { level: v1::ReadLevel::Linearizable.into(), ..request };
    let (found, token) = read::load_key(ctx, convert::read_key(request), memory).await?;
    let page = Some(convert::key_read(found, ctx.node_ctx.label.0));
    let load_token = token.map(|token| token.to_string()).unwrap_or_default();
    Ok(v1::LoadResponse { page, load_token })
}

async fn enqueue(
    ctx: &RequestContext,
    request: v1::AppendAfterLoadRequest,
) -> ApiResult<PendingAppend> {
    let append = request.append.ok_or_else(|| ApiError::invalid("append: is missing"));
    append::enqueue_after_load(ctx, append.and_then(convert::append), &request.load_token).await
}

pub(super) async fn appended(
    ctx: &RequestContext,
    pending: PendingAppend,
) -> ApiResult<v1::AppendResponse> {
    Ok(convert::appended(pending.answer().await?, ctx.window(Meter::BytesIn)))
}
