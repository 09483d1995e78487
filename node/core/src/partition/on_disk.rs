//! The state of a partition whose keys and event ids are on disk (docs/adr/0012-keys-on-disk.md).
//!
//! Apply does no I/O: the caller reads the rows that a command names, and passes them in as
//! [`Loaded`]. The pages in which a new replica receives the rows are in `page`.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::batch::EntryChanges;
use super::{Applied, IdRow, IndexKeys, KeyHash, KeyTable, PartitionState, PointerRow, batch};
use crate::codec::{DecodeError, Reader, Writer};
use crate::limits::POINTER_ROW_RECORDS;
use crate::position::RaftPosition;
use crate::time::EntryTime;
use crate::zoo::{self, Bug};

const SEEN_ID_VERSION: u8 = 1;

/// What the head records about the tables on disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskTables {
    pub key_count: u64,
    /// The keys of all records below this offset are counted.
    pub keys_end: u64,
    /// `keys_end` at the newest checkpoint. A head below it belongs to that checkpoint.
    pub(super) checkpoint_keys_end: u64,
    /// `None` if the topic does not deduplicate event ids, and before its first batch.
    pub ids: Option<IdGenerations>,
}

/// The two tables of event ids, each named by its first offset.
///
/// Invariant: no id of the newer one has expired, so an id is written to a generation only once.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdGenerations {
    pub older: u64,
    pub newer: u64,
    newer_since_ms: u64,
    /// Ids from before this log time are forgotten. A longer window does not bring them back.
    expired_before_ms: u64,
}

/// Where and when an event id was appended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeenId {
    pub offset: u64,
    pub(super) time: EntryTime,
}

/// The stored rows of one command's keys and ids. Those without a row are left out.
#[derive(Debug, Clone, Default)]
pub struct Loaded {
    pub keys: KeyTable,
    pub ids: BTreeMap<KeyHash, SeenId>,
}

impl PartitionState {
    /// `None` while the keys and ids are in memory.
    #[must_use]
    pub fn disk_tables(&self) -> Option<DiskTables> {
        self.disk
    }

    /// The keys of all records below this offset are counted. Without any key in memory it is 0,
    /// since the state does not say whether the topic indexed them.
    #[must_use]
    pub fn keys_end(&self) -> u64 {
        match self.disk {
            Some(disk) => disk.keys_end,
            None if self.keys.is_empty() => 0,
            None => self.next_offset,
        }
    }

    /// Drops the tables in memory, if there still are any. Call it BEFORE applying a command that
    /// [needs it](super::LogCommand::needs_disk_tables). Returns the ids, which the caller must
    /// store by their hashes; keys have such rows at every level.
    pub fn move_to_disk(&mut self) -> Vec<IdRow> {
        if self.disk.is_some() {
            return Vec::new();
        }
        let rows = self.id_rows().cloned().collect();
        let fresh = IdGenerations::starting_at(self.next_offset, self.time_last);
        self.disk = Some(DiskTables {
            key_count: u64::try_from(self.keys.len()).expect("a usize fits 64 bits"),
            keys_end: self.keys_end(),
            checkpoint_keys_end: 0,
            ids: self.ids.take().map(|window| IdGenerations { older: window.start, ..fresh }),
        });
        self.keys = KeyTable::default();
        rows
    }

    /// Counts the keys of records that were appended without them. Changes nothing if another
    /// command has overtaken this one.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry, or the tables are still in memory.
    pub fn apply_index_keys(
        &mut self,
        at: RaftPosition,
        command: &IndexKeys,
        loaded: Loaded,
    ) -> Applied {
        self.advance_to(at);
        let time = self.advance_time(command.time);
        let disk = self.disk.as_mut().expect("the caller has moved the tables to disk");
        if command.keys_end != disk.keys_end || command.end() > self.next_offset {
            return Applied { time, ..Applied::default() };
        }
        disk.keys_end = command.base_offset;
        let mut changes = EntryChanges { loaded, ..EntryChanges::default() };
        let mut pointer_rows = Vec::new();
        for keys in command.keys.chunks(POINTER_ROW_RECORDS) {
            let base_offset = self.keys_end();
            batch::count_keys(self, base_offset, keys.iter(), &mut changes);
            let pointers = std::mem::take(&mut changes.back_pointer);
            pointer_rows.push(PointerRow { base_offset, pointers });
        }
        // A replica that started from a checkpoint never had the records before it.
        let stored_from = self.sealed.as_ref().map_or(self.log_start, |it| it.offsets.start);
        pointer_rows.retain(|row| row.offsets().end > stored_from);
        let EntryChanges { keys: keys_changed, keys_replaced, .. } = changes;
        Applied { time, keys_changed, keys_replaced, pointer_rows, ..Applied::default() }
    }
}

impl DiskTables {
    pub(super) fn write(self, writer: &mut Writer) {
        writer.u64(self.key_count);
        writer.u64(self.keys_end);
        writer.u64(self.checkpoint_keys_end);
        writer.option(self.ids, |writer, ids| {
            writer.u64(ids.older);
            writer.u64(ids.newer);
            writer.u64(ids.newer_since_ms);
            writer.u64(if zoo::is(Bug::IdsNotStored) { u64::MAX } else { ids.expired_before_ms });
        });
    }

    pub(super) fn read(reader: &mut Reader, next_offset: u64) -> Result<DiskTables, DecodeError> {
        let tables = DiskTables {
            key_count: reader.u64()?,
            keys_end: reader.u64()?,
            checkpoint_keys_end: reader.u64()?,
            ids: reader.option(|reader| {
                Ok(IdGenerations {
                    older: reader.u64()?,
                    newer: reader.u64()?,
                    newer_since_ms: reader.u64()?,
                    expired_before_ms: reader.u64()?,
                })
            })?,
        };
        let keys = [tables.key_count.max(tables.checkpoint_keys_end), tables.keys_end, next_offset];
        let ids_fit = tables.ids.is_none_or(|ids| [ids.older, ids.newer, next_offset].is_sorted());
        if keys.is_sorted() && ids_fit {
            Ok(tables)
        } else {
            Err(reader.invalid("keys or ids lie after the log's end"))
        }
    }
}

impl IdGenerations {
    pub(super) fn starting_at(offset: u64, now: EntryTime) -> IdGenerations {
        IdGenerations {
            older: offset,
            newer: offset,
            newer_since_ms: now.ms(),
            expired_before_ms: 0,
        }
    }

    /// The generation with the id of the record at `offset`.
    #[must_use]
    pub fn of(self, offset: u64) -> u64 {
        if offset < self.newer { self.older } else { self.newer }
    }

    /// Forgets the ids that are older than the window, and begins a generation at `next_offset` if
    /// that leaves nothing of the older one.
    pub(super) fn forget(&mut self, now: EntryTime, window_ms: u64, next_offset: u64) {
        self.expired_before_ms = self.expired_before_ms.max(now.ms().saturating_sub(window_ms));
        if self.newer_since_ms < self.expired_before_ms {
            self.older = std::mem::replace(&mut self.newer, next_offset);
            self.newer_since_ms = now.ms();
        }
    }

    pub(super) fn remembers(self, id: SeenId) -> bool {
        id.time.ms() >= self.expired_before_ms
    }
}

impl SeenId {
    #[must_use]
    pub fn encode(self) -> Bytes {
        let mut writer = Writer::with_capacity(17);
        writer.u8(SEEN_ID_VERSION);
        writer.u64(self.offset);
        writer.u64(self.time.0);
        writer.finish()
    }

    /// Reads what [`SeenId::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<SeenId, DecodeError> {
        let mut reader = Reader::new("event id", bytes);
        reader.version(SEEN_ID_VERSION)?;
        let id = SeenId { offset: reader.u64()?, time: EntryTime(reader.u64()?) };
        reader.finish().map(|()| id)
    }
}
