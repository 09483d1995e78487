//! Applying the commands about topics: making, growing, changing and deleting them, and taking
//! replicas that have retired off the books.

use std::collections::BTreeSet;
use std::ops::Range;

use super::TopicRecord;
use super::placement::{Placement, replication_factor};
use super::{
    AddPartitions, CreateTopic, GroupKind, MetadataOutcome, MetadataState, NodeRecord, Standing,
};
use crate::features::FeatureLevel;
use crate::ids::{GroupId, ReplicaId, TopicId, TopicName};
use crate::limits::{GROUPS_MAX, TOPIC_PARTITIONS_MAX};
use crate::topic_config::ConfigChange;

impl MetadataState {
    pub(super) fn create_topic(&mut self, create: &CreateTopic) -> MetadataOutcome {
        if let Some(topic) = self.topics.get(&create.name) {
            return if topic.id == create.id {
                MetadataOutcome::TopicCreated
            } else {
                MetadataOutcome::TopicExists { id: topic.id }
            };
        }
        // What is appended by name must not get into a log that is gone.
        if self.remains_of(&create.name).next().is_some() {
            return MetadataOutcome::TopicNotGone;
        }
        let wanted = create.partitions;
        if !(1..=TOPIC_PARTITIONS_MAX).contains(&wanted) {
            return MetadataOutcome::InvalidPartitions { wanted, limit: TOPIC_PARTITIONS_MAX };
        }
        let placed = self.replicas_of_new(create.replication_factor).and_then(|replicas| {
            Ok((replicas, self.place_partitions(create.id, 0..wanted, replicas)?))
        });
        let (replicas, partitions) = match placed {
            Ok(placed) => placed,
            Err(refused) => return refused,
        };
        let topic = TopicRecord {
            id: create.id,
            replication_factor: replicas,
            config: create.config.clone(),
            partitions,
            created_at: create.time,
        };
        self.topics.insert(create.name.clone(), topic);
        MetadataOutcome::TopicCreated
    }

    /// Whether a topic can have so many partitions.
    ///
    /// # Errors
    /// What apply would answer.
    pub fn may_add_partitions(&self, add: &AddPartitions) -> Result<(), MetadataOutcome> {
        let topic = self.topics.get(&add.name).filter(|topic| topic.id == add.id);
        let topic = topic.ok_or(MetadataOutcome::UnknownTopic)?;
        let (wanted, limit) = (add.partitions, TOPIC_PARTITIONS_MAX);
        let has = u32::try_from(topic.partitions.len()).expect("at most the limit");
        match wanted.checked_sub(has) {
            None => Err(MetadataOutcome::FewerPartitions { has }),
            Some(0) => Ok(()),
            Some(_) if wanted > limit => Err(MetadataOutcome::InvalidPartitions { wanted, limit }),
            // A key's versions are counted where its records are.
            Some(_) if topic.config.keys_indexed || topic.config.events.ids_unique => {
                Err(MetadataOutcome::KeysStay)
            }
            Some(more) => {
                // Also where a new topic could not have as many: two, once there are more nodes.
                let (wanted, nodes) = (topic.replication_factor, self.nodes_for_new());
                if wanted > nodes {
                    return Err(MetadataOutcome::InvalidReplication { wanted, nodes });
                }
                self.has_room_for(more)
            }
        }
    }

    pub(super) fn add_partitions(&mut self, add: &AddPartitions) -> MetadataOutcome {
        if let Err(refused) = self.may_add_partitions(add) {
            return refused;
        }
        let topic = &self.topics[&add.name];
        let has = u32::try_from(topic.partitions.len()).expect("at most the limit");
        let replicas = topic.replication_factor;
        match self.place_partitions(add.id, has..add.partitions, replicas) {
            Err(refused) => refused,
            Ok(mut more) => {
                let topic = self.topics.get_mut(&add.name).expect("it was just there");
                topic.partitions.append(&mut more);
                MetadataOutcome::PartitionsAdded
            }
        }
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
        // Below that level no snapshot could keep it, and every replica must know the same.
        let known = self.level >= FeatureLevel::MEMBERSHIP;
        for partition in topic.partitions {
            let group = self.groups.get_mut(&partition).expect("made with its topic");
            group.retiring.append(&mut group.replicas);
            group.topic_was = known.then(|| name.clone());
        }
        MetadataOutcome::TopicDeleted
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

    /// Nodes that may get replicas of a new partition.
    fn nodes_for_new(&self) -> u32 {
        let takes = |(_, node): &(_, &NodeRecord)| node.standing != Standing::Removing;
        let nodes = self.members().filter(takes).count();
        u32::try_from(nodes).expect("at most NODES_MAX nodes")
    }

    /// Replicas that a new topic's partitions get, where so many are wanted.
    fn replicas_of_new(&self, wanted: u32) -> Result<u32, MetadataOutcome> {
        replication_factor(wanted, self.nodes_for_new(), self.level).map_err(|refused| {
            let (wanted, nodes) = (refused.wanted, refused.nodes);
            MetadataOutcome::InvalidReplication { wanted, nodes }
        })
    }

    fn has_room_for(&self, partitions: u32) -> Result<(), MetadataOutcome> {
        let groups = usize::try_from(partitions).ok().map(|more| self.groups.len() + more);
        let has_ids = self.group_next.0.checked_add(partitions).is_some();
        match groups.is_some_and(|groups| groups <= GROUPS_MAX) && has_ids {
            true => Ok(()),
            false => {
                let limit = u32::try_from(GROUPS_MAX).expect("a small constant");
                Err(MetadataOutcome::TooManyGroups { limit })
            }
        }
    }

    /// Makes the groups of a topic's partitions with these numbers.
    fn place_partitions(
        &mut self,
        topic: TopicId,
        numbers: Range<u32>,
        replicas: u32,
    ) -> Result<Vec<GroupId>, MetadataOutcome> {
        let count = numbers.end - numbers.start;
        self.has_room_for(count)?;
        let first = self.group_next.0;
        self.group_next = GroupId(first + count);
        let mut placement = Placement::new(self.loads());
        let place = |(index, id)| {
            let kind = GroupKind::Partition { topic, index };
            let group = self.new_group(kind, placement.place(replicas));
            self.groups.insert(GroupId(id), group);
            GroupId(id)
        };
        Ok(numbers.zip(first..).map(place).collect())
    }
}
