//! Disk errors: a write or a sync fails, or the disk runs out of space, once or for a while.
//!
//! The node must exit and acknowledge nothing further. After a failed sync the disk's contents are
//! unknown, and on many systems the next sync succeeds although the data is gone. The node is
//! restarted, possibly while the disk still fails, and continues with what the disk has.

use std::time::Duration;

use node::storage::Engine as _;
use node::storage::memory::{FaultKind, MemoryEngine, MemoryFault};
use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use super::target::Target;
use crate::plan::Draw;
use crate::world::World;

/// A node's disk fails.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailingDisk {
    pub target: Target,
    pub trouble: DiskFault,
    /// After this time the disk recovers and the node is restarted.
    pub lasts_ms: u64,
    /// The interval of restarts during the fault; the disk fails again each time.
    pub retry_ms: Option<u64>,
}

/// What fails on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DiskFault {
    /// A write, with EIO.
    Write,
    /// A sync, with EIO. Later syncs succeed but make nothing durable.
    Sync,
    /// A write, with ENOSPC.
    NoSpace {
        /// The bytes that can still be written.
        left: u64,
    },
}

impl Kind for FailingDisk {
    const NAME: &'static str = "failing-disk";
    const PAUSE_MS: (u64, u64) = (4_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let target = Target::draw(draw);
        let trouble = match draw.rng.u8(0..4) {
            0 => DiskFault::Write,
            1 | 2 => DiskFault::Sync,
            _ => DiskFault::NoSpace { left: draw.log_uniform(1, 65_536) },
        };
        let again = draw.rng.bool();
        let retry_ms = again.then(|| draw.log_uniform(100, 3_000));
        Self { target, trouble, lasts_ms: draw.log_uniform(200, 10_000), retry_ms }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        if ctx.world.host(label).disk_fails() {
            return Injection::Skipped("its disk fails already");
        }
        ctx.world.set_disk_fails(label, true);
        self.trouble.inject_into(ctx.world.host(label).disk());
        let trouble = self.trouble;
        if let Some(retry_ms) = self.retry_ms {
            for at_ms in (1..).map(|time| time * retry_ms).take_while(|at| *at < self.lasts_ms) {
                ctx.undo_after(at_ms, move |world| start_again(world, label, Some(trouble)));
            }
        }
        let before = failed_operations(ctx.world.host(label).disk());
        ctx.undo_after(self.lasts_ms, move |world| {
            let disk = world.host(label).disk();
            disk.forget_faults();
            disk.set_capacity(Some(u64::MAX));
            // A node that just got a disk error may not have exited yet.
            if failed_operations(disk) > before && world.host(label).is_up() {
                world.kill(label);
                world.set_disk_fails(label, false);
                world.restart(label);
                return format!("node {label} is started again on a disk that is well");
            }
            world.set_disk_fails(label, false);
            start_again(world, label, None)
        });
        let lasts = Duration::from_millis(self.lasts_ms);
        Injection::Installed(format!("node {label}: {trouble:?} for {lasts:?}"))
    }
}

impl DiskFault {
    fn inject_into(self, disk: &MemoryEngine) {
        match self {
            Self::Write => disk.fail_next_write(MemoryFault::Io),
            Self::Sync => disk.fail_next_sync(MemoryFault::Io),
            Self::NoSpace { left } => {
                let used = disk.bytes_used().unwrap_or(0);
                disk.set_capacity(Some(used.saturating_add(left)));
            }
        }
    }
}

/// The number of operations that the disk has failed.
fn failed_operations(disk: &MemoryEngine) -> u64 {
    let kinds = [FaultKind::WriteError, FaultKind::SyncError, FaultKind::Full];
    let effects = disk.effects();
    kinds.iter().filter_map(|kind| effects.get(kind)).map(|seen| seen.met).sum()
}

/// Restarts a node that exited because of its disk.
fn start_again(world: &mut World, label: u64, trouble: Option<DiskFault>) -> String {
    if !world.host(label).exited_on_disk_error() {
        return format!("node {label} has not ended");
    }
    if let Some(trouble @ (DiskFault::Write | DiskFault::Sync)) = trouble {
        trouble.inject_into(world.host(label).disk());
    }
    world.restart(label);
    format!("node {label} starts again")
}
