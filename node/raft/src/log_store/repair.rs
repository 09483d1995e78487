//! Repairs damaged entries from the group's other replicas, before any reader sees them.
//!
//! Other replicas supply committed entries, which are identical everywhere. The local log may have
//! an uncommitted suffix that conflicts with them, so a fetched entry is accepted only if it
//! matches the local log. If the damaged entry's term is known, from its neighbours or from
//! [`newest_term`](super::newest_term), they also supply an entry of that term that is not known to
//! be committed.

use std::io;
use std::ops::Range;

use futures::future::BoxFuture;
use node_core::ids::GroupId;
use node_core::partition::PartitionState;

use super::writes::{Queued, written};
use super::{GroupLog, LogCommandBytes, UnrepairedError, invalid_data, newest_term};
use crate::types::Entry;
use crate::wire;
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;
use node_storage::entry::{self, StoredEntry};
use node_storage::{Engine, Space, StorageError, WriteBatch, keys, row};

/// Reads the stored entry at `index` without an open log; fails if it is damaged.
pub(crate) fn stored_entry(
    engine: &dyn Engine,
    group: GroupId,
    index: u64,
) -> io::Result<Option<StoredEntry>> {
    let value = engine.get(Space::Log, &keys::log_entry(group, index)).map_err(io::Error::other)?;
    let stored = value.map(|value| entry::decode(group, index, value));
    stored.transpose().map_err(invalid_data)
}

/// The index below which entries are known to be committed, read without an open log. The rows that
/// prove it are written after the entries, so those entries were never truncated.
pub(crate) fn committed_end(engine: &dyn Engine, group: GroupId) -> u64 {
    let row = |key| row::get(engine, &key).ok().flatten();
    let applied = || {
        let head = row(keys::head(group))?;
        let checkpoint_list = row(keys::checkpoint_list(group))?;
        PartitionState::restore(head, checkpoint_list, [])
            .ok()?
            .applied()
            .map(|applied| applied.index)
    };
    let committed = || {
        let committed = wire::log_id_from_bytes(&row(keys::committed(group))?).ok()?;
        Some(committed.index())
    };
    applied().max(committed()).map_or(0, |index| index + 1)
}

/// The index below which entries are purged, read without an open log.
pub(crate) fn purged_end(engine: &dyn Engine, group: GroupId) -> u64 {
    let purged = row::get(engine, &keys::last_purged(group)).ok().flatten();
    let purged = purged.and_then(|bytes| wire::log_id_from_bytes(&bytes).ok());
    purged.map_or(0, |purged| purged.index() + 1)
}

impl GroupLog {
    /// The entries that are applied and on the disk.
    pub fn settled(&self) -> Range<u64> {
        let tail = self.lock();
        tail.purged.map_or(0, |purged| purged.index() + 1)..tail.applied_end.min(tail.flushed_end)
    }

    /// Reads the first of some [settled](Self::settled) entries from the disk, even if they are in
    /// memory, and repairs them.
    pub async fn scrub(
        &self,
        indexes: Range<u64>,
        bytes_max: usize,
    ) -> io::Result<Vec<LogCommandBytes>> {
        let entries = self.read_stored(WorkClass::Upkeep, indexes, bytes_max).await?;
        Ok(entries.into_iter().map(LogCommandBytes::from).collect())
    }

    /// Repairs an entry that is wrong although its checksum is right.
    pub async fn fetch_again(&self, index: u64) -> io::Result<LogCommandBytes> {
        self.repair(index).await.map(LogCommandBytes::from)
    }

    pub(super) async fn read_or_repair(&self, index: u64) -> io::Result<Entry> {
        let get = || self.engine.get(Space::Log, &keys::log_entry(self.group, index));
        match run_in_place(WorkClass::Consensus, get).await {
            Ok(Some(value)) => {
                if let Ok(stored) = entry::decode(self.group, index, value) {
                    return wire::entry_from_stored(index, stored).map_err(invalid_data);
                }
            }
            Ok(None) | Err(StorageError::Damaged { .. }) => {}
            Err(error) => return Err(io::Error::other(error)),
        }
        self.repair(index).await
    }

    /// Fetches a damaged entry from another replica, and stores it.
    pub(super) fn repair(&self, index: u64) -> BoxFuture<'_, io::Result<Entry>> {
        Box::pin(async move {
            self.metrics.repair.corrupt.inc();
            let truncations = self.lock().truncations;
            let may_repair = self.write_state().repairs;
            let fetched = if may_repair { self.fetch_from_others(index).await? } else { None };
            let Some(stored) = fetched else {
                let unrepaired = UnrepairedError { group: self.group, index };
                self.write_state().unrepaired = Some(unrepaired);
                return Err(invalid_data(unrepaired));
            };
            self.write_state().unrepaired = None;
            // If the entry was truncated or the log was closed meanwhile, the read that started
            // earlier still gets the entry, but it is not stored.
            if let Some(queued) = self.queue_repaired(index, &stored, truncations) {
                match written(queued).await {
                    Err(_) if self.is_closed() => {}
                    kept => {
                        kept?;
                        let group = self.group;
                        tracing::warn!(%group, index, "damaged entry repaired from another one");
                        self.metrics.repair.repaired.inc();
                        self.repair.repaired(group, index);
                    }
                }
            }
            wire::entry_from_stored(index, stored).map_err(invalid_data)
        })
    }

    async fn fetch_from_others(&self, index: u64) -> io::Result<Option<StoredEntry>> {
        let term = self.lock().known_term(index);
        let term = term.or_else(|| self.term_of_neighbours(index));
        if term.is_some() {
            let found = self.repair.fetch(self.group, index, term).await;
            if found.as_ref().is_none_or(|found| Some(found.term) == term) {
                return Ok(found);
            }
            // The replica returned a committed entry of another term, which supersedes the local
            // one.
        }
        if self.matches_committed_log(index).await? {
            Ok(self.repair.fetch(self.group, index, None).await)
        } else {
            Ok(None)
        }
    }

    /// Terms never decrease along a log, so an entry between two of the same term has that term.
    fn term_of_neighbours(&self, index: u64) -> Option<u64> {
        let intact_term = |index| Some(self.read_whole(index).ok()??.term);
        let distances = || 1..=limits::REPAIR_LOOK_BACK_MAX;
        let before = distances().map_while(|it| index.checked_sub(it)).find_map(intact_term)?;
        let after = distances().map(|it| index + it).find_map(intact_term)?;
        (before == after).then_some(before)
    }

    /// Queues the write of a repaired entry, unless it was purged or the log was truncated since
    /// `truncations` was read. Truncations and purges update the tail BEFORE they queue their
    /// deletion, so under the tail's lock this write either precedes the deletion or is skipped.
    fn queue_repaired(&self, index: u64, stored: &StoredEntry, truncations: u64) -> Option<Queued> {
        let mut batch = WriteBatch::default();
        let key = keys::log_entry(self.group, index);
        batch.put(Space::Log, key, entry::encode(self.group, index, stored));
        let mut tail = self.lock();
        if tail.known_term(index).is_some_and(|term| term != stored.term) {
            tail.newest_term = None;
            newest_term::put(&mut batch, self.group, None, None);
        }
        let purged = tail.purged.is_some_and(|purged| index <= purged.index());
        (tail.truncations == truncations && !purged).then(|| self.queue(batch, true))
    }

    /// Whether the committed entry at `index` fits into this log. Applied entries are committed,
    /// but a later leader may have superseded the rest. So the last intact entry before `index`
    /// must equal the committed one: logs that share an entry are identical up to it (Raft, figure
    /// 3).
    async fn matches_committed_log(&self, index: u64) -> io::Result<bool> {
        let (applied_end, purged_end) = {
            let tail = self.lock();
            (tail.applied_end, tail.purged.map_or(0, |purged| purged.index() + 1))
        };
        let known_end = applied_end.max(purged_end);
        let first = known_end.max(index.saturating_sub(limits::REPAIR_LOOK_BACK_MAX));
        for before in (first..index).rev() {
            let Ok(Some(own)) = self.read_whole(before) else { continue };
            let committed = self.repair.fetch(self.group, before, None).await;
            return Ok(committed.is_some_and(|committed| committed.term == own.term));
        }
        // All entries in between are damaged too. If they reach back to the committed prefix, they
        // will be repaired with committed entries; otherwise the answer is unknown.
        Ok(first == known_end)
    }
}
