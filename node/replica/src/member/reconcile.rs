//! Makes what this node hosts, and the members of the groups it leads, what the metadata says.
//!
//! Each node does its own part, one step at a time, again and again: opens replicas it was given,
//! deletes those it was told to give up, and where it leads a group adds, promotes and removes
//! members until they are the ones in the metadata. So a node that is lost half-way is no special
//! case.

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
use tokio::time::Instant;

use super::Member;
use super::local_replica::{LocalReplica, ReplicaKind};
use super::metadata::node_spec;
use super::replica::Replica;
use node_raft::{GroupStatus, ReplicaNode, Role};
use node_runtime::config::ListenerConfig;
use node_runtime::limits;

/// The metadata that a round has made sure of; `Some(None)` where that was not possible.
type Fresh = Option<Option<Arc<MetadataState>>>;

impl Member {
    /// Reconciles whenever the metadata changes, and every now and then.
    pub(super) async fn reconcile_always(self: Arc<Self>) {
        let mut changes = self.metadata.clone();
        loop {
            let moving = self.reconcile().await;
            let pause = if moving { limits::RECONCILE_MOVING } else { limits::RECONCILE_INTERVAL };
            let wait = tokio::time::timeout(pause, async {
                tokio::select! {
                    biased;
                    _ = changes.changed() => {}
                    () = self.reconcile_now.notified() => {}
                }
            });
            drop(wait.await);
        }
    }

    /// Answers whether there is more to do soon, as while a group that this node leads is moved.
    async fn reconcile(self: &Arc<Self>) -> bool {
        let metadata = self.metadata();
        self.learn_nodes(&metadata);
        self.reopen_what_stopped().await;
        self.found_groups().await;
        if metadata.cluster_id().is_none() {
            self.bootstrap_if_leading().await;
            return false;
        }
        self.register_if_changed(&metadata).await;
        // Asked for once a round, and only if there is something to change.
        let mut fresh = None;
        let mut moving = !self.host_what_is_placed(&metadata, &mut fresh).await;
        self.drop_what_is_not(&metadata).await;
        self.note_recreated(&metadata);
        self.drive_removals(&metadata).await;
        for replica in self.registry.all() {
            let group = replica.local_replica().group;
            if metadata.groups().contains_key(&group)
                && replica.raft().summary().role == Role::Leader
            {
                self.lead_to(&metadata, &mut fresh, &replica).await;
                moving |= !metadata.groups()[&group].retiring.is_empty();
                self.forget_deleted_topics(&replica).await;
            } else {
                // Whoever leads forgets them; here they are waited for until they are gone.
                self.recreated_in(&replica);
            }
            self.refresh_config(&metadata, &replica);
        }
        moving
    }

    /// Knows every node by its address, and watches it.
    fn learn_nodes(&self, metadata: &MetadataState) {
        let own = self.registry.local_replica(GroupId::METADATA);
        self.liveness.set_metadata_replica(own.map(|local_replica| local_replica.replica));
        let mut known: BTreeMap<NodeUuid, String> = BTreeMap::new();
        self.registry.each_local_replica(|local_replica| {
            for (_, node) in &local_replica.founders {
                known.entry(NodeUuid(node.uuid)).or_default().clone_from(&node.address);
            }
        });
        for replica in self.registry.all() {
            for node in replica.raft().member_nodes() {
                known.insert(NodeUuid(node.uuid), node.address);
            }
        }
        for (uuid, record) in metadata.nodes() {
            known.insert(*uuid, record.address.to_string());
        }
        // Its own replica of the metadata may be damaged: it needs the others to mend it, also
        // those who joined after what it can read of them.
        if self.registry.replica(GroupId::METADATA).is_none() {
            for (uuid, address) in self.liveness.strangers() {
                known.entry(uuid).or_insert(address);
            }
        }
        for (uuid, address) in known {
            let gone = metadata.nodes().get(&uuid).is_some_and(|record| !record.is_member());
            let removed = metadata.removed_nodes().contains(&uuid);
            if uuid == self.node_ctx.me || gone || removed {
                continue;
            }
            drop(self.node_ctx.peers.link(uuid, &address));
            self.liveness.watch_node(uuid);
        }
        for (uuid, record) in metadata.nodes() {
            if *uuid != self.node_ctx.me && record.is_member() {
                self.node_ctx.peers.set_recorded(*uuid, record.address.as_str());
            } else if !record.is_member() {
                self.liveness.forget_node(*uuid);
            }
        }
        for uuid in metadata.removed_nodes() {
            self.liveness.forget_node(*uuid);
        }
        let aside = metadata.members().filter(|(_, node)| !node.node_state.takes_leaderships());
        self.liveness.set_aside(aside.map(|(uuid, _)| uuid).collect());
    }

    /// Gives a group its first members, where this replica is a founder. The first founder does it
    /// at once; the others only if it has not by then.
    async fn found_groups(&self) {
        for replica in self.registry.all() {
            let is_first = replica.founder_index() == Some(0);
            let is_due = is_first || replica.activity().age() >= limits::FIRST_FOUNDER_TIMEOUT;
            if is_due && replica.initialize().await && is_first {
                replica.raft().elect().await;
            }
        }
    }

    /// The first entry of the metadata: who is there.
    async fn bootstrap_if_leading(&self) {
        if !self.leads_metadata() {
            return;
        }
        let Some(replica) = self.registry.replica(GroupId::METADATA) else { return };
        let mut members = Vec::new();
        for (_, node) in &replica.local_replica().founders {
            let uuid = NodeUuid(node.uuid);
            if uuid == self.node_ctx.me {
                members.extend(self.own_spec());
            } else if let Some(link) = self.node_ctx.peers.get(uuid)
                && let Ok(hello) = link.hello(limits::HELLO_MAX).await
                && hello.node_uuid.as_ref() == uuid.0.as_bytes()
                && hello.cluster_id.as_ref() == self.cluster_id.0.as_bytes()
            {
                members.extend(node_spec(uuid, hello.node_id, &hello.address, &hello.version));
            }
        }
        if members.len() != replica.local_replica().founders.len() {
            // One does not answer yet. The next round asks again.
            return;
        }
        let bootstrap =
            Bootstrap { cluster_id: self.cluster_id, members, coordinators: limits::COORDINATORS };
        self.propose_quietly(MetadataCommand::Bootstrap(bootstrap)).await;
    }

    /// Tells the cluster a new address or version of this node.
    async fn register_if_changed(&self, metadata: &MetadataState) {
        let Some(spec) = self.own_spec() else { return };
        let known = metadata.nodes().get(&self.node_ctx.me);
        let same = known
            .is_some_and(|known| known.address == spec.address && known.version == spec.version);
        if !same {
            let register = RegisterNode { node: spec, replaces_dead: false };
            self.propose_quietly(MetadataCommand::RegisterNode(register)).await;
        }
        let rack = &self.node_ctx.config.rack;
        let admitted = metadata.level() >= FeatureLevel::MEMBERSHIP;
        if admitted && known.is_some_and(|known| known.rack != *rack) {
            let (node, rack) = (self.node_ctx.me, rack.clone());
            self.propose_quietly(MetadataCommand::SetRack { node, rack }).await;
        }
        let address =
            self.node_ctx.config.kafka_address().and_then(|it| it.to_string().parse().ok());
        let admitted =
            metadata.level() >= FeatureLevel::KAFKA || zoo::is(Bug::CommandBeforeItsLevel);
        if admitted && known.is_some_and(|known| known.kafka_address != address) {
            let node = self.node_ctx.me;
            self.propose_quietly(MetadataCommand::SetKafkaAddress { node, address }).await;
        }
        let more = |all: Vec<ListenerConfig>| {
            all.iter().skip(1).filter_map(|it| it.advertise.to_string().parse().ok()).collect()
        };
        let (node, config) = (self.node_ctx.me, &self.node_ctx.config);
        let addresses = MoreAddresses {
            grpc: more(config.grpc_listeners()),
            kafka: more(config.kafka_listeners()),
        };
        let admitted = metadata.level() >= FeatureLevel::LISTENERS;
        if admitted && known.is_some_and(|known| known.more_addresses != addresses) {
            self.propose_quietly(MetadataCommand::SetMoreAddresses { node, addresses }).await;
        }
    }

    pub(super) async fn propose_quietly(&self, command: MetadataCommand) {
        let deadline = Instant::now() + limits::PROPOSAL_MAX;
        if let Err(failure) = self.propose(command, deadline).await {
            tracing::debug!(%failure, "the metadata was not changed; the next round tries again");
        }
    }

    /// Each is made in a task of its own, which has founders found their groups when it is done.
    /// Answers `false` where some must wait for metadata that can be made sure of.
    ///
    /// Where the disk has nothing of a group, the metadata must be the newest. By those that a node
    /// knows when it has just started, a replica that was deleted since would be made again under
    /// its old id, without the vote and the log that it answered for.
    pub async fn host_what_is_placed(
        self: &Arc<Self>,
        known: &MetadataState,
        fresh: &mut Fresh,
    ) -> bool {
        let (mut to_open, unknown): (Vec<LocalReplica>, Vec<LocalReplica>) = self
            .not_here(known)
            .into_iter()
            .partition(|local_replica| self.registry.local_replica(local_replica.group).is_some());
        let sure = match unknown.is_empty() {
            true => None,
            false => self.newest(fresh).await,
        };
        if let Some(metadata) = &sure {
            to_open = self.not_here(metadata);
        }
        for local_replica in to_open {
            if self.registry.local_replica(local_replica.group).is_some() {
                self.node_ctx.metrics.opening.replaced.inc();
            }
            drop(self.begin_opening(local_replica).await);
        }
        unknown.is_empty() || sure.is_some()
    }

    /// The replicas that this node was given and does not have.
    fn not_here(&self, metadata: &MetadataState) -> Vec<LocalReplica> {
        let placed = metadata.replicas_on(self.node_ctx.me);
        // Ids only grow: an older replica was given up, perhaps by a process before this one.
        let missing = placed.filter(|(group, _, replica)| {
            self.registry.local_replica(*group).is_none_or(|known| known.replica < replica.id)
        });
        missing
            .filter_map(|(group, record, replica)| {
                local_replica_of(metadata, (group, record), replica)
            })
            .collect()
    }

    /// Metadata that this node has just made sure of; asked for once a round.
    async fn newest(&self, fresh: &mut Fresh) -> Option<Arc<MetadataState>> {
        if fresh.is_none() {
            let deadline = Instant::now() + limits::READ_INDEX_MAX;
            *fresh = Some(self.fresh_metadata(deadline).await.ok());
        }
        fresh.clone().flatten()
    }

    /// One step from the members a group has to those it should have. Asked on its leader.
    ///
    /// Old metadata only tell that there may be something to do. What is done goes by the newest:
    /// by others a member that was replaced would be taken in again, and its successor voted out.
    pub(super) async fn lead_to(
        &self,
        known: &MetadataState,
        fresh: &mut Fresh,
        replica: &Replica,
    ) {
        let group = replica.local_replica().group;
        let me = replica.raft().replica();
        if next_step(me, &replica.raft().status(), known.groups().get(&group)).is_none() {
            return;
        }
        let Some(metadata) = self.newest(fresh).await else { return };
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
                if let Some(to) = self.staying_leader(&metadata, replica) {
                    self.hand_over_group(replica, to).await;
                }
                return;
            }
            Step::Remove(learners) => raft.remove_learners(learners).await,
            Step::Settle(gone) => {
                self.propose_quietly(MetadataCommand::ReplicasSettled { group, gone }).await;
                return;
            }
        };
        match stepped {
            Ok(()) => self.reconcile_now.notify_one(),
            Err(failure) => {
                tracing::info!(%group, %failure, "a change of members did not go through yet");
            }
        }
    }

    pub(super) fn refresh_config(&self, metadata: &MetadataState, replica: &Replica) {
        if let Some(partition) = replica.partition()
            && let Some(topic) = metadata.topics().get(&partition.topic)
        {
            partition.set_config(topic.config.clone());
        }
    }
}

/// What brings a group's members nearer to those it should have.
#[derive(Debug, PartialEq, Eq)]
enum Step {
    /// As a learner, at first.
    Add(Placed),
    SetVoters {
        voters: BTreeSet<ReplicaId>,
        /// Members that no longer vote stay as learners.
        retain: bool,
    },
    /// This replica leads, and is to leave: another one leads on before that.
    HandOver,
    Remove(BTreeSet<ReplicaId>),
    /// The members are as wanted: what was replaced is off the books.
    Settle(Vec<ReplicaId>),
}

/// `None`: there is nothing to do, or it must wait.
fn next_step(me: ReplicaId, status: &GroupStatus, record: Option<&GroupRecord>) -> Option<Step> {
    let record = record.filter(|record| !record.is_deleted())?;
    if !status.members_settled {
        return None;
    }
    if let Some(missing) = record.replicas.iter().find(|it| !status.members.contains_key(&it.id)) {
        return Some(Step::Add(*missing));
    }
    let wanted: BTreeSet<ReplicaId> = record.replicas.iter().map(|it| it.id).collect();
    let voters: BTreeSet<ReplicaId> =
        record.replicas.iter().filter(|it| it.voter).map(|it| it.id).collect();
    if status.voters != voters || status.joint {
        let caught_up = caught_up(status, &voters);
        if caught_up && !status.joint && !voters.contains(&me) {
            // Without anybody who stays, who comes votes beside who goes, and then leads.
            let all = status.voters.union(&voters).copied().collect();
            return Some(match status.voters.is_disjoint(&voters) {
                true => Step::SetVoters { voters: all, retain: true },
                false => Step::HandOver,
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

/// Every one of `voters` has the log but for its newest entries.
fn caught_up(status: &GroupStatus, voters: &BTreeSet<ReplicaId>) -> bool {
    let needed = status.last_index.unwrap_or(0).saturating_sub(CAUGHT_UP_ENTRIES);
    voters.iter().all(|voter| {
        let matched = status.matched.get(voter).copied().flatten();
        matched.is_some_and(|index| index >= needed)
    })
}

/// What the disk shall remember of a replica that was placed here.
fn local_replica_of(
    metadata: &MetadataState,
    (group, record): (GroupId, &GroupRecord),
    replica: Placed,
) -> Option<LocalReplica> {
    let kind = match record.kind {
        GroupKind::Metadata => ReplicaKind::Metadata,
        GroupKind::Coordinator => ReplicaKind::Coordinator,
        GroupKind::Partition { topic, index } => {
            let (name, record) = metadata.topics().iter().find(|(_, it)| it.id == topic)?;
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
    // A founder that was replaced meanwhile must not be counted in: then nobody founds, and the
    // group waits for its leader, which exists if the group was founded before.
    let founders = if founders.len() == record.founders.len() { founders } else { Vec::new() };
    let since = metadata.applied().map_or(0, |applied| applied.index);
    Some(LocalReplica { group, replica: replica.id, kind, founders, since })
}
