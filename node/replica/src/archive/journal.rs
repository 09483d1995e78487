//! Keeps the applied entries of the metadata and the coordinators until the backup has them.
//!
//! A busy table purges its log between two rounds. The journal also knows when an entry was
//! applied, which is the only time that some commands have.

use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

use bytes::Bytes;
use node_backup::Entry;
use node_core::ids::GroupId;
use node_core::position::RaftPosition;
use parking_lot::Mutex;

use super::Archive;
use node_runtime::limits;

const ENTRY_OVERHEAD_BYTES: usize = 128;

#[derive(Default)]
pub(super) struct Journals(Mutex<BTreeMap<u32, Journal>>);

/// Invariant: the entries are consecutive.
#[derive(Default)]
struct Journal {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl Archive {
    pub(crate) fn note_applied(&self, group: GroupId, position: RaftPosition, command: Bytes) {
        if !self.is_on() {
            return;
        }
        let journals = &mut *self.journals.0.lock();
        let journal = journals.entry(group.0).or_default();
        if journal.entries.back().is_some_and(|last| last.position.index + 1 != position.index) {
            *journal = Journal::default();
        }
        journal.bytes += command.len() + ENTRY_OVERHEAD_BYTES;
        journal.entries.push_back(Entry { position, time_ms: self.parts.clock.now_ms(), command });
        journal.forget_while(|journal, _| journal.bytes > limits::BACKUP_JOURNAL_BYTES_MAX);
    }

    /// The index of the journal's first entry.
    pub(crate) fn journal_start(&self, group: GroupId) -> Option<u64> {
        Some(self.journals.0.lock().get(&group.0)?.entries.front()?.position.index)
    }

    /// One chunk of entries from the start of `indexes`; empty unless the journal has that one.
    pub(crate) fn journaled(&self, group: GroupId, indexes: Range<u64>) -> Vec<Entry> {
        let (journals, mut bytes) = (self.journals.0.lock(), 0);
        let Some(Journal { entries, .. }) = journals.get(&group.0) else { return Vec::new() };
        let first = entries.binary_search_by_key(&indexes.start, |entry| entry.position.index);
        let wanted = entries.range(first.unwrap_or(entries.len())..).take_while(|entry| {
            let has_room = bytes < limits::BACKUP_CHUNK_BYTES;
            bytes += entry.command.len();
            has_room && entry.position.index < indexes.end
        });
        wanted.cloned().collect()
    }
}

impl Journals {
    /// Forgets each group's entries below its end.
    pub(super) fn forget(&self, ends: &BTreeMap<u32, u64>) {
        for (group, journal) in self.0.lock().iter_mut() {
            journal.forget_while(|_, first| Some(&first.position.index) < ends.get(group));
        }
    }
}

impl Journal {
    fn forget_while(&mut self, is_due: impl Fn(&Self, &Entry) -> bool) {
        while let Some(first) = self.entries.front().filter(|first| is_due(self, first)) {
            self.bytes -= first.command.len() + ENTRY_OVERHEAD_BYTES;
            self.entries.pop_front();
        }
    }
}
