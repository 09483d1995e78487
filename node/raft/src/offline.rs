//! Reads and writes the log of a group that is not open: to fill a new replica from a backup, and
//! to make a survivor its group's only member.

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use bytes::Bytes;
use node_core::ids::{GroupId, ReplicaId};
use node_core::position::RaftPosition;

use crate::log_store::{last_index, stored_entry};
use crate::types::{Membership, ReplicaNode, Vote, log_id, term_of};
use crate::wire;
use node_storage::entry::{self, StoredEntry};
use node_storage::{Engine, Space, WriteBatch, keys, row};

/// The end of a stored log.
#[derive(Debug, Clone, Copy)]
pub struct LogEnd {
    /// The highest that the replica has seen.
    pub term: u64,
    pub index_last: u64,
}

/// The payload of an entry that makes these the voters.
pub fn membership(voters: &[(ReplicaId, ReplicaNode)]) -> Bytes {
    let nodes = BTreeMap::from_iter(voters.iter().map(|(id, node)| (id.0, node.clone())));
    let membership = Membership::new(vec![BTreeSet::from_iter(nodes.keys().copied())], nodes);
    wire::membership_to_bytes(&membership.expect("there are voters, and each has its node"))
}

pub fn put_entry(batch: &mut WriteBatch, group: GroupId, index: u64, entry: &StoredEntry) {
    batch.put(Space::Log, keys::log_entry(group, index), entry::encode(group, index, entry));
}

/// Notes that the log begins after `last`.
pub fn put_purged(batch: &mut WriteBatch, group: GroupId, last: RaftPosition) {
    let last = wire::log_id_to_bytes(&log_id(last.term, last.index));
    row::put(batch, keys::last_purged(group), &last);
}

/// Notes that the replica has voted for itself in `term`, so the next leader has a later one.
pub fn put_vote(batch: &mut WriteBatch, group: GroupId, replica: ReplicaId, term: u64) {
    row::put(batch, keys::vote(group), &wire::vote_to_bytes(&Vote::new(term, replica.0)));
}

/// `None` if the replica has never had an entry or a snapshot.
pub fn log_end(engine: &dyn Engine, group: GroupId) -> io::Result<Option<LogEnd>> {
    let get = |key| row::get(engine, &key).map_err(io::Error::other);
    let vote = get(keys::vote(group))?.map(|bytes| wire::vote_from_bytes(&bytes));
    let vote = vote.transpose().map_err(io::Error::other)?;
    let purged = get(keys::last_purged(group))?.map(|bytes| wire::log_id_from_bytes(&bytes));
    let purged = purged.transpose().map_err(io::Error::other)?;
    let last = last_index(engine, group).map_err(io::Error::other)?;
    let term = vote.map(|vote| vote.leader_id.term).max(purged.as_ref().map(term_of)).unwrap_or(0);
    Ok(last.max(purged.map(|it| it.index())).map(|index_last| LogEnd { term, index_last }))
}

/// `None` if it is purged. Fails if it is damaged.
pub fn entry(engine: &dyn Engine, group: GroupId, index: u64) -> io::Result<Option<StoredEntry>> {
    stored_entry(engine, group, index)
}
