//! Gives partition replicas their topic's settings, from the metadata that this node has applied.

use node_core::metadata::MetadataState;
use node_core::topic_config::TopicConfig;
use node_schemas::SchemaRegistry;

use super::ClusterNode;
use node_partition::{EventRules, Partition};

impl ClusterNode {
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
        EventRules::new(metadata.level(), config.event_mapping(), self.schema_registry(metadata))
    }

    pub fn schema_registry(&self, metadata: &MetadataState) -> SchemaRegistry {
        self.schema_registries.at(metadata.settings().schema_registry())
    }
}
