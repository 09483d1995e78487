//! Ends a replication stream whose next entries have been purged from the leader's log.
//!
//! openraft lets a leader purge entries that a replica still needs once a stream to that replica
//! has failed. A stream that started since then finds no entries: it sends an empty request every
//! 10 ms forever, and the replica never catches up (openraft 0.10.0-alpha.37,
//! `replication::stream_state`; simulator plan `stream-behind-the-purged-log.json`). Ending the
//! stream with an error makes openraft send a snapshot.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{Stream, StreamExt};
use openraft::raft::AppendEntriesRequest;

use super::types::{LogId, Types};

type Request = AppendEntriesRequest<Types>;

/// Watches one stream, and records whether it was ended because its next entry is purged.
#[derive(Debug, Clone, Default)]
pub(super) struct PurgeGuard(Arc<AtomicBool>);

impl PurgeGuard {
    /// Forwards requests until one is empty because the entries that it should carry are purged.
    pub(super) fn watch<S, P>(self, requests: S, is_purged: P) -> impl Stream<Item = Request> + Send
    where
        S: Stream<Item = Request> + Send + Unpin,
        P: Fn(u64) -> bool + Send,
    {
        futures::stream::unfold(
            (requests, is_purged, self),
            async |(mut requests, is_purged, guard)| {
                let request: Request = requests.next().await?;
                let next = request.prev_log_id.as_ref().map_or(0, |prev: &LogId| prev.index() + 1);
                if request.entries.is_empty() && is_purged(next) {
                    guard.0.store(true, Ordering::Relaxed);
                    return None;
                }
                Some((request, (requests, is_purged, guard)))
            },
        )
    }

    /// Whether the guard has ended the stream.
    pub(super) fn has_tripped(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::types::{Vote, log_id};
    use crate::wire;
    use node_storage::entry::{EntryKind, StoredEntry};

    fn request(prev: u64, entries: u64) -> Request {
        let stored = || StoredEntry { term: 1, kind: EntryKind::Blank, payload: Bytes::new() };
        let entry = |index| wire::entry_from_stored(index, stored()).expect("an entry");
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: Some(log_id(1, prev)),
            entries: (prev + 1..=prev + entries).map(entry).collect(),
            leader_commit: None,
        }
    }

    async fn passed(requests: Vec<Request>, purged: u64) -> (usize, bool) {
        let guard = PurgeGuard::default();
        let requests = futures::stream::iter(requests);
        let passed = guard.clone().watch(requests, |index| index <= purged).count().await;
        (passed, guard.has_tripped())
    }

    #[tokio::test]
    async fn a_stream_ends_when_its_next_entries_are_purged() {
        let stuck = || vec![request(3, 2), request(5, 0), request(5, 0)];
        assert_eq!(passed(stuck(), 9).await, (1, true));
        assert_eq!(passed(stuck(), 6).await, (1, true));
    }

    #[tokio::test]
    async fn a_stream_that_has_sent_every_entry_stays_open() {
        // The whole log is purged, and the empty requests only carry the commit index.
        assert_eq!(passed(vec![request(3, 2), request(5, 0), request(5, 0)], 5).await, (3, false));
        // The entries were read before they were purged.
        assert_eq!(passed(vec![request(3, 2)], 9).await, (1, false));
    }
}
