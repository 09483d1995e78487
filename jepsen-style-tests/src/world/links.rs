//! Tracks network partitions, and applies them to turmoil's links.
//!
//! Several faults may cut the same link, and each one heals only its own cut. So every cut is
//! stored as a barrier, and a link's state is derived from all active barriers.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use turmoil::Sim;

/// Hosts by name.
pub type Names = BTreeSet<String>;

/// What happens to messages that cross a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Loss {
    /// They are delivered when the partition heals, as with TCP retransmission.
    Late,
    /// They are dropped, and their connections break silently, as when a middlebox loses its state.
    Never,
}

/// A network partition between two sets of hosts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Barrier {
    /// The senders whose messages are blocked.
    pub from: Names,
    /// The receivers.
    pub to: Names,
    /// The opposite direction stays open.
    pub one_way: bool,
    /// Ignored for a one-way barrier, which always drops messages.
    pub loss: Loss,
}

/// A handle to a barrier.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct BarrierId(u64);

/// The state of the link between two hosts; the smaller name is the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
enum State {
    #[default]
    Whole,
    /// Messages are delayed.
    Held,
    /// Whether the first host's messages, and the second's, are dropped.
    Cut(bool, bool),
}

/// All links of a world.
#[derive(Debug, Default)]
pub(super) struct Links {
    hosts: Names,
    /// Each barrier, and whether it is active.
    barriers: BTreeMap<BarrierId, (Barrier, bool)>,
    made: u64,
    /// The links that are held or cut.
    current: BTreeMap<(String, String), State>,
}

impl Links {
    pub(super) fn add(&mut self, host: &str) {
        self.hosts.insert(host.to_owned());
    }

    /// Registers an inactive barrier.
    pub(super) fn reserve(&mut self, barrier: Barrier) -> BarrierId {
        self.made += 1;
        let id = BarrierId(self.made);
        self.barriers.insert(id, (barrier, false));
        id
    }

    /// Activates a barrier.
    pub(super) fn raise(&mut self, sim: &Sim<'_>, id: BarrierId) {
        if let Some((_, is_up)) = self.barriers.get_mut(&id) {
            *is_up = true;
            self.apply_barriers(sim);
        }
    }

    /// Removes a barrier permanently.
    pub(super) fn lower(&mut self, sim: &Sim<'_>, id: BarrierId) {
        self.barriers.remove(&id);
        self.apply_barriers(sim);
    }

    /// Updates turmoil's links to match the active barriers.
    fn apply_barriers(&mut self, sim: &Sim<'_>) {
        let mut next = BTreeMap::new();
        for a in &self.hosts {
            for b in self.hosts.range::<String, _>(a.clone()..).filter(|b| *b != a) {
                let pair = (a.clone(), b.clone());
                let was = self.current.get(&pair).copied().unwrap_or_default();
                let desired = self.desired(a, b);
                if was != desired {
                    change(sim, (a, b), was, desired);
                }
                if desired != State::Whole {
                    next.insert(pair, desired);
                }
            }
        }
        self.current = next;
    }

    fn desired(&self, a: &str, b: &str) -> State {
        let mut held = false;
        let mut cut_a = false;
        let mut cut_b = false;
        for (barrier, _) in self.barriers.values().filter(|(_, is_up)| *is_up) {
            let blocks = |from: &str, to: &str| {
                barrier.from.contains(from) && barrier.to.contains(to)
                    || !barrier.one_way && barrier.from.contains(to) && barrier.to.contains(from)
            };
            let of_a = blocks(a, b);
            let of_b = blocks(b, a);
            if barrier.loss == Loss::Late && !barrier.one_way {
                held |= of_a || of_b;
            } else {
                cut_a |= of_a;
                cut_b |= of_b;
            }
        }
        match (held, cut_a, cut_b) {
            (false, false, false) => State::Whole,
            (true, false, false) => State::Held,
            // turmoil can't hold one direction and drop the other, so drop both.
            (held, cut_a, cut_b) => State::Cut(cut_a || held, cut_b || held),
        }
    }
}

fn change(sim: &Sim<'_>, (a, b): (&str, &str), was: State, desired: State) {
    // Repair the link first, which delivers the held messages.
    match was {
        State::Whole => {}
        State::Held => sim.release(a, b),
        State::Cut(..) => sim.repair(a, b),
    }
    match desired {
        State::Whole => {}
        State::Held => sim.hold(a, b),
        State::Cut(true, true) => sim.partition(a, b),
        State::Cut(of_a, _) => {
            let (from, to) = if of_a { (a, b) } else { (b, a) };
            sim.partition_oneway(from, to);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn links_with(barriers: &[Barrier]) -> Links {
        let mut links = Links::default();
        for barrier in barriers {
            let id = links.reserve(barrier.clone());
            links.barriers.get_mut(&id).expect("just made").1 = true;
        }
        links
    }

    fn barrier(from: &[&str], to: &[&str], one_way: bool, loss: Loss) -> Barrier {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        Barrier { from: names(from), to: names(to), one_way, loss }
    }

    #[test]
    fn a_barrier_is_between_its_two_sides_only() {
        let links = links_with(&[barrier(&["n1"], &["n2", "n3"], false, Loss::Late)]);
        assert_eq!(links.desired("n1", "n2"), State::Held);
        assert_eq!(links.desired("c1", "n1"), State::Whole);
        assert_eq!(links.desired("n2", "n3"), State::Whole);
    }

    #[test]
    fn one_way_the_other_way_is_open() {
        let links = links_with(&[barrier(&["n2"], &["n1"], true, Loss::Late)]);
        assert_eq!(links.desired("n1", "n2"), State::Cut(false, true));
    }

    #[test]
    fn of_two_barriers_the_worse_counts() {
        let links = links_with(&[
            barrier(&["n1"], &["n2"], false, Loss::Late),
            barrier(&["n1"], &["n2"], true, Loss::Never),
        ]);
        assert_eq!(links.desired("n1", "n2"), State::Cut(true, true));
    }

    #[test]
    fn a_barrier_that_is_not_up_does_nothing() {
        let mut links = Links::default();
        links.reserve(barrier(&["n1"], &["n2"], false, Loss::Never));
        assert_eq!(links.desired("n1", "n2"), State::Whole);
    }
}
