//! The nemesis, Jepsen's term for the fault injector: injects the planned faults and heals them.
//!
//! Several faults may be active at once. The history and the report record whether each fault was
//! injected and what it caused, because a run whose faults had no effect proves nothing.
//!
//! - `kinds`: the registry of fault kinds, and their trait.
//! - `scene`: the context in which a fault is injected.
//! - `target`: selects the node for a fault.
//! - `healing`: decides which nodes may stay down after the faults.
//! - The other files each have one family of faults.

mod clients;
mod clocks;
mod commands;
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
mod scene;
mod storm;
mod target;
mod upgrade;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::history::{FaultResult, Recorder};
use crate::plan::Plan;
use crate::workload::Controls;
use crate::world::World;

pub use disk::count_effects as count_disk_effects;
pub use kinds::{Fault, FaultPlan, KINDS, Kind, KindEntry};
pub use membership::pick;
pub use power::Cut;
pub use scene::{Carried, FaultCounts, LeaderBoard, Order, Orders, Scene, Struck, add_all};
pub use target::Target;
pub use upgrade::story as upgrade_story;

/// Injects and heals the faults of a run.
pub struct Nemesis {
    to_come: scene::ToCome,
    /// The nodes that stay down after the faults end.
    stay_dead: BTreeSet<u64>,
    in_force: scene::InForce,
    reach: Reach,
    recorder: Recorder,
    counts: FaultCounts,
}

/// The nemesis's handles to the clients. Clones share their state.
#[derive(Clone, Default)]
pub struct Reach {
    /// The latest known leaders.
    pub leaders: LeaderBoard,
    /// Commands for the admin client.
    pub orders: Orders,
    /// Controls for client faults.
    pub clients: Controls,
}

impl Nemesis {
    /// Schedules the plan's faults, relative to the simulated time `from`.
    pub fn new(plan: &Plan, from: Duration, reach: Reach, recorder: Recorder) -> Self {
        let mut to_come = scene::ToCome::default();
        for FaultPlan { at_ms, fault } in &plan.faults {
            to_come.add(from + Duration::from_millis(*at_ms), fault.clone());
        }
        let stay_dead = plan.stay_dead.clone();
        let (in_force, counts) = (scene::InForce::default(), FaultCounts::default());
        Self { to_come, stay_dead, in_force, reach, recorder, counts }
    }

    /// Heals and injects the faults that are due. Called after every simulation step.
    pub fn act(&mut self, world: &mut World) {
        let now = world.now();
        self.take_back(world, Some(now));
        self.look_at_orders();
        while let Some(fault) = self.to_come.due(now) {
            self.strike(world, &fault);
        }
    }

    /// Heals all faults and cancels the pending ones. Then cuts the power of the nodes in
    /// `stay_dead`, provided that the groups can do without them.
    pub fn heal(&mut self, world: &mut World) {
        self.to_come.clear();
        self.take_back(world, None);
        self.look_at_orders();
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

    fn strike(&mut self, world: &mut World, fault: &Fault) {
        let name = fault.name();
        let mut scene = Scene {
            world,
            leaders: &self.reach.leaders,
            orders: &self.reach.orders,
            clients: &self.reach.clients,
            stay_dead: &self.stay_dead,
            counts: &mut self.counts,
            name,
            in_force: &mut self.in_force,
            to_come: &mut self.to_come,
        };
        match fault.strike(&mut scene) {
            Struck::Installed(detail) => self.count(name, Carried::Out, detail),
            Struck::Skipped(reason) => self.count(name, Carried::Refused, reason.to_owned()),
            Struck::Ordered(order) => self.reach.orders.give(name, order),
        }
    }

    fn count(&mut self, name: &'static str, carried: Carried, detail: String) {
        let (counter, result) = match carried {
            Carried::Out => (&mut self.counts.installed, FaultResult::Installed),
            Carried::Refused => (&mut self.counts.skipped, FaultResult::Skipped),
            Carried::Unknown => (&mut self.counts.indeterminate, FaultResult::Installed),
        };
        *counter.entry(name.to_owned()).or_default() += 1;
        self.recorder.fault(name, result, detail);
    }

    fn look_at_orders(&mut self) {
        for (name, carried, detail) in self.reach.orders.take_done() {
            upgrade::count_order(&mut self.counts, carried, &detail);
            self.count(name, carried, detail);
        }
    }

    fn take_back(&mut self, world: &mut World, now: Option<Duration>) {
        for (name, undo) in self.in_force.due(now) {
            let detail = undo(world);
            self.recorder.fault(name, FaultResult::Removed, detail);
        }
    }
}
