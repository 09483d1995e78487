//! Aggressive retention, so that lagging replicas fall behind the log start.

use serde::{Deserialize, Serialize};

use super::context::{AdminCommand, FaultContext, Injection};
use super::kinds::Kind;
use crate::plan::Draw;

/// Sets the main topic's `retention.bytes`, until the next such fault.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// -1 means no limit.
    pub bytes: i64,
}

impl Kind for Retention {
    const NAME: &'static str = "retention";
    const PAUSE_MS: (u64, u64) = (4_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let bytes = match draw.rng.u8(0..4) {
            0 => -1,
            _ => i64::try_from(draw.log_uniform(1, 200_000)).unwrap_or(-1),
        };
        Self { bytes }
    }

    fn inject(&self, _ctx: &mut FaultContext<'_>) -> Injection {
        Injection::Ordered(AdminCommand::Retention { bytes: self.bytes })
    }
}
