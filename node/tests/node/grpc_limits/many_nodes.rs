//! Routing in a cluster: any node either serves a request or names the node that does.

use std::collections::BTreeSet;

use quipu_proto::v1;
use quipu_proto::v1::{ErrorCode, ReadLevel};

use crate::kit::grpc::{append, assert_rejected, batch, error_of, fetch, fresh_node};
use crate::kit::{TOPIC, TestNode, init_cluster, until};

/// Starts a healthy cluster with node ids from 1 to `count`.
async fn cluster(count: u64) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for label in 1..=count {
        nodes.push(fresh_node(label).await);
    }
    init_cluster(&nodes).await;
    for node in &nodes {
        until("a healthy cluster", async || {
            let health =
                node.admin().health(v1::HealthRequest::default()).await.unwrap().into_inner();
            health.healthy.then_some(())
        })
        .await;
    }
    nodes
}

async fn create_topic(node: &TestNode, partitions: u32) -> v1::TopicInfo {
    let request = v1::CreateTopicRequest {
        topic: TOPIC.to_owned(),
        partitions,
        ..v1::CreateTopicRequest::default()
    };
    node.admin().create_topic(request).await.unwrap().into_inner().topic.unwrap()
}

fn by_address<'a>(nodes: &'a [TestNode], address: &str) -> &'a TestNode {
    nodes.iter().find(|node| node.address == address).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_names_the_leader_for_appends_and_serves_reads_itself() {
    let nodes = cluster(3).await;
    let topic = create_topic(&nodes[1], 3).await;
    assert_eq!((topic.replication_factor, topic.partitions.len()), (3, 3));
    for partition in &topic.partitions {
        let number = partition.partition;
        let leader = by_address(&nodes, &partition.leader_address);
        let appended = leader.log().append(append(TOPIC, number, batch(&["a"]))).await.unwrap();
        assert_eq!(appended.into_inner().base_offset, Some(0));
        for node in &nodes {
            // Every node serves the record immediately after the acknowledgement.
            let fetched = node.log().fetch(fetch(TOPIC, number, 0)).await.unwrap().into_inner();
            let label = node.admin().describe_cluster(v1::DescribeClusterRequest {}).await;
            assert_eq!(fetched.next_offset, 1);
            assert_eq!(fetched.served_by, label.unwrap().into_inner().asked_node);
            if node.address != leader.address {
                let result = node.log().append(append(TOPIC, number, batch(&["b"]))).await;
                let error = assert_rejected(result, ErrorCode::NotLeader, &leader.address);
                assert_eq!(error.leader_address, leader.address);
                assert!(error.retriable);
            }
        }
    }
    let five = v1::CreateTopicRequest {
        topic: "five".to_owned(),
        partitions: 1,
        replication_factor: 5,
        ..v1::CreateTopicRequest::default()
    };
    let five = nodes[2].admin().create_topic(five).await;
    assert_rejected(five, ErrorCode::InvalidReplication, "number of nodes, which is 3");
    futures::future::join_all(nodes.into_iter().map(TestNode::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_moves_to_the_node_that_is_named() {
    let nodes = cluster(3).await;
    let topic = create_topic(&nodes[0], 1).await;
    let mut leader = topic.partitions[0].leader;
    for _ in 0..3 {
        let to_node = leader % 3 + 1;
        let request =
            v1::MoveLeaderRequest { topic: TOPIC.to_owned(), to_node, ..Default::default() };
        until("the leadership transfer", async || {
            let target = nodes.get(usize::try_from(leader - 1).unwrap())?;
            match target.admin().move_leader(request.clone()).await {
                Ok(_) => Some(()),
                Err(status) => {
                    assert!(error_of(&status).retriable, "{status:?}");
                    None
                }
            }
        })
        .await;
        leader = to_node;
        let target = &nodes[usize::try_from(leader - 1).unwrap()];
        until("an append on the new leader", async || {
            target.log().append(append(TOPIC, 0, batch(&["a"]))).await.ok()
        })
        .await;
    }
    futures::future::join_all(nodes.into_iter().map(TestNode::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn groups_are_found_from_every_node_also_where_it_keeps_none_of_them() {
    // With four nodes, not every node has a replica of every coordinator.
    let nodes = cluster(4).await;
    create_topic(&nodes[0], 1).await;
    until("an append", async || {
        for node in &nodes {
            let records = append(TOPIC, 0, batch(&["a", "b", "c", "d"]));
            if node.log().append(records).await.is_ok() {
                return Some(());
            }
        }
        None
    })
    .await;
    let names: BTreeSet<String> = (0..12).map(|number| format!("group-{number}")).collect();
    for name in &names {
        let offset =
            v1::GroupOffset { topic: TOPIC.to_owned(), offset: 3, ..v1::GroupOffset::default() };
        let request = v1::CommitOffsetsRequest {
            group: name.clone(),
            offsets: vec![offset],
            ..v1::CommitOffsetsRequest::default()
        };
        let mut target = &nodes[0];
        until("a commit", async || match target.groups().commit_offsets(request.clone()).await {
            Ok(_) => Some(()),
            Err(status) => {
                let error = error_of(&status);
                assert!(error.retriable, "{error:?}");
                if error.code() == ErrorCode::NotLeader {
                    target = by_address(&nodes, &error.leader_address);
                }
                None
            }
        })
        .await;
    }
    let mut redirects = 0;
    for node in &nodes {
        let list = node.groups().list_groups(v1::ListGroupsRequest::default()).await.unwrap();
        assert_eq!(BTreeSet::from_iter(list.into_inner().groups), names);
        for name in &names {
            let request = v1::DescribeGroupRequest { group: name.clone(), with_lag: true };
            redirects += until("the group's description", async || {
                match node.groups().describe_group(request.clone()).await {
                    Ok(described) => {
                        let described = described.into_inner();
                        assert_eq!(described.offsets[0].offset, 3);
                        // A node without a replica of the partition gets the end offset from
                        // another node.
                        let lag = &described.lags[0];
                        lag.lag.map(|records| assert_eq!(records, 1, "{lag:?}")).map(|()| 0)
                    }
                    Err(status) => {
                        let error = error_of(&status);
                        assert!(error.retriable, "{error:?}");
                        let address = &error.leader_address;
                        (error.code() == ErrorCode::NotLeader && !address.is_empty()).then_some(1)
                    }
                }
            })
            .await;
        }
    }
    assert!(redirects > 0);
    futures::future::join_all(nodes.into_iter().map(TestNode::stop)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_node_is_a_problem_of_the_cluster_and_its_partitions_are_read_on() {
    let mut nodes = cluster(3).await;
    create_topic(&nodes[0], 3).await;
    let dead = nodes.pop().unwrap();
    dead.node.stop().await;
    drop(dead);
    let health = until("the dead node to be reported", async || {
        let health =
            nodes[0].admin().health(v1::HealthRequest::default()).await.unwrap().into_inner();
        (health.dead_nodes == 1 && health.leaderless_groups == 0).then_some(health)
    });
    let health = health.await;
    assert!(!health.healthy);
    assert!(health.problems.iter().any(|problem| problem.contains("node 3")), "{health:?}");
    for partition in 0..3 {
        for level in [ReadLevel::Linearizable, ReadLevel::Committed] {
            let request = v1::FetchRequest { level: level.into(), ..fetch(TOPIC, partition, 0) };
            nodes[1].log().fetch(request).await.unwrap();
        }
    }
    futures::future::join_all(nodes.into_iter().map(TestNode::stop)).await;
}
