//! The background tasks of access control: confirming that the tables are current, fetching the
//! keys of issuers, exchanging quota usage, and storing audit events. Also handles the requests
//! that other nodes send for these.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::join_all;
use quipu_proto::peer::v1 as pb;
use tokio::time::{Instant, sleep, timeout};

use super::Meter;
use crate::integrity::repairs;
use crate::system_topic::SystemTopic;
use crate::{RequestContext, route};
use node_raft::peer::PeerLink;
use node_replica::cluster_node::ClusterNode;
use node_runtime::config::Security;
use node_runtime::limits;

/// Runs the background tasks until the future is dropped.
pub async fn run(ctx: Arc<RequestContext>) {
    let cluster_node =
        ctx.bootstrap.watch().wait_for(Option::is_some).await.map(|current| current.clone());
    let Ok(Some(cluster_node)) = cluster_node else { return };
    let storing_repairs = Box::pin(repairs::store(&ctx, &cluster_node));
    if ctx.security_mode() == Security::Off {
        futures::join!(share_usage(&ctx, &cluster_node), storing_repairs);
        return;
    }
    let confirming = async {
        loop {
            confirm(&ctx, &cluster_node).await;
            ctx.access_state.login_throttle.forget_old();
            ctx.record_dropped();
            sleep(limits::ACCESS_CONFIRMED_EVERY).await;
        }
    };
    futures::join!(
        confirming,
        ctx.issuers.refresh(),
        storing_repairs,
        share_usage(&ctx, &cluster_node),
        Box::pin(store_audit(&ctx, &cluster_node))
    );
}

/// Waits briefly for queued audit events to be stored, before the node stops.
pub async fn finish(ctx: &RequestContext) {
    let stored = async {
        while !ctx.access_state.audit.is_empty() {
            sleep(limits::LEADERS_POLL).await;
        }
    };
    drop(timeout(limits::AUDIT_STORED_WITHIN, stored).await);
}

/// Refreshes the access tables and marks them as confirmed, if a majority is reachable.
pub(crate) async fn confirm(ctx: &RequestContext, cluster_node: &ClusterNode) {
    let started_at = Instant::now();
    if route::fresh_metadata(cluster_node, started_at + limits::ACCESS_CALL_WITHIN / 2)
        .await
        .is_ok()
    {
        let mut confirmed_at = ctx.access_state.confirmed_at.lock();
        *confirmed_at = Some(started_at).max(*confirmed_at);
    }
}

/// Adds the quota usage that another node reported.
pub fn add_remote_usage(ctx: &RequestContext, usages: &[pb::Usage]) {
    for usage in usages {
        let meter = Meter::ALL.into_iter().find(|meter| *meter as u32 == usage.meter);
        if let (Ok(holder), Some(meter)) = (usage.holder.parse(), meter) {
            ctx.access_state.buckets.add_remote_usage(&(holder, meter, usage.rate), usage.amount);
        }
    }
}

/// Returns the links to the other live nodes.
pub(super) fn others(cluster_node: &ClusterNode) -> Vec<Arc<PeerLink>> {
    let metadata = cluster_node.metadata();
    let others = metadata.members().map(|(node, _)| node).filter(|node| *node != cluster_node.me());
    others
        .filter(|node| cluster_node.liveness().is_alive(*node))
        .filter_map(|node| cluster_node.peer(node))
        .collect()
}

pub(super) fn cluster_id(cluster_node: &ClusterNode) -> Bytes {
    Bytes::copy_from_slice(cluster_node.cluster_id().0.as_bytes())
}

async fn share_usage(ctx: &RequestContext, cluster_node: &ClusterNode) {
    loop {
        let is_idle = cluster_node.metadata().access().quotas.is_empty();
        sleep(if is_idle { limits::ACCESS_CALL_WITHIN } else { limits::USAGE_SHARED_EVERY }).await;
        let usages = ctx.access_state.buckets.unshared().into_iter();
        let usages = usages.map(|((holder, meter, rate), amount)| pb::Usage {
            holder: holder.to_string(),
            meter: meter as u32,
            rate,
            amount,
        });
        let request = pb::ShareUsageRequest {
            cluster_id: cluster_id(cluster_node),
            usages: usages.collect(),
        };
        if !request.usages.is_empty() {
            // Errors are ignored: a node that misses an update only allows a little extra usage.
            join_all(others(cluster_node).iter().map(|link| link.share_usage(request.clone())))
                .await;
        }
    }
}

async fn store_audit(ctx: &RequestContext, cluster_node: &Arc<ClusterNode>) {
    let audit = &ctx.access_state.audit;
    loop {
        match audit.oldest() {
            None => audit.has_events.notified().await,
            Some((batch, count)) => match SystemTopic::Audit.send(ctx, cluster_node, batch).await {
                Some(()) => audit.stored(count),
                None => sleep(limits::ACCESS_CONFIRMED_EVERY).await,
            },
        }
    }
}
