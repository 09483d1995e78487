//! The leader of each Raft group, as claimed in node heartbeats. Pure: time is an argument.
//!
//! A claim of a higher term replaces one of a lower term, and a claim that its node stops sending
//! is dropped. Claims route clients and calls, where a wrong one costs a retry. Followers also use
//! them to decide when to start an election, and to bound the staleness of their reads.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use node_raft::ReplicaAddr;
use node_runtime::limits;

/// A node's claim to lead a group.
#[derive(Debug, Clone)]
struct Claim {
    leader_addr: ReplicaAddr,
    term: u64,
    commit: u64,
    quiesced: bool,
    stalled: bool,
    in_sync: Vec<u64>,
    /// Samples of (commit index, time): at that time, nothing beyond the index was acknowledged.
    known: VecDeque<(u64, Instant)>,
}

/// The frequently read, copyable fields of a [`Claim`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct ClaimSummary {
    pub(super) leader_addr: ReplicaAddr,
    pub(super) term: u64,
    pub(super) commit: u64,
    pub(super) quiesced: bool,
    pub(super) stalled: bool,
}

/// All claims, by group.
#[derive(Debug, Default)]
pub(super) struct Directory {
    claims: BTreeMap<GroupId, Claim>,
    /// Groups whose leader's node has restarted and that no node has claimed since, with the lost
    /// leader's term.
    abandoned: BTreeMap<GroupId, u64>,
    /// The active groups in each node's last update, ascending.
    active: BTreeMap<NodeUuid, Vec<GroupId>>,
    /// Groups whose claim has changed in more than its progress, until the monitor takes them.
    pub(super) changed: BTreeSet<GroupId>,
}

/// The groups that one node leads, from one heartbeat response.
pub(super) struct LeaderUpdate<'a> {
    pub(super) node: NodeUuid,
    /// When the request was sent; the response is no older than this.
    pub(super) sent_at: Instant,
    pub(super) active: &'a [pb::GroupLead],
    /// The quiesced (idle) groups; `None` if that list is unchanged.
    pub(super) quiesced: Option<&'a [pb::GroupLead]>,
}

impl Directory {
    pub(super) fn claim(&self, group: GroupId) -> Option<ClaimSummary> {
        let claim = self.claims.get(&group)?;
        let Claim { leader_addr, term, commit, quiesced, stalled, .. } = *claim;
        Some(ClaimSummary { leader_addr, term, commit, quiesced, stalled })
    }

    /// The ids of the in-sync replicas, according to the leader. Empty means all replicas.
    pub(super) fn in_sync(&self, group: GroupId) -> &[u64] {
        self.claims.get(&group).map_or(&[], |claim| &claim.in_sync)
    }

    /// The term of a group's leader that is certainly gone: its process has restarted, and a new
    /// process inherits no leadership.
    pub(super) fn abandoned(&self, group: GroupId) -> Option<u64> {
        self.abandoned.get(&group).copied()
    }

    /// Applies the first update of a restarted node, whose earlier claims become abandoned.
    pub(super) fn apply_restart(&mut self, update: &LeaderUpdate<'_>) {
        let lost = self.claims.iter().filter(|(_, claim)| claim.leader_addr.node == update.node);
        let lost: Vec<_> = lost.map(|(group, claim)| (*group, claim.term)).collect();
        self.forget(update.node);
        self.abandoned.extend(lost);
        self.apply_update(update);
    }

    pub(super) fn apply_update(&mut self, update: &LeaderUpdate<'_>) {
        let mut apply = |leads: &[pb::GroupLead], quiesced| {
            leads.iter().for_each(|lead| self.apply_lead(update, lead, quiesced));
            let mut groups = Vec::from_iter(leads.iter().map(|lead| GroupId(lead.group)));
            groups.sort_unstable();
            groups
        };
        let active = apply(update.active, false);
        let quiesced = update.quiesced.map(|leads| apply(leads, true));
        let is_its = |claim: &Claim| claim.leader_addr.node == update.node;
        // Without a new list of quiesced groups, only one that was active can be gone.
        let mut gone = self.active.remove(&update.node).unwrap_or_default();
        if let Some(quiesced) = quiesced {
            gone =
                self.claims.iter().filter(|(_, it)| is_its(it)).map(|(group, _)| *group).collect();
            gone.retain(|group| quiesced.binary_search(group).is_err());
        }
        for group in gone {
            if active.binary_search(&group).is_err() && self.claims.get(&group).is_some_and(is_its)
            {
                self.claims.remove(&group);
                self.changed.insert(group);
            }
        }
        self.active.insert(update.node, active);
    }

    fn apply_lead(&mut self, update: &LeaderUpdate<'_>, lead: &pb::GroupLead, quiesced: bool) {
        let group = GroupId(lead.group);
        if self.abandoned(group).is_some_and(|term| term <= lead.term) {
            self.abandoned.remove(&group);
        }
        let known = self.claims.get_mut(&group);
        let before = known.as_ref().map(|it| (it.term, it.quiesced, it.stalled));
        let claim = match known {
            Some(claim) if claim.term > lead.term => return,
            Some(claim) => claim,
            None => self.claims.entry(group).or_insert_with(|| Claim {
                leader_addr: ReplicaAddr { replica: ReplicaId(lead.replica), node: update.node },
                term: lead.term,
                commit: 0,
                quiesced,
                stalled: false,
                in_sync: Vec::new(),
                known: VecDeque::new(),
            }),
        };
        claim.leader_addr = ReplicaAddr { replica: ReplicaId(lead.replica), node: update.node };
        claim.term = lead.term;
        claim.commit = lead.commit;
        claim.quiesced = quiesced;
        // An older release does not say so, but its active leaders send heartbeats all the time.
        let is_old = |ms: u32| Duration::from_millis(ms.into()) > limits::QUIESCE_AFTER;
        claim.stalled = lead.stalled.unwrap_or_else(|| lead.quorum_age_ms.is_some_and(is_old));
        if before != Some((claim.term, claim.quiesced, claim.stalled)) {
            self.changed.insert(group);
        }
        claim.in_sync.clone_from(&lead.in_sync);
        if quiesced && claim.known.len() > 1 {
            claim.known = claim.known.back().copied().into_iter().collect();
        }
        if let Some(age_ms) = lead.quorum_age_ms
            && let Some(at) = update.sent_at.checked_sub(Duration::from_millis(age_ms.into()))
        {
            if claim.known.len() == limits::LAG_SAMPLES_MAX {
                claim.known.pop_front();
            }
            claim.known.push_back((lead.commit, at));
        }
    }

    /// Drops the claims of a node that is no longer watched.
    pub(super) fn forget(&mut self, node: NodeUuid) {
        let gone = self.claims.extract_if(.., |_, claim| claim.leader_addr.node == node);
        self.changed.extend(gone.map(|(group, _)| group));
        self.active.remove(&node);
    }

    /// Drops the abandoned mark of a group that no longer has a local replica.
    pub(super) fn forget_group(&mut self, group: GroupId) {
        self.abandoned.remove(&group);
    }

    /// The time since a replica that has applied everything below `applied_end` was last known to
    /// be up to date. `None` if no sample shows that it was.
    ///
    /// Samples of earlier leaders count too, because acknowledged entries stay committed.
    pub(super) fn lag(&self, group: GroupId, applied_end: u64, now: Instant) -> Option<Duration> {
        let claim = self.claims.get(&group)?;
        let had_all = claim.known.iter().rev().find(|(commit, _)| *commit < applied_end)?;
        Some(now.saturating_duration_since(had_all.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: NodeUuid = NodeUuid(uuid::Uuid::from_u128(1));
    const B: NodeUuid = NodeUuid(uuid::Uuid::from_u128(2));

    fn lead(term: u64, commit: u64) -> pb::GroupLead {
        let quorum_age_ms = Some(10);
        let in_sync = Vec::new();
        pb::GroupLead {
            group: 7,
            term,
            replica: term,
            commit,
            quorum_age_ms,
            in_sync,
            stalled: None,
        }
    }

    fn active(node: NodeUuid, sent_at: Instant, active: &[pb::GroupLead]) -> LeaderUpdate<'_> {
        LeaderUpdate { node, sent_at, active, quiesced: None }
    }

    #[tokio::test]
    async fn a_restarted_node_s_groups_are_abandoned_until_another_node_claims_them() {
        let now = Instant::now();
        let mut directory = Directory::default();
        directory.apply_update(&active(A, now, &[lead(5, 1)]));
        assert_eq!(directory.abandoned(GroupId(7)), None);
        directory.apply_restart(&active(A, now, &[]));
        assert_eq!((directory.claim(GroupId(7)), directory.abandoned(GroupId(7))), (None, Some(5)));
        directory.apply_update(&active(A, now, &[]));
        assert_eq!(directory.abandoned(GroupId(7)), Some(5));
        directory.apply_update(&active(B, now, &[lead(6, 1)]));
        assert_eq!(directory.abandoned(GroupId(7)), None);
        directory.apply_update(&active(B, now, &[]));
        assert_eq!(
            directory.abandoned(GroupId(7)),
            None,
            "it still runs, and may have handed over"
        );
    }

    #[tokio::test]
    async fn a_late_claim_of_an_older_term_leaves_a_group_abandoned() {
        let now = Instant::now();
        let mut directory = Directory::default();
        directory.apply_update(&active(A, now, &[lead(5, 1)]));
        directory.apply_restart(&active(A, now, &[]));
        directory.apply_update(&active(B, now, &[lead(4, 1)]));
        assert_eq!(directory.abandoned(GroupId(7)), Some(5));
    }

    #[tokio::test]
    async fn the_claim_of_the_higher_term_wins() {
        let now = Instant::now();
        let mut directory = Directory::default();
        directory.apply_update(&active(A, now, &[lead(5, 1)]));
        directory.apply_update(&active(B, now, &[lead(6, 1)]));
        directory.apply_update(&active(A, now, &[lead(5, 1)]));
        assert_eq!(directory.claim(GroupId(7)).map(|claim| claim.leader_addr.node), Some(B));
    }

    #[tokio::test]
    async fn a_claim_that_is_no_longer_sent_is_dropped() {
        let now = Instant::now();
        let mut directory = Directory::default();
        directory.apply_update(&active(A, now, &[lead(5, 1)]));
        directory.apply_update(&active(A, now, &[]));
        assert!(directory.claim(GroupId(7)).is_none());
    }

    #[tokio::test]
    async fn a_quiesced_group_stays_claimed_while_the_list_is_unchanged() {
        let now = Instant::now();
        let mut directory = Directory::default();
        let quiesced = [lead(5, 1)];
        directory.apply_update(&LeaderUpdate {
            node: A,
            sent_at: now,
            active: &[],
            quiesced: Some(&quiesced),
        });
        directory.apply_update(&active(A, now, &[]));
        assert!(directory.claim(GroupId(7)).is_some_and(|claim| claim.quiesced));
        directory.apply_update(&LeaderUpdate {
            node: A,
            sent_at: now,
            active: &[],
            quiesced: Some(&[]),
        });
        assert!(directory.claim(GroupId(7)).is_none());
    }

    #[tokio::test]
    async fn lag_counts_from_the_last_moment_at_which_nothing_was_missing() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut directory = Directory::default();
        directory.apply_update(&active(A, at(1_000), &[lead(5, 20)]));
        directory.apply_update(&active(A, at(1_100), &[lead(5, 30)]));
        let lag = |applied_end| directory.lag(GroupId(7), applied_end, at(1_200));
        assert_eq!(lag(31), Some(Duration::from_millis(110)));
        assert_eq!(lag(30), Some(Duration::from_millis(210)));
        assert_eq!(lag(20), None);
    }

    #[tokio::test]
    async fn lag_samples_survive_a_leader_change() {
        let start = Instant::now();
        let at = |ms| start + Duration::from_millis(ms);
        let mut directory = Directory::default();
        directory.apply_update(&active(A, at(1_000), &[lead(5, 20)]));
        let unproven = pb::GroupLead { quorum_age_ms: None, ..lead(6, 21) };
        directory.apply_update(&active(B, at(1_100), &[unproven]));
        let lag = |applied_end| directory.lag(GroupId(7), applied_end, at(1_200));
        assert_eq!(lag(21), Some(Duration::from_millis(210)));
        assert_eq!(lag(20), None);
    }

    #[tokio::test]
    async fn what_a_forgotten_node_claimed_is_forgotten() {
        let now = Instant::now();
        let mut directory = Directory::default();
        let quiesced = [pb::GroupLead { group: 8, ..lead(5, 1) }];
        let active = [lead(5, 1)];
        directory.apply_update(&LeaderUpdate {
            node: A,
            sent_at: now,
            active: &active,
            quiesced: Some(&quiesced),
        });
        directory.apply_update(&LeaderUpdate {
            node: B,
            sent_at: now,
            active: &[pb::GroupLead { group: 9, ..lead(5, 1) }],
            quiesced: None,
        });
        directory.forget(A);
        let claimed = [7, 8, 9].map(|group| directory.claim(GroupId(group)).is_some());
        assert_eq!(claimed, [false, false, true]);
    }
}
