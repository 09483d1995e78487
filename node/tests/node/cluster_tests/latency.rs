//! The report on latency targets, and the refusal of partitions beyond a node's memory.

use node::limits::REPLICA_MEMORY_BYTES;
use quipu_proto::v1;

use super::*;
use crate::kit::grpc::node_with_topic_and;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn any_node_reports_the_targets_and_the_other_work_of_all() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    for topic in ["orders", "bulk"] {
        create_topic(&nodes[0], topic, 1, TopicConfig::default()).await;
    }
    let configs = [("latency.p99".to_owned(), "9s".to_owned())].into();
    let request = v1::AlterTopicRequest { topic: "orders".to_owned(), configs };
    nodes[0].admin().alter_topic(request).await.expect("a valid target");
    for node in &nodes {
        let report = until("an append that counts", async || {
            tokio::join!(append(&nodes, "orders", 0, "v"), append(&nodes, "bulk", 0, "v"));
            let report = node.admin().describe_latency(v1::DescribeLatencyRequest {}).await.ok()?;
            Some(report.into_inner()).filter(|it| it.nodes.iter().any(|it| !it.targets.is_empty()))
        })
        .await;
        assert_eq!(report.targets_ms, [("orders".to_owned(), 9_000)].into());
        assert_eq!(Vec::from_iter(report.nodes.iter().map(|it| it.node_id)), [1, 2, 3]);
        let target = report.nodes.iter().flat_map(|it| &it.targets).next().expect("found above");
        assert!(target.topic == "orders" && target.replicating_us > 0, "{target:?}");
        assert!(report.nodes.iter().flat_map(|it| &it.flows).any(|it| it.topic == "bulk"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn partitions_beyond_the_memory_are_refused_with_the_number_that_fits() {
    // Half is for buffers. Of 20 replicas, the metadata, the coordinators and one topic have 7.
    let node = node_with_topic_and(|config| config.memory_bytes = 40 * REPLICA_MEMORY_BYTES).await;
    let topic = || "more".to_owned();
    let create =
        |partitions| v1::CreateTopicRequest { topic: topic(), partitions, ..Default::default() };
    let refused = node.admin().create_topic(create(14)).await.expect_err("too many");
    assert!(refused.message().contains("13 more would fit, not 14"), "{refused}");
    node.admin().create_topic(create(10)).await.expect("they fit");
    let grow = |partitions| v1::AddPartitionsRequest { topic: topic(), partitions };
    let refused = node.admin().add_partitions(grow(14)).await.expect_err("too many");
    assert!(refused.message().contains("3 more would fit, not 4"), "{refused}");
    node.admin().add_partitions(grow(13)).await.expect("they fit");
}
