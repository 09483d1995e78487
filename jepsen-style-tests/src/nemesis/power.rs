//! Power cuts of one node, a rack or all nodes, and process crashes.
//!
//! A killed process leaves its writes in the page cache. Only a power cut exposes data that was
//! acknowledged before it was synced, and cutting all nodes at once leaves no copy of such data.

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use super::target::Target;
use crate::plan::{Draw, RACKS};

pub const RACK_OUTAGE: &str = "rack";

/// Effect: a power cut discarded unsynced writes.
const LOSSY: &str = "power cuts that lost un-synced writes";
/// Effect: a majority of the nodes lost unsynced writes at once.
const LOSSY_MAJORITY: &str = "un-synced writes lost on a majority at once";
/// Effect: the number of discarded writes.
const WRITES_LOST: &str = "un-synced writes lost";

/// Effect: a node stopped while entries that it had proposed were not committed.
const IN_FLIGHT: &str = "leaders stopped with entries in flight";
/// Effect: a leader stopped while its group had two sets of voters.
const IN_JOINT: &str = "leaders stopped in a joint configuration";

/// The parameters of a power cut.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cut {
    /// The share of the unsynced writes that survives, oldest first.
    pub keep_percent: u8,
    /// Connections are not reset, so peers notice only by timeout.
    pub silent: bool,
}

/// A node loses power, and with it its unsynced writes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerCutOne {
    pub target: Target,
    pub cut: Cut,
    pub down_ms: u64,
}

/// All nodes lose their power at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PowerCutAll {
    /// One for each node.
    pub cuts: Vec<Cut>,
    /// The downtime of each node.
    pub down_ms: Vec<u64>,
}

/// All nodes of a rack lose their power at once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RackOutage {
    pub rack: String,
    pub cut: Cut,
    pub down_ms: u64,
}

/// A node's process crashes; its writes survive in the page cache.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Crash {
    pub target: Target,
    pub down_ms: u64,
}

impl Cut {
    pub(super) fn draw(draw: &mut Draw<'_>) -> Self {
        // Losing everything finds the most bugs; keeping a prefix finds write-ordering bugs.
        let keep_percent = if draw.rng.bool() { 0 } else { draw.rng.u8(0..=100) };
        Self { keep_percent, silent: draw.rng.bool() }
    }
}

impl Kind for PowerCutOne {
    const NAME: &'static str = "power-cut";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let target = Target::draw(draw);
        let cut = Cut::draw(draw);
        Self { target, cut, down_ms: draw.log_uniform(50, 10_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        let lost = cut(ctx, label, self.cut, self.down_ms);
        let silent = if self.cut.silent { ", silently" } else { "" };
        Injection::Installed(format!("node {label}{silent}: {lost} writes lost"))
    }
}

impl Kind for PowerCutAll {
    const NAME: &'static str = "power-cut-all";
    const PAUSE_MS: (u64, u64) = (5_000, 40_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let cuts = (0..draw.nodes).map(|_| Cut::draw(draw)).collect();
        let down_ms = (0..draw.nodes).map(|_| draw.log_uniform(50, 2_000)).collect();
        Self { cuts, down_ms }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let hosts = ctx.world.nodes().iter();
        let up: Vec<u64> = hosts.filter(|host| host.is_up()).map(|host| host.label()).collect();
        let mut losses = Vec::new();
        for ((label, planned), down_ms) in up.iter().zip(&self.cuts).zip(&self.down_ms) {
            losses.push(cut(ctx, *label, *planned, *down_ms));
        }
        let lossy = losses.iter().filter(|lost| **lost > 0).count();
        let majority = 2 * lossy > ctx.world.nodes().len();
        ctx.count(LOSSY_MAJORITY, u64::from(majority));
        Injection::Installed(format!("nodes {up:?}: {losses:?} writes lost"))
    }
}

impl Kind for RackOutage {
    const NAME: &'static str = RACK_OUTAGE;
    const PAUSE_MS: (u64, u64) = (8_000, 30_000);
    const ON_REQUEST: bool = true;

    fn draw(draw: &mut Draw<'_>) -> Self {
        let rack = RACKS[draw.rng.usize(..RACKS.len())].to_owned();
        Self { rack, cut: Cut::draw(draw), down_ms: draw.rng.u64(1_000..=15_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let hosts = ctx.world.nodes().iter().filter(|it| it.is_up() && it.is_in_rack(&self.rack));
        let labels: Vec<u64> = hosts.map(|host| host.label()).collect();
        if labels.is_empty() {
            return Injection::Skipped("no node of the rack is up");
        }
        for label in &labels {
            cut(ctx, *label, self.cut, self.down_ms);
        }
        Injection::Installed(format!("rack {}: nodes {labels:?}", self.rack))
    }
}

impl Kind for Crash {
    const NAME: &'static str = "crash";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self { target: Target::draw(draw), down_ms: draw.log_uniform(50, 10_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        count_in_flight(ctx, label);
        ctx.world.kill(label);
        restart_after(ctx, label, self.down_ms);
        Injection::Installed(format!("node {label}"))
    }
}

fn cut(ctx: &mut FaultContext<'_>, label: u64, cut: Cut, down_ms: u64) -> usize {
    count_in_flight(ctx, label);
    let lost = ctx.world.cut_power(label, cut);
    restart_after(ctx, label, down_ms);
    ctx.count(LOSSY, u64::from(lost > 0));
    ctx.count(WRITES_LOST, u64::try_from(lost).expect("a usize fits"));
    lost
}

fn count_in_flight(ctx: &mut FaultContext<'_>, label: u64) {
    let host = ctx.world.host(label);
    let under_way = host.proposals_in_flight();
    let joint = host.live().iter().any(|replica| replica.leads && replica.voters.len() > 1);
    ctx.count(IN_FLIGHT, u64::from(under_way > 0));
    ctx.count(IN_JOINT, u64::from(joint));
}

pub(super) fn restart_after(ctx: &mut FaultContext<'_>, label: u64, down_ms: u64) {
    ctx.undo_after(down_ms, move |world| {
        world.restart(label);
        format!("node {label} starts again")
    });
}
