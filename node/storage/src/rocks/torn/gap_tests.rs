//! Tests recovery of a write-ahead log in two files, of which the older one has lost its tail.

use proptest::prelude::*;
use rocksdb::DB;

use super::super::tests::{
    GROUP, append, directory, entry, files, flush_log, is_damaged, open, opened, read, small,
};
use super::super::{Opening, RocksOptions};
use super::*;
use crate::Durability::{self, Buffered, Synced};
use crate::StorageError;

/// Entries 1 to 4 are synced, 5 to 8 are not; then the log goes on in a new file.
const OLDER: u64 = 8;
/// Entries of both files.
const ALL: u64 = 12;

/// A crash image with two WAL files, and the manifest from before RocksDB synced the older one in
/// the background.
struct TwoFiles {
    directory: tempfile::TempDir,
    older: PathBuf,
    /// Where each entry of the older file ends.
    ends: Vec<u64>,
}

fn length(log: &Path) -> u64 {
    fs::metadata(log).expect("exists").len()
}

fn copy(from: &Path, to: &Path) {
    fs::copy(from, to.join(from.file_name().expect("a file"))).expect("copied");
}

/// Builds the image. `newer` is the durability of the entries in the newer file.
fn two_files(newer: Durability) -> TwoFiles {
    let live = directory();
    let image = directory();
    let engine = opened(live.path());
    let older = files(live.path(), "log").pop().expect("there is a write-ahead log");
    let mut ends = Vec::new();
    for index in 1..=OLDER {
        let durability = if index <= 4 { Synced } else { Buffered };
        append(&engine, GROUP, index, 1000, durability);
        ends.push(length(&older));
    }
    for file in fs::read_dir(live.path()).expect("readable") {
        let file = file.expect("readable").path();
        if file.is_file() {
            copy(&file, image.path());
        }
    }
    flush_log(&engine);
    for index in OLDER + 1..=ALL {
        append(&engine, GROUP, index, 1000, newer);
    }
    let log = files(live.path(), "log").pop().expect("there is a write-ahead log");
    assert_ne!(log, older, "a flush begins a new file");
    copy(&log, image.path());
    copy(&live.path().join(MARKER_FILE), image.path());
    let older = image.path().join(older.file_name().expect("a file"));
    TwoFiles { directory: image, older, ends }
}

impl TwoFiles {
    fn path(&self) -> &Path {
        self.directory.path()
    }

    fn cut_older(&self, length: u64) {
        let log = OpenOptions::new().write(true).open(&self.older).expect("exists");
        log.set_len(length).expect("writable");
    }

    /// The number of intact entries in the older file when it is cut to `length`.
    fn whole(&self, length: u64) -> u64 {
        u64::try_from(self.ends.iter().filter(|end| **end <= length).count()).expect("few")
    }
}

fn assert_has_the_first(path: &Path, count: u64) {
    let engine = opened(path);
    for index in 1..=ALL {
        let there = (index <= count).then(|| entry(index, 1000));
        assert_eq!(read(&engine, GROUP, index), Ok(there), "entry {index} of {count}");
    }
}

#[test]
fn both_files_whole_are_replayed_whole() {
    for newer in [Buffered, Synced] {
        assert_has_the_first(two_files(newer).path(), ALL);
    }
}

#[test]
fn a_store_that_lacks_the_end_of_the_older_file_and_synced_in_the_newer_one_does_not_open() {
    for cut_bytes in [1, 500, 2000] {
        let store = two_files(Synced);
        store.cut_older(length(&store.older) - cut_bytes);
        assert!(is_damaged(&open(store.path())), "acknowledged entries are gone");
        assert!(is_damaged(&open(store.path())), "and trying again doesn't change that");
    }
}

/// RocksDB opens such a store unless WAL verification is on.
#[test]
fn only_wal_verification_detects_the_gap() {
    for (verify_wals, opens) in [(false, true), (true, false)] {
        let store = two_files(Buffered);
        store.cut_older(length(&store.older) - 1);
        assert_eq!(open_raw(store.path(), verify_wals).is_ok(), opens);
    }
}

#[test]
fn a_file_of_which_sectors_are_zeros_loses_its_last_record_and_the_newer_file() {
    let store = two_files(Buffered);
    let log = OpenOptions::new().write(true).open(&store.older).expect("exists");
    let sector = store.ends[6].next_multiple_of(512);
    assert!(sector + 512 < store.ends[7]);
    log.write_all_at(&[0; 512], sector).expect("writable");
    assert_has_the_first(store.path(), 7);
}

#[test]
fn gaps_are_found_in_files_without_a_predecessor_record() {
    for (cut, newer) in [(false, Buffered), (false, Synced), (true, Buffered), (true, Synced)] {
        let store = two_files(newer);
        let log = files(store.path(), "log").pop().expect("there is a write-ahead log");
        forget_the_file_before(&log);
        if cut {
            store.cut_older(length(&store.older) - 1);
        }
        match (cut, newer) {
            (false, _) => assert_has_the_first(store.path(), ALL),
            (true, Buffered) => assert_has_the_first(store.path(), OLDER - 1),
            (true, Synced) => assert!(is_damaged(&open(store.path()))),
        }
    }
}

#[test]
fn a_store_whose_first_opening_was_interrupted_is_opened() {
    let directory = directory();
    drop(opened(directory.path()));
    for log in files(directory.path(), "log") {
        fs::remove_file(log).expect("deletable");
    }
    assert!(is_damaged(&open(directory.path())), "it was opened once, and may have had data");
    fs::remove_file(directory.path().join(MARKER_FILE)).expect("deletable");
    let engine = opened(directory.path());
    append(&engine, GROUP, 1, 1000, Synced);
    drop(engine);
    assert_eq!(read(&opened(directory.path()), GROUP, 1), Ok(Some(entry(1, 1000))));
}

#[test]
fn a_store_that_has_archived_its_log_and_lost_the_new_one_opens_unless_that_was_synced() {
    for is_new_log_synced in [false, true] {
        let directory = directory();
        append(&opened(directory.path()), GROUP, 1, 1000, Synced);
        let engine = opened(directory.path());
        if is_new_log_synced {
            append(&engine, GROUP, 2, 1000, Synced);
        }
        drop(engine);
        // On a slow machine the archived log is gone by now.
        fs::write(directory.path().join("archive/000001.log"), []).expect("writable");
        for log in files(directory.path(), "log") {
            fs::remove_file(log).expect("deletable");
        }
        if is_new_log_synced {
            assert!(is_damaged(&open(directory.path())));
        } else {
            assert_eq!(read(&opened(directory.path()), GROUP, 1), Ok(Some(entry(1, 1000))));
        }
    }
}

fn open_raw(path: &Path, verify_wals: bool) -> Result<DB, rocksdb::Error> {
    let options: RocksOptions = small();
    let database = options.database(Opening { direct: false, verify_wals });
    DB::open_cf_descriptors(&database, path, options.column_families())
}

/// Removes the description of the previous file from a WAL file, as release 0.2 writes it.
fn forget_the_file_before(log: &Path) {
    const DESCRIPTION_BYTES: usize = 7 + 24;
    let bytes = fs::read(log).expect("readable");
    assert_eq!(bytes[6], 130, "the remark comes first");
    assert!(bytes.len() < 32 << 10, "what moves stays in its block");
    fs::write(log, &bytes[DESCRIPTION_BYTES..]).expect("writable");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    #[test]
    fn wherever_the_older_file_ends_the_store_has_no_hole(
        part in 0..=1000_u64,
        newer_is_synced in any::<bool>(),
        has_marker in any::<bool>(),
    ) {
        let newer = if newer_is_synced { Synced } else { Buffered };
        let store = two_files(newer);
        if !has_marker {
            fs::remove_file(store.path().join(MARKER_FILE)).expect("exists");
        }
        let full = length(&store.older);
        let kept = full * part / 1000;
        store.cut_older(kept);
        let whole = store.whole(kept);
        let outcome: Result<_, StorageError> = open(store.path());
        let lost_nothing_synced = whole >= 4 && !newer_is_synced;
        if kept == full {
            drop(outcome);
            assert_has_the_first(store.path(), ALL);
        } else if lost_nothing_synced && has_marker {
            prop_assert!(outcome.is_ok(), "an honest power cut, {kept} of {full} bytes");
            drop(outcome);
            assert_has_the_first(store.path(), whole);
        } else {
            prop_assert!(is_damaged(&outcome), "{kept} of {full} bytes");
        }
    }
}
