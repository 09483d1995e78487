//! Clock faults: wall clocks that jump or drift.
//!
//! Monotonic time comes from tokio, is shared by the whole simulation, and can't be skewed per
//! host. Only entry timestamps, retention and bounded reads use the wall clock.

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use crate::plan::Draw;

/// A wall clock jumps, and later jumps back.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    pub node: u64,
    pub by_ms: i64,
    pub lasts_ms: u64,
}

/// A wall clock runs too fast or too slow, and later jumps back to its original offset.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drift {
    pub node: u64,
    /// The added drift, in parts per million.
    pub ppm: i64,
    pub lasts_ms: u64,
}

impl Kind for Step {
    const NAME: &'static str = "clock-step";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let size = i64::try_from(draw.log_uniform(50, 3_600_000)).unwrap_or(i64::MAX);
        let by_ms = if draw.rng.bool() { size } else { -size };
        Self { node: draw.label(), by_ms, lasts_ms: draw.log_uniform(200, 20_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let node = self.node;
        let by_ms = self.by_ms;
        ctx.world.clock(node).step(by_ms);
        ctx.undo_after(self.lasts_ms, move |world| {
            world.clock(node).step(-by_ms);
            format!("node {node} back by {by_ms} ms")
        });
        Injection::Installed(format!("node {node} by {by_ms} ms"))
    }
}

impl Kind for Drift {
    const NAME: &'static str = "clock-drift";
    const PAUSE_MS: (u64, u64) = (5_000, 40_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let size = i64::try_from(draw.log_uniform(100, 50_000)).unwrap_or(i64::MAX);
        let ppm = if draw.rng.bool() { size } else { -size };
        Self { node: draw.label(), ppm, lasts_ms: draw.log_uniform(1_000, 60_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let node = self.node;
        let ppm = self.ppm;
        ctx.world.clock(node).drift(ppm);
        ctx.undo_after(self.lasts_ms, move |world| {
            world.clock(node).drift(-ppm);
            format!("node {node} runs as before")
        });
        Injection::Installed(format!("node {node} by {ppm} millionths"))
    }
}
