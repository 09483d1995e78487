//! The data that the simulation samples from each replica for the Raft safety checks.

use std::collections::BTreeSet;

/// One replica of one group at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RaftProbe {
    /// Unique among the replicas of the group, and never used again.
    pub replica: u64,
    /// The id of the replica's node.
    pub node: u64,
    /// The in-memory state; `None` if the node is down or the replica is not open.
    pub live: Option<LiveReplica>,
    /// The durable vote. This and the following fields show the disk as a power cut would leave it.
    pub vote: Option<Vote>,
    /// A vote is stored but unreadable.
    pub vote_damaged: bool,
    /// The first index that is not purged. Purged entries were committed.
    pub log_start: u64,
    /// The index at which `entries` begins. Earlier entries are unchanged since the
    /// previous probe; later ones are replaced by `entries`.
    pub entries_start: u64,
    /// Consecutive entries, as returned by [`super::LogTracker`].
    pub entries: Vec<EntryDigest>,
    /// The index after the last entry. Entries between the end of `entries` and this index
    /// are unreadable.
    pub log_end: u64,
}

/// The in-memory state of a running replica.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LiveReplica {
    /// How many times the node has started.
    pub run: u64,
    /// Changes when a running node opens the replica again, as after damage. Raft then restarts.
    pub instance: u64,
    pub role: RaftRole,
    pub term: u64,
    /// The last log index, including entries that are not on disk yet.
    pub last_index: Option<u64>,
    /// The last entry that the replica knows to be committed.
    pub committed: Option<LogId>,
    /// The effective membership configuration.
    pub voters: Voters,
    /// The node has queued or unsynced writes. Only then may its disk hold entries that the replica
    /// knows to be superseded.
    pub disk_is_behind: bool,
}

/// Whether a replica is the leader.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum RaftRole {
    Leader,
    #[default]
    Other,
}

/// The index of an entry, and the term of the leader that created it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogId {
    pub term: u64,
    pub index: u64,
}

impl PartialOrd for LogId {
    fn partial_cmp(&self, other: &Self) -> Option<std::cmp::Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for LogId {
    /// Compares by index first, unlike Raft's up-to-date rule.
    fn cmp(&self, other: &Self) -> std::cmp::Ordering {
        (self.index, self.term).cmp(&(other.index, other.term))
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Vote {
    pub term: u64,
    /// The candidate.
    pub replica: u64,
    /// The candidate is known to have won the election.
    pub committed: bool,
}

impl Vote {
    /// Whether this vote may replace `before` on a disk. A losing candidate stores the winner of
    /// its term; that is not a second vote, because the election is already decided.
    pub fn may_follow(self, before: Self) -> bool {
        match (before.committed, self.committed) {
            _ if self.term != before.term => self.term > before.term,
            (false, true) => true,
            (false, false) | (true, true) => self.is_for(before),
            (true, false) => false,
        }
    }

    /// Whether both votes are for the same candidate in the same term.
    pub fn is_for(self, other: Self) -> bool {
        (self.term, self.replica) == (other.term, other.replica)
    }
}

/// An entry's id, and a hash of its stored bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EntryDigest {
    pub id: LogId,
    pub hash: u64,
}

/// The voters of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Voters {
    /// One set, or the old and the new set in a joint configuration.
    pub sets: Vec<BTreeSet<u64>>,
    /// The index of the membership entry.
    pub since: u64,
}

impl Voters {
    /// Whether a majority of each set agrees.
    pub fn has_majority(&self, agrees: impl Fn(u64) -> bool) -> bool {
        let count = |set: &BTreeSet<u64>| set.iter().filter(|voter| agrees(**voter)).count();
        self.sets.iter().all(|set| 2 * count(set) > set.len() || set.is_empty())
    }

    /// The union of the sets.
    pub fn all(&self) -> BTreeSet<u64> {
        self.sets.iter().flatten().copied().collect()
    }
}
