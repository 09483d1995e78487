//! Implements openraft's `RaftLogReader` and `RaftLogStorage` for a [`GroupLog`].

use std::collections::VecDeque;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::Arc;

use futures::Stream;
use node_core::zoo::{self, Bug};
use openraft::EntryPayload;
use openraft::OptionalSend;
use openraft::storage::{IOFlushed, LogState, RaftLogReader, RaftLogStorage};

use super::{GroupLog, invalid_data, newest_term};
use crate::types::{Entry, LogId, Types, Vote};
use crate::wire;
use node_runtime::limits;
use node_storage::log_writer::WriteRequest;
use node_storage::{Space, StorageError, WriteBatch, entry, keys, row};

/// The handle that openraft holds.
#[derive(Clone)]
pub(crate) struct LogStore(pub Arc<GroupLog>);

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let (start, end) = bounds(&range);
        self.0.read(start, end, usize::MAX).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.0.lock().vote)
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        let yields = start < self.0.cached_range().start && self.0.writer.limits_bulk();
        let bytes = if yields { limits::RECOVERY_BYTES_MAX } else { limits::REPLICATE_BYTES_MAX };
        self.0.read(start, end, bytes).await
    }

    async fn entries_stream<RB>(
        &mut self,
        range: RB,
    ) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (start, end) = bounds(&range);
        let state = (self.0.clone(), start, VecDeque::<Entry>::new());
        Box::pin(futures::stream::unfold(state, move |(log, next, mut read)| async move {
            if read.is_empty() && next < end {
                match log.read(next, end, limits::APPLY_BYTES_MAX).await {
                    // openraft treats the end of the stream as the end of the range, so a missing
                    // entry must be an error, or it would count as applied.
                    Ok(entries) if entries.is_empty() => {
                        let text = format!("entry {next} of {} is missing", log.group);
                        return Some((Err(io::Error::other(text)), (log, end, read)));
                    }
                    Ok(entries) => read.extend(entries),
                    Err(error) => return Some((Err(error), (log, end, VecDeque::new()))),
                }
            }
            let entry = read.pop_front()?;
            let next = entry.log_id.index() + 1;
            Some((Ok(entry), (log, next, read)))
        }))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<Types>, io::Error> {
        let tail = self.0.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let mut batch = WriteBatch::default();
        row::put(&mut batch, keys::vote(self.0.group), &wire::vote_to_bytes(vote));
        let newest = self.0.lock().newest_term;
        if newest.is_some() {
            newest_term::put(&mut batch, self.0.group, newest, Some(vote));
        }
        if zoo::is(Bug::VoteNotAwaited) {
            drop(self.0.queue(batch, true));
        } else if zoo::is(Bug::VoteNotSynced) {
            self.0.write_later(batch);
        } else {
            self.0.write_and_wait(batch).await?;
        }
        self.0.lock().vote = Some(*vote);
        Ok(())
    }

    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        if let Some(committed) = committed
            && self.0.keeps_committed
        {
            let mut batch = WriteBatch::default();
            let value = wire::log_id_to_bytes(&committed);
            row::put(&mut batch, keys::committed(self.0.group), &value);
            self.0.write_later(batch);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        if !self.0.keeps_committed {
            return Ok(None);
        }
        let bytes = self.0.run_blocking(|log| log.state(keys::committed(log.group))).await?;
        let committed = bytes.map(|bytes| wire::log_id_from_bytes(&bytes)).transpose();
        // The commit index is written without a sync, so after a power cut it may exceed the log.
        let last = self.0.lock().last;
        Ok(committed.map_err(invalid_data)?.min(last))
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let group = self.0.group;
        let mut batch = WriteBatch::default();
        let mut flushed_end = 0;
        {
            let mut tail = self.0.lock();
            let known = tail.newest_term;
            for mut entry in entries {
                let index = entry.log_id.index();
                let stored = wire::entry_to_stored(&entry);
                let value = entry::encode(group, index, &stored);
                // Share the encoded copy, so that the buffer in which the entry arrived can be
                // reused.
                if let EntryPayload::Normal(command) = &mut entry.payload {
                    command.0 = value.slice(entry::ENTRY_HEADER_BYTES..);
                }
                batch.put(Space::Log, keys::log_entry(group, index), value);
                flushed_end = index + 1;
                tail.push(entry);
            }
            if tail.newest_term != known {
                newest_term::put(&mut batch, group, tail.newest_term, tail.vote.as_ref());
            }
        }
        let log = self.0.clone();
        let done = Box::new(move |result: Result<(), StorageError>| {
            if result.is_ok() {
                let mut tail = log.lock();
                tail.flushed_end = tail.flushed_end.max(flushed_end);
                tail.evict();
            }
            callback.io_completed(result.map_err(io::Error::other));
        });
        let sync = !zoo::is(Bug::EntriesNotSynced);
        self.0.submit_before_deferred(WriteRequest { batch, sync, done });
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let start = last.map_or(0, |last| last.index() + 1);
        let mut batch = WriteBatch::default();
        {
            let mut tail = self.0.lock();
            let known = tail.newest_term;
            if tail.last > last {
                let group = self.0.group;
                tracing::debug!(%group, from = start, "a conflicting suffix is truncated");
            }
            tail.truncate(start);
            tail.last = last;
            tail.truncations += 1;
            if tail.newest_term != known {
                newest_term::put(&mut batch, self.0.group, tail.newest_term, tail.vote.as_ref());
            }
        }
        if !zoo::is(Bug::TruncationNotStored) {
            batch.delete_range(Space::Log, keys::log_from(self.0.group, start));
        }
        self.0.write_and_wait(batch).await?;
        // An earlier append may have completed meanwhile and advanced `flushed_end`.
        let mut tail = self.0.lock();
        tail.flushed_end = tail.flushed_end.min(start);
        Ok(())
    }

    async fn purge(&mut self, upto: LogId) -> Result<(), io::Error> {
        let mut batch = WriteBatch::default();
        self.0.purge_in(&mut batch, upto);
        self.0.write_later(batch);
        Ok(())
    }
}

fn bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(start) => *start,
        Bound::Excluded(before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(last) => last.saturating_add(1),
        Bound::Excluded(end) => *end,
        Bound::Unbounded => u64::MAX,
    };
    (start, end)
}
