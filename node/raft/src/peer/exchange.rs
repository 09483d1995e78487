//! One stream that carries the appends, heartbeats and votes of all groups to one node.
//!
//! Requests that are queued together share one frame, one system call and one wake-up of the
//! receiver, and so do their responses. The receiver starts requests in the order of the stream and
//! responds in any order. A node of an older release lacks the stream, and gets unary calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::task::{Poll, ready};

use futures::StreamExt as _;
use futures::future::{join, join_all};
use parking_lot::Mutex;
use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::raft_client::RaftClient;
use quipu_proto::peer::v1::raft_request::Kind as Request;
use quipu_proto::peer::v1::raft_response::Kind as Response;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tokio_util::task::AbortOnDropHandle;
use tonic::{Code, Status};

use super::connection::Connection;
use super::pacing::Pacing;
use node_runtime::limits;

/// The response to a request. It fails if the stream has ended or the request has timed out.
pub(crate) type Reply = oneshot::Receiver<Response>;

/// An open stream. Dropping it fails all its requests.
pub(super) struct Exchange {
    /// Each group limits what it has in flight, and [`Pacing`] the bytes of all groups.
    queue: mpsc::UnboundedSender<Call>,
    pacing: Arc<Pacing>,
    task: AbortOnDropHandle<()>,
}

struct Call {
    request: Request,
    reply: oneshot::Sender<Response>,
    _bytes: QueuedBytes,
}

/// Counts a request's payload while it is queued.
struct QueuedBytes(Arc<AtomicUsize>, usize);

impl Drop for QueuedBytes {
    fn drop(&mut self) {
        self.0.fetch_sub(self.1, Ordering::Relaxed);
    }
}

/// The state that the two directions of a stream share.
#[derive(Default)]
struct Calls {
    /// `None` before the receiver has accepted the stream.
    queue: Option<mpsc::UnboundedReceiver<Call>>,
    sent: BTreeMap<u64, (Instant, oneshot::Sender<Response>)>,
    next_id: u64,
    responses: u64,
}

impl Exchange {
    pub(super) fn open(client: RaftClient<Connection>, pacing: Arc<Pacing>) -> Self {
        let (queue, queued) = mpsc::unbounded_channel();
        let running = run(client, queued, pacing.clone());
        let task = AbortOnDropHandle::new(tokio::spawn(async move {
            if let Err(status) = running.await {
                tracing::debug!(%status, "the Raft stream to a node has ended");
            }
        }));
        Self { queue, pacing, task }
    }

    pub(super) fn has_ended(&self) -> bool {
        self.task.is_finished()
    }

    pub(super) fn send(&self, request: Request) -> Reply {
        let bytes = match &request {
            Request::Append(append) => payload_bytes(append),
            Request::Vote(_) => 0,
        };
        self.pacing.queued_bytes.fetch_add(bytes, Ordering::Relaxed);
        let bytes = QueuedBytes(self.pacing.queued_bytes.clone(), bytes);
        let (reply, replied) = oneshot::channel();
        drop(self.queue.send(Call { request, reply, _bytes: bytes }));
        replied
    }
}

pub(crate) fn payload_bytes(request: &pb::AppendEntriesRequest) -> usize {
    request.entries.iter().map(|entry| entry.payload.len()).sum()
}

async fn run(
    mut client: RaftClient<Connection>,
    queue: mpsc::UnboundedReceiver<Call>,
    pacing: Arc<Pacing>,
) -> Result<(), Status> {
    let calls = Arc::new(Mutex::new(Calls::default()));
    // Weak, so that the calls fail when this task ends, even if the connection hangs.
    let sending = Arc::downgrade(&calls);
    let requests = futures::stream::poll_fn(move |cx| match sending.upgrade() {
        Some(calls) => calls.lock().poll_request(cx),
        None => Poll::Ready(None),
    });
    let (accept, accepted) = oneshot::channel::<()>();
    let requests = futures::stream::pending().take_until(accepted).chain(requests);
    let mut responses = match within_timeout(client.exchange(requests)).await {
        Err(status) if status.code() == Code::Unimplemented => {
            drop(accept);
            pacing.set_older_release(true);
            return run_unary(client, queue).await;
        }
        opened => opened?,
    };
    pacing.set_older_release(false);
    calls.lock().queue = Some(queue);
    drop(accept);
    let receiving = async {
        while let Some(response) = responses.message().await? {
            calls.lock().complete(response);
        }
        Ok(())
    };
    tokio::select! {
        biased;
        ended = receiving => ended,
        () = expire(&calls) => Err(timed_out()),
    }
}

impl Calls {
    fn poll_request(&mut self, cx: &mut std::task::Context<'_>) -> Poll<Option<pb::RaftRequest>> {
        while let Some(queue) = &mut self.queue
            && let Some(Call { request, reply, .. }) = ready!(queue.poll_recv(cx))
        {
            if !reply.is_closed() {
                self.next_id += 1;
                self.sent.insert(self.next_id, (Instant::now(), reply));
                return Poll::Ready(Some(pb::RaftRequest {
                    id: self.next_id,
                    kind: Some(request),
                }));
            }
        }
        Poll::Ready(None)
    }

    fn complete(&mut self, response: pb::RaftResponse) {
        self.responses += 1;
        if let Some(((_, reply), response)) = self.sent.remove(&response.id).zip(response.kind) {
            drop(reply.send(response));
        }
    }
}

/// Resolves when the receiver hangs. While it responds at all, single requests get much longer:
/// sending them again would only add to its load.
async fn expire(calls: &Mutex<Calls>) {
    let mut last_response = (0, Instant::now());
    loop {
        sleep(limits::PEER_APPEND_TIMEOUT / 5).await;
        let mut calls = calls.lock();
        if calls.responses != last_response.0 {
            last_response = (calls.responses, Instant::now());
        }
        calls.sent.retain(|_, (at, _)| at.elapsed() < limits::BUSY_PEER_APPEND_TIMEOUT);
        let silent_since = calls.sent.values().next().map(|(at, _)| last_response.1.max(*at));
        if silent_since.is_some_and(|since| since.elapsed() >= limits::PEER_APPEND_TIMEOUT) {
            return;
        }
    }
}

/// Serves the queue for a node of an older release, until a call fails: it may have been upgraded.
async fn run_unary(
    client: RaftClient<Connection>,
    queue: mpsc::UnboundedReceiver<Call>,
) -> Result<(), Status> {
    let batches = UnboundedReceiverStream::new(queue).ready_chunks(limits::UNARY_BATCH_MAX);
    let sent = batches.map(|batch| send_unary(&client, batch));
    let mut sent = sent.buffer_unordered(limits::UNARY_BATCHES_IN_FLIGHT_MAX);
    while sent.next().await.transpose()?.is_some() {}
    Ok(())
}

async fn send_unary(client: &RaftClient<Connection>, batch: Vec<Call>) -> Result<(), Status> {
    let mut votes = Vec::new();
    // Small appends share the first call; each large one has its own.
    let mut appends = vec![Vec::new()];
    for Call { request, reply, .. } in batch {
        match request {
            Request::Append(append) if payload_bytes(&append) < limits::ENTRY_BYTES_SMALL => {
                appends[0].push((append, reply));
            }
            Request::Append(append) => appends.push(vec![(append, reply)]),
            Request::Vote(vote) => votes.push(async move {
                if let Ok(response) = within_timeout(client.clone().vote(vote)).await {
                    drop(reply.send(Response::Vote(response)));
                }
            }),
        }
    }
    appends.retain(|appends| !appends.is_empty());
    let appends = appends.into_iter().map(|appends| async move {
        // The call for heartbeats takes any append, in every release.
        let (heartbeats, replies): (_, Vec<_>) = appends.into_iter().unzip();
        let request = pb::HeartbeatsRequest { heartbeats };
        let results = within_timeout(client.clone().heartbeats(request)).await?.results;
        for (reply, result) in replies.into_iter().zip(results) {
            drop(
                reply.send(result.response.map_or(Response::Error(result.error), Response::Append)),
            );
        }
        Ok(())
    });
    join(join_all(appends), join_all(votes)).await.0.into_iter().collect()
}

async fn within_timeout<T>(
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> Result<T, Status> {
    Ok(timeout(limits::PEER_APPEND_TIMEOUT, call).await.map_err(|_| timed_out())??.into_inner())
}

fn timed_out() -> Status {
    Status::deadline_exceeded("the node does not respond")
}
