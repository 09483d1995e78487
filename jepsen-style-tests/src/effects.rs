//! Counts the effects of a run's faults, from the nodes' metrics and logs.
//!
//! A sweep is only meaningful if its faults had effects, such as elections or repairs. Effects that
//! only the nemesis can see are counted where it injects the fault.

use node::metrics::Metrics;
use node::probe;

use crate::log_lines::LogObserver;
use crate::nemesis::{FaultCounts, count_disk_effects};
use crate::world::NodeHost;

type Counted = (&'static str, fn(&Metrics) -> u64);

/// Effects that are read from metrics.
const COUNTED: [Counted; 8] = [
    ("retries found in the log", |metrics| metrics.append.duplicates.get()),
    ("elections called", |metrics| metrics.raft.elections.get()),
    ("leader changes seen", |metrics| metrics.raft.leader_changes.get()),
    ("read indices asked by followers", |metrics| metrics.raft.read_index_asked.get()),
    ("boundary snapshots installed", |metrics| metrics.raft.snapshots_installed.get()),
    ("moves begun by removals", |metrics| metrics.raft.moves_begun.get()),
    ("damaged entries met", |metrics| metrics.repair.corrupt.get()),
    ("damaged entries repaired", |metrics| metrics.repair.repaired.get()),
];

/// Effects that are read from the log: (message, name of the effect).
pub(crate) const LOGGED: [(&str, &str); 6] = [
    ("a conflicting suffix is truncated", "conflicting suffixes truncated"),
    (
        "a read index was taken across a change of leader",
        "read indices taken across leader changes",
    ),
    ("the voters of a group were changed", "changes of voters that went through"),
    ("a flow is held back for a target", "flows held back for a target"),
    ("taking over", "take-overs of a dead node's groups"),
    ("a vote is refused: the candidate's log is shorter", "elections with a shorter log refused"),
];

/// The effect for replicas that were rebuilt on wiped disks by the end of a run.
const MADE_AGAIN: &str = "replicas made again on lost disks";

/// Adds the nodes' effects to `counts`.
pub fn count(counts: &mut FaultCounts, nodes: &[NodeHost], notes: &LogObserver) {
    for (effect, of) in COUNTED {
        counts.count(effect, nodes.iter().map(|node| node.counted(of)).sum());
    }
    counts.count("nodes that joined", nodes.iter().map(NodeHost::join_count).sum());
    counts.count("removals that ended", nodes.iter().map(NodeHost::removal_count).sum());
    counts.count("ends of nodes by their disks", nodes.iter().map(NodeHost::disk_exits).sum());
    count_disk_effects(counts, nodes);
    for (effect, count) in nodes.iter().flat_map(|node| node.store().effects()) {
        counts.count(effect, count);
    }
    let lost = nodes.iter().filter(|node| node.was_lost());
    let made_again =
        lost.filter_map(|node| probe::replicas(node.disk()).ok()).map(|replicas| replicas.len());
    counts.count(MADE_AGAIN, made_again.map(|count| u64::try_from(count).unwrap_or(0)).sum());
    for (message, effect) in LOGGED {
        counts.count(effect, notes.count(message));
    }
}
