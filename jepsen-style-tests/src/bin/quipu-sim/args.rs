//! Command-line arguments of `quipu-sim`, and their conversion to sweeps.

use std::num::NonZeroUsize;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::{Args, Parser, Subcommand};
use jepsen_style_tests::plan::{FaultChoice, Plan, PlanOptions, Workload};
use jepsen_style_tests::report::read_plan;
use jepsen_style_tests::sweep::{ONE_RUN, Sweep};
use jepsen_style_tests::world::load::Scenario;

/// Runs a Quipu cluster under faults, in simulated time, and checks that it keeps its promises.
///
/// Without a command: run. Exit codes: 0 all is well; 1 a promise was broken, a run did not repeat,
/// or a planted bug was not caught; 2 wrong usage, or the simulator itself failed.
#[derive(Parser)]
#[command(name = "quipu-sim", version, args_conflicts_with_subcommands = true)]
pub(super) struct Cli {
    #[command(subcommand)]
    pub(super) command: Option<Task>,
    #[command(flatten)]
    pub(super) run: SeedArgs,
}

#[derive(Subcommand)]
pub(super) enum Task {
    /// Run seeds and check every promise
    Run(SeedArgs),
    /// Run the plan that an earlier run has left, or one that you changed
    Replay(PlanArgs),
    /// Look for a smaller plan that breaks the same promise
    Shrink(ShrinkArgs),
    /// Run each seed twice, each in a fresh process, and compare the two runs byte for byte
    CheckDeterminism(SeedArgs),
    /// Plant bugs in the nodes and see that each is caught
    #[command(subcommand)]
    Zoo(ZooTask),
    /// Compare the fast checkers with a search through every order, on short random histories
    CheckCheckers(CheckersArgs),
    /// Check what real clients have done and seen against the model of the whole product
    Judge {
        /// The notes of client/scenes/everything, or the model.json of a run
        file: PathBuf,
    },
    /// Cut the power of one node's storage at every write and every sync
    Cuts(CutsArgs),
    /// Overload three nodes whose processors and disks take time
    Load {
        scenario: Scenario,
        /// Decides the delays of messages and the order of tasks
        #[arg(long, default_value_t = 1)]
        seed: u64,
    },
    /// Real processes on this machine: `--for 2m` runs one check after the other for so long, any
    /// other arguments go to quipu-live
    #[command(disable_help_flag = true)]
    Live {
        /// See `quipu-sim live --help`
        #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
        arguments: Vec<std::ffi::OsString>,
    },
    /// The plan of a folder in this process; the other commands start it
    #[command(name = ONE_RUN, hide = true)]
    OneRun(OneRunArgs),
}

#[derive(Args, Clone)]
pub(super) struct SeedArgs {
    /// The first seed
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// How many seeds, from the first one on
    #[arg(long, default_value_t = 1)]
    pub(super) runs: u64,
    /// How long clients work under faults, in simulated time: 30s, 500ms, 2m
    #[arg(long, default_value = "30s")]
    pub(super) until: String,
    /// How many nodes, 3 to 7; by default the seed says
    #[arg(long, value_parser = clap::value_parser!(u64).range(3..=7))]
    pub(super) nodes: Option<u64>,
    /// Which faults: `all` (each seed has some of them), `none`, or names with commas between them
    #[arg(long, default_value = "all")]
    pub(super) faults: String,
    /// What clients do
    #[arg(long, value_enum, default_value_t)]
    pub(super) workload: Workload,
    /// Nodes of two releases in every seed; else a quarter of the seeds has them
    #[arg(long)]
    pub(super) mixed_versions: bool,
    /// Three racks and the balancer in every seed; else a fifth of the seeds has them
    #[arg(long)]
    pub(super) racks: bool,
    /// Stores keep RocksDB's write-ahead log, as they do until feature level 3 is finalized.
    #[arg(long)]
    pub(super) without_segments: bool,
    /// Topics get latency targets, and the nodes' processors take time
    #[arg(long)]
    pub(super) latency_targets: bool,
    /// Runs at a time; by default one for each processor
    #[arg(long)]
    pub(super) jobs: Option<NonZeroUsize>,
    /// Begin no further run after so long in real time: 12m
    #[arg(long)]
    pub(super) within: Option<String>,
    /// Also write trace.txt: everything that arrived at a socket or was logged
    #[arg(long)]
    pub(super) trace: bool,
    /// Where the files of each run go, in a folder named by its seed
    #[arg(long, default_value_os_t = default_folder())]
    pub(super) out: PathBuf,
}

#[derive(Args)]
pub(super) struct PlanArgs {
    /// The folder of a run, or its plan.json
    pub(super) plan: PathBuf,
    /// Also write trace.txt: everything that arrived at a socket or was logged
    #[arg(long)]
    pub(super) trace: bool,
    /// Where the files go
    #[arg(long, default_value_os_t = default_folder().join("replay"))]
    pub(super) out: PathBuf,
}

#[derive(Args)]
pub(super) struct ShrinkArgs {
    #[command(flatten)]
    pub(super) plan: PlanArgs,
    /// Give up after so many runs
    #[arg(long, default_value_t = 200)]
    pub(super) tries: u32,
}

#[derive(Args)]
pub(super) struct CutsArgs {
    /// Workload N has this seed + N
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// How many workloads
    #[arg(long, default_value_t = 1)]
    pub(super) workloads: u64,
    /// Operations of one workload
    #[arg(long, default_value_t = 200)]
    pub(super) operations: usize,
    /// Cuts of RocksDB's log at drawn bytes, for each workload; 0 leaves RocksDB out
    #[arg(long, default_value_t = 40)]
    pub(super) rocks_cuts: usize,
}

#[derive(Subcommand)]
pub(super) enum ZooTask {
    /// Tell which bugs there are and which check must catch each
    List,
    /// Run seeds on nodes with each bug until it is caught; needs the build of `make zoo`
    Run(ZooArgs),
}

#[derive(Args)]
pub(super) struct ZooArgs {
    /// Only these bugs
    pub(super) bugs: Vec<String>,
    /// Only those that are caught in a few runs
    #[arg(long)]
    pub(super) quick: bool,
    /// The first seed for each bug
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// Seeds for each bug, at most
    #[arg(long, default_value_t = 60)]
    pub(super) runs: u64,
    /// Seeds without a bug, which must raise no alarm
    #[arg(long, default_value_t = 10)]
    pub(super) clean_runs: u64,
    /// How long clients work under faults, in simulated time
    #[arg(long, default_value = "20s")]
    pub(super) until: String,
    /// Look under these faults instead of those that each bug needs
    #[arg(long)]
    pub(super) faults: Option<String>,
    /// Runs at a time; by default one for each processor
    #[arg(long)]
    pub(super) jobs: Option<NonZeroUsize>,
    /// Where the files of each run go
    #[arg(long, default_value_os_t = default_folder())]
    pub(super) out: PathBuf,
}

#[derive(Args)]
pub(super) struct CheckersArgs {
    /// Decides all histories
    #[arg(long, default_value_t = 1)]
    pub(super) seed: u64,
    /// How many
    #[arg(long, default_value_t = 50_000)]
    pub(super) histories: u64,
}

#[derive(Args)]
pub(super) struct OneRunArgs {
    pub(super) folder: PathBuf,
    #[arg(long)]
    pub(super) trace_text: bool,
    #[arg(long)]
    pub(super) to_the_end: bool,
}

impl SeedArgs {
    pub(super) fn last_seed(&self) -> anyhow::Result<u64> {
        let more = self.runs.checked_sub(1).context("--runs: at least one")?;
        self.seed.checked_add(more).context("--runs: seeds end at 2^64 - 1")
    }

    pub(super) fn sweep(&self) -> anyhow::Result<Sweep> {
        let until = duration(&self.until)?;
        let faults = FaultChoice::parse(&self.faults)?;
        let options = |seed| PlanOptions {
            seed,
            until,
            nodes: self.nodes,
            faults: faults.clone(),
            workload: self.workload,
            mixed_versions: self.mixed_versions,
            racks: self.racks,
            without_segments: self.without_segments,
        };
        let plans = (self.seed..=self.last_seed()?).map(|seed| Plan::draw(&options(seed)));
        Ok(Sweep {
            plans: plans
                .map(|it| if self.latency_targets { it.with_targets() } else { it })
                .collect(),
            folder: self.out.clone(),
            jobs: jobs(self.jobs).get(),
            trace_text: self.trace,
            planted: None,
            to_the_end: false,
        })
    }

    /// The command line that reproduces the run of `seed`.
    pub(super) fn reproduce(&self, seed: u64) -> String {
        let nodes = self.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
        let named = Some(&self.faults).filter(|faults| *faults != "all");
        let faults = named.map(|faults| format!(" --faults {faults}")).unwrap_or_default();
        let workload = self.workload.argument();
        let versions = if self.mixed_versions { " --mixed-versions" } else { "" };
        let store = if self.without_segments { " --without-segments" } else { "" };
        let until = &self.until;
        format!(
            "cargo sim run --seed {seed} --until {until}{nodes}{faults}{workload}{versions}{store}"
        ) + if self.latency_targets { " --latency-targets" } else { "" }
            + if self.racks { " --racks" } else { "" }
    }
}

impl PlanArgs {
    pub(super) fn read(&self) -> anyhow::Result<Plan> {
        read_plan(&self.plan).with_context(|| format!("no plan at {}", self.plan.display()))
    }

    pub(super) fn sweep(&self, plan: Plan) -> Sweep {
        let plans = vec![plan];
        let folder = self.out.clone();
        Sweep { plans, folder, jobs: 1, trace_text: self.trace, planted: None, to_the_end: false }
    }
}

/// The number of parallel runs; by default one per processor.
pub(super) fn jobs(wanted: Option<NonZeroUsize>) -> NonZeroUsize {
    let processors = || std::thread::available_parallelism().unwrap_or(NonZeroUsize::MIN);
    wanted.unwrap_or_else(processors)
}

pub(super) fn default_folder() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    Path::new(&target).join("sim")
}

/// Parses a duration such as 30s, 500ms or 2m.
pub(super) fn duration(text: &str) -> anyhow::Result<Duration> {
    let digits = text.len() - text.trim_start_matches(|c: char| c.is_ascii_digit()).len();
    let (number, unit) = text.split_at(digits);
    let unit_ms = match unit {
        "ms" => 1,
        "s" => 1_000,
        "m" => 60_000,
        _ => bail!("{text:?} is no time; write one such as 30s, 500ms or 2m"),
    };
    let number: u64 = number.parse().with_context(|| format!("{text:?} is no time"))?;
    let ms = number.checked_mul(unit_ms).filter(|ms| (1..=86_400_000).contains(ms));
    Ok(Duration::from_millis(ms.with_context(|| format!("{text:?}: 1 ms to 24 h"))?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_has_a_unit() {
        assert_eq!(duration("30s").expect("a time"), Duration::from_secs(30));
        assert_eq!(duration("500ms").expect("a time"), Duration::from_millis(500));
        for bad in ["", "30", "s", "-1s", "0s", "1h", "99999999999999999999s", "1.5s", "é"] {
            assert!(duration(bad).is_err(), "{bad:?} was taken");
        }
    }

    #[test]
    fn seeds_may_be_run_with_or_without_the_command() {
        for line in [vec!["quipu-sim", "--seed", "42"], vec!["quipu-sim", "run", "--seed", "42"]] {
            let cli = Cli::try_parse_from(&line).expect("both are accepted");
            let Task::Run(args) = cli.command.unwrap_or(Task::Run(cli.run)) else {
                panic!("{line:?} is a run");
            };
            assert_eq!((args.seed, args.runs), (42, 1));
        }
    }
}
