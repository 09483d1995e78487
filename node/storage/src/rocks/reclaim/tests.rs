//! Tests that background reclaiming frees space on a real disk, in the cases where RocksDB would
//! not.

use std::path::Path;
use std::time::Duration;

use node_core::ids::GroupId;

use super::super::tests::{GROUP, append, directory, entry, read};
use super::*;
use crate::rocks::{RocksEngine, RocksOptions, allocated_bytes};
use crate::{Durability, Engine, WriteBatch};

const MIB: u64 = 1 << 20;
const OTHER: GroupId = GroupId(8);
const ENTRY_BYTES: usize = 16 << 10;

/// Opens a store whose reclaimer runs every 10 ms.
fn opened(path: &Path) -> RocksEngine {
    let reclaim =
        ReclaimOptions { interval: Duration::from_millis(10), ..ReclaimOptions::default() };
    let options = RocksOptions { reclaim, ..RocksOptions::default() };
    RocksEngine::open(path, options).expect("a sound store opens")
}

fn flush(engine: &RocksEngine, space: Space) {
    engine.store.db.flush_cf(engine.store.family(space)).expect("the disk is sound");
}

/// Deletes a group's log, as a purge, a topic deletion or the removal of a replica does.
fn delete(engine: &RocksEngine, group: GroupId) {
    let mut batch = WriteBatch::new();
    batch.delete_range(Space::Log, keys::log(group));
    engine.write(batch, Durability::Synced).expect("the disk is sound");
}

/// The store's size on disk, with archived WAL files but without preallocated space.
fn disk_bytes(path: &Path) -> u64 {
    let Ok(files) = fs::read_dir(path) else { return 0 };
    let bytes = |file: fs::DirEntry| match file.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&file.path()),
        Ok(metadata) => allocated_bytes(&metadata).min(metadata.len()),
        // RocksDB deletes files at any time.
        Err(_) => 0,
    };
    files.flatten().map(bytes).sum()
}

/// Polls for up to a minute, because the reclaimer does not signal completion.
fn assert_falls_below(path: &Path, bytes: u64) {
    let before = disk_bytes(path);
    let fell = (0..6000).any(|_| {
        std::thread::sleep(Duration::from_millis(10));
        disk_bytes(path) < bytes
    });
    assert!(fell, "{} MiB are left of {}", disk_bytes(path) / MIB, before / MIB);
}

#[test]
fn what_is_deleted_while_it_is_in_memory_and_in_the_newest_log_comes_back() {
    let directory = directory();
    let engine = opened(directory.path());
    (1..=2048).for_each(|index| append(&engine, GROUP, index, ENTRY_BYTES, Durability::Buffered));
    assert!(disk_bytes(directory.path()) >= 32 * MIB);

    delete(&engine, GROUP);

    assert_falls_below(directory.path(), 8 * MIB);
}

/// Checks the default timing, since the other tests use a much shorter interval.
#[test]
fn a_real_node_waits_for_seconds_and_no_longer_than_a_minute() {
    let ReclaimOptions { interval, intervals_max, .. } = ReclaimOptions::default();
    assert!(interval * PAUSE_MIN <= Duration::from_secs(5));
    assert!(interval * intervals_max <= Duration::from_secs(60));
}

#[test]
fn what_was_deleted_before_a_restart_comes_back_after_it() {
    let directory = directory();
    let hour = ReclaimOptions { interval: Duration::from_secs(3600), ..ReclaimOptions::default() };
    let options = RocksOptions { reclaim: hour, ..RocksOptions::default() };
    let engine = RocksEngine::open(directory.path(), options).expect("opens");
    for index in 1..=1024 {
        append(&engine, GROUP, index, ENTRY_BYTES, Durability::Buffered);
        append(&engine, OTHER, index, ENTRY_BYTES, Durability::Buffered);
    }
    flush(&engine, Space::Log);
    delete(&engine, GROUP);
    delete(&engine, OTHER);
    append(&engine, OTHER, 2000, ENTRY_BYTES, Durability::Synced);
    drop(engine);

    let engine = opened(directory.path());

    assert_falls_below(directory.path(), 8 * MIB);
    assert_eq!(read(&engine, OTHER, 2000), Ok(Some(entry(2000, ENTRY_BYTES))));
}

/// One in five entries is deleted, so freeing their space copies four times as much.
#[test]
fn on_a_disk_that_is_nearly_full_space_comes_back_though_it_costs_more_than_it_gives() {
    let directory = directory();
    let engine = opened(directory.path());
    for index in 1..=2560 {
        let group = if index % 5 == 0 { GROUP } else { OTHER };
        append(&engine, group, index, ENTRY_BYTES, Durability::Buffered);
    }
    flush(&engine, Space::State);
    flush(&engine, Space::Log);
    delete(&engine, GROUP);

    engine.keep_free(u64::MAX);

    assert_falls_below(directory.path(), 40 * MIB);
    for index in (1..=2560).filter(|index| index % 5 != 0) {
        assert_eq!(read(&engine, OTHER, index), Ok(Some(entry(index, ENTRY_BYTES))));
    }
}

/// A few bytes in one memtable pin all WAL files that were written since.
#[test]
fn on_a_disk_that_is_nearly_full_write_ahead_logs_go_though_nothing_was_deleted() {
    let directory = directory();
    let engine = opened(directory.path());
    let mut batch = WriteBatch::new();
    batch.put(Space::State, keys::vote(GROUP), Bytes::from_static(b"vote"));
    engine.write(batch, Durability::Synced).expect("the disk is sound");
    (1..=2048).for_each(|index| append(&engine, GROUP, index, ENTRY_BYTES, Durability::Buffered));
    flush(&engine, Space::Log);
    assert!(disk_bytes(directory.path()) >= 64 * MIB, "once in a log, once in a file");

    engine.keep_free(u64::MAX);

    assert_falls_below(directory.path(), 44 * MIB);
}

#[test]
fn the_blob_file_list_of_rocksdb_is_parsed() {
    let directory = directory();
    let engine = opened(directory.path());
    for file in 0..2 {
        for index in 1..=64 {
            append(&engine, GROUP, file * 64 + index, ENTRY_BYTES, Durability::Buffered);
        }
        flush(&engine, Space::Log);
    }
    let files = engine.reclaimer.shared.blob_files().expect("it says so");
    assert_eq!(files.len(), 2);
    for file in files {
        assert!((MIB..2 * MIB).contains(&file.bytes) && file.garbage == 0, "{file:?}");
    }
}
