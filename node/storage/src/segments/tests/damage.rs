//! Tests that recovery never mistakes damage for a torn tail, or the reverse.

use super::*;
use crate::memory::{Damage, MemoryFault};

const FIRST: Segment = Segment(1);

fn three_frames() -> (SegmentDisk, Vec<ValuePointer>) {
    let (disk, engine) = begin(OPTIONS);
    append(&engine, 1, 0..3);
    let pointers = (0..3).map(|index| pointer(&disk.rows, &key(1, index)).unwrap()).collect();
    (disk, pointers)
}

#[test]
fn a_flipped_bit_anywhere_costs_at_most_the_entry_that_it_is_in() {
    let (whole, pointers) = three_frames();
    for at in 0..whole.files.size(FIRST).unwrap() {
        let disk = whole.duplicate();
        disk.files.change(FIRST, at..at + 1, |byte| byte[0] ^= 1 << (at % 8));
        assert_eq!(inspect::inspect(&disk.files, FIRST).unwrap().damaged, 1, "byte {at}");
        let engine = reopen(&disk).unwrap();
        for (pointer, index) in pointers.iter().zip(0..) {
            let read = engine.get(Space::Log, &key(1, index));
            if (pointer.position..pointer.end()).contains(&at) {
                assert!(is_damaged(&read), "byte {at}");
            } else {
                assert_eq!(read, Ok(Some(entry(1, index))), "byte {at}");
            }
        }
    }
}

#[test]
fn a_later_frame_proves_a_sync_where_the_marker_is_lost() {
    for damage in [Damage::FlipBit { bit: 9 }, Damage::Unreadable] {
        let (disk, engine) = begin(OPTIONS);
        engine.write(entries(1, 0..5), Durability::Synced).unwrap();
        append(&engine, 2, 0..1);
        assert!(disk.damage(&key(1, 2), damage));
        disk.files.cut(KeptSectors::Nothing, 1);
        assert_eq!(disk.files.read_marker(), None);
        let engine = reopen(&disk).unwrap();
        assert!(is_damaged(&engine.get(Space::Log, &key(1, 2))));
        append(&engine, 1, 2..3);
        assert_log(&engine, 1, 0..5);
        assert_log(&engine, 2, 0..1);
    }
}

#[test]
fn a_synced_frame_without_a_label_is_never_taken_for_the_end() {
    let (whole, _) = three_frames();
    let frame_bytes = whole.files.size(FIRST).unwrap() / 3;
    for frame in 0..3 {
        let disk = whole.duplicate();
        let range = frame * frame_bytes..(frame + 1) * frame_bytes;
        disk.files.change(FIRST, range, |bytes| bytes.fill(0));
        assert_eq!(inspect::inspect(&disk.files, FIRST).unwrap().damaged, 1);
        assert!(is_damaged(&reopen(&disk.duplicate())), "frame {frame}");
        // Once its rows are flushed, only the entry is lost.
        disk.rows.flush().unwrap();
        assert!(is_damaged(&reopen(&disk).unwrap().get(Space::Log, &key(1, frame))));
    }
}

#[test]
fn frames_after_a_torn_frame_are_never_replayed() {
    let mut ends = std::collections::BTreeSet::new();
    for seed in 0..50 {
        let (disk, engine) = begin(OPTIONS);
        append(&engine, 1, 0..1);
        for index in 1..4 {
            engine.stage(entries(1, index..index + 1)).unwrap();
        }
        disk.files.cut(KeptSectors::AllButOne, seed);
        assert_eq!(inspect::inspect(&disk.files, FIRST).unwrap().damaged, 0);
        let engine = reopen(&disk).unwrap();
        let end = engine.last_frame().unwrap();
        append(&engine, 2, 0..1);
        assert_log(&reopen(&disk).unwrap(), 1, 0..end);
        ends.insert(end);
    }
    assert!(ends.is_superset(&[1, 2, 3].into()), "{ends:?}");
}

#[test]
fn a_store_that_lacks_a_segment_to_replay_or_its_rows_does_not_open() {
    let (whole, engine) = begin(OPTIONS);
    append(&engine, 1, 0..40);
    assert_eq!(whole.files.list().unwrap().len(), 3);
    for segment in whole.files.list().unwrap() {
        let disk = whole.duplicate();
        disk.files.remove(segment).unwrap();
        assert!(is_damaged(&reopen(&disk)), "{segment}");
    }
    whole.rows.wipe();
    assert!(is_damaged(&reopen(&whole)));
}

#[test]
fn after_a_failed_sync_nothing_is_written_and_the_page_cache_is_not_believed() {
    // Covers every frame of three segments, including the first of each.
    for failing in 0..40 {
        let (disk, engine) = begin(OPTIONS);
        append(&engine, 1, 0..failing);
        disk.files.fail_next_sync(Some(MemoryFault::Io));
        assert!(engine.write(entries(1, failing..failing + 1), Durability::Synced).is_err());
        assert!(engine.write(WriteBatch::new(), Durability::Synced).is_err());
        assert_log(&reopen(&disk).unwrap(), 1, 0..failing);
    }
}

#[test]
fn a_start_syncs_only_the_segment_of_the_marker() {
    let (disk, engine) = begin(OPTIONS);
    append(&engine, 1, 0..40);
    assert_eq!(disk.files.list().unwrap().len(), 3);
    let before = disk.files.steps();
    assert_log(&reopen(&disk).unwrap(), 1, 0..40);
    assert_eq!(disk.files.steps() - before, 2, "one sync, and the next segment is made");
}

#[test]
fn a_damaged_entry_keeps_its_segment_and_holds_up_no_other() {
    let (disk, engine) = begin(OPTIONS);
    for index in 0..20 {
        append(&engine, 1, index..index + 1);
        append(&engine, 2, index * 10..(index + 1) * 10);
    }
    assert!(disk.damage(&key(1, 0), Damage::FlipBit { bit: 3 }));
    delete(&engine, keys::log(GroupId(2)));
    engine.collect_garbage().unwrap();
    assert!(engine.gc_outcome().freed >= 12, "{:?}", engine.gc_outcome());
    assert!(is_damaged(&engine.get(Space::Log, &key(1, 0))));
    append(&engine, 1, 0..1);
    engine.store.gc.lock().review();
    engine.collect_garbage().unwrap();
    assert_eq!(engine.store.count(FIRST), Ok(0), "the repair lets it go");
    assert_log(&engine, 1, 0..20);
}
