//! The failover monitor: one task that checks all local replicas periodically, in place of a timer
//! for each. It sends the leaders' Raft heartbeats and quiesces idle groups; `failover` checks the
//! followers.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use node_core::ids::{GroupId, NodeUuid};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use super::activity::{GroupActivity, Leaderless, Leading};
use super::in_sync::InSync;
use super::{Liveness, LocalLeaderships};
use node_raft::{GroupStatus, RaftSummary, RaftTiming, Role};
use node_runtime::limits;

/// One check of all local replicas.
pub(super) struct Round {
    pub(super) timing: RaftTiming,
    pub(super) alive: BTreeSet<NodeUuid>,
    found_dead: BTreeSet<NodeUuid>,
    /// Groups without a leader, in the previous round and so far in this one.
    pub(super) leaderless_before: u32,
    pub(super) leaderless: u32,
    heartbeat_interval: Duration,
    /// Leaders whose heartbeats are due, and when they sent the last ones.
    heartbeats_due: Vec<(Option<Instant>, Arc<GroupActivity>)>,
    leads: LocalLeaderships,
}

impl Liveness {
    /// Checks all local replicas periodically until the node stops.
    pub(crate) async fn run_failover_monitor(self: Arc<Self>, timing: RaftTiming) {
        let interval = limits::FAILOVER_CHECK_INTERVAL.min(timing.heartbeat);
        let mut leaderless = 0;
        let mut outage: Option<(Instant, u32)> = None;
        loop {
            let paused_at = Instant::now();
            let next = paused_at + interval.min(self.time_to_next_timeout());
            let least = limits::FAILOVER_PAUSE_PER_GROUP * count(self.activities.lock().len());
            if least.as_millis() > 0 {
                tokio::time::sleep(least).await;
            }
            drop(tokio::time::timeout_at(next, self.check_now.notified()).await);
            // If this process itself was paused, every peer seems silent: skip one check so that
            // heartbeats can arrive first.
            if paused_at.elapsed() < least + limits::FAILOVER_CHECK_INTERVAL * 4 {
                self.check_timeouts();
            }
            leaderless = self.check_groups(timing, leaderless).await;
            outage = match outage {
                Some((since, groups)) if leaderless == 0 => {
                    tracing::info!(groups, took = ?since.elapsed(), "all groups have a leader");
                    None
                }
                Some((since, groups)) => Some((since, leaderless.max(groups))),
                None => (leaderless > 0).then(|| (Instant::now(), leaderless)),
            };
        }
    }

    /// Returns the number of groups without a leader.
    async fn check_groups(&self, timing: RaftTiming, leaderless_before: u32) -> u32 {
        let activities: Vec<_> = self.activities.lock().values().cloned().collect();
        let (heartbeat_interval, heartbeats_max) = self.heartbeat_pace(timing);
        let nodes: Vec<NodeUuid> = self.watched.lock().keys().copied().chain([self.me]).collect();
        let mut round = Round {
            timing,
            alive: nodes.into_iter().filter(|node| self.is_alive(*node)).collect(),
            found_dead: self.found_dead(),
            leaderless_before,
            leaderless: 0,
            heartbeat_interval,
            heartbeats_due: Vec::new(),
            leads: LocalLeaderships {
                made: Instant::now(),
                active: Vec::new(),
                quiesced_version: 0,
                quiesced: Vec::new(),
            },
        };
        self.metrics.groups_hosted.set(activities.len());
        for activity in activities {
            tokio::task::consume_budget().await;
            let summary = activity.raft().summary();
            if activity.note_leading(summary.role == Role::Leader) {
                self.metrics.raft.leader_changes.inc();
            }
            match summary.role {
                Role::Leader => self.check_leader(&activity, summary, &mut round),
                Role::Stopped => {}
                _ => self.check_follower(&activity, summary, &mut round),
            }
        }
        round.heartbeats_due.sort_by_key(|(last, _)| *last);
        for (_, activity) in round.heartbeats_due.iter().take(heartbeats_max) {
            activity.send_heartbeats().await;
        }
        self.publish(round.leads);
        round.leaderless
    }

    /// The interval of each group's Raft heartbeats, and how many groups may send them now.
    fn heartbeat_pace(&self, timing: RaftTiming) -> (Duration, usize) {
        if self.peers.all().iter().any(|link| link.pacing().is_older_release()) {
            return (timing.heartbeat, usize::MAX);
        }
        let last = self.leads.lock();
        let interval = timing.heartbeat.max(limits::HEARTBEAT_SPACING * count(last.active.len()));
        let passed = last.made.elapsed().min(timing.election);
        let groups = passed.as_micros().div_ceil(limits::HEARTBEAT_SPACING.as_micros());
        (interval, usize::try_from(groups).unwrap_or(usize::MAX))
    }

    /// Adds this node's leaderships to its directory, and to its next node heartbeats.
    fn publish(&self, leads: LocalLeaderships) {
        self.metrics.groups_led.set(leads.active.len() + leads.quiesced.len());
        self.metrics.groups_parked.set(leads.quiesced.len());
        self.metrics.peer.alive.set(self.alive_peers());
        let has_changed = self.leads.lock().quiesced != leads.quiesced;
        let update = super::directory::LeaderUpdate {
            node: self.me,
            sent_at: leads.made,
            active: &leads.active,
            quiesced: has_changed.then_some(&leads.quiesced),
        };
        self.directory.lock().apply_update(&update);
        let mut published = self.leads.lock();
        let quiesced_version = published.quiesced_version + u64::from(has_changed);
        *published = LocalLeaderships { quiesced_version, ..leads };
    }

    fn check_leader(&self, activity: &Arc<GroupActivity>, summary: RaftSummary, round: &mut Round) {
        *activity.leaderless.lock() = Leaderless::default();
        let Some(mut lead) = activity.raft().lead() else { return };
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
            let is_idle = idle >= limits::QUIESCE_AFTER;
            // A follower that has acknowledged a request since then knows the commit index.
            if !(is_idle && acknowledged < idle && is_replicated(&status, summary, is_up)) {
                let last = leading.heartbeat_at;
                let quiet = last.map_or(Duration::MAX, |at| at.elapsed());
                let unconfirmed = acknowledged.max(quorum_age(summary));
                if quiet.min(unconfirmed) >= round.heartbeat_interval {
                    round.heartbeats_due.push((last, activity.clone()));
                }
                lead.stalled =
                    Some(leading.unanswered_for(quorum_age(summary)) > round.timing.election);
                return round.leads.active.push(lead);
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
        round.leads.quiesced.push(lead);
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

fn count(groups: usize) -> u32 {
    u32::try_from(groups).unwrap_or(u32::MAX)
}
