//! Handles requests from other replicas: appends, votes, snapshots, transfers, read index, repairs.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use node_core::ids::GroupId;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::raft::TransferLeaderRequest;
use quipu_proto::peer::v1 as pb;
use tokio::task::unconstrained;

use super::group::{RaftGroup, RaftGroupError, Role};
use super::log_store::{committed_end, purged_end, stored_entry};
use super::types::{LogId, Snapshot, SnapshotMeta, Vote};
use super::wire::{self, MalformedError};
use node_storage::Engine;
use node_storage::entry::StoredEntry;

/// Why a request from another replica failed.
#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error(transparent)]
    Malformed(#[from] MalformedError),
    #[error(transparent)]
    Raft(#[from] RaftGroupError),
    #[error("entry {0} is not known to be committed here")]
    NotCommitted(u64),
    /// The entry is before the start of the log.
    #[error("entry {0} is not kept any more")]
    Purged(u64),
    #[error("entry {0} can't be read: {1}")]
    Unreadable(u64, String),
}

fn stopped(error: impl std::error::Error + Send + Sync + 'static) -> ServeError {
    ServeError::Raft(super::group::stopped(error))
}

impl RaftGroup {
    /// Serves an append. The first poll passes it to the Raft core, which fixes its order.
    ///
    /// openraft has no back-pressure, so a leader that outruns this replica would exhaust its
    /// memory. The caller therefore awaits [`crate::GroupLog::wait_for_capacity`] first, and the
    /// response is delayed while apply is far behind.
    pub async fn serve_append(
        &self,
        request: pb::AppendEntriesRequest,
    ) -> Result<pb::AppendEntriesResponse, ServeError> {
        let request = wire::append_from_pb(request)?;
        #[cfg(quipu_zoo)]
        let request = super::planted::trusting_the_index(self.log(), request);
        let has_entries = !request.entries.is_empty();
        let result = unconstrained(self.raft().append_entries(request)).await.map_err(stopped)?;
        // Only committed entries are awaited: the others may need this response to commit.
        if has_entries
            && self.log().has_apply_backlog()
            && let Some(committed) = self.summary().committed_index
        {
            let has_room = |end: &u64| *end > committed || !self.log().has_apply_backlog();
            drop(self.applied_end().wait_for(has_room).await);
        }
        let unread = self.readers.is_unread();
        Ok(pb::AppendEntriesResponse { unread, ..wire::append_result_to_pb(result) })
    }

    pub async fn serve_vote(
        &self,
        request: pb::VoteRequest,
    ) -> Result<pb::VoteResponse, ServeError> {
        let pre_vote = request.pre_vote;
        let request = wire::vote_request_from_pb(request)?;
        let theirs = request.last_log_id;
        let term = request.vote.leader_id.term;
        let response = if pre_vote {
            self.raft().pre_vote(request).await
        } else {
            self.raft().vote(request).await
        };
        let response = response.map_err(stopped)?;
        if !response.vote_granted && theirs < response.last_log_id {
            let group = self.group();
            tracing::debug!(%group, "a vote is refused: the candidate's log is shorter");
            self.outranked_term.fetch_max(term, Ordering::Relaxed);
        }
        // AFTER the vote is stored: a promise that this misses no longer counts for the old leader.
        let promised = self.closing.peers.clock().promised().0;
        Ok(pb::VoteResponse { promised, ..wire::vote_response_to_pb(&response) })
    }

    pub async fn serve_transfer(
        &self,
        request: pb::TransferLeaderRequest,
    ) -> Result<(), ServeError> {
        let from = wire::vote_from_pb(request.from)?;
        let last = wire::log_id_from_pb_option(request.last)?;
        let request = TransferLeaderRequest::new(from, request.to_replica, last);
        // Ignore a rejection: the leader notices that no election succeeds.
        drop(self.raft().handle_transfer_leader(request).await.map_err(stopped)?);
        Ok(())
    }

    /// Installs a snapshot, or asks for its next page.
    pub async fn serve_snapshot(
        self: &Arc<Self>,
        request: pb::InstallSnapshotRequest,
    ) -> Result<pb::InstallSnapshotResponse, ServeError> {
        // In a task, because a cancelled request would release the lock before its write is done.
        let group = self.clone();
        let served = tokio::spawn(async move {
            let _receiving = group.transfers.receiving.lock().await;
            group.receive_snapshot(request).await
        });
        served.await.map_err(stopped)?
    }

    async fn receive_snapshot(
        &self,
        request: pb::InstallSnapshotRequest,
    ) -> Result<pb::InstallSnapshotResponse, ServeError> {
        let vote = wire::vote_from_pb(request.vote)?;
        let membership_at = wire::log_id_from_pb_option(request.membership_log_id)?;
        let last_log_id = wire::log_id_from_pb_option(request.last)?;
        // openraft panics on a snapshot of a later term than its sender's, so reject such input.
        if last_log_id
            .as_ref()
            .is_some_and(|last| super::types::term_of(last) > vote.leader_id.term)
        {
            return Err(MalformedError("snapshot: newer than its leader").into());
        }
        if let Some(last) = last_log_id
            && self.already_has_snapshot(&vote, last).await
        {
            return Ok(pb::InstallSnapshotResponse {
                vote: Some(wire::vote_to_pb(&vote)),
                cursor: None,
            });
        }
        // openraft ignores a snapshot that is applied already, and its pages would be stale.
        let applied_end = *self.applied_end().borrow();
        if last_log_id.is_some_and(|last| last.index() >= applied_end) {
            let cursor =
                self.store_page(request.data.clone(), request.page).await.map_err(stopped)?;
            if cursor.is_some() {
                return Ok(pb::InstallSnapshotResponse { vote: None, cursor });
            }
        }
        let snapshot = Snapshot {
            meta: SnapshotMeta {
                last_log_id,
                last_membership: wire::stored_membership(membership_at, &request.membership)?,
            },
            snapshot: request.data,
        };
        let response = self.raft().install_full_snapshot(vote, snapshot).await.map_err(stopped)?;
        Ok(pb::InstallSnapshotResponse {
            vote: Some(wire::vote_to_pb(&response.vote)),
            cursor: None,
        })
    }

    /// Whether the snapshot's sender is this replica's leader and the log already has its last
    /// entry. Such a snapshot is late, and the log is kept (Raft paper, figure 13, step 6).
    async fn already_has_snapshot(&self, vote: &Vote, last: LogId) -> bool {
        let leads = self.raft().metrics().borrow_watched().vote == *vote;
        leads && self.log().read_one(last.index()).await.is_ok_and(|entry| entry.log_id == last)
    }

    pub async fn serve_read_index(&self) -> Result<pb::ReadIndexResponse, ServeError> {
        // The requesting follower waits for the commit index, so send it without delay.
        self.notices.hurry();
        let position = self.read_index().await?;
        let log_id = pb::LogId { term: position.term, index: position.index };
        let promised = self.closing.peers.clock().promised().0;
        Ok(pb::ReadIndexResponse { log_id: Some(log_id), promised })
    }

    /// Returns an entry to a replica whose own copy is damaged.
    pub fn serve_entry(
        &self,
        request: &pb::ReadEntryRequest,
    ) -> Result<pb::ReadEntryResponse, ServeError> {
        let index = request.index;
        if self.log().is_purged(index) {
            return Err(ServeError::Purged(index));
        }
        let committed = *self.applied_end().borrow() > index;
        entry_response(request, committed, self.log().read_whole(index))
    }

    /// The group's leader state for node heartbeats; `None` unless this replica is the leader.
    pub fn lead(&self) -> Option<pb::GroupLead> {
        let summary = self.summary();
        if summary.role != Role::Leader {
            return None;
        }
        let age = summary.quorum_age.map(|age| u32::try_from(age.as_millis()).unwrap_or(u32::MAX));
        Some(pb::GroupLead {
            group: self.group().0,
            term: summary.term,
            replica: self.replica().0,
            commit: summary.committed_index.unwrap_or(0),
            quorum_age_ms: if !summary.committed_in_term {
                None
            } else if summary.sole_voter {
                Some(0)
            } else {
                age
            },
            in_sync: Vec::new(),
            stalled: Some(false),
        })
    }
}

/// Serves an entry from a log that is not open. Otherwise two replicas that both need a repair to
/// open would deadlock.
pub fn serve_stored_entry(
    engine: &dyn Engine,
    group: GroupId,
    request: &pb::ReadEntryRequest,
) -> Result<pb::ReadEntryResponse, ServeError> {
    let index = request.index;
    if purged_end(engine, group) > index {
        return Err(ServeError::Purged(index));
    }
    let committed = committed_end(engine, group) > index;
    entry_response(request, committed, stored_entry(engine, group, index))
}

/// Builds the response for a repair. An uncommitted entry is returned only if it has the requested
/// term, because it could otherwise differ from the requester's.
fn entry_response(
    request: &pb::ReadEntryRequest,
    committed: bool,
    stored: io::Result<Option<StoredEntry>>,
) -> Result<pb::ReadEntryResponse, ServeError> {
    let index = request.index;
    let is_same = |stored: &StoredEntry| request.term != 0 && stored.term == request.term;
    if !committed && !matches!(&stored, Ok(Some(stored)) if is_same(stored)) {
        return Err(ServeError::NotCommitted(index));
    }
    let unreadable = |why: String| ServeError::Unreadable(index, why);
    let stored = stored.map_err(|error| unreadable(error.to_string()))?;
    let stored = stored.ok_or_else(|| unreadable("it is not in the log".to_owned()))?;
    Ok(pb::ReadEntryResponse { entry: Some(wire::stored_to_pb(index, stored)) })
}

/// Decodes the response to a repair request into the entry's index and stored form.
pub fn entry_for_repair(
    response: pb::ReadEntryResponse,
) -> Result<(u64, StoredEntry), MalformedError> {
    let entry = wire::entry_from_pb(response.entry.ok_or(MalformedError("entry"))?)?;
    Ok((entry.log_id.index(), wire::entry_to_stored(&entry)))
}
