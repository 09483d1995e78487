//! The context in which a fault is injected, and the queues and counters that the nemesis shares.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::kinds::Fault;
use crate::workload::Controls;
use crate::world::World;

/// The leader and replicas of each partition of the main topic, as the operator last saw them.
#[derive(Debug, Clone, Default)]
pub struct LeaderCache(Rc<RefCell<BTreeMap<u32, Holders>>>);

#[derive(Debug, Default)]
struct Holders {
    leader: Option<u64>,
    replicas: Vec<u64>,
}

/// A command that the admin client executes for the nemesis. `node` is a node id.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AdminCommand {
    /// Transfer the leadership of a partition of the main topic to node `to`.
    MoveLeader { partition: u32, to: u64 },
    /// Drain a node of its leaderships.
    Drain { node: u64 },
    /// Let a drained node lead again.
    Resume { node: u64 },
    /// Remove a node from the cluster.
    Remove { node: u64 },
    /// Cancel a node's removal.
    CancelRemoval { node: u64 },
    /// Move a replica of a partition of the main topic.
    MoveReplica {
        partition: u32,
        /// Selects the source and target nodes.
        choice: u64,
    },
    /// Apply one change of the rebalance plan.
    Rebalance {
        /// Selects the change.
        choice: u64,
    },
    /// Finalize a feature level.
    FinalizeLevel { level: u32 },
    /// Set `retention.bytes` of the main topic; -1 means no limit.
    Retention { bytes: i64 },
    /// Repeat `cluster init`.
    InitCluster {
        /// The "host:port" of the node that gets the request.
        at: String,
        /// The "host:port" of the founders.
        addresses: Vec<String>,
    },
    /// Create the main topic again.
    CreateTopic,
    /// Repeat the previous command.
    Again,
}

/// Pending admin commands, and the outcomes of finished ones. Clones share the queue.
#[derive(Debug, Clone, Default)]
pub struct AdminQueue(Rc<RefCell<AdminQueueState>>);

#[derive(Debug, Default)]
struct AdminQueueState {
    open: VecDeque<(&'static str, AdminCommand)>,
    done: Vec<(&'static str, CommandOutcome, String)>,
}

/// The outcome of an admin command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CommandOutcome {
    Done,
    Refused,
    Unknown,
}

/// Counts of a run's faults and of their effects.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FaultCounts {
    /// Injected faults, by kind.
    pub installed: BTreeMap<String, u64>,
    /// Faults without a valid target, by kind.
    pub skipped: BTreeMap<String, u64>,
    /// Faults with an unknown outcome, by kind.
    #[serde(default)]
    pub indeterminate: BTreeMap<String, u64>,
    /// Effects, by description.
    #[serde(default)]
    pub effects: BTreeMap<String, u64>,
}

/// The result of an attempt to inject a fault.
pub enum Injection {
    /// The fault was injected; the text describes it.
    Installed(String),
    /// The fault had no valid target, for this reason.
    Skipped(&'static str),
    /// The admin client must execute the fault; it is counted when the outcome is known.
    Ordered(AdminCommand),
}

/// Heals a fault, and returns a description.
pub(super) type Undo = Box<dyn FnOnce(&mut World) -> String>;

/// Faults that are not injected yet, sorted by simulated time.
#[derive(Default)]
pub(super) struct PendingFaults(Vec<(Duration, Fault)>);

/// Active faults, with the time at which each is healed.
#[derive(Default)]
pub(super) struct ActiveFaults(Vec<(Duration, &'static str, Undo)>);

/// Everything that a fault can access when it is injected.
pub struct FaultContext<'a> {
    pub world: &'a mut World,
    /// The latest known leaders.
    pub leaders: &'a LeaderCache,
    /// Commands for the admin client.
    pub orders: &'a AdminQueue,
    /// Controls for client faults.
    pub clients: &'a Controls,
    /// The nodes that stay down after the faults end.
    pub stay_dead: &'a BTreeSet<u64>,
    pub counts: &'a mut FaultCounts,
    pub(super) name: &'static str,
    pub(super) active: &'a mut ActiveFaults,
    pub(super) pending: &'a mut PendingFaults,
}

impl FaultContext<'_> {
    /// Runs `undo` after `ms`, or when all faults are healed if that is sooner.
    pub fn undo_after(&mut self, ms: u64, undo: impl FnOnce(&mut World) -> String + 'static) {
        let at = self.world.now() + Duration::from_millis(ms);
        self.active.0.push((at, self.name, Box::new(undo)));
    }

    /// Injects a follow-up fault after `ms`, unless all faults are healed by then.
    pub fn inject_after(&mut self, ms: u64, fault: Fault) {
        self.pending.add(self.world.now() + Duration::from_millis(ms), fault);
    }

    /// Queues an admin command after `ms`. Its outcome counts as a fault of the current kind.
    pub fn order_after(&mut self, ms: u64, order: AdminCommand) {
        let orders = self.orders.clone();
        let name = self.name;
        self.undo_after(ms, move |_world| {
            let description = format!("{order:?}");
            orders.give(name, order);
            description
        });
    }

    /// Counts an effect.
    pub fn count(&mut self, effect: &str, times: u64) {
        self.counts.count(effect, times);
    }
}

impl FaultCounts {
    /// Counts an effect. A count of 0 is kept, so that the summary shows what never happened.
    pub fn count(&mut self, effect: &str, times: u64) {
        *self.effects.entry(effect.to_owned()).or_default() += times;
    }

    /// Adds what another run counted.
    pub fn add(&mut self, other: &Self) {
        let sums = [&mut self.installed, &mut self.skipped, &mut self.indeterminate];
        let others = [&other.installed, &other.skipped, &other.indeterminate];
        for (sum, other) in sums.into_iter().zip(others) {
            add_all(sum, other);
        }
        add_all(&mut self.effects, &other.effects);
    }
}

/// Adds counts by name.
pub fn add_all(sum: &mut BTreeMap<String, u64>, other: &BTreeMap<String, u64>) {
    for (name, count) in other {
        *sum.entry(name.clone()).or_default() += count;
    }
}

impl PendingFaults {
    pub(super) fn add(&mut self, at: Duration, fault: Fault) {
        // Insert after the faults with the same time.
        let index = self.0.partition_point(|(other, _)| *other <= at);
        self.0.insert(index, (at, fault));
    }

    /// Removes and returns the first fault that is due.
    pub(super) fn due(&mut self, now: Duration) -> Option<Fault> {
        let is_due = self.0.first().is_some_and(|(at, _)| *at <= now);
        is_due.then(|| self.0.remove(0).1)
    }

    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

impl ActiveFaults {
    /// Removes the faults that are due for healing (all if `now` is `None`), in injection order.
    pub(super) fn due(&mut self, now: Option<Duration>) -> Vec<(&'static str, Undo)> {
        let (due, later) =
            self.0.drain(..).partition(|(at, _, _)| now.is_none_or(|now| *at <= now));
        self.0 = later;
        let due: Vec<(Duration, &'static str, Undo)> = due;
        due.into_iter().map(|(_, name, undo)| (name, undo)).collect()
    }
}

impl LeaderCache {
    /// Updates a partition's leader and replicas.
    pub fn set(&self, partition: u32, leader: Option<u64>, replicas: Vec<u64>) {
        self.0.borrow_mut().insert(partition, Holders { leader, replicas });
    }

    /// The id of the node that leads a partition.
    pub fn leader(&self, partition: u32) -> Option<u64> {
        self.0.borrow().get(&partition).and_then(|holders| holders.leader)
    }

    /// The ids of the nodes with a replica of a partition.
    pub fn replicas(&self, partition: u32) -> Vec<u64> {
        let holders = self.0.borrow();
        holders.get(&partition).map(|holders| holders.replicas.clone()).unwrap_or_default()
    }
}

impl AdminQueue {
    pub(super) fn give(&self, kind: &'static str, order: AdminCommand) {
        self.0.borrow_mut().open.push_back((kind, order));
    }

    /// Takes the next command, with the name of its fault kind.
    pub fn take(&self) -> Option<(&'static str, AdminCommand)> {
        self.0.borrow_mut().open.pop_front()
    }

    /// Reports a command's outcome.
    pub fn done(&self, kind: &'static str, outcome: CommandOutcome, detail: String) {
        self.0.borrow_mut().done.push((kind, outcome, detail));
    }

    pub(super) fn take_done(&self) -> Vec<(&'static str, CommandOutcome, String)> {
        std::mem::take(&mut self.0.borrow_mut().done)
    }
}
