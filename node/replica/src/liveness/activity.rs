//! The timers of one local replica. A quiesced (idle) group runs none: its followers rely on the
//! node heartbeats of the leader's node instead.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use super::in_sync::InSync;
use node_raft::RaftGroup;
use node_runtime::limits;

/// Tracks whether a local replica's group is active or quiesced, and switches its Raft timers.
pub struct GroupActivity {
    raft: Arc<RaftGroup>,
    opened: Instant,
    /// This replica leads the group and has quiesced it.
    quiesced: AtomicBool,
    timers: AtomicBool,
    leading: AtomicBool,
    /// Milliseconds from `opened` to the last activity.
    active_ms: AtomicU64,
    /// The version of this node's list of quiesced groups; incremented on every change.
    quiesced_version: Arc<AtomicU64>,
    leaderless: Mutex<Leaderless>,
    /// Maintained by `failover` while this replica leads and is not quiesced.
    pub(super) in_sync: Mutex<Option<InSync>>,
}

/// Election state while a group has no live leader.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Leaderless {
    pub(super) since: Option<Instant>,
    /// The earliest time for the next election.
    pub(super) again_at: Option<Instant>,
    /// Elections started so far.
    calls: u32,
    /// The term of the dead leader that this replica last tried to replace.
    pub(super) took_over_from: Option<u64>,
}

impl Leaderless {
    /// Records that an election starts, and schedules the next. The delay doubles, for slow disks
    /// and links, and has random jitter, because replicas in lockstep would split every vote.
    pub(super) fn called(&mut self, now: Instant) {
        let wait_ms = limits::ELECTION_RETRY_MS << self.calls.min(limits::ELECTION_DOUBLINGS);
        let jitter_ms = node_runtime::env::random_u64() % wait_ms;
        self.again_at = Some(now + Duration::from_millis(wait_ms + jitter_ms));
        self.calls = self.calls.saturating_add(1);
    }
}

impl GroupActivity {
    pub(super) fn new(raft: Arc<RaftGroup>, quiesced_version: Arc<AtomicU64>) -> Self {
        Self {
            raft,
            opened: Instant::now(),
            quiesced: AtomicBool::new(false),
            timers: AtomicBool::new(false),
            leading: AtomicBool::new(false),
            active_ms: AtomicU64::new(0),
            quiesced_version,
            leaderless: Mutex::default(),
            in_sync: Mutex::default(),
        }
    }

    pub(super) fn raft(&self) -> &Arc<RaftGroup> {
        &self.raft
    }

    /// Records activity, and wakes the group if it is quiesced.
    pub(crate) fn touch(&self) {
        self.active_ms.store(self.age_ms(), Ordering::Relaxed);
        if self.quiesced.swap(false, Ordering::AcqRel) {
            self.quiesced_version.fetch_add(1, Ordering::AcqRel);
            self.set_timers(true);
        }
    }

    pub fn is_quiesced(&self) -> bool {
        self.quiesced.load(Ordering::Acquire)
    }

    /// Stops the group's timers. This replica must be the leader, with all followers caught up.
    pub(super) fn quiesce(&self) {
        self.set_timers(false);
        *self.in_sync.lock() = None;
        self.quiesced.store(true, Ordering::Release);
        self.quiesced_version.fetch_add(1, Ordering::AcqRel);
    }

    /// Clears the flag after this replica has lost leadership: only a leader quiesces a group.
    pub(super) fn clear_quiesced(&self) {
        if self.quiesced.swap(false, Ordering::AcqRel) {
            self.quiesced_version.fetch_add(1, Ordering::AcqRel);
        }
    }

    pub(super) fn set_timers(&self, on: bool) {
        if self.timers.swap(on, Ordering::AcqRel) != on {
            self.raft.set_timers(on);
        }
    }

    /// Records whether this replica leads. Returns `true` if it has just become the leader.
    pub(super) fn note_leading(&self, leading: bool) -> bool {
        !self.leading.swap(leading, Ordering::Relaxed) && leading
    }

    pub(super) fn idle_ms(&self) -> u64 {
        self.age_ms().saturating_sub(self.active_ms.load(Ordering::Relaxed))
    }

    pub(super) fn leaderless(&self) -> Leaderless {
        *self.leaderless.lock()
    }

    pub(super) fn set_leaderless(&self, leaderless: Leaderless) {
        *self.leaderless.lock() = leaderless;
    }

    /// Time since the replica was opened.
    pub(crate) fn age(&self) -> Duration {
        self.opened.elapsed()
    }

    fn age_ms(&self) -> u64 {
        u64::try_from(self.opened.elapsed().as_millis()).unwrap_or(u64::MAX)
    }
}
