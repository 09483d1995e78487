//! The output of a run: a small report for summaries and comparisons, and files for debugging.
//!
//! The run's folder has `plan.json`, `history.jsonl`, `report.json` and, on request, `trace.txt`.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufWriter};
use std::path::Path;

use serde::{Deserialize, Serialize};

use crate::history::History;
use crate::model::Pairs;
use crate::nemesis::FaultCounts;
use crate::plan::Plan;

/// The outcome of one run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    pub seed: u64,
    /// How many nodes the cluster had.
    pub nodes: usize,
    /// Simulated time that passed, in milliseconds.
    pub simulated_ms: u64,
    /// The hash of all observable events.
    pub trace_hash: String,
    /// The number of hashed events.
    pub trace_events: u64,
    /// Hash of what is on each node's disk at the end, visible rows only.
    pub disk_hashes: Vec<String>,
    /// Operations by kind and outcome.
    pub operations: BTreeMap<String, u64>,
    /// Counts of the faults and their effects.
    pub faults: FaultCounts,
    /// The pairs of features that have met, in a run of the workload `everything`.
    #[serde(default, skip_serializing_if = "Pairs::is_empty")]
    pub pairs: Pairs,
    /// Empty if the run passed.
    pub violations: Vec<Finding>,
}

/// A violation for the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Finding {
    /// The violation's short name.
    pub kind: String,
    /// The violation's message.
    pub what: String,
    /// The history lines that prove the violation.
    pub evidence: Vec<String>,
}

/// Writes `plan.json` into `folder`, which must exist.
pub fn write_plan(folder: &Path, plan: &Plan) -> io::Result<()> {
    serde_json::to_writer_pretty(File::create(folder.join("plan.json"))?, plan)?;
    Ok(())
}

/// Reads a plan from a run's folder or from a file. Fails if it is missing or incompatible.
pub fn read_plan(path: &Path) -> io::Result<Plan> {
    let path = if path.is_dir() { path.join("plan.json") } else { path.to_owned() };
    Ok(serde_json::from_str(&fs::read_to_string(path)?)?)
}

/// Writes the files of a run, creating `folder` if necessary.
pub fn write(folder: &Path, plan: &Plan, history: &History, report: &Report) -> io::Result<()> {
    fs::create_dir_all(folder)?;
    write_plan(folder, plan)?;
    history.write(BufWriter::new(File::create(folder.join("history.jsonl"))?))?;
    serde_json::to_writer_pretty(File::create(folder.join("report.json"))?, report)?;
    Ok(())
}
