//! Linearizable reads: leadership confirmation, and read latency while a follower is unreachable.

mod unvalidated;

use quipu_proto::peer::v1::ConfirmLeaderRequest;

use super::*;
use crate::kit::network::{NetworkFaults, cluster_with_faults};
use node_runtime::limits;

/// Whether the replica on `node` confirms the replica on `leading` as the leader of `term`.
fn confirms_leader(node: &TestNode, leading: &TestNode, term: u64) -> bool {
    let replica = |node| partition_of(node, "t", 0);
    let leader = replica(leading).expect("it has led").raft().replica().0;
    let request = ConfirmLeaderRequest { target: None, term, leader, more: Vec::new() };
    replica(node).is_some_and(|replica| replica.raft().confirms_leader(&request))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_confirms_the_leader_until_it_has_voted_for_the_next() {
    let root = tempfile::tempdir().expect("a directory");
    let faults = watch::Sender::new(NetworkFaults::default());
    let nodes = cluster_with_faults(root.path(), &faults, 3).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let old = leader(&nodes, "t", 0).await;
    let term = wait_for_replica(old, "t", 0).await.raft().summary().term;
    assert!(nodes.iter().filter(|node| confirms_leader(node, old, term)).count() >= 2);
    assert!(!confirms_leader(old, old, term + 1), "of a term that nobody has heard of");

    faults.send_if_modified(|faults| faults.isolated.insert(old.address.clone()));
    let others: Vec<&TestNode> = nodes.iter().filter(|node| node.address != old.address).collect();
    until("the next leader", async || {
        let leads = |node: &&TestNode| {
            let summary = partition_of(node, "t", 0).map(|replica| replica.raft().summary());
            summary.is_some_and(|summary| summary.role == Role::Leader && summary.term > term)
        };
        others.iter().any(leads).then_some(())
    })
    .await;
    // At most the old leader still confirms itself: it may not have stepped down yet.
    let confirmations = nodes.iter().filter(|node| confirms_leader(node, old, term)).count();
    assert!(confirmations <= 1, "{confirmations} of 3 still stand by the old leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_does_not_answer_keeps_no_read_waiting() {
    let root = tempfile::tempdir().expect("a directory");
    let faults = watch::Sender::new(NetworkFaults::default());
    let nodes = cluster_with_faults(root.path(), &faults, 3).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let leading = leader(&nodes, "t", 0).await;
    let raft = wait_for_replica(leading, "t", 0).await;
    // Stall each follower in turn, so that the one the leader contacts first is covered.
    for silent in nodes.iter().filter(|node| node.address != leading.address) {
        let link = (leading.address.clone(), silent.address.clone());
        faults.send_if_modified(|faults| faults.stalled.insert(link.clone()));
        let mut fastest = Duration::MAX;
        for _ in 0..5 {
            let started = Instant::now();
            raft.raft().read_index().await.expect("a majority answers");
            fastest = fastest.min(started.elapsed());
        }
        // A slower result means that every read waited for a round of Raft heartbeats.
        assert!(fastest < limits::CONFIRMATION_TIMEOUT, "{fastest:?}");
        faults.send_if_modified(|faults| faults.stalled.remove(&link));
    }
}
