//! The `ReadStream` call: multiplexes many reads on one stream, answered in completion order.
//!
//! HTTP/2 drives the stream, so a client that reads no responses gets backpressure. All reads of a
//! stream share one task, so long reads should be separate calls.

use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use quipu_proto::v1;
use quipu_proto::v1::read_stream_request::Read;
use quipu_proto::v1::read_stream_response::Result as Answered;
use tonic::Status;

use super::delivery::Message;
use super::log::{fetch, list_offsets, read_key};
use crate::status::IntoGrpc as _;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::access::Meter;
use node_service::error::ApiError;
use node_service::read::Reservation;

/// Returns the stream of responses to `requests`.
pub(super) fn answers(
    requests: impl Stream<Item = Result<v1::ReadStreamRequest, Status>> + Send + 'static,
    ctx: Arc<RequestContext>,
) -> impl Stream<Item = Message<v1::ReadStreamResponse>> + Send {
    pipelined(requests, ctx, |ctx, request| async move {
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        (answer(&ctx, request, &mut memory).await, memory)
    })
}

/// Serves requests concurrently. An undecodable request ends the stream. So does the node's
/// shutdown, after the requests in progress have been answered.
pub(super) fn pipelined<Request: Send, Response: Send, Serving>(
    requests: impl Stream<Item = Result<Request, Status>> + Send + 'static,
    ctx: Arc<RequestContext>,
    serve: fn(Arc<RequestContext>, Request) -> Serving,
) -> impl Stream<Item = Message<Response>> + Send
where
    Serving: Future<Output = (Response, Reservation)> + Send,
{
    let stop = ctx.node_ctx.stop.clone();
    let requests = requests.take_until(stop.clone().cancelled_owned());
    let responses = requests.map(move |request| {
        let ctx = ctx.clone();
        async move { Ok(serve(ctx, request?).await) }
    });
    let why = futures::stream::once(async move { stop.is_cancelled() }).filter_map(|is_stopping| {
        let stopping = || Err(ApiError::stopping().into_status());
        futures::future::ready(is_stopping.then(stopping))
    });
    responses.buffer_unordered(limits::READ_STREAM_UNANSWERED_MAX).chain(why)
}

async fn answer(
    ctx: &RequestContext,
    request: v1::ReadStreamRequest,
    memory: &mut Reservation,
) -> v1::ReadStreamResponse {
    let read = async {
        ctx.throttle(Meter::Requests, 1).await?;
        match request.read {
            Some(Read::Fetch(read)) => fetch(ctx, &read, memory).await.map(Answered::Fetched),
            Some(Read::ListOffsets(read)) => list_offsets(ctx, &read).await.map(Answered::Offsets),
            Some(Read::ReadKey(read)) => read_key(ctx, read, memory).await.map(Answered::Key),
            None => {
                Err(ApiError::invalid("read: is missing, or of a kind that this node can't read"))
            }
        }
    };
    let result =
        read.await.unwrap_or_else(|error| Answered::Error(ctx.redirect(error).into_error()));
    v1::ReadStreamResponse { request_id: request.request_id, result: Some(result) }
}
