//! Exposes the state of open replicas and of their disks to the simulator's checkers. This is the
//! part of `node/replica/src/probe.rs` that needs openraft's types.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hasher as _};

use node_core::ids::{GroupId, ReplicaId};
use node_core::position::RaftPosition;
use openraft::async_runtime::watch::WatchReceiver as _;

use super::group::{RaftGroup, Role};
use super::types::{LogId, term_of};
use super::wire;
use node_storage::{Engine, Space, StorageError, entry, keys, row};

/// The in-memory state of an open replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LiveReplica {
    pub group: u32,
    /// The replica's id, which its group never reuses.
    pub replica: u64,
    /// Changes when the node opens the replica again, which forgets what was only in memory.
    pub instance: u64,
    /// Whether the replica believes that it is the leader.
    pub leads: bool,
    pub term: u64,
    /// The index of the last log entry, synced or not.
    pub last_index: Option<u64>,
    /// The last entry it knows to be committed.
    pub committed: Option<RaftPosition>,
    /// The effective voters. In joint consensus there are several sets, the oldest first.
    pub voters: Vec<BTreeSet<u64>>,
    /// The index of the membership entry that set `voters`.
    pub voters_since: u64,
    /// The node has writes that are queued or unsynced, so its disk may lag this state.
    pub disk_is_behind: bool,
}

/// The stored state of a replica.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskReplica {
    pub group: u32,
    pub replica: u64,
    /// The stored vote, or the error from reading its row.
    pub vote: Result<Option<DiskVote>, StorageError>,
    /// The first index that is not purged.
    pub log_start: u64,
    /// The index after the last entry.
    pub log_end: u64,
}

/// A vote on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskVote {
    pub term: u64,
    /// The candidate.
    pub replica: u64,
    /// The candidate is known to have won the election.
    pub committed: bool,
}

/// An entry on a disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskEntry {
    pub term: u64,
    /// A hash of the stored bytes, which is the same in every process of one build.
    pub hash: u64,
}

pub fn live_replica(raft: &RaftGroup) -> LiveReplica {
    let metrics = raft.raft().metrics();
    let metrics = metrics.borrow_watched();
    let position = |id: LogId| RaftPosition { term: term_of(&id), index: id.index() };
    let membership = &metrics.membership_config;
    LiveReplica {
        group: raft.group().0,
        replica: raft.replica().0,
        instance: raft.instance,
        leads: super::group::role_of(&metrics) == Role::Leader,
        term: metrics.current_term,
        last_index: metrics.last_log_index,
        committed: metrics.local_committed.map(position),
        voters: membership.membership().get_joint_config().clone(),
        voters_since: membership.log_id().as_ref().map_or(0, LogId::index),
        disk_is_behind: raft.log().has_pending_writes(),
    }
}

impl DiskReplica {
    /// Reads the stored state of `replica` of `group`.
    pub fn read(
        disk: &dyn Engine,
        group: GroupId,
        replica: ReplicaId,
    ) -> Result<Self, StorageError> {
        let purged = row::get(disk, &keys::last_purged(group))?;
        let purged = purged.and_then(|bytes| wire::log_id_from_bytes(&bytes).ok());
        let log_start = purged.map_or(0, |purged| purged.index() + 1);
        let last = disk.last_before(Space::Log, &keys::log(group))?;
        let last = last.and_then(|(key, _)| keys::parse_log_entry(&key));
        let log_end = last.map_or(log_start, |(_, index)| index + 1).max(log_start);
        let vote = vote(disk, group);
        Ok(Self { group: group.0, replica: replica.0, vote, log_start, log_end })
    }
}

fn vote(disk: &dyn Engine, group: GroupId) -> Result<Option<DiskVote>, StorageError> {
    let bytes = row::get(disk, &keys::vote(group))?;
    let vote = bytes.and_then(|bytes| wire::vote_from_bytes(&bytes).ok());
    Ok(vote.map(|vote| DiskVote {
        term: vote.leader_id.term,
        replica: vote.leader_id.voted_for,
        committed: vote.committed,
    }))
}

/// An entry of a group's log; `None` if it is not there or damaged.
///
/// # Errors
/// If the disk can't be read.
pub fn entry(disk: &dyn Engine, group: u32, index: u64) -> Result<Option<DiskEntry>, StorageError> {
    let group = GroupId(group);
    let Some(value) = disk.get(Space::Log, &keys::log_entry(group, index))? else {
        return Ok(None);
    };
    let mut hasher = DefaultHasher::new();
    hasher.write(&value);
    let hash = hasher.finish();
    let stored = entry::decode(group, index, value).ok();
    Ok(stored.map(|stored| DiskEntry { term: stored.term, hash }))
}
