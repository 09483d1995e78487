//! Collects a node report directly from every node, as the input of the upgrade precheck.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context as _, bail};
use local_nodes::health::admin_with;
use quipu_client::{
    Admin, Client, ClientConfig, Code, ConnectOptions, ErrorCode, Features, LedGroup, NodeReport,
    VoterLag,
};

use super::precheck::ClusterReport;

/// Timeout for the initial connection and for each request through it.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The cluster at one moment.
#[derive(Debug, Clone)]
pub(crate) struct ClusterSnapshot {
    pub(crate) reports: ClusterReport,
    pub(crate) features: Features,
    /// "host:port" by node id.
    pub(crate) addresses: BTreeMap<u64, String>,
    /// Id of the node that leads the metadata group.
    pub(crate) metadata_leader: Option<u64>,
}

impl ClusterSnapshot {
    /// Discovers the members through the bootstrap addresses `nodes`, then queries each directly.
    pub(crate) async fn take(
        nodes: &[String],
        login: &ConnectOptions,
    ) -> anyhow::Result<ClusterSnapshot> {
        let config = ClientConfig {
            connect_timeout: CONNECT_TIMEOUT,
            request_timeout: CONNECT_TIMEOUT,
            retry_timeout: CONNECT_TIMEOUT,
            ..ClientConfig::new(nodes)
        };
        let admin = Client::connect_with(config, login.clone())
            .await
            .context("can't reach the cluster")?
            .admin();
        let cluster = admin.describe_cluster().await?;
        let health = admin.health().await?;
        let addresses: BTreeMap<u64, String> =
            cluster.nodes.iter().map(|node| (node.node_id, node.address.clone())).collect();
        let requests = addresses
            .iter()
            .map(|(node_id, address)| async { (*node_id, query(address, login).await) });
        let responses = futures::future::join_all(requests).await;
        let mut nodes = BTreeMap::new();
        let mut legacy_nodes = Vec::new();
        for (node_id, response) in responses {
            let known = cluster.nodes.iter().find(|node| node.node_id == node_id);
            let version = known.map_or_else(String::new, |node| node.version.clone());
            let report = match response {
                ReportResponse::Report(report) => Some(report),
                ReportResponse::Unsupported => {
                    legacy_nodes.push(node_id);
                    Some(legacy_report(node_id, version))
                }
                ReportResponse::NoResponse => None,
            };
            nodes.insert(node_id, report);
        }
        let (groups, statuses) = if legacy_nodes.is_empty() {
            (health.groups, admin.describe_nodes(&[]).await?)
        } else {
            reconstruct_reports(&admin, &legacy_nodes, &mut nodes).await?;
            let led: usize = nodes.values().flatten().map(|report| report.led.len()).sum();
            let led = u32::try_from(led).unwrap_or(u32::MAX);
            (led.saturating_add(health.leaderless_groups), Vec::new())
        };
        let statuses = statuses.into_iter().map(|node| (node.node_id, node)).collect();
        let features = features(&cluster.nodes, login).await?;
        let reports = ClusterReport { nodes, groups, statuses };
        Ok(ClusterSnapshot {
            reports,
            features,
            addresses,
            metadata_leader: cluster.metadata_leader,
        })
    }
}

/// Returns the feature levels from the first node that has them. Level 1 is assumed only if a node
/// of release 0.1, which has no levels, responded: a finalized level must never be overlooked.
async fn features(
    nodes: &[quipu_client::Node],
    login: &ConnectOptions,
) -> anyhow::Result<Features> {
    let mut has_legacy_node = false;
    for node in nodes {
        let Ok(admin) = admin_with(&node.address, login.clone()).await else { continue };
        match admin.describe_features().await {
            Ok(features) => return Ok(features),
            Err(error) => has_legacy_node |= error.code() == Code::Server(ErrorCode::NotSupported),
        }
    }
    if has_legacy_node {
        Ok(Features { level: 1, level_common: Some(1), nodes: Vec::new() })
    } else {
        bail!("no node answers with the finalized feature level")
    }
}

/// The result of requesting a node report.
enum ReportResponse {
    Report(NodeReport),
    /// The node runs release 0.1, which does not support the request.
    Unsupported,
    NoResponse,
}

async fn query(address: &str, login: &ConnectOptions) -> ReportResponse {
    let Ok(admin) = admin_with(address, login.clone()).await else {
        return ReportResponse::NoResponse;
    };
    match admin.inspect().await {
        Ok(report) => ReportResponse::Report(report),
        Err(error) if error.code() == Code::Server(ErrorCode::NotSupported) => {
            ReportResponse::Unsupported
        }
        Err(_) => ReportResponse::NoResponse,
    }
}

/// Returns an empty report for a node of release 0.1.
fn legacy_report(node_id: u64, version: String) -> NodeReport {
    NodeReport {
        node_id,
        version,
        disk_free_bytes: None,
        disk_reserve_bytes: 0,
        led: Vec::new(),
        closed: Vec::new(),
    }
}

/// Reconstructs the led partitions of `legacy_nodes`, which have no reports, by querying each
/// replica. Lag in records stands in for lag in entries. For the metadata and coordinator groups,
/// only the existence of a leader is known.
async fn reconstruct_reports(
    admin: &Admin,
    legacy_nodes: &[u64],
    nodes: &mut BTreeMap<u64, Option<NodeReport>>,
) -> anyhow::Result<()> {
    for topic in admin.list_topics().await? {
        let described = admin.describe_topic(&topic.name).await?;
        for partition in described.partitions {
            let Some(leader) = partition.leader.filter(|leader| legacy_nodes.contains(leader))
            else {
                continue;
            };
            let number = partition.partition;
            let mut ends = BTreeMap::new();
            for node in &partition.replicas {
                let replica = admin.describe_replica(*node, &topic.name, number, None);
                ends.insert(*node, replica.await.ok().map(|replica| replica.high_watermark));
            }
            let end = ends.values().copied().flatten().max().unwrap_or(0);
            let voters = ends.into_iter().map(|(node_id, at)| VoterLag {
                node_id,
                behind_entries: at.map(|at| end.saturating_sub(at)),
            });
            let group =
                LedGroup { name: format!("{}/{number}", topic.name), voters: voters.collect() };
            if let Some(Some(report)) = nodes.get_mut(&leader) {
                report.led.push(group);
            }
        }
    }
    Ok(())
}
