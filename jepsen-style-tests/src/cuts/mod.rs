//! Crash-consistency tests: cuts the power of one node's storage at every write and every fsync.
//!
//! Replicas of three groups vote, append, truncate, apply, checkpoint, purge and install snapshots
//! through one log writer. This is the real code from openraft's storage traits down, on a
//! simulated disk. For every N, the power fails before step N, and the disk keeps none of its
//! unsynced writes, a random prefix, or all but the write in progress. The disk is then reopened
//! and `check` verifies it. If the older of two write-ahead logs lost its unsynced tail, the store
//! must open and discard the newer log. If one log kept a later write but not an earlier one, the
//! store must refuse to open.
//!
//! Negative controls are disks that break these rules; the same checks must detect each of them.
//!
//! - `reference_log`: the reference log that leaders wrote.
//! - `workload`: the steps that a replica executes.
//! - `rocks`: the same test on RocksDB, at fewer points, and with its log truncated at any byte.
//! - `segments`: the same test on the segment log, with lost sectors and torn blocks.

mod check;
mod reference_log;
mod rocks;
mod segments;
mod workload;

use std::collections::BTreeMap;
use std::fmt;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use node::storage::Engine;
use node::storage::log_writer::{LogWriter, SyncDelay};
use node::storage::memory::{LogEnds, MemoryEngine, PowerCut, Tear};
use node_core::ids::GroupId;

use self::check::check;
use self::reference_log::ReferenceLog;
use self::workload::{Journal, JournalEntry, Step, draw, drive};

/// (group, whether it is a partition). The other group is a coordinator.
const GROUPS: [(GroupId, bool); 3] =
    [(GroupId(1_000), true), (GroupId(2), false), (GroupId(1_001), true)];

/// The most violations that a report lists.
const VIOLATIONS_MAX: usize = 10;

/// Parameters of a crash test.
#[derive(Debug, Clone)]
pub struct Args {
    /// Determines the workloads and random cuts; workload N uses `seed + N`.
    pub seed: u64,
    pub workloads: u64,
    /// Operations of one workload, over all groups.
    pub operations: usize,
    /// Cuts of RocksDB's log at drawn bytes, for each workload; 0 leaves RocksDB out.
    pub rocks_cuts: usize,
}

impl Default for Args {
    fn default() -> Self {
        Self { seed: 1, workloads: 1, operations: 200, rocks_cuts: 40 }
    }
}

/// Counts and violations of a crash test.
#[derive(Debug, Clone, Default)]
pub struct Report {
    /// Operations of all workloads.
    pub operations: u64,
    /// Writes and syncs at which the power was cut.
    pub steps: u64,
    /// The number of cuts, by which unsynced data the disk kept.
    pub cuts: BTreeMap<&'static str, u64>,
    /// Unsynced writes that the cuts discarded.
    pub writes_lost: u64,
    /// Cuts after which the store refused to open, as it must.
    pub refused: u64,
    /// Segment files that were recycled in the runs without a cut.
    pub files_reused: u64,
    /// Entries that garbage collection copied to another segment in those runs.
    pub entries_moved: u64,
    /// Processes killed on RocksDB, each opened again.
    pub rocks_kills: u64,
    /// Cuts of RocksDB's log at a byte, each opened again.
    pub rocks_log_cuts: u64,
    /// For each negative control, the violation that exposed it; `None` if it went undetected.
    pub controls: BTreeMap<&'static str, Option<String>>,
    pub violations: Vec<String>,
}

impl Report {
    /// Whether there is no violation and every negative control was detected.
    pub fn is_clean(&self) -> bool {
        self.violations.is_empty() && self.controls.values().all(Option::is_some)
    }

    fn violated(&mut self, what: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(what);
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{} operations, {} writes and syncs", self.operations, self.steps)?;
        for (mode, count) in &self.cuts {
            writeln!(f, "power cuts, {mode}: {count}")?;
        }
        writeln!(f, "un-synced writes lost: {}", self.writes_lost)?;
        writeln!(f, "stores that refused to open, as they must: {}", self.refused)?;
        let reused = self.files_reused;
        let moved = self.entries_moved;
        writeln!(f, "segments: {reused} files used again, {moved} entries moved")?;
        let kills = self.rocks_kills;
        let cuts = self.rocks_log_cuts;
        writeln!(f, "RocksDB: {kills} kills, {cuts} cuts of its log at a byte")?;
        for (control, found) in &self.controls {
            match found {
                Some(found) => writeln!(f, "control, {control}: found out ({found})")?,
                None => writeln!(f, "control, {control}: NOT FOUND OUT")?,
            }
        }
        for violation in &self.violations {
            writeln!(f, "BROKEN: {violation}")?;
        }
        if self.is_clean() {
            write!(f, "verdict: every cut kept what was acknowledged")
        } else {
            write!(f, "verdict: BROKEN")
        }
    }
}

/// Runs all crash tests. Fails if a directory for RocksDB can't be created or read.
pub fn run(args: &Args) -> std::io::Result<Report> {
    let mut report = Report::default();
    for seed in args.seed..args.seed + args.workloads {
        let workload = Workload::draw(seed, args.operations);
        report.operations += workload.operations();
        cut_everywhere(&workload, seed, &mut report);
        segments::cut_everywhere(&workload, seed, &mut report);
        if args.rocks_cuts > 0 {
            rocks::cut(&workload, seed, args.rocks_cuts, &mut report)?;
        }
    }
    for control in Control::ALL {
        report.controls.insert(control.name(), control.search(args));
    }
    Ok(report)
}

/// How many workloads, and of what length, may be tried to detect a negative control. A hole shows
/// only if a kept write depends on a lost one, which many workloads never produce. The search stops
/// at the first detection, so a high limit costs time only if the checks are blind.
const CONTROL_SEEDS: u64 = 200;
const CONTROL_OPERATIONS: usize = 80;

/// The reference log and the steps of each of three replicas.
struct Workload {
    replicas: Vec<(Arc<ReferenceLog>, Vec<Step>)>,
}

/// One journal per replica.
type Journals = Vec<Journal>;

impl Workload {
    fn draw(seed: u64, operations: usize) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ 0x6375_7473);
        let each = (operations / GROUPS.len()).max(1);
        let length = u64::try_from(2 * each).expect("a usize fits 64 bits");
        let replicas = GROUPS.map(|(group, is_partition)| {
            let reference = ReferenceLog::draw(group, is_partition, length, &mut rng);
            let steps = draw(&reference, each, &mut rng);
            (Arc::new(reference), steps)
        });
        Self { replicas: replicas.into() }
    }

    fn operations(&self) -> u64 {
        let steps: usize = self.replicas.iter().map(|(_, steps)| steps.len()).sum();
        u64::try_from(steps).expect("a usize fits 64 bits")
    }

    /// Runs all replicas on `engine` until they end or the disk fails.
    async fn run(
        &self,
        engine: Arc<dyn Engine>,
        writer: LogWriter,
        journals: &Journals,
        writes: &Arc<AtomicU64>,
    ) {
        let replicas = self.replicas.iter().zip(journals).map(|((reference, steps), journal)| {
            tokio::spawn(drive(
                engine.clone(),
                writer.clone(),
                reference.clone(),
                steps.clone(),
                journal.clone(),
                writes.clone(),
            ))
        });
        let replicas: Vec<_> = replicas.collect();
        for replica in replicas {
            replica.await.expect("a replica ends with its disk and does not panic");
        }
        writer.close().await;
    }

    fn journals(&self) -> Journals {
        self.replicas.iter().map(|_| Journal::default()).collect()
    }

    /// Runs all replicas on a simulated disk until they finish or the disk fails.
    fn run_on(&self, disk: &MemoryEngine) -> Vec<Vec<JournalEntry>> {
        self.run_on_store(Arc::new(disk.clone()))
    }

    fn run_on_store(&self, engine: Arc<dyn Engine>) -> Vec<Vec<JournalEntry>> {
        let journals = self.journals();
        on_one_thread(async {
            let writer = LogWriter::on_task(engine.clone(), SyncDelay::fixed(Duration::ZERO));
            self.run(engine, writer, &journals, &Arc::default()).await;
        });
        journals.iter().map(Journal::copy).collect()
    }

    /// Opens all replicas again and checks them.
    async fn check(
        &self,
        engine: Arc<dyn Engine>,
        records: &[Vec<JournalEntry>],
        writes: u64,
    ) -> Result<(), String> {
        for ((reference, _), records) in self.replicas.iter().zip(records) {
            check(&engine, reference, records, writes).await?;
        }
        Ok(())
    }

    fn check_on(&self, disk: &MemoryEngine, records: &[Vec<JournalEntry>]) -> Result<(), String> {
        on_one_thread(self.check(Arc::new(disk.clone()), records, u64::MAX))
    }
}

/// Runs a future on a single thread, so that tasks are scheduled deterministically.
fn on_one_thread<T>(run: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build();
    runtime.expect("a runtime without sockets can be had").block_on(run)
}

fn cut_everywhere(workload: &Workload, seed: u64, report: &mut Report) {
    let whole = MemoryEngine::new();
    let records = workload.run_on(&whole);
    if let Err(what) = workload.check_on(&whole, &records) {
        report.violated(format!("seed {seed}, without a cut: {what}"));
        return;
    }
    let unfinished = records
        .iter()
        .zip(&workload.replicas)
        .find(|(records, replica)| records.len() != replica.1.len());
    if unfinished.is_some() {
        report.violated(format!("seed {seed}: a replica stopped on a sound disk"));
    }
    let steps = MemoryEngine::clone(&whole).counts().steps;
    let mut rng = fastrand::Rng::with_seed(seed);
    for step in 0..steps {
        report.steps += 1;
        let disk = MemoryEngine::new();
        disk.die_at_step(step);
        let records = workload.run_on(&disk);
        cut_at(workload, &disk, &records, rng.usize(..), &mut |mode, outcome| {
            *report.cuts.entry(mode).or_default() += 1;
            match outcome {
                Ok(Reopened::Refused) => report.refused += 1,
                Ok(Reopened::Whole { lost }) => report.writes_lost += lost,
                Err(what) => {
                    report.violated(format!("seed {seed}, cut at step {step}, {mode}: {what}"));
                }
            }
        });
    }
}

/// The name of the cut that needs a write-ahead log in two files.
const OLDER_END_LOST: &str = "the older log's end lost, the newer log kept";

enum Reopened {
    Whole { lost: u64 },
    Refused,
}

/// Applies each kind of power cut to a copy of the failed disk, and checks the recovery.
fn cut_at(
    workload: &Workload,
    disk: &MemoryEngine,
    records: &[Vec<JournalEntry>],
    drawn: usize,
    on_result: &mut dyn FnMut(&'static str, Result<Reopened, String>),
) {
    let pending = disk.pending_batches();
    let mut modes = vec![("nothing un-synced kept", 0), ("all kept but the last write", pending)];
    if pending > 1 {
        modes.push(("a first part kept", 1 + drawn % (pending - 1)));
    }
    for (mode, keep_batches) in modes {
        let disk = disk.duplicate();
        let lost = disk.cut(PowerCut { keep_batches, tear: Tear::Dropped });
        let lost = u64::try_from(lost).expect("a usize fits 64 bits");
        let checked = workload.check_on(&disk, records);
        on_result(mode, checked.map(|()| Reopened::Whole { lost }));
    }
    let ends = disk.pending_in_logs();
    if ends.older > 0 && ends.newer > 0 {
        let disk = disk.duplicate();
        let lost = disk.cut_logs(LogEnds { older: drawn % ends.older, ..ends });
        let lost = u64::try_from(lost).expect("a usize fits 64 bits");
        let checked = workload.check_on(&disk, records);
        on_result(OLDER_END_LOST, checked.map(|()| Reopened::Whole { lost }));
    }
    if pending > 1 {
        let disk = disk.duplicate();
        disk.cut(PowerCut { keep_batches: drawn % (pending - 1), tear: Tear::Hole });
        let outcome = match workload.check_on(&disk, records) {
            Err(what) if what.contains("count this disk as lost") => Ok(Reopened::Refused),
            Err(what) => Err(format!("it is not refused for what it is: {what}")),
            Ok(()) => Err("a store with a hole in its log was opened".to_owned()),
        };
        on_result("a later write kept and not an earlier one", outcome);
    }
}

/// A negative control: a disk that breaks the durability rules.
#[derive(Debug, Clone, Copy)]
enum Control {
    AnswersBeforeItSyncs,
    KeepsHalfAWrite,
    HidesAHole,
}

impl Control {
    const ALL: [Self; 3] = [Self::AnswersBeforeItSyncs, Self::KeepsHalfAWrite, Self::HidesAHole];

    fn name(self) -> &'static str {
        match self {
            Self::AnswersBeforeItSyncs => "a disk that answers before it syncs",
            Self::KeepsHalfAWrite => "a disk that keeps half a write",
            Self::HidesAHole => "a disk that keeps a later write and not an earlier one, unseen",
        }
    }

    fn tear(self) -> Tear {
        match self {
            Self::AnswersBeforeItSyncs => Tear::Dropped,
            Self::KeepsHalfAWrite => Tear::HalfRecord,
            Self::HidesAHole => Tear::UnseenHole,
        }
    }

    /// The first violation over the workloads from the seed on.
    fn search(self, args: &Args) -> Option<String> {
        let operations = args.operations.min(CONTROL_OPERATIONS);
        let mut seeds = (0..CONTROL_SEEDS).map(|number| args.seed.wrapping_add(number));
        seeds.find_map(|seed| self.detect(&Workload::draw(seed, operations)))
    }

    /// The first violation over all cuts.
    fn detect(self, workload: &Workload) -> Option<String> {
        let whole = MemoryEngine::new();
        workload.run_on(&whole);
        (0..whole.counts().steps).find_map(|step| {
            let disk = MemoryEngine::new();
            disk.die_at_step(step);
            if matches!(self, Self::AnswersBeforeItSyncs) {
                disk.lose_next_syncs(u64::MAX);
            }
            let records = workload.run_on(&disk);
            disk.cut(PowerCut { keep_batches: 0, tear: self.tear() });
            let found = workload.check_on(&disk, &records).err();
            found.map(|what| format!("at step {step}: {what}"))
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_acknowledged_is_lost_wherever_one_nodes_power_is_cut() {
        let report = run(&Args { seed: 1, workloads: 1, operations: 90, rocks_cuts: 6 });
        let report = report.expect("a temporary directory");
        assert!(report.is_clean(), "{report}");
        assert!(report.cuts.contains_key(OLDER_END_LOST), "{report}");
        assert!(report.cuts.contains_key(segments::TORN_BLOCKS), "{report}");
        assert!(report.steps > 50 && report.writes_lost > 20 && report.refused > 0, "{report}");
        assert!(report.files_reused > 0 && report.entries_moved > 0, "{report}");
        assert!(report.rocks_kills > 1 && report.rocks_log_cuts > 1, "{report}");
    }

    #[test]
    fn a_hole_is_detected_even_if_the_first_five_workloads_hide_it() {
        let args = Args { seed: 3_267_996_155_000, ..Args::default() };
        assert!(Control::HidesAHole.search(&args).is_some());
    }

    #[test]
    fn a_workload_meets_every_kind_of_step() {
        let drawn: Vec<Step> = (1..5)
            .flat_map(|seed| Workload::draw(seed, 200).replicas)
            .flat_map(|(_, steps)| steps)
            .collect();
        let meets = |is: fn(&Step) -> bool| drawn.iter().any(is);
        assert!(meets(|step| matches!(step, Step::Vote(term) if *term > 1)));
        assert!(meets(|step| matches!(step, Step::TruncateAfter(_))));
        assert!(meets(|step| matches!(step, Step::Install(_))));
        assert!(meets(|step| matches!(step, Step::Snapshot)));
    }
}
