//! Applies the commands about nodes: bootstrap, registration, and replacement after a lost disk.

use std::collections::BTreeSet;

use super::placement::{NodeLoad, Placement, replication_factor};
use super::{
    Bootstrap, GroupKind, GroupRecord, InvalidBootstrapError, MetadataOutcome, MetadataState,
    MoreAddresses, NodeRecord, NodeSpec, NodeState, RegisterNode, Replica,
};
use crate::features::{FeatureLevel, FeatureRange};
use crate::ids::{GroupId, NodeUuid, ReplicaId};
use crate::limits::{
    COORDINATORS_MAX, GROUP_RETIRING_MAX, METADATA_VOTERS_MAX, NODE_RECORDS_MAX, NODES_MAX,
};
use crate::settings::Settings;
use crate::zoo::{self, Bug};

impl MetadataState {
    /// Whether another data directory has replaced `node`, whose replica of the metadata group is
    /// `replica`. Stale metadata never give a false `true`.
    #[must_use]
    pub fn was_replaced(&self, node: NodeUuid, replica: Option<ReplicaId>) -> bool {
        match self.nodes.get(&node) {
            Some(record) => record.replaced_by.is_some(),
            // Replica ids only grow, so this state once had the node and has dropped its record.
            None => {
                replica.is_some_and(|replica| replica < self.replica_next)
                    && !self.removed.contains(&node)
            }
        }
    }
}

pub(super) fn bootstrap(metadata: &mut MetadataState, bootstrap: &Bootstrap) -> MetadataOutcome {
    match metadata.cluster_id {
        Some(cluster_id) if cluster_id == bootstrap.cluster_id => {
            return MetadataOutcome::Bootstrapped;
        }
        Some(cluster_id) => return MetadataOutcome::AlreadyBootstrapped { cluster_id },
        None => {}
    }
    if let Err(fault) = check_bootstrap(bootstrap) {
        return MetadataOutcome::InvalidBootstrap { fault };
    }
    metadata.level = founding_level(bootstrap).expect("it was checked");
    if metadata.level >= FeatureLevel::BALANCER {
        metadata.settings = Settings::of_new_cluster();
    }
    metadata.cluster_id = Some(bootstrap.cluster_id);
    metadata.coordinators = bootstrap.coordinators;
    let group = GroupRecord {
        kind: GroupKind::Metadata,
        replicas: Vec::new(),
        founders: Vec::new(),
        retiring: Vec::new(),
        topic_was: None,
    };
    metadata.groups.insert(GroupId::METADATA, group);
    // BEFORE all other groups, so that the metadata's replica ids are the members' positions.
    for member in &bootstrap.members {
        add_node(metadata, member);
    }
    let founders = metadata_group(metadata).replicas.iter().filter(|replica| replica.voter);
    let founders = founders.map(|replica| replica.id).collect();
    metadata_group(metadata).founders = founders;
    place_coordinators(metadata, bootstrap.coordinators);
    MetadataOutcome::Bootstrapped
}

pub(super) fn register_node(
    metadata: &mut MetadataState,
    register: &RegisterNode,
) -> MetadataOutcome {
    let node = &register.node;
    if metadata.removed.contains(&node.uuid) {
        return MetadataOutcome::NodeWasRemoved;
    }
    if !node.version.levels().contains(metadata.level) {
        return MetadataOutcome::LevelNotSupported { level: metadata.level };
    }
    let holder = metadata.node_by_label(node.label).map(|(uuid, _)| uuid);
    let holder = holder.filter(|holder| *holder != node.uuid);
    if let Some(known) = metadata.nodes.get_mut(&node.uuid) {
        return match (known.replaced_by, holder) {
            (Some(by), _) => MetadataOutcome::NodeWasReplaced { by },
            // Even with `replaces_dead`: this node still has its own replicas, and can't take
            // over another node's as well.
            (None, Some(by)) => MetadataOutcome::LabelTaken { by },
            (None, None) => {
                let node_state = known.node_state;
                let rack = known.rack.take();
                let kafka_address = known.kafka_address.take();
                let more_addresses = std::mem::take(&mut known.more_addresses);
                *known = NodeRecord {
                    node_state,
                    rack,
                    kafka_address,
                    more_addresses,
                    ..record_of(node)
                };
                MetadataOutcome::NodeUpdated
            }
        };
    }
    let too_many = |limit: usize| {
        let limit = u32::try_from(limit).expect("a small constant");
        MetadataOutcome::TooManyNodes { limit }
    };
    match holder {
        None if metadata.members().count() >= NODES_MAX => too_many(NODES_MAX),
        None => {
            add_node(metadata, node);
            MetadataOutcome::NodeAdded
        }
        Some(by) if !register.replaces_dead => MetadataOutcome::LabelTaken { by },
        Some(_) if metadata.nodes.len() >= NODE_RECORDS_MAX => too_many(NODE_RECORDS_MAX),
        Some(old) => {
            let replicas = replace_node(metadata, old, node);
            MetadataOutcome::NodeReplaced { old, replicas }
        }
    }
}

/// Replaces a node's lost replica of a group by a new one on the same node.
pub(super) fn replace_replica(
    metadata: &mut MetadataState,
    id: GroupId,
    lost: ReplicaId,
    node: NodeUuid,
) -> MetadataOutcome {
    let new = metadata.replica_next;
    let Some(group) = metadata.groups.get_mut(&id) else {
        return MetadataOutcome::UnknownGroup { group: id };
    };
    let Some(replica) = group.replicas.iter_mut().find(|replica| replica.node == node) else {
        return MetadataOutcome::ReplicaNotReplaced;
    };
    // Ids only grow, so `lost` has already been replaced and this command is a retry.
    if replica.id > lost {
        return MetadataOutcome::ReplicaReplaced { new: replica.id };
    }
    if replica.id < lost || group.retiring.len() >= GROUP_RETIRING_MAX {
        return MetadataOutcome::ReplicaNotReplaced;
    }
    group.retiring.push(*replica);
    replica.id = new;
    assert_eq!(metadata.next_replica(), new);
    MetadataOutcome::ReplicaReplaced { new }
}

/// Drops the record of a replaced or removed node once it has no retiring replicas.
pub(super) fn forget_if_unused(metadata: &mut MetadataState, uuid: NodeUuid) {
    let gone = metadata.nodes.get(&uuid).is_some_and(|node| !node.is_member());
    let retires = |group: &GroupRecord| group.retiring.iter().any(|old| old.node == uuid);
    if gone && !metadata.groups.values().any(retires) {
        metadata.nodes.remove(&uuid);
    }
}

/// Each member's replica and leader counts, without the metadata group, which all of them hold.
pub(super) fn loads(metadata: &MetadataState) -> Vec<NodeLoad> {
    // Older releases place new groups too, and ignore racks.
    let uses_racks = metadata.level >= FeatureLevel::BALANCER;
    let racks = Vec::from_iter(metadata.racks().into_iter().filter(|_| uses_racks));
    let mut loads: Vec<NodeLoad> = metadata
        .members()
        .map(|(node, record)| NodeLoad {
            node,
            label: record.label,
            rack: racks.iter().position(|rack| record.rack.as_ref() == Some(rack)),
            replicas: 0,
            leaders: 0,
            node_state: record.node_state,
        })
        .collect();
    // `loads` is sorted by uuid, like the members.
    for group in metadata.groups.values().filter(|group| group.kind != GroupKind::Metadata) {
        for (index, replica) in group.replicas.iter().enumerate() {
            if let Ok(found) = loads.binary_search_by_key(&replica.node, |load| load.node) {
                loads[found].replicas += 1;
                loads[found].leaders += u32::from(index == 0);
            }
        }
    }
    loads
}

/// Gives new replica ids to the nodes of a new group.
pub(super) fn new_group(
    metadata: &mut MetadataState,
    kind: GroupKind,
    nodes: Vec<NodeUuid>,
) -> GroupRecord {
    let replica = |node| Replica { id: metadata.next_replica(), node, voter: true };
    let replicas: Vec<Replica> = nodes.into_iter().map(replica).collect();
    let founders = replicas.iter().map(|replica| replica.id).collect();
    GroupRecord { kind, replicas, founders, retiring: Vec::new(), topic_was: None }
}

fn place_coordinators(metadata: &mut MetadataState, count: u32) {
    let members = u32::try_from(metadata.nodes.len()).expect("at most NODES_MAX nodes");
    let replicas =
        replication_factor(0, members, metadata.level).expect("the members were checked");
    let mut placement = Placement::new(loads(metadata));
    for index in 0..count {
        let group = new_group(metadata, GroupKind::Coordinator, placement.place(replicas));
        metadata.groups.insert(GroupId(GroupId::COORDINATOR_FIRST.0 + index), group);
    }
}

fn add_node(metadata: &mut MetadataState, node: &NodeSpec) {
    metadata.nodes.insert(node.uuid, record_of(node));
    let id = metadata.next_replica();
    let group = metadata_group(metadata);
    let voters = group.replicas.iter().filter(|replica| replica.voter).count();
    let voter = voters < METADATA_VOTERS_MAX;
    group.replicas.push(Replica { id, node: node.uuid, voter });
}

/// Moves all replicas of `old` to `new`, under new replica ids. Returns their number.
fn replace_node(metadata: &mut MetadataState, old: NodeUuid, new: &NodeSpec) -> u32 {
    metadata.nodes.insert(new.uuid, record_of(new));
    if let Some(record) = metadata.nodes.get_mut(&old) {
        record.replaced_by = Some(new.uuid);
    }
    let mut replaced = 0;
    let mut id = metadata.replica_next;
    for group in metadata.groups.values_mut() {
        for replica in group.replicas.iter_mut().filter(|replica| replica.node == old) {
            let kept = zoo::is(Bug::WipedKeepsId);
            group.retiring.extend((!kept).then_some(*replica));
            let given = if kept { replica.id } else { id };
            *replica = Replica { id: given, node: new.uuid, voter: replica.voter };
            id.0 += 1;
            replaced += 1;
        }
    }
    metadata.replica_next = id;
    assert!(replaced > 0, "{old} had no replica of the metadata group");
    replaced
}

pub(super) fn metadata_group(metadata: &mut MetadataState) -> &mut GroupRecord {
    metadata.groups.get_mut(&GroupId::METADATA).expect("made by the bootstrap, never deleted")
}

fn check_bootstrap(bootstrap: &Bootstrap) -> Result<(), InvalidBootstrapError> {
    if bootstrap.members.is_empty() {
        return Err(InvalidBootstrapError::NoMembers);
    }
    if bootstrap.members.len() > NODES_MAX {
        return Err(InvalidBootstrapError::TooManyMembers);
    }
    if !(1..=COORDINATORS_MAX).contains(&bootstrap.coordinators) {
        return Err(InvalidBootstrapError::Coordinators);
    }
    let mut labels = BTreeSet::new();
    let mut nodes = BTreeSet::new();
    for member in &bootstrap.members {
        if !labels.insert(member.label) {
            return Err(InvalidBootstrapError::LabelTwice { label: member.label });
        }
        if !nodes.insert(member.uuid) {
            return Err(InvalidBootstrapError::NodeTwice { node: member.uuid });
        }
    }
    match founding_level(bootstrap) {
        Some(_) => Ok(()),
        None => Err(InvalidBootstrapError::Levels),
    }
}

/// A new cluster starts at the highest feature level that all its members support.
fn founding_level(bootstrap: &Bootstrap) -> Option<FeatureLevel> {
    FeatureRange::highest_common(bootstrap.members.iter().map(|member| member.version.levels()))
}

fn record_of(node: &NodeSpec) -> NodeRecord {
    NodeRecord {
        label: node.label,
        address: node.address.clone(),
        version: node.version.clone(),
        replaced_by: None,
        node_state: NodeState::Active,
        rack: None,
        kafka_address: None,
        more_addresses: MoreAddresses::default(),
    }
}
