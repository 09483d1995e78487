//! Sends leadership confirmation requests to one node, on a single stream for all groups.
//!
//! Every linearizable read waits for a confirmation, and a unary call for each would cost both
//! sides several times as much. Requests that are queued together share one message.
//!
//! A missing response counts as "not confirmed"; the caller then falls back to heartbeats.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use parking_lot::Mutex;
use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::raft_client::RaftClient;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use super::connection::Connection;
use node_runtime::limits;

/// The confirmation stream to one node, opened by the first request.
#[derive(Default)]
pub(super) struct Confirmations(Mutex<Option<mpsc::Sender<QueuedRequest>>>);

struct QueuedRequest {
    request: pb::ConfirmLeaderRequest,
    reply: oneshot::Sender<bool>,
}

/// The requests of one stream that await a response.
#[derive(Default)]
struct InFlight {
    /// The waiting callers, grouped by message, oldest first.
    waiters: VecDeque<Vec<oneshot::Sender<bool>>>,
    /// The other node has announced that it accepts several requests in one message.
    takes_more: bool,
}

impl Confirmations {
    /// Whether the remote replica confirms the leader within `deadline`. `client` supplies the
    /// connection if a stream has to be opened.
    pub(super) async fn confirm(
        &self,
        request: pb::ConfirmLeaderRequest,
        deadline: Duration,
        client: impl FnOnce() -> Option<RaftClient<Connection>>,
    ) -> bool {
        let (reply, replied) = oneshot::channel();
        let Some(queue) = self.sender(client) else { return false };
        if queue.try_send(QueuedRequest { request, reply }).is_err() {
            return false;
        }
        matches!(timeout(deadline, replied).await, Ok(Ok(true)))
    }

    fn sender(
        &self,
        client: impl FnOnce() -> Option<RaftClient<Connection>>,
    ) -> Option<mpsc::Sender<QueuedRequest>> {
        let mut open = self.0.lock();
        if let Some(queue) = open.as_ref().filter(|queue| !queue.is_closed()) {
            return Some(queue.clone());
        }
        let client = client()?;
        let (sender, queue) = mpsc::channel(limits::CONFIRMATIONS_QUEUED_MAX);
        node_runtime::env::spawn(async move {
            // Waiting callers learn of a failure when their senders are dropped.
            let _ = run_stream(client, queue).await;
        });
        *open = Some(sender.clone());
        Some(sender)
    }

    /// Drops the stream, so that the next request opens a new one.
    pub(super) fn reset(&self) {
        self.0.lock().take();
    }
}

async fn run_stream(
    mut client: RaftClient<Connection>,
    queue: mpsc::Receiver<QueuedRequest>,
) -> Result<(), Status> {
    let in_flight = Arc::new(Mutex::new(InFlight::default()));
    let sending = in_flight.clone();
    let waiting = ReceiverStream::new(queue).ready_chunks(limits::CONFIRMATIONS_AT_ONCE);
    let requests = waiting.flat_map(move |all| futures::stream::iter(sending.lock().enqueue(all)));
    let mut replies = client.confirm_leader(requests).await?.into_inner();
    while let Some(reply) = replies.message().await? {
        in_flight.lock().complete(reply);
    }
    Ok(())
}

impl InFlight {
    fn enqueue(&mut self, queue: Vec<QueuedRequest>) -> Vec<pb::ConfirmLeaderRequest> {
        let mut messages: Vec<pb::ConfirmLeaderRequest> = Vec::new();
        for QueuedRequest { request, reply } in queue {
            match messages.last_mut().zip(self.waiters.back_mut()).filter(|_| self.takes_more) {
                Some((message, waiters)) => {
                    message.more.push(request);
                    waiters.push(reply);
                }
                None => {
                    messages.push(request);
                    self.waiters.push_back(vec![reply]);
                }
            }
        }
        messages
    }

    fn complete(&mut self, reply: pb::ConfirmLeaderResponse) {
        self.takes_more = reply.takes_more;
        let replies = std::iter::once(reply.confirmed).chain(reply.more);
        for (waiter, confirmed) in self.waiters.pop_front().into_iter().flatten().zip(replies) {
            // The caller may have timed out.
            let _ = waiter.send(confirmed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_requests() -> (Vec<QueuedRequest>, Vec<oneshot::Receiver<bool>>) {
        let queued = |term| {
            let (reply, replied) = oneshot::channel();
            let request = pb::ConfirmLeaderRequest { term, ..Default::default() };
            (QueuedRequest { request, reply }, replied)
        };
        (1..=3).map(queued).unzip()
    }

    #[test]
    fn requests_are_batched_once_the_peer_supports_it_and_get_their_own_responses() {
        let reply =
            |confirmed, more| pb::ConfirmLeaderResponse { confirmed, more, takes_more: true };
        let mut in_flight = InFlight::default();
        let (first, single) = three_requests();
        let (second, shared) = three_requests();
        assert_eq!(in_flight.enqueue(first).len(), 3);
        in_flight.complete(reply(true, Vec::new()));
        let [message] = &in_flight.enqueue(second)[..] else { panic!("more than one message") };
        assert_eq!([message.term, message.more[0].term, message.more[1].term], [1, 2, 3]);
        in_flight.complete(reply(false, Vec::new()));
        in_flight.complete(reply(true, Vec::new()));
        in_flight.complete(reply(false, vec![false, true]));
        let results =
            single.into_iter().chain(shared).map(|mut receiver| receiver.try_recv().unwrap());
        assert_eq!(results.collect::<Vec<_>>(), [true, false, true, false, false, true]);
    }
}
