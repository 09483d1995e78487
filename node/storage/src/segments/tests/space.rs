//! Tests how much disk space a store uses, and how much a scan and recovery read.

use super::*;

fn bytes_in_files(disk: &SegmentDisk) -> u64 {
    let sizes =
        disk.files.list().unwrap().into_iter().map(|segment| disk.files.size(segment).unwrap());
    sizes.sum()
}

#[test]
fn one_partition_that_keeps_everything_among_a_thousand_keeps_no_waste() {
    const SEGMENT_BYTES: u64 = 64 << 10;
    let (disk, engine) = begin(SegmentOptions { segment_bytes: SEGMENT_BYTES, ..OPTIONS });
    let mut kept = 0;
    for round in 0..6 {
        for group in 1..1_000 {
            append(&engine, group, round..round + 1);
            delete(&engine, keys::log_entries(GroupId(group), 0, round));
            if group % 20 == 0 {
                append(&engine, 0, kept..kept + 1);
                kept += 1;
            }
        }
        engine.collect_garbage().unwrap();
        let used = bytes_in_files(&disk);
        let live = (999 + kept) * u64_of(ENTRY_BYTES);
        assert!(used <= live * 13 / 10 + 4 * SEGMENT_BYTES, "{used} bytes for {live}");
    }
    assert!(disk.files.reused() > 0 && engine.gc_outcome().moved > 0);
    assert_log(&engine, 0, 0..kept);
    assert_log(&engine, 999, 5..6);
}

#[test]
fn a_log_that_only_loses_its_beginning_is_never_copied() {
    let (disk, engine) = begin(OPTIONS);
    for end in (105..600).step_by(5) {
        engine.write(entries(1, end - 5..end), Durability::Synced).unwrap();
        delete(&engine, keys::log_entries(GroupId(1), 0, end - 100));
        engine.collect_garbage().unwrap();
    }
    assert_eq!(engine.gc_outcome().moved, 0);
    assert!(disk.files.reused() > 20);
}

#[test]
fn a_deletion_gives_its_space_back_though_the_node_ends_before() {
    let (disk, engine) = begin(OPTIONS);
    // More bucket references than one step processes.
    for bucket in 0..4_200 {
        append(&engine, 1, bucket * 64..bucket * 64 + 1);
    }
    engine.collect_garbage().unwrap();
    delete(&engine, keys::log(GroupId(1)));
    disk.rows.flush().unwrap();
    reopen(&disk).unwrap().collect_garbage().unwrap();
    assert_eq!(disk.files.list().unwrap().len(), 3, "the newest and two spare ones");
    let mut rows = 0;
    disk.rows.for_each_row(|_, _, _| rows += 1);
    assert_eq!(rows, 1, "the mark");
}

#[test]
fn a_disk_that_is_nearly_full_keeps_nothing_that_is_dead() {
    let (disk, engine) = begin(SegmentOptions { free_bytes_wanted: 200 << 20, ..OPTIONS });
    disk.rows.set_capacity(Some(100 << 20));
    append(&engine, 1, 0..100);
    delete(&engine, keys::log_through(GroupId(1), 98));
    engine.collect_garbage().unwrap();
    assert!(bytes_in_files(&disk) < 2 * u64_of(ENTRY_BYTES), "{}", bytes_in_files(&disk));
    assert_log(&engine, 1, 99..100);
}

#[test]
fn a_start_on_a_full_disk_deletes_the_spare_files() {
    let (disk, engine) = begin(OPTIONS);
    append(&engine, 1, 0..50);
    delete(&engine, keys::log_entries(GroupId(1), 0, 30));
    engine.collect_garbage().unwrap();
    assert_eq!(disk.files.list().unwrap()[0], Segment(1));
    disk.rows.set_capacity(Some(1 << 20));
    let engine = disk.open(SegmentOptions { free_bytes_wanted: 2 << 20, ..OPTIONS }).unwrap();
    assert_eq!(disk.files.list().unwrap()[0], Segment(3));
    assert_log(&engine, 1, 30..50);
}

#[test]
fn a_start_reads_only_the_last_of_as_many_segments_as_100_gb_fill() {
    let (disk, engine) = begin(OPTIONS);
    for segment in 0..1_500 {
        engine.write(entries(1, segment * 16..(segment + 1) * 16), Durability::Synced).unwrap();
        engine.store.gc_step().unwrap();
    }
    assert_eq!(disk.files.list().unwrap().len(), 1_500);
    let engine = reopen(&disk).unwrap();
    engine.collect_garbage().unwrap();
    assert!(disk.files.bytes_read() <= 3 * SEGMENT_BYTES, "{}", disk.files.bytes_read());
    assert_log(&engine, 1, 0..1_500 * 16);
}

#[test]
fn a_scan_reads_no_more_than_it_returns() {
    let (disk, engine) = begin(OPTIONS);
    engine.write(entries(1, 0..300), Durability::Synced).unwrap();
    let found = engine.scan(Space::Log, &keys::log(GroupId(1)), ScanLimit::bytes(50_000));
    assert_eq!((found.unwrap().len(), disk.files.bytes_read()), (49, 49_000));
}

#[test]
fn a_read_follows_an_entry_that_is_moved_away_under_it() {
    let (disk, engine) = begin(OPTIONS);
    for index in 0..5 {
        append(&engine, 1, index..index + 1);
        append(&engine, 2, index * 20..(index + 1) * 20);
    }
    delete(&engine, keys::log(GroupId(2)));
    let read = engine.store.entries(|| {
        let row = disk.rows.get(Space::Log, &key(1, 0))?.unwrap();
        engine.collect_garbage()?;
        Ok(vec![(key(1, 0), row)])
    });
    assert!(!disk.files.list().unwrap().contains(&Segment(1)));
    assert_eq!(read, Ok(vec![(key(1, 0), entry(1, 0))]));
}

#[test]
fn a_quiet_store_that_has_freed_much_shrinks_once_to_its_live_entries() {
    let (disk, engine) = begin(OPTIONS);
    let rest = || (0..30).for_each(|_| engine.collect_garbage().unwrap());
    append(&engine, 1, 0..400);
    for index in 0..2 {
        append(&engine, 2, index..index + 1);
        append(&engine, 3, 13 * index..13 * (index + 1));
    }
    delete(&engine, keys::log(GroupId(1)));
    delete(&engine, keys::log(GroupId(3)));
    rest();
    assert_eq!(disk.files.list().unwrap().len(), 3, "the newest and two spare ones");
    let end = engine.store.writer().as_ref().unwrap().end().position;
    assert!(end < doublewrite::FRAMES_START + 3 * u64_of(ENTRY_BYTES), "{end}");

    let shrunk = engine.gc_outcome();
    delete(&engine, keys::log_entries(GroupId(2), 0, 1));
    rest();
    assert_eq!(engine.gc_outcome(), shrunk);
    assert_log(&engine, 2, 1..2);
}
