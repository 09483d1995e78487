//! Network partitions, symmetric and one-way.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use super::target::Target;
use crate::plan::Draw;
use crate::world::{Barrier, Loss};

/// A partition's leader is isolated from the other nodes, possibly without noticing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IsolateLeader {
    pub partition: u32,
    /// The leader is also isolated from the clients.
    pub clients_too: bool,
    pub loss: Loss,
    pub lasts_ms: u64,
}

/// The nodes are split into two sides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Split {
    /// The ids of the nodes on one side.
    pub part: BTreeSet<u64>,
    pub loss: Loss,
    pub lasts_ms: u64,
}

/// One node's inbound or outbound messages are dropped.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OneWay {
    pub target: Target,
    /// Drops inbound messages if true, and outbound ones otherwise.
    pub deaf: bool,
    pub lasts_ms: u64,
}

impl Kind for IsolateLeader {
    const NAME: &'static str = "isolate-leader";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let partition = draw.partition();
        let clients_too = draw.rng.bool();
        Self { partition, clients_too, loss: draw_loss(draw), lasts_ms: draw_lasts(draw) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let leader = match Target::LeaderOf(self.partition).find(ctx) {
            Ok(leader) => leader,
            Err(reason) => return Injection::Skipped(reason),
        };
        let alone = ctx.world.names(&[leader].into());
        let mut others = ctx.world.node_names();
        if self.clients_too {
            others.extend(ctx.world.client_names());
        }
        raise(ctx, Barrier { from: alone, to: others, one_way: false, loss: self.loss }, self);
        let clients = if self.clients_too { " and clients" } else { "" };
        Injection::Installed(format!("node {leader} from its peers{clients}: {:?}", self.loss))
    }
}

impl Kind for Split {
    const NAME: &'static str = "partition";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let mut labels: Vec<u64> = (1..=draw.nodes).collect();
        draw.rng.shuffle(&mut labels);
        let size = draw.rng.usize(1..labels.len());
        let part = labels.into_iter().take(size).collect();
        Self { part, loss: draw_loss(draw), lasts_ms: draw_lasts(draw) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let from = ctx.world.names(&self.part);
        let to = ctx.world.node_names().difference(&from).cloned().collect();
        raise(ctx, Barrier { from, to, one_way: false, loss: self.loss }, self);
        Injection::Installed(format!("nodes {:?} from the others: {:?}", self.part, self.loss))
    }
}

impl Kind for OneWay {
    const NAME: &'static str = "one-way-partition";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let target = Target::draw(draw);
        let deaf = draw.rng.bool();
        Self { target, deaf, lasts_ms: draw_lasts(draw) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        let one = ctx.world.names(&[label].into());
        let others = ctx.world.node_names();
        let (from, to) = if self.deaf { (others, one) } else { (one, others) };
        raise(ctx, Barrier { from, to, one_way: true, loss: Loss::Never }, self);
        let how = if self.deaf { "hears no other node" } else { "is not heard by other nodes" };
        Injection::Installed(format!("node {label} {how}"))
    }
}

/// A fault with a duration.
trait Lasting {
    fn lasts_ms(&self) -> u64;
}

impl Lasting for IsolateLeader {
    fn lasts_ms(&self) -> u64 {
        self.lasts_ms
    }
}

impl Lasting for Split {
    fn lasts_ms(&self) -> u64 {
        self.lasts_ms
    }
}

impl Lasting for OneWay {
    fn lasts_ms(&self) -> u64 {
        self.lasts_ms
    }
}

fn raise(ctx: &mut FaultContext<'_>, barrier: Barrier, fault: &impl Lasting) {
    let barrier = ctx.world.raise(barrier);
    ctx.undo_after(fault.lasts_ms(), move |world| {
        world.lower(barrier);
        "they can talk again".to_owned()
    });
}

fn draw_loss(draw: &mut Draw<'_>) -> Loss {
    if draw.rng.bool() { Loss::Late } else { Loss::Never }
}

fn draw_lasts(draw: &mut Draw<'_>) -> u64 {
    draw.log_uniform(200, 12_000)
}
