//! The failover monitor: periodically checks every local replica, quiesces idle groups, and starts
//! elections in groups without a live leader.
//!
//! A takeover is an election that overrides the dead leader's lease, so a majority of voters must
//! first see the leader as dead: if the link between two of three nodes breaks, the third decides.
//! A leader whose node has restarted is certainly gone, and needs no such agreement.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use node_core::ids::{GroupId, NodeUuid};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::activity::{GroupActivity, Leaderless};
use super::directory::ClaimSummary;
use super::in_sync::InSync;
use super::{Liveness, LocalLeaderships};
use node_raft::{GroupStatus, RaftSummary, Role};
use node_runtime::limits;

/// Why a group has no live leader, as far as this node knows.
#[derive(Debug, Clone, Copy)]
enum LeaderLoss {
    /// No other node claims to lead the group.
    NoClaim,
    /// The node that claims to lead is unreachable.
    Unreachable(ClaimSummary),
    /// The node that led in `term` has restarted since.
    Restarted { term: u64 },
}

impl Liveness {
    /// Checks all local replicas periodically until the node stops.
    pub(crate) async fn run_failover_monitor(self: Arc<Self>) {
        let mut last_check = Instant::now();
        loop {
            let pause = limits::FAILOVER_CHECK_INTERVAL.min(self.time_to_next_timeout());
            drop(tokio::time::timeout(pause, self.check_now.notified()).await);
            // If this process itself was paused, every peer seems silent: skip one check so that
            // heartbeats can arrive first.
            if last_check.elapsed() < limits::FAILOVER_CHECK_INTERVAL * 4 {
                self.check_timeouts();
            }
            last_check = Instant::now();
            self.check_groups().await;
        }
    }

    async fn check_groups(&self) {
        let activities: Vec<_> = self.activities.lock().values().cloned().collect();
        let quiesced_version = self.quiesced_version.load(Ordering::Acquire);
        let mut leads = LocalLeaderships {
            made: Instant::now(),
            active: Vec::new(),
            quiesced_version,
            quiesced: Vec::new(),
        };
        for activity in &activities {
            let summary = activity.raft().summary();
            if activity.note_leading(summary.role == Role::Leader) {
                self.metrics.raft.leader_changes.inc();
            }
            match summary.role {
                Role::Leader => self.check_leader(activity, summary, &mut leads),
                Role::Follower | Role::Candidate => self.check_follower(activity, summary).await,
                Role::Learner | Role::Stopped => activity.clear_quiesced(),
            }
        }
        self.metrics.groups_hosted.set(activities.len());
        self.metrics.groups_led.set(leads.active.len() + leads.quiesced.len());
        self.metrics.groups_parked.set(leads.quiesced.len());
        self.metrics.peer.alive.set(self.alive_peers());
        self.claim_local_leaderships(&leads);
        *self.leads.lock() = leads;
    }

    /// Adds this node's own leaderships to its directory.
    fn claim_local_leaderships(&self, leads: &LocalLeaderships) {
        let update = super::directory::LeaderUpdate {
            node: self.me,
            sent_at: leads.made,
            active: &leads.active,
            quiesced: Some(&leads.quiesced),
        };
        self.directory.lock().apply_update(&update);
    }

    fn check_leader(
        &self,
        activity: &GroupActivity,
        summary: RaftSummary,
        leads: &mut LocalLeaderships,
    ) {
        activity.set_leaderless(Leaderless::default());
        let Some(mut lead) = activity.raft().lead() else { return };
        if !activity.is_quiesced() {
            activity.set_timers(true);
            if activity.idle_ms() >= limits::QUIESCE_AFTER_MS && self.may_quiesce(activity, summary)
            {
                activity.quiesce();
            }
        }
        if activity.is_quiesced() {
            // A quiesced leader sends no Raft heartbeats, so it has no recent quorum to report.
            if !summary.sole_voter {
                lead.quorum_age_ms = None;
            }
            leads.quiesced.push(lead);
        } else {
            lead.in_sync = self.in_sync(activity, &lead);
            leads.active.push(lead);
        }
    }

    fn in_sync(&self, activity: &GroupActivity, lead: &pb::GroupLead) -> Vec<u64> {
        let status = activity.raft().status();
        let now = Instant::now();
        let mut tracker = activity.in_sync.lock();
        tracker.take_if(|tracker| tracker.term != status.term);
        let tracker = tracker.get_or_insert_with(|| {
            InSync::new(&status, self.directory.lock().in_sync(GroupId(lead.group)), now)
        });
        tracker.update(&status, lead, |node| !self.was_found_dead(node), now)
    }

    fn may_quiesce(&self, activity: &GroupActivity, summary: RaftSummary) -> bool {
        if summary.committed_index != summary.last_index {
            return false;
        }
        let status = activity.raft().status();
        status.membership_committed
            && !status.joint
            && status.all_caught_up()
            && status.members.values().all(|node| self.is_alive(*node))
    }

    async fn check_follower(&self, activity: &GroupActivity, summary: RaftSummary) {
        activity.clear_quiesced();
        let group = activity.raft().group();
        let (claim, abandoned) = {
            let directory = self.directory.lock();
            (directory.claim(group), directory.abandoned(group))
        };
        match claim {
            Some(claim)
                if claim.leader_addr.node != self.me && self.is_alive(claim.leader_addr.node) =>
            {
                activity.set_leaderless(Leaderless::default());
                activity.set_timers(!may_stop_timers(claim, summary));
            }
            Some(claim) if claim.leader_addr.node != self.me => {
                self.handle_leader_loss(activity, LeaderLoss::Unreachable(claim)).await;
            }
            Some(_) | None => {
                let process = abandoned.map(|term| LeaderLoss::Restarted { term });
                self.handle_leader_loss(activity, process.unwrap_or(LeaderLoss::NoClaim)).await;
            }
        }
    }

    /// Starts an election, when it is this replica's turn, in a group without a live leader.
    async fn handle_leader_loss(&self, activity: &GroupActivity, loss: LeaderLoss) {
        let now = Instant::now();
        let mut leaderless = activity.leaderless();
        let since = *leaderless.since.get_or_insert(now);
        let status = activity.raft().status();
        let lost = match loss {
            LeaderLoss::Unreachable(ClaimSummary { term, .. }) | LeaderLoss::Restarted { term } => {
                Some(term)
            }
            LeaderLoss::NoClaim => None,
        };
        if lost.is_some_and(|term| self.another_leads_since(term, &status)) {
            activity.set_leaderless(Leaderless::default());
            activity.set_timers(true);
            return;
        }
        let group = activity.raft().group();
        let Some(rank) = self.rank(group, &status) else {
            activity.set_leaderless(leaderless);
            return;
        };
        let spread = limits::ELECTION_SPREAD * rank;
        let is_gone = match loss {
            LeaderLoss::Unreachable(claim) => self.majority_agrees(&status, claim.leader_addr.node),
            LeaderLoss::Restarted { .. } => true,
            LeaderLoss::NoClaim => false,
        };
        match (lost, is_gone) {
            (Some(term), true) => {
                let called = leaderless.took_over_from == Some(term)
                    && leaderless.again_at.is_some_and(|again| now < again);
                let is_next = rank == 1 && activity.raft().outranks_a_successor_of(term);
                if (now >= since + spread || is_next) && !called {
                    leaderless.took_over_from = Some(term);
                    leaderless.called(now);
                    activity.set_timers(true);
                    tracing::info!(%group, rank, "taking over");
                    self.metrics.raft.elections.inc();
                    // Spawn it, because it may wait for this replica's log to be flushed.
                    let raft = activity.raft().clone();
                    node_runtime::env::spawn(async move { raft.take_over().await });
                }
            }
            // The leader is unreachable from here, but no majority agrees: wait.
            (Some(_), false) => self.fall_back_to_timers(activity, now, since),
            (None, _) => {
                let due = now >= since + limits::LEADERLESS_GRACE + spread;
                let called = leaderless.again_at.is_some_and(|again| now < again);
                if due && !called {
                    leaderless.called(now);
                    activity.set_timers(true);
                    self.metrics.raft.elections.inc();
                    activity.raft().elect().await;
                }
            }
        }
        activity.set_leaderless(leaderless);
    }

    /// Whether a live node was elected after the dead leader's `term`. Its claim has not arrived
    /// yet, and a takeover would override the lease of a healthy leader.
    fn another_leads_since(&self, term: u64, status: &GroupStatus) -> bool {
        let leader = status.leader.filter(|_| status.vote_committed && status.term > term);
        leader.is_some_and(|leader| leader.node != self.me && self.is_alive(leader.node))
    }

    /// After 2 s, falls back to Raft's own election timers. Pre-vote keeps that from deposing a
    /// leader that a majority still follows.
    fn fall_back_to_timers(&self, activity: &GroupActivity, now: Instant, since: Instant) {
        if now >= since + Duration::from_secs(2) {
            activity.set_timers(true);
        }
    }

    /// This replica's position in the election order of the live voters; `None` if it is no voter.
    /// The order starts at a different node for each group, which spreads a dead node's leaderships
    /// over the survivors.
    fn rank(&self, group: GroupId, status: &GroupStatus) -> Option<u32> {
        let voters: BTreeMap<_, _> = status
            .members
            .iter()
            .filter(|(replica, node)| status.voters.contains(replica) && self.is_alive(**node))
            .collect();
        // Drained nodes come last: they lead only if no other voter is left.
        let drained = self.drained.lock();
        let (drained_voters, active_voters): (Vec<&NodeUuid>, Vec<&NodeUuid>) =
            voters.into_values().partition(|node| drained.contains(*node));
        if let Some(mine) = drained_voters.iter().position(|node| **node == self.me) {
            return u32::try_from(active_voters.len() + mine).ok();
        }
        let mine = active_voters.iter().position(|node| **node == self.me)?;
        let count = active_voters.len();
        let first = usize::try_from(group.0).unwrap_or(0) % count;
        u32::try_from((mine + count - first) % count).ok()
    }

    fn majority_agrees(&self, status: &GroupStatus, dead: NodeUuid) -> bool {
        let watched = self.watched.lock();
        let voters = status.voters.iter().filter_map(|voter| status.members.get(voter));
        let agree = voters.filter(|node| {
            **node == self.me
                || (**node != dead
                    && watched
                        .get(node)
                        .is_some_and(|peer| !peer.was_dead && peer.unreachable.contains(&dead)))
        });
        agree.count() * 2 > status.voters.len()
    }
}

/// Whether a follower of a live leader needs no timers: the group is quiesced, and the follower has
/// all committed entries.
fn may_stop_timers(claim: ClaimSummary, summary: RaftSummary) -> bool {
    claim.quiesced
        && claim.term == summary.term
        && summary.last_index.is_some_and(|last| last >= claim.commit)
}
