//! Stores the term of a log's newest entries in a separate row, so that they can be repaired.
//!
//! A damaged entry's term is unreadable, and while another replica is down nobody may know whether
//! the entry is committed. But index and term identify an entry (Raft paper, figure 3: log
//! matching), so with the term it can be fetched from any replica that has it.
//!
//! The row is written only with the first entry of a term and with each vote. An older build does
//! not update it, so it also records the current vote. Entries of another term can't be appended
//! without a new vote, so the row is valid if that vote is unchanged. The exception is a vote for a
//! leader that had not sent an entry of its own term yet, and may have since.

use bytes::{BufMut, BytesMut};
use node_core::ids::GroupId;

use crate::tail::NewestTerm;
use crate::types::Vote;
use crate::wire;
use node_storage::{Engine, Space, WriteBatch, keys, row};

/// Adds to `batch` a write of `newest` together with `vote`, the replica's current one.
pub(super) fn put(
    batch: &mut WriteBatch,
    group: GroupId,
    newest: Option<NewestTerm>,
    vote: Option<&Vote>,
) {
    let key = keys::newest_term(group);
    let Some(newest) = newest else { return batch.delete(Space::State, key) };
    let mut body = BytesMut::new();
    body.put_u64(newest.first);
    body.put_u64(newest.term);
    if let Some(vote) = vote {
        body.put_slice(&wire::vote_to_bytes(vote));
    }
    row::put(batch, key, &body);
}

/// Reads the row. `None` unless it was written with `vote` and only entries of its term can have
/// been appended since.
pub(super) fn stored(
    engine: &dyn Engine,
    group: GroupId,
    vote: Option<&Vote>,
) -> Option<NewestTerm> {
    let body = row::get(engine, &keys::newest_term(group)).ok().flatten()?;
    let (first, rest) = body.split_first_chunk()?;
    let (term, beside) = rest.split_first_chunk()?;
    let beside = if beside.is_empty() { None } else { Some(wire::vote_from_bytes(beside).ok()?) };
    let newest = NewestTerm { term: u64::from_be_bytes(*term), first: u64::from_be_bytes(*first) };
    let next_is_of_another_term =
        vote.is_some_and(|vote| vote.committed && vote.leader_id.term != newest.term);
    (beside.as_ref() == vote && !next_is_of_another_term).then_some(newest)
}
