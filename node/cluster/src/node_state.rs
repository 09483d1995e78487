//! Acts on node states: a drained node transfers its leaderships, and a node that is being removed
//! also loses its replicas.
//!
//! The state is in the metadata, so the work continues after a restart or a leader change. Each
//! node transfers its own leaderships. The metadata leader proposes replica moves, and each moved
//! group's leader changes its membership one step at a time (`reconcile`). For operators, see
//! `docs/operating/scaling.md`.

use std::sync::Arc;

use futures::StreamExt as _;
use node_core::cluster_report::CAUGHT_UP_ENTRIES;
use node_core::ids::{NodeUuid, ReplicaId};
use node_core::metadata::{MetadataCommand, MetadataState};
use tokio::sync::watch;
use tokio::time::Instant;

use super::replica::Replica;
use super::{Reconciliation, ReplicaHost};
use node_raft::{GroupStatus, Role};
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

/// Transfers this node's leaderships whenever it is drained.
pub(super) struct Drain {
    host: Arc<ReplicaHost>,
    changes: watch::Receiver<Arc<MetadataState>>,
    is_drained: bool,
}

impl Drain {
    pub(super) fn new(host: &Arc<ReplicaHost>) -> Self {
        Self { host: host.clone(), changes: host.watch_metadata(), is_drained: false }
    }
}

impl Job for Drain {
    fn name(&self) -> &'static str {
        "drain"
    }

    async fn tick(&mut self) -> Tick {
        self.is_drained = !takes_leaderships(&self.host.metadata(), self.host.me());
        if self.is_drained {
            self.host.give_leaderships_away().await;
        }
        Ok(())
    }

    fn pause(&self) -> Pause {
        match self.is_drained {
            true => Pause::up_to(limits::DRAIN_CHECK_INTERVAL),
            false => Pause::up_to(limits::RECONCILE_INTERVAL),
        }
    }

    async fn wakeup(&mut self) {
        drop(self.changes.changed().await);
    }
}

impl ReplicaHost {
    async fn give_leaderships_away(&self) {
        let led = self.registry.all().into_iter();
        let led = led.filter(|replica| replica.raft().role() == Role::Leader);
        let metadata = self.metadata();
        let handing_over = led.filter_map(|replica| {
            let to = self.next_leader(&metadata, &replica)?;
            Some((replica, to))
        });
        futures::stream::iter(handing_over)
            .for_each_concurrent(limits::HAND_OVERS_AT_ONCE, async |(replica, to)| {
                self.hand_over_group(&replica, to).await;
            })
            .await;
    }

    /// Transfers each of this node's leaderships to another live replica, if there is one.
    pub async fn hand_over(&self, deadline: Instant) {
        let led = self.registry.all().into_iter();
        let led = led.filter(|replica| replica.raft().role() == Role::Leader);
        let metadata = self.metadata();
        let handing_over = led.filter_map(|replica| {
            let alive = |node| node != self.node_ctx.me && self.liveness.is_alive(node);
            let to = self.next_leader(&metadata, &replica);
            let to = to.or_else(|| choose(&replica.raft().status(), 0, alive))?;
            Some((replica, to))
        });
        let all = futures::stream::iter(handing_over).for_each_concurrent(
            limits::HAND_OVERS_AT_ONCE,
            async |(replica, to)| {
                self.hand_over_group(&replica, to).await;
            },
        );
        drop(tokio::time::timeout_at(deadline, all).await);
    }

    /// Transfers one group's leadership and briefly waits for the new leader, which limits how many
    /// groups are leaderless at once.
    pub(super) async fn hand_over_group(&self, replica: &Replica, to: ReplicaId) {
        let group = replica.local_replica().group;
        // Wake the group: if the transfer fails, its followers need their election timers.
        replica.activity().touch();
        let deadline = Instant::now() + limits::HAND_OVER_SEEN_MAX;
        if let Err(failure) = replica.raft().ensure_writable(deadline).await {
            tracing::debug!(%group, %failure, "leads no more, or has no majority");
            return;
        }
        if let Err(failure) = replica.raft().hand_over(to, limits::HAND_OVER_HOLD).await {
            tracing::debug!(%group, %failure, "not handed over; the next round tries again");
            return;
        }
        self.node_ctx.metrics.raft.handed_over.inc();
        while Instant::now() < deadline && replica.raft().role() == Role::Leader {
            tokio::time::sleep(limits::QUORUM_POLL).await;
        }
    }

    /// Chooses the transfer target: a live, caught-up voter on a node that is not drained. Groups
    /// with the same voters are spread over them.
    pub(super) fn next_leader(
        &self,
        metadata: &MetadataState,
        replica: &Replica,
    ) -> Option<ReplicaId> {
        let status = replica.raft().status();
        let is_eligible = |node: NodeUuid| {
            node != self.node_ctx.me
                && self.liveness.is_alive(node)
                && takes_leaderships(metadata, node)
        };
        let tie_breaker = usize::try_from(replica.local_replica().group.0).unwrap_or(0);
        choose(&status, tie_breaker, is_eligible)
    }
}

impl Reconciliation<'_> {
    /// Chooses the transfer target for a leader that is to be removed from its group.
    pub(super) fn successor_leader(
        self,
        metadata: &MetadataState,
        replica: &Replica,
    ) -> Option<ReplicaId> {
        let status = replica.raft().status();
        let record = metadata.groups().get(&replica.local_replica().group)?;
        let stays = |node: NodeUuid| {
            let stays = |placed: &node_core::metadata::Replica| placed.node == node && placed.voter;
            self.host.liveness.is_alive(node) && record.replicas.iter().any(stays)
        };
        let tie_breaker = usize::try_from(replica.local_replica().group.0).unwrap_or(0);
        // Prefer a node that is not drained, which would only transfer the leadership again.
        let is_eligible = |node| stays(node) && takes_leaderships(metadata, node);
        choose(&status, tie_breaker, is_eligible).or_else(|| choose(&status, tie_breaker, stays))
    }

    /// On the metadata leader, starts the next replica moves of node removals, and completes the
    /// removals of nodes that have no replicas left.
    pub(super) async fn drive_removals(self, known: &MetadataState) {
        if known.leaving().next().is_none() || !self.host.leads_metadata() {
            return;
        }
        let deadline = Instant::now() + limits::READ_INDEX_TIMEOUT;
        let Ok(metadata) = self.host.fresh_metadata(deadline).await else { return };
        let slots = limits::MOVES_AT_ONCE.saturating_sub(metadata.moves_under_way());
        for next in metadata.next_moves(slots, |node| self.host.liveness.is_alive(node)) {
            let group = next.placement.group;
            tracing::info!(%group, from = %next.from, to = %next.to, "moves");
            self.host.node_ctx.metrics.raft.moves_begun.inc();
            self.propose_best_effort(MetadataCommand::PlaceGroup(next.placement)).await;
        }
        for (node, _) in metadata.leaving() {
            if holds_only_metadata(&metadata, node) {
                tracing::info!(%node, "holds nothing any more, and leaves the cluster");
                self.propose_best_effort(MetadataCommand::RemoveNode { node }).await;
            }
        }
    }
}

/// Whether a node's state allows it to lead groups.
pub(super) fn takes_leaderships(metadata: &MetadataState, node: NodeUuid) -> bool {
    let record = metadata.nodes().get(&node);
    record.is_none_or(|record| record.node_state.takes_leaderships())
}

fn holds_only_metadata(metadata: &MetadataState, node: NodeUuid) -> bool {
    metadata.groups().iter().all(|(id, group)| {
        *id == node_core::ids::GroupId::METADATA
            || !group.replicas.iter().chain(&group.retiring).any(|replica| replica.node == node)
    })
}

/// Chooses a caught-up voter on an eligible node; `tie_breaker` selects among several.
pub(super) fn choose(
    status: &GroupStatus,
    tie_breaker: usize,
    is_eligible: impl Fn(NodeUuid) -> bool,
) -> Option<ReplicaId> {
    let voters: Vec<(ReplicaId, u64)> = status
        .members
        .iter()
        .filter(|(replica, node)| status.voters.contains(replica) && is_eligible(**node))
        .filter_map(|(replica, _)| Some((*replica, status.matched.get(replica).copied()??)))
        .collect();
    let needed = status.last_index.unwrap_or(0).saturating_sub(CAUGHT_UP_ENTRIES);
    let near: Vec<ReplicaId> =
        voters.into_iter().filter(|(_, has)| *has >= needed).map(|(replica, _)| replica).collect();
    near.get(tie_breaker % near.len().max(1)).copied()
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn status(matched: &[(u64, Option<u64>)], voters: &[u64]) -> GroupStatus {
        let node = |replica: u64| NodeUuid(uuid::Uuid::from_u128(replica.into()));
        GroupStatus {
            role: Role::Leader,
            term: 1,
            leader: None,
            vote_committed: true,
            last_index: Some(5_000),
            voters: voters.iter().map(|id| ReplicaId(*id)).collect::<BTreeSet<_>>(),
            members: matched.iter().map(|(id, _)| (ReplicaId(*id), node(*id))).collect(),
            joint: false,
            membership_committed: true,
            matched: matched
                .iter()
                .map(|(id, at)| (ReplicaId(*id), *at))
                .collect::<BTreeMap<_, _>>(),
        }
    }

    #[test]
    fn a_leadership_goes_to_a_fit_voter_that_has_the_log_and_groups_take_turns() {
        let all = [(1, Some(5_000)), (2, Some(4_990)), (3, Some(5_000)), (4, Some(5_000))];
        let status = status(&all, &[1, 2, 3]);
        let others = |node: NodeUuid| node.0.as_u128() != 1;
        let chosen: Vec<_> =
            (0..4).map(|tie_breaker| choose(&status, tie_breaker, others)).collect();
        assert_eq!(chosen, [2, 3, 2, 3].map(|id| Some(ReplicaId(id))));
    }

    #[test]
    fn a_lagging_or_silent_voter_is_not_chosen() {
        let status = status(&[(1, Some(5_000)), (2, Some(3_000)), (3, None)], &[1, 2, 3]);
        assert_eq!(choose(&status, 0, |node| node.0.as_u128() != 1), None);
    }
}
