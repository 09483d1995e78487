//! Elections and leadership transfers, including survivors whose logs differ.

use quipu_proto::peer::v1 as pb;

use super::*;
use crate::kit::grpc::raft_client;
use crate::kit::network::{NetworkFaults, cluster_with_faults};
use node_partition::Isolation;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_group_elects_a_leader_if_its_first_candidate_dies_after_the_votes() {
    let root = tempfile::tempdir().expect("a directory");
    let faults = watch::Sender::new(NetworkFaults::default());
    let nodes = cluster_with_faults(root.path(), &faults, 3).await;
    let dead = nodes[2].cluster_node().me();
    faults.send_if_modified(|faults| faults.isolated.insert(nodes[2].address.clone()));
    until("the other two to have a leader of the metadata", async || {
        nodes[0].cluster_node().fresh_metadata(deadline_in(2)).await.ok()
    })
    .await;
    create_topic(&nodes[0], "t", 3, TopicConfig::default()).await;

    let mut candidacies = 0;
    for number in 0..3 {
        for node in &nodes[..2] {
            let group = wait_for_replica(node, "t", number).await.group();
            let cluster_node = node.cluster_node();
            let replica = cluster_node.registry().local_replica(group).expect("it is open");
            let (candidate, host) = &replica.founders[0];
            if host.uuid != dead.0 {
                continue;
            }
            let request = pb::VoteRequest {
                target: Some(pb::Target {
                    cluster_id: cluster_node.cluster_id().into(),
                    group: group.0,
                    replica: replica.replica.0,
                }),
                vote: Some(pb::Vote { term: 1, replica: candidate.0, committed: false }),
                last: Some(pb::LogId { term: 0, index: 0 }),
                ..Default::default()
            };
            raft_client(&node.address).await.vote(request).await.expect("it answers");
            candidacies += 1;
        }
    }
    assert_eq!(candidacies, 2, "the dead node is the first founder of one partition");

    for number in 0..3 {
        assert_eq!(append(&nodes[..2], "t", number, "first").await, 0);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_survivor_with_the_shorter_log_does_not_keep_the_other_one_from_leading() {
    const PARTITIONS: u32 = 8;
    let root = tempfile::tempdir().expect("a directory");
    let faults = watch::Sender::new(NetworkFaults::default());
    let nodes = cluster_with_faults(root.path(), &faults, 3).await;
    create_topic(&nodes[0], "t", PARTITIONS, TopicConfig::default()).await;
    let me = nodes[0].cluster_node().me();
    for number in 0..PARTITIONS {
        append(&nodes, "t", number, "first").await;
        until("the first node to lead", async || {
            let leading = leader(&nodes, "t", number).await;
            let group = partition_of(leading, "t", number)?.group();
            leading.cluster_node().move_leader(group, me, deadline_in(5)).await.ok()
        })
        .await;
        // Followers may learn the commit index a moment later.
        until("the second node to know of the first record", async || {
            let view = partition_of(&nodes[1], "t", number)?.view();
            (view.high_watermark == 1).then_some(())
        })
        .await;
    }

    // The second node misses the last entry of every partition, and then the leader dies. Each of
    // the two survivors campaigns first in half of the groups.
    let dead = nodes[0].address.clone();
    let behind = nodes[1].address.clone();
    faults.send_if_modified(|faults| faults.stalled.insert((dead.clone(), behind)));
    let appends = (0..PARTITIONS).map(|number| append(&nodes, "t", number, "last"));
    futures::future::join_all(appends).await;
    for number in 0..PARTITIONS {
        assert_eq!(wait_for_replica(&nodes[1], "t", number).await.view().high_watermark, 1);
    }
    faults.send_if_modified(|faults| faults.isolated.insert(dead));

    for number in 0..PARTITIONS {
        let leading = leader(&nodes[1..], "t", number).await;
        assert_eq!(leading.address, nodes[2].address, "only it has what was acknowledged");
    }
    for number in 0..PARTITIONS {
        assert_eq!(read_all(&nodes[2], "t", number, 0).await, ["first", "last"]);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_waiting_fetch_returns_empty_when_its_leader_is_deposed() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let leading = leader(&nodes, "t", 0).await;
    let other = nodes.iter().find(|node| node.address != leading.address).expect("three");
    let partition = wait_for_replica(leading, "t", 0).await;
    let group = partition.group();
    let query = FetchQuery {
        isolation: Isolation::Native,
        offset: 1,
        bytes_max: 1 << 20,
        bytes_min: 1,
        wait_until: deadline_in(300),
        level: Level::Committed,
        deadline: deadline_in(10),
    };
    let waiting = tokio::spawn(async move { partition.fetch(query).await });
    let to = other.cluster_node().me();
    until("another leader", async || {
        leader(&nodes, "t", 0)
            .await
            .cluster_node()
            .move_leader(group, to, deadline_in(5))
            .await
            .ok()
    })
    .await;
    let fetched = tokio::time::timeout(Duration::from_secs(30), waiting).await;
    let fetched = fetched.expect("long before its wait is over").expect("no panic");
    assert!(fetched.expect("an answer").record_set.is_empty());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_append_during_a_leadership_transfer_is_redirected_only_after_the_election() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let leading = leader(&nodes, "t", 0).await;
    let other = nodes.iter().find(|node| node.address != leading.address).expect("three");
    let old = wait_for_replica(leading, "t", 0).await;
    let next = wait_for_replica(other, "t", 0).await;
    let term = old.raft().summary().term;
    let refused = async {
        let new = NewAppend::plain(batch("second"), deadline_in(60));
        let response = async { old.enqueue(new).await?.answer().await }.await;
        (response, old.raft().status())
    };

    let handed = old.raft().hand_over(next.replica(), Duration::from_secs(30));
    let (handed, (response, status)) = tokio::join!(biased; handed, refused);

    assert_eq!(handed, Ok(()));
    assert!(status.term > term && status.vote_committed, "{status:?}");
    assert_eq!(response, Err(node_partition::AppendError::NotLeader { leader: status.leader }));
}
