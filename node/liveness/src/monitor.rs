//! The failover monitor: one task that checks the local replicas, in place of a timer for each. It
//! sends the leaders' Raft heartbeats and quiesces idle groups; `failover` checks the followers.
//!
//! A check visits active leaders, leaderless groups, groups whose claim has changed, and a few
//! others in turn. Only when a node dies or returns does it visit them all.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use node_core::ids::{GroupId, NodeUuid};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::Liveness;
use super::activity::{GroupActivity, Leaderless, Leading};
use super::directory::LeaderUpdate;
use super::in_sync::InSync;
use node_raft::{GroupStatus, RaftSummary, RaftTiming, Role};
use node_runtime::limits;

/// One check.
pub(super) struct Round {
    pub(super) timing: RaftTiming,
    pub(super) alive: BTreeSet<NodeUuid>,
    found_dead: BTreeSet<NodeUuid>,
    returned: BTreeSet<NodeUuid>,
    /// Groups without a leader, in the previous round and so far in this one.
    pub(super) leaderless_before: u32,
    pub(super) leaderless: u32,
    heartbeat_interval: Duration,
    /// Leaders whose heartbeats are due, and when they sent the last ones.
    heartbeats_due: Vec<(Option<Instant>, Arc<GroupActivity>)>,
    active: Vec<pb::GroupLead>,
}

/// What a check leaves for the next.
#[derive(Default)]
struct LastRound {
    alive: BTreeSet<NodeUuid>,
    leaderless: u32,
    visited: usize,
    /// The first group of the next turn through the settled ones.
    next_settled: u32,
}

impl Liveness {
    /// Checks the local replicas periodically until the node stops.
    pub async fn run_failover_monitor(self: Arc<Self>, timing: RaftTiming) {
        let interval = limits::FAILOVER_CHECK_INTERVAL.min(timing.heartbeat);
        let mut last = LastRound::default();
        let mut outage: Option<(Instant, u32)> = None;
        loop {
            let paused_at = Instant::now();
            let calm_groups = if last.leaderless == 0 { last.visited } else { 0 };
            let calm = limits::for_groups(limits::CALM_CHECK_INTERVAL_PER_GROUP, calm_groups);
            let calm = calm.min(limits::CALM_CHECK_INTERVAL_MAX).min(timing.election / 4);
            let next = paused_at + interval.max(calm).min(self.time_to_next_timeout());
            let least = limits::for_groups(limits::FAILOVER_PAUSE_PER_GROUP, last.visited);
            tokio::time::sleep(least).await;
            drop(tokio::time::timeout_at(next, self.check_now.notified()).await);
            // If this process itself was paused, every peer seems silent: skip one check so that
            // heartbeats can arrive first.
            if paused_at.elapsed() < least + limits::FAILOVER_CHECK_INTERVAL * 4 {
                self.check_timeouts();
            }
            self.check_groups(timing, &mut last).await;
            outage = match outage {
                Some((since, groups)) if last.leaderless == 0 => {
                    tracing::info!(groups, took = ?since.elapsed(), "all groups have a leader");
                    None
                }
                Some((since, groups)) => Some((since, last.leaderless.max(groups))),
                None => (last.leaderless > 0).then(|| (Instant::now(), last.leaderless)),
            };
        }
    }

    async fn check_groups(&self, timing: RaftTiming, last: &mut LastRound) {
        let began = Instant::now();
        let (heartbeat_interval, heartbeats_max) = self.heartbeat_pace(timing);
        // BEFORE the dead nodes are read, so that one that returns meanwhile is in the next round.
        let returned = std::mem::take(&mut *self.returned.lock());
        let nodes: Vec<NodeUuid> = self.watched.lock().keys().copied().chain([self.me]).collect();
        let mut round = Round {
            timing,
            alive: nodes.into_iter().filter(|node| self.is_alive(*node)).collect(),
            found_dead: self.found_dead(),
            returned,
            leaderless_before: last.leaderless,
            leaderless: 0,
            heartbeat_interval,
            heartbeats_due: Vec::new(),
            active: Vec::new(),
        };
        let mut quiesced = Vec::new();
        for group in self.groups_to_check(&round, last) {
            tokio::task::consume_budget().await;
            quiesced.push((group, self.check_group(group, &mut round)));
        }
        round.heartbeats_due.sort_by_key(|(last, _)| *last);
        for (_, activity) in round.heartbeats_due.iter().take(heartbeats_max) {
            activity.send_heartbeats().await;
        }
        (last.alive, last.leaderless, last.visited) =
            (round.alive, round.leaderless, quiesced.len());
        self.publish(began, round.active, quiesced);
    }

    /// Ascending, so that the metadata and the coordinators come first.
    fn groups_to_check(&self, round: &Round, last: &mut LastRound) -> Vec<GroupId> {
        let mut groups = std::mem::take(&mut *self.unsettled.lock());
        groups.extend(std::mem::take(&mut self.directory.lock().changed));
        let all = self.activities.lock();
        self.metrics.groups_hosted.set(all.len());
        if round.alive == last.alive && round.returned.is_empty() {
            let mut turn = all.range(GroupId(last.next_settled)..).map(|(group, _)| *group);
            groups.extend(turn.by_ref().take(limits::SETTLED_GROUPS_CHECKED));
            last.next_settled = turn.next().map_or(0, |group| group.0);
        } else {
            groups.extend(all.keys());
        }
        groups.sort_unstable();
        groups.dedup();
        groups
    }

    /// Returns the group's claim if this node leads it and it is quiesced.
    fn check_group(&self, group: GroupId, round: &mut Round) -> Option<pb::GroupLead> {
        let activity = self.activities.lock().get(&group)?.clone();
        activity.begin_check();
        #[cfg(quipu_zoo)]
        activity.raft().planted_timers(!round.found_dead.is_empty());
        let summary = activity.raft().summary();
        if activity.note_leading(summary.role == Role::Leader) {
            self.metrics.raft.leader_changes.inc();
        }
        match summary.role {
            Role::Leader => return self.check_leader(&activity, summary, round),
            Role::Stopped => {}
            _ => self.check_follower(&activity, summary, round),
        }
        None
    }

    /// The interval of each group's Raft heartbeats, and how many groups may send them now.
    fn heartbeat_pace(&self, timing: RaftTiming) -> (Duration, usize) {
        if self.peers.all().iter().any(|link| link.pacing().is_older_release()) {
            return (timing.heartbeat, usize::MAX);
        }
        let last = self.leads.lock();
        let stretched = limits::for_groups(limits::HEARTBEAT_INTERVAL_PER_GROUP, last.active.len());
        let interval = timing.heartbeat.max(stretched.min(limits::QUIESCE_AFTER));
        let passed = last.made.elapsed().min(timing.election);
        let groups = passed.as_micros().div_ceil(limits::HEARTBEAT_SPACING.as_micros());
        (interval, usize::try_from(groups).unwrap_or(usize::MAX))
    }

    /// Adds this node's leaderships to its directory, and to its next node heartbeats.
    fn publish(
        &self,
        made: Instant,
        active: Vec<pb::GroupLead>,
        checked: Vec<(GroupId, Option<pb::GroupLead>)>,
    ) {
        self.metrics.peer.alive.set(self.alive_peers());
        let mut leads = self.leads.lock();
        let mut has_changed = false;
        for (group, quiesced) in checked {
            has_changed |= leads.quiesced.get(&group) != quiesced.as_ref();
            match quiesced {
                Some(lead) => leads.quiesced.insert(group, lead),
                None => leads.quiesced.remove(&group),
            };
        }
        let quiesced = has_changed.then(|| Vec::from_iter(leads.quiesced.values().cloned()));
        let quiesced = quiesced.as_deref();
        let update = LeaderUpdate { node: self.me, sent_at: made, active: &active, quiesced };
        self.directory.lock().apply_update(&update);
        self.metrics.groups_led.set(active.len() + leads.quiesced.len());
        self.metrics.groups_active.set(active.len());
        self.metrics.groups_parked.set(leads.quiesced.len());
        leads.quiesced_version += u64::from(has_changed);
        (leads.made, leads.active) = (made, active);
    }

    fn check_leader(
        &self,
        activity: &Arc<GroupActivity>,
        summary: RaftSummary,
        round: &mut Round,
    ) -> Option<pb::GroupLead> {
        *activity.leaderless.lock() = Leaderless::default();
        let has_returned = |node| round.returned.contains(&node);
        if !round.returned.is_empty()
            && activity.raft().status().members.into_values().any(has_returned)
        {
            activity.raft().forget_readers();
            activity.touch();
        }
        let mut lead = activity.raft().lead()?;
        let mut leading = activity.leading.lock();
        if leading.position.replace((lead.term, lead.commit)) != Some((lead.term, lead.commit)) {
            activity.touch();
        }
        if !activity.is_quiesced() {
            let status = activity.raft().status();
            lead.in_sync = self.in_sync(&mut leading, &status, &lead, round);
            let is_up = |node| !round.found_dead.contains(&node);
            let acknowledged = activity.raft().acknowledged_within(is_up);
            let idle = activity.idle();
            let transferring_for = activity.raft().transferring_for(lead.term);
            let is_idle = idle >= limits::QUIESCE_AFTER && transferring_for.is_none();
            let is_replicated = is_replicated(&status, summary, is_up);
            let unanswered_for = leading.unanswered_for(quorum_age(summary));
            let needs_heartbeats =
                !is_replicated || !unanswered_for.is_zero() || activity.raft().has_readers(is_up);
            // A follower that has acknowledged a request since then knows the commit index.
            if !(is_idle && is_replicated && (acknowledged < idle || !needs_heartbeats)) {
                let last = leading.heartbeat_at;
                let quiet = last.map_or(Duration::MAX, |at| at.elapsed());
                let unconfirmed = acknowledged.max(quorum_age(summary));
                if needs_heartbeats && quiet.min(unconfirmed) >= round.heartbeat_interval {
                    round.heartbeats_due.push((last, activity.clone()));
                }
                let stuck_for = unanswered_for.max(transferring_for.unwrap_or_default());
                lead.stalled = Some(stuck_for > round.timing.election);
                round.active.push(lead);
                activity.check_again();
                return None;
            }
            if lead.in_sync.len() == status.voters.len() {
                lead.in_sync = Vec::new();
            }
            *leading = Leading::quiesced(&lead);
            activity.quiesce();
        }
        // A quiesced leader sends no Raft heartbeats, so it has no recent quorum to report.
        if !summary.sole_voter {
            lead.quorum_age_ms = None;
        }
        lead.in_sync.clone_from(&leading.quiesced_in_sync);
        Some(lead)
    }

    fn in_sync(
        &self,
        leading: &mut Leading,
        status: &GroupStatus,
        lead: &pb::GroupLead,
        round: &Round,
    ) -> Vec<u64> {
        let now = Instant::now();
        leading.in_sync.take_if(|tracker| tracker.term != status.term);
        let tracker = leading.in_sync.get_or_insert_with(|| {
            InSync::new(status, self.directory.lock().in_sync(GroupId(lead.group)), now)
        });
        tracker.update(status, lead, |node| !round.found_dead.contains(&node), now)
    }
}

/// Whether the leader's whole log is committed, and on every node that is up. A node that comes
/// back wakes its groups.
fn is_replicated(
    status: &GroupStatus,
    summary: RaftSummary,
    is_up: impl Fn(NodeUuid) -> bool,
) -> bool {
    let has_all = |id| status.matched.get(id).copied().flatten() == status.last_index;
    summary.committed_index == summary.last_index
        && status.membership_committed
        && !status.joint
        && status.members.iter().all(|(id, node)| has_all(id) || !is_up(*node))
}

fn quorum_age(summary: RaftSummary) -> Duration {
    if summary.sole_voter { Duration::ZERO } else { summary.quorum_age.unwrap_or(Duration::MAX) }
}
