//! Pauses a node with its sockets open, approximating SIGSTOP and SIGCONT.
//!
//! turmoil can't stop a host's timers. Instead, all of the node's messages are held and later
//! delivered at once, its syncs do not complete, and its wall clock stops. Peers see a stopped
//! process, and the node gets a burst of old messages when it resumes, but its own timers keep
//! firing. `quipu-live linearizable --pause` stops real processes.

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use super::target::Target;
use crate::plan::Draw;

/// A node is paused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    pub target: Target,
    pub lasts_ms: u64,
}

impl Kind for Pause {
    const NAME: &'static str = "pause";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self { target: Target::draw(draw), lasts_ms: draw.log_uniform(100, 12_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let label = match self.target.find(ctx) {
            Ok(label) => label,
            Err(reason) => return Injection::Skipped(reason),
        };
        let paused = ctx.world.pause(label, self.lasts_ms);
        ctx.undo_after(self.lasts_ms, move |world| {
            world.resume(paused);
            format!("node {label} goes on")
        });
        Injection::Installed(format!("node {label} for {} ms", self.lasts_ms))
    }
}
