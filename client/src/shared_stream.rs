//! A gRPC stream that carries the independent calls of one connection, and matches each response to
//! its caller.
//!
//! An append is not idempotent, so one without an answer is never sent again here. It takes a
//! stream only AFTER the node has accepted that, and is a unary call until then.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use futures::{Stream, TryStreamExt as _};
use quipu_proto::{error_of_status, v1};
use tokio::sync::{mpsc, oneshot};
use tokio::task::AbortHandle;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// Limit on the calls in flight on one stream, equal to the node's limit.
pub(crate) const UNANSWERED_MAX: usize = 256;

/// One of this many calls opens the stream if there is none. So a program that appends once opens
/// none, and a node that refuses streams gets few more calls.
const OPENS_EVERY: u64 = 8;

/// The node's answer, or why the stream has ended without one.
pub(crate) type Reply<Answer> = Result<Answer, Status>;

/// The connection's handle. Dropping it closes the stream.
#[derive(Debug)]
pub(crate) struct SharedStream<Request, Reply>(pub(crate) Arc<Mutex<Calls<Request, Reply>>>);

/// The state that the callers share with the stream's task.
#[derive(Debug)]
pub(crate) struct Calls<Request, Reply> {
    /// Opens the stream, and receives its responses.
    pub(crate) task: Option<AbortHandle>,
    /// Set while the stream takes requests.
    pub(crate) requests: Option<mpsc::Sender<Request>>,
    /// The node is too old for this stream.
    pub(crate) is_unsupported: bool,
    /// The calls so far, including those that the stream could not take. It is also the last id.
    pub(crate) count: u64,
    /// The waiting callers, by request id.
    unanswered: BTreeMap<u64, oneshot::Sender<Reply>>,
}

impl<Request, Reply> Default for SharedStream<Request, Reply> {
    fn default() -> Self {
        let unanswered = BTreeMap::new();
        let calls =
            Calls { task: None, requests: None, is_unsupported: false, count: 0, unanswered };
        Self(Arc::new(Mutex::new(calls)))
    }
}

impl<Request, Reply> Drop for SharedStream<Request, Reply> {
    fn drop(&mut self) {
        if let Some(task) = lock(&self.0).task.take() {
            task.abort();
        }
    }
}

impl<Request, Reply> SharedStream<Request, Reply> {
    /// Whether the node has refused a request because the stream's login has ended, as when its
    /// user was created again. Only a new call logs in again, so the stream then takes no more
    /// requests, and ends after its last response.
    pub(crate) fn close_if_logged_out(&self, error: &v1::Error) -> bool {
        let is_logged_out = error.code() == v1::ErrorCode::Unauthenticated
            && error.outcome() == v1::Outcome::Definite;
        if is_logged_out {
            lock(&self.0).requests = None;
        }
        is_logged_out
    }
}

impl<Request: Send + 'static, Answer: Send + 'static> SharedStream<Request, Reply<Answer>> {
    /// Sends the request that `with_id` makes; `None` if the stream is full or not accepted yet.
    /// `open` returns the answers with their ids, or `None` if the node is too old.
    pub(crate) fn send_if_accepted<Opening, Answers>(
        &self,
        with_id: impl FnOnce(u64) -> Request,
        open: impl FnOnce(ReceiverStream<Request>) -> Opening,
    ) -> Option<oneshot::Receiver<Reply<Answer>>>
    where
        Opening: Future<Output = Result<Option<Answers>, Status>> + Send + 'static,
        Answers: Stream<Item = Result<(u64, Option<Answer>), Status>> + Send + Unpin,
    {
        let mut calls = lock(&self.0);
        let reply = calls.send(with_id);
        if calls.may_open() && calls.count.is_multiple_of(OPENS_EVERY) {
            let (sender, requests) = mpsc::channel(UNANSWERED_MAX);
            let (shared, opening) = (Arc::clone(&self.0), open(ReceiverStream::new(requests)));
            let forward_answers = async move {
                let forwarded = async {
                    let Some(mut answers) = opening.await? else {
                        lock(&shared).is_unsupported = true;
                        return Ok(());
                    };
                    lock(&shared).requests = Some(sender);
                    while let Some((request_id, result)) = answers.try_next().await? {
                        answer(&shared, request_id, result.map(Ok));
                    }
                    Ok(())
                };
                let status = status_for_unanswered(forwarded.await);
                let callers = lock(&shared).end();
                callers.into_iter().for_each(|caller| drop(caller.send(Err(status.clone()))));
            };
            calls.task = Some(tokio::spawn(forward_answers).abort_handle());
        }
        reply
    }
}

impl<Request, Reply> Calls<Request, Reply> {
    pub(crate) fn may_open(&self) -> bool {
        self.task.is_none() && !self.is_unsupported
    }

    /// Sends the request that `with_id` makes. `None` if the stream is not open, or is full.
    pub(crate) fn send(
        &mut self,
        with_id: impl FnOnce(u64) -> Request,
    ) -> Option<oneshot::Receiver<Reply>> {
        self.count += 1;
        let requests = self.requests.as_ref().filter(|_| self.unanswered.len() < UNANSWERED_MAX)?;
        requests.try_send(with_id(self.count)).ok()?;
        let (caller, reply) = oneshot::channel();
        self.unanswered.insert(self.count, caller);
        Some(reply)
    }

    /// Notes that the stream has ended, and returns the callers that have no response.
    pub(crate) fn end(&mut self) -> Vec<oneshot::Sender<Reply>> {
        self.task = None;
        self.requests = None;
        std::mem::take(&mut self.unanswered).into_values().collect()
    }
}

/// Passes a response to its caller. Without a `reply`, the caller's receiver fails.
pub(crate) fn answer<Request, Reply>(
    calls: &Mutex<Calls<Request, Reply>>,
    request_id: u64,
    reply: Option<Reply>,
) {
    let caller = lock(calls).unanswered.remove(&request_id);
    if let (Some(caller), Some(reply)) = (caller, reply) {
        // The caller may have given up.
        let _ = caller.send(reply);
    }
}

fn status_for_unanswered(end: Result<(), Status>) -> Status {
    let is_stopping = |error: v1::Error| error.code() == v1::ErrorCode::Stopping;
    match end {
        // A node that stops has first answered every request that it has read.
        Err(status) if error_of_status(&status).is_some_and(is_stopping) => status,
        // Any other status is about the stream, and leaves the outcome of each append unknown.
        Err(status) => Status::unavailable(status.message()),
        Ok(()) => unanswered(),
    }
}

pub(crate) fn unanswered() -> Status {
    Status::unavailable("the stream of appends gave no answer")
}

pub(crate) fn lock<T>(calls: &Mutex<T>) -> MutexGuard<'_, T> {
    calls.lock().expect("no panic while the lock is held")
}
