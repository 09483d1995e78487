//! Starts elections in groups without a working leader, a limited number at a time.
//!
//! A takeover is an election that overrides the dead leader's lease, so a majority of voters must
//! first see the leader as dead: if the link between two of three nodes breaks, the third decides.
//! A leader whose node has restarted is certainly gone, and needs no such agreement.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use node_core::ids::{GroupId, NodeUuid};
use tokio::time::Instant;

use super::Liveness;
use super::activity::{GroupActivity, Leaderless};
use super::directory::ClaimSummary;
use super::monitor::Round;
use node_raft::{Campaign, GroupStatus, RaftSummary};
use node_runtime::limits;

/// Why a group has no working leader, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LeaderLoss {
    /// No other node claims to lead the group.
    NoClaim,
    /// The leader of `term` is on a node that has restarted, or that a majority sees as dead.
    Gone { term: u64 },
    /// The leader reports that no majority answers it.
    Stalled,
    /// The claim is older than this replica's `term`, or no majority agrees that its node is dead.
    InDoubt { term: u64 },
}

impl Liveness {
    pub(super) fn check_follower(
        &self,
        activity: &Arc<GroupActivity>,
        summary: RaftSummary,
        round: &mut Round,
    ) {
        let group = activity.raft().group();
        let claim = self.directory.lock().claim(group);
        let claim = claim.filter(|claim| claim.leader_addr.node != self.me);
        let live = claim.filter(|claim| round.alive.contains(&claim.leader_addr.node));
        if let Some(claim) = live.filter(|claim| !claim.stalled && claim.term >= summary.term) {
            *activity.leaderless.lock() = Leaderless::default();
            if activity.idle() < limits::ELECTION_COUNTED_FOR * 2 {
                activity.check_again();
            }
            return activity.note_leader_quiesced(claim.quiesced);
        }
        activity.check_again();
        round.leaderless += 1;
        if activity.leaderless.lock().is_queued {
            return;
        }
        let status = activity.raft().status();
        let loss = self.leader_loss(group, claim, &status);
        if let Some(how) = self.due_campaign(activity, loss, &status, round) {
            match how {
                Campaign::TakeOver => tracing::debug!(%group, "taking over"),
                Campaign::PreVote => tracing::debug!(%group, ?loss, "an election is due"),
            }
            let (activity, metrics) = (activity.clone(), self.metrics.clone());
            let vote = (status.term, status.vote_committed);
            node_runtime::env::spawn(async move {
                let is_needed = || {
                    let is_needed = activity.begin_election(vote);
                    metrics.raft.elections.inc_by(is_needed.into());
                    is_needed
                };
                activity.raft().campaign(how, is_needed).await;
            });
        }
    }

    fn leader_loss(
        &self,
        group: GroupId,
        claim: Option<ClaimSummary>,
        status: &GroupStatus,
    ) -> LeaderLoss {
        let in_doubt = LeaderLoss::InDoubt { term: status.term };
        let abandoned = self.directory.lock().abandoned(group);
        let term = match (claim, abandoned) {
            (Some(claim), _) if self.is_alive(claim.leader_addr.node) => {
                return if claim.stalled { LeaderLoss::Stalled } else { in_doubt };
            }
            (Some(claim), _) if self.majority_agrees(status, claim.leader_addr.node) => claim.term,
            (Some(_), _) => return in_doubt,
            (None, Some(term)) => term,
            (None, None) => return LeaderLoss::NoClaim,
        };
        if self.another_leads_since(term, status) { in_doubt } else { LeaderLoss::Gone { term } }
    }

    /// The election that this replica should start now, if it is its turn. All but a takeover begin
    /// with a pre-vote, which can't depose a leader that a majority still follows.
    fn due_campaign(
        &self,
        activity: &GroupActivity,
        loss: LeaderLoss,
        status: &GroupStatus,
        round: &Round,
    ) -> Option<Campaign> {
        let raft = activity.raft();
        let others = status.voters.iter().filter(|voter| **voter != raft.replica());
        let mut others = others.filter_map(|voter| status.members.get(voter)).peekable();
        let is_alone = others.peek().is_some() && !others.any(|node| round.alive.contains(node));
        if is_alone || status.voters.is_empty() {
            return None;
        }
        let spread =
            limits::ELECTION_SPREAD + limits::ELECTION_SPREAD_PER_GROUP * round.leaderless_before;
        let (how, wait) = match (loss, self.rank(raft.group(), status)) {
            (LeaderLoss::Gone { term }, Some(1)) if raft.outranks_a_successor_of(term) => {
                (Campaign::TakeOver, Duration::ZERO)
            }
            (LeaderLoss::Gone { .. }, Some(rank)) => (Campaign::TakeOver, spread * rank),
            (LeaderLoss::NoClaim | LeaderLoss::Stalled, Some(rank)) => {
                (Campaign::PreVote, limits::LEADERLESS_GRACE + spread * rank)
            }
            // A replica whose removal is not committed may be the only one that can win.
            (_, rank) => (Campaign::PreVote, round.timing.election + spread * rank.unwrap_or(2)),
        };
        activity.leaderless.lock().queue_if_due(loss, wait, Instant::now()).then_some(how)
    }

    /// Whether a live node was elected after the dead leader's `term`. Its claim has not arrived
    /// yet, and a takeover would override the lease of a healthy leader.
    fn another_leads_since(&self, term: u64, status: &GroupStatus) -> bool {
        let leader = status.leader.filter(|_| status.vote_committed && status.term > term);
        leader.is_some_and(|leader| leader.node != self.me && self.is_alive(leader.node))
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
