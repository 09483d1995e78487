//! Runs many seeds in parallel, each in its own process.
//!
//! Dependencies keep per-process state, and a run that aborts must not stop the others. A child
//! reads the plan from its folder, and writes its report and standard error there. A child that
//! exceeds the time or memory limit is killed and counts as failed.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use local_nodes::usage::usage;
use tokio::time::Instant;

use crate::nemesis::FaultCounts;
use crate::plan::Plan;
use crate::report::{self, Finding, Report};

/// How often the children are polled.
const POLL: Duration = Duration::from_millis(20);

/// The time limit of a run. A simulated minute under all faults takes ten seconds on an idle CPU.
const RUN_WITHIN: Duration = Duration::from_secs(20 * 60);
/// The memory limit of a run, which usually needs a few hundred megabytes.
const RUN_BYTES_MAX: u64 = 8 << 30;

/// The hidden subcommand that runs one plan in the current process.
pub const ONE_RUN: &str = "one-run";

/// A set of runs and their options.
#[derive(Debug, Clone)]
pub struct Sweep {
    pub plans: Vec<Plan>,
    /// Each run gets a subfolder named after its seed.
    pub folder: PathBuf,
    /// The number of parallel runs.
    pub jobs: usize,
    /// Also write traces as text.
    pub trace_text: bool,
    /// The planted bug to enable. Needs a build with `--cfg quipu_zoo`.
    pub planted: Option<String>,
    /// Continue after a Raft safety violation, to see its effect on the clients.
    pub to_the_end: bool,
}

/// A process that runs one seed.
struct Running {
    seed: u64,
    nodes: usize,
    child: Child,
    folder: PathBuf,
    started: Instant,
}

impl Sweep {
    /// Runs the plans. `each` gets every report in order of completion, and returns whether to
    /// start further runs. Fails if a child can't be started or exits without a report.
    pub fn run(&self, mut each: impl FnMut(&Report) -> bool) -> anyhow::Result<()> {
        let mut plans = self.plans.iter();
        let mut running: Vec<Running> = Vec::new();
        let mut more = true;
        loop {
            while more && running.len() < self.jobs {
                let Some(plan) = plans.next() else { break };
                running.push(self.start(plan)?);
            }
            if running.is_empty() {
                return Ok(());
            }
            let mut still = Vec::new();
            for mut run in running {
                match run.child.try_wait()? {
                    None => match run.excess() {
                        None => still.push(run),
                        Some(excess) => {
                            run.child.kill()?;
                            run.child.wait()?;
                            more &= each(&run.without_report("overran", excess));
                        }
                    },
                    Some(status) => {
                        let report = run.report(&status.to_string());
                        // If `each` returns false, the running children are still awaited.
                        more &= each(&report?);
                    }
                }
            }
            running = still;
            std::thread::sleep(POLL);
        }
    }

    fn start(&self, plan: &Plan) -> anyhow::Result<Running> {
        let seed = plan.seed;
        let folder = self.folder.join(seed.to_string());
        fs::create_dir_all(&folder).with_context(|| format!("can't make {}", folder.display()))?;
        remove_if_there(&folder.join("report.json"))?;
        report::write_plan(&folder, plan)?;
        let errors = File::create(folder.join("stderr.txt"))?;
        let mut command = Command::new(std::env::current_exe()?);
        command.arg(ONE_RUN).arg(&folder).stdin(Stdio::null()).stdout(Stdio::null()).stderr(errors);
        if self.trace_text {
            command.arg("--trace-text");
        }
        if self.to_the_end {
            command.arg("--to-the-end");
        }
        if let Some(planted) = &self.planted {
            command.env("QUIPU_ZOO", planted);
        }
        let child = command.spawn().context("can't start a process for a run")?;
        Ok(Running { seed, nodes: plan.nodes.len(), child, folder, started: Instant::now() })
    }
}

impl Running {
    /// Reads the child's report. If the child aborted, builds one from its first panic.
    fn report(&self, status: &str) -> anyhow::Result<Report> {
        let path = self.folder.join("report.json");
        let Ok(text) = fs::read_to_string(&path) else {
            let errors = fs::read_to_string(self.folder.join("stderr.txt")).unwrap_or_default();
            return match first_panic(&errors) {
                // The panic could not be caught, because the node's teardown panicked again.
                Some(panic) => {
                    let what = format!("something panicked ({status}): {panic}");
                    Ok(self.without_report("panicked", what))
                }
                None => bail!("the run of seed {} left no report ({status})", self.seed),
            };
        };
        serde_json::from_str(&text).with_context(|| format!("{} is damaged", path.display()))
    }

    /// Describes the limit that the run has exceeded, if any.
    fn excess(&self) -> Option<String> {
        if self.started.elapsed() > RUN_WITHIN {
            return Some(format!("the run did not end within {} s", RUN_WITHIN.as_secs()));
        }
        // A process that has just exited counts as using no memory.
        let bytes = usage(self.child.id()).map_or(0, |usage| usage.resident_bytes);
        (bytes > RUN_BYTES_MAX).then(|| format!("the run took {} MiB of memory", bytes >> 20))
    }

    fn without_report(&self, kind: &str, what: String) -> Report {
        Report {
            seed: self.seed,
            nodes: self.nodes,
            simulated_ms: 0,
            trace_hash: String::new(),
            trace_events: 0,
            disk_hashes: Vec::new(),
            operations: [].into(),
            faults: FaultCounts::default(),
            pairs: Default::default(),
            violations: vec![Finding { kind: kind.to_owned(), what, evidence: Vec::new() }],
        }
    }
}

/// Extracts the location and message of the first panic from the standard hook's output.
fn first_panic(errors: &str) -> Option<String> {
    let mut lines = errors.lines().skip_while(|line| !line.contains(" panicked at "));
    let location = lines.next()?;
    let message = lines.next().unwrap_or_default();
    let location = location.split_once(" panicked at ").map_or(location, |(_, location)| location);
    Some(format!("{message}, at {location}"))
}

fn remove_if_there(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_panic_is_reported_with_its_location() {
        let errors = "noise\n\nthread 'main' (1) panicked at a.rs:1:2:\nit broke\nstack\n\
            thread 'main' (1) panicked at b.rs:3:4:\nagain\n";
        assert_eq!(first_panic(errors).as_deref(), Some("it broke, at a.rs:1:2:"));
        assert_eq!(first_panic("all is well\n"), None);
    }
}
