//! The simulator's command line: runs seeds, replays and shrinks failed plans, checks determinism,
//! and searches for planted bugs.
//!
//! Exit codes: 0 success; 1 a guarantee was violated, a run was not deterministic, or a planted bug
//! was not caught; 2 wrong usage, or the simulator itself failed.

#![allow(clippy::print_stdout, clippy::print_stderr, reason = "a command prints")]

mod args;

use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode};

use anyhow::{Context as _, bail};
use clap::Parser as _;
use jepsen_style_tests::checkers::differential::Comparison;
use jepsen_style_tests::cuts;
use jepsen_style_tests::determinism::{Comparison as Runs, compare};
use jepsen_style_tests::live_cycle;
use jepsen_style_tests::model::{Model, Verdict};
use jepsen_style_tests::plan::Plan;
use jepsen_style_tests::report::{Report, read_plan, write_plan};
use jepsen_style_tests::run::{RunOptions, run};
use jepsen_style_tests::shrink::shrink;
use jepsen_style_tests::summary::Summary;
use jepsen_style_tests::sweep::Sweep;
use jepsen_style_tests::world::load::Scenario;
use jepsen_style_tests::zoo::{self, BugSearch, PLANTED_BUGS, PlantedBug};
use tokio::time::Instant;

use self::args::{
    CheckersArgs, Cli, CutsArgs, OneRunArgs, PlanArgs, SeedArgs, ShrinkArgs, Task, ZooArgs,
    ZooTask, duration, jobs,
};

/// See docs/adr/0009-allocator.md for the choice of allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Lines of evidence printed per violation. The report has all of them.
const EVIDENCE_LINES_MAX: usize = 8;
/// Characters printed per line of evidence.
const EVIDENCE_COLUMNS_MAX: usize = 300;

fn main() -> ExitCode {
    exit_when_stdout_closes();
    let cli = Cli::parse();
    let done = match cli.command.unwrap_or(Task::Run(cli.run)) {
        Task::Run(seeds) => run_seeds(&seeds),
        Task::Replay(plan) => replay(&plan),
        Task::Shrink(args) => shrink_plan(&args),
        Task::CheckDeterminism(seeds) => check_determinism(&seeds),
        Task::Zoo(task) => zoo(&task),
        Task::CheckCheckers(args) => check_checkers(&args),
        Task::Judge { file } => judge(&file),
        Task::Cuts(args) => cut(&args),
        Task::Load { scenario, seed } => Ok(load(scenario, seed)),
        Task::Live { arguments } => live(&arguments),
        Task::OneRun(one) => one_run(&one),
    };
    match done {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => ExitCode::from(1),
        Err(error) => {
            eprintln!("error: {error:#}");
            ExitCode::from(2)
        }
    }
}

/// `println!` panics when a reader such as `head` has ended, and that would look like a finding.
fn exit_when_stdout_closes() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        if panic.payload_as_str().is_some_and(|it| it.starts_with("failed printing to stdout")) {
            eprintln!("error: can't write to stdout");
            std::process::exit(2);
        }
        report(panic);
    }));
}

fn load(scenario: Scenario, seed: u64) -> bool {
    let name = format!("{scenario:?}").to_lowercase();
    let ran = scenario.run(seed).inspect_err(|broken| {
        println!("BROKEN: {broken}\nREPRODUCE WITH: cargo sim load {name} --seed {seed}");
    });
    ran.is_ok()
}

fn judge(file: &Path) -> anyhow::Result<bool> {
    let text = std::fs::read(file).with_context(|| file.display().to_string())?;
    let model: Model = serde_json::from_slice(&text).context("this is no history of the model")?;
    let Verdict { findings, pairs } = model.check();
    println!("{} records, {} reads; {}", model.records.len(), model.reads.len(), pairs.describe());
    for (kind, what) in &findings.0 {
        println!("BROKEN: {kind}: {what}");
    }
    Ok(findings.0.is_empty())
}

fn run_seeds(args: &SeedArgs) -> anyhow::Result<bool> {
    let sweep = args.sweep()?;
    println!("seeds {} to {}, {} of faults each", args.seed, args.last_seed()?, args.until);
    let within = args.within.as_deref().map(duration).transpose()?;
    let started = Instant::now();
    let mut summary = Summary::default();
    sweep.run(|report| {
        print_run(report, &sweep.folder);
        summary.add(report);
        within.is_none_or(|within| started.elapsed() < within)
    })?;
    println!("\n{}", summary.table(started.elapsed()));
    for seed in summary.failed() {
        println!("REPRODUCE WITH: {}", args.reproduce(*seed));
    }
    Ok(summary.failed().is_empty())
}

fn print_run(report: &Report, folder: &Path) {
    let operations: u64 = report.operations.values().sum();
    let faults: u64 = report.faults.installed.values().sum();
    let seconds = report.simulated_ms / 1_000;
    let verdict = if report.violations.is_empty() { "ok" } else { "BROKEN" };
    println!(
        "seed {}: {verdict}, {} nodes, {seconds} s, {operations} operations, {faults} faults",
        report.seed, report.nodes
    );
    for found in &report.violations {
        println!("  {}", found.what);
        for line in found.evidence.iter().take(EVIDENCE_LINES_MAX) {
            let shown: String = line.chars().take(EVIDENCE_COLUMNS_MAX).collect();
            println!("    {shown}");
        }
    }
    if !report.violations.is_empty() {
        println!("  plan and history: {}", folder.join(report.seed.to_string()).display());
    }
}

fn replay(args: &PlanArgs) -> anyhow::Result<bool> {
    let plan = args.read()?;
    let mut clean = true;
    let mut summary = Summary::default();
    let started = Instant::now();
    args.sweep(plan).run(|report| {
        print_run(report, &args.out);
        summary.add(report);
        clean = report.violations.is_empty();
        true
    })?;
    println!("\n{}", summary.table(started.elapsed()));
    Ok(clean)
}

fn shrink_plan(args: &ShrinkArgs) -> anyhow::Result<bool> {
    let plan = args.plan.read()?;
    let kinds_of = |plan: &Plan| -> anyhow::Result<Vec<String>> {
        let mut kinds = Vec::new();
        args.plan.sweep(plan.clone()).run(|report| {
            kinds.extend(report.violations.iter().map(|found| found.kind.clone()));
            true
        })?;
        Ok(kinds)
    };
    let Some(kind) = kinds_of(&plan)?.into_iter().next() else {
        bail!("{} breaks no promise, with this code", args.plan.plan.display());
    };
    println!("the plan breaks `{kind}`; looking for smaller ones that do");
    let (smallest, tries) = shrink(&plan, args.tries, |smaller| {
        let fails = kinds_of(smaller)?.contains(&kind);
        if fails {
            println!("  {} faults in {} ms", smaller.faults.len(), smaller.until_ms);
        }
        anyhow::Ok(fails)
    })?;
    let folder = args.plan.out.join("smallest");
    std::fs::create_dir_all(&folder)?;
    write_plan(&folder, &smallest)?;
    println!("after {tries} runs: {} faults in {} ms", smallest.faults.len(), smallest.until_ms);
    println!("REPRODUCE WITH: cargo sim replay {}", folder.display());
    Ok(true)
}

fn cut(args: &CutsArgs) -> anyhow::Result<bool> {
    let CutsArgs { seed, workloads, operations, rocks_cuts } = *args;
    let report = cuts::run(&cuts::Args { seed, workloads, operations, rocks_cuts })?;
    println!("{report}");
    Ok(report.is_clean())
}

fn live(arguments: &[std::ffi::OsString]) -> anyhow::Result<bool> {
    let beside = std::env::current_exe()?.with_file_name("quipu-live");
    if let [flag, time, more @ ..] = arguments
        && flag == "--for"
    {
        let time = time.to_str().context("--for: no time")?;
        return live_cycle::run(&beside, duration(time)?, more);
    }
    let status = Command::new(&beside).args(arguments).status();
    let status = status.with_context(|| format!("can't start {}", beside.display()))?;
    match status.code() {
        Some(0) => Ok(true),
        Some(1) => Ok(false),
        _ => bail!("quipu-live ended with {status}"),
    }
}

fn check_determinism(args: &SeedArgs) -> anyhow::Result<bool> {
    let mut all_same = true;
    for plan in args.sweep()?.plans {
        let seed = plan.seed;
        let mut runs: Vec<(Report, PathBuf)> = Vec::new();
        for name in ["first", "second"] {
            let folder = args.out.join("determinism").join(name);
            let sweep = Sweep {
                plans: vec![plan.clone()],
                trace_text: true,
                folder: folder.clone(),
                ..args.sweep()?
            };
            sweep.run(|report| {
                runs.push((report.clone(), folder.join(seed.to_string())));
                true
            })?;
        }
        let [(one, one_folder), (other, other_folder)] = runs.as_slice() else {
            bail!("seed {seed} has {} reports instead of two", runs.len());
        };
        match compare((one, one_folder), (other, other_folder)) {
            Runs::Same => {
                println!("seed {seed}: same, {} events, {}", one.trace_events, one.trace_hash);
            }
            Runs::Different(location) => {
                all_same = false;
                println!("seed {seed}: DIFFERENT, first here:\n{location}");
                let reproduce = args.reproduce(seed).replace("sim run", "sim check-determinism");
                println!("REPRODUCE WITH: {reproduce}");
            }
        }
        // A trace is hundreds of megabytes.
        for (_, folder) in &runs {
            drop(std::fs::remove_file(folder.join("trace.txt")));
        }
    }
    Ok(all_same)
}

fn zoo(task: &ZooTask) -> anyhow::Result<bool> {
    match task {
        ZooTask::List => println!("{}", zoo::list()),
        ZooTask::Run(args) => return search_for_bugs(args),
    }
    Ok(true)
}

fn search_for_bugs(args: &ZooArgs) -> anyhow::Result<bool> {
    if !node::version::BUG_ZOO {
        bail!("this build has no planted bugs; use `make zoo`");
    }
    let named = |planted: &PlantedBug| {
        args.bugs.is_empty() || args.bugs.iter().any(|a| a == planted.bug.name())
    };
    let known = |name: &&String| PLANTED_BUGS.iter().any(|planted| planted.bug.name() == **name);
    if let Some(unknown) = args.bugs.iter().find(|name| !known(name)) {
        bail!("no bug is called {unknown:?}; `quipu-sim zoo list` tells which there are");
    }
    let search = BugSearch {
        seed: args.seed,
        runs: args.runs,
        until: duration(&args.until)?,
        faults: args.faults.clone(),
        jobs: jobs(args.jobs),
        folder: args.out.join("zoo"),
    };
    let chosen =
        PLANTED_BUGS.iter().filter(|planted| named(planted) && (planted.quick || !args.quick));
    search.run(chosen, args.clean_runs)
}

fn check_checkers(args: &CheckersArgs) -> anyhow::Result<bool> {
    let comparison = Comparison { seed: args.seed, histories: args.histories };
    match comparison.run() {
        Ok(tally) => {
            println!("{tally}\nverdict: the checkers and the search agree on every history");
            Ok(true)
        }
        Err(disagreement) => {
            println!("{disagreement}");
            println!("verdict: THEY DISAGREE");
            Ok(false)
        }
    }
}

fn one_run(args: &OneRunArgs) -> anyhow::Result<bool> {
    let options = RunOptions {
        plan: read_plan(&args.folder).context("can't read the plan")?,
        folder: args.folder.clone(),
        trace_text: args.trace_text,
        to_the_end: args.to_the_end,
    };
    let report = run(&options).context("can't write the files of the run")?;
    Ok(report.violations.is_empty())
}
