//! DNS faults: a name resolves to the wrong node, as a stale cache does after pods swap addresses.

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use super::power::restart_after;
use super::target::Target;
use crate::plan::Draw;

/// A node crashes, and for a while new gRPC connections to its name reach another node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StaleName {
    pub target: Target,
    /// The node that the name resolves to instead.
    pub other: u64,
    pub down_ms: u64,
    /// How long the name resolves wrongly.
    pub lasts_ms: u64,
}

impl Kind for StaleName {
    const NAME: &'static str = "stale-name";
    const PAUSE_MS: (u64, u64) = (5_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self {
            target: Target::draw(draw),
            other: draw.label(),
            down_ms: draw.log_uniform(50, 1_000),
            lasts_ms: draw.log_uniform(500, 6_000),
        }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let (label, other) = match self.target.find(ctx) {
            Ok(label) => (label, self.other),
            Err(reason) => return Injection::Skipped(reason),
        };
        if other == label || ctx.world.nodes().iter().all(|host| host.label() != other) {
            return Injection::Skipped("no other node was drawn");
        }
        ctx.world.kill(label);
        restart_after(ctx, label, self.down_ms);
        ctx.world.resolve(label, other);
        ctx.undo_after(self.lasts_ms, move |world| {
            world.resolve(label, label);
            format!("the name of node {label} is right again")
        });
        Injection::Installed(format!("the name of node {label} leads to node {other}"))
    }
}
