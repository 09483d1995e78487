//! The environment of a live check: its seed, directory, binary and output.
//!
//! The directory holds the nodes' data and logs and the history. It is kept after a failure, for
//! inspection.

use std::io::{self, Write as _};
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use local_nodes::quipud;
use quipu_client::ClientConfig;
use tempfile::TempDir;
use tokio::time::Instant;

use crate::history::History;
use crate::live::cluster::{LiveCluster, Program};
use crate::live::recorder::Recorder;
use crate::live::{EXIT_BROKEN, EXIT_COULD_NOT_RUN, LiveArgs, NODES};
use crate::violation::Violation;

/// Where a build from the root of the repository leaves `quipud`. The simulator's own profile
/// builds none.
const BUILDS: [&str; 2] = ["target/release/quipud", "target/debug/quipud"];

/// The most violations printed in full; the rest are counted.
const PRINTED_MAX: usize = 20;

/// The environment in which a check runs.
#[derive(Debug)]
pub(super) struct Harness {
    /// Determines the check's random choices.
    pub(super) seed: u64,
    program: Program,
    folder: TempDir,
    started: Instant,
    /// Set after bootstrap; later errors count as failures of the cluster, not of the harness.
    formed: AtomicBool,
}

/// The result of a check.
#[derive(Debug, Default)]
pub(super) struct Report {
    /// Begins with "verdict: ".
    pub(super) line: String,
    pub(super) violations: Vec<Violation>,
    /// Targets that were missed, and checks that could not be completed.
    pub(super) misses: Vec<String>,
    /// The source of the evidence for the violations.
    pub(super) history: History,
    /// Errors in the nodes' logs, which are printed but do not affect the verdict.
    pub(super) errors_logged: Vec<String>,
}

impl Report {
    /// Adds a miss unless `holds`.
    pub(super) fn require(&mut self, holds: bool, miss: impl FnOnce() -> String) {
        if !holds {
            self.misses.push(miss());
        }
    }

    fn is_good(&self) -> bool {
        self.violations.is_empty() && self.misses.is_empty()
    }
}

impl Harness {
    /// Creates the directory, and finds the binary under test.
    pub(super) fn new(args: &LiveArgs) -> anyhow::Result<Self> {
        let seed = args.seed.unwrap_or_else(|| u64::from(fastrand::u32(..)));
        let quipud = quipud::find(args.quipud.as_deref(), &BUILDS)?;
        let below = args.dir.clone().unwrap_or_else(std::env::temp_dir);
        std::fs::create_dir_all(&below)
            .with_context(|| format!("can't make the folder {}", below.display()))?;
        let folder = tempfile::Builder::new().prefix("quipu-live-").tempdir_in(&below);
        let folder = folder.with_context(|| format!("no folder in {}", below.display()))?;
        let settings = args.set.clone();
        let program = Program { quipud, settings };
        let started = Instant::now();
        let formed = AtomicBool::new(false);
        let harness = Self { seed, program, folder, started, formed };
        harness.print_line(format_args!(
            "seed {seed}, node binary {}",
            harness.program.quipud.display()
        ));
        harness.print_line(format_args!(
            "data, logs and history: {}",
            harness.folder.path().display()
        ));
        Ok(harness)
    }

    pub(super) fn dir(&self) -> &Path {
        self.folder.path()
    }

    /// Random numbers for one purpose, the same for the same seed.
    pub(super) fn rng(&self, purpose: u64) -> fastrand::Rng {
        fastrand::Rng::with_seed(self.seed.wrapping_mul(31).wrapping_add(purpose))
    }

    /// The binary that is tested.
    pub(super) fn quipud(&self) -> &Path {
        &self.program.quipud
    }

    /// Marks the cluster as bootstrapped, so that later errors count as its failures.
    pub(super) fn formed(&self) {
        self.formed.store(true, Ordering::Relaxed);
    }

    /// Starts and bootstraps a new cluster.
    pub(super) async fn cluster(&self) -> anyhow::Result<LiveCluster> {
        self.cluster_in(self.dir()).await
    }

    /// Like [`Self::cluster`], with the data and logs in `dir`.
    pub(super) async fn cluster_in(&self, dir: &Path) -> anyhow::Result<LiveCluster> {
        let cluster = LiveCluster::start(self.program.clone(), dir, NODES).await?;
        self.formed();
        self.print_line(format_args!("{NODES} nodes: {}", cluster.addresses().join(", ")));
        Ok(cluster)
    }

    /// Creates a recorder that writes to the check's directory.
    pub(super) fn recorder(&self) -> anyhow::Result<Recorder> {
        let path = self.dir().join("history.jsonl");
        Recorder::to_file(&path).with_context(|| format!("can't write {}", path.display()))
    }

    /// A client configuration whose retry jitter is derived from the seed.
    pub(super) fn client_config(&self, purpose: u64) -> ClientConfig {
        let seed = Some(self.rng(purpose).u64(..));
        ClientConfig { seed, retry_timeout: Duration::from_secs(30), ..ClientConfig::default() }
    }

    /// Prints a line, prefixed with the seconds since the start.
    pub(super) fn print_line(&self, what: impl std::fmt::Display) {
        let seconds = self.started.elapsed().as_secs_f64();
        print(format_args!("[{seconds:7.2}] {what}"));
    }

    /// Prints the report, and returns the exit code.
    pub(super) fn conclude(self, report: Report, keep: bool) -> ExitCode {
        for error in &report.errors_logged {
            self.print_line(format_args!("logged: {error}"));
        }
        for violation in report.violations.iter().take(PRINTED_MAX) {
            print(format_args!("VIOLATION {violation}"));
            for line in report.history.about(&violation.operations()) {
                print(format_args!("    {line}"));
            }
        }
        let omitted = report.violations.len().saturating_sub(PRINTED_MAX);
        if omitted > 0 {
            print(format_args!("and {omitted} more violations"));
        }
        for miss in &report.misses {
            print(format_args!("MISSED {miss}"));
        }
        let is_good = report.is_good();
        print(format_args!("{}", report.line));
        if is_good {
            if keep {
                self.keep();
            }
            return ExitCode::SUCCESS;
        }
        self.print_reproduce_command();
        self.keep();
        ExitCode::from(EXIT_BROKEN)
    }

    /// Reports that the check exceeded its time limit, which counts as a failure of the cluster.
    pub(super) fn late(self, time_limit: Duration) -> ExitCode {
        let seconds = time_limit.as_secs();
        print(format_args!("verdict: none, the check was not over after {seconds} s"));
        self.print_reproduce_command();
        self.keep();
        ExitCode::from(EXIT_BROKEN)
    }

    /// Reports an error that aborted the check. After bootstrap it counts as a failure of the
    /// cluster: a request failed, or a node did not restart.
    pub(super) fn failed(self, error: &anyhow::Error) -> ExitCode {
        let formed = self.formed.load(Ordering::Relaxed);
        let code = could_not_run(error);
        self.print_reproduce_command();
        self.keep();
        if formed { ExitCode::from(EXIT_BROKEN) } else { code }
    }

    /// Reports an interrupt, and deletes the directory.
    pub(super) fn interrupted(self) -> ExitCode {
        print(format_args!(
            "interrupted; the nodes are killed and {} deleted",
            self.dir().display()
        ));
        ExitCode::from(EXIT_COULD_NOT_RUN)
    }

    fn print_reproduce_command(&self) {
        let mut words: Vec<String> = std::env::args().collect();
        if !words.iter().any(|word| word.starts_with("--seed")) {
            words.extend(["--seed".to_owned(), self.seed.to_string()]);
        }
        print(format_args!("REPRODUCE WITH: {}", words.join(" ")));
    }

    fn keep(self) {
        print(format_args!("kept: {}", self.folder.keep().display()));
    }
}

/// Prints why a check could not run.
pub(super) fn could_not_run(error: &anyhow::Error) -> ExitCode {
    print(format_args!("verdict: none, {error:#}"));
    ExitCode::from(EXIT_COULD_NOT_RUN)
}

/// All output goes through here. A closed stdout is ignored; the exit code has the result.
fn print(what: std::fmt::Arguments<'_>) {
    let _ = writeln!(io::stdout(), "{what}");
}
