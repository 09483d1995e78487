//! Link faults between two nodes: flapping and high latency.

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use crate::plan::Draw;
use crate::world::{Barrier, Loss, World};

/// A link repeatedly breaks and heals, dropping the messages in flight.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flapping {
    /// The ids of the two nodes.
    pub between: (u64, u64),
    /// The duration of each outage.
    pub broken_ms: u64,
    /// The time between outages.
    pub whole_ms: u64,
    /// The number of outages.
    pub times: u32,
}

/// A link between two nodes has high latency.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Slow {
    /// The ids of the two nodes.
    pub between: (u64, u64),
    pub latency_max_ms: u64,
    pub lasts_ms: u64,
}

impl Kind for Flapping {
    const NAME: &'static str = "flapping-link";
    const PAUSE_MS: (u64, u64) = (4_000, 40_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let between = draw_ends(draw);
        let broken_ms = draw.log_uniform(50, 1_500);
        let whole_ms = draw.log_uniform(50, 1_500);
        Self { between, broken_ms, whole_ms, times: draw.rng.u32(2..=8) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let (one, other) = self.between;
        let period_ms = self.broken_ms + self.whole_ms;
        for round in 0..u64::from(self.times) {
            let from = ctx.world.names(&[one].into());
            let to = ctx.world.names(&[other].into());
            let barrier = Barrier { from, to, one_way: false, loss: Loss::Never };
            let handle = ctx.world.reserve(barrier);
            if round == 0 {
                ctx.world.raise_reserved(handle);
            } else {
                ctx.undo_after(round * period_ms, move |world: &mut World| {
                    world.raise_reserved(handle);
                    format!("the link of nodes {one} and {other} breaks again")
                });
            }
            ctx.undo_after(round * period_ms + self.broken_ms, move |world| {
                world.lower(handle);
                format!("the link of nodes {one} and {other} is whole")
            });
        }
        Injection::Installed(format!("nodes {one} and {other}, {} times", self.times))
    }
}

impl Kind for Slow {
    const NAME: &'static str = "slow-link";
    const PAUSE_MS: (u64, u64) = (4_000, 40_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let between = draw_ends(draw);
        let latency_max_ms = draw.log_uniform(20, 800);
        Self { between, latency_max_ms, lasts_ms: draw.log_uniform(500, 15_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let (one, other) = self.between;
        ctx.world.set_latency_max(one, other, Some(self.latency_max_ms));
        ctx.undo_after(self.lasts_ms, move |world| {
            world.set_latency_max(one, other, None);
            format!("nodes {one} and {other} as fast as before")
        });
        Injection::Installed(format!("nodes {one} and {other}: up to {} ms", self.latency_max_ms))
    }
}

fn draw_ends(draw: &mut Draw<'_>) -> (u64, u64) {
    let one = draw.label();
    let step = draw.rng.u64(1..draw.nodes);
    (one, (one - 1 + step) % draw.nodes + 1)
}
