//! Decides on a leader which replicas are in sync. Pure: time is an argument.
//!
//! A voter is in sync if it is alive, has every entry that was committed
//! [`limits::IN_SYNC_LAG_MAX`] ago, and lacks at most [`CAUGHT_UP_ENTRIES`]. Node heartbeats carry
//! the leader's list, so every node reports the same one. Commits don't depend on it.

use std::collections::BTreeMap;
use std::time::Duration;

use node_core::cluster_report::CAUGHT_UP_ENTRIES;
use node_core::ids::{NodeUuid, ReplicaId};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use node_raft::GroupStatus;
use node_runtime::limits;

/// How long a new leader keeps the previous list, since it does not know its followers' progress
/// yet.
const NEW_LEADER_GRACE: Duration = Duration::from_secs(2);

/// The progress of a group's members in one term.
#[derive(Debug)]
pub(super) struct InSync {
    pub(super) term: u64,
    members: BTreeMap<ReplicaId, Progress>,
}

#[derive(Debug, Clone, Copy)]
struct Progress {
    /// When the replica falls out of sync unless it catches up first.
    until: Instant,
    /// The commit index that the replica must reach next, and when the leader had that index.
    target: (u64, Instant),
}

impl InSync {
    /// Starts tracking on a leader that was just elected or is no longer quiesced. `previous` is
    /// the last in-sync list that any leader of the group sent; an empty list means all voters.
    pub(super) fn new(status: &GroupStatus, previous: &[u64], now: Instant) -> Self {
        let kept =
            status.voters.iter().filter(|voter| previous.is_empty() || previous.contains(&voter.0));
        let target = (status.last_index.unwrap_or(0), now);
        let progress = Progress { until: now + NEW_LEADER_GRACE, target };
        Self { term: status.term, members: kept.map(|replica| (*replica, progress)).collect() }
    }

    /// Records the members' progress, and returns the ids of those that are in sync, always
    /// including the leader. `lead` is this leader's report for the next node heartbeat.
    pub(super) fn update(
        &mut self,
        status: &GroupStatus,
        lead: &pb::GroupLead,
        is_alive: impl Fn(NodeUuid) -> bool,
        now: Instant,
    ) -> Vec<u64> {
        self.members.retain(|id, _| status.members.get(id).is_some_and(|node| is_alive(*node)));
        let needed = lead.commit.saturating_sub(CAUGHT_UP_ENTRIES);
        let mut in_sync = Vec::new();
        for (id, _) in status.members.iter().filter(|(_, node)| is_alive(**node)) {
            let current = (lead.commit, now);
            let progress =
                self.members.entry(*id).or_insert(Progress { until: now, target: current });
            let matched = status.matched.get(id).copied().flatten();
            // A replica that reaches a commit index stays in sync for the allowed lag, counted from
            // when the leader had that index. Under load it may only ever reach the older one.
            let reached =
                [current, progress.target].into_iter().find(|target| matched >= Some(target.0));
            if let Some((_, at)) = reached {
                *progress = Progress { until: at + limits::IN_SYNC_LAG_MAX, target: current };
            }
            let is_near = now < progress.until && matched.is_none_or(|index| index >= needed);
            if id.0 == lead.replica || is_near && status.voters.contains(id) {
                in_sync.push(id.0);
            }
        }
        in_sync
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use node_raft::Role;

    /// Replica 1 leads and has committed its whole log, 2 and 3 vote, and 4 is a learner.
    fn status(commit: u64, third: Option<u64>) -> GroupStatus {
        let matched = [Some(commit), Some(commit), third, Some(commit)];
        let node = |id: u64| NodeUuid(uuid::Uuid::from_u128(id.into()));
        GroupStatus {
            role: Role::Leader,
            term: 1,
            leader: None,
            vote_committed: true,
            last_index: Some(commit),
            voters: (1..=3).map(ReplicaId).collect(),
            members: (1..=4).map(|id| (ReplicaId(id), node(id))).collect(),
            joint: false,
            membership_committed: true,
            matched: (1..).map(ReplicaId).zip(matched).collect(),
        }
    }

    /// Whether replica 3 is in sync after each step: the second, the commit index, the index that
    /// it has, and whether it is alive.
    fn third(previous: &[u64], steps: &[(u64, u64, Option<u64>, bool)]) -> Vec<bool> {
        let start = Instant::now();
        let mut tracker = InSync::new(&status(steps[0].1, None), previous, start);
        let step = |&(second, commit, matched, is_alive): &(u64, u64, Option<u64>, bool)| {
            let lead = pb::GroupLead { replica: 1, commit, ..pb::GroupLead::default() };
            let alive = |node: NodeUuid| is_alive || node.0.as_u128() != 3;
            let now = start + Duration::from_secs(second);
            let in_sync = tracker.update(&status(commit, matched), &lead, alive, now);
            assert!(in_sync == [1, 2] || in_sync == [1, 2, 3], "{in_sync:?}");
            in_sync.contains(&3)
        };
        steps.iter().map(step).collect()
    }

    #[tokio::test]
    async fn a_replica_that_is_always_a_little_behind_stays_in_sync() {
        let steps = Vec::from_iter((1..60).map(|at| (at, at * 10, Some(at * 10 - 5), true)));
        assert!(third(&[], &steps).into_iter().all(|is_in_sync| is_in_sync));
    }

    #[tokio::test]
    async fn a_live_replica_that_stalls_is_out_of_sync_until_it_catches_up() {
        let stalls = [(0, 5, 5), (1, 6, 5), (9, 7, 5), (12, 8, 5), (30, 9, 6), (31, 9, 9)];
        let steps = stalls.map(|(second, commit, has)| (second, commit, Some(has), true));
        assert_eq!(third(&[], &steps), [true, true, true, false, false, true]);
        let flood = [(0, 5, Some(5), true), (1, 5_000, Some(5), true)];
        assert_eq!(third(&[], &flood), [true, false]);
    }

    #[tokio::test]
    async fn a_replica_that_comes_back_is_out_of_sync_until_it_has_what_it_missed() {
        let steps = [(0, 5, 5, true), (1, 6, 5, false), (2, 7, 5, true), (3, 8, 7, true)];
        let steps = steps.map(|(second, commit, has, alive)| (second, commit, Some(has), alive));
        assert_eq!(third(&[], &steps), [true, false, false, true]);
    }

    #[tokio::test]
    async fn a_new_leader_keeps_the_previous_list_for_a_moment() {
        let silent = [(0, 5, None, true), (3, 5, None, true)];
        assert_eq!(third(&[1, 2, 3], &silent), [true, false]);
        assert_eq!(third(&[1, 2], &silent), [false, false]);
    }
}
