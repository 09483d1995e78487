//! Stores what a node has found damaged as CloudEvents in the topic `_repairs`.

use std::sync::Arc;

use node_core::cluster_report::group_name;
use node_core::features::FeatureLevel;
use quipu_batch::{BatchBuilder, Compression};
use serde_json::json;
use tokio::time::sleep;

use crate::RequestContext;
use crate::system_topic::{self, SystemTopic};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

const EVENTS_AT_ONCE: usize = 500;

pub(crate) async fn store(ctx: &RequestContext, node: &Arc<ClusterNode>) {
    drop(node.watch_metadata().wait_for(|it| it.level() >= FeatureLevel::BLOCKS).await);
    loop {
        let findings = node.lifecycle().findings().take().await;
        let metadata = node.metadata();
        for findings in findings.chunks(EVENTS_AT_ONCE) {
            let mut batch = BatchBuilder::new(Compression::Lz4, usize::MAX);
            for finding in findings {
                let kind = if finding.is_repaired { "repaired" } else { "damaged" };
                let replica = group_name(&metadata, finding.group);
                let data =
                    json!({ "node": node.label().0, "replica": replica, "what": finding.what });
                let event = system_topic::event(ctx, format!("quipu.scrub.{kind}"), replica, &data);
                batch.push(&event).expect("the events are few and small");
            }
            let batch = batch.build(None).expect("it has an event");
            while SystemTopic::Repairs.send(ctx, node, batch.clone()).await.is_none() {
                sleep(limits::CLEANER_INTERVAL).await;
            }
        }
    }
}
