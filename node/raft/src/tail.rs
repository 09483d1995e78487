//! The in-memory cache of a log's newest entries, together with its vote and bounds.
//!
//! It keeps all entries that are not yet synced or applied, and the newest others up to
//! [`limits::TAIL_BYTES_MAX`], so that readers and followers that keep up never read from disk.
//! All tails of a node share [`limits::TAILS_BYTES_MAX`].

use std::collections::VecDeque;

use openraft::EntryPayload;

use super::types::{Entry, LogId, Vote, term_of};
use node_runtime::limits;
use node_runtime::metrics::{InFlight, Metrics};

/// The term of the newest entries, which is known even if they are unreadable.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct NewestTerm {
    pub(super) term: u64,
    /// All entries from this index on have that term.
    pub(super) first: u64,
}

#[derive(Default)]
pub(super) struct Tail {
    pub(super) vote: Option<Vote>,
    pub(super) purged: Option<LogId>,
    pub(super) last: Option<LogId>,
    /// A contiguous suffix of the log that ends at `last`. It may be empty.
    pub(super) entries: VecDeque<Entry>,
    pub(super) bytes: usize,
    /// The index after the last synced entry.
    pub(super) flushed_end: u64,
    /// The index after the last applied entry.
    pub(super) applied_end: u64,
    /// The number of truncations, by which a repair detects a concurrent one.
    pub(super) truncations: u64,
    pub(super) newest_term: Option<NewestTerm>,
    /// This tail's part of the bytes in all tails of the node.
    share: InFlight,
}

impl Tail {
    pub(super) fn new(metrics: &Metrics) -> Self {
        Self { share: metrics.raft.cached_bytes.hold(0), ..Self::default() }
    }

    pub(super) fn push(&mut self, entry: Entry) {
        let index = entry.log_id.index();
        let follows = self.entries.back().is_none_or(|last| last.log_id.index() + 1 == index);
        if !follows {
            // The index jumps after a snapshot was installed.
            self.entries.clear();
            self.bytes = 0;
        }
        let term = term_of(&entry.log_id);
        if self.newest_term.is_none_or(|newest| newest.term != term) {
            self.newest_term = Some(NewestTerm { term, first: index });
        }
        self.bytes += payload_bytes(&entry);
        self.last = Some(entry.log_id);
        self.entries.push_back(entry);
    }

    /// The term of the entry at `index`, where it is known without reading it.
    pub(super) fn known_term(&self, index: u64) -> Option<u64> {
        self.newest_term.filter(|newest| newest.first <= index).map(|newest| newest.term)
    }

    /// Evicts synced and applied entries, oldest first, while the tail exceeds its limits.
    pub(super) fn evict(&mut self) {
        // A tail may grow to half of what the others leave, so a new busy group finds room.
        let left = limits::TAILS_BYTES_MAX.saturating_sub(self.share.others());
        self.evict_to((left / 2).clamp(limits::TAIL_BYTES_MIN, limits::TAIL_BYTES_MAX));
    }

    pub(super) fn release(&mut self) {
        self.evict_to(0);
        self.entries.shrink_to_fit();
    }

    fn evict_to(&mut self, bytes_max: usize) {
        let end = self.flushed_end.min(self.applied_end);
        while self.bytes > bytes_max || self.entries.len() > limits::TAIL_ENTRIES_MAX {
            let Some(first) = self.entries.front() else { break };
            if first.log_id.index() >= end {
                break;
            }
            self.bytes -= payload_bytes(first);
            self.entries.pop_front();
        }
        self.share.set(self.bytes);
    }

    pub(super) fn truncate(&mut self, start: u64) {
        while self.entries.back().is_some_and(|last| last.log_id.index() >= start) {
            if let Some(gone) = self.entries.pop_back() {
                self.bytes -= payload_bytes(&gone);
            }
        }
        self.flushed_end = self.flushed_end.min(start);
        self.newest_term = self.newest_term.filter(|newest| newest.first < start);
    }

    pub(super) fn purge(&mut self, end: u64) {
        while self.entries.front().is_some_and(|first| first.log_id.index() < end) {
            if let Some(gone) = self.entries.pop_front() {
                self.bytes -= payload_bytes(&gone);
            }
        }
    }

    pub(super) fn copy(&self, start: u64, end: u64, bytes_max: usize, into: &mut Vec<Entry>) {
        let Some(first) = self.entries.front().map(|entry| entry.log_id.index()) else { return };
        if start < first {
            return;
        }
        let skip = usize::try_from(start - first).unwrap_or(usize::MAX);
        let mut bytes = 0;
        for entry in self.entries.iter().skip(skip) {
            if entry.log_id.index() >= end || bytes >= bytes_max {
                return;
            }
            bytes += payload_bytes(entry);
            into.push(entry.clone());
        }
    }
}

/// The memory that an entry occupies: its payload plus a fixed overhead.
pub(super) fn payload_bytes(entry: &Entry) -> usize {
    const ENTRY_BYTES: usize = 96;
    ENTRY_BYTES
        + match &entry.payload {
            EntryPayload::Normal(command) => command.0.len(),
            EntryPayload::Blank | EntryPayload::Membership(_) => 0,
        }
}
