//! The health findings that any node reports for the cluster, and rebalancing of replicas.

use std::collections::BTreeSet;

use node_core::cluster_report::{Finding, HealthIssueKind, Severity, findings, node_status};
use node_core::ids::{GroupId, NodeLabel, NodeUuid};
use node_core::metadata::rebalance;
use quipu_proto::v1::admin_client::AdminClient;

use super::*;
use crate::kit::network::{NetworkFaults, cluster_with_faults};

async fn findings_of(node: &TestNode) -> Vec<Finding> {
    let cluster_report = node.cluster_node().cluster_report().await;
    findings(&node.cluster_node().metadata(), &cluster_report)
}

async fn is_healthy(node: &TestNode) -> Option<()> {
    let found = findings_of(node).await;
    found.iter().all(|finding| finding.severity == Severity::Advice).then_some(())
}

fn has_finding(found: &[Finding], kind: HealthIssueKind, node: u64) -> bool {
    found.iter().any(|finding| finding.kind == kind && finding.node == Some(NodeLabel(node)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_reports_a_broken_link_and_a_dead_node_until_they_recover() {
    let root = tempfile::tempdir().expect("a directory");
    let faults = watch::Sender::new(NetworkFaults::default());
    let nodes = cluster_with_faults(root.path(), &faults, 3).await;
    create_topic(&nodes[0], "t", 2, TopicConfig::default()).await;
    append(&nodes, "t", 0, "value").await;
    until("a healthy cluster", async || is_healthy(&nodes[0]).await).await;
    let cluster_report = nodes[0].cluster_node().cluster_report().await;
    for node in &nodes {
        let metadata = nodes[0].cluster_node().metadata();
        let status = node_status(&metadata, &cluster_report, node.cluster_node().me());
        assert!(status.may_stop(), "{status:?}");
    }

    let second = nodes[1].address.clone();
    let third = nodes[2].address.clone();
    faults.send_if_modified(|faults| faults.stalled.insert((second.clone(), third.clone())));
    until("word of the link", async || {
        has_finding(&findings_of(&nodes[0]).await, HealthIssueKind::CutOff, 2).then_some(())
    })
    .await;
    faults.send_if_modified(|faults| faults.isolated.insert(third.clone()));
    until("word of the node", async || {
        has_finding(&findings_of(&nodes[0]).await, HealthIssueKind::NodeDown, 3).then_some(())
    })
    .await;
    let cluster_report = nodes[0].cluster_node().cluster_report().await;
    let metadata = nodes[0].cluster_node().metadata();
    assert!(!node_status(&metadata, &cluster_report, nodes[1].cluster_node().me()).may_stop());

    faults.send_if_modified(|faults| faults.isolated.insert(second.clone()));
    until("word of the lost majority", async || {
        let found = findings_of(&nodes[0]).await;
        found.iter().find(|finding| finding.kind == HealthIssueKind::MajorityLost).map(|finding| {
            assert!(finding.what.contains("t/0-1"), "{}", finding.what);
        })
    })
    .await;

    faults.send_modify(|faults| *faults = NetworkFaults::default());
    until("a healthy cluster again", async || is_healthy(&nodes[0]).await).await;
}

/// The `silent` flag that `node` reports to clients for each node, ordered by node id.
async fn silent_flags(node: &TestNode) -> Vec<Option<bool>> {
    let admin = AdminClient::connect(format!("http://{}", node.address)).await;
    let cluster = admin.expect("it listens").describe_cluster(v1::DescribeClusterRequest {}).await;
    let mut nodes = cluster.expect("it answers").into_inner().nodes;
    nodes.sort_by_key(|node| node.node_id);
    nodes.into_iter().map(|node| node.silent).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_reach_a_majority_report_a_silent_node_to_clients() {
    let root = tempfile::tempdir().expect("a directory");
    let faults = watch::Sender::new(NetworkFaults::default());
    let nodes = cluster_with_faults(root.path(), &faults, 3).await;
    let wait_for_flags = async |index: usize, silence: [Option<bool>; 3]| {
        until("word of who is silent", async || {
            (silent_flags(&nodes[index]).await == silence).then_some(())
        })
        .await;
    };
    wait_for_flags(0, [Some(false); 3]).await;

    let third = &nodes[2].address;
    faults.send_modify(|faults| {
        for other in nodes[..2].iter().map(|node| &node.address) {
            faults.stalled.insert((other.clone(), third.clone()));
            faults.stalled.insert((third.clone(), other.clone()));
        }
    });
    wait_for_flags(0, [Some(false), Some(false), Some(true)]).await;
    wait_for_flags(1, [Some(false), Some(false), Some(true)]).await;
    wait_for_flags(2, [None; 3]).await;

    faults.send_modify(|faults| *faults = NetworkFaults::default());
    wait_for_flags(2, [Some(false); 3]).await;
    wait_for_flags(0, [Some(false); 3]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_rebalance_adds_replicas_and_spreads_leaders_over_new_nodes() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = vec![start(1, free_port(), &root.path().join("1"), &[]).await];
    form_cluster(&nodes).await;
    create_unreplicated_topic(&nodes[0], "t", 2, TopicConfig::default()).await;
    append(&nodes, "t", 0, "before").await;
    let join = nodes[0].address.clone();
    for label in 2..=3 {
        let directory = root.path().join(label.to_string());
        nodes.push(start(label, free_port(), &directory, &[&join]).await);
    }
    let replicated = async || {
        let cluster_node = nodes[0].cluster_node();
        let cluster_report = cluster_node.cluster_report().await;
        let metadata = cluster_node.metadata();
        let serves = |node: NodeUuid| cluster_report.nodes.contains_key(&node);
        let changes = rebalance(&metadata, 3, serves, |group| cluster_report.bytes_of(group));
        for change in changes {
            drop(
                cluster_node
                    .propose(MetadataCommand::PlaceGroup(change.placement), deadline_in(5))
                    .await,
            );
        }
        let groups = metadata.groups().iter().filter(|(id, _)| **id != GroupId::METADATA);
        let whole = groups.clone().all(|(id, group)| {
            let voters = cluster_report
                .lead(*id)
                .map_or(0, |(_, lead)| lead.members.values().filter(|member| member.voter).count());
            voters == 3 && group.retiring.is_empty()
        });
        whole.then_some(())
    };
    until("three replicas of everything", replicated).await;

    append(&nodes, "t", 0, "after").await;
    for node in &nodes {
        assert_eq!(read_all(node, "t", 0, 0).await, ["before", "after"]);
    }
    let metadata = nodes[0].cluster_node().metadata();
    assert_eq!(metadata.topics()[&topic("t")].replication_factor, 3);
    let first = metadata.groups().iter().filter(|(id, _)| **id >= GroupId::COORDINATOR_FIRST);
    let preferred: BTreeSet<NodeUuid> =
        first.filter_map(|(_, group)| Some(group.preferred_leader()?.node)).collect();
    assert_eq!(preferred.len(), 3, "leaders are spread too");
}
