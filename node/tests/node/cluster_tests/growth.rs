//! Adding partitions to a topic, and deleting the first records of a partition.

use node_core::groups::GroupTable;
use node_core::partition::CheckpointLimits;
use quipu_proto::v1::admin_client::AdminClient;

use super::*;
use node_partition::{Isolation, ReadError, TrimError};

async fn add_partitions(node: &TestNode, partitions: u32) -> Result<v1::TopicInfo, v1::Error> {
    let admin = AdminClient::connect(format!("http://{}", node.address)).await;
    let request = v1::AddPartitionsRequest { topic: "t".to_owned(), partitions };
    let response = admin.expect("it listens").add_partitions(request).await;
    let response =
        response.map_err(|status| quipu_proto::error_of_status(&status).expect("an error"));
    Ok(response?.into_inner().topic.expect("a description"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_partitions_have_leaders_at_once_and_a_group_that_was_away_begins_at_their_start() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 2, TopicConfig::default()).await;
    let group: GroupName = "billing".parse().expect("a name");
    commit(&nodes, &group, 0).await;
    let coordinator =
        nodes[0].cluster_node().coordinators().coordinator_of(&group).expect("a coordinator");
    let wait_for_tables =
        async |nodes: &[TestNode], what: &str, condition: fn(&GroupTable) -> bool| {
            until(what, async || {
                let holds = |node: &TestNode| {
                    let replica = node.cluster_node().registry().replica(coordinator)?;
                    Some(condition(&replica.groups()?.read()))
                };
                nodes.iter().all(|node| holds(node) == Some(true)).then_some(())
            })
            .await;
        };
    wait_for_tables(&nodes, "the topic to be known", |table| table.topics().contains_key("t"))
        .await;

    let grown = add_partitions(&nodes[1], 5).await.expect("it grows");
    assert!(
        grown.partitions.len() == 5
            && grown.partitions.iter().all(|partition| partition.leader > 0)
    );
    assert_eq!(add_partitions(&nodes[2], 5).await.expect("as it is").partitions.len(), 5);
    let fewer = add_partitions(&nodes[0], 4).await.expect_err("partitions stay");
    assert!(fewer.message.contains("has 5"), "{}", fewer.message);
    assert_eq!(append(&nodes, "t", 4, "first").await, 0);
    wait_for_tables(&nodes, "the group's new offsets", |table| {
        let offset = |partition| {
            let group = "billing".parse().expect("a name");
            table.offset(&group, &topic("t"), partition).map(|committed| committed.offset)
        };
        [1, 2, 3, 4].map(offset) == [None, Some(0), Some(0), Some(0)]
    })
    .await;

    // After a restart the node has all partitions, whether or not its metadata starts from a
    // snapshot.
    let stopped = nodes.remove(0);
    let label = stopped.cluster_node().label().0;
    let port = stopped.port();
    stopped.stop().await;
    nodes.push(start(label, port, &root.path().join(label.to_string()), &[]).await);
    wait_for_replica(&nodes[2], "t", 4).await;
    assert_eq!(read_all(&nodes[2], "t", 4, 0).await, ["first"]);
}

async fn trim(nodes: &[TestNode], before: u64) -> Result<u64, TrimError> {
    let leading = leader(nodes, "t", 0).await;
    wait_for_replica(leading, "t", 0).await.trim(Some(before), deadline_in(10)).await
}

async fn assert_out_of_range(node: &TestNode, offset: u64, log_start: u64) {
    let partition = wait_for_replica(node, "t", 0).await;
    let query = FetchQuery {
        isolation: Isolation::Native,
        offset,
        bytes_max: 1 << 20,
        bytes_min: 0,
        wait_until: Instant::now(),
        level: Level::Linearizable,
        deadline: deadline_in(10),
    };
    let refused = partition.fetch(query).await.expect_err("it is deleted");
    let start = match refused {
        ReadError::OutOfRange { log_start, .. } => log_start,
        other => panic!("{other}"),
    };
    assert_eq!(start, log_start);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn deleted_records_are_gone_on_every_replica_and_their_space_with_the_next_checkpoint() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three_nodes(root.path()).await;
    let checkpoint_list = CheckpointLimits { bytes: 2_000, ms: 1_000 };
    let config = TopicConfig { checkpoint_list, ..TopicConfig::default() };
    create_topic(&nodes[0], "t", 1, config).await;
    for number in 0..10 {
        append(&nodes, "t", 0, &format!("value {number}")).await;
    }
    assert_eq!(trim(&nodes, 7).await.expect("it is led"), 7);
    assert_eq!(trim(&nodes, 3).await.expect("it is led"), 7, "never back");
    trim(&nodes, 11).await.expect_err("there is no such record");
    for node in &nodes {
        assert_out_of_range(node, 6, 7).await;
        assert_eq!(read_all(node, "t", 0, 7).await, ["value 7", "value 8", "value 9"]);
    }

    // A restart does not bring the deleted records back.
    let stopped = nodes.remove(0);
    let label = stopped.cluster_node().label().0;
    let port = stopped.port();
    stopped.stop().await;
    nodes.push(start(label, port, &root.path().join(label.to_string()), &[]).await);
    wait_for_replica(&nodes[2], "t", 0).await;
    assert_out_of_range(&nodes[2], 6, 7).await;

    // No retention is set, so only deleted records are removed from the disks.
    for number in 10..100 {
        append(&nodes, "t", 0, &format!("value {number:04} {}", "x".repeat(50))).await;
    }
    assert_eq!(trim(&nodes, 90).await.expect("it is led"), 90);
    for node in &nodes {
        until("the space", async || {
            let view = partition_of(node, "t", 0)?.view();
            assert!(view.stored_from <= 90 && view.log_start >= view.stored_from);
            (view.stored_from > 40 && view.log_start == 90).then_some(())
        })
        .await;
        assert_out_of_range(node, 89, 90).await;
        assert_eq!(read_all(node, "t", 0, 90).await.len(), 10);
    }

    // The space is also reclaimed when there are no further appends.
    assert_eq!(trim(&nodes, 100).await.expect("it is led"), 100);
    until("the rest", async || {
        (partition_of(&nodes[0], "t", 0)?.view().stored_from == 100).then_some(())
    })
    .await;
}
