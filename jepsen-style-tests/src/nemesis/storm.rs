//! Retry storms: many clients time out before a response can arrive, and resend their requests.

use serde::{Deserialize, Serialize};

use super::context::{FaultContext, Injection};
use super::kinds::Kind;
use crate::plan::Draw;
use crate::workload::Storm;

/// Many clients use timeouts far shorter than the response time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetryStorm {
    pub storm: Storm,
    pub lasts_ms: u64,
}

impl Kind for RetryStorm {
    const NAME: &'static str = "retry-storm";
    const PAUSE_MS: (u64, u64) = (6_000, 60_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let patience_ms = draw.log_uniform(1, 60);
        let storm = Storm { patience_ms, numbered: draw.rng.u8(0..4) > 0 };
        Self { storm, lasts_ms: draw.log_uniform(200, 2_500) }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        if ctx.clients.storm().is_some() {
            return Injection::Skipped("there is a storm already");
        }
        let clients = ctx.clients.clone();
        clients.set_storm(Some(self.storm));
        ctx.undo_after(self.lasts_ms, move |_world| {
            clients.set_storm(None);
            "the storm is over".to_owned()
        });
        Injection::Installed(format!("for {} ms: {:?}", self.lasts_ms, self.storm))
    }
}
