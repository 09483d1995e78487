//! Of which term the newest entries are, kept apart from them.
//!
//! A damaged entry has lost its term with all else, and whether it is committed nobody may know
//! while another replica is dead. But entries of one index and one term are one entry (Raft paper,
//! figure 3: log matching): who knows the term can have it again from any replica that has it.
//!
//! The row is written with the first entry of a term and with every vote, and costs nothing in
//! between. A build that does not know it leaves it behind. No entry of another term gets into a
//! log without another vote, so the vote that it was written with tells whether it still holds:
//! unless it is a leader's that had sent no entry of its term by then, and may have since.

use bytes::{BufMut, BytesMut};
use node_core::ids::GroupId;

use crate::tail::NewestTerm;
use crate::types::Vote;
use crate::wire;
use node_storage::{Engine, Space, WriteBatch, keys, row};

/// Writes what is known beside `vote`, the replica's last one.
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

/// What the disk knows, if it was written beside `vote` and nothing can have been appended since
/// but entries of the same term.
pub(super) fn stored(
    engine: &dyn Engine,
    group: GroupId,
    vote: Option<&Vote>,
) -> Option<NewestTerm> {
    let body = row::get(engine, &keys::newest_term(group)).ok().flatten()?;
    let (first, rest) = body.split_first_chunk()?;
    let (term, beside) = rest.split_first_chunk()?;
    let beside = match beside.is_empty() {
        true => None,
        false => Some(wire::vote_from_bytes(beside).ok()?),
    };
    let newest = NewestTerm { term: u64::from_be_bytes(*term), first: u64::from_be_bytes(*first) };
    let next_is_of_another_term =
        vote.is_some_and(|vote| vote.committed && vote.leader_id.term != newest.term);
    (beside.as_ref() == vote && !next_is_of_another_term).then_some(newest)
}
