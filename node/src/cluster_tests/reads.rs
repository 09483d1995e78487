//! Linearizable reads: who may answer them, and how long that takes while a node is not there.

mod unvalidated;

use quipu_proto::peer::v1::ConfirmLeaderRequest;

use super::wires::{Lines, on_wires};
use super::*;
use node_runtime::limits;

/// Whether the replica on `node` stands by the one that led on `leading` in `term`.
fn stands_by(node: &Running, leading: &Running, term: u64) -> bool {
    let replica = |node| partition_of(node, "t", 0);
    let leader = replica(leading).expect("it has led").raft().replica().0;
    let request = ConfirmLeaderRequest { target: None, term, leader, more: Vec::new() };
    replica(node).is_some_and(|replica| replica.raft().stands_by(&request))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_majority_stands_by_the_leader_until_it_has_voted_for_the_next() {
    let root = tempfile::tempdir().expect("a directory");
    let lines = watch::Sender::new(Lines::default());
    let nodes = on_wires(root.path(), &lines, 3).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let old = leader(&nodes, "t", 0).await;
    let term = local_replica(old, "t", 0).await.raft().summary().term;
    assert!(nodes.iter().filter(|node| stands_by(node, old, term)).count() >= 2);
    assert!(!stands_by(old, old, term + 1), "of a term that nobody has heard of");

    lines.send_if_modified(|lines| lines.cut.insert(old.address.clone()));
    let others: Vec<&Running> = nodes.iter().filter(|node| node.address != old.address).collect();
    until("the next leader", async || {
        let leads = |node: &&Running| {
            let summary = partition_of(node, "t", 0).map(|replica| replica.raft().summary());
            summary.is_some_and(|summary| summary.role == Role::Leader && summary.term > term)
        };
        others.iter().any(leads).then_some(())
    })
    .await;
    // The old one does not know it yet, or has just heard that it is alone.
    let by_the_old = nodes.iter().filter(|node| stands_by(node, old, term)).count();
    assert!(by_the_old <= 1, "{by_the_old} of 3 still stand by the old leader");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_does_not_answer_keeps_no_read_waiting() {
    let root = tempfile::tempdir().expect("a directory");
    let lines = watch::Sender::new(Lines::default());
    let nodes = on_wires(root.path(), &lines, 3).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "first").await;
    let leading = leader(&nodes, "t", 0).await;
    let raft = local_replica(leading, "t", 0).await;
    // One after the other, so that each of them is the one that is asked first.
    for silent in nodes.iter().filter(|node| node.address != leading.address) {
        let line = (leading.address.clone(), silent.address.clone());
        lines.send_if_modified(|lines| lines.held.insert(line.clone()));
        let mut fastest = Duration::MAX;
        for _ in 0..5 {
            let asked = Instant::now();
            raft.raft().read_index().await.expect("a majority answers");
            fastest = fastest.min(asked.elapsed());
        }
        // Or each of them had to wait for a round of heartbeats.
        assert!(fastest < limits::CONFIRMATION_MAX, "{fastest:?}");
        lines.send_if_modified(|lines| lines.held.remove(&line));
    }
}
