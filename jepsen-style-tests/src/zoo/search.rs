//! Runs seeds with one planted bug at a time, until the expected checker catches it.

#![allow(clippy::print_stdout, reason = "a command prints")]

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use comfy_table::{Table, presets};
use tokio::time::Instant;

use super::{CUTS, Exposure, LOAD, PLANTED_BUGS, PlantedBug, check_of};
use crate::plan::{FaultChoice, Plan, PlanOptions, Workload};
use crate::report::Report;
use crate::sweep::Sweep;

/// The options of a search for planted bugs.
#[derive(Debug, Clone)]
pub struct BugSearch {
    /// The first seed for each bug.
    pub seed: u64,
    /// Seeds for each bug, at most.
    pub runs: u64,
    /// How long the clients run under faults.
    pub until: Duration,
    /// Overrides the fault kinds that each bug specifies.
    pub faults: Option<String>,
    /// The number of parallel runs.
    pub jobs: NonZeroUsize,
    /// Where the files of runs go.
    pub folder: PathBuf,
}

/// The result of the search for one bug.
#[derive(Debug, Clone)]
struct Verdict {
    planted_bug: &'static PlantedBug,
    /// The checker that caught the bug, the seed, and the violation's message.
    caught: Option<(&'static str, u64, String)>,
    /// The number of runs.
    runs: u64,
    /// Other checkers that reported a violation.
    others: BTreeSet<&'static str>,
    /// Real time.
    took: Duration,
}

impl BugSearch {
    /// Searches for each bug, then runs seeds without a bug, and prints the results. Returns
    /// whether every bug was caught and there was no false alarm. Fails if a run can't start or
    /// leaves no report.
    pub fn run(
        &self,
        chosen: impl Iterator<Item = &'static PlantedBug>,
        clean_runs: u64,
    ) -> anyhow::Result<bool> {
        let verdicts = self.search_for_all(&Vec::from_iter(chosen))?;
        let mut alarms: u64 = 0;
        // Half of the runs without a bug use Kafka clients.
        for (workload, runs) in
            [(Workload::Mixed, clean_runs.div_ceil(2)), (Workload::Kafka, clean_runs / 2)]
        {
            let clean = Self { runs, ..self.clone() };
            clean.without_a_bug(workload, |report| {
                alarms += u64::from(!report.violations.is_empty());
                report
                    .violations
                    .iter()
                    .for_each(|finding| println!("without a bug: {}", finding.what));
                true
            })?;
        }
        println!("\n{}", table(&verdicts));
        let caught = verdicts.iter().filter(|verdict| verdict.caught.is_some()).count();
        println!("caught: {caught} of {}", verdicts.len());
        println!("without a bug: {alarms} alarms in {clean_runs} runs");
        Ok(caught == verdicts.len() && alarms == 0)
    }

    /// Searches for several bugs at a time. The first seed catches most, so parallel seeds for one
    /// bug would be wasted.
    fn search_for_all(&self, chosen: &[&'static PlantedBug]) -> anyhow::Result<Vec<Verdict>> {
        let thread_count = chosen.len().clamp(1, self.jobs.get());
        let jobs = NonZeroUsize::new(self.jobs.get() / thread_count).unwrap_or(NonZeroUsize::MIN);
        let search = Self { jobs, ..self.clone() };
        let next = AtomicUsize::new(0);
        let verdicts = Vec::from_iter(chosen.iter().map(|_| OnceLock::new()));
        let work = || {
            loop {
                let index = next.fetch_add(1, Ordering::Relaxed);
                let Some(planted_bug) = chosen.get(index) else { break };
                let verdict = search.search_for(planted_bug).inspect(Verdict::print);
                verdicts[index].set(verdict).expect("each index is taken once");
            }
        };
        std::thread::scope(|scope| {
            for _ in 0..thread_count {
                scope.spawn(work);
            }
        });
        let verdicts = verdicts.into_iter().map(OnceLock::into_inner);
        verdicts.map(|verdict| verdict.expect("the threads took every index")).collect()
    }

    fn search_for(&self, planted_bug: &'static PlantedBug) -> anyhow::Result<Verdict> {
        let started = Instant::now();
        let caught = None;
        let others = BTreeSet::new();
        let mut verdict = Verdict { planted_bug, caught, runs: 0, others, took: Duration::ZERO };
        match planted_bug.exposure {
            Exposure::Seeds(faults) | Exposure::WithoutSegments(faults) => {
                self.run_seeds(faults, Workload::Mixed, &mut verdict)?
            }
            Exposure::Groups(faults) => self.run_seeds(faults, Workload::Groups, &mut verdict)?,
            Exposure::Kafka(faults) => self.run_seeds(faults, Workload::Kafka, &mut verdict)?,
            Exposure::Rules(faults) => self.run_seeds(faults, Workload::Rules, &mut verdict)?,
            Exposure::Order(faults) => self.run_seeds(faults, Workload::Order, &mut verdict)?,
            Exposure::Backup(faults) => self.run_seeds(faults, Workload::Backup, &mut verdict)?,
            Exposure::Compaction(faults) => {
                self.run_seeds(faults, Workload::Compaction, &mut verdict)?
            }
            Exposure::Transactions(faults) => {
                self.run_seeds(faults, Workload::Transactions, &mut verdict)?
            }
            Exposure::Aggregates(faults) => {
                self.run_seeds(faults, Workload::Aggregates, &mut verdict)?
            }
            Exposure::Events(faults) => self.run_seeds(faults, Workload::Events, &mut verdict)?,
            Exposure::Access(faults) => self.run_seeds(faults, Workload::Access, &mut verdict)?,
            Exposure::Everything(faults) => {
                self.run_seeds(faults, Workload::Everything, &mut verdict)?
            }
            Exposure::Cuts => {
                run_check(CUTS, &["--rocks-cuts", "0", "--workloads", "4"], &mut verdict)?
            }
            Exposure::Load => run_check(LOAD, &["failover"], &mut verdict)?,
        }
        verdict.took = started.elapsed();
        Ok(verdict)
    }

    fn run_seeds(
        &self,
        faults: &str,
        workload: Workload,
        verdict: &mut Verdict,
    ) -> anyhow::Result<()> {
        let bug = verdict.planted_bug.bug.name();
        let faults = self.faults.as_deref().unwrap_or(faults);
        // The Raft checks fire first, so continue past them if another checker must catch the bug.
        let to_the_end = !verdict.planted_bug.checks.contains(&"raft_safety");
        let sweep =
            self.sweep(faults, workload, Some(verdict.planted_bug), self.folder.join(bug))?;
        let sweep = Sweep { to_the_end, ..sweep };
        sweep.run(|report| {
            verdict.add(report);
            verdict.caught.is_none()
        })
    }

    /// Runs seeds without a bug, and passes each report to `each`.
    fn without_a_bug(
        &self,
        workload: Workload,
        each: impl FnMut(&Report) -> bool,
    ) -> anyhow::Result<()> {
        self.sweep("all", workload, None, self.folder.join("clean"))?.run(each)
    }

    fn sweep(
        &self,
        faults: &str,
        workload: Workload,
        planted: Option<&PlantedBug>,
        folder: PathBuf,
    ) -> anyhow::Result<Sweep> {
        let faults = FaultChoice::parse(faults)?;
        let until = self.until;
        let faults = &faults;
        let options = |seed| PlanOptions {
            seed,
            until,
            nodes: None,
            faults: faults.clone(),
            workload,
            mixed_versions: false,
            racks: false,
            without_segments: planted
                .is_some_and(|it| matches!(it.exposure, Exposure::WithoutSegments(_))),
        };
        let seeds = self.seed..self.seed.saturating_add(self.runs);
        Ok(Sweep {
            plans: seeds.map(|seed| Plan::draw(&options(seed))).collect(),
            folder,
            jobs: self.jobs.get(),
            trace_text: false,
            planted: planted.map(|it| it.bug.name().to_owned()),
            to_the_end: false,
        })
    }
}

impl Verdict {
    fn print(&self) {
        let name = self.planted_bug.bug.name();
        let runs = self.runs;
        match &self.caught {
            Some((check, seed, what)) => {
                println!("{name}: caught by {check}, seed {seed}, {runs} runs\n  {what}");
            }
            None => println!("{name}: NOT CAUGHT in {runs} runs"),
        }
    }

    fn add(&mut self, report: &Report) {
        self.runs += 1;
        for found in &report.violations {
            let Some(check) = check_of(&found.kind) else { continue };
            if !self.planted_bug.checks.contains(&check) {
                self.others.insert(check);
            } else if self.caught.is_none() {
                self.caught = Some((check, report.seed, found.what.clone()));
            }
        }
    }
}

/// Runs a command of `quipu-sim` with the bug, in a separate process.
fn run_check(check: &'static str, arguments: &[&str], verdict: &mut Verdict) -> anyhow::Result<()> {
    let output = Command::new(std::env::current_exe()?)
        .arg(check)
        .args(arguments)
        .env("QUIPU_ZOO", verdict.planted_bug.bug.name())
        .stdin(Stdio::null())
        .output()
        .context("can't start a process for the check")?;
    verdict.runs = 1;
    let text = String::from_utf8_lossy(&output.stdout);
    if let Some(broken) = text.lines().find_map(|line| line.strip_prefix("BROKEN: ")) {
        verdict.caught = Some((check, 1, broken.to_owned()));
    }
    Ok(())
}

/// Formats the results as a table.
fn table(verdicts: &[Verdict]) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["bug", "breaks", "caught by", "seed", "runs", "seconds", "faults"]);
    for verdict in verdicts {
        let (check, seed) = match &verdict.caught {
            Some((check, seed, _)) => ((*check).to_owned(), seed.to_string()),
            None if verdict.others.is_empty() => ("NOT CAUGHT".to_owned(), String::new()),
            None => {
                let others: Vec<&str> = verdict.others.iter().copied().collect();
                (format!("NOT CAUGHT, but {}", others.join(", ")), String::new())
            }
        };
        let faults = match verdict.planted_bug.exposure {
            Exposure::Seeds(faults) => faults.to_owned(),
            Exposure::WithoutSegments(faults) => format!("{faults}; without segments"),
            Exposure::Groups(faults) => format!("{faults}; groups"),
            Exposure::Kafka(faults) => format!("{faults}; Kafka clients"),
            Exposure::Transactions(faults) => format!("{faults}; transactions"),
            Exposure::Rules(faults) => format!("{faults}; rules"),
            Exposure::Backup(faults) => format!("{faults}; backup"),
            Exposure::Order(faults) => format!("{faults}; order"),
            Exposure::Compaction(faults) => format!("{faults}; compaction"),
            Exposure::Aggregates(faults) => format!("{faults}; aggregates"),
            Exposure::Events(faults) => format!("{faults}; events"),
            Exposure::Access(faults) => format!("{faults}; users"),
            Exposure::Everything(faults) => format!("{faults}; everything"),
            Exposure::Load => "a crash under 1,000 partitions".to_owned(),
            Exposure::Cuts => "every write and sync of one node".to_owned(),
        };
        table.add_row([
            verdict.planted_bug.bug.name().to_owned(),
            verdict.planted_bug.breaks.to_owned(),
            check,
            seed,
            verdict.runs.to_string(),
            format!("{:.0}", verdict.took.as_secs_f64()),
            faults,
        ]);
    }
    table.to_string()
}

/// Formats the table of planted bugs and their checkers.
pub fn list() -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING);
    table.set_header(["bug", "what is wrong", "breaks", "must be caught by"]);
    for planted in PLANTED_BUGS {
        let quick = if planted.quick { " (quick)" } else { "" };
        table.add_row([
            format!("{}{quick}", planted.bug.name()),
            planted.bug.what().to_owned(),
            planted.breaks.to_owned(),
            planted.checks.join(" or "),
        ]);
    }
    table.to_string()
}
