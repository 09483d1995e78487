//! Nodes that start before their volumes are mounted, and later restart with them.
//!
//! No disk is lost, so no guarantee may break, and each node must regain its membership. One
//! founder always keeps its volume: if all were empty, `cluster init` would rightly form a new
//! cluster.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::context::{AdminCommand, FaultContext, Injection};
use super::kinds::Kind;
use super::membership::pick;
use crate::plan::Draw;

/// Nodes crash and run on empty directories for a while, shorter than `replace-after-ms`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmptyDirectory {
    /// (node id, milliseconds until the node restarts with its volume).
    pub nodes: Vec<(u64, u64)>,
    /// The nodes start with `--join` and the addresses of all others.
    pub joins: bool,
    /// When the deployment runs `quipu cluster init` on one of these nodes.
    pub init_after_ms: Option<u64>,
    /// Selects that node, modulo their number.
    pub choice: u64,
}

impl Kind for EmptyDirectory {
    const NAME: &'static str = "empty-directory";
    const PAUSE_MS: (u64, u64) = (4_000, 20_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let count = draw.rng.u64(1..=draw.nodes);
        let labels: BTreeSet<u64> = (0..count).map(|_| draw.label()).collect();
        Self {
            nodes: labels.into_iter().map(|label| (label, draw.log_uniform(500, 8_000))).collect(),
            joins: draw.rng.u8(0..4) > 0,
            init_after_ms: (draw.rng.u8(0..4) > 0).then(|| draw.log_uniform(20, 1_000)),
            choice: draw.rng.u64(..),
        }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let mut affected = Vec::new();
        for (label, lasts_ms) in self.nodes.iter().copied() {
            let is_up = ctx.world.nodes().iter().any(|host| host.label() == label && host.is_up());
            if !is_up || ctx.world.intact_founders().iter().all(|founder| *founder == label) {
                continue;
            }
            ctx.world.start_empty(label, self.joins);
            ctx.undo_after(lasts_ms, move |world| {
                world.mount_volume(label);
                format!("node {label} starts again with its volume")
            });
            affected.push(label);
        }
        let Some(init_target) = pick(&affected, self.choice) else {
            return Injection::Skipped("the nodes are down, or the last founders with a volume");
        };
        if let Some(after_ms) = self.init_after_ms {
            let at = ctx.world.host(*init_target).address();
            let addresses = ctx.world.founders();
            ctx.order_after(after_ms, AdminCommand::InitCluster { at, addresses });
        }
        Injection::Installed(format!("nodes {affected:?} start on empty directories"))
    }
}
