//! Checks Raft's safety properties (Ongaro, dissertation, figure 3.2) on the replicas' in-memory
//! state and on what their disks would keep after a power cut.
//!
//! - Election safety: a group has at most one leader per term.
//! - Durable election: a majority of voters has persisted a vote for the leader or a later term.
//! - Votes: a persisted vote never regresses, and changes within a term only to the winner.
//! - Log matching: an index and a term identify one entry and one predecessor, on every disk.
//! - Durable commit: an index that a leader reports committed is on a majority of the voters' disks
//!   at that moment.
//! - State machine safety: no replica reports or holds a different entry at a committed index.
//! - No truncation: a committed entry leaves a disk only by a purge of the log's prefix.
//! - Leader completeness: a leader has every entry known to be committed in earlier terms.
//!
//! The simulation probes all replicas of a group at the same instant. State that can't be inspected
//! is assumed to be correct, so a lost disk causes no false alarm, provided that it is reported
//! with [`RaftSafety::disk_lost`].

mod entry_history;
mod log_tracker;
mod probe;
#[cfg(test)]
mod tests;
mod violation;
mod watch;

use std::collections::BTreeMap;

pub use log_tracker::LogTracker;
pub use probe::{EntryDigest, LiveReplica, LogId, RaftProbe, RaftRole, Vote, Voters};
pub use violation::RaftViolation;
pub use watch::{NodeProbe, RaftWatch};

use entry_history::EntryHistory;

/// Checks the Raft groups of a cluster.
#[derive(Debug, Default)]
pub struct RaftSafety {
    groups: BTreeMap<u32, Group>,
}

#[derive(Debug, Default)]
struct Group {
    /// The leader of each term.
    leaders: BTreeMap<u64, u64>,
    entry_history: EntryHistory,
    replicas: BTreeMap<u64, Replica>,
    /// Committed indexes below this one have passed the durability check.
    seen_durable_end: u64,
}

/// A replica's state as of the last probe.
#[derive(Debug, Default)]
struct Replica {
    node: u64,
    /// The replica is gone from its disk, because its topic was deleted or it was moved.
    deleted: bool,
    log: BTreeMap<u64, EntryDigest>,
    log_start: u64,
    log_end: u64,
    vote: Option<Vote>,
    vote_damaged: bool,
    live: Option<LiveReplica>,
    /// The voters that it had before those of `live`.
    previous_voters: Option<Voters>,
}

impl RaftSafety {
    /// Checks simultaneous probes of all replicas of one group. Returns the first violation, after
    /// which further results are unreliable.
    pub fn observe(&mut self, group: u32, probes: &[RaftProbe]) -> Result<(), RaftViolation> {
        let state = self.groups.entry(group).or_default();
        for (replica, known) in &mut state.replicas {
            known.deleted = probes.iter().all(|probe| probe.replica != *replica);
        }
        for probe in probes {
            state.check_disk_state(group, probe)?;
        }
        for probe in probes {
            state.check_live_state(group, probe)?;
        }
        for probe in probes {
            state.check_leader(group, probe)?;
        }
        Ok(())
    }

    /// Forgets a node's replicas after the nemesis has wiped or rolled back its disk.
    pub fn disk_lost(&mut self, node: u64) {
        for group in self.groups.values_mut() {
            group.replicas.retain(|_, replica| replica.node != node);
        }
    }
}

impl Group {
    fn check_disk_state(&mut self, group: u32, probe: &RaftProbe) -> Result<(), RaftViolation> {
        let replica = self.replicas.entry(probe.replica).or_default();
        replica.node = probe.node;
        let before = replica.vote;
        let now = probe.vote;
        if !probe.vote_damaged
            && let Some(before) = before
            && now.is_none_or(|now| !now.may_follow(before))
        {
            return Err(RaftViolation::VoteFell { group, replica: probe.replica, before, now });
        }
        replica.vote_damaged = probe.vote_damaged;
        replica.vote = if probe.vote_damaged { before } else { now };
        let end = probe.log_end.max(probe.log_start);
        self.entry_history.keeps(group, probe.replica, &replica.log, end)?;
        replica.log_end = probe.log_end;
        replica.log_start = probe.log_start;
        // Check before splitting: `split_off` counts the map's elements, and is rarely needed.
        if replica.log.last_key_value().is_some_and(|(last, _)| *last >= probe.entries_start) {
            drop(replica.log.split_off(&probe.entries_start));
        }
        if replica.log.first_key_value().is_some_and(|(first, _)| *first < probe.log_start) {
            replica.log = replica.log.split_off(&probe.log_start);
        }
        let first = replica.log.last_key_value().map(|(_, digest)| *digest);
        let mut before = first.filter(|digest| digest.id.index + 1 == probe.entries_start);
        for digest in &probe.entries {
            self.entry_history.record_entry(
                group,
                probe.replica,
                before.map(|entry| entry.id),
                *digest,
            )?;
            before = Some(*digest);
            replica.log.insert(digest.id.index, *digest);
        }
        Ok(())
    }

    fn check_live_state(&mut self, group: u32, probe: &RaftProbe) -> Result<(), RaftViolation> {
        let Some(live) = &probe.live else {
            self.replica(probe).live = None;
            return Ok(());
        };
        let replica = probe.replica;
        if live.role == RaftRole::Leader {
            if !self.leaders.contains_key(&live.term) {
                self.check_election(group, replica, live)?;
            }
            let leader = *self.leaders.entry(live.term).or_insert(replica);
            if leader != replica {
                let term = live.term;
                let leaders = [leader, replica];
                return Err(RaftViolation::TwoLeaders { group, term, leaders });
            }
        }
        if let Some(before) = &self.replica(probe).live
            && (before.run, before.instance) == (live.run, live.instance)
            && (live.term < before.term || live.committed < before.committed)
        {
            return Err(RaftViolation::WentBack {
                group,
                replica,
                terms: [before.term, live.term],
                committed: [before.committed, live.committed],
            });
        }
        if let Some(committed) = live.committed {
            let logs = self.replicas.values().map(|replica| &replica.log);
            self.entry_history.committed(group, replica, live.term, committed, logs)?;
            if let Some(known) = self.replicas.get(&replica) {
                self.entry_history.still_holds(
                    group,
                    replica,
                    live.disk_is_behind,
                    &known.log,
                    committed.index,
                )?;
            }
        }
        let known = self.replica(probe);
        if let Some(before) = known.live.replace(live.clone())
            && before.voters != live.voters
            && !before.voters.all().is_empty()
        {
            known.previous_voters = Some(before.voters);
        }
        Ok(())
    }

    /// Checks the leader of a new term. It may have changed the voters since the last probe.
    fn check_election(
        &self,
        group: u32,
        leader: u64,
        live: &LiveReplica,
    ) -> Result<(), RaftViolation> {
        let term = live.term;
        let mine = Vote { term, replica: leader, committed: false };
        let elects = |voter: u64| match self.replicas.get(&voter) {
            // The voter was never probed, so assume that it voted.
            None => true,
            Some(replica) if replica.deleted || replica.vote_damaged => true,
            Some(replica) => replica.vote.is_some_and(|vote| vote.term > term || vote.is_for(mine)),
        };
        let before = self.replicas.get(&leader).and_then(|replica| replica.live.as_ref());
        // A replica has no voters until it gets its first entry.
        let before = before.filter(|it| !it.voters.all().is_empty());
        let is_elected = before.into_iter().chain([live]).any(|it| it.voters.has_majority(elects));
        is_elected.ok_or(RaftViolation::ElectedWithoutMajority { group, leader, term })
    }

    fn replica(&mut self, probe: &RaftProbe) -> &mut Replica {
        self.replicas.entry(probe.replica).or_default()
    }

    fn check_leader(&mut self, group: u32, probe: &RaftProbe) -> Result<(), RaftViolation> {
        let Some(live) = probe.live.as_ref().filter(|live| live.role == RaftRole::Leader) else {
            return Ok(());
        };
        let leader = probe.replica;
        self.entry_history.is_complete(group, leader, live.term, live.last_index)?;
        let Some(committed) = live.committed else { return Ok(()) };
        if committed.index < self.seen_durable_end {
            return Ok(());
        }
        let holds = |voter: u64| match self.replicas.get(&voter) {
            None => true,
            // The replica may have held the entry before it was deleted.
            Some(replica) if replica.deleted => true,
            Some(replica) if committed.index < replica.log_start => true,
            Some(replica) => match replica.log.get(&committed.index) {
                Some(digest) => digest.id == committed,
                // The entry is on disk but unreadable.
                None => committed.index < replica.log_end,
            },
        };
        // The previous voters may have committed an entry that precedes the membership entry.
        let previous = self.replicas.get(&leader).and_then(|it| it.previous_voters.as_ref());
        let previous = previous.filter(|_| committed.index < live.voters.since);
        if !previous.into_iter().chain([&live.voters]).any(|it| it.has_majority(holds)) {
            let voters = live.voters.all();
            let missing = voters.into_iter().filter(|voter| !holds(*voter)).collect();
            return Err(RaftViolation::CommitNotDurable { group, leader, committed, missing });
        }
        self.seen_durable_end = committed.index + 1;
        Ok(())
    }
}
