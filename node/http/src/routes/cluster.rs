//! The cluster's health, its metrics, its nodes and their traffic.

use std::collections::BTreeMap;

use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use futures::FutureExt as _;
use quipu_client::PartitionMove;
use quipu_proto::v1::DescribeLatencyResponse;
use serde::Serialize;
use tokio::time::timeout;
use utoipa::ToSchema;

use super::Caller;
use crate::extract::Json;
use crate::problem::Reply;
use node_gateway::concurrently;
use node_runtime::limits;
use node_service::access::{Operation, Resource};

#[derive(Serialize, ToSchema)]
pub(super) struct Health {
    healthy: bool,
    /// The most severe first.
    findings: Vec<Finding>,
}

#[derive(Serialize, ToSchema)]
struct Finding {
    /// Such as `node_down`.
    kind: String,
    /// `advice`, `warning` or `critical`.
    severity: &'static str,
    node: Option<u64>,
    what: String,
    advice: String,
}

#[derive(Serialize, ToSchema)]
pub(super) struct NodeList {
    nodes: Vec<Node>,
    /// The finalized feature level.
    level: u32,
}

#[derive(Serialize, ToSchema)]
struct Node {
    id: u64,
    /// Of its gRPC listener.
    address: String,
    rack: Option<String>,
    alive: bool,
    /// Whether it serves, or is being drained or removed.
    state: &'static str,
    version: String,
    /// The highest feature level that it supports.
    level_max: Option<u32>,
    leaders: u32,
    replicas: u32,
    bytes: u64,
}

#[derive(Serialize, ToSchema)]
pub(super) struct MoveList {
    moves: Vec<ReplicaMove>,
}

#[derive(Serialize, ToSchema)]
struct ReplicaMove {
    topic: String,
    partition: u32,
    /// Where its replicas will be.
    nodes: Vec<u64>,
    adding: Vec<u64>,
    removing: Vec<u64>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Settings {
    settings: BTreeMap<String, String>,
}

#[derive(Serialize, ToSchema)]
pub(super) struct Traffic {
    nodes: Vec<NodeTraffic>,
    /// The nodes that have not answered.
    missing: Vec<u64>,
}

/// Counters since the node's start.
#[derive(Serialize, ToSchema)]
struct NodeTraffic {
    id: u64,
    appended_records: u64,
    appended_bytes: u64,
    read_bytes: u64,
    /// The upper bounds of a histogram of the time to acknowledge an append.
    append_seconds: Vec<f64>,
    /// The count of each of its buckets.
    append_counts: Vec<u64>,
}

/// Check the health of all nodes. The status is 200 whatever the verdict.
#[utoipa::path(get, path = "/v1/health", tag = "cluster", responses((status = 200, body = Health)))]
pub(super) async fn health(session: Caller) -> Reply<Json<Health>> {
    let health = session.client.admin().cluster_health().boxed().await?;
    let findings = health.findings.into_iter().map(|finding| Finding {
        kind: finding.trouble,
        severity: finding.severity.name(),
        node: finding.node,
        what: finding.what,
        advice: finding.advice,
    });
    Ok(Json(Health { healthy: health.healthy, findings: findings.collect() }))
}

/// Read the metrics of the whole cluster, in Prometheus's text format: lag, dead letters, rules,
/// sizes of topics, and the findings of health.
#[utoipa::path(get, path = "/v1/metrics", tag = "cluster",
    responses((status = 200, body = String, content_type = "text/plain")))]
pub(super) async fn metrics(session: Caller) -> Reply<impl IntoResponse> {
    let text = session.cluster_metrics().boxed().await?;
    Ok(([(CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text))
}

/// List the nodes, with their versions and feature levels.
#[utoipa::path(get, path = "/v1/nodes", tag = "cluster",
    responses((status = 200, body = NodeList)))]
pub(super) async fn list_nodes(session: Caller) -> Reply<Json<NodeList>> {
    let admin = session.client.admin();
    let (nodes, features) =
        futures::try_join!(admin.describe_nodes(&[]).boxed(), admin.describe_features().boxed())?;
    let level_max = |id| Some(features.nodes.iter().find(|node| node.node_id == id)?.level_max);
    let nodes = nodes.into_iter().map(|node| Node {
        id: node.node_id,
        address: node.address,
        rack: node.rack,
        alive: node.alive,
        state: node.standing.name(),
        version: node.version,
        level_max: level_max(node.node_id),
        leaders: node.leaders,
        replicas: node.replicas,
        bytes: node.bytes,
    });
    Ok(Json(NodeList { nodes: nodes.collect(), level: features.level }))
}

/// List the partitions whose replicas are being moved.
#[utoipa::path(get, path = "/v1/moves", tag = "cluster",
    responses((status = 200, body = MoveList)))]
pub(super) async fn list_moves(session: Caller) -> Reply<Json<MoveList>> {
    let moves = session.client.admin().list_moves().boxed().await?.into_iter().map(|it| {
        let PartitionMove { topic, partition, nodes, adding, removing, .. } = it;
        ReplicaMove { topic, partition, nodes, adding, removing }
    });
    Ok(Json(MoveList { moves: moves.collect() }))
}

/// Read the settings that all nodes share.
#[utoipa::path(get, path = "/v1/settings", tag = "cluster",
    responses((status = 200, body = Settings)))]
pub(super) async fn describe_settings(session: Caller) -> Reply<Json<Settings>> {
    Ok(Json(Settings { settings: session.client.admin().cluster_settings().boxed().await? }))
}

/// Read each node's counters of appends and reads.
#[utoipa::path(get, path = "/v1/traffic", tag = "cluster",
    responses((status = 200, body = Traffic)))]
pub(super) async fn traffic(session: Caller) -> Reply<Json<Traffic>> {
    session.ctx.allow(Operation::Describe, Resource::CLUSTER)?;
    let admin = &session.client.admin();
    let answers = concurrently(admin.describe_cluster().boxed().await?.nodes, |node| async move {
        let admin = admin.at_node(node.node_id);
        Ok((node.node_id, timeout(limits::CALL_WITHIN / 4, admin.traffic()).await))
    });
    let (mut nodes, mut missing) = (Vec::new(), Vec::new());
    for (id, answer) in answers.await? {
        match answer {
            Ok(Ok(counters)) => nodes.push(NodeTraffic {
                id,
                appended_records: counters.appended_records,
                appended_bytes: counters.appended_bytes,
                read_bytes: counters.read_bytes,
                append_seconds: counters.append_seconds,
                append_counts: counters.append_counts,
            }),
            _ => missing.push(id),
        }
    }
    Ok(Json(Traffic { nodes, missing }))
}

/// Read what the latency targets have reached, and what is held back for them. The answer has the
/// fields of gRPC's `DescribeLatencyResponse`.
#[utoipa::path(get, path = "/v1/latency", tag = "cluster",
    responses((status = 200, body = Object)))]
pub(super) async fn latency(session: Caller) -> Reply<Json<DescribeLatencyResponse>> {
    Ok(Json(session.client.admin().latency().boxed().await?))
}

/// Read the state of the backup and of tiered storage. The answer has the fields of gRPC's
/// `BackupStatus`.
#[utoipa::path(get, path = "/v1/backup", tag = "cluster", responses((status = 200, body = Object)))]
pub(super) async fn backup(session: Caller) -> Reply<Json<quipu_proto::v1::BackupStatus>> {
    Ok(Json(session.client.admin().backup_status().boxed().await?))
}
