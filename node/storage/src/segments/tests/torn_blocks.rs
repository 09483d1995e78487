//! Tests blocks that tear while they are rewritten, and damage to the last blocks after a power
//! cut.

use super::*;
use crate::memory::MemoryFault;
use crate::segments::doublewrite::{BLOCK_BYTES, FRAMES_START};

const FIRST: Segment = Segment(1);
const ONE_SEGMENT: SegmentOptions = SegmentOptions { segment_bytes: 1 << 20, ..OPTIONS };

fn with_entries(level: FeatureLevel, count: u64) -> (SegmentDisk, SegmentEngine) {
    let (disk, engine) = begin(ONE_SEGMENT);
    engine.reach_level(level).unwrap();
    append(&engine, 1, 0..count);
    (disk, engine)
}

/// Whether the store serves the first `count` entries after a cut that tears blocks.
fn survives_tearing(disk: &SegmentDisk, count: u64, seed: u64) -> bool {
    disk.files.tear_blocks(seed);
    disk.files.cut(KeptSectors::Some(50), seed);
    let has = |engine: &SegmentEngine, index| {
        engine.get(Space::Log, &key(1, index)) == Ok(Some(entry(1, index)))
    };
    reopen(disk).is_ok_and(|engine| (0..count).all(|index| has(&engine, index)))
}

fn zero_block(disk: &SegmentDisk, start: u64) {
    let end = (start + BLOCK_BYTES).min(disk.files.size(FIRST).unwrap());
    disk.files.change(FIRST, start..end, |bytes| bytes.fill(0));
}

#[test]
fn a_cut_that_tears_the_blocks_of_a_sync_loses_nothing_synced_before() {
    let failures = |level| {
        let cuts = (1..12).flat_map(|count| (0..12).map(move |seed| (count, seed)));
        let failed = cuts.filter(|(count, seed)| {
            let (disk, engine) = with_entries(level, *count);
            engine.stage(entries(1, *count..count + 1)).unwrap();
            // The slot is written, and the power goes before the sync.
            let steps_before_sync = u64::from(level == FeatureLevel::DOUBLEWRITE);
            disk.files.die_at_step(disk.files.steps() + steps_before_sync);
            assert!(engine.write(WriteBatch::new(), Durability::Synced).is_err());
            !survives_tearing(&disk, *count, *seed)
        });
        failed.count()
    };
    assert_eq!(failures(FeatureLevel::DOUBLEWRITE), 0);
    assert!(failures(FeatureLevel::SEGMENTS) > 0, "the disk tears nothing");
}

#[test]
fn a_last_block_that_is_nearly_full_is_copied_whole() {
    for used in BLOCK_BYTES - 20..=BLOCK_BYTES {
        let (disk, engine) = with_entries(FeatureLevel::DOUBLEWRITE, 0);
        // Two labels take 162 bytes.
        let value = Bytes::from(vec![7; usize_of(used - 162)]);
        let mut batch = WriteBatch::new();
        batch.put(Space::Log, key(1, 0), value.clone());
        engine.write(batch, Durability::Synced).unwrap();
        assert_eq!(disk.files.size(FIRST), Ok(FRAMES_START + used));
        disk.files.cut(KeptSectors::Nothing, 0);
        zero_block(&disk, FRAMES_START);
        assert_eq!(reopen(&disk).unwrap().get(Space::Log, &key(1, 0)), Ok(Some(value)));
    }
}

#[test]
fn no_bad_block_after_a_cut_drops_a_small_write_in_silence() {
    for count in 1..14 {
        let (whole, _engine) = with_entries(FeatureLevel::DOUBLEWRITE, count);
        whole.files.cut(KeptSectors::Nothing, 0);
        let blocks = whole.files.size(FIRST).unwrap().div_ceil(BLOCK_BYTES);
        for (block, is_unreadable) in (0..blocks).flat_map(|block| [(block, false), (block, true)])
        {
            let disk = whole.duplicate();
            let start = block * BLOCK_BYTES;
            if is_unreadable {
                disk.files.make_unreadable(FIRST, start..start + BLOCK_BYTES);
            } else {
                zero_block(&disk, start);
            }
            let must_be_repaired = start < FRAMES_START || block + 1 == blocks;
            let reads = reopen(&disk).and_then(|engine| {
                let read = |index| engine.get(Space::Log, &key(1, index));
                (0..count).map(read).collect::<Result<Vec<_>, _>>()
            });
            let is_whole = reads == Ok((0..count).map(|index| Some(entry(1, index))).collect());
            assert!(is_whole || (is_damaged(&reads) && !must_be_repaired), "{count}, {block}");
        }
    }
}

#[test]
fn a_quiet_store_syncs_its_marker_so_damage_to_a_large_last_write_is_reported() {
    for level in [FeatureLevel::SEGMENTS, FeatureLevel::DOUBLEWRITE] {
        let (disk, engine) = with_entries(level, 0);
        engine.write(entries(1, 0..30), Durability::Synced).unwrap();
        engine.collect_garbage().unwrap();
        let busy = disk.duplicate();
        busy.files.cut(KeptSectors::Nothing, 0);
        assert_eq!(busy.files.read_marker(), None, "a busy store syncs once for each write");
        engine.collect_garbage().unwrap();
        let damaged = pointer(&disk.rows, &key(1, 10)).unwrap().position;
        disk.files.cut(KeptSectors::Nothing, 0);
        zero_block(&disk, damaged / BLOCK_BYTES * BLOCK_BYTES);
        assert!(is_damaged(&reopen(&disk).unwrap().get(Space::Log, &key(1, 10))));
    }
}

#[test]
fn an_unsynced_entry_of_zeros_in_an_unreadable_block_is_cut_off() {
    let (disk, engine) = with_entries(FeatureLevel::DOUBLEWRITE, 1);
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, key(1, 1), vec![0; 20_000].into());
    engine.stage(batch).unwrap();
    disk.files.cut(KeptSectors::All, 0);
    let start = FRAMES_START + BLOCK_BYTES;
    disk.files.make_unreadable(FIRST, start..start + BLOCK_BYTES);
    assert_log(&reopen(&disk).unwrap(), 1, 0..1);
}

#[test]
fn slots_begin_with_their_level_in_a_segment_of_their_own() {
    let (disk, engine) = with_entries(FeatureLevel::ACCESS, 1);
    assert!(pointer(&disk.rows, &key(1, 0)).unwrap().position < BLOCK_BYTES);
    engine.reach_level(FeatureLevel::DOUBLEWRITE).unwrap();
    append(&engine, 1, 1..2);
    let second = pointer(&disk.rows, &key(1, 1)).unwrap();
    assert!(second.segment == Segment(2) && second.position > FRAMES_START, "{second:?}");
    disk.files.fail_next_sync(Some(MemoryFault::Io));
    assert!(engine.write(entries(1, 2..3), Durability::Synced).is_err());

    let engine = reopen(&disk).unwrap();
    engine.reach_level(FeatureLevel::DOUBLEWRITE).unwrap();
    assert_eq!(disk.files.list().unwrap().len(), 3, "a start begins one segment");
    assert_log(&engine, 1, 0..2);
}
