//! Gives partition replicas their topic's settings, from the metadata that this node has applied.

use node_core::ids::{GroupId, TopicName};
use node_core::metadata::{GroupKind, MetadataState, TopicRecord};
use node_core::topic_config::TopicConfig;
use node_schemas::SchemaRegistry;

use super::ReplicaHost;
use node_partition::{CleanPolicy, EventRules, Partition};

impl ReplicaHost {
    /// Reads the metadata itself: an older copy from a caller would undo a later change, and each
    /// change of the event rules makes the replica build its index again.
    pub fn refresh_config(&self, partition: &Partition) {
        let metadata = self.metadata();
        if let Some(topic) = topic_of(&metadata, &partition.topic, partition.group()) {
            partition.set_event_rules(self.event_rules(&metadata, &topic.config));
            partition.set_config(topic.config.clone());
        }
    }

    /// The rules by which the events of a topic are read.
    pub fn event_rules(&self, metadata: &MetadataState, config: &TopicConfig) -> EventRules {
        let (mapping, schemas) = (config.event_mapping(), self.schema_registry(metadata));
        let rules = EventRules::new(metadata.level(), mapping, schemas);
        if config.has_tags() { rules.with_tags(config.events.indexed) } else { rules }
    }

    /// `None` if the partition has nothing to do with the cleaner.
    pub fn clean_policy(
        &self,
        metadata: &MetadataState,
        partition: &Partition,
    ) -> Option<CleanPolicy> {
        let topic = topic_of(metadata, &partition.topic, partition.group())?;
        let mut policy =
            CleanPolicy::of(metadata, topic, &partition.view(), self.clock().now_ms())?;
        // A clock that is far ahead would remove young records and tombstones.
        policy.compaction.take_if(|_| !self.liveness.clock_is_trusted());
        Some(policy)
    }

    pub fn schema_registry(&self, metadata: &MetadataState) -> SchemaRegistry {
        self.schema_registries.at(metadata.settings().schema_registry())
    }
}

/// The topic that has this group. The name alone can be that of an earlier topic, as in the
/// metadata of a node that has just started, or of a later one.
fn topic_of<'a>(
    metadata: &'a MetadataState,
    name: &TopicName,
    group: GroupId,
) -> Option<&'a TopicRecord> {
    let GroupKind::Partition { index, .. } = metadata.groups().get(&group)?.kind else {
        return None;
    };
    let index = usize::try_from(index).ok()?;
    metadata.any_topic(name).filter(|topic| topic.partitions.get(index) == Some(&group))
}

#[cfg(test)]
mod tests {
    use node_core::ids::{ClusterId, NodeLabel, NodeUuid, TopicId};
    use node_core::metadata::{Bootstrap, CreateTopic, MetadataCommand, NodeSpec};
    use node_core::position::RaftPosition;
    use node_core::time::EntryTime;
    use uuid::Uuid;

    use super::*;

    #[test]
    fn a_partition_gets_no_settings_of_another_topic_with_its_name() {
        let (mut metadata, mut index) = (MetadataState::default(), 0);
        let mut apply = |command| {
            index += 1;
            metadata.apply(RaftPosition { term: 1, index }, &command);
            metadata.clone()
        };
        let (id, name) = (Uuid::from_u128, "t".parse::<TopicName>().unwrap());
        let members = vec![NodeSpec {
            uuid: NodeUuid(id(1)),
            label: NodeLabel(1),
            address: "127.0.0.1:1".parse().unwrap(),
            version: "0.1.0".parse().unwrap(),
        }];
        let cluster_id = ClusterId(id(2));
        apply(MetadataCommand::Bootstrap(Bootstrap { cluster_id, members, coordinators: 1 }));
        let create = |number| {
            MetadataCommand::CreateTopic(CreateTopic {
                name: name.clone(),
                id: TopicId(id(number)),
                partitions: 2,
                replication_factor: 1,
                config: TopicConfig::default(),
                time: EntryTime::from_ms(1),
            })
        };
        let earlier = apply(create(3));
        apply(MetadataCommand::DeleteTopic { name: name.clone(), id: TopicId(id(3)) });
        let later = apply(create(4));
        for (own, other) in [(&earlier, &later), (&later, &earlier)] {
            let topic = &own.topics()[&name];
            let group = topic.partitions[1];
            assert_eq!(topic_of(own, &name, group).map(|it| it.id), Some(topic.id));
            assert!(topic_of(other, &name, group).is_none());
        }
    }
}
