//! Batches concurrent read index requests into rounds.
//!
//! A read index is valid for every read that began before its confirmation was sent. So while one
//! round is in flight, new readers wait for the next, which serves them all. The number of rounds
//! depends on the round-trip time and not on the number of readers.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::{BoxFuture, Shared};
use node_core::position::RaftPosition;
use node_core::zoo::{self, Bug};
use openraft::error::RaftError;
use openraft::raft::ReadPolicy;
use parking_lot::Mutex;

use super::group::{RaftGroupError, ReplicaAddr, error_of, stopped};
use super::types::{Raft, term_of};
use node_runtime::limits;
use node_runtime::run_queue::TaskGroup;

type ReadIndexResult = Result<RaftPosition, RaftGroupError>;
type Round = Shared<BoxFuture<'static, ReadIndexResult>>;

/// The rounds of one replica, and the leader that they go to (`None` is the local replica). A new
/// leader gets a new queue, so that an unresponsive old one blocks no reader.
pub(super) struct ReadRounds {
    current: Mutex<(Option<ReplicaAddr>, Arc<RoundQueue>)>,
    tasks: Arc<TaskGroup>,
}

impl ReadRounds {
    pub(super) fn new(tasks: Arc<TaskGroup>) -> Self {
        Self { current: Mutex::default(), tasks }
    }

    /// Returns the result of a round that starts after this call. `fetch` is used only if this
    /// caller creates the round, and times out after [`limits::READ_INDEX_TIMEOUT`].
    pub(super) async fn join<A>(
        &self,
        leader: Option<ReplicaAddr>,
        fetch: impl FnOnce() -> A,
    ) -> ReadIndexResult
    where
        A: Future<Output = ReadIndexResult> + Send + 'static,
    {
        let queue = {
            let mut current = self.current.lock();
            if current.0 != leader {
                *current = (leader, Arc::default());
            }
            current.1.clone()
        };
        queue.join(&self.tasks, fetch).await
    }
}

/// The rounds for one leader: at most one is in flight, and one collects readers.
#[derive(Default)]
struct RoundQueue {
    next: Arc<Mutex<Option<Round>>>,
    turn: Arc<tokio::sync::Mutex<()>>,
}

impl RoundQueue {
    /// Joins the next round, or creates it. A round is aborted when its last handle is dropped.
    async fn join<A>(&self, tasks: &Arc<TaskGroup>, fetch: impl FnOnce() -> A) -> ReadIndexResult
    where
        A: Future<Output = ReadIndexResult> + Send + 'static,
    {
        let round = {
            let mut next = self.next.lock();
            next.get_or_insert_with(|| self.round(tasks, fetch())).clone()
        };
        round.await
    }

    fn round(
        &self,
        tasks: &Arc<TaskGroup>,
        request: impl Future<Output = ReadIndexResult> + Send + 'static,
    ) -> Round {
        // A weak reference, or the round would keep itself alive.
        let next = Arc::downgrade(&self.next);
        let turn = self.turn.clone();
        let round = async move {
            let _turn = turn.lock().await;
            let close = || drop(next.upgrade().and_then(|next| next.lock().take()));
            // From here on, new readers must join the next round.
            if !zoo::is(Bug::ReadJoinsRound) {
                close();
            }
            let result = tokio::time::timeout(limits::READ_INDEX_TIMEOUT, request).await;
            if zoo::is(Bug::ReadJoinsRound) {
                close();
            }
            result.unwrap_or(Err(RaftGroupError::NoQuorum))
        };
        // Run it as a task, or each of its steps would wake all waiting readers.
        tasks.start(Box::pin(round)).boxed().shared()
    }
}

/// Gets the read index from openraft, which confirms it with a new round of heartbeats.
pub(super) async fn confirmed_index(raft: Raft) -> Result<RaftPosition, RaftGroupError> {
    let linearizer = raft.get_read_linearizer(ReadPolicy::ReadIndex).await;
    let linearizer = linearizer.map_err(|error| match error {
        RaftError::APIError(error) => {
            use openraft::error::LinearizableReadError as Error;
            match error {
                Error::ForwardToLeader(forward) => error_of(forward),
                _ => RaftGroupError::NoQuorum,
            }
        }
        RaftError::Fatal(fatal) => stopped(fatal),
    })?;
    let log_id = *linearizer.read_log_id().log_id();
    Ok(RaftPosition { term: term_of(&log_id), index: log_id.index() })
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::time::Duration;

    use node_core::ids::{NodeUuid, ReplicaId};
    use node_runtime::run_queue::RunQueue;
    use tokio::sync::Semaphore;

    use super::*;

    fn rounds() -> ReadRounds {
        ReadRounds::new(RunQueue::new(Duration::ZERO).group())
    }

    /// Rounds that wait for a permit from the test, and return their number as the read index.
    #[derive(Clone)]
    struct Fixture {
        rounds: Arc<ReadRounds>,
        begun: Arc<AtomicU64>,
        allowed: Arc<Semaphore>,
    }

    impl Fixture {
        fn new() -> Self {
            let allowed = Arc::new(Semaphore::new(0));
            Self { rounds: Arc::new(rounds()), begun: Arc::default(), allowed }
        }

        async fn read(&self) -> u64 {
            let begun = self.begun.clone();
            let allowed = self.allowed.clone();
            let round = async move {
                let index = begun.fetch_add(1, Ordering::Relaxed) + 1;
                allowed.acquire().await.expect("never closed").forget();
                Ok(RaftPosition { term: 1, index })
            };
            self.rounds.join(None, || round).await.expect("rounds do not fail here").index
        }

        /// Spawns a reader and lets it run until it blocks.
        async fn reader(&self) -> tokio::task::JoinHandle<u64> {
            let fixture = self.clone();
            let reader = tokio::spawn(async move { fixture.read().await });
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            reader
        }
    }

    #[tokio::test]
    async fn readers_that_come_during_a_round_share_the_next_and_never_that_one() {
        let fixture = Fixture::new();
        let first = fixture.reader().await;
        let (second, third) = (fixture.reader().await, fixture.reader().await);
        assert_eq!(fixture.begun.load(Ordering::Relaxed), 1, "one at a time");
        fixture.allowed.add_permits(2);
        assert_eq!(first.await.unwrap(), 1);
        assert_eq!((second.await.unwrap(), third.await.unwrap()), (2, 2));
        fixture.allowed.add_permits(1);
        assert_eq!(fixture.read().await, 3, "a round serves nobody who comes after it");
    }

    #[tokio::test]
    async fn a_reader_is_woken_by_the_answer_and_by_no_step_before_it() {
        let rounds = rounds();
        let steps = async {
            for _ in 0..10 {
                tokio::task::yield_now().await;
            }
            Ok(RaftPosition { term: 1, index: 7 })
        };
        let mut reader = std::pin::pin!(rounds.join(None, || steps));
        let mut polls = 0;
        let counted = std::future::poll_fn(|context| {
            polls += 1;
            reader.as_mut().poll(context)
        });
        assert_eq!(counted.await.unwrap().index, 7);
        assert_eq!(polls, 2);
    }

    #[tokio::test]
    async fn an_unresponsive_leader_blocks_no_reader_of_the_next() {
        let fixture = Fixture::new();
        let waiting = fixture.reader().await;
        let next = ReplicaAddr { replica: ReplicaId(2), node: NodeUuid(uuid::Uuid::nil()) };
        let given = RaftPosition { term: 2, index: 7 };
        let result = fixture.rounds.join(Some(next), || async move { Ok(given) }).await;
        assert_eq!(result, Ok(given));
        waiting.abort();
    }

    #[tokio::test]
    async fn a_reader_that_gives_up_holds_up_nobody() {
        let fixture = Fixture::new();
        let first = fixture.reader().await;
        let second = fixture.reader().await;
        first.abort();
        assert!(first.await.unwrap_err().is_cancelled());
        fixture.allowed.add_permits(1);
        assert_eq!(second.await.unwrap(), 2);
    }

    #[tokio::test]
    async fn a_round_goes_on_for_those_who_still_wait() {
        let fixture = Fixture::new();
        let first = fixture.reader().await;
        let (second, third) = (fixture.reader().await, fixture.reader().await);
        fixture.allowed.add_permits(1);
        assert_eq!(first.await.unwrap(), 1);
        second.abort();
        assert!(second.await.unwrap_err().is_cancelled());
        fixture.allowed.add_permits(1);
        assert_eq!(third.await.unwrap(), 2);
    }
}
