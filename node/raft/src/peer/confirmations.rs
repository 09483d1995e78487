//! Sends leadership confirmation requests to one node, on a single stream for all groups.
//!
//! Every linearizable read waits for a confirmation, and a unary call for each would cost both
//! sides several times as much. Requests that are queued together share one message.
//!
//! A missing response counts as "not confirmed"; the caller then falls back to heartbeats.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::StreamExt as _;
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
pub(super) struct Confirmations(Mutex<Option<mpsc::Sender<Question>>>);

struct Question {
    request: pb::ConfirmLeaderRequest,
    answer: oneshot::Sender<bool>,
}

/// The requests of one stream that await a response.
#[derive(Default)]
struct Unanswered {
    /// The waiting callers, grouped by message, oldest first.
    askers: VecDeque<Vec<oneshot::Sender<bool>>>,
    /// The other node has announced that it accepts several requests in one message.
    takes_more: bool,
}

impl Confirmations {
    /// Whether the remote replica confirms the leader within `deadline`. `client` supplies the
    /// connection if a stream has to be opened.
    pub(super) async fn ask(
        &self,
        request: pb::ConfirmLeaderRequest,
        deadline: Duration,
        client: impl FnOnce() -> Option<RaftClient<Connection>>,
    ) -> bool {
        let (answer, answered) = oneshot::channel();
        let Some(questions) = self.questions(client) else { return false };
        if questions.try_send(Question { request, answer }).is_err() {
            return false;
        }
        matches!(timeout(deadline, answered).await, Ok(Ok(true)))
    }

    fn questions(
        &self,
        client: impl FnOnce() -> Option<RaftClient<Connection>>,
    ) -> Option<mpsc::Sender<Question>> {
        let mut open = locked(&self.0);
        if let Some(questions) = open.as_ref().filter(|questions| !questions.is_closed()) {
            return Some(questions.clone());
        }
        let client = client()?;
        let (sender, questions) = mpsc::channel(limits::CONFIRMATIONS_QUEUED_MAX);
        node_runtime::env::spawn(async move {
            // Waiting callers learn of a failure when their senders are dropped.
            let _ = pass_answers(client, questions).await;
        });
        *open = Some(sender.clone());
        Some(sender)
    }

    /// Drops the stream, so that the next request opens a new one.
    pub(super) fn reset(&self) {
        locked(&self.0).take();
    }
}

async fn pass_answers(
    mut client: RaftClient<Connection>,
    questions: mpsc::Receiver<Question>,
) -> Result<(), Status> {
    let unanswered = Arc::new(Mutex::new(Unanswered::default()));
    let asked = unanswered.clone();
    let waiting = ReceiverStream::new(questions).ready_chunks(limits::CONFIRMATIONS_AT_ONCE);
    let requests = waiting.flat_map(move |all| futures::stream::iter(locked(&asked).ask(all)));
    let mut answers = client.confirm_leader(requests).await?.into_inner();
    while let Some(answer) = answers.message().await? {
        locked(&unanswered).answer(answer);
    }
    Ok(())
}

impl Unanswered {
    fn ask(&mut self, questions: Vec<Question>) -> Vec<pb::ConfirmLeaderRequest> {
        let mut messages: Vec<pb::ConfirmLeaderRequest> = Vec::new();
        for Question { request, answer } in questions {
            match messages.last_mut().zip(self.askers.back_mut()).filter(|_| self.takes_more) {
                Some((message, askers)) => {
                    message.more.push(request);
                    askers.push(answer);
                }
                None => {
                    messages.push(request);
                    self.askers.push_back(vec![answer]);
                }
            }
        }
        messages
    }

    fn answer(&mut self, answer: pb::ConfirmLeaderResponse) {
        self.takes_more = answer.takes_more;
        let answers = std::iter::once(answer.confirmed).chain(answer.more);
        for (asker, confirmed) in self.askers.pop_front().into_iter().flatten().zip(answers) {
            // The caller may have timed out.
            let _ = asker.send(confirmed);
        }
    }
}

fn locked<T>(state: &Mutex<T>) -> MutexGuard<'_, T> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn three_questions() -> (Vec<Question>, Vec<oneshot::Receiver<bool>>) {
        let question = |term| {
            let (answer, answered) = oneshot::channel();
            let request = pb::ConfirmLeaderRequest { term, ..Default::default() };
            (Question { request, answer }, answered)
        };
        (1..=3).map(question).unzip()
    }

    #[test]
    fn questions_share_a_message_once_the_other_node_takes_that_and_each_gets_its_own_answer() {
        let answer =
            |confirmed, more| pb::ConfirmLeaderResponse { confirmed, more, takes_more: true };
        let mut unanswered = Unanswered::default();
        let ((first, single), (second, shared)) = (three_questions(), three_questions());
        assert_eq!(unanswered.ask(first).len(), 3);
        unanswered.answer(answer(true, Vec::new()));
        let [message] = &unanswered.ask(second)[..] else { panic!("more than one message") };
        assert_eq!([message.term, message.more[0].term, message.more[1].term], [1, 2, 3]);
        unanswered.answer(answer(false, Vec::new()));
        unanswered.answer(answer(true, Vec::new()));
        unanswered.answer(answer(false, vec![false, true]));
        let heard = single.into_iter().chain(shared).map(|mut it| it.try_recv().unwrap());
        assert_eq!(heard.collect::<Vec<_>>(), [true, false, true, false, false, true]);
    }
}
