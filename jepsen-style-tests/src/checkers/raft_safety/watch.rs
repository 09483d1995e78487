//! Probes the simulated nodes and passes the results to [`RaftSafety`].
//!
//! It runs between simulation steps, so that all nodes are probed at the same instant. It reads
//! only the new part of each log.

use std::collections::BTreeMap;

use node::probe;
use node::storage::memory::MemoryEngine;
use node::storage::{Engine, StorageError};

use super::{
    EntryDigest, LiveReplica, LogId, LogTracker, RaftProbe, RaftRole, RaftSafety, RaftViolation,
    Vote, Voters,
};

/// One node at one moment.
pub struct NodeProbe<'a> {
    pub node: u64,
    /// How many times the node has started.
    pub run: u64,
    /// The result of `node::Node::probe`; empty while the node is down.
    pub live: Vec<probe::LiveReplica>,
    pub disk: &'a MemoryEngine,
}

/// The state kept between probes.
#[derive(Debug, Default)]
pub struct RaftWatch {
    safety: RaftSafety,
    /// By node, group and replica.
    log_trackers: BTreeMap<(u64, u32, u64), LogTracker>,
}

impl RaftWatch {
    /// Probes all nodes, and returns the first violation.
    pub fn observe(&mut self, nodes: &[NodeProbe<'_>]) -> Result<(), RaftViolation> {
        let mut groups: BTreeMap<u32, Vec<RaftProbe>> = BTreeMap::new();
        for node in nodes {
            // A disk with a corrupt replica list is skipped.
            let _damaged = self.probe(node, &mut groups);
        }
        for (group, probes) in groups {
            self.safety.observe(group, &probes)?;
        }
        Ok(())
    }

    /// Forgets a node's replicas after the nemesis has wiped or rolled back its disk.
    pub fn disk_lost(&mut self, node: u64) {
        self.log_trackers.retain(|(of, ..), _| *of != node);
        self.safety.disk_lost(node);
    }

    fn probe(
        &mut self,
        node: &NodeProbe<'_>,
        groups: &mut BTreeMap<u32, Vec<RaftProbe>>,
    ) -> Result<(), StorageError> {
        let disk = node.disk.durable();
        for held in probe::replicas(&disk)? {
            let group = held.group;
            let replica = held.replica;
            let entries = self.log_trackers.entry((node.node, group, replica)).or_default();
            let (entries_start, entries) =
                entries.follow((held.log_start, held.log_end), |index| digest(&disk, group, index));
            let open = node.live.iter().find(|open| (open.group, open.replica) == (group, replica));
            let vote_damaged = held.vote.is_err();
            let vote = held.vote.ok().flatten().map(|vote| Vote {
                term: vote.term,
                replica: vote.replica,
                committed: vote.committed,
            });
            groups.entry(group).or_default().push(RaftProbe {
                replica,
                node: node.node,
                live: open.map(|open| live(open, node.run)),
                vote,
                vote_damaged,
                log_start: held.log_start,
                entries_start,
                entries,
                log_end: held.log_end,
            });
        }
        Ok(())
    }
}

fn digest(disk: &dyn Engine, group: u32, index: u64) -> Option<EntryDigest> {
    let entry = probe::entry(disk, group, index).ok()??;
    Some(EntryDigest { id: LogId { term: entry.term, index }, hash: entry.hash })
}

fn live(open: &probe::LiveReplica, run: u64) -> LiveReplica {
    LiveReplica {
        run,
        instance: open.instance,
        role: if open.leads { RaftRole::Leader } else { RaftRole::Other },
        term: open.term,
        last_index: open.last_index,
        committed: open.committed.map(|at| LogId { term: at.term, index: at.index }),
        voters: Voters { sets: open.voters.clone(), since: open.voters_since },
        disk_is_behind: open.disk_is_behind,
    }
}
