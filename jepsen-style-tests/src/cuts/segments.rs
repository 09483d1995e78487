//! Crash tests on the segment log: cuts the power before each file creation, write, sync and
//! deletion, and before each write and flush of the rows.
//!
//! The disk keeps its unsynced sectors in each of six patterns, and the row store has flushed none,
//! some or all of its writes. Every such disk must open. In a third of the cuts, the power fails
//! again during recovery.
//!
//! The test is repeated with doublewrite, where each cut also tears the blocks being written.

use std::sync::Arc;

use node::storage::Engine as _;
use node::storage::segments::simulated::{KeptSectors, SegmentDisk};
use node::storage::segments::{GcOutcome, SegmentOptions};
use node_core::features::FeatureLevel;

use super::workload::JournalEntry;
use super::{Report, Workload, on_one_thread};

/// A format of segments, and the cuts that it must survive.
struct Format {
    level: FeatureLevel,
    options: SegmentOptions,
    cuts: &'static [KeptSectors],
}

const FORMATS: [Format; 2] = [
    Format {
        level: FeatureLevel::SEGMENTS,
        options: SegmentOptions::simulated(4 << 10),
        cuts: &KeptSectors::ALL,
    },
    Format {
        level: FeatureLevel::DOUBLEWRITE,
        // The doublewrite slots take the first 16 KiB.
        options: SegmentOptions::simulated(26 << 10),
        cuts: &[KeptSectors::All, KeptSectors::Some(50)],
    },
];

pub(super) const TORN_BLOCKS: &str = "segments with doublewrite, blocks torn";

/// The second cut happens within this many steps of recovery.
const START_STEPS: u64 = 4;

pub(super) fn cut_everywhere(workload: &Workload, seed: u64, report: &mut Report) {
    for format in &FORMATS {
        cut_format(workload, format, seed, report);
    }
}

fn cut_format(workload: &Workload, format: &Format, seed: u64, report: &mut Report) {
    let whole = SegmentDisk::default();
    report.entries_moved += run(workload, format, &whole).1.moved;
    report.files_reused += whole.files.reused();
    let file_steps = whole.files.steps();
    let mut rng = fastrand::Rng::with_seed(seed);
    for step in 0..=file_steps + whole.rows.counts().steps {
        if !report.violations.is_empty() {
            return;
        }
        report.steps += 1;
        let disk = SegmentDisk::default();
        match step.checked_sub(file_steps) {
            None => disk.files.die_at_step(step),
            Some(step) => disk.rows.die_at_step(step),
        }
        let (records, _) = run(workload, format, &disk);
        for kept in format.cuts.iter().copied() {
            let mode = if format.tears() { TORN_BLOCKS } else { name(kept) };
            *report.cuts.entry(mode).or_default() += 1;
            if let Err(what) =
                cut_and_check(workload, format, disk.duplicate(), &records, kept, &mut rng)
            {
                report.violated(format!("seed {seed}, cut at step {step}, {mode}: {what}"));
            }
        }
    }
}

impl Format {
    fn tears(&self) -> bool {
        self.level >= FeatureLevel::DOUBLEWRITE
    }

    fn cut(&self, disk: &SegmentDisk, kept: KeptSectors, rng: &mut fastrand::Rng) {
        if self.tears() {
            disk.files.tear_blocks(rng.u64(..));
        }
        disk.cut(kept, rng);
    }
}

/// Enables segments, and runs the workload until it finishes or the disk fails.
fn run(
    workload: &Workload,
    format: &Format,
    disk: &SegmentDisk,
) -> (Vec<Vec<JournalEntry>>, GcOutcome) {
    let engine =
        Arc::new(disk.open(format.options).expect("an empty disk is opened without a write"));
    if engine.reach_level(format.level).is_err() {
        return (workload.replicas.iter().map(|_| Vec::new()).collect(), GcOutcome::default());
    }
    (workload.run_on_store(engine.clone()), engine.gc_outcome())
}

fn cut_and_check(
    workload: &Workload,
    format: &Format,
    disk: SegmentDisk,
    records: &[Vec<JournalEntry>],
    kept: KeptSectors,
    rng: &mut fastrand::Rng,
) -> Result<(), String> {
    format.cut(&disk, kept, rng);
    if rng.u8(..3) == 0 {
        disk.die_within(START_STEPS, rng);
        drop(disk.open(format.options));
        format.cut(&disk, kept, rng);
    }
    let engine = disk.open(format.options).map_err(|error| error.to_string())?;
    on_one_thread(workload.check(Arc::new(engine), records, u64::MAX))
}

fn name(kept: KeptSectors) -> &'static str {
    match kept {
        KeptSectors::Nothing => "segments, no un-synced sector kept",
        KeptSectors::All => "segments, all sectors kept",
        KeptSectors::FirstPart => "segments, the first sectors kept",
        KeptSectors::LastPart => "segments, the last sectors kept",
        KeptSectors::AllButOne => "segments, all sectors kept but one",
        KeptSectors::Some(_) => "segments, any sectors kept",
    }
}
