//! Leadership transfers by an operator, concurrent with the other faults.

use serde::{Deserialize, Serialize};

use super::context::{AdminCommand, FaultContext, Injection};
use super::kinds::Kind;
use crate::plan::Draw;

/// An operator moves a leader.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveLeader {
    pub partition: u32,
    /// The target node, which may be down or have no replica.
    pub to: u64,
}

impl Kind for MoveLeader {
    const NAME: &'static str = "move-leader";
    const PAUSE_MS: (u64, u64) = (1_000, 20_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self { partition: draw.partition(), to: draw.label() }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        if ctx.leaders.leader(self.partition) == Some(self.to) {
            return Injection::Skipped("it leads already");
        }
        Injection::Ordered(AdminCommand::MoveLeader { partition: self.partition, to: self.to })
    }
}
