//! Sends a leader's entries to one follower: pipelined within a window, and paced after a failure.
//!
//! A follower that is catching up needs a permit of its node for each append, BEFORE the entries
//! are read. So however many groups are behind, they hold little memory and leave room for others.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use parking_lot::Mutex;
use quipu_proto::peer::v1::raft_request::Kind;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{sleep, timeout};

use super::network::{Route, RpcError, unreachable};
use super::types::Types;
use super::{tail, wire};
use crate::peer::{Lane, Pacing, Reply, payload_bytes};
use node_runtime::admission::Permit;
use node_runtime::limits;

type Request = AppendEntriesRequest<Types>;
type Response = Result<AppendResult<Types>, RpcError>;

#[derive(Debug, thiserror::Error)]
#[error("its node is down")]
struct NodeDownError;

/// What a route remembers from one stream of appends to the next.
#[derive(Default)]
pub(super) struct Progress(Mutex<ProgressState>);

#[derive(Default)]
struct ProgressState {
    /// Failures since the last response.
    failures: u32,
    /// The follower has not been sent the whole log since the last failure.
    is_recovering: bool,
    /// The index after the last acknowledged entry.
    matched_end: Option<u64>,
}

impl Progress {
    pub(super) fn failed(&self) {
        let mut state = self.0.lock();
        state.failures = state.failures.saturating_add(1);
        state.is_recovering = true;
    }

    /// Waits before the next attempt: after a failure, and while the node is down. Fails from time
    /// to time while it stays down, because openraft purges nothing that an open stream may need.
    pub(super) async fn back_off(&self, pacing: &Pacing) -> Result<(), RpcError> {
        let failures = self.0.lock().failures;
        if pacing.is_down() {
            let waited = timeout(doubled(limits::DOWN_NODE_WAIT, failures), pacing.up()).await;
            self.failed();
            waited.map_err(|_| unreachable(NodeDownError))?;
            self.0.lock().failures = 0;
        } else if failures > 0 {
            sleep(doubled(limits::REPLICATION_BACKOFF, failures - 1)).await;
        }
        Ok(())
    }
}

/// Exponential backoff, with jitter so that groups that failed together don't retry together.
fn doubled(first: Duration, times: u32) -> Duration {
    let wait = first * (1 << times.min(limits::REPLICATION_DOUBLINGS));
    let percent = u32::try_from(node_runtime::env::random_u64() % 50).unwrap_or(0);
    wait - wait * percent / 100
}

/// Counts an append against the limits of the follower's node and of this node's recovery.
struct CatchUpPermit {
    _slot: OwnedSemaphorePermit,
    _admitted: Option<Permit>,
}

/// An append that awaits its response.
struct Sent {
    reply: Reply,
    bytes: usize,
    _permit: Option<CatchUpPermit>,
}

struct Pipeline<'r> {
    route: &'r Route,
    pacing: Arc<Pacing>,
    /// `None` after the last request.
    requests: Option<BoxStream<'r, (Request, Option<CatchUpPermit>)>>,
    has_started: bool,
    lane: Lane,
    sent: VecDeque<Sent>,
    sent_bytes: usize,
    #[cfg(quipu_zoo)]
    planted: super::planted::Sent,
}

/// Sends `input` to the route's follower, and returns the responses in order. All waiting happens
/// inside the returned stream, because only there can openraft cancel it.
pub(super) fn replicate(
    route: &Route,
    input: impl Stream<Item = Request> + Send + Unpin + 'static,
) -> BoxStream<'_, Response> {
    let (readers, follower) = (route.network.readers.clone(), route.target.replica);
    let is_unread = move || readers.is_follower_unread(follower);
    let requests = route.network.notices.hold(input, is_unread);
    let pacing = route.link().pacing().clone();
    let pipeline = Pipeline {
        route,
        requests: Some(paced(route, pacing.clone(), requests.boxed()).boxed()),
        pacing,
        has_started: false,
        lane: Lane::Appends,
        sent: VecDeque::new(),
        sent_bytes: 0,
        #[cfg(quipu_zoo)]
        planted: super::planted::Sent::default(),
    };
    let responses = futures::stream::unfold(Box::new(pipeline), async |mut pipeline| {
        Some((pipeline.next_response().await?, pipeline))
    });
    responses.boxed()
}

/// Takes each request from openraft only when it may be sent.
fn paced<'r>(
    route: &'r Route,
    pacing: Arc<Pacing>,
    requests: BoxStream<'static, Request>,
) -> impl Stream<Item = (Request, Option<CatchUpPermit>)> + Send + 'r {
    let start = (requests, pacing, route.progress.0.lock().matched_end);
    futures::stream::unfold(start, move |(mut requests, pacing, next)| async move {
        let cached = route.network.log.cached_range();
        let is_behind = next.is_none_or(|next| next < cached.end);
        let is_recovering = route.progress.0.lock().is_recovering;
        let is_on_disk = next.is_some_and(|next| next < cached.start);
        let is_paced = is_behind && (is_recovering || is_on_disk || pacing.is_congested());
        let (request, permit) = if is_paced && route.network.recovery.is_some() {
            Box::pin(with_permit(route, &pacing, &mut requests)).await?
        } else {
            (requests.next().await?, None)
        };
        let last = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let next = last.map_or(0, |last| last.index() + 1);
        if is_recovering && next >= cached.end {
            route.progress.0.lock().is_recovering = false;
        }
        Some(((request, permit), (requests, pacing, Some(next))))
    })
}

async fn with_permit(
    route: &Route,
    pacing: &Pacing,
    requests: &mut BoxStream<'static, Request>,
) -> Option<(Request, Option<CatchUpPermit>)> {
    let permit = pacing.catch_up_permit().await;
    if let Ok(request) = timeout(limits::CATCH_UP_READ_WITHIN, requests.next()).await {
        let request = request?;
        let bytes = request.entries.iter().map(tail::payload_bytes).sum();
        let admitted = route.network.admit_recovery(bytes).await;
        let permit = permit.map(|slot| CatchUpPermit { _slot: slot, _admitted: admitted });
        return Some((request, permit));
    }
    // There is nothing to send after all, as after a snapshot.
    drop(permit);
    Some((requests.next().await?, None))
}

impl Pipeline<'_> {
    async fn next_response(&mut self) -> Option<Response> {
        if !std::mem::replace(&mut self.has_started, true)
            && let Err(error) = Box::pin(self.route.progress.back_off(&self.pacing)).await
        {
            return Some(Err(error));
        }
        let response = self.exchange().await?;
        match &response {
            Ok(result) => {
                let mut progress = self.route.progress.0.lock();
                progress.failures = 0;
                progress.matched_end =
                    result.as_ref().ok().map(|last| last.map_or(0, |last| last.index() + 1));
            }
            Err(_) => self.route.progress.failed(),
        }
        #[cfg(quipu_zoo)]
        let response = response.map(|result| self.planted.count(result));
        Some(response)
    }

    /// Sends what the window allows, until the oldest append has its response.
    async fn exchange(&mut self) -> Option<Response> {
        loop {
            let appends_max =
                if self.pacing.is_older_release() { 1 } else { limits::APPENDS_IN_FLIGHT_MAX };
            let has_room =
                self.sent.len() < appends_max && self.sent_bytes < limits::APPEND_STREAM_BYTES_MAX;
            let requests = self.requests.as_mut().filter(|_| has_room);
            let oldest = self.sent.front_mut();
            tokio::select! {
                biased;
                Some(reply) = async { Some((&mut oldest?.reply).await) } => {
                    self.sent_bytes -= self.sent.pop_front()?.bytes;
                    return Some(self.route.append_result(reply));
                }
                Some(request) = async { Some(requests?.next().await) } => match request {
                    Some((request, permit)) => if let Err(error) = self.send(&request, permit) {
                        return Some(Err(error));
                    },
                    None => self.requests = None,
                },
                else => return None,
            }
        }
    }

    fn send(&mut self, request: &Request, permit: Option<CatchUpPermit>) -> Result<(), RpcError> {
        #[cfg(quipu_zoo)]
        self.planted.note(request);
        // Appends on two connections could overtake each other.
        if self.sent.is_empty() {
            let is_urgent = self.route.network.tasks.is_urgent() && permit.is_none();
            self.lane = if is_urgent { Lane::UrgentAppends } else { Lane::Appends };
        }
        let request = wire::append_to_pb(self.route.target.clone(), request);
        let bytes = payload_bytes(&request);
        let reply = self.route.send(self.lane, Kind::Append(request))?;
        self.sent.push_back(Sent { reply, bytes, _permit: permit });
        self.sent_bytes += bytes;
        Ok(())
    }
}
