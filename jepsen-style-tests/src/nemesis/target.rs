//! Selects the node for a fault: usually a leader, because most bugs involve one.

use serde::{Deserialize, Serialize};

use super::context::FaultContext;
use crate::plan::Draw;

/// A node, as a plan names it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The leader of this partition at injection time.
    LeaderOf(u32),
    /// The node with this id.
    Node(u64),
}

impl Target {
    /// Draws a leader in two of three cases, and otherwise any node.
    pub fn draw(draw: &mut Draw<'_>) -> Self {
        if draw.rng.u8(0..3) < 2 { Self::leader(draw) } else { Self::Node(draw.label()) }
    }

    /// The leader of some partition.
    pub fn leader(draw: &mut Draw<'_>) -> Self {
        Self::LeaderOf(draw.partition())
    }

    /// Resolves the target to a running node. The error is the reason to skip the fault.
    pub fn find(self, ctx: &FaultContext<'_>) -> Result<u64, &'static str> {
        let label = match self {
            Self::LeaderOf(partition) => ctx.leaders.leader(partition),
            Self::Node(label) => Some(label),
        };
        let label = label.ok_or("no leader is known")?;
        let host = ctx.world.nodes().iter().find(|host| host.label() == label);
        match host {
            Some(host) if host.is_up() => Ok(label),
            Some(_) => Err("the node is down already"),
            None => Err("there is no such node"),
        }
    }
}
