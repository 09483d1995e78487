//! Membership changes through the admin API, concurrent with the other faults.
//!
//! Nodes are drained, resumed and removed, and some removals are cancelled. Empty nodes join: the
//! plan's spares, and nodes that were removed. Replicas are moved and rebalanced. If the cluster
//! rejects a change that would leave too few nodes, the fault counts as skipped. A change that is
//! in progress when the faults end must complete by itself.

use serde::{Deserialize, Serialize};

use super::context::{AdminCommand, FaultContext, Injection};
use super::kinds::Kind;
use super::target::Target;
use crate::plan::Draw;
use crate::world::NodeHost;

/// An operator changes the cluster's members or the placement of replicas.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Membership {
    pub change: Change,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Drains a node of its leaderships for a while.
    Drain { who: Target, lasts_ms: u64 },
    /// Removes a node after moving its replicas.
    Remove {
        who: Target,
        /// Cancels the removal after this time, if it is still in progress.
        cancel_after_ms: Option<u64>,
    },
    /// Starts a spare or removed node with an empty disk, and lets it join.
    Join {
        /// Selects the node, modulo the number of candidates.
        choice: u64,
    },
    /// Moves one replica of a partition to another node.
    Move {
        partition: u32,
        /// Selects the source and target nodes.
        choice: u64,
    },
    /// Applies one change of the rebalance plan.
    Rebalance {
        /// Selects the change, modulo their number.
        choice: u64,
    },
}

impl Kind for Membership {
    const NAME: &'static str = "membership";
    const PAUSE_MS: (u64, u64) = (1_500, 15_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let who = Target::draw(draw);
        let choice = draw.rng.u64(..);
        let change = match draw.rng.u8(0..10) {
            0 => Change::Drain { who, lasts_ms: draw.log_uniform(200, 10_000) },
            1..=3 => {
                let cancels = draw.rng.u8(0..3) == 0;
                let cancel_after_ms = cancels.then(|| draw.log_uniform(50, 4_000));
                Change::Remove { who, cancel_after_ms }
            }
            4..=6 => Change::Join { choice },
            7 | 8 => Change::Move { partition: draw.partition(), choice },
            _ => Change::Rebalance { choice },
        };
        Self { change }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        match &self.change {
            Change::Drain { who, lasts_ms } => {
                let node = match find(*who, ctx) {
                    Ok(node) => node,
                    Err(reason) => return Injection::Skipped(reason),
                };
                ctx.order_after(*lasts_ms, AdminCommand::Resume { node });
                Injection::Ordered(AdminCommand::Drain { node })
            }
            Change::Remove { who, cancel_after_ms } => {
                let node = match find(*who, ctx) {
                    Ok(node) => node,
                    Err(reason) => return Injection::Skipped(reason),
                };
                if let Some(ms) = cancel_after_ms {
                    ctx.order_after(*ms, AdminCommand::CancelRemoval { node });
                }
                Injection::Ordered(AdminCommand::Remove { node })
            }
            Change::Join { choice } => {
                let away = ctx.world.nodes().iter().filter(|host| host.is_away());
                let away: Vec<u64> = away.map(NodeHost::label).collect();
                let Some(label) = pick(&away, *choice).copied() else {
                    return Injection::Skipped("no node is away");
                };
                ctx.world.take_in(label);
                Injection::Installed(format!("node {label} starts with an empty disk and joins"))
            }
            Change::Move { partition, choice } => Injection::Ordered(AdminCommand::MoveReplica {
                partition: *partition,
                choice: *choice,
            }),
            Change::Rebalance { choice } => {
                Injection::Ordered(AdminCommand::Rebalance { choice: *choice })
            }
        }
    }
}

/// Resolves the target to a cluster member. It may be down, because operators also remove dead
/// nodes.
fn find(who: Target, ctx: &FaultContext<'_>) -> Result<u64, &'static str> {
    let label = match who {
        Target::LeaderOf(partition) => ctx.leaders.leader(partition),
        Target::Node(label) => Some(label),
    };
    let label = label.ok_or("no leader is known")?;
    if ctx.world.host(label).is_away() { Err("the node is away") } else { Ok(label) }
}

/// The element at `choice` modulo the length; `None` if the slice is empty.
pub fn pick<T>(all: &[T], choice: u64) -> Option<&T> {
    let count = u64::try_from(all.len()).ok().filter(|count| *count > 0)?;
    all.get(usize::try_from(choice % count).ok()?)
}
