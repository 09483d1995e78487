//! Shared fixtures for the tests of the segment log.

mod damage;
mod format;
mod model;
mod real;
mod space;
mod sweep;
mod torn_blocks;

use std::ops::Range;

use node_core::ids::GroupId;

use super::rows::ValuePointer;
use super::simulated::{KeptSectors, SegmentDisk};
use super::*;
use crate::keys;

const SEGMENT_BYTES: u64 = 16 << 10;
const ENTRY_BYTES: usize = 1_000;

/// Garbage collection runs only when a test calls it, and a test finds each row in the row store.
const OPTIONS: SegmentOptions = SegmentOptions {
    segment_bytes: SEGMENT_BYTES,
    buffered_row_bytes: 0,
    gc_mode: GcMode::EveryWrites(u64::MAX),
    ..SegmentOptions::new(7)
};

fn begin(options: SegmentOptions) -> (SegmentDisk, SegmentEngine) {
    let disk = SegmentDisk::default();
    let engine = disk.open(options).unwrap();
    engine.reach_level(FeatureLevel::SEGMENTS).unwrap();
    (disk, engine)
}

/// Reopens the store as after `kill -9`: the row store loses everything that it had not flushed.
fn reopen(disk: &SegmentDisk) -> Result<SegmentEngine, StorageError> {
    disk.rows.power_cut(0);
    disk.open(OPTIONS)
}

fn key(group: u32, index: u64) -> Bytes {
    keys::log_entry(GroupId(group), index)
}

fn entry(group: u32, index: u64) -> Bytes {
    format!("{group:09}:{index:09};").repeat(ENTRY_BYTES / 20).into()
}

fn entries(group: u32, indexes: Range<u64>) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for index in indexes {
        batch.put(Space::Log, key(group, index), entry(group, index));
    }
    batch
}

/// Appends each entry in a frame of its own.
fn append(engine: &dyn Engine, group: u32, indexes: Range<u64>) {
    for index in indexes {
        engine.write(entries(group, index..index + 1), Durability::Synced).unwrap();
    }
}

fn delete(engine: &dyn Engine, range: KeyRange) {
    let mut batch = WriteBatch::new();
    batch.delete_range(Space::Log, range);
    engine.write(batch, Durability::Buffered).unwrap();
}

#[track_caller]
fn assert_log(engine: &dyn Engine, group: u32, indexes: Range<u64>) {
    let found = engine.scan(Space::Log, &keys::log(GroupId(group)), ScanLimit::items(usize::MAX));
    let expected: Vec<_> = indexes.map(|index| (key(group, index), entry(group, index))).collect();
    let found = found.unwrap();
    assert!(found == expected, "group {group}: {} entries for {}", found.len(), expected.len());
}

fn pointer(rows: &dyn Engine, key: &[u8]) -> Option<ValuePointer> {
    ValuePointer::in_row(key, &rows.get(Space::Log, key).unwrap()?)
}

fn is_damaged<T>(outcome: &Result<T, StorageError>) -> bool {
    matches!(outcome, Err(StorageError::Damaged { .. }))
}
