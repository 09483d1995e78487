//! Rolling upgrades and rollbacks between two releases.
//!
//! Each node stops gracefully, crashes or loses power, and may fail again at any point until it has
//! caught up. When all nodes run the newer release, the feature level is finalized. The operator
//! also tries to finalize too early, and starts an older node afterwards; both must be rejected
//! with the reason.

use serde::{Deserialize, Serialize};

use super::context::{AdminCommand, CommandOutcome, FaultContext, FaultCounts, Injection};
use super::kinds::{Fault, FaultPlan, Kind};
use super::membership::pick;
use super::power::{Crash, Cut, PowerCutOne, restart_after};
use super::target::Target;
use crate::plan::{Draw, Side};
use crate::world::{NodeHost, World};

/// Effect: a finalization was rejected because an older node was a member.
const TOO_EARLY: &str = "finalizations refused for an older node";
/// Effect: a node was rolled back, which is allowed before the level is finalized.
const ROLLED_BACK: &str = "nodes taken back before a level was finalized";

/// The delays of the retries of a finalization, which fails while any node is down.
const FINALIZE_AGAIN_MS: [u64; 3] = [1_000, 3_000, 7_000];

/// Some or all nodes switch to another release, one at a time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upgrade {
    /// The target release.
    pub to: Side,
    /// One step per node; nodes that already run the target release need none.
    pub exchanges: Vec<Exchange>,
    /// Finalize the feature level afterwards.
    pub finalizes: bool,
}

/// How one node is switched to the other release. Times count from the start of the step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Exchange {
    /// Selects one of the nodes on the other release, modulo their number.
    pub choice: u64,
    pub stop: Stop,
    /// When the node is restarted, whether or not it has exited.
    pub down_ms: u64,
    /// A second failure during the step.
    pub mishap: Option<Mishap>,
    /// When the next step starts.
    pub next_ms: u64,
}

/// How a node's process is stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stop {
    /// A graceful shutdown, which transfers the leaderships first.
    Told,
    Crash,
    PowerCut(Cut),
}

/// A second failure of a node that is being upgraded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mishap {
    /// The time since the start of the step.
    pub after_ms: u64,
    /// A power cut, or a crash if `None`.
    pub cut: Option<Cut>,
    pub down_ms: u64,
}

impl Kind for Upgrade {
    const NAME: &'static str = "upgrade";
    const PAUSE_MS: (u64, u64) = (3_000, 30_000);

    fn draw(draw: &mut Draw<'_>) -> Self {
        let to = if draw.rng.bool() { Side::Newer } else { Side::Older };
        let count = if draw.rng.bool() { 1 } else { draw.nodes };
        let finalizes = to == Side::Newer && draw.rng.u8(0..3) == 0;
        Self::of(to, count, finalizes, draw)
    }

    fn inject(&self, ctx: &mut FaultContext<'_>) -> Injection {
        let Some(level) = ctx.world.newer_level() else {
            return Injection::Skipped("all nodes are of one release");
        };
        let others = |host: &&NodeHost| {
            !host.is_away() && ctx.world.release_of(host.label()) != Some(self.to)
        };
        let others: Vec<u64> =
            ctx.world.nodes().iter().filter(others).map(NodeHost::label).collect();
        let next = self.exchanges.split_first();
        let Some((exchange, rest, label)) = next
            .and_then(|(exchange, rest)| Some((exchange, rest, *pick(&others, exchange.choice)?)))
        else {
            return if self.finalizes {
                finalize(ctx, level)
            } else {
                Injection::Skipped("all nodes are of that release")
            };
        };
        if !rest.is_empty() || self.finalizes {
            let rest = Self { exchanges: rest.to_vec(), ..self.clone() };
            ctx.inject_after(exchange.next_ms, Fault::Upgrade(rest));
        }
        if self.to == Side::Older && !ctx.world.has_finalized_newer() {
            ctx.count(ROLLED_BACK, 1);
        }
        let how = exchange.carry_out(ctx, label, self.to);
        Injection::Installed(format!(
            "node {label} is exchanged for the {:?} release: {how}",
            self.to
        ))
    }
}

impl Upgrade {
    fn of(to: Side, count: u64, finalizes: bool, draw: &mut Draw<'_>) -> Self {
        Self { to, exchanges: (0..count).map(|_| Exchange::draw(draw)).collect(), finalizes }
    }
}

fn finalize(ctx: &mut FaultContext<'_>, level: u32) -> Injection {
    for after_ms in FINALIZE_AGAIN_MS {
        ctx.order_after(after_ms, AdminCommand::FinalizeLevel { level });
    }
    Injection::Ordered(AdminCommand::FinalizeLevel { level })
}

/// The upgrade scenario of every mixed-version run: try to finalize too early, upgrade all nodes
/// and finalize, then start an older node.
pub fn scenario(until_ms: u64, draw: &mut Draw<'_>) -> Vec<FaultPlan> {
    let mut at = |from: u64, to: u64| draw.rng.u64(until_ms * from / 100..=until_ms * to / 100);
    let [early_ms, upgrade_ms, late_ms] = [at(2, 30), at(10, 60), at(75, 95)];
    let early = Upgrade::of(Side::Newer, 0, true, draw);
    let upgrade = Upgrade::of(Side::Newer, 2 * draw.nodes, true, draw);
    let late = Upgrade::of(Side::Older, 1, false, draw);
    let planned = [(early_ms, early), (upgrade_ms, upgrade), (late_ms, late)];
    planned.map(|(at_ms, plan)| FaultPlan { at_ms, fault: Fault::Upgrade(plan) }).into()
}

/// Counts a finalization that was rejected because of an older node.
pub(super) fn count_order(counts: &mut FaultCounts, outcome: CommandOutcome, detail: &str) {
    let refused =
        outcome == CommandOutcome::Refused && detail.contains("does not speak feature level");
    if refused {
        counts.count(TOO_EARLY, 1);
    }
}

impl Exchange {
    fn draw(draw: &mut Draw<'_>) -> Self {
        let stop = match draw.rng.u8(0..4) {
            0 | 1 => Stop::Told,
            2 => Stop::Crash,
            _ => Stop::PowerCut(Cut::draw(draw)),
        };
        let down_ms = draw.log_uniform(50, 3_000);
        let next_ms = draw.log_uniform(50, 1_500);
        let mishap = (draw.rng.u8(0..3) == 0).then(|| Mishap {
            after_ms: draw.log_uniform(1, 3_000),
            cut: draw.rng.bool().then(|| Cut::draw(draw)),
            down_ms: draw.log_uniform(50, 2_000),
        });
        Self { choice: draw.rng.u64(..), stop, down_ms, mishap, next_ms }
    }

    fn carry_out(&self, ctx: &mut FaultContext<'_>, label: u64, to: Side) -> String {
        ctx.world.choose_release(label, to);
        if !ctx.world.host(label).is_up() {
            return "it was down".to_owned();
        }
        match self.stop {
            Stop::Told => {
                ctx.world.request_shutdown(label);
                let run = ctx.world.host(label).run();
                ctx.undo_after(self.down_ms, move |world| start_again(world, label, run));
            }
            Stop::Crash => {
                ctx.world.kill(label);
                restart_after(ctx, label, self.down_ms);
            }
            Stop::PowerCut(cut) => {
                ctx.world.cut_power(label, cut);
                restart_after(ctx, label, self.down_ms);
            }
        }
        if let Some(Mishap { after_ms, cut, down_ms }) = self.mishap {
            let target = Target::Node(label);
            let fault = match cut {
                Some(cut) => Fault::PowerCut(PowerCutOne { target, cut, down_ms }),
                None => Fault::Crash(Crash { target, down_ms }),
            };
            ctx.inject_after(after_ms, fault);
        }
        format!("{:?}", self.stop)
    }
}

/// Restarts a node that got a shutdown request in its `run`th run, killing it if necessary.
fn start_again(world: &mut World, label: u64, run: u64) -> String {
    let host = world.host(label);
    let is_shut_down = host.is_shut_down();
    if host.run() != run || !host.is_up() && !is_shut_down {
        return format!("node {label} was stopped by something else meanwhile");
    }
    if !is_shut_down {
        world.kill(label);
    }
    world.restart(label);
    if is_shut_down {
        format!("node {label} starts again")
    } else {
        format!("node {label} had not ended yet; it is killed and starts again")
    }
}
