//! Client faults: crashes and load spikes.

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use crate::plan::Draw;

/// A client crashes in the middle of its work and restarts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientCrash {
    /// Selects one of the killable clients, modulo their number.
    pub number: u32,
}

/// Clients send far more than usual.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Overload {
    pub lasts_ms: u64,
}

impl Kind for ClientCrash {
    const NAME: &'static str = "client-crash";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self { number: draw.rng.u32(..) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        match ctx.clients.kill(self.number) {
            Some(process) => Injection::Installed(process),
            None => Injection::Skipped("nobody can die"),
        }
    }
}

impl Kind for Overload {
    const NAME: &'static str = "overload";
    const PAUSE_MS: (u64, u64) = (6_000, 60_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        Self { lasts_ms: draw.log_uniform(200, 3_000) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let clients = ctx.clients.clone();
        clients.begin_overload();
        ctx.undo_after(self.lasts_ms, move |_world| {
            clients.end_overload();
            "the usual load".to_owned()
        });
        Injection::Installed(format!("for {} ms", self.lasts_ms))
    }
}
