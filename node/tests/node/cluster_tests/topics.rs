//! Deleting and recreating topics, also while nodes are down.

use node_core::groups::{CommitOffsets, GroupCommand, OffsetCommit, StageOffsets};
use node_core::ids::{GroupId, NodeUuid};
use node_core::time::EntryTime;
use node_core::transactions::{Session, Transaction};
use node_service::transactions::prepare_here;
use quipu_proto::peer::v1::PrepareRequest;
use quipu_proto::peer::v1::prepare_request::Share;
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::groups_client::GroupsClient;
use quipu_proto::v1::{ErrorCode, Outcome};

use super::*;

/// Deletes a topic through the gRPC API.
async fn delete_topic(node: &TestNode, name: &str) -> Result<(), v1::Error> {
    let admin = AdminClient::connect(format!("http://{}", node.address)).await;
    let request = v1::DeleteTopicRequest { topic: name.to_owned() };
    let response = admin.expect("it listens").delete_topic(request).await;
    response.map(drop).map_err(|status| quipu_proto::error_of_status(&status).expect("an error"))
}

/// Stops the nodes concurrently, and returns the node id and port of each for a restart.
async fn stop_all(nodes: Vec<TestNode>) -> Vec<(u64, u16)> {
    futures::future::join_all(nodes.iter().map(|node| node.node.stop())).await;
    nodes.iter().map(|node| (node.cluster_node().label().0, node.port())).collect()
}

async fn start_all(root: &Path, stopped: Vec<(u64, u16)>) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for (label, port) in stopped {
        nodes.push(start(label, port, &root.join(label.to_string()), &[]).await);
    }
    nodes
}

async fn fetched_offsets(node: &TestNode, group: &GroupName) -> Vec<v1::GroupOffset> {
    let groups = GroupsClient::connect(format!("http://{}", node.address)).await;
    let groups = groups.expect("it listens");
    let request = v1::FetchOffsetsRequest { group: group.to_string(), partitions: Vec::new() };
    let fetch = async || groups.clone().fetch_offsets(request.clone()).await.ok();
    until("the offsets", fetch).await.into_inner().offsets
}

fn holders(node: &TestNode, group: GroupId) -> Vec<NodeUuid> {
    let metadata = node.cluster_node().metadata();
    metadata.groups()[&group].replicas.iter().map(|replica| replica.node).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_recreated_topic_does_not_inherit_committed_offsets() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    let group: GroupName = "billing".parse().expect("a name");
    let coordinator =
        nodes[0].cluster_node().coordinators().coordinator_of(&group).expect("a coordinator");
    let committed = |node: &TestNode| {
        let replica = node.cluster_node().registry().replica(coordinator)?;
        let offset = replica
            .groups()?
            .read()
            .offset(&group, &topic("t"), 0)
            .map(|committed| committed.offset);
        Some(offset)
    };
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    for round in 0..5 {
        commit(&nodes, &group, 5).await;
        until("the offset everywhere", async || {
            nodes.iter().all(|node| committed(node) == Some(Some(5))).then_some(())
        })
        .await;
        let id = nodes[0].cluster_node().metadata().topics()[&topic("t")].id;
        let delete = MetadataCommand::DeleteTopic { name: topic("t"), id };
        let outcome = nodes[0].cluster_node().propose(delete, deadline_in(10)).await;
        assert_eq!(outcome, Ok(MetadataOutcome::TopicDeleted), "round {round}");
        // The coordinator may not have deleted them yet.
        assert_eq!(fetched_offsets(&nodes[0], &group).await, [], "round {round}");
        create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
        until("the offset to be forgotten", async || {
            nodes.iter().all(|node| committed(node) == Some(None)).then_some(())
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_commit_right_after_a_recreation_is_kept() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    let group: GroupName = "billing".parse().expect("a name");
    // Each offset is lower than the one before, which only a new topic allows.
    for offset in (1..=5).rev() {
        create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
        commit(&nodes, &group, offset).await;
        for node in &nodes {
            let fetched = fetched_offsets(node, &group).await;
            assert_eq!(Vec::from_iter(fetched.iter().map(|at| at.offset)), [offset]);
        }
        delete_topic(&nodes[0], "t").await.expect("it is deleted");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_coordinator_refuses_the_offsets_of_a_node_that_has_missed_a_recreation() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    let (topic, kafka, time) = (topic("t"), Default::default(), EntryTime::from_ms(1));
    let partition = nodes[0].cluster_node().metadata().partition_group(&topic, 0).expect("it is");
    let offsets = vec![OffsetCommit { topic, partition: 0, offset: 5, metadata: None, kafka }];
    let group = "billing".parse().expect("a name");
    let commit = CommitOffsets { group, offsets, committer: None, reset: false, time };
    let session = Session::new(1, 0).expect("it is in range");
    let transaction = Transaction { id: None, session, number: 0 };
    let stage = GroupCommand::Stage(StageOffsets { transaction, commit, classic: None });
    let (share, offset_groups) = (Some(Share::Offsets(stage.encode())), vec![partition.0]);
    let request = PrepareRequest { share, offset_groups, ..PrepareRequest::default() };
    let votes = async || {
        let mut votes = Vec::new();
        for node in &nodes {
            let vote = prepare_here(&node.cluster_node(), request.clone()).await;
            votes.push(vote.err().map(|error| error.code));
        }
        votes
    };
    until("the leader's consent", async || votes().await.contains(&None).then_some(())).await;

    delete_topic(&nodes[0], "t").await.expect("it is deleted");
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    let refusal = Some(ErrorCode::UnknownTopic);
    until("the leader's refusal", async || votes().await.contains(&refusal).then_some(())).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stale_metadata_does_not_recreate_a_deleted_replica() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    let cluster_node = nodes[2].cluster_node();
    let before = until("its replica", async || {
        partition_of(&nodes[2], "t", 0)?;
        Some(cluster_node.metadata())
    })
    .await;
    let group = before.partition_group(&topic("t"), 0).expect("a partition");
    let delete =
        MetadataCommand::DeleteTopic { name: topic("t"), id: before.topics()[&topic("t")].id };
    let outcome = nodes[0].cluster_node().propose(delete, deadline_in(10)).await;
    assert_eq!(outcome, Ok(MetadataOutcome::TopicDeleted));
    until("its end", async || cluster_node.registry().local_replica(group).is_none().then_some(()))
        .await;

    assert!(
        cluster_node.reconciliation().open_assigned_replicas(&before, &mut None).await,
        "the newest can be had"
    );
    assert_eq!(cluster_node.registry().local_replica(group), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deletion_is_not_done_while_nodes_that_missed_it_would_acknowledge_appends() {
    let root = tempfile::tempdir().expect("a directory");
    let root = root.path();
    let mut nodes = start_all(root, (1..=5).map(|label| (label, free_port())).collect()).await;
    form_cluster(&nodes).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    assert_eq!(append(&nodes, "t", 0, "before").await, 0);
    let group =
        nodes[0].cluster_node().metadata().partition_group(&topic("t"), 0).expect("a partition");
    let two = holders(&nodes[0], group)[..2].to_vec();
    let missed = nodes.extract_if(.., |node| two.contains(&node.cluster_node().me())).collect();
    let missed = stop_all(missed).await;

    let first = delete_topic(&nodes[0], "t").await;
    let again = delete_topic(&nodes[1], "t").await;

    // While only the two nodes that missed the deletion are up, appends still go to the old log.
    let informed = stop_all(nodes).await;
    let mut nodes = start_all(root, missed).await;
    assert_eq!(append(&nodes, "t", 0, "after").await, 1);
    for response in [first, again] {
        let error = response.expect_err("whoever believes it loses what was just acknowledged");
        assert_eq!((error.code(), error.outcome()), (ErrorCode::TimedOut, Outcome::Unknown));
    }

    nodes.extend(start_all(root, informed).await);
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
    let mut nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 8, TopicConfig::default()).await;
    assert_eq!(append(&nodes, "t", 0, "before").await, 0);
    let away = stop_all(nodes.split_off(2)).await;

    assert_eq!(delete_topic(&nodes[0], "t").await, Ok(()));

    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    assert_eq!(append(&nodes, "t", 0, "new").await, 0);
    nodes.extend(start_all(root.path(), away).await);
    assert_eq!(append(&nodes, "t", 0, "newer").await, 1);
}
