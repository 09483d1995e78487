//! Applies the commands that create, grow, change and delete topics, and drops retired replicas.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::TopicRecord;
use super::placement::{Placement, replication_factor};
use super::{
    AddPartitions, Assignment, CreateTopic, GroupKind, MetadataOutcome, MetadataState, NodeRecord,
    NodeState, PlacementError, nodes, restores, settings,
};
use crate::features::FeatureLevel;
use crate::ids::{GroupId, NodeUuid, ReplicaId, TopicId, TopicName};
use crate::limits::{GROUP_IDS_MAX, GROUPS_MAX, TOPIC_PARTITIONS_MAX};
use crate::settings::Overrides;
use crate::topic_config::ConfigChange;

impl MetadataState {
    /// Validates a new topic, and returns its replication factor.
    ///
    /// # Errors
    ///
    /// The outcome with which apply would reject the command.
    pub fn may_create_topic(
        &self,
        create: &CreateTopic,
        assignment: Option<&Assignment>,
    ) -> Result<u32, MetadataOutcome> {
        if let Some(topic) = self.topics.get(&create.name) {
            return Err(MetadataOutcome::TopicExists { id: topic.id });
        }
        if self.hidden.contains_key(&create.name) {
            return Err(MetadataOutcome::TopicRestoring);
        }
        let wanted = create.partitions;
        if !(1..=TOPIC_PARTITIONS_MAX).contains(&wanted) {
            return Err(MetadataOutcome::InvalidPartitions { wanted, limit: TOPIC_PARTITIONS_MAX });
        }
        let replicas = replicas_of_new(self, create.replication_factor)?;
        check_group_limit(self, wanted)?;
        check_assignment(self, assignment, wanted, replicas)?;
        settings::check_settings_limit(self, &Overrides::default(), &create.config.overrides)?;
        Ok(replicas)
    }

    /// Validates a new partition count, and the client's replica assignment if there is one.
    ///
    /// # Errors
    ///
    /// The outcome with which apply would reject the command.
    pub fn may_add_assigned_partitions(
        &self,
        add: &AddPartitions,
        assignment: Option<&Assignment>,
    ) -> Result<(), MetadataOutcome> {
        let topic = self.topics.get(&add.name).filter(|topic| topic.id == add.id);
        let topic = topic.ok_or(MetadataOutcome::UnknownTopic)?;
        let wanted = add.partitions;
        let limit = TOPIC_PARTITIONS_MAX;
        let has = u32::try_from(topic.partitions.len()).expect("at most the limit");
        match wanted.checked_sub(has) {
            None => Err(MetadataOutcome::FewerPartitions { has }),
            Some(0) => Ok(()),
            Some(_) if wanted > limit => Err(MetadataOutcome::InvalidPartitions { wanted, limit }),
            // Key versions and event ids are tracked per partition, so the mapping must not change.
            Some(_) if topic.config.keys_indexed || topic.config.events.ids_unique => {
                Err(MetadataOutcome::KeysStay)
            }
            Some(_) if topic.config.has_tags() => Err(MetadataOutcome::KeysStay),
            Some(more) => {
                // Keep the topic's factor even if a new topic could not have it, such as 2.
                let wanted = topic.replication_factor;
                let nodes = nodes_for_new(self);
                if wanted > nodes {
                    return Err(MetadataOutcome::InvalidReplication { wanted, nodes });
                }
                check_group_limit(self, more)?;
                check_assignment(self, assignment, more, wanted)
            }
        }
    }

    /// The replicas of a new topic that asks for no number.
    #[must_use]
    pub fn replication_factor_default(&self) -> u32 {
        replicas_of_new(self, 0).unwrap_or(1)
    }
}

pub(super) fn create_topic(
    metadata: &mut MetadataState,
    create: &CreateTopic,
    assignment: Option<&Assignment>,
) -> MetadataOutcome {
    match metadata.topics.get(&create.name) {
        Some(topic) if topic.id == create.id => return MetadataOutcome::TopicCreated,
        // Otherwise an append to the new topic could be acknowledged by the deleted one.
        None if metadata.remains_of(&create.name).next().is_some() => {
            return MetadataOutcome::TopicNotGone;
        }
        Some(_) | None => {}
    }
    let replicas = match metadata.may_create_topic(create, assignment) {
        Ok(replicas) => replicas,
        Err(refused) => return refused,
    };
    let numbers = 0..create.partitions;
    let partitions = place_partitions(metadata, create.id, numbers, replicas, assignment);
    let topic = TopicRecord {
        id: create.id,
        replication_factor: replicas,
        config: create.config.clone(),
        partitions,
        created_at: create.time,
        lineage: Arc::default(),
    };
    metadata.topics.insert(create.name.clone(), topic);
    MetadataOutcome::TopicCreated
}

pub(super) fn add_partitions(
    metadata: &mut MetadataState,
    add: &AddPartitions,
    assignment: Option<&Assignment>,
) -> MetadataOutcome {
    if let Err(refused) = metadata.may_add_assigned_partitions(add, assignment) {
        return refused;
    }
    let topic = &metadata.topics[&add.name];
    let has = u32::try_from(topic.partitions.len()).expect("at most the limit");
    let replicas = topic.replication_factor;
    let mut more = place_partitions(metadata, add.id, has..add.partitions, replicas, assignment);
    let topic = metadata.topics.get_mut(&add.name).expect("it was just there");
    topic.partitions.append(&mut more);
    MetadataOutcome::PartitionsAdded
}

pub(super) fn alter_topic(
    metadata: &mut MetadataState,
    name: &TopicName,
    changes: &[ConfigChange],
) -> MetadataOutcome {
    match metadata.topics.get_mut(name).map(|topic| topic.config.alter(changes)) {
        None => MetadataOutcome::UnknownTopic,
        Some(Ok(())) => MetadataOutcome::TopicAltered,
        Some(Err(_)) => MetadataOutcome::SettingFixed,
    }
}

pub(super) fn delete_topic(
    metadata: &mut MetadataState,
    name: &TopicName,
    id: TopicId,
) -> MetadataOutcome {
    if metadata.topics.get(name).is_none_or(|topic| topic.id != id) {
        return MetadataOutcome::UnknownTopic;
    }
    let topic = metadata.topics.remove(name).expect("it was just there");
    restores::forget_restore_of(metadata, id);
    retire_topic(metadata, name, topic);
    MetadataOutcome::TopicDeleted
}

pub(super) fn retire_topic(metadata: &mut MetadataState, name: &TopicName, topic: TopicRecord) {
    // Below that level snapshots can't store the name, and all replicas must have equal state.
    let known = metadata.level >= FeatureLevel::MEMBERSHIP;
    for partition in topic.partitions {
        let group = metadata.groups.get_mut(&partition).expect("made with its topic");
        group.retiring.append(&mut group.replicas);
        group.topic_was = known.then(|| name.clone());
    }
}

pub(super) fn settle(
    metadata: &mut MetadataState,
    id: GroupId,
    gone: &[ReplicaId],
) -> MetadataOutcome {
    let Some(group) = metadata.groups.get_mut(&id) else {
        return MetadataOutcome::UnknownGroup { group: id };
    };
    let mut nodes = BTreeSet::new();
    group.retiring.retain(|old| {
        let settled = gone.contains(&old.id);
        if settled {
            nodes.insert(old.node);
        }
        !settled
    });
    let retiring = u32::try_from(group.retiring.len()).expect("at most one per node");
    if group.is_deleted() && group.retiring.is_empty() {
        metadata.groups.remove(&id);
    }
    for node in nodes {
        nodes::forget_if_unused(metadata, node);
    }
    MetadataOutcome::Settled { retiring }
}

/// The number of nodes that can take replicas of a new partition.
fn nodes_for_new(metadata: &MetadataState) -> u32 {
    let takes = |(_, node): &(_, &NodeRecord)| node.node_state != NodeState::Removing;
    let nodes = metadata.members().filter(takes).count();
    u32::try_from(nodes).expect("at most NODES_MAX nodes")
}

/// Resolves the requested replication factor of a new topic.
fn replicas_of_new(metadata: &MetadataState, wanted: u32) -> Result<u32, MetadataOutcome> {
    replication_factor(wanted, nodes_for_new(metadata), metadata.level).map_err(|refused| {
        let wanted = refused.wanted;
        let nodes = refused.nodes;
        MetadataOutcome::InvalidReplication { wanted, nodes }
    })
}

fn check_group_limit(metadata: &MetadataState, partitions: u32) -> Result<(), MetadataOutcome> {
    let groups = usize::try_from(partitions).ok().map(|more| metadata.groups.len() + more);
    let has_ids = metadata.group_next.0.saturating_add(partitions) <= GROUP_IDS_MAX;
    if groups.is_some_and(|groups| groups <= GROUPS_MAX) && has_ids {
        Ok(())
    } else {
        let limit = u32::try_from(GROUPS_MAX).expect("a small constant");
        Err(MetadataOutcome::TooManyGroups { limit })
    }
}

/// Validates a client's assignment against the number of new partitions and their replicas.
fn check_assignment(
    metadata: &MetadataState,
    assignment: Option<&Assignment>,
    partitions: u32,
    replicas: u32,
) -> Result<(), MetadataOutcome> {
    let Some(Assignment(lists)) = assignment else { return Ok(()) };
    let fits = |nodes: &Vec<NodeUuid>| {
        u32::try_from(nodes.len()).is_ok_and(|count| (1..=replicas).contains(&count))
    };
    if u32::try_from(lists.len()) != Ok(partitions) || !lists.iter().all(fits) {
        return Err(MetadataOutcome::NotPlaced { fault: PlacementError::Count });
    }
    let takes = |node: &NodeUuid| {
        metadata
            .nodes
            .get(node)
            .is_some_and(|record| record.is_member() && record.node_state != NodeState::Removing)
    };
    let is_valid = |nodes: &Vec<NodeUuid>| {
        nodes.iter().all(takes) && nodes.iter().collect::<BTreeSet<_>>().len() == nodes.len()
    };
    if lists.iter().all(is_valid) {
        Ok(())
    } else {
        Err(MetadataOutcome::NotPlaced { fault: PlacementError::Node })
    }
}

/// Creates the Raft groups of the partitions with these numbers. The caller must have checked
/// the group limit and the assignment.
fn place_partitions(
    metadata: &mut MetadataState,
    topic: TopicId,
    numbers: Range<u32>,
    replicas: u32,
    assignment: Option<&Assignment>,
) -> Vec<GroupId> {
    let count = numbers.end - numbers.start;
    let mut assigned = assignment.into_iter().flat_map(|assignment| &assignment.0);
    let first = metadata.group_next.0;
    metadata.group_next = GroupId(first + count);
    let mut placement = Placement::new(nodes::loads(metadata));
    let new_partition = |(index, id)| {
        let kind = GroupKind::Partition { topic, index };
        let chosen = assigned.next().map_or(&[][..], Vec::as_slice);
        let group = nodes::new_group(metadata, kind, placement.place_with(chosen, replicas));
        metadata.groups.insert(GroupId(id), group);
        GroupId(id)
    };
    numbers.zip(first..).map(new_partition).collect()
}
