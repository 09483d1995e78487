//! Keeps a read's memory reserved until HTTP/2 has consumed the response, and aborts a call whose
//! client reads too slowly while other reads wait for that memory.
//!
//! HTTP/2 gets copies of small chunks: data handed to it can't be taken back, and a slice would
//! keep the whole response in memory.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use hyper::body::{Body as HttpBody, Frame};
use parking_lot::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep};
use tokio_util::task::AbortOnDropHandle;
use tonic::body::Body;
use tonic::{Response, Status};

use super::status;
use crate::status::IntoGrpc as _;
use node_runtime::limits;
use node_service::RequestContext;
use node_service::error::ApiError;
use node_service::read::{ReadMemory, Reservation};

/// A message of a stream, with its memory reservation.
pub(super) type Message<T> = Result<(T, Reservation), Status>;

/// The reservations of messages that are being encoded. Passed in the response's extensions.
#[derive(Clone)]
pub(super) struct Outbox {
    memory: ReadMemory,
    reserved: Arc<Mutex<Vec<Reservation>>>,
}

/// The body of a response with an [`Outbox`].
struct Delivery {
    shared: Arc<Shared>,
    outbox: Outbox,
    is_ended: bool,
    _watchdog: AbortOnDropHandle<()>,
}

struct Shared {
    /// `None` once the watchdog has aborted the call.
    sending: Mutex<Option<Sending>>,
    began: Notify,
}

struct Sending {
    body: Body,
    /// Encoded bytes that have not been handed to HTTP/2 yet.
    rest: Bytes,
    reserved: Vec<Reservation>,
    /// When the client began to read the current [`limits::ANSWER_STEP_BYTES`]. `None` while there
    /// is nothing to send.
    step_since: Option<Instant>,
    step_bytes: usize,
}

/// Builds the response of a unary read. A large one keeps `memory` reserved until it is sent.
pub(super) fn answer<T>(
    ctx: &RequestContext,
    result: Result<T, ApiError>,
    memory: Reservation,
) -> Result<Response<T>, Status> {
    let mut response = status::answer(result)?;
    if memory.bytes() > limits::ANSWER_CHUNK_BYTES {
        let outbox = Outbox::new(ctx);
        outbox.reserved.lock().push(memory);
        response.extensions_mut().insert(outbox);
    }
    Ok(response)
}

/// Wraps the body of a response that has an [`Outbox`], and starts its watchdog.
pub(super) fn watched(mut response: http::Response<Body>) -> http::Response<Body> {
    let Some(outbox) = response.extensions_mut().remove::<Outbox>() else { return response };
    response.map(|body| {
        let rest = Bytes::new();
        let reserved = Vec::new();
        let sending = Sending { body, rest, reserved, step_since: None, step_bytes: 0 };
        let shared = Arc::new(Shared { sending: Mutex::new(Some(sending)), began: Notify::new() });
        let watchdog = tokio::spawn(end_if_stalled(shared.clone(), outbox.memory.clone()));
        let _watchdog = AbortOnDropHandle::new(watchdog);
        Body::new(Delivery { shared, outbox, is_ended: false, _watchdog })
    })
}

impl Outbox {
    pub(super) fn new(ctx: &RequestContext) -> Self {
        Self { memory: ctx.read_memory.clone(), reserved: Arc::default() }
    }

    /// Builds the response of a streaming read.
    pub(super) fn stream<T: 'static>(
        self,
        messages: BoxStream<'static, Message<T>>,
    ) -> Response<BoxStream<'static, Result<T, Status>>> {
        let reserved = self.reserved.clone();
        let messages = messages.map_ok(move |(message, memory)| {
            reserved.lock().push(memory);
            message
        });
        let mut response = Response::new(messages.boxed());
        response.extensions_mut().insert(self);
        response
    }
}

impl HttpBody for Delivery {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Delivery { shared, outbox, is_ended, .. } = self.get_mut();
        let mut sending = shared.sending.lock();
        let Some(sending) = sending.as_mut() else {
            return Poll::Ready((!std::mem::replace(is_ended, true)).then(stalled));
        };
        if sending.rest.is_empty() {
            sending.step_since = None;
            sending.rest = match ready!(Pin::new(&mut sending.body).poll_frame(cx)) {
                Some(Ok(frame)) if frame.is_data() => frame.into_data().unwrap_or_default(),
                other => return Poll::Ready(other),
            };
            sending.reserved = std::mem::take(&mut *outbox.reserved.lock());
            shared.began.notify_one();
        }
        if sending.step_since.is_none() || sending.step_bytes >= limits::ANSWER_STEP_BYTES {
            sending.step_since = Some(Instant::now());
            sending.step_bytes = 0;
        }
        let chunk = sending.rest.split_to(sending.rest.len().min(limits::ANSWER_CHUNK_BYTES));
        sending.step_bytes += chunk.len();
        if sending.rest.is_empty() {
            sending.reserved.clear();
        }
        Poll::Ready(Some(Ok(Frame::data(Bytes::copy_from_slice(&chunk)))))
    }
}

/// The watchdog. It drops the whole body, because the pending reads of a stream that is not polled
/// hold memory too.
async fn end_if_stalled(shared: Arc<Shared>, memory: ReadMemory) {
    loop {
        shared.began.notified().await;
        loop {
            sleep(limits::ANSWER_STALL_POLL).await;
            // Don't block: the lock is held while the body is polled, which may read from disk.
            let Some(mut sending) = shared.sending.try_lock() else { continue };
            let Some(since) = sending.as_ref().and_then(|sending| sending.step_since) else {
                break;
            };
            if since.elapsed() >= limits::ANSWER_STALL_MAX && memory.is_contended() {
                tracing::info!("a call is ended: its client does not take the answer");
                *sending = None;
                return;
            }
        }
    }
}

/// Returns the trailers of an aborted call.
fn stalled() -> Result<Frame<Bytes>, Status> {
    let message = "the answer was not taken while other reads waited for its memory; read again";
    let mut trailers = http::HeaderMap::new();
    ApiError::overloaded(message).into_status().add_header(&mut trailers)?;
    Ok(Frame::trailers(trailers))
}
