//! A sweep leaves no deleted record in any file, and loses no live one.

use super::*;
use crate::memory::Damage;

const KEPT: u32 = 1_000;
const ERASED: u32 = 1_001;
const MARK: &[u8] = b"000001001:";

/// Leaves deleted entries in freed, recycled and mostly live segments, and in labels.
fn fill(engine: &SegmentEngine) {
    append(engine, ERASED, 0..80);
    engine.reach_level(FeatureLevel::BLOCKS).unwrap();
    append(engine, ERASED, 80..160);
    delete(engine, keys::log(GroupId(ERASED)));
    engine.collect_garbage().unwrap();
    append(engine, KEPT, 0..70);
    let mut small = WriteBatch::new();
    small.put(Space::Log, key(ERASED, 200), MARK.into());
    engine.write(small, Durability::Synced).unwrap();
    append(engine, KEPT, 70..100);
    append(engine, ERASED, 201..202);
    engine.store.rows.flush().unwrap();
    delete(engine, keys::log(GroupId(ERASED)));
    append(engine, KEPT, 100..101);
}

fn sweep(engine: &dyn Engine) -> Result<(), StorageError> {
    let mut sweep = Sweep::default();
    (0..1_000).try_for_each(|_| engine.sweep(&mut sweep))?;
    assert!(sweep.is_done());
    Ok(())
}

fn options() -> SegmentOptions {
    SegmentOptions { segment_bytes: 2 * SEGMENT_BYTES, ..OPTIONS }
}

#[test]
fn a_sweep_that_a_power_cut_interrupts_at_any_step_can_be_repeated() {
    for step in 0..500 {
        let (disk, engine) = begin(options());
        fill(&engine);
        assert!(disk.files.contains(MARK));
        disk.files.die_at_step(disk.files.steps() + step);
        let is_whole = sweep(&engine).is_ok();
        disk.cut(KeptSectors::Some(50), &mut fastrand::Rng::with_seed(step));
        let reopened = disk.open(options()).unwrap();
        if !is_whole {
            sweep(&reopened).unwrap();
        }
        assert_log(&reopened, KEPT, 0..101);
        assert!(!disk.files.contains(MARK), "step {step}");
        if is_whole {
            return assert!(engine.gc_outcome().moved < 60, "intact segments stay");
        }
    }
    panic!("the sweep does not end");
}

#[test]
fn no_segment_table_or_blob_file_keeps_a_deleted_record() {
    let store = tempfile::tempdir().unwrap();
    let with_mark = || {
        let folders =
            ["", "segments", "archive"].map(|it| std::fs::read_dir(store.path().join(it)));
        let files = folders.into_iter().flatten().flatten().flatten().map(|file| file.path());
        let has_mark = |bytes: Vec<u8>| memchr::memmem::find(&bytes, MARK).is_some();
        Vec::from_iter(files.filter(|file| std::fs::read(file).is_ok_and(has_mark)))
    };
    let (_, engine) = real::open(store.path(), options());
    append(&engine, 2_000, 0..3);
    fill(&engine);
    assert!(with_mark().len() > 2);
    sweep(&engine).unwrap();
    assert_eq!(with_mark(), [""; 0].map(std::path::PathBuf::from));
    assert_log(&engine, KEPT, 0..101);
    assert_log(&engine, 2_000, 0..3);
}

#[test]
fn a_damaged_entry_fails_a_sweep_after_the_other_segments() {
    let (disk, engine) = begin(options());
    append(&engine, 2_000, 0..50);
    fill(&engine);
    assert!(disk.damage(&key(2_000, 0), Damage::FlipBit { bit: 3 }));
    assert!(is_damaged(&sweep(&engine)));
    assert!(!disk.files.contains(MARK));
}
