//! Gives partition replicas their topic's settings, from the metadata that this node has applied.

use node_core::metadata::MetadataState;
use node_core::topic_config::TopicConfig;
use node_schemas::SchemaRegistry;

use super::ReplicaHost;
use node_partition::{CleanPolicy, EventRules, Partition};

impl ReplicaHost {
    /// Reads the metadata itself: an older copy from a caller would undo a later change, and each
    /// change of the event rules makes the replica build its index again.
    pub fn refresh_config(&self, partition: &Partition) {
        let metadata = self.metadata();
        if let Some(topic) = metadata.any_topic(&partition.topic) {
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
        let topic = metadata.any_topic(&partition.topic)?;
        if !topic.partitions.contains(&partition.group()) {
            return None;
        }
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
