//! Compares the segment log with a plain map under random writes, garbage collection and crashes.

use std::collections::BTreeMap;

use fastrand::Rng;

use super::*;
use crate::Write;
use crate::memory::MemoryFault;
use crate::segments::doublewrite::FRAMES_START;

const GROUPS: u32 = 3;

/// Runs `test` with seeds from 0 on, or with those of `SEEDS=FIRST..END`.
pub(super) fn with_seeds(count: u64, mut test: impl FnMut(Rng)) {
    let seeds = std::env::var("SEEDS").unwrap_or(format!("0..{count}"));
    let (first, end) = seeds.split_once("..").expect("SEEDS=FIRST..END");
    for seed in first.parse::<u64>().unwrap()..end.parse().unwrap() {
        let run = std::panic::AssertUnwindSafe(|| test(Rng::with_seed(seed)));
        assert!(
            std::panic::catch_unwind(run).is_ok(),
            "REPRODUCE WITH: SEEDS={seed}..{} cargo test -p node-storage segments",
            seed + 1
        );
    }
}

#[derive(Clone, Default, PartialEq)]
struct Model(BTreeMap<(Space, Bytes), Bytes>);

impl Model {
    fn of(engine: &dyn Engine) -> Result<Self, StorageError> {
        let all = KeyRange { start: Bytes::new(), end: vec![keys::SEGMENT_ROWS].into() };
        let mut model = Self::default();
        for space in [Space::Log, Space::State] {
            let rows = engine.scan(space, &all, ScanLimit::items(usize::MAX));
            assert!(!is_damaged(&rows), "{:?}", rows.err());
            model.0.extend(rows?.into_iter().map(|(key, value)| ((space, key), value)));
        }
        Ok(model)
    }

    fn after(mut self, batch: &WriteBatch) -> Self {
        for write in batch.writes().iter().cloned() {
            match write {
                Write::Put { space, key, value } => drop(self.0.insert((space, key), value)),
                Write::Delete { space, key } => drop(self.0.remove(&(space, key))),
                Write::DeleteRange { space, range } => {
                    self.0.retain(|(of, key), _| *of != space || !range.contains(key));
                }
            }
        }
        self
    }
}

/// Generates a random batch. `ends` tracks the end of each group's log.
pub(super) fn draw_batch(ends: &mut BTreeMap<u32, u64>, rng: &mut Rng) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for _ in 0..rng.usize(1..5) {
        let group = rng.u32(..GROUPS);
        let end = ends.entry(group).or_default();
        let earlier = end.saturating_sub(rng.u64(..40));
        let value = rng.u64(..).to_be_bytes().repeat(rng.usize(..200)).into();
        match rng.u8(..30) {
            0 => {
                *end = earlier;
                batch.delete_range(Space::Log, keys::log_from(GroupId(group), earlier));
            }
            1..=3 if group > 0 => {
                batch.delete_range(Space::Log, keys::log_through(GroupId(group), earlier));
            }
            4 => batch.delete(Space::Log, key(group, earlier)),
            5 => batch.put(Space::Log, key(group, earlier), value),
            6..=12 => batch.put(Space::State, keys::vote(GroupId(group)), value),
            _ => {
                batch.put(Space::Log, key(group, *end), value);
                *end += rng.u64(1..9);
            }
        }
    }
    batch
}

/// Writes random batches until the disk fails or enough are written. Returns the states that a
/// crash may leave, and whether every write succeeded.
fn work(
    engine: &SegmentEngine,
    level: FeatureLevel,
    ends: &mut BTreeMap<u32, u64>,
    rng: &mut Rng,
) -> (Vec<Model>, bool) {
    let mut states = vec![Model::of(engine).unwrap()];
    for _ in 0..rng.usize(..60) {
        if rng.u8(..20) == 0 && engine.reach_level(level).is_err() {
            return (states, false);
        }
        let batch = draw_batch(ends, rng);
        let state = states.last().unwrap().clone().after(&batch);
        states.push(state.clone());
        let keys = Vec::from_iter(batch.writes().iter().map(|write| match write.clone() {
            Write::Put { space, key, .. } | Write::Delete { space, key } => (space, key),
            Write::DeleteRange { space, range } => (space, range.start),
        }));
        let durability =
            [None, Some(Durability::Buffered), Some(Durability::Synced)][rng.usize(..3)];
        let written = match durability {
            None => engine.stage(batch),
            Some(durability) => engine.write(batch, durability),
        };
        if written.is_err() {
            return (states, false);
        }
        if durability == Some(Durability::Synced) {
            states = vec![state.clone()];
        }
        if engine.write_back().is_err() {
            return (states, false);
        }
        if durability.is_none() {
            continue;
        }
        for (space, key) in keys {
            let expected = state.0.get(&(space, key.clone())).cloned();
            assert!(engine.get(space, &key) == Ok(expected), "a write is not visible");
        }
        // A scan empties the buffer of rows, so only some writes are followed by one.
        if rng.u8(..4) == 0 {
            let Ok(found) = Model::of(engine) else { return (states, false) };
            assert!(found == state, "a write is not visible");
        }
    }
    (states, true)
}

#[test]
fn every_crash_leaves_a_prefix_with_all_synced_writes() {
    crash_repeatedly(FeatureLevel::SEGMENTS, 0);
}

#[test]
fn with_doublewrite_torn_blocks_lose_no_synced_write() {
    assert!(crash_repeatedly(FeatureLevel::DOUBLEWRITE, FRAMES_START) > 0);
}

/// Returns how many blocks were torn, which happens only at the level that protects them.
fn crash_repeatedly(level: FeatureLevel, slots_bytes: u64) -> u64 {
    let mut moved = 0;
    let mut reused = 0;
    let mut torn = 0;
    with_seeds(40, |mut rng| {
        let rng = &mut rng;
        let gc_mode = GcMode::EveryWrites(rng.u64(1..9));
        let segment_bytes = slots_bytes + rng.u64(2_000..20_000);
        let buffered_row_bytes = [0, 100, 4_000][rng.usize(..3)];
        let options = SegmentOptions { segment_bytes, gc_mode, buffered_row_bytes, ..OPTIONS };
        let disk = SegmentDisk::default();
        let mut ends = BTreeMap::new();
        let mut engine = disk.open(options).unwrap();
        for _ in 0..20 {
            // A node does this at each startup.
            if engine.last_frame().is_some() {
                engine.reach_level(level).unwrap();
            }
            match rng.u8(..10) {
                0 => disk.files.fail_next_sync(Some(MemoryFault::Io)),
                1 => disk.files.fail_next_write(Some(MemoryFault::Full)),
                2..=6 => disk.die_within(80, rng),
                _ => {}
            }
            let (mut states, went_well) = work(&engine, level, &mut ends, rng);
            moved += engine.gc_outcome().moved;
            let mut keeps_all = went_well && engine.last_frame().is_some();
            disk.end_process(rng);
            let mut opened = if rng.u8(..3) == 0 { disk.open(options).ok() } else { None };
            for cuts_left in (0..3).rev() {
                if opened.is_none() {
                    keeps_all = false;
                    if level >= FeatureLevel::DOUBLEWRITE {
                        torn += disk.files.tear_blocks(rng.u64(..));
                    }
                    disk.cut(KeptSectors::ALL[rng.usize(..KeptSectors::ALL.len())], rng);
                    if cuts_left > 0 && rng.bool() {
                        disk.die_within(6, rng);
                    }
                    let outcome = disk.open(options);
                    assert!(!is_damaged(&outcome), "{:?}", outcome.err());
                    opened = outcome.ok();
                }
            }
            engine = opened.unwrap();
            if keeps_all {
                states.drain(..states.len() - 1);
            }
            let found = Model::of(&engine).unwrap();
            assert!(states.contains(&found), "the store has none of the states");
        }
        reused += disk.files.reused();
    });
    assert!(moved > 0 && reused > 0, "{moved} entries moved, {reused} files used again");
    torn
}
