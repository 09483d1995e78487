//! Backdates each pipelined append to the send time of the oldest request still in flight.
//!
//! openraft treats the send time of an acknowledged request as proof of leadership at that time,
//! and read indexes and staleness rely on it. But the acknowledgement of an entry also counts for
//! later requests without entries, and one of those is sent whenever the commit index grows. So a
//! response that was delayed for seconds, while a new leader was elected, could count for a request
//! that was just sent. With backdating, a response never proves more than it should; heartbeats
//! keep the proof fresh.

#[cfg(test)]
mod tests;

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use futures::{Stream, StreamExt};
use openraft::Instant as _;
use parking_lot::{Mutex, MutexGuard};

use super::runtime::{RaftInstant, with_frozen_clock};

/// Tracks the requests of one stream that await a response. Clones share the state.
#[derive(Debug, Clone, Default)]
pub(super) struct InFlight(Arc<Mutex<Sent>>);

#[derive(Debug, Default)]
struct Sent {
    /// The send times, oldest first.
    at: VecDeque<RaftInstant>,
    /// The oldest request has its response, but openraft may not have processed it yet.
    responded: bool,
}

impl InFlight {
    /// Wraps the request stream, to backdate each request and record its send time.
    pub(super) fn requests<S>(&self, requests: S) -> Requests<S> {
        Requests { requests, in_flight: self.clone() }
    }

    /// Wraps the response stream, which must yield one response per request, in order.
    pub(super) fn responses<S>(&self, responses: S) -> Responses<S> {
        Responses { responses, in_flight: self.clone() }
    }

    /// Records that a delayed request was replaced by the newest one, which inherits its send time.
    pub(super) fn superseded(&self) {
        self.sent().at.pop_back();
    }

    fn sent(&self) -> MutexGuard<'_, Sent> {
        self.0.lock()
    }
}

/// See [`InFlight::requests`].
pub(super) struct Requests<S> {
    requests: S,
    in_flight: InFlight,
}

/// See [`InFlight::responses`].
pub(super) struct Responses<S> {
    responses: S,
    in_flight: InFlight,
}

impl<S: Stream + Unpin> Stream for Requests<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        let now = RaftInstant::now();
        let oldest = self.in_flight.sent().at.front().copied();
        let polled = with_frozen_clock(oldest, || self.requests.poll_next_unpin(cx));
        if let Poll::Ready(Some(_)) = &polled {
            self.in_flight.sent().at.push_back(now);
        }
        polled
    }
}

impl<S: Stream + Unpin> Stream for Responses<S> {
    type Item = S::Item;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<S::Item>> {
        {
            let mut sent = self.in_flight.sent();
            // Only now has openraft processed the last response; until then it could count for new
            // requests.
            if std::mem::take(&mut sent.responded) {
                sent.at.pop_front();
            }
        }
        let polled = self.responses.poll_next_unpin(cx);
        if let Poll::Ready(Some(_)) = &polled {
            self.in_flight.sent().responded = true;
        }
        polled
    }
}
