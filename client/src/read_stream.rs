//! Multiplexes the one-shot reads of a connection over one stream, because a separate call for each
//! costs both sides several times as much.
//!
//! Reads are idempotent. So if the stream has ended, is full or is unsupported by the node, the
//! read is resent as a unary call, which also reports the actual error.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use quipu_proto::v1::read_stream_request::Read;
use quipu_proto::v1::read_stream_response::Result as ReadResult;
use quipu_proto::v1::{ReadStreamRequest, ReadStreamResponse};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Response, Status};

use crate::connections::Channel;
use crate::connections::Connection;
use crate::read::log_client;

/// Limit on the reads in flight on one stream, equal to the node's limit.
const UNANSWERED_MAX: usize = 256;

/// The read stream of one connection, opened by the first read.
#[derive(Debug, Default)]
pub(crate) struct ReadStream {
    state: Arc<Mutex<StreamState>>,
}

#[derive(Debug, Default)]
struct StreamState {
    /// The request sender and the task of the open stream.
    open: Option<(mpsc::Sender<ReadStreamRequest>, AbortHandle)>,
    /// The waiting callers, by request id.
    unanswered: BTreeMap<u64, oneshot::Sender<ReadResult>>,
    last_request: u64,
    /// The node is too old to support read streams.
    is_unsupported: bool,
}

impl Connection {
    /// Performs one read. The caller must check that the response's variant matches the request's.
    pub(crate) async fn read(self, read: Read) -> Result<Response<ReadResult>, Status> {
        let reads = self.reads.as_ref().filter(|_| !waits(&read));
        let response = reads.and_then(|reads| reads.send(&self.channel, &read));
        let read_result = match response {
            Some(response) => response.await.ok(),
            None => None,
        };
        match read_result {
            Some(ReadResult::Error(error)) => Err(quipu_proto::status_of_error(&error)),
            Some(read_result) => Ok(Response::new(read_result)),
            None => read_unary(self.channel, read).await,
        }
    }
}

/// Whether the read long-polls. Those use unary calls, so that cancelling one also ends the wait on
/// the node.
fn waits(read: &Read) -> bool {
    matches!(read, Read::Fetch(fetch) if fetch.max_wait_ms > 0)
}

async fn read_unary(channel: Channel, read: Read) -> Result<Response<ReadResult>, Status> {
    let mut log = log_client(channel);
    Ok(match read {
        Read::Fetch(fetch) => log.fetch(fetch).await?.map(ReadResult::Fetched),
        Read::ListOffsets(list) => log.list_offsets(list).await?.map(ReadResult::Offsets),
        Read::ReadKey(key) => log.read_key(key).await?.map(ReadResult::Key),
    })
}

impl ReadStream {
    /// Sends a read, or returns `None` if the stream can't take it. The receiver fails if the
    /// stream ends.
    fn send(&self, channel: &Channel, read: &Read) -> Option<oneshot::Receiver<ReadResult>> {
        let mut state = lock(&self.state);
        if state.is_unsupported || state.unanswered.len() >= UNANSWERED_MAX {
            return None;
        }
        state.last_request += 1;
        let request_id = state.last_request;
        let (requests, _) = state.open.get_or_insert_with(|| self.open(channel));
        requests.try_send(ReadStreamRequest { request_id, read: Some(read.clone()) }).ok()?;
        let (caller, response) = oneshot::channel();
        state.unanswered.insert(request_id, caller);
        Some(response)
    }

    fn open(&self, channel: &Channel) -> (mpsc::Sender<ReadStreamRequest>, AbortHandle) {
        let (sender, requests) = mpsc::channel(UNANSWERED_MAX);
        let state = Arc::clone(&self.state);
        let channel = channel.clone();
        let task = tokio::spawn(async move {
            let ended = forward_responses(&state, channel, requests).await;
            let mut state = lock(&state);
            state.is_unsupported = ended.is_err_and(|status| status.code() == Code::Unimplemented);
            state.open = None;
            state.unanswered.clear();
        });
        (sender, task.abort_handle())
    }
}

impl Drop for ReadStream {
    fn drop(&mut self) {
        if let Some((_, task)) = lock(&self.state).open.take() {
            task.abort();
        }
    }
}

async fn forward_responses(
    state: &Mutex<StreamState>,
    channel: Channel,
    requests: mpsc::Receiver<ReadStreamRequest>,
) -> Result<(), Status> {
    let opened = log_client(channel).read_stream(ReceiverStream::new(requests)).await?;
    let mut responses = opened.into_inner();
    while let Some(ReadStreamResponse { request_id, result }) = responses.message().await? {
        let caller = lock(state).unanswered.remove(&request_id);
        if let (Some(caller), Some(read_result)) = (caller, result) {
            // The caller may have given up.
            let _ = caller.send(read_result);
        }
    }
    Ok(())
}

fn lock(state: &Mutex<StreamState>) -> MutexGuard<'_, StreamState> {
    state.lock().expect("no panic while the lock is held")
}
