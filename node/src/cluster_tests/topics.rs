//! Topics that come and go.

use node_core::ids::{GroupId, NodeUuid};
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::{ErrorCode, Outcome};

use super::*;

/// As a client deletes it.
async fn delete_topic(node: &Running, name: &str) -> Result<(), v1::Error> {
    let admin = AdminClient::connect(format!("http://{}", node.address)).await;
    let request = v1::DeleteTopicRequest { topic: name.to_owned() };
    let answer = admin.expect("it listens").delete_topic(request).await;
    answer.map(drop).map_err(|status| quipu_proto::error_of_status(&status).expect("an error"))
}

/// Stops nodes at once; answers how to start them again.
async fn stop_all(nodes: Vec<Running>) -> Vec<(u64, u16)> {
    futures::future::join_all(nodes.iter().map(|node| node.node.stop())).await;
    let port = |node: &Running| node.address.rsplit(':').next().and_then(|it| it.parse().ok());
    nodes.iter().map(|node| (node.member().label().0, port(node).expect("a port"))).collect()
}

async fn start_all(root: &Path, stopped: Vec<(u64, u16)>) -> Vec<Running> {
    let mut nodes = Vec::new();
    for (label, port) in stopped {
        nodes.push(start(label, port, &root.join(label.to_string()), &[]).await);
    }
    nodes
}

fn holders(node: &Running, group: GroupId) -> Vec<NodeUuid> {
    let metadata = node.member().metadata();
    metadata.groups()[&group].replicas.iter().map(|replica| replica.node).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_made_again_at_once_does_not_begin_with_the_offsets_of_the_first() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three(root.path()).await;
    let group: GroupName = "billing".parse().expect("a name");
    let coordinator = nodes[0].member().coordinator_of(&group).expect("a coordinator");
    let committed = |node: &Running| {
        let replica = node.member().registry_ref().replica(coordinator)?;
        let offset = replica.groups()?.read().offset(&group, &topic("t"), 0).map(|it| it.offset);
        Some(offset)
    };
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    for round in 0..5 {
        until("the offset everywhere", async || {
            // A coordinator that changed hands may forget the last topic's offsets once more.
            commit(&nodes, &group, 5).await;
            nodes.iter().all(|node| committed(node) == Some(Some(5))).then_some(())
        })
        .await;
        let id = nodes[0].member().metadata().topics()[&topic("t")].id;
        let delete = MetadataCommand::DeleteTopic { name: topic("t"), id };
        let outcome = nodes[0].member().propose(delete, soon(10)).await;
        assert_eq!(outcome, Ok(MetadataOutcome::TopicDeleted), "round {round}");
        create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
        until("the offset to be forgotten", async || {
            nodes.iter().all(|node| committed(node) == Some(None)).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_was_deleted_is_not_made_again_by_what_a_node_knew_before() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    let member = nodes[2].member();
    let before = until("its replica", async || {
        partition_of(&nodes[2], "t", 0)?;
        Some(member.metadata())
    })
    .await;
    let group = before.partition_group(&topic("t"), 0).expect("a partition");
    let delete =
        MetadataCommand::DeleteTopic { name: topic("t"), id: before.topics()[&topic("t")].id };
    let outcome = nodes[0].member().propose(delete, soon(10)).await;
    assert_eq!(outcome, Ok(MetadataOutcome::TopicDeleted));
    until("its end", async || member.registry_ref().local_replica(group).is_none().then_some(()))
        .await;

    assert!(member.host_what_is_placed(&before, &mut None).await, "the newest can be had");
    assert_eq!(member.registry_ref().local_replica(group), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_is_not_done_while_nodes_that_missed_it_would_acknowledge_appends() {
    let root = tempfile::tempdir().expect("a directory");
    let root = root.path();
    let mut nodes = start_all(root, (1..=5).map(|label| (label, free_port())).collect()).await;
    form(&nodes).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    assert_eq!(append(&nodes, "t", 0, "before").await, 0);
    let group = nodes[0].member().metadata().partition_group(&topic("t"), 0).expect("a partition");
    let two = holders(&nodes[0], group)[..2].to_vec();
    let missed = nodes.extract_if(.., |node| two.contains(&node.member().me())).collect();
    let missed = stop_all(missed).await;

    let first = delete_topic(&nodes[0], "t").await;
    let again = delete_topic(&nodes[1], "t").await;

    // What is appended by name gets into the old log as long as only those two are there.
    let knowing = stop_all(nodes).await;
    let mut nodes = start_all(root, missed).await;
    assert_eq!(append(&nodes, "t", 0, "after").await, 1);
    for answer in [first, again] {
        let error = answer.expect_err("whoever believes it loses what was just acknowledged");
        assert_eq!((error.code(), error.outcome()), (ErrorCode::TimedOut, Outcome::Unknown));
    }

    nodes.extend(start_all(root, knowing).await);
    let last = until("the last word", async || {
        let error = delete_topic(&nodes[0], "t").await.expect_err("it is deleted already");
        (error.outcome() == Outcome::Definite && !error.retriable).then_some(error)
    })
    .await;
    assert_eq!(last.code(), ErrorCode::UnknownTopic);
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    assert_eq!(append(&nodes, "t", 0, "new").await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_topic_is_deleted_and_made_again_while_one_of_three_nodes_is_away() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three(root.path()).await;
    create_topic(&nodes[0], "t", 8, TopicConfig::default()).await;
    assert_eq!(append(&nodes, "t", 0, "before").await, 0);
    let away = stop_all(nodes.split_off(2)).await;

    assert_eq!(delete_topic(&nodes[0], "t").await, Ok(()));

    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    assert_eq!(append(&nodes, "t", 0, "new").await, 0);
    nodes.extend(start_all(root.path(), away).await);
    assert_eq!(append(&nodes, "t", 0, "newer").await, 1);
}
