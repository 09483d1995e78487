//! Topics that get more partitions, and partitions that lose their first records.

use node_core::groups::GroupTable;
use node_core::partition::CheckpointLimits;
use quipu_proto::v1::admin_client::AdminClient;

use super::*;
use node_replica::partition::{ReadError, TrimError};

async fn add_partitions(node: &Running, partitions: u32) -> Result<v1::TopicInfo, v1::Error> {
    let admin = AdminClient::connect(format!("http://{}", node.address)).await;
    let request = v1::AddPartitionsRequest { topic: "t".to_owned(), partitions };
    let answer = admin.expect("it listens").add_partitions(request).await;
    let answer = answer.map_err(|status| quipu_proto::error_of_status(&status).expect("an error"));
    Ok(answer?.into_inner().topic.expect("a description"))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_partitions_have_leaders_at_once_and_a_group_that_was_away_begins_at_their_start() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three(root.path()).await;
    create_topic(&nodes[0], "t", 2, TopicConfig::default()).await;
    let group: GroupName = "billing".parse().expect("a name");
    commit(&nodes, &group, 0).await;
    let coordinator = nodes[0].member().coordinator_of(&group).expect("a coordinator");
    let in_tables = async |nodes: &[Running], what: &str, look: fn(&GroupTable) -> bool| {
        until(what, async || {
            let looked = |node: &Running| {
                let replica = node.member().registry_ref().replica(coordinator)?;
                Some(look(&replica.groups()?.read()))
            };
            nodes.iter().all(|node| looked(node) == Some(true)).then_some(())
        })
        .await;
    };
    in_tables(&nodes, "the topic to be known", |table| table.topics().contains_key("t")).await;

    let grown = add_partitions(&nodes[1], 5).await.expect("it grows");
    assert!(grown.partitions.len() == 5 && grown.partitions.iter().all(|it| it.leader > 0));
    assert_eq!(add_partitions(&nodes[2], 5).await.expect("as it is").partitions.len(), 5);
    let fewer = add_partitions(&nodes[0], 4).await.expect_err("partitions stay");
    assert!(fewer.message.contains("has 5"), "{}", fewer.message);
    assert_eq!(append(&nodes, "t", 4, "first").await, 0);
    in_tables(&nodes, "the group's new offsets", |table| {
        let offset = |it| {
            let (group, topic) = ("billing".parse().expect("a name"), topic("t"));
            table.offset(&group, &topic, it).map(|at| at.offset)
        };
        [1, 2, 3, 4].map(offset) == [None, Some(0), Some(0), Some(0)]
    })
    .await;

    // After a restart it has them all, whether its metadata began with a snapshot or not.
    let stopped = nodes.remove(0);
    let (label, port) = (stopped.member().label().0, stopped.port());
    stopped.node.stop().await;
    drop(stopped);
    nodes.push(start(label, port, &root.path().join(label.to_string()), &[]).await);
    local_replica(&nodes[2], "t", 4).await;
    assert_eq!(read_all(&nodes[2], "t", 4, 0).await, ["first"]);
}

async fn trim(nodes: &[Running], before: u64) -> Result<u64, TrimError> {
    let leading = leader(nodes, "t", 0).await;
    local_replica(leading, "t", 0).await.trim(Some(before), soon(10)).await
}

async fn refuses(node: &Running, offset: u64, log_start: u64) {
    let partition = local_replica(node, "t", 0).await;
    let query = FetchQuery {
        offset,
        bytes_max: 1 << 20,
        bytes_min: 0,
        wait_until: Instant::now(),
        level: Level::Linearizable,
        deadline: soon(10),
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
    let mut nodes = three(root.path()).await;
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
        refuses(node, 6, 7).await;
        assert_eq!(read_all(node, "t", 0, 7).await, ["value 7", "value 8", "value 9"]);
    }

    // A restart does not bring them back.
    let stopped = nodes.remove(0);
    let (label, port) = (stopped.member().label().0, stopped.port());
    stopped.node.stop().await;
    drop(stopped);
    nodes.push(start(label, port, &root.path().join(label.to_string()), &[]).await);
    local_replica(&nodes[2], "t", 0).await;
    refuses(&nodes[2], 6, 7).await;

    // No retention is set, so what goes from the disks is only what was deleted.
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
        refuses(node, 89, 90).await;
        assert_eq!(read_all(node, "t", 0, 90).await.len(), 10);
    }

    // Also where nobody appends any more.
    assert_eq!(trim(&nodes, 100).await.expect("it is led"), 100);
    until("the rest", async || {
        (partition_of(&nodes[0], "t", 0)?.view().stored_from == 100).then_some(())
    })
    .await;
}
