//! Applies the commands that create, grow, change and delete topics, and drops retired replicas.

use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use super::TopicRecord;
use super::placement::{Placement, replication_factor};
use super::{
    AddPartitions, Assignment, CreateTopic, GroupKind, MetadataOutcome, MetadataState, NodeRecord,
    NodeState, PlacementError,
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
        let replicas = self.replicas_of_new(create.replication_factor)?;
        self.check_group_limit(wanted)?;
        self.check_assignment(assignment, wanted, replicas)?;
        self.check_settings_limit(&Overrides::default(), &create.config.overrides)?;
        Ok(replicas)
    }

    pub(super) fn create_topic(
        &mut self,
        create: &CreateTopic,
        assignment: Option<&Assignment>,
    ) -> MetadataOutcome {
        match self.topics.get(&create.name) {
            Some(topic) if topic.id == create.id => return MetadataOutcome::TopicCreated,
            // Otherwise an append to the new topic could be acknowledged by the deleted one.
            None if self.remains_of(&create.name).next().is_some() => {
                return MetadataOutcome::TopicNotGone;
            }
            Some(_) | None => {}
        }
        let replicas = match self.may_create_topic(create, assignment) {
            Ok(replicas) => replicas,
            Err(refused) => return refused,
        };
        let numbers = 0..create.partitions;
        let partitions = self.place_partitions(create.id, numbers, replicas, assignment);
        let topic = TopicRecord {
            id: create.id,
            replication_factor: replicas,
            config: create.config.clone(),
            partitions,
            created_at: create.time,
            lineage: Arc::default(),
        };
        self.topics.insert(create.name.clone(), topic);
        MetadataOutcome::TopicCreated
    }

    /// Validates a new partition count.
    ///
    /// # Errors
    ///
    /// The outcome with which apply would reject the command.
    pub fn may_add_partitions(&self, add: &AddPartitions) -> Result<(), MetadataOutcome> {
        self.may_add_assigned_partitions(add, None)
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
            Some(more) => {
                // Keep the topic's factor even if a new topic could not have it, such as 2.
                let wanted = topic.replication_factor;
                let nodes = self.nodes_for_new();
                if wanted > nodes {
                    return Err(MetadataOutcome::InvalidReplication { wanted, nodes });
                }
                self.check_group_limit(more)?;
                self.check_assignment(assignment, more, wanted)
            }
        }
    }

    pub(super) fn add_partitions(
        &mut self,
        add: &AddPartitions,
        assignment: Option<&Assignment>,
    ) -> MetadataOutcome {
        if let Err(refused) = self.may_add_assigned_partitions(add, assignment) {
            return refused;
        }
        let topic = &self.topics[&add.name];
        let has = u32::try_from(topic.partitions.len()).expect("at most the limit");
        let replicas = topic.replication_factor;
        let mut more = self.place_partitions(add.id, has..add.partitions, replicas, assignment);
        let topic = self.topics.get_mut(&add.name).expect("it was just there");
        topic.partitions.append(&mut more);
        MetadataOutcome::PartitionsAdded
    }

    pub(super) fn alter_topic(
        &mut self,
        name: &TopicName,
        changes: &[ConfigChange],
    ) -> MetadataOutcome {
        match self.topics.get_mut(name).map(|topic| topic.config.alter(changes)) {
            None => MetadataOutcome::UnknownTopic,
            Some(Ok(())) => MetadataOutcome::TopicAltered,
            Some(Err(_)) => MetadataOutcome::SettingFixed,
        }
    }

    pub(super) fn delete_topic(&mut self, name: &TopicName, id: TopicId) -> MetadataOutcome {
        if self.topics.get(name).is_none_or(|topic| topic.id != id) {
            return MetadataOutcome::UnknownTopic;
        }
        let topic = self.topics.remove(name).expect("it was just there");
        self.forget_restore_of(id);
        self.retire_topic(name, topic);
        MetadataOutcome::TopicDeleted
    }

    pub(super) fn retire_topic(&mut self, name: &TopicName, topic: TopicRecord) {
        // Below that level snapshots can't store the name, and all replicas must have equal state.
        let known = self.level >= FeatureLevel::MEMBERSHIP;
        for partition in topic.partitions {
            let group = self.groups.get_mut(&partition).expect("made with its topic");
            group.retiring.append(&mut group.replicas);
            group.topic_was = known.then(|| name.clone());
        }
    }

    pub(super) fn settle(&mut self, id: GroupId, gone: &[ReplicaId]) -> MetadataOutcome {
        let Some(group) = self.groups.get_mut(&id) else {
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
            self.groups.remove(&id);
        }
        for node in nodes {
            self.forget_if_unused(node);
        }
        MetadataOutcome::Settled { retiring }
    }

    /// The number of nodes that can take replicas of a new partition.
    fn nodes_for_new(&self) -> u32 {
        let takes = |(_, node): &(_, &NodeRecord)| node.node_state != NodeState::Removing;
        let nodes = self.members().filter(takes).count();
        u32::try_from(nodes).expect("at most NODES_MAX nodes")
    }

    /// The replicas of a new topic that asks for no number.
    #[must_use]
    pub fn replication_factor_default(&self) -> u32 {
        self.replicas_of_new(0).unwrap_or(1)
    }

    /// Resolves the requested replication factor of a new topic.
    fn replicas_of_new(&self, wanted: u32) -> Result<u32, MetadataOutcome> {
        replication_factor(wanted, self.nodes_for_new(), self.level).map_err(|refused| {
            let wanted = refused.wanted;
            let nodes = refused.nodes;
            MetadataOutcome::InvalidReplication { wanted, nodes }
        })
    }

    fn check_group_limit(&self, partitions: u32) -> Result<(), MetadataOutcome> {
        let groups = usize::try_from(partitions).ok().map(|more| self.groups.len() + more);
        let has_ids = self.group_next.0.saturating_add(partitions) <= GROUP_IDS_MAX;
        if groups.is_some_and(|groups| groups <= GROUPS_MAX) && has_ids {
            Ok(())
        } else {
            let limit = u32::try_from(GROUPS_MAX).expect("a small constant");
            Err(MetadataOutcome::TooManyGroups { limit })
        }
    }

    /// Validates a client's assignment against the number of new partitions and their replicas.
    fn check_assignment(
        &self,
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
            self.nodes.get(node).is_some_and(|record| {
                record.is_member() && record.node_state != NodeState::Removing
            })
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
        &mut self,
        topic: TopicId,
        numbers: Range<u32>,
        replicas: u32,
        assignment: Option<&Assignment>,
    ) -> Vec<GroupId> {
        let count = numbers.end - numbers.start;
        let mut assigned = assignment.into_iter().flat_map(|assignment| &assignment.0);
        let first = self.group_next.0;
        self.group_next = GroupId(first + count);
        let mut placement = Placement::new(self.loads());
        let new_partition = |(index, id)| {
            let kind = GroupKind::Partition { topic, index };
            let chosen = assigned.next().map_or(&[][..], Vec::as_slice);
            let group = self.new_group(kind, placement.place_with(chosen, replicas));
            self.groups.insert(GroupId(id), group);
            GroupId(id)
        };
        numbers.zip(first..).map(new_partition).collect()
    }
}
