//! Tests the segment format against the examples in its documentation, and against corrupt bytes.

use std::collections::BTreeMap;

use super::model::{draw_batch, with_seeds};
use super::*;
use crate::segments::frame::{Frame, SegmentSlice};

const PAGE: &str = include_str!("../../../../../docs/formats/segment.md");
const FIRST: Segment = Segment(1);

fn frames_of(bytes: Bytes) -> Vec<Frame> {
    SegmentSlice { start: 0, bytes }.frames(|_| true)
}

/// Parses the hex bytes of the format page's table rows that start with `what`.
fn on_the_page(what: &str) -> Vec<u8> {
    let rows = PAGE.lines().filter(|line| line.starts_with(&format!("| {what}")));
    let digits = rows.filter_map(|row| row.split('`').nth(1)).flat_map(str::split_whitespace);
    digits.map(|digits| u8::from_str_radix(digits, 16).unwrap()).collect()
}

/// Writes the example of the format page. Returns the disk and the large entry.
fn write_example(level: FeatureLevel) -> (SegmentDisk, String) {
    let (disk, engine) = begin(OPTIONS);
    engine.reach_level(level).unwrap();
    let value = "knot".repeat(128);
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, key(1000, 7), value.clone().into());
    batch.delete(Space::State, keys::vote(GroupId(1000)));
    engine.write(batch, Durability::Synced).unwrap();
    (disk, value)
}

#[test]
fn the_example_of_the_page_is_what_is_written_and_printed() {
    let (disk, value) = write_example(FeatureLevel::SEGMENTS);
    let label = on_the_page("label");
    let file = disk.files.read(FIRST, 0..10_000).unwrap();
    assert_eq!(file, [&label, value.as_bytes(), &label].concat());
    assert_eq!(disk.rows.get(Space::Log, &key(1000, 7)), Ok(Some(on_the_page("place").into())));
    assert_eq!(disk.files.read_marker().unwrap(), on_the_page("note"));
    let printed = inspect::inspect(&disk.files, FIRST).unwrap().text;
    assert!(PAGE.contains(&printed), "{printed}");
}

#[test]
fn the_slot_of_the_page_is_what_is_written() {
    let (disk, _) = write_example(FeatureLevel::DOUBLEWRITE);
    let frame = disk.files.read(FIRST, 16_384..20_000).unwrap();
    let mut slots = [on_the_page("slot"), frame.to_vec()].concat();
    slots.resize(16_384, 0);
    let written = disk.files.read(FIRST, 0..16_384).unwrap();
    assert!(written == slots, "{:02x?}", &written[..17]);
    let printed = inspect::inspect(&disk.files, FIRST).unwrap().text;
    assert!(printed.ends_with("frames 1, bytes 17080, damaged 0\n"), "{printed}");
}

#[test]
fn an_entry_that_looks_like_a_pointer_is_read_as_it_was_written() {
    let (_, engine) = begin(OPTIONS);
    let lookalike = Bytes::from(on_the_page("place"));
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, key(1, 0), lookalike.clone());
    engine.write(batch, Durability::Synced).unwrap();
    assert_eq!(engine.get(Space::Log, &key(1, 0)), Ok(Some(lookalike)));
}

/// Half of the mutations get a valid checksum, so that they reach the code behind that check.
#[test]
fn no_bytes_make_the_parser_panic_or_find_a_frame_that_was_not_written() {
    with_seeds(100, |mut rng| {
        let (whole, engine) = begin(SegmentOptions { segment_bytes: 1 << 20, ..OPTIONS });
        for _ in 0..3 {
            engine.write(draw_batch(&mut BTreeMap::new(), &mut rng), Durability::Synced).unwrap();
        }
        let size = whole.files.size(FIRST).unwrap();
        let written = frames_of(whole.files.read(FIRST, 0..size).unwrap());
        assert_eq!(written.len(), 3);
        for _ in 0..100 {
            let disk = whole.duplicate();
            let is_forged = rng.bool();
            let frame = &written[rng.usize(..3)];
            let start = if rng.bool() { frame.header.position } else { frame.second_label() };
            disk.files.change(FIRST, start..start + u64_of(frame.label.len()), |label| {
                let (checked, checksum) = label.split_last_chunk_mut().unwrap();
                for _ in 0..rng.usize(1..4) {
                    let at = rng.usize(..checked.len().min(120));
                    let end = (at + rng.usize(1..12)).min(checked.len());
                    checked[at..end].fill([0, 1, 0xff, rng.u8(..)][rng.usize(..4)]);
                }
                if is_forged {
                    *checksum = crc32c::crc32c(checked).to_be_bytes();
                }
            });
            disk.files.truncate(FIRST, rng.u64(..3 * size)).unwrap();
            let found = frames_of(disk.files.read(FIRST, 0..size).unwrap());
            assert!(is_forged || found.iter().all(|frame| written.contains(frame)));
            inspect::inspect(&disk.files, FIRST).unwrap();
            let opened = reopen(&disk);
            assert!(opened.is_ok() || is_damaged(&opened));
        }
    });
}
