//! Tests the segment log on real files and RocksDB, to confirm what the simulated ones assume.

use std::fs;
use std::path::Path;
use std::sync::atomic::AtomicBool;

use super::*;
use crate::rocks::{RocksEngine, RocksOptions};

pub(super) fn open(path: &Path, options: SegmentOptions) -> (Arc<RocksEngine>, SegmentEngine) {
    let rows = Arc::new(RocksEngine::open(path, RocksOptions::default()).unwrap());
    let files = Arc::new(Directory::of_store(path));
    (rows.clone(), SegmentEngine::open(rows, files, options).unwrap())
}

/// Copies an open, idle store, which gives the files that `kill -9` would leave.
fn image_of(store: &Path) -> tempfile::TempDir {
    let image = tempfile::tempdir().unwrap();
    for folder in ["", "segments"] {
        let to = image.path().join(folder);
        fs::create_dir_all(&to).unwrap();
        for file in fs::read_dir(store.join(folder)).unwrap().flatten() {
            // Folders are not copied, and RocksDB may archive a file at any time.
            let _ = fs::copy(file.path(), to.join(file.file_name()));
        }
    }
    image
}

#[test]
fn below_its_level_a_store_is_rocksdb_alone_and_what_that_has_stays_readable() {
    let store = tempfile::tempdir().unwrap();
    let (_, engine) = open(store.path(), OPTIONS);
    engine.reach_level(FeatureLevel(2)).unwrap();
    append(&engine, 1, 0..10);
    drop(engine);
    assert!(!store.path().join("segments").exists());
    assert_log(&RocksEngine::open(store.path(), RocksOptions::default()).unwrap(), 1, 0..10);

    let (rows, engine) = open(store.path(), OPTIONS);
    append(&engine, 1, 10..20);
    engine.reach_level(FeatureLevel::SEGMENTS).unwrap();
    append(&engine, 1, 20..60);
    assert!(pointer(&*rows, &key(1, 19)).is_none() && pointer(&*rows, &key(1, 20)).is_some());

    let image = image_of(store.path());
    // The later entries are not in RocksDB's write-ahead log.
    assert_log(&RocksEngine::open(image.path(), RocksOptions::default()).unwrap(), 1, 0..20);
    for _ in 0..2 {
        assert_log(&open(image.path(), OPTIONS).1, 1, 0..60);
    }
}

#[test]
fn a_store_opens_whole_without_its_last_block_its_marker_and_its_write_ahead_log() {
    let store = tempfile::tempdir().unwrap();
    let (rows, engine) = open(store.path(), SegmentOptions { segment_bytes: 1 << 20, ..OPTIONS });
    engine.reach_level(FeatureLevel::DOUBLEWRITE).unwrap();
    append(&engine, 1, 0..20);
    let last = pointer(&*rows, &key(1, 19)).unwrap();

    let image = image_of(store.path());
    fs::write(image.path().join("segments/SYNCED"), []).unwrap();
    let files = Directory::of_store(image.path());
    files.write_blocks(last.segment, last.end() / 4_096 * 4_096, &[0; 4_096]).unwrap();
    for file in fs::read_dir(image.path()).unwrap().flatten() {
        if file.path().extension().is_some_and(|extension| extension == "log") {
            fs::remove_file(file.path()).unwrap();
        }
    }
    for _ in 0..2 {
        assert_log(&open(image.path(), OPTIONS).1, 1, 0..20);
    }
}

#[test]
fn rocksdb_without_a_log_flushes_both_spaces_when_one_is_full() {
    let store = tempfile::tempdir().unwrap();
    let options = RocksOptions { log_memtable_bytes: 1 << 20, ..RocksOptions::default() };
    let rows = RocksEngine::open(store.path(), options).unwrap();
    rows.disable_wal();
    let head = keys::head(GroupId(1));
    for index in 0..1_500_u64 {
        let mut batch = entries(1, index..index + 1);
        batch.put(Space::State, head.clone(), key(1, index));
        rows.write(batch, Durability::Buffered).unwrap();
    }
    rows.wait_for_jobs();
    fs::create_dir(store.path().join("segments")).unwrap();
    let image = image_of(store.path());
    let left = RocksEngine::open(image.path(), options).unwrap();
    let (last, _) = left.last_before(Space::Log, &keys::log(GroupId(1))).unwrap().unwrap();
    assert!(last < key(1, 1_499));
    assert_eq!(left.get(Space::State, &head), Ok(Some(last)));
}

#[test]
fn a_write_of_more_entries_than_one_system_call_takes_is_whole() {
    let store = tempfile::tempdir().unwrap();
    let (_, engine) = open(store.path(), OPTIONS);
    engine.reach_level(FeatureLevel::SEGMENTS).unwrap();
    engine.write(entries(1, 0..3_000), Durability::Synced).unwrap();
    assert_log(&engine, 1, 0..3_000);
    let found = inspect::file(&store.path().join("segments/000000000001.seg")).unwrap();
    assert!(found.text.ends_with("frames 1, bytes 3150112, damaged 0\n"));
    let other = inspect::file(&store.path().join("CURRENT"));
    assert!(matches!(other, Err(inspect::InspectError::NotASegment { .. })), "{other:?}");
}

#[test]
fn reads_writes_and_rewriting_go_on_side_by_side() {
    const ROUNDS: u64 = 300;
    let store = tempfile::tempdir().unwrap();
    let options = SegmentOptions { segment_bytes: 2 << 20, ..OPTIONS };
    let (_, engine) = open(store.path(), options);
    engine.reach_level(FeatureLevel::SEGMENTS).unwrap();
    append(&engine, 0, 0..50);
    let is_over = AtomicBool::new(false);
    let until_over = |work: &dyn Fn()| {
        while !is_over.load(Ordering::Relaxed) {
            work();
        }
    };
    std::thread::scope(|scope| {
        scope.spawn(|| until_over(&|| assert!(engine.store.gc_step().is_ok())));
        scope.spawn(|| until_over(&|| assert_log(&engine, 0, 0..50)));
        let writer = scope.spawn(|| {
            for round in 0..ROUNDS {
                let mut batch = entries(2, round * 100..(round + 1) * 100);
                batch.append(entries(1, round..round + 1));
                engine.write(batch, Durability::Synced).unwrap();
                delete(&engine, keys::log(GroupId(2)));
                let expired = round.saturating_sub(99);
                delete(&engine, keys::log_entries(GroupId(1), expired.saturating_sub(1), expired));
            }
        });
        let written = writer.join();
        is_over.store(true, Ordering::Relaxed);
        written.unwrap();
    });
    assert!(engine.gc_outcome().moved > 0);
    drop(engine);
    let (_, engine) = open(store.path(), options);
    assert_log(&engine, 1, ROUNDS - 100..ROUNDS);
    assert_log(&engine, 2, 0..0);
}
