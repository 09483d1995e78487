//! One append stream to one node.
//!
//! The stream's task makes no decisions. It opens the stream, forwards responses, and reports once
//! why the stream ended; the sender then knows which requests were never answered.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_proto::v1::{AppendStreamRequest, AppendStreamResponse, append_stream_response};
use tokio::sync::{mpsc, oneshot};
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;

use crate::calls::{SUSPECT_AFTER, SUSPECT_AGAIN};
use crate::client::Shared;
use crate::connections::Connection;
use crate::error::{CallError, Code, Outcome};
use crate::read::log_client;

/// Limit on the requests in flight on one stream. The node also limits them, by not reading.
pub(crate) const UNANSWERED_MAX: usize = 1024;

/// The sender's end of a stream.
#[derive(Debug)]
pub(crate) struct AppendStream {
    pub(crate) number: u64,
    requests: mpsc::Sender<AppendStreamRequest>,
    /// The requests in flight, by id. Ids increase, so the first is the oldest.
    pub(crate) unanswered: BTreeMap<u64, InFlight>,
    /// Lanes that are waiting for capacity on this stream.
    pub(crate) blocked_lanes: BTreeSet<usize>,
    /// Sends the reason for closing the stream; `None` once that was done.
    give_up: Option<oneshot::Sender<CallError>>,
    /// When the client last checked with other nodes whether this one still leads.
    suspected_at: Option<Instant>,
    /// When the last response arrived.
    responded_at: Instant,
    /// When a later request was first answered while the oldest one was still pending.
    overtaken_at: Option<Instant>,
    task: AbortHandle,
}

/// The batch that a request in flight carries.
#[derive(Debug, Clone, Copy)]
pub(crate) struct InFlight {
    pub(crate) lane: usize,
    pub(crate) batch: u64,
    pub(crate) sent_at: Instant,
}

/// An event that a stream's task sends to the sender.
#[derive(Debug)]
pub(crate) struct StreamEvent {
    pub(crate) address: String,
    pub(crate) number: u64,
    pub(crate) what: StreamUpdate,
}

#[derive(Debug)]
pub(crate) enum StreamUpdate {
    Response(AppendStreamResponse),
    /// The stream has ended. This is its last event.
    Ended(CallError),
}

impl AppendStream {
    /// Opens a stream to `address`; its events go to `events`.
    pub(crate) fn open<E>(
        shared: Arc<Shared>,
        address: String,
        number: u64,
        events: mpsc::Sender<E>,
        tasks: &mut JoinSet<()>,
    ) -> AppendStream
    where
        E: From<StreamEvent> + Send + 'static,
    {
        let (requests, receiver) = mpsc::channel(UNANSWERED_MAX);
        let (give_up, close_reason) = oneshot::channel();
        let stream_task = StreamTask { shared, address, number, events };
        let task = tasks.spawn(async move {
            let why = stream_task.run(receiver, close_reason).await;
            stream_task.report(StreamUpdate::Ended(why)).await;
        });
        AppendStream {
            number,
            requests,
            unanswered: BTreeMap::new(),
            blocked_lanes: BTreeSet::new(),
            give_up: Some(give_up),
            suspected_at: None,
            responded_at: Instant::now(),
            overtaken_at: None,
            task,
        }
    }

    pub(crate) fn has_capacity(&self) -> bool {
        self.unanswered.len() < UNANSWERED_MAX
    }

    /// Sends a request. If the stream has ended, the request is dropped silently; when the end is
    /// reported, all unanswered requests count as sent.
    pub(crate) fn send(&mut self, request: AppendStreamRequest, in_flight: InFlight) {
        assert!(self.has_capacity(), "the sender asks first");
        self.unanswered.insert(request.request_id, in_flight);
        // Never full: the channel holds as many as may be unanswered.
        let _ = self.requests.try_send(request);
    }

    /// Removes and returns the request that was answered; `None` if there is no such request.
    pub(crate) fn answered(&mut self, request: u64, now: Instant) -> Option<InFlight> {
        self.responded_at = now;
        let is_oldest = self.unanswered.keys().next() == Some(&request);
        let in_flight = self.unanswered.remove(&request)?;
        if is_oldest {
            self.overtaken_at = None;
        } else {
            self.overtaken_at.get_or_insert(now);
        }
        Some(in_flight)
    }

    /// Returns when the stream counts as stuck unless a response arrives; `None` if none is
    /// pending.
    ///
    /// A node that still responds is slow, not stuck, because requests may queue for long in a full
    /// stream. But it reads them in order, and answers each within `timeout` of reading it. So the
    /// oldest request is lost once `timeout` has passed since a later one was answered.
    pub(crate) fn stuck_at(&self, timeout: Duration) -> Option<Instant> {
        let oldest = self.unanswered.values().next().filter(|_| self.give_up.is_some())?;
        let since = self.overtaken_at.unwrap_or(oldest.sent_at.max(self.responded_at));
        Some(since + timeout)
    }

    /// Returns when to check whether the node still leads, unless a response arrives first.
    pub(crate) fn suspect_at(&self) -> Option<Instant> {
        let oldest = self.unanswered.values().next().filter(|_| self.give_up.is_some())?;
        let first = oldest.sent_at.max(self.responded_at) + SUSPECT_AFTER;
        Some(self.suspected_at.map_or(first, |at| first.max(at + SUSPECT_AGAIN)))
    }

    /// Records that a leadership check has started.
    pub(crate) fn suspect(&mut self, now: Instant) {
        self.suspected_at = Some(now);
    }

    /// Whether a leadership check has started since the last response.
    pub(crate) fn is_suspected(&self) -> bool {
        self.suspected_at.is_some_and(|at| at > self.responded_at)
    }

    /// Closes the stream, which then reports `why` as the reason.
    pub(crate) fn give_up(&mut self, why: CallError) {
        if let Some(give_up) = self.give_up.take() {
            // If the stream has ended already, it reports its own reason.
            let _ = give_up.send(why);
        }
    }
}

impl Drop for AppendStream {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// The task's end of a stream.
struct StreamTask<E> {
    shared: Arc<Shared>,
    address: String,
    number: u64,
    events: mpsc::Sender<E>,
}

impl<E: From<StreamEvent>> StreamTask<E> {
    /// Runs the stream until it ends, and returns the reason.
    async fn run(
        &self,
        requests: mpsc::Receiver<AppendStreamRequest>,
        mut give_up: oneshot::Receiver<CallError>,
    ) -> CallError {
        let gone = || CallError::local(Code::Closed, "the producer is gone".to_owned());
        let connected = tokio::select! {
            biased;
            why = &mut give_up => return why.unwrap_or_else(|_| gone()),
            connected = self.shared.connection(&self.address) => connected,
        };
        let connection = match connected {
            Ok(connection) => connection,
            Err(error) => return error,
        };
        let mut why = tokio::select! {
            biased;
            why = give_up => why.unwrap_or_else(|_| gone()),
            why = self.forward_responses(&connection, requests) => why,
        };
        let is_misrouted = self.shared.is_from_wrong_node(&self.address, &connection, &why);
        why.retriable |= is_misrouted || connection.has_outdated_token(&why);
        if is_misrouted || why.is_about_the_connection() {
            self.shared.on_broken(&self.address, &connection);
        }
        why
    }

    async fn forward_responses(
        &self,
        connection: &Connection,
        requests: mpsc::Receiver<AppendStreamRequest>,
    ) -> CallError {
        let mut log = log_client(connection.channel.clone());
        let opened = log.append_stream(ReceiverStream::new(requests)).await;
        let mut responses = match opened {
            Ok(responses) => responses.into_inner(),
            Err(status) => return ended_by(&self.address, &status),
        };
        loop {
            match responses.message().await {
                Ok(Some(mut response)) => {
                    let end = self.retry_on_new_stream(connection, &mut response);
                    self.report(StreamUpdate::Response(response)).await;
                    if let Some(why) = end {
                        return why;
                    }
                }
                Ok(None) => {
                    let message = format!("{}: the node ended the stream", self.address);
                    return CallError::local(Code::ConnectionLost, message);
                }
                Err(status) => return ended_by(&self.address, &status),
            }
        }
    }

    /// Returns why the stream must end, if the wrong node has rejected the append or the stream's
    /// token has ended. A new stream may take it, so the error is made retriable.
    fn retry_on_new_stream(
        &self,
        connection: &Connection,
        response: &mut AppendStreamResponse,
    ) -> Option<CallError> {
        let Some(append_stream_response::Result::Error(error)) = &mut response.result else {
            return None;
        };
        let rejection = CallError::of_node(error.clone());
        let why = if self.shared.is_from_wrong_node(&self.address, connection, &rejection) {
            let message = format!("{}: another node answers there", self.address);
            CallError::local(Code::ConnectionLost, message)
        } else if connection.has_outdated_token(&rejection) {
            CallError { retriable: true, outcome: Outcome::Unknown, ..rejection }
        } else {
            return None;
        };
        error.retriable = true;
        Some(why)
    }

    async fn report(&self, what: StreamUpdate) {
        let event = StreamEvent { address: self.address.clone(), number: self.number, what };
        // If the sender is gone, it has aborted this task.
        let _ = self.events.send(event.into()).await;
    }
}

/// Converts the status that ended the stream. Even a definite error says nothing about the requests
/// that the node had already read, so the outcome is unknown.
fn ended_by(address: &str, status: &tonic::Status) -> CallError {
    let error = CallError::of_status(address, status);
    match error.code {
        Code::Unreachable => error,
        _ => CallError { outcome: Outcome::Unknown, ..error },
    }
}
