//! Tests a rolling upgrade under append load, using the `quipu` command as an operator would.
//!
//! Some nodes are upgraded and rolled back, then all are upgraded and the new feature level is
//! finalized. A rollback must then be rejected. Without `--from`, this build impersonates the old
//! release: it announces, rejects and writes what that release does, but runs the new code.
//!
//! With `--kill`, a node is killed at every step (see `kills`), and the command is repeated until
//! it succeeds. Appends may then stall, but none may be lost. All nodes are also killed at once
//! while their stores migrate to segments.

mod keys;
mod kills;
mod removal;

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, bail};
use clap::Args;
use node_core::features::SUPPORTED;
use quipu_client::{Client, ClientConfig, NewTopic};

use self::keys::KeyedTopic;
use self::removal::OldRecords;
use crate::live::NODES;
use crate::live::final_reads::read_final_logs_of;
use crate::live::harness::{Harness, Report};
use crate::live::history_check::check_history;
use crate::live::load::{Load, Plan};
use crate::live::timeliness::Timeliness;

const TOPIC: &str = "upgrade";
const PARTITIONS: u32 = 6;
const PRODUCERS: u32 = 3;

/// The range from which the local cluster's base port is chosen.
const BASE_PORTS: std::ops::Range<u16> = 20_000..31_000;
const BASE_PORTS_TRIED_MAX: usize = 8;

/// The load runs for this long before the first upgrade step and after the last.
const AROUND: Duration = Duration::from_secs(2);

/// The old release goes to the new one, back, and forward again.
#[derive(Debug, Args)]
pub(super) struct Upgrade {
    /// Records per second
    #[arg(long, default_value_t = 500, value_parser = clap::value_parser!(u32).range(1..))]
    rate: u32,
    /// Bytes of a record's value; entries below 512 bytes stay in RocksDB
    #[arg(long, default_value_t = 500)]
    value_bytes: usize,
    /// The old release
    #[arg(long, default_value = "0.1")]
    release: String,
    /// A quipud of the old release; default: the new one, acting as it
    #[arg(long, value_name = "FILE")]
    from: Option<PathBuf>,
    /// Seconds for which each exchanged node is watched
    #[arg(long, default_value_t = 1)]
    soak: u64,
    /// Seconds after which an append that is not acknowledged has failed; with --kill none has
    #[arg(long, value_name = "SECONDS", default_value_t = 2)]
    within: u64,
    /// Kill a node at every step (SIGKILL), and start it again
    #[arg(long)]
    kill: bool,
}

/// Runs the `quipu` command on a local cluster. Dropping this value stops the nodes.
struct Operator<'a> {
    harness: &'a Harness,
    quipu: PathBuf,
    dir: PathBuf,
}

impl Upgrade {
    /// Allows for nine node replacements, each bounded by the command's own timeout.
    pub(super) fn time_limit(&self) -> Duration {
        Duration::from_secs(400 + 9 * self.soak + if self.kill { 600 } else { 0 })
    }

    pub(super) async fn run(&self, harness: &Harness) -> anyhow::Result<Report> {
        let new = harness.quipud().canonicalize().context("the node's binary")?;
        let old = match &self.from {
            Some(old) => old.clone(),
            None => acting_as(&new, &self.release, harness.dir())?,
        };
        let operator = Operator::start(harness, &old).await?;
        let addresses = operator.addresses().await?;
        let config =
            |purpose| ClientConfig { nodes: addresses.clone(), ..harness.client_config(purpose) };
        let client = Client::connect(config(1)).await?;
        let topic = NewTopic { replication_factor: 3, ..NewTopic::new(TOPIC, PARTITIONS) };
        client.admin().create_topic(topic).await?;
        let mut clients = Vec::new();
        for producer in 0..PRODUCERS {
            clients.push(Client::connect(config(10 + u64::from(producer))).await?);
        }
        let recorder = harness.recorder()?;
        let plan = Plan {
            topic: TOPIC,
            partitions: PARTITIONS,
            producers: PRODUCERS,
            rate: self.rate,
            value_bytes: self.value_bytes,
        };
        let mut load = Load::start(&clients, &plan, &recorder)?;
        tokio::time::sleep(AROUND).await;
        let mut misses = Vec::new();
        let moved =
            self.upgrade_rollback_upgrade(&operator, &client, &old, &new, &mut misses).await;
        tokio::time::sleep(AROUND).await;
        load.stop().await?;
        moved?;
        let nodes: Vec<u64> = (1..=NODES).collect();
        let mut violations =
            read_final_logs_of(&nodes, &client, (TOPIC, PARTITIONS), &recorder).await;
        let history = recorder.finish()?;
        let timeliness = Timeliness::of(&history, Duration::from_secs(self.within));
        let checked = check_history(&history);
        violations.extend(checked.violations);
        let line = format!(
            "{}, failed {} of {} ({} s), longest stall {} ms",
            checked.counts.line(None),
            timeliness.late,
            timeliness.invoked,
            self.within,
            timeliness.stall.as_millis()
        );
        let mut report = Report { line, violations, misses, history, ..Report::default() };
        let late = timeliness.late;
        let agree = checked.counts.replicas_agree;
        report.require(late == 0 || self.kill, || {
            format!("{late} appends were not done within {} s", self.within)
        });
        report.require(agree, || "the replicas do not agree".to_owned());
        report.require(checked.counts.acked > 0, || "nothing was appended".to_owned());
        Ok(report)
    }

    async fn upgrade_rollback_upgrade(
        &self,
        operator: &Operator<'_>,
        client: &Client,
        old: &Path,
        new: &Path,
        misses: &mut Vec<String>,
    ) -> anyhow::Result<()> {
        let first = operator.harness.rng(2).u64(1..NODES);
        operator.harness.print_line(format_args!(
            "plan: {first} of {NODES} nodes forward, a pause, rollback, all forward, finalize{}",
            if self.kill { "; a node is killed at every step" } else { "" }
        ));
        let old_records = OldRecords::append(client).await?;
        let mut keyed = KeyedTopic::create(client).await?;
        let mut check_keys = async |when: &str| {
            keyed.check(when).await.map(|line| operator.harness.print_line(line))
        };
        check_keys("before the upgrade").await?;
        let old = old.display().to_string();
        let new = new.display().to_string();
        let soak = self.soak.to_string();
        operator.quipu(&["upgrade", "plan", "--to", &new]).await?;
        let run = ["upgrade", "run", "--soak", &soak, "--to", &new, "--from", &old];
        // Upgrade one node per command, because a repeated command would restart its count.
        for _ in 0..first {
            self.order(operator, &[&run[..], &["--count", "1"]].concat()).await?;
        }
        tokio::time::sleep(AROUND).await;
        check_keys("with both releases").await?;
        let newest = SUPPORTED.max.to_string();
        if operator.quipu(&["upgrade", "finalize", "--level", &newest]).await.is_ok() {
            misses.push("a level was finalized that an old node does not speak".to_owned());
        }
        self.order(operator, &["upgrade", "rollback", "--soak", &soak]).await?;
        check_keys("after the rollback").await?;
        self.order(operator, &run).await?;
        check_keys("after the upgrade").await?;
        old_records.check_before_finalizing().await?;
        operator.quipu(&["cluster", "features"]).await?;
        if self.kill {
            kills::all_while_finalizing(operator).await?;
        }
        self.order(operator, &["upgrade", "finalize"]).await?;
        check_keys("after finalizing").await?;
        check_keys("at the new level").await?;
        old_records.erase_and_compact(operator).await?;
        if operator.quipu(&["upgrade", "rollback", "--soak", "0", "--patience", "1"]).await.is_ok()
        {
            misses.push("nodes were taken back after the level was finalized".to_owned());
        }
        Ok(())
    }

    /// Runs a command to completion, with kills and retries if `--kill` is set.
    async fn order(&self, operator: &Operator<'_>, arguments: &[&str]) -> anyhow::Result<()> {
        if self.kill {
            kills::through(operator, arguments).await
        } else {
            operator.quipu(arguments).await.map(drop)
        }
    }
}

impl<'a> Operator<'a> {
    async fn start(harness: &'a Harness, quipud: &Path) -> anyhow::Result<Self> {
        let beside = std::env::current_exe().context("this binary")?;
        let quipu = beside.with_file_name("quipu");
        if !quipu.is_file() {
            bail!("there is no {}; build it with `cargo build -p quipu`", quipu.display());
        }
        let operator = Self { harness, quipu, dir: harness.dir().join("cluster") };
        let count = NODES.to_string();
        let quipud = quipud.display().to_string();
        let mut rng = fastrand::Rng::new();
        let mut last = None;
        for _ in 0..BASE_PORTS_TRIED_MAX {
            let port = rng.u16(BASE_PORTS).to_string();
            let up = ["cluster", "up", "-n", &count, "--base-port", &port, "--quipud", &quipud];
            match operator.quipu(&up).await {
                Ok(_) => {
                    harness.formed();
                    return Ok(operator);
                }
                // The command reports occupied ports before it starts any node.
                Err(error) => last = Some(error),
            }
        }
        Err(last.context("no ports were tried")?)
    }

    /// "host:port" of each node.
    async fn addresses(&self) -> anyhow::Result<Vec<String>> {
        let text = self.quipu(&["cluster", "status", "-o", "json"]).await?;
        let mut addresses = Vec::new();
        for line in text.lines() {
            let node: serde_json::Value = serde_json::from_str(line)?;
            let address = node["address"].as_str().context("a node without an address")?;
            addresses.push(address.to_owned());
        }
        Ok(addresses)
    }

    /// Runs `quipu`, and returns its standard output.
    async fn quipu(&self, arguments: &[&str]) -> anyhow::Result<String> {
        let shown = arguments.join(" ");
        self.harness.print_line(format_args!("$ quipu {shown}"));
        let mut command = tokio::process::Command::new(&self.quipu);
        command.args(arguments).arg("--dir").arg(&self.dir).stdin(Stdio::null());
        let output = command.env_remove("QUIPU_NODES").kill_on_drop(true).output().await?;
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        let errors = String::from_utf8_lossy(&output.stderr);
        for line in text.lines().chain(errors.lines()) {
            self.harness.print_line(format_args!("  {line}"));
        }
        if output.status.success() {
            Ok(text)
        } else {
            bail!("quipu {shown}: {}: {}", output.status, errors.trim())
        }
    }
}

impl Drop for Operator<'_> {
    fn drop(&mut self) {
        // Ignore failure: the directory records which processes were started.
        let _ = std::process::Command::new(&self.quipu)
            .args(["cluster", "down", "--dir"])
            .arg(&self.dir)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .status();
    }
}

/// Writes a wrapper script that starts the binary as another release.
fn acting_as(quipud: &Path, release: &str, dir: &Path) -> anyhow::Result<PathBuf> {
    let path = dir.join(format!("quipud-{release}"));
    let quoted = quipud.display().to_string().replace('\'', r"'\''");
    let text = format!("#!/bin/sh\nQUIPU_ACT_AS={release} exec '{quoted}' \"$@\"\n");
    fs::write(&path, text)
        .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o755)))
        .with_context(|| format!("can't write {}", path.display()))?;
    Ok(path)
}
