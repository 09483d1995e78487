//! Repeats admin commands at any moment and on any node, as an operator or a deployment might.
//!
//! The docs call each of them idempotent, so no guarantee may break.

use serde::{Deserialize, Serialize};

use super::context::{AdminCommand, FaultContext, Injection};
use super::kinds::Kind;
use super::membership::pick;
use crate::plan::Draw;

/// An operator repeats a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RepeatedCommand {
    pub command: Command,
}

/// The command to repeat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// `quipu cluster init`.
    Init {
        /// Selects the node that gets the request, modulo the number of founders.
        choice: u64,
    },
    /// `quipu topic create` of the main topic.
    CreateTopic,
    /// The operator's last command, whichever fault caused it.
    Last,
}

impl Kind for RepeatedCommand {
    const NAME: &'static str = "repeated-command";
    const PAUSE_MS: (u64, u64) = (1_000, 10_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let command = match draw.rng.u8(0..6) {
            0..=2 => Command::Init { choice: draw.rng.u64(..) },
            3 => Command::CreateTopic,
            _ => Command::Last,
        };
        Self { command }
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        Injection::Ordered(match self.command {
            Command::Init { choice } => {
                let addresses = ctx.world.founders();
                let has_cluster = !ctx.world.intact_founders().is_empty();
                let Some(at) = pick(&addresses, choice).filter(|_| has_cluster).cloned() else {
                    return Injection::Skipped("no founder has its first disk");
                };
                AdminCommand::InitCluster { at, addresses }
            }
            Command::CreateTopic => AdminCommand::CreateTopic,
            Command::Last => AdminCommand::Again,
        })
    }
}
