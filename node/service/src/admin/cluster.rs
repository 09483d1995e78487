//! Bootstraps the cluster, describes its nodes, and reports its health.

use std::collections::BTreeMap;
use std::sync::Weak;

use futures::FutureExt as _;
use futures::future::{BoxFuture, OptionFuture};
use node_core::cluster_report::{
    ClusterReport, Finding, Severity, findings, mixed_versions, name_of, not_served,
};
use node_core::features::FeatureLevel;
use node_core::ids::{GroupId, NodeAddress, NodeUuid};
use node_core::metadata::{GroupKind, MetadataState, NodeRecord, NodeState};
use quipu_proto::peer::v1::Concern;
use quipu_proto::v1;

use crate::RequestContext;
use crate::access::{self, Meter};
use crate::error::ApiError;
use node_raft::Role;
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// The most groups that one problem names.
const GROUPS_NAMED_MAX: usize = 5;

/// Finds the problems of handlers and rules, which only a client of the cluster can read.
pub trait ApplicationMonitor: Send + Sync {
    /// The findings leave the cluster healthy.
    fn findings<'a>(&'a self, ctx: &'a RequestContext) -> BoxFuture<'a, Vec<v1::Finding>>;
}

pub async fn init(
    ctx: &RequestContext,
    request: v1::InitClusterRequest,
) -> Result<v1::InitClusterResponse, ApiError> {
    let addresses = valid_addresses(request.addresses)?;
    let formed = ctx.unless_stopped(async {
        let formed = ctx.bootstrap.init_cluster(addresses).boxed().await;
        formed.map_err(|failure| ApiError::of_bootstrap(&failure))
    });
    Ok(v1::InitClusterResponse { cluster_id: formed.await?.to_string() })
}

/// Validates the addresses of the nodes that will form a cluster.
fn valid_addresses(addresses: Vec<String>) -> Result<Vec<String>, ApiError> {
    let count = addresses.len();
    if !(1..=limits::JOIN_ADDRESSES_MAX).contains(&count) {
        return Err(ApiError::invalid(format!(
            "addresses: name every node that shall form the cluster, 1 to {}, not {count}",
            limits::JOIN_ADDRESSES_MAX
        )));
    }
    for address in &addresses {
        let valid = address.parse::<NodeAddress>();
        valid.map_err(|error| ApiError::invalid(format!("addresses: {error}")))?;
    }
    Ok(addresses)
}

pub async fn latency(ctx: &RequestContext) -> Result<v1::DescribeLatencyResponse, ApiError> {
    Ok(ctx.cluster_node()?.cluster_latency().await)
}

pub fn describe(ctx: &RequestContext) -> Result<v1::DescribeClusterResponse, ApiError> {
    let asked_node = ctx.node_ctx.label.0;
    let cluster_node = match ctx.cluster_node() {
        Ok(cluster_node) => cluster_node,
        // A node that is in no cluster responds with an empty description.
        Err(_) if !ctx.node_ctx.stop.is_cancelled() => {
            return Ok(v1::DescribeClusterResponse {
                asked_node,
                ..v1::DescribeClusterResponse::default()
            });
        }
        Err(error) => return Err(error),
    };
    let metadata = cluster_node.metadata();
    let load = load(&cluster_node, &metadata);
    let silent = cluster_node.liveness().silent();
    let nodes = metadata.members().map(|(uuid, node)| {
        let load = load.get(&uuid).copied().unwrap_or_default();
        v1::NodeInfo {
            node_id: node.label.0,
            uuid: uuid.to_string(),
            address: ctx.advertised(node.address.to_string()),
            alive: cluster_node.liveness().is_alive(uuid),
            leaders: load.leaders,
            replicas: load.replicas,
            version: node.version.build().to_owned(),
            standing: standing_of(node.node_state).into(),
            rack: node.rack.as_ref().map(ToString::to_string).unwrap_or_default(),
            silent: silent.as_ref().map(|silent| silent.contains(&uuid)),
        }
    });
    let leader = cluster_node.leader_of(GroupId::METADATA);
    let leader = leader.and_then(|(replica, _)| cluster_node.label_of(replica.node));
    Ok(v1::DescribeClusterResponse {
        cluster_id: metadata.cluster_id().map(|id| id.to_string()).unwrap_or_default(),
        asked_node,
        nodes: nodes.collect(),
        window_bytes: ctx.window(Meter::BytesIn),
        metadata_leader: leader.map_or(0, |label| label.0),
    })
}

/// Converts the state that the metadata stores. [`super::nodes`] also reports the progress towards
/// it.
fn standing_of(node_state: NodeState) -> v1::Standing {
    match node_state {
        NodeState::Active => v1::Standing::Active,
        NodeState::Drained => v1::Standing::Drained,
        NodeState::Removing => v1::Standing::Removing,
        NodeState::Removed => v1::Standing::Removed,
    }
}

/// The number of partition leaders and replicas on a node.
#[derive(Debug, Clone, Copy, Default)]
struct NodeLoad {
    leaders: u32,
    replicas: u32,
}

fn load(cluster_node: &ClusterNode, metadata: &MetadataState) -> BTreeMap<NodeUuid, NodeLoad> {
    let mut load: BTreeMap<NodeUuid, NodeLoad> = BTreeMap::new();
    for (group, record) in metadata.groups() {
        if !matches!(record.kind, GroupKind::Partition { .. }) || record.is_deleted() {
            continue;
        }
        for replica in &record.replicas {
            load.entry(replica.node).or_default().replicas += 1;
        }
        if let Some((leader, _)) = cluster_node.leader_of(*group) {
            load.entry(leader.node).or_default().leaders += 1;
        }
    }
    load
}

pub async fn health(
    ctx: &RequestContext,
    request: &v1::HealthRequest,
) -> Result<v1::HealthResponse, ApiError> {
    let cluster_node = match ctx.cluster_node() {
        Ok(cluster_node) => cluster_node,
        Err(_) if !ctx.node_ctx.stop.is_cancelled() => {
            return Ok(response(vec![not_ready(ctx)], HealthCounts::default()));
        }
        Err(error) => return Err(error),
    };
    let metadata = cluster_node.metadata();
    if metadata.cluster_id().is_none() {
        return Ok(response(vec![not_ready(ctx)], HealthCounts::default()));
    }
    // A node of release 0.1 sends no node report, so the groups that it leads would look
    // leaderless.
    let sends_reports = |(_, node): (NodeUuid, &NodeRecord)| {
        node.version.levels().contains(FeatureLevel::MEMBERSHIP)
    };
    let all_send_reports = metadata.members().all(sends_reports);
    if request.all_nodes && all_send_reports {
        let concerns = access::findings::of_all(ctx, &cluster_node).boxed();
        let monitor = ctx.monitor.get().and_then(Weak::upgrade);
        let applications = OptionFuture::from(monitor.as_ref().map(|it| it.findings(ctx)));
        let cluster_report = async {
            // The metadata must be of the same moment as the report.
            (cluster_node.cluster_report().boxed().await, cluster_node.metadata())
        };
        let ((cluster_report, metadata), concerns, applications) =
            futures::join!(cluster_report, concerns, applications);
        let found = findings(&metadata, &cluster_report);
        let mut health = response_of(&metadata, &cluster_report, &found);
        health.findings.extend(concerns.into_iter().map(concern_message));
        health.findings.extend(applications.into_iter().flatten());
        health.findings.sort_by_key(|finding| std::cmp::Reverse(finding.severity));
        return Ok(health);
    }
    let mut problems = Vec::new();
    let mut counts = HealthCounts::default();
    check_nodes(&cluster_node, &metadata, &mut problems, &mut counts);
    check_groups(&cluster_node, &metadata, &mut problems, &mut counts);
    check_local_replicas(&cluster_node, &metadata, &mut problems);
    if !cluster_node.liveness().clock_is_trusted() {
        problems.push(format!(
            "the clock of node {} is far from those of the others: retention waits; set the clock",
            cluster_node.label()
        ));
    }
    let mut findings = Vec::new();
    if request.all_nodes {
        let alone = |problem: &String| v1::Finding {
            trouble: "seen_by_one".to_owned(),
            severity: v1::Severity::Warning.into(),
            node_id: cluster_node.label().0,
            what: problem.clone(),
            advice: "while a node of 0.1 is there, one node alone tells what it sees".to_owned(),
        };
        findings.extend(problems.iter().map(alone));
        findings.extend(mixed_versions(&metadata).as_ref().map(finding_message));
    }
    Ok(v1::HealthResponse { findings, ..response(problems, counts) })
}

/// Converts a finding that some nodes report. The cluster still counts as healthy, so that a
/// rolling restart, which may be the fix, can proceed.
fn concern_message((concern, nodes): (Concern, Vec<u64>)) -> v1::Finding {
    let Concern { trouble, is_warning, what, advice } = concern;
    let severity = if is_warning { v1::Severity::Warning } else { v1::Severity::Advice }.into();
    let labels = Vec::from_iter(nodes.iter().map(u64::to_string)).join(", ");
    let (node_id, noun) = if let [node] = nodes[..] { (node, "node") } else { (0, "nodes") };
    let what = format!("{noun} {labels}: {what}");
    v1::Finding { trouble, severity, node_id, what, advice }
}

/// Describes what a node that is not in a cluster yet is waiting for.
fn not_ready(ctx: &RequestContext) -> String {
    let why = ctx.bootstrap.not_ready().unwrap_or_else(|| "it has just started".to_owned());
    format!("node {} is not ready: {why}", ctx.node_ctx.label)
}

#[derive(Debug, Clone, Copy, Default)]
struct HealthCounts {
    groups: usize,
    leaderless_groups: usize,
    dead_nodes: usize,
}

fn response(problems: Vec<String>, counts: HealthCounts) -> v1::HealthResponse {
    let number = |count| u32::try_from(count).unwrap_or(u32::MAX);
    v1::HealthResponse {
        healthy: problems.is_empty(),
        problems,
        groups: number(counts.groups),
        leaderless_groups: number(counts.leaderless_groups),
        dead_nodes: number(counts.dead_nodes),
        findings: Vec::new(),
    }
}

/// Builds the response from the findings about all nodes. Advice alone leaves a cluster healthy.
fn response_of(
    metadata: &MetadataState,
    cluster_report: &ClusterReport,
    found: &[Finding],
) -> v1::HealthResponse {
    let silent = metadata.members().filter(|(node, _)| !cluster_report.nodes.contains_key(node));
    let counts = HealthCounts {
        groups: metadata.groups().values().filter(|group| !group.is_deleted()).count(),
        leaderless_groups: not_served(metadata, cluster_report),
        dead_nodes: silent.count(),
    };
    let bad = found.iter().filter(|finding| finding.is_unhealthy(metadata.level()));
    let problems = bad.map(|finding| format!("{}: {}", finding.what, finding.advice)).collect();
    let findings = found.iter().map(finding_message).collect();
    v1::HealthResponse { findings, ..response(problems, counts) }
}

fn finding_message(finding: &Finding) -> v1::Finding {
    v1::Finding {
        trouble: finding.kind.code().to_owned(),
        severity: match finding.severity {
            Severity::Advice => v1::Severity::Advice,
            Severity::Warning => v1::Severity::Warning,
            Severity::Critical => v1::Severity::Critical,
        }
        .into(),
        node_id: finding.node.map_or(0, |label| label.0),
        what: finding.what.clone(),
        advice: finding.advice.clone(),
    }
}

fn check_nodes(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    problems: &mut Vec<String>,
    counts: &mut HealthCounts,
) {
    for (uuid, node) in metadata.members() {
        if !cluster_node.liveness().is_alive(uuid) {
            counts.dead_nodes += 1;
            problems.push(format!(
                "node {} ({}) does not answer: start it, or look at its log and network; until \
                 then the groups on it survive one loss less",
                node.label, node.address
            ));
        } else if cluster_node.liveness().disk_low([uuid].into_iter()) {
            problems.push(format!(
                "the disk of node {} is nearly full and its partitions take no appends: free \
                 space, shorten retention with `quipu topic set`, or give it a larger disk",
                node.label
            ));
        }
    }
}

fn check_groups(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    problems: &mut Vec<String>,
    counts: &mut HealthCounts,
) {
    let groups = metadata.groups().iter().filter(|(_, record)| !record.is_deleted());
    let mut leaderless = Vec::new();
    for (group, record) in groups {
        counts.groups += 1;
        let is_alive = |node| cluster_node.liveness().is_alive(node);
        let leader = cluster_node.leader_of(*group);
        // A leader that has lost its majority still believes that it leads, so count the live
        // voters.
        let voters = record.replicas.iter().filter(|replica| replica.voter);
        let alive = voters.clone().filter(|replica| is_alive(replica.node)).count();
        let has_majority = alive > voters.count() / 2;
        if !has_majority || !leader.is_some_and(|(replica, _)| is_alive(replica.node)) {
            leaderless.push(name_of(metadata, *group, record));
        }
    }
    counts.leaderless_groups = leaderless.len();
    if !leaderless.is_empty() {
        problems.push(format!(
            "{} of {} Raft groups have no leader ({}): an election is under way, or a majority of \
             their nodes is down; start those nodes",
            leaderless.len(),
            counts.groups,
            named(&leaderless)
        ));
    }
}

/// Reports replicas that should run on this node, but are not open or have stopped.
fn check_local_replicas(
    cluster_node: &ClusterNode,
    metadata: &MetadataState,
    problems: &mut Vec<String>,
) {
    let placed = metadata.replicas_on(cluster_node.me());
    let works = |group: GroupId| {
        let replica = cluster_node.registry().replica(group);
        replica.is_some_and(|replica| replica.raft().role() != Role::Stopped)
    };
    let broken = placed.filter(|(group, _, _)| !works(*group));
    let broken: Vec<_> = broken.map(|(id, record, _)| name_of(metadata, id, record)).collect();
    if !broken.is_empty() {
        problems.push(format!(
            "node {} has {} replicas that do not run ({}): if it lasts, its log says why",
            cluster_node.label(),
            broken.len(),
            named(&broken)
        ));
    }
}

fn named(names: &[String]) -> String {
    let mut text = names.iter().take(GROUPS_NAMED_MAX).cloned().collect::<Vec<_>>().join(", ");
    if names.len() > GROUPS_NAMED_MAX {
        text.push_str(", …");
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_groups_without_a_leader_are_one_short_line() {
        let names: Vec<String> = (0..9).map(|number| format!("t/{number}")).collect();
        assert_eq!(named(&names[..2]), "t/0, t/1");
        assert_eq!(named(&names), "t/0, t/1, t/2, t/3, t/4, …");
    }

    #[test]
    fn a_node_with_a_problem_is_not_healthy() {
        assert!(response(Vec::new(), HealthCounts::default()).healthy);
        assert!(!response(vec!["a".to_owned()], HealthCounts::default()).healthy);
    }
}
