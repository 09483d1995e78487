//! The partition that appends go to, with what they have to know of its topic.

use std::sync::Arc;

use node_partition::{AppendError, Partition};
use node_replica::cluster_node::ClusterNode;

use super::AppendRequest;
use crate::accept::Acceptance;
use crate::error::ApiError;
use crate::names::TopicPartition;
use crate::transactions::Scope;
use crate::unacknowledged::Turn;
use crate::validate::Rules;
use crate::{KeyVersion, route};

/// A local leader, and its topic's settings as they were when it was looked up.
#[derive(Clone)]
pub(super) struct AppendTarget {
    pub(super) cluster_node: Arc<ClusterNode>,
    pub(super) rules: Arc<Rules>,
}

/// The key versions that an append expects.
pub(super) struct Expected {
    pub(super) versions: Vec<KeyVersion>,
    pub(super) confirms_load: bool,
}

impl AppendTarget {
    pub(super) fn new(
        cluster_node: Arc<ClusterNode>,
        partition: Arc<Partition>,
        name: TopicPartition,
        request: &AppendRequest,
        user: Option<&str>,
    ) -> Result<Self, ApiError> {
        let metadata = cluster_node.metadata();
        let topic = &name.topic;
        let record = metadata.topics().get(topic);
        let count = record.and_then(|record| u32::try_from(record.partitions.len()).ok());
        // A replica opens with the settings it was created with and learns of changes later, so the
        // metadata's settings are preferred, unless they are those of another topic of this name.
        let is_own = metadata.partition_group(topic, name.number) == Some(partition.group());
        let config = record.filter(|_| is_own).map(|record| record.config.clone());
        let config = config.unwrap_or_else(|| partition.config());
        let reads_events = config.events.ids_unique || config.has_tags();
        let now_ms = cluster_node.clock().now_ms();
        let acceptance = config.accept().map(|condition| Acceptance {
            condition: condition.to_owned(),
            events: cluster_node.event_rules(&metadata, &config),
            user: user.map(str::to_owned),
            append_time_ms: config.timestamps.log_append_time.then_some(now_ms.cast_signed()),
        });
        let rules = Rules {
            acceptance,
            events: reads_events.then(|| cluster_node.event_rules(&metadata, &config)),
            tag_paths: config.has_tags().then(|| config.tag_paths()),
            partition,
            partition_count: count.ok_or_else(|| ApiError::unknown_topic(topic.as_str()))?,
            name,
            config,
            protocol: request.protocol,
            is_atomic: matches!(request.scope, Scope::Atomic { .. }),
            level: metadata.level(),
            now_ms,
        };
        Ok(Self { cluster_node, rules: Arc::new(rules) })
    }

    pub(super) fn partition(&self) -> &Arc<Partition> {
        &self.rules.partition
    }

    /// Whether the topic indexes its keys by now.
    pub(super) fn has_become_indexed(&self, request: &AppendRequest) -> Result<bool, ApiError> {
        let (partition, name) = (self.partition().clone(), self.rules.name.clone());
        let now = Self::new(self.cluster_node.clone(), partition, name, request, None)?;
        Ok(now.rules.config.keys_indexed)
    }

    /// Returns whether a producer that the partition does not know may start at any sequence
    /// number. That is safe only if none of its earlier batches can still arrive.
    pub(super) fn takes_any_sequence(&self, turn: Turn) -> bool {
        match turn {
            // Producers retry in order, so no earlier batch is outstanding.
            Turn::Retry => true,
            // An earlier batch may have gone to a previous leader, unseen by this node. Even a
            // partition with a single replica has had another leader if it was moved. If this batch
            // is rejected, the producer resends the earlier one first.
            Turn::First => {
                let is_only_node = self.cluster_node.metadata().members().count() == 1;
                is_only_node || self.partition().raft().summary().term <= 1
            }
            Turn::Later => false,
        }
    }

    pub(super) fn map_error(&self, failure: AppendError, expected: &Expected) -> ApiError {
        let name = self.rules.name.to_string();
        let leader = match &failure {
            AppendError::VersionConflict { index, version } => {
                let index = usize::try_from(*index).unwrap_or(usize::MAX);
                let key = expected.versions.get(index).map_or(&[][..], |expected| &expected.key);
                let conflict = match expected.confirms_load {
                    true => ApiError::load_conflict,
                    false => ApiError::version_conflict,
                };
                return conflict(&name, key, *version);
            }
            AppendError::NotLeader { leader } => {
                route::leader_address(&self.cluster_node, self.partition().group(), *leader)
            }
            _ => None,
        };
        ApiError::of_append(failure, &name, leader)
    }
}
