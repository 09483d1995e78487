//! Accepts the connections of Kafka clients, within the connection limit and once the node is
//! ready.

use std::sync::Arc;

use futures::StreamExt as _;
use node_core::features::FeatureLevel;

use super::connection;
use node_runtime::env::Listener;
use node_runtime::limits;
use node_service::{ConcurrencyLimit, RequestContext};

/// Serves Kafka clients until the node stops.
pub fn serve(listeners: Vec<Listener>, ctx: Arc<RequestContext>) {
    node_runtime::env::spawn(async move {
        let stop = ctx.node_ctx.stop.clone();
        tokio::select! {
            biased;
            () = stop.cancelled() => {}
            () = accept(listeners, ctx) => {}
        }
    });
}

async fn accept(listeners: Vec<Listener>, ctx: Arc<RequestContext>) {
    let mut all = Vec::new();
    for (index, listener) in listeners.into_iter().enumerate() {
        tracing::info!(address = listener.address, "listens for Kafka clients");
        let ctx = ctx.on_listener(index);
        all.push(listener.incoming.map(move |socket| (socket, ctx.clone())).boxed());
    }
    let mut incoming = futures::stream::select_all(all);
    let full = "too many Kafka clients are connected to this node";
    let connections = ConcurrencyLimit::new(limits::KAFKA_CONNECTIONS_MAX, full);
    let mut last_logged = None;
    while let Some((socket, ctx)) = incoming.next().await {
        let socket = match socket {
            Ok(socket) => socket,
            Err(error) => {
                tracing::debug!(%error, "a connection was not accepted");
                continue;
            }
        };
        let permit = ready(&ctx).and_then(|()| connections.take().map_err(|error| error.message));
        match permit {
            Ok(permit) => {
                last_logged = None;
                node_runtime::env::spawn(async move {
                    let _counted = ctx.node_ctx.metrics.kafka_connections.hold(1);
                    connection::serve(socket, ctx).await;
                    drop(permit);
                });
            }
            // Clients reconnect constantly, so a reason is logged only when it changes.
            Err(reason) => {
                if last_logged.as_ref() != Some(&reason) {
                    tracing::info!(reason, "Kafka clients are turned away");
                    last_logged = Some(reason);
                }
            }
        }
    }
}

/// Checks the feature level from which the metadata has the nodes' addresses for this listener.
fn ready(ctx: &RequestContext) -> Result<(), String> {
    let level = ctx.local_node().map_err(|error| error.message)?.metadata().level();
    let needed = if ctx.listener == 0 { FeatureLevel::KAFKA } else { FeatureLevel::LISTENERS };
    if level >= needed {
        Ok(())
    } else {
        Err(format!(
            "they need feature level {needed}, and this node is at {level}: it is still starting, \
             or the upgrade awaits `quipu upgrade finalize`"
        ))
    }
}
