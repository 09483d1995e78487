//! The topics into which the nodes write events of their own. Each is created with its first event,
//! and deduplicates by event id, so resending is harmless.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use node_core::access::{AUDIT_ID, AUDIT_TOPIC, REPAIRS_ID};
use node_core::ids::{TopicId, TopicName};
use node_core::metadata::{CreateTopic, MetadataCommand};
use node_core::time::EntryTime;
use node_core::topic_config::{TopicConfig, parse_changes};
use quipu_batch::{Header, Record, names};
use quipu_proto::peer::v1 as pb;
use tokio::time::Instant;

use crate::append::{self, Append};
use crate::names::TopicPartition;
use crate::{ApiResult, RequestContext};
use node_replica::cluster_node::ClusterNode;
use node_runtime::env::random_uuid;
use node_runtime::limits;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SystemTopic {
    Audit,
    Repairs,
}

/// A CloudEvent of this node, whose key is its subject.
pub(crate) fn event(
    ctx: &RequestContext,
    kind: String,
    subject: String,
    data: &serde_json::Value,
) -> Record {
    let timestamp_ms = i64::try_from(ctx.node_ctx.clock.now_ms()).unwrap_or(0);
    let time = chrono::DateTime::from_timestamp_millis(timestamp_ms).unwrap_or_default();
    let headers = vec![
        Header::new("ce_specversion", "1.0"),
        Header::new(names::ID, random_uuid().to_string()),
        Header::new(names::SOURCE, format!("/nodes/{}", ctx.node_ctx.label)),
        Header::new(names::TYPE, kind),
        Header::new(names::SUBJECT, subject.clone()),
        Header::new("ce_time", format!("{time:?}")),
        Header::new("content-type", "application/json"),
    ];
    Record {
        timestamp_ms,
        key: Some(subject.into()),
        value: Some(data.to_string().into()),
        headers,
    }
}

impl SystemTopic {
    /// Appends a batch of events. This node must lead the topic's partition.
    pub fn append(self, node: Arc<ClusterNode>, batch: Bytes) -> BoxFuture<'static, ApiResult<()>> {
        Box::pin(async move {
            let append = Append {
                partition: TopicPartition { topic: self.name_and_id().0, number: 0 },
                batch,
                expect_end_offset: None,
                expect_versions: Vec::new(),
                within: limits::ACCESS_CALL_WITHIN,
            };
            append::validate_and_enqueue(node, append, Instant::now())
                .await?
                .answer()
                .await
                .map(drop)
        })
    }

    /// Sends a batch to the topic's leader, creating the topic if needed. Returns `None` if the
    /// batch must be sent again. The leader's configuration determines the topic's retention.
    pub(crate) async fn send(
        self,
        ctx: &RequestContext,
        node: &Arc<ClusterNode>,
        batch: Bytes,
    ) -> Option<()> {
        let ((name, id), metadata) = (self.name_and_id(), node.metadata());
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let days = format!("{}d", ctx.node_ctx.config.security.audit_days);
        let retention = ("retention.ms", days.as_str());
        let config =
            TopicConfig::from_pairs([retention, ("ids", "unique"), ("ids.window.ms", "1h")])
                .ok()?;
        let Some(topic) = metadata.topics().get(&name) else {
            let time = EntryTime::from_ms(node.clock().now_ms());
            let create =
                CreateTopic { name, id, partitions: 1, replication_factor: 0, config, time };
            drop(node.propose(MetadataCommand::CreateTopic(create), deadline).await);
            return None;
        };
        let (leader, _) =
            node.live_leader_of(*topic.partitions.first().filter(|_| topic.id == id)?)?;
        if leader.node != node.me() {
            let request = pb::StoreAuditRequest { cluster_id: node.cluster_id().into(), batch };
            let link = node.peer(leader.node)?;
            return match self {
                Self::Audit => link.store_audit(request).await.ok(),
                Self::Repairs => link.store_repairs(request).await.ok(),
            };
        }
        if topic.config.retention != config.retention {
            let changes = parse_changes([retention]).ok()?;
            drop(node.propose(MetadataCommand::AlterTopic { name, changes }, deadline).await);
        }
        self.append(node.clone(), batch).await.ok()
    }

    fn name_and_id(self) -> (TopicName, TopicId) {
        let (name, id) = match self {
            Self::Audit => (AUDIT_TOPIC, AUDIT_ID),
            Self::Repairs => ("_repairs", REPAIRS_ID),
        };
        (name.parse().expect("it is a valid name"), id)
    }
}
