//! Loads a key for a command, and leaves the confirmation of the leadership to its append
//! (docs/adr/0025-one-round-for-a-command.md).
//!
//! A load is the read index protocol without its round to a majority. If an entry of the same term
//! is proposed AFTER the load and commits, no later leader had committed anything at the time of
//! the load, so the load was linearizable.

use std::fmt;
use std::str::FromStr;

use node_core::ids::GroupId;
use node_core::partition::{AppendBatch, KeyHash};
use node_core::position::RaftPosition;
use tokio::time::Instant;

use super::barrier::{Level, ReadError};
use super::memory::Reservation;
use super::read_key::{KeyQuery, KeyRead};
use super::{Keys, Partition};

/// The leader that has served a load. A topic that is created again has other groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LoadToken {
    pub(super) group: GroupId,
    pub(super) term: u64,
}

/// The text is not that of a [`LoadToken`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("is not one that a load has returned")]
pub struct InvalidLoadTokenError;

impl Keys<'_> {
    /// Reads like a linearizable [`read_key`](Self::read_key). With a token, the result counts only
    /// once an append with that token has succeeded.
    pub async fn load_key(
        self,
        query: KeyQuery,
        memory: &mut Reservation,
    ) -> Result<(KeyRead, Option<LoadToken>), ReadError> {
        if let Some(token) = self.partition.unconfirmed_barrier(query.deadline).await {
            let transactions = self.partition.transactions();
            transactions.wait_for_key(KeyHash::of(&query.key), query.deadline).await?;
            let local = KeyQuery { level: Level::Committed, ..query.clone() };
            match self.read_key(local, memory).await {
                // No append would confirm this answer.
                Err(ReadError::KeyGone { .. }) => {}
                read => return Ok((read?, Some(token))),
            }
        }
        let linearizable = KeyQuery { level: Level::Linearizable, ..query };
        Ok((Box::pin(self.read_key(linearizable, memory)).await?, None))
    }
}

impl Partition {
    /// Waits until this leader has applied what it has committed. Returns `None` if it can't tell
    /// what earlier leaders have committed, or if its next append would likely fail.
    pub(super) async fn unconfirmed_barrier(&self, deadline: Instant) -> Option<LoadToken> {
        let summary = self.raft.summary();
        let is_ready = summary.committed_in_term
            && self.context.linearizer.liveness.may_propose(&self.raft, &summary);
        let index = summary.committed_index.filter(|_| is_ready)?;
        self.raft.wait_applied(RaftPosition { term: summary.term, index }, deadline).await.ok()?;
        Some(LoadToken { group: self.group(), term: summary.term })
    }
}

impl LoadToken {
    /// The token of a read that was linearizable, which any leader of its group accepts.
    pub(super) fn confirmed(group: GroupId) -> LoadToken {
        LoadToken { group, term: 0 }
    }

    pub(super) fn is_valid_at(self, leader: LoadToken) -> bool {
        self == leader || self == LoadToken::confirmed(leader.group)
    }

    /// Makes `batch` fail with a version conflict, unless `proposer` is the leader of this token.
    /// It is still proposed, because only apply can tell whether it is a retry of a stored batch.
    pub(super) fn enforce(self, proposer: LoadToken, batch: &mut AppendBatch) {
        if self != proposer {
            let expected = batch.keys.iter_mut().flat_map(|keys| &mut keys.expected);
            expected.for_each(|expected| expected.version = u64::MAX);
        }
    }
}

impl fmt::Display for LoadToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.group.0, self.term)
    }
}

impl FromStr for LoadToken {
    type Err = InvalidLoadTokenError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parse = |(group, term): (&str, &str)| {
            Some(Self { group: GroupId(group.parse().ok()?), term: term.parse().ok()? })
        };
        text.split_once('-').and_then(parse).ok_or(InvalidLoadTokenError)
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use node_core::partition::{BatchKeys, ExpectedVersion};

    use super::*;

    const TOKEN: LoadToken = LoadToken { group: GroupId(1_000), term: 7 };

    #[test]
    fn only_the_leader_of_the_load_leaves_the_expected_version_as_it_is() {
        let expected_by = |proposer| {
            let expected = vec![ExpectedVersion { key: KeyHash::of(b"k"), version: 3 }];
            let keys = Some(BatchKeys { expected, records: Vec::new(), conditions: Vec::new() });
            let mut batch = AppendBatch { keys, ..AppendBatch::plain(Bytes::new()) };
            TOKEN.enforce(proposer, &mut batch);
            batch.keys.unwrap().expected[0].version
        };
        assert_eq!(expected_by(TOKEN), 3);
        assert_eq!(expected_by(LoadToken { term: 8, ..TOKEN }), u64::MAX);
        assert_eq!(expected_by(LoadToken { group: GroupId(1_001), ..TOKEN }), u64::MAX);
    }

    #[test]
    fn a_token_is_read_from_its_own_text_only() {
        assert_eq!(TOKEN.to_string().parse(), Ok(TOKEN));
        for text in ["", "7", "-", "1000-", "a-7", "1000-7-1", "99999999999-7"] {
            assert_eq!(text.parse::<LoadToken>(), Err(InvalidLoadTokenError), "{text}");
        }
    }
}
