//! The cluster metadata: the nodes, the topics, and the placement of every Raft group's replicas.
//!
//! Every node has a replica of this state (at most five are voters), so all lookups are local. It
//! is the desired state: each node reconciles its own replicas with it.
//!
//! Replica ids are allocated here and never reused. A node that lost its disk returns under a new
//! uuid. Each of its replicas then gets a new id, and the old one is "retiring" until the Raft
//! group has removed it. A single damaged replica is replaced in the same way.
//!
//! - `command`, `topic_commands`, `outcome`: the commands and their results;
//! - `nodes`, `topics`, `settings`: apply the commands; `membership`: a node's lifecycle;
//! - `moves`: plans the moves off a node that is being removed; `racks`: spread, and the voters;
//! - `balancer`: what the cluster moves by itself, and why it waits;
//! - `levels`: the finalized feature level; `rebalance`: plans an even distribution;
//! - `listeners`: additional addresses; `placement`: places new groups;
//! - `erasures`: their progress; `signing_key`: the key of proofs;
//! - `backup`: its folder, last round and jobs; `restores`: hidden topics; `lineage`: their origin;
//! - `recovery`: the commands after the loss of a majority, or of a cluster;
//! - `snapshot`: the encoding of the state.

mod backup;
pub mod balancer;
mod command;
mod erasures;
mod levels;
mod lineage;
mod listeners;
mod membership;
mod moves;
mod nodes;
mod outcome;
pub mod placement;
mod racks;
mod rebalance;
mod recovery;
mod restores;
mod settings;
mod signing_key;
mod snapshot;
mod topic_commands;
mod topics;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

pub use self::backup::{BackupChange, BackupCommand, BackupRecord, Job, JobState, Source};
pub use self::command::{Bootstrap, MetadataCommand, NodeSpec, RegisterNode};
pub use self::erasures::{Erase, EraseRelatives, ErasedKey, Erasure, ErasureReport, Erasures};
pub use self::lineage::{Ancestor, Lineage, salt_of_copies, salt_of_name};
pub use self::listeners::MoreAddresses;
pub use self::membership::{NodeState, PlaceGroup, PlacementError};
pub use self::moves::Move;
pub use self::outcome::{InvalidBootstrapError, MetadataOutcome};
pub use self::rebalance::{Change, rebalance};
pub use self::recovery::Recover;
pub use self::restores::{Restore, RestoreCommand, Restores};
pub use self::signing_key::SigningKey;
pub use self::topic_commands::{AddPartitions, Assignment, Configure, ConfigureTopic, CreateTopic};
use crate::access::{Access, AccessChanges};
use crate::features::FeatureLevel;
use crate::ids::{
    ClusterId, GroupId, NodeAddress, NodeLabel, NodeUuid, NodeVersion, RackName, ReplicaId,
    TopicId, TopicName,
};
use crate::limits::{MEMBERSHIP_BYTES_MAX, OFFSET_MAX, PRODUCER_IDS_PER_BLOCK_MAX};
use crate::partition::Membership;
use crate::position::RaftPosition;
use crate::settings::Settings;
use crate::time::EntryTime;
use crate::topic_config::TopicConfig;

/// The state of the metadata group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MetadataState {
    cluster_id: Option<ClusterId>,
    /// The finalized feature level, which never decreases.
    level: FeatureLevel,
    coordinators: u32,
    nodes: BTreeMap<NodeUuid, NodeRecord>,
    /// Nodes that were removed, the latest last; at most
    /// [`REMOVED_NODES_MAX`](crate::limits::REMOVED_NODES_MAX).
    removed: Vec<NodeUuid>,
    /// Shared, because the state is copied for each command.
    access: Arc<Access>,
    erasures: Arc<Erasures>,
    signing_key: Option<SigningKey>,
    settings: Settings,
    backup: Arc<BackupRecord>,
    restores: Arc<Restores>,
    topics: BTreeMap<TopicName, TopicRecord>,
    /// Invariant: empty unless a restore runs, and no name is in `topics` too.
    hidden: BTreeMap<TopicName, TopicRecord>,
    groups: BTreeMap<GroupId, GroupRecord>,
    /// The group id for the next new partition.
    group_next: GroupId,
    replica_next: ReplicaId,
    producer_next: u64,
    applied: Option<RaftPosition>,
    membership: Option<Membership>,
}

/// A node that belongs to the cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeRecord {
    /// Unique among the current members.
    pub label: NodeLabel,
    /// The address at which other nodes reach it.
    pub address: NodeAddress,
    /// The build that the node last started with.
    pub version: NodeVersion,
    /// The node that replaced this one after it was lost. This record is dropped once it has no
    /// retiring replicas.
    pub replaced_by: Option<NodeUuid>,
    pub node_state: NodeState,
    /// The node's failure domain: its rack, room or zone.
    pub rack: Option<RackName>,
    /// `None` if the node has no Kafka listener.
    pub kafka_address: Option<NodeAddress>,
    /// The addresses of the node's other listeners.
    pub more_addresses: MoreAddresses,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicRecord {
    /// Distinguishes the topic from an earlier one of the same name.
    pub id: TopicId,
    /// The number of replicas that each partition has or is being given.
    pub replication_factor: u32,
    pub config: TopicConfig,
    /// The Raft group of each partition, in order.
    pub partitions: Vec<GroupId>,
    pub created_at: EntryTime,
    pub lineage: Arc<Lineage>,
}

/// A Raft group and the placement of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupRecord {
    pub kind: GroupKind,
    /// The desired replicas, the preferred leader first. Empty if the group is deleted; the record
    /// is then dropped with the last retiring replica.
    pub replicas: Vec<Replica>,
    /// The initial voters. Only they may initialize the Raft group, so that a replica that lost its
    /// disk can never start a second one.
    pub founders: Vec<ReplicaId>,
    /// Replicas that must leave the group, until their departure is confirmed.
    pub retiring: Vec<Replica>,
    /// The name of the group's deleted topic. Recorded from level
    /// [`MEMBERSHIP`](FeatureLevel::MEMBERSHIP) on.
    pub topic_was: Option<TopicName>,
}

/// The state machine that a Raft group replicates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupKind {
    /// The cluster metadata.
    Metadata,
    /// Consumer groups and their offsets.
    Coordinator,
    /// One partition's log.
    Partition {
        topic: TopicId,
        /// The partition number.
        index: u32,
    },
}

/// One copy of a group, on one disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Replica {
    /// The replica's id in the Raft group.
    pub id: ReplicaId,
    pub node: NodeUuid,
    /// `false` for a learner.
    pub voter: bool,
}

impl Default for MetadataState {
    fn default() -> MetadataState {
        MetadataState {
            cluster_id: None,
            level: FeatureLevel::FIRST,
            coordinators: 0,
            nodes: BTreeMap::new(),
            removed: Vec::new(),
            access: Arc::default(),
            erasures: Arc::default(),
            signing_key: None,
            settings: Settings::default(),
            backup: Arc::default(),
            restores: Arc::default(),
            topics: BTreeMap::new(),
            hidden: BTreeMap::new(),
            groups: BTreeMap::new(),
            group_next: GroupId::PARTITION_FIRST,
            replica_next: ReplicaId(1),
            producer_next: 1,
            applied: None,
            membership: None,
        }
    }
}

impl MetadataState {
    /// Applies one command.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply(&mut self, at: RaftPosition, command: &MetadataCommand) -> MetadataOutcome {
        self.apply_blank(at);
        if let Err(refused) = self.admits(command) {
            return refused;
        }
        match command {
            MetadataCommand::Bootstrap(bootstrap) => nodes::bootstrap(self, bootstrap),
            _ if self.cluster_id.is_none() => MetadataOutcome::NotBootstrapped,
            MetadataCommand::RegisterNode(register) => nodes::register_node(self, register),
            MetadataCommand::CreateTopic(create) => topics::create_topic(self, create, None),
            MetadataCommand::CreateAssignedTopic(create, assignment) => {
                topics::create_topic(self, create, Some(assignment))
            }
            MetadataCommand::ConfigureTopic(configure) => {
                settings::configure_topic(self, configure)
            }
            MetadataCommand::Configure(configure) => settings::configure(self, configure),
            MetadataCommand::AlterTopic { name, changes } => {
                topics::alter_topic(self, name, changes)
            }
            MetadataCommand::AddPartitions(add) => topics::add_partitions(self, add, None),
            MetadataCommand::AddAssignedPartitions(add, assignment) => {
                topics::add_partitions(self, add, Some(assignment))
            }
            MetadataCommand::ChangeAccess(changes) => self.change_access(changes),
            MetadataCommand::DeleteTopic { name, id } => topics::delete_topic(self, name, *id),
            MetadataCommand::AllocateProducerIds { count } => self.allocate_producer_ids(*count),
            MetadataCommand::ReplicasSettled { group, gone } => topics::settle(self, *group, gone),
            MetadataCommand::ReplaceReplica { group, lost, node } => {
                nodes::replace_replica(self, *group, *lost, *node)
            }
            MetadataCommand::SetNodeState { node, node_state } => {
                membership::set_node_state(self, *node, *node_state)
            }
            MetadataCommand::PlaceGroup(placement) => membership::place_group(self, placement),
            MetadataCommand::CancelMove { group } => moves::cancel_move(self, *group),
            MetadataCommand::RemoveNode { node } => membership::remove_node(self, *node),
            MetadataCommand::SetRack { node, rack } => {
                membership::set_rack(self, *node, rack.as_ref())
            }
            MetadataCommand::SetMoreAddresses { node, addresses } => {
                listeners::set_more_addresses(self, *node, addresses)
            }
            MetadataCommand::SetKafkaAddress { node, address } => {
                membership::set_kafka_address(self, *node, address.as_ref())
            }
            MetadataCommand::Erase(request) => erasures::erase(self, request),
            MetadataCommand::EraseEverywhere(all) => erasures::erase_everywhere(self, all),
            MetadataCommand::Backup(command) => backup::change_backup(self, at.index, command),
            MetadataCommand::Restore(command) => restores::restore(self, command),
            MetadataCommand::ReportErasures(report) => {
                erasures::report_erasures(self, at.index, report)
            }
            MetadataCommand::InitSigningKey(key) => signing_key::init_signing_key(self, *key),
            MetadataCommand::SkipProducerIds { known_end } => {
                recovery::skip_producer_ids(self, *known_end)
            }
            MetadataCommand::Recover(recover) => recovery::recover(self, recover),
            MetadataCommand::FinalizeLevel { level } => levels::finalize_level(self, *level),
        }
    }

    /// Applies an entry without content.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply_blank(&mut self, at: RaftPosition) {
        if let Some(applied) = self.applied {
            assert!(at.follows(applied), "entry {at} applied after {applied}");
        }
        self.applied = Some(at);
    }

    /// Applies a change of the metadata group's own members.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry, or over [`MEMBERSHIP_BYTES_MAX`].
    pub fn apply_membership(&mut self, at: RaftPosition, bytes: Bytes) {
        assert!(bytes.len() <= MEMBERSHIP_BYTES_MAX, "a membership of {} bytes", bytes.len());
        self.apply_blank(at);
        self.membership = Some(Membership { position: Some(at), bytes });
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> Option<RaftPosition> {
        self.applied
    }

    /// The metadata group's members as last applied.
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// The cluster; `None` before its bootstrap.
    #[must_use]
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    /// The feature level that is finalized.
    #[must_use]
    pub fn level(&self) -> FeatureLevel {
        self.level
    }

    /// Coordinator groups; 0 before the bootstrap.
    #[must_use]
    pub fn coordinator_count(&self) -> u32 {
        self.coordinators
    }

    /// Users, tokens, rules and quotas.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.access
    }

    fn change_access(&mut self, changes: &AccessChanges) -> MetadataOutcome {
        let changed = self.access.changed(changes).map(|access| self.access = Arc::new(access));
        changed.err().unwrap_or(MetadataOutcome::AccessChanged)
    }

    /// All nodes, including replaced or removed ones that still have a record.
    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<NodeUuid, NodeRecord> {
        &self.nodes
    }

    /// Nodes that were neither replaced nor removed.
    pub fn members(&self) -> impl Iterator<Item = (NodeUuid, &NodeRecord)> {
        let member = |(uuid, node): (&NodeUuid, _)| (*uuid, node);
        self.nodes.iter().map(member).filter(|(_, node): &(_, &NodeRecord)| node.is_member())
    }

    /// The node that has a label now.
    #[must_use]
    pub fn node_by_label(&self, label: NodeLabel) -> Option<(NodeUuid, &NodeRecord)> {
        self.members().find(|(_, node)| node.label == label)
    }

    /// The topics that serve, by name.
    #[must_use]
    pub fn topics(&self) -> &BTreeMap<TopicName, TopicRecord> {
        &self.topics
    }

    /// All Raft groups, including deleted ones that still have retiring replicas.
    #[must_use]
    pub fn groups(&self) -> &BTreeMap<GroupId, GroupRecord> {
        &self.groups
    }

    /// The group of a partition.
    #[must_use]
    pub fn partition_group(&self, topic: &TopicName, partition: u32) -> Option<GroupId> {
        let index = usize::try_from(partition).ok()?;
        self.topics.get(topic)?.partitions.get(index).copied()
    }

    /// Groups of deleted topics of this name that may still commit entries. Empty for topics that
    /// were deleted below level [`MEMBERSHIP`](FeatureLevel::MEMBERSHIP).
    pub fn remains_of(&self, topic: &TopicName) -> impl Iterator<Item = GroupId> {
        let remains = self.groups.iter().filter(move |(_, group)| {
            group.topic_was.as_ref() == Some(topic) && group.may_commit()
        });
        remains.map(|(id, _)| *id)
    }

    /// The replicas assigned to a node, each with its group.
    pub fn replicas_on(
        &self,
        node: NodeUuid,
    ) -> impl Iterator<Item = (GroupId, &GroupRecord, Replica)> {
        self.groups.iter().flat_map(move |(id, group)| {
            let here = group.replicas.iter().filter(move |replica| replica.node == node);
            here.map(move |replica| (*id, group, *replica))
        })
    }

    fn allocate_producer_ids(&mut self, count: u32) -> MetadataOutcome {
        let count = count.clamp(1, PRODUCER_IDS_PER_BLOCK_MAX);
        let first = self.producer_next;
        self.producer_next += u64::from(count);
        assert!(self.producer_next <= OFFSET_MAX, "producer id {}", self.producer_next);
        MetadataOutcome::ProducerIds { first, count }
    }

    fn next_replica(&mut self) -> ReplicaId {
        let id = self.replica_next;
        self.replica_next = ReplicaId(id.0 + 1);
        assert!(id.0 < OFFSET_MAX, "replica id {id}");
        id
    }
}

impl NodeRecord {
    /// Whether the node was neither replaced nor removed.
    #[must_use]
    pub fn is_member(&self) -> bool {
        self.replaced_by.is_none() && self.node_state != NodeState::Removed
    }
}

impl GroupRecord {
    /// The replica that should lead; `None` for a deleted group.
    #[must_use]
    pub fn preferred_leader(&self) -> Option<Replica> {
        self.replicas.first().copied()
    }

    /// Whether the group is deleted, and only has retiring replicas left.
    #[must_use]
    pub fn is_deleted(&self) -> bool {
        self.replicas.is_empty()
    }

    /// Whether enough replicas may still exist on disk to commit entries. Once `false`, it stays
    /// so, because a deleted replica is never re-created.
    #[must_use]
    pub fn may_commit(&self) -> bool {
        // A group never has fewer members than founders, so a minority of that count is a minority
        // of its last membership too. Replicas that left earlier can't add to a quorum.
        !self.is_deleted() || self.retiring.len() > self.founders.len() / 2
    }

    /// Finds a current or retiring replica by its id.
    #[must_use]
    pub fn replica(&self, id: ReplicaId) -> Option<Replica> {
        self.replicas.iter().chain(&self.retiring).find(|replica| replica.id == id).copied()
    }
}
