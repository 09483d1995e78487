//! The nemesis, Jepsen's term for the fault injector: injects the planned faults and heals them.
//!
//! Several faults may be active at once. The history and the report record whether each fault was
//! injected and what it caused, because a run whose faults had no effect proves nothing.
//!
//! - `kinds`: the registry of fault kinds, and their trait.
//! - `context`: the context in which a fault is injected.
//! - `target`: selects the node for a fault.
//! - `healing`: decides which nodes may stay down after the faults.
//! - The other files each have one family of faults.

mod clients;
mod clocks;
mod commands;
mod context;
mod disk;
mod empty_directory;
mod failing_disk;
mod healing;
mod kinds;
mod leaders;
mod links;
mod membership;
mod names;
mod partition;
mod pause;
mod power;
mod retention;
mod storm;
mod target;
mod upgrade;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::history::{FaultResult, Recorder};
use crate::plan::Plan;
use crate::workload::Controls;
use crate::world::World;

pub use context::{
    AdminCommand, AdminQueue, CommandOutcome, FaultContext, FaultCounts, Injection, LeaderCache,
    add_all,
};
pub use disk::count_effects as count_disk_effects;
pub use kinds::{Fault, FaultPlan, KINDS, Kind, KindEntry};
pub use membership::pick;
pub use power::{Cut, RACK_OUTAGE};
pub use target::Target;
pub use upgrade::scenario as upgrade_scenario;

/// Injects and heals the faults of a run.
pub struct Nemesis {
    pending: context::PendingFaults,
    /// The nodes that stay down after the faults end.
    stay_dead: BTreeSet<u64>,
    active: context::ActiveFaults,
    handles: ClientHandles,
    recorder: Recorder,
    counts: FaultCounts,
}

/// The nemesis's handles to the clients. Clones share their state.
#[derive(Clone, Default)]
pub struct ClientHandles {
    /// The latest known leaders.
    pub leaders: LeaderCache,
    /// Commands for the admin client.
    pub orders: AdminQueue,
    /// Controls for client faults.
    pub clients: Controls,
}

impl Nemesis {
    /// Schedules the plan's faults, relative to the simulated time `from`.
    pub fn new(plan: &Plan, from: Duration, handles: ClientHandles, recorder: Recorder) -> Self {
        let mut pending = context::PendingFaults::default();
        for FaultPlan { at_ms, fault } in &plan.faults {
            pending.add(from + Duration::from_millis(*at_ms), fault.clone());
        }
        let stay_dead = plan.stay_dead.clone();
        let active = context::ActiveFaults::default();
        let counts = FaultCounts::default();
        Self { pending, stay_dead, active, handles, recorder, counts }
    }

    /// Heals and injects the faults that are due. Called after every simulation step.
    pub fn act(&mut self, world: &mut World) {
        let now = world.now();
        self.heal_due(world, Some(now));
        self.collect_command_outcomes();
        while let Some(fault) = self.pending.due(now) {
            self.inject(world, &fault);
        }
    }

    /// Heals all faults and cancels the pending ones. Then cuts the power of the nodes in
    /// `stay_dead`, provided that the groups can do without them.
    pub fn heal(&mut self, world: &mut World) {
        self.pending.clear();
        self.heal_due(world, None);
        self.collect_command_outcomes();
        for host in world.nodes().iter().filter(|host| !host.is_away()) {
            assert!(host.is_up(), "whoever stops a node plans its return");
        }
        if !healing::can_do_without(&self.stay_dead, world.nodes()) {
            self.stay_dead.clear();
        }
        for label in &self.stay_dead {
            world.cut_power(*label, Cut { keep_percent: 0, silent: false });
        }
        let but = format!("everything; nodes {:?} stay dead", self.stay_dead);
        self.recorder.fault("heal", FaultResult::Installed, but);
    }

    /// The fault counts so far.
    pub fn counts(&self) -> &FaultCounts {
        &self.counts
    }

    fn inject(&mut self, world: &mut World, fault: &Fault) {
        let name = fault.name();
        let mut ctx = FaultContext {
            world,
            leaders: &self.handles.leaders,
            orders: &self.handles.orders,
            clients: &self.handles.clients,
            stay_dead: &self.stay_dead,
            counts: &mut self.counts,
            name,
            active: &mut self.active,
            pending: &mut self.pending,
        };
        match fault.inject(&mut ctx) {
            Injection::Installed(detail) => self.count(name, CommandOutcome::Done, detail),
            Injection::Skipped(reason) => {
                self.count(name, CommandOutcome::Refused, reason.to_owned())
            }
            Injection::Ordered(order) => self.handles.orders.give(name, order),
        }
    }

    fn count(&mut self, name: &'static str, outcome: CommandOutcome, detail: String) {
        let (counter, result) = match outcome {
            CommandOutcome::Done => (&mut self.counts.installed, FaultResult::Installed),
            CommandOutcome::Refused => (&mut self.counts.skipped, FaultResult::Skipped),
            CommandOutcome::Unknown => (&mut self.counts.indeterminate, FaultResult::Installed),
        };
        *counter.entry(name.to_owned()).or_default() += 1;
        self.recorder.fault(name, result, detail);
    }

    fn collect_command_outcomes(&mut self) {
        for (name, outcome, detail) in self.handles.orders.take_done() {
            upgrade::count_order(&mut self.counts, outcome, &detail);
            self.count(name, outcome, detail);
        }
    }

    fn heal_due(&mut self, world: &mut World, now: Option<Duration>) {
        for (name, undo) in self.active.due(now) {
            let detail = undo(world);
            self.recorder.fault(name, FaultResult::Removed, detail);
        }
    }
}
