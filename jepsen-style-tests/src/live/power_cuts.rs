//! Tests power cuts of all nodes under append load, on real file systems.
//!
//! The rounds and the verdict come from `kills`, and the disks from `loop_disks`. A negative
//! control runs first: the same binary on disks that ignore syncs must lose acknowledged records.
//! Otherwise the cuts drop nothing on this machine, and a clean run would prove nothing.

use std::time::Duration;

use anyhow::Context as _;
use clap::Args;

use crate::live::harness::{Harness, Report};
use crate::live::kills::{Appends, KillTest};
use crate::live::loop_disks::{FileSystem, LoopDisks, Syncs};
use crate::violation::Violation;

const CONTROL_ATTEMPTS: u32 = 3;

/// Cuts the power of all nodes at once.
#[derive(Debug, Args)]
pub(super) struct PowerCuts {
    /// Of each node's disk
    #[arg(long, value_enum, default_value_t = FileSystem::Ext4)]
    pub(super) file_system: FileSystem,
    /// How often; every second round cuts again while the nodes start
    #[arg(long, default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    #[command(flatten)]
    appends: Appends,
}

impl PowerCuts {
    /// The limit of a kill test, plus time for the negative control.
    pub(super) fn time_limit(&self) -> Duration {
        Duration::from_secs(360) + Duration::from_secs(30) * self.rounds
    }

    pub(super) async fn run(&self, harness: &Harness) -> anyhow::Result<Report> {
        let disks = LoopDisks::create(harness.dir(), self.file_system, Syncs::Performed)?;
        let control = self.control(harness).await.context("the control without syncs")?;
        let is_loss = |violation: &Violation| matches!(violation, Violation::Lost { .. });
        let has_lost = control.violations.iter().any(is_loss);
        let found = control.line.trim_start_matches("verdict: ");
        harness.print_line(format_args!("control without syncs, which must lose records: {found}"));

        harness.print_line(format_args!("power cuts on {}", self.file_system.name()));
        let test = KillTest::on_disks(harness, &self.appends, harness.dir(), disks).await?;
        let mut report = test.kill_all_repeatedly(self.rounds, &self.appends).await?;
        report.require(has_lost, || "the control without syncs lost no record".to_owned());
        Ok(report)
    }

    /// The kernel's writeback may save a committed entry on only one disk. That node stops when a
    /// new leader replaces the entry, before the loss can be read, so the control is repeated.
    async fn control(&self, harness: &Harness) -> anyhow::Result<Report> {
        for attempt in 1..CONTROL_ATTEMPTS {
            match self.attempt_control(harness, attempt).await {
                Ok(report) => return Ok(report),
                Err(error) => {
                    harness.print_line(format_args!("the control has no result: {error}"))
                }
            }
        }
        self.attempt_control(harness, CONTROL_ATTEMPTS).await
    }

    async fn attempt_control(&self, harness: &Harness, attempt: u32) -> anyhow::Result<Report> {
        let dir = harness.dir().join(format!("control-{attempt}"));
        let disks = LoopDisks::create(&dir, self.file_system, Syncs::Ignored)?;
        let test = KillTest::on_disks(harness, &self.appends, &dir, disks).await?;
        test.cut_once_after_load(&self.appends).await
    }
}
