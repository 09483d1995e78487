//! The reconciler: makes the local replicas, and the Raft membership of the groups that this node
//! leads, match the metadata.
//!
//! Each node repeatedly takes one step: it opens newly assigned replicas and deletes unassigned
//! ones, and as a leader it adds, promotes and removes members. Every round starts from the current
//! state, so a node that fails midway needs no special handling.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use node_core::cluster_report::CAUGHT_UP_ENTRIES;
use node_core::features::FeatureLevel;
use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use node_core::metadata::{
    Bootstrap, GroupKind, GroupRecord, MetadataCommand, MetadataState, MoreAddresses,
};
use node_core::metadata::{RegisterNode, Replica as Placed};
use node_core::zoo::{self, Bug};
use tokio::sync::watch;
use tokio::time::Instant;

use super::ReplicaHost;
use super::local_replica::{LocalReplica, ReplicaKind};
use super::metadata::node_spec;
use super::replica::Replica;
use node_raft::{GroupStatus, ReplicaNode, Role};
use node_runtime::config::ListenerConfig;
use node_runtime::jobs::{Job, Pause, Tick};
use node_runtime::limits;

/// The linearizable metadata of one round: `None` if not fetched yet, `Some(None)` if that failed.
type Fresh = Option<Option<Arc<MetadataState>>>;

/// Reconciles on every metadata change, and periodically.
pub(super) struct Reconciler {
    host: Arc<ReplicaHost>,
    changes: watch::Receiver<Arc<MetadataState>>,
    /// The last round has left a replica move unfinished.
    is_moving: bool,
}

impl Reconciler {
    pub(super) fn new(host: &Arc<ReplicaHost>) -> Self {
        Self { host: host.clone(), changes: host.watch_metadata(), is_moving: false }
    }
}

impl Job for Reconciler {
    fn name(&self) -> &'static str {
        "reconcile"
    }

    async fn tick(&mut self) -> Tick {
        self.is_moving = self.host.reconciliation().reconcile().await;
        Ok(())
    }

    fn pause(&self) -> Pause {
        let registry = &self.host.registry;
        let idle =
            registry.scan_pause(limits::SCAN_PAUSE_PER_GROUP).max(limits::RECONCILE_INTERVAL);
        Pause {
            min: registry.scan_pause(limits::URGENT_SCAN_PAUSE_PER_GROUP),
            max: if self.is_moving { limits::RECONCILE_MOVING } else { idle },
        }
    }

    async fn wakeup(&mut self) {
        tokio::select! {
            biased;
            _ = self.changes.changed() => {}
            () = self.host.reconcile_now.notified() => {}
        }
    }
}

/// The steps of the reconciler.
#[derive(Clone, Copy)]
pub struct Reconciliation<'a> {
    pub(crate) host: &'a Arc<ReplicaHost>,
}

impl Reconciliation<'_> {
    /// Runs one round. Returns whether another should follow soon, as during a replica move.
    async fn reconcile(self) -> bool {
        let metadata = self.host.metadata();
        self.sync_peers(&metadata).await;
        self.host.opening().reopen_stopped_replicas().await;
        self.initialize_groups().await;
        if metadata.cluster_id().is_none() {
            self.bootstrap_if_leading().await;
            return false;
        }
        self.register_if_changed(&metadata).await;
        // Fetched at most once a round, and only if something needs to change.
        let mut fresh = None;
        let mut moving = !self.open_assigned_replicas(&metadata, &mut fresh).await;
        self.delete_unassigned_replicas(&metadata).await;
        self.drive_removals(&metadata).await;
        for replica in self.host.registry.all() {
            tokio::task::consume_budget().await;
            let group = replica.local_replica().group;
            if metadata.groups().contains_key(&group) && replica.raft().role() == Role::Leader {
                self.reconcile_members(&metadata, &mut fresh, &replica).await;
                moving |= !metadata.groups()[&group].retiring.is_empty();
            }
            if let Some(partition) = replica.partition() {
                self.host.refresh_config(partition);
            }
        }
        moving
    }

    /// Updates the peers' addresses, and watches exactly the current members.
    async fn sync_peers(self, metadata: &MetadataState) {
        let own = self.host.registry.local_replica(GroupId::METADATA);
        self.host.liveness.set_metadata_replica(own.map(|local_replica| local_replica.replica));
        let mut known: BTreeMap<NodeUuid, String> = BTreeMap::new();
        self.host.registry.each_local_replica(|local_replica| {
            for (_, node) in &local_replica.founders {
                known.entry(NodeUuid(node.uuid)).or_default().clone_from(&node.address);
            }
        });
        for replica in self.host.registry.all() {
            tokio::task::consume_budget().await;
            for node in replica.raft().member_nodes() {
                known.insert(NodeUuid(node.uuid), node.address);
            }
        }
        for (uuid, record) in metadata.nodes() {
            known.insert(*uuid, record.address.to_string());
        }
        // The local metadata replica may be damaged. Repairing it needs peers, including those that
        // joined after the last readable entry.
        if self.host.registry.replica(GroupId::METADATA).is_none() {
            for (uuid, address) in self.host.liveness.unknown_peers() {
                known.entry(uuid).or_insert(address);
            }
        }
        for (uuid, address) in known {
            let gone = metadata.nodes().get(&uuid).is_some_and(|record| !record.is_member());
            let removed = metadata.removed_nodes().contains(&uuid);
            if uuid == self.host.node_ctx.me || gone || removed {
                continue;
            }
            drop(self.host.node_ctx.peers.link(uuid, &address));
            self.host.liveness.watch_node(uuid);
        }
        for (uuid, record) in metadata.nodes() {
            if *uuid != self.host.node_ctx.me && record.is_member() {
                self.host.node_ctx.peers.set_recorded(*uuid, record.address.as_str());
            } else if !record.is_member() {
                self.host.liveness.forget_node(*uuid);
            }
        }
        for uuid in metadata.removed_nodes() {
            self.host.liveness.forget_node(*uuid);
        }
        let drained = metadata.members().filter(|(_, node)| !node.node_state.takes_leaderships());
        self.host.liveness.set_drained(drained.map(|(uuid, _)| uuid).collect());
    }

    /// Initializes new groups of which the local replica is a founder. The first founder does so at
    /// once, the others only after a timeout.
    async fn initialize_groups(self) {
        let mut new = Vec::new();
        for replica in self.host.registry.all() {
            tokio::task::consume_budget().await;
            if replica.raft().summary().last_index.is_none() {
                new.push(replica);
            }
        }
        let timeout = limits::FIRST_FOUNDER_TIMEOUT
            + limits::for_groups(limits::ELECTION_SPREAD_PER_GROUP, new.len());
        for replica in new {
            let is_first = replica.founder_index() == Some(0);
            let is_due = is_first || replica.activity().age() >= timeout;
            if is_due && replica.initialize().await && is_first {
                replica.raft().elect().await;
            }
        }
    }

    /// On the metadata leader, proposes the first command, which lists the founders.
    async fn bootstrap_if_leading(self) {
        if !self.host.leads_metadata() {
            return;
        }
        let Some(replica) = self.host.registry.replica(GroupId::METADATA) else { return };
        let mut members = Vec::new();
        for (_, node) in &replica.local_replica().founders {
            let uuid = NodeUuid(node.uuid);
            if uuid == self.host.node_ctx.me {
                members.extend(self.host.own_spec());
            } else if let Some(link) = self.host.node_ctx.peers.get(uuid)
                && let Ok(hello) = link.hello(limits::HELLO_TIMEOUT).await
                && hello.node_uuid.as_ref() == uuid.0.as_bytes()
                && hello.cluster_id.as_ref() == self.host.cluster_id.0.as_bytes()
            {
                members.extend(node_spec(uuid, hello.node_id, &hello.address, &hello.version));
            }
        }
        if members.len() != replica.local_replica().founders.len() {
            // A founder does not respond yet; the next round retries.
            return;
        }
        let bootstrap = Bootstrap {
            cluster_id: self.host.cluster_id,
            members,
            coordinators: limits::COORDINATORS,
        };
        self.propose_best_effort(MetadataCommand::Bootstrap(bootstrap)).await;
    }

    /// Updates this node's addresses, version and rack in the metadata if they have changed.
    async fn register_if_changed(self, metadata: &MetadataState) {
        let Some(spec) = self.host.own_spec() else { return };
        let known = metadata.nodes().get(&self.host.node_ctx.me);
        let same = known
            .is_some_and(|known| known.address == spec.address && known.version == spec.version);
        if !same {
            let register = RegisterNode { node: spec, replaces_dead: false };
            self.propose_best_effort(MetadataCommand::RegisterNode(register)).await;
        }
        let rack = &self.host.node_ctx.config.rack;
        let admitted = metadata.level() >= FeatureLevel::MEMBERSHIP;
        if admitted && known.is_some_and(|known| known.rack != *rack) {
            let node = self.host.node_ctx.me;
            let rack = rack.clone();
            self.propose_best_effort(MetadataCommand::SetRack { node, rack }).await;
        }
        let address = self
            .host
            .node_ctx
            .config
            .kafka_address()
            .and_then(|address| address.to_string().parse().ok());
        let admitted =
            metadata.level() >= FeatureLevel::KAFKA || zoo::is(Bug::CommandBeforeItsLevel);
        if admitted && known.is_some_and(|known| known.kafka_address != address) {
            let node = self.host.node_ctx.me;
            self.propose_best_effort(MetadataCommand::SetKafkaAddress { node, address }).await;
        }
        let more = |all: Vec<ListenerConfig>| {
            all.iter()
                .skip(1)
                .filter_map(|listener| listener.advertise.to_string().parse().ok())
                .collect()
        };
        let node = self.host.node_ctx.me;
        let config = &self.host.node_ctx.config;
        let addresses = MoreAddresses {
            grpc: more(config.grpc_listeners()),
            kafka: more(config.kafka_listeners()),
        };
        let admitted = metadata.level() >= FeatureLevel::LISTENERS;
        if admitted && known.is_some_and(|known| known.more_addresses != addresses) {
            self.propose_best_effort(MetadataCommand::SetMoreAddresses { node, addresses }).await;
        }
    }

    pub(super) async fn propose_best_effort(self, command: MetadataCommand) {
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        if let Err(failure) = self.host.propose(command, deadline).await {
            tracing::debug!(%failure, "the metadata was not changed; the next round tries again");
        }
    }

    /// Starts opening the replicas newly assigned to this node, each in its own task. Returns
    /// `false` if some must wait because the metadata could not be read linearizably.
    ///
    /// Creating a group that the disk does not know requires linearizable metadata. With the stale
    /// metadata of a restarted node, a deleted replica could be recreated under its old id, without
    /// the vote and log that Raft relies on.
    pub async fn open_assigned_replicas(self, known: &MetadataState, fresh: &mut Fresh) -> bool {
        let (mut to_open, unknown): (Vec<LocalReplica>, Vec<LocalReplica>) =
            self.missing_replicas(known).into_iter().partition(|local_replica| {
                self.host.registry.local_replica(local_replica.group).is_some()
            });
        let mut confirmed = if unknown.is_empty() { None } else { self.fresh_once(fresh).await };
        // That read has brought the order time which the metadata has closed for new partitions.
        let clock = self.host.order_clock();
        if confirmed.is_some() && clock.promise(clock.promised()).await.is_err() {
            confirmed = None;
        }
        if let Some(metadata) = &confirmed {
            to_open = self.missing_replicas(metadata);
        }
        for local_replica in to_open {
            if self.host.registry.local_replica(local_replica.group).is_some() {
                self.host.node_ctx.metrics.opening.replaced.inc();
            }
            drop(self.host.opening().begin_opening(local_replica).await);
        }
        unknown.is_empty() || confirmed.is_some()
    }

    /// The replicas that are assigned to this node but do not exist here.
    fn missing_replicas(self, metadata: &MetadataState) -> Vec<LocalReplica> {
        let placed = metadata.replicas_on(self.host.node_ctx.me);
        // Ids only grow, so a lower id was replaced, perhaps before a restart.
        let missing = placed.filter(|(group, _, replica)| {
            self.host.registry.replica_id(*group).is_none_or(|known| known < replica.id)
        });
        missing
            .filter_map(|(group, record, replica)| {
                local_replica_of(metadata, group, record, replica)
            })
            .collect()
    }

    /// Reads the metadata linearizably, at most once a round.
    async fn fresh_once(self, fresh: &mut Fresh) -> Option<Arc<MetadataState>> {
        if fresh.is_none() {
            let deadline = Instant::now() + limits::READ_INDEX_TIMEOUT;
            *fresh = Some(self.host.fresh_metadata(deadline).await.ok());
        }
        fresh.clone().flatten()
    }

    /// On a group's leader, takes one step towards the membership in the metadata.
    ///
    /// Local metadata only shows that a step may be needed. The step itself uses linearizable
    /// metadata: stale metadata could add a replaced member again and remove its successor.
    pub(super) async fn reconcile_members(
        self,
        known: &MetadataState,
        fresh: &mut Fresh,
        replica: &Replica,
    ) {
        let group = replica.local_replica().group;
        let me = replica.raft().replica();
        if next_step(me, &replica.raft().status(), known.groups().get(&group)).is_none() {
            return;
        }
        let Some(metadata) = self.fresh_once(fresh).await else { return };
        let step = next_step(me, &replica.raft().status(), metadata.groups().get(&group));
        let Some(step) = step else { return };
        let raft = replica.raft();
        replica.activity().touch();
        let stepped = match step {
            Step::Add(placed) => {
                let Some(node) = metadata.nodes().get(&placed.node) else { return };
                let node = ReplicaNode { uuid: placed.node.0, address: node.address.to_string() };
                raft.add_learner(placed.id, node).await
            }
            Step::SetVoters { voters, retain } => {
                let named = format!("{voters:?}");
                raft.set_voters(voters, retain).await.inspect(|()| {
                    tracing::info!(%group, voters = named, "the voters of a group were changed");
                })
            }
            Step::HandOver => {
                if let Some(to) = self.successor_leader(&metadata, replica) {
                    self.host.hand_over_group(replica, to).await;
                }
                return;
            }
            Step::Remove(learners) => raft.remove_learners(learners).await,
            Step::Settle(gone) => {
                self.propose_best_effort(MetadataCommand::ReplicasSettled { group, gone }).await;
                return;
            }
        };
        match stepped {
            Ok(()) => self.host.reconcile_now.notify_one(),
            Err(failure) => {
                tracing::info!(%group, %failure, "a change of members did not go through yet");
            }
        }
    }
}

/// One membership change towards the replicas in the metadata.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// Adds a replica as a learner.
    Add(Placed),
    SetVoters {
        voters: BTreeSet<ReplicaId>,
        /// Members that no longer vote stay as learners.
        retain: bool,
    },
    /// The leader itself is to be removed, so it must transfer its leadership first.
    HandOver,
    Remove(BTreeSet<ReplicaId>),
    /// The membership matches: reports these retiring replicas as gone.
    Settle(Vec<ReplicaId>),
}

/// Returns `None` if there is nothing to do, or the next step must wait.
fn next_step(me: ReplicaId, status: &GroupStatus, record: Option<&GroupRecord>) -> Option<Step> {
    let record = record.filter(|record| !record.is_deleted())?;
    // A leader that has completed its own removal is about to step down, and must change nothing.
    if !status.membership_committed || !status.members.contains_key(&me) {
        return None;
    }
    if let Some(missing) =
        record.replicas.iter().find(|replica| !status.members.contains_key(&replica.id))
    {
        return Some(Step::Add(*missing));
    }
    let wanted: BTreeSet<ReplicaId> = record.replicas.iter().map(|replica| replica.id).collect();
    let voters: BTreeSet<ReplicaId> =
        record.replicas.iter().filter(|replica| replica.voter).map(|replica| replica.id).collect();
    if status.voters != voters || status.joint {
        let caught_up = caught_up(status, &voters);
        if caught_up && !status.joint && !voters.contains(&me) {
            // If no current voter stays, first add the new voters so that one can take over.
            let all = status.voters.union(&voters).copied().collect();
            return Some(if status.voters.is_disjoint(&voters) {
                Step::SetVoters { voters: all, retain: true }
            } else {
                Step::HandOver
            });
        }
        // Learners that shall stay are members still; removed voters leave at once.
        let retain = voters != wanted;
        return caught_up.then_some(Step::SetVoters { voters, retain });
    }
    let extra = status.members.keys().filter(|id| !wanted.contains(id)).copied();
    let extra: BTreeSet<ReplicaId> = extra.collect();
    if !extra.is_empty() {
        return Some(Step::Remove(extra));
    }
    let retiring = record.retiring.iter().map(|replica| replica.id);
    let retiring: Vec<ReplicaId> = retiring.collect();
    (!retiring.is_empty()).then_some(Step::Settle(retiring))
}

/// Whether the new ones of `voters`, and a majority of them, are within [`CAUGHT_UP_ENTRIES`] of
/// the leader's log. A voter that stays may be dead: the group is no worse off after the change.
fn caught_up(status: &GroupStatus, voters: &BTreeSet<ReplicaId>) -> bool {
    let needed = status.last_index.unwrap_or(0).saturating_sub(CAUGHT_UP_ENTRIES);
    let is_near = |voter: &ReplicaId| status.matched.get(voter).copied().flatten() >= Some(needed);
    voters.difference(&status.voters).all(is_near)
        && 2 * voters.iter().filter(|voter| is_near(voter)).count() > voters.len()
}

/// Builds the manifest record of a replica assigned to this node.
fn local_replica_of(
    metadata: &MetadataState,
    group: GroupId,
    record: &GroupRecord,
    replica: Placed,
) -> Option<LocalReplica> {
    let kind = match record.kind {
        GroupKind::Metadata => ReplicaKind::Metadata,
        GroupKind::Coordinator => ReplicaKind::Coordinator,
        GroupKind::Partition { topic, index } => {
            let (name, record) = metadata.all_topics().find(|(_, record)| record.id == topic)?;
            let config = record.config.clone();
            ReplicaKind::Partition { topic: name.clone(), topic_id: topic, number: index, config }
        }
    };
    let founder = record.founders.contains(&replica.id);
    let founders = record.founders.iter().filter(|_| founder);
    let founders = founders.filter_map(|id| {
        let placed = record.replica(*id)?;
        let address = metadata.nodes().get(&placed.node)?.address.to_string();
        Some((*id, ReplicaNode { uuid: placed.node.0, address }))
    });
    let founders: Vec<_> = founders.collect();
    // If a founder was replaced meanwhile, the initial membership is incomplete. Then this replica
    // does not initialize the group but waits for its leader, which exists if the group was
    // initialized before.
    let founders = if founders.len() == record.founders.len() { founders } else { Vec::new() };
    let since = metadata.applied().map_or(0, |applied| applied.index);
    Some(LocalReplica { group, replica: replica.id, kind, founders, since })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_step_needs_a_leader_that_is_a_member_and_new_voters_that_have_caught_up() {
        let node = NodeUuid(uuid::Uuid::nil());
        let [member, removed, missing] = [1, 2, 3].map(ReplicaId);
        let replicas = [member, missing].map(|id| Placed { id, node, voter: true });
        let record = GroupRecord {
            kind: GroupKind::Coordinator,
            replicas: replicas.into(),
            founders: Vec::new(),
            retiring: Vec::new(),
            topic_was: None,
        };
        let status = GroupStatus {
            role: Role::Leader,
            term: 1,
            leader: None,
            vote_committed: true,
            last_index: Some(1),
            voters: [member].into(),
            members: [(member, node)].into(),
            joint: false,
            membership_committed: true,
            matched: BTreeMap::new(),
        };
        assert_eq!(next_step(member, &status, Some(&record)), Some(Step::Add(replicas[1])));
        assert_eq!(next_step(removed, &status, Some(&record)), None);

        let with = |matched: [Option<u64>; 4]| {
            let (ids, voters) = ([1, 2, 3, 4].map(ReplicaId), [1, 2, 3].map(ReplicaId).into());
            let matched = ids.into_iter().zip(matched).collect();
            let status = GroupStatus { voters, matched, ..status.clone() };
            caught_up(&status, &[1, 2, 4].map(ReplicaId).into())
        };
        assert!(with([Some(1), None, None, Some(1)]), "a voter that stays may be dead");
        assert!(!with([Some(1), Some(1), Some(1), None]), "a new one may not");
    }
}
