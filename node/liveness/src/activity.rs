//! What the failover monitor keeps for one local replica. A quiesced (idle) group sends nothing:
//! its followers rely on the node heartbeats of the leader's node.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use node_core::ids::GroupId;
use parking_lot::Mutex;
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::failover::LeaderLoss;
use super::in_sync::InSync;
use node_raft::RaftGroup;
use node_runtime::limits;

pub(super) type Unsettled = Mutex<Vec<GroupId>>;

/// Tracks whether a local replica's group is active or quiesced.
pub struct GroupActivity {
    raft: Arc<RaftGroup>,
    opened: Instant,
    /// The groups that the next check visits, and whether this one is among them.
    unsettled: Arc<Unsettled>,
    is_unsettled: AtomicBool,
    /// This replica leads the group and has quiesced it.
    quiesced: AtomicBool,
    /// Another replica has.
    leader_quiesced: AtomicBool,
    is_leading: AtomicBool,
    /// Milliseconds from `opened` to the last activity.
    active_ms: AtomicU64,
    pub(super) leaderless: Mutex<Leaderless>,
    pub(super) leading: Mutex<Leading>,
}

/// The state of a leader.
#[derive(Default)]
pub(super) struct Leading {
    /// The term and commit index at the last check.
    pub(super) position: Option<(u64, u64)>,
    pub(super) in_sync: Option<InSync>,
    /// The in-sync replicas when the group was quiesced; empty if all were.
    pub(super) quiesced_in_sync: Vec<u64>,
    pub(super) heartbeat_at: Option<Instant>,
    unanswered_since: Option<Instant>,
}

impl Leading {
    pub(super) fn quiesced(lead: &pb::GroupLead) -> Self {
        let position = Some((lead.term, lead.commit));
        Self { position, quiesced_in_sync: lead.in_sync.clone(), ..Self::default() }
    }

    /// The age of the oldest heartbeat since which no majority has acknowledged anything.
    pub(super) fn unanswered_for(&mut self, quorum_age: Duration) -> Duration {
        self.unanswered_since.take_if(|since| quorum_age <= since.elapsed());
        self.unanswered_since.map_or(Duration::ZERO, |since| since.elapsed())
    }
}

/// Election state while a group has no working leader.
#[derive(Debug, Default)]
pub(super) struct Leaderless {
    since: Option<(LeaderLoss, Instant)>,
    /// An election waits for the node to have room for it.
    pub(super) is_queued: bool,
    /// The earliest time for the next election.
    again_at: Option<Instant>,
    /// Elections started so far.
    calls: u32,
}

impl Leaderless {
    /// Whether to queue an election, which is due `wait` after `loss` was first seen.
    pub(super) fn queue_if_due(&mut self, loss: LeaderLoss, wait: Duration, now: Instant) -> bool {
        if self.since.take_if(|(known, _)| *known != loss).is_some()
            && matches!(loss, LeaderLoss::Gone { .. })
        {
            *self = Self::default();
        }
        let (_, since) = *self.since.get_or_insert((loss, now));
        let is_due = now >= since + wait && self.again_at.is_none_or(|again| now >= again);
        is_due && !std::mem::replace(&mut self.is_queued, true)
    }

    /// Records that an election starts, and schedules the next. The delay doubles, for slow disks
    /// and links, and has random jitter, because replicas in lockstep would split every vote.
    fn called(&mut self, now: Instant) {
        let wait_ms = limits::ELECTION_RETRY_MS << self.calls.min(limits::ELECTION_DOUBLINGS);
        let jitter_ms = node_runtime::env::random_u64() % wait_ms;
        self.again_at = Some(now + Duration::from_millis(wait_ms + jitter_ms));
        self.calls = self.calls.saturating_add(1);
    }
}

impl GroupActivity {
    pub(super) fn new(raft: Arc<RaftGroup>, unsettled: Arc<Unsettled>) -> Self {
        Self {
            raft,
            unsettled,
            is_unsettled: AtomicBool::new(false),
            opened: Instant::now(),
            quiesced: AtomicBool::new(false),
            leader_quiesced: AtomicBool::new(false),
            is_leading: AtomicBool::new(false),
            active_ms: AtomicU64::new(0),
            leaderless: Mutex::default(),
            leading: Mutex::default(),
        }
    }

    pub(super) fn raft(&self) -> &Arc<RaftGroup> {
        &self.raft
    }

    /// Records activity, and wakes the group if it is quiesced.
    pub fn touch(&self) {
        let age_ms = u64::try_from(self.age().as_millis()).unwrap_or(u64::MAX);
        self.active_ms.store(age_ms, Ordering::SeqCst);
        self.quiesced.store(false, Ordering::SeqCst);
        self.check_again();
    }

    /// Has the monitor watch a follower for a while, since its term or its role may change.
    pub fn expect_election(&self) {
        if !self.is_leading.load(Ordering::Relaxed) {
            self.touch();
        }
    }

    pub(super) fn check_again(&self) {
        if !self.is_unsettled.swap(true, Ordering::SeqCst) {
            self.unsettled.lock().push(self.raft.group());
        }
    }

    /// Call it BEFORE looking at the group, so that a later change causes another check.
    pub(super) fn begin_check(&self) {
        self.is_unsettled.store(false, Ordering::SeqCst);
    }

    pub fn is_quiesced(&self) -> bool {
        self.quiesced.load(Ordering::SeqCst)
    }

    /// Call it on an idle leader whose followers have caught up.
    pub(super) fn quiesce(&self) {
        self.quiesced.store(true, Ordering::SeqCst);
        // Another thread may have touched the group since the caller looked.
        if self.idle() < limits::QUIESCE_AFTER {
            return self.touch();
        }
        self.raft.log().release_memory();
    }

    pub(super) fn note_leader_quiesced(&self, is_quiesced: bool) {
        if !self.leader_quiesced.swap(is_quiesced, Ordering::Relaxed) && is_quiesced {
            self.raft.log().release_memory();
        }
    }

    /// Records whether this replica leads. Returns `true` if it has just become the leader.
    pub(super) fn note_leading(&self, is_leading: bool) -> bool {
        let has_changed = self.is_leading.swap(is_leading, Ordering::Relaxed) != is_leading;
        if has_changed {
            *self.leading.lock() = Leading::default();
            self.touch();
        }
        has_changed && is_leading
    }

    pub(super) async fn send_heartbeats(&self) {
        {
            let (mut leading, now) = (self.leading.lock(), Instant::now());
            leading.heartbeat_at = Some(now);
            leading.unanswered_since.get_or_insert(now);
        }
        self.raft.send_heartbeats().await;
    }

    /// Whether a queued election is still needed: no leader was found, and the term and whether its
    /// vote is committed are still `vote`.
    pub(super) fn begin_election(&self, vote: (u64, bool)) -> bool {
        let status = self.raft.status();
        let mut leaderless = self.leaderless.lock();
        let is_needed = std::mem::take(&mut leaderless.is_queued)
            && (status.term, status.vote_committed) == vote;
        if is_needed {
            leaderless.called(Instant::now());
        }
        is_needed
    }

    pub(super) fn idle(&self) -> Duration {
        self.age().saturating_sub(Duration::from_millis(self.active_ms.load(Ordering::SeqCst)))
    }

    /// Time since the replica was opened.
    pub fn age(&self) -> Duration {
        self.opened.elapsed()
    }
}
