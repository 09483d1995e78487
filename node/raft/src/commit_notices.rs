//! Delays commit notices (empty appends that only carry the commit index), so that the next entry
//! can carry the index instead.
//!
//! openraft sends a notice whenever the commit index grows and there is no entry to send. A notice
//! costs both sides as much as an entry, and with appends spread over many groups there is one per
//! append. So it is held for [`limits::COMMIT_NOTICE_HELD`], and dropped if another request
//! follows. For a follower without a reader (`readers`) it is held until then. Reads at a follower
//! wait for the commit index, so a read index request releases notices at once.

use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::types::Types;
use node_runtime::limits;
use node_runtime::metrics::GaugeMetric;

type Request = AppendEntriesRequest<Types>;

/// Controls the delay of one leader's commit notices. Clones share the state.
#[derive(Debug, Clone)]
pub(super) struct CommitNotices {
    /// No notice is delayed before this time.
    hurry_until: Arc<watch::Sender<Instant>>,
    /// The groups that this node leads and has not quiesced.
    active_leaders: GaugeMetric,
}

impl CommitNotices {
    pub(super) fn new(active_leaders: GaugeMetric) -> Self {
        Self { hurry_until: Arc::new(watch::Sender::new(Instant::now())), active_leaders }
    }

    /// Never delays a notice. For groups whose followers all act on committed entries.
    pub(super) fn at_once() -> Self {
        let never = Instant::now() + Duration::from_secs(86_400 * 365 * 30);
        Self {
            hurry_until: Arc::new(watch::Sender::new(never)),
            active_leaders: GaugeMetric::default(),
        }
    }

    /// Releases delayed notices and suspends the delay briefly, because a reader is waiting.
    pub(super) fn hurry(&self) {
        let until = Instant::now() + limits::COMMIT_NOTICE_EAGER_FOR;
        self.hurry_until.send_modify(|known| *known = until.max(*known));
    }

    /// Forwards requests, but delays notices and drops those that a later request replaces. The
    /// first request opens the stream and is never delayed.
    pub(super) fn hold<S, U>(
        &self,
        requests: S,
        is_unread: U,
    ) -> impl Stream<Item = Request> + Send + use<S, U>
    where
        S: Stream<Item = Request> + Send + 'static,
        U: Fn() -> bool + Send,
    {
        let requests = requests.boxed().fuse();
        let hurry = self.hurry_until.subscribe();
        futures::stream::unfold(
            (requests, hurry, self.active_leaders.clone(), is_unread, false),
            async |(mut requests, mut hurry, leaders, is_unread, is_open)| {
                let mut next = requests.next().await?;
                let held_until = Instant::now() + held_for(&leaders);
                while is_open
                    && next.entries.is_empty()
                    && *hurry.borrow_and_update() <= Instant::now()
                {
                    tokio::select! {
                        biased;
                        later = requests.next() => match later {
                            Some(later) => next = later,
                            None => break,
                        },
                        // An error means that the replica is being closed.
                        hurried = hurry.changed() => if hurried.is_err() { break },
                        () = sleep_until(held_until), if !is_unread() => if !is_unread() { break },
                    }
                }
                Some((next, (requests, hurry, leaders, is_unread, true)))
            },
        )
    }
}

/// With many active groups each has fewer entries, so a notice waits longer for one.
fn held_for(active_leaders: &GaugeMetric) -> Duration {
    let leaders = usize::try_from(active_leaders.get()).unwrap_or(usize::MAX);
    limits::for_groups(limits::HEARTBEAT_SPACING, leaders)
        .clamp(limits::COMMIT_NOTICE_HELD, limits::COMMIT_NOTICE_HELD_MAX)
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::sync::mpsc;
    use tokio_stream::wrappers::UnboundedReceiverStream;

    use super::*;
    use crate::types::{Vote, log_id};
    use crate::wire;
    use node_storage::entry::{EntryKind, StoredEntry};

    /// A request with the commit index `committed`, with or without one entry after it.
    fn request(committed: u64, has_entry: bool) -> Request {
        let stored = StoredEntry { term: 1, kind: EntryKind::Blank, payload: Bytes::new() };
        let entry = || wire::entry_from_stored(committed + 1, stored).expect("whole");
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(1, committed)),
            entries: has_entry.then(entry).into_iter().collect(),
            leader_commit: Some(log_id(1, committed)),
        }
    }

    struct Held {
        notices: CommitNotices,
        input: mpsc::UnboundedSender<Request>,
        output: mpsc::UnboundedReceiver<(Duration, u64)>,
    }

    /// Opens a stream that reports the send time and commit index of each request.
    async fn held() -> Held {
        held_for_follower(false).await
    }

    async fn held_for_follower(is_unread: bool) -> Held {
        let notices = CommitNotices::new(GaugeMetric::default());
        let (input, requests) = mpsc::unbounded_channel();
        let (sender, mut output) = mpsc::unbounded_channel();
        let stream = notices.hold(UnboundedReceiverStream::new(requests), move || is_unread);
        let start = Instant::now();
        tokio::spawn(stream.for_each(move |request| {
            let committed = request.leader_commit.map_or(0, |at| at.index());
            sender.send((start.elapsed(), committed)).expect("somebody listens");
            std::future::ready(())
        }));
        input.send(request(0, false)).expect("open");
        assert_eq!(output.recv().await, Some((Duration::ZERO, 0)), "the first passes at once");
        Held { notices, input, output }
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_waits_for_the_next_entry_and_is_left_out_if_one_comes() {
        let mut held = held().await;
        held.input.send(request(1, false)).expect("open");
        tokio::time::sleep(limits::COMMIT_NOTICE_HELD / 2).await;
        held.input.send(request(2, true)).expect("open");
        let sent = held.output.recv().await;
        assert_eq!(sent, Some((limits::COMMIT_NOTICE_HELD / 2, 2)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_newest_notice_comes_when_the_first_has_waited_long_enough() {
        let mut held = held().await;
        for committed in 1..=3 {
            held.input.send(request(committed, false)).expect("open");
            tokio::time::sleep(limits::COMMIT_NOTICE_HELD / 4).await;
        }
        assert_eq!(held.output.recv().await, Some((limits::COMMIT_NOTICE_HELD, 3)));
    }

    #[tokio::test(start_paused = true)]
    async fn notices_are_not_delayed_while_a_reader_waits() {
        let mut held = held().await;
        held.input.send(request(1, false)).expect("open");
        tokio::task::yield_now().await;
        held.notices.hurry();
        assert_eq!(held.output.recv().await, Some((Duration::ZERO, 1)));
        held.input.send(request(2, false)).expect("open");
        assert_eq!(held.output.recv().await, Some((Duration::ZERO, 2)), "nor the next");
        tokio::time::sleep(limits::COMMIT_NOTICE_EAGER_FOR).await;
        held.input.send(request(3, false)).expect("open");
        let at = limits::COMMIT_NOTICE_EAGER_FOR + limits::COMMIT_NOTICE_HELD;
        assert_eq!(held.output.recv().await, Some((at, 3)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_follower_without_a_reader_gets_a_notice_only_when_one_comes() {
        let mut held = held_for_follower(true).await;
        held.input.send(request(1, false)).expect("open");
        tokio::time::sleep(limits::READER_COUNTED_FOR).await;
        held.notices.hurry();
        assert_eq!(held.output.recv().await, Some((limits::READER_COUNTED_FOR, 1)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_notice_that_is_held_when_the_stream_ends_still_comes() {
        let mut held = held().await;
        held.input.send(request(1, false)).expect("open");
        drop(held.input);
        assert_eq!(held.output.recv().await, Some((Duration::ZERO, 1)));
        assert_eq!(held.output.recv().await, None);
    }
}
