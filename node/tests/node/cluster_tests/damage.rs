//! How a node handles replicas that it finds corrupt on its own disk.

use node_core::ids::{GroupId, GroupName};
use quipu_proto::peer::v1 as pb;

use super::*;
use node_raft::RaftGroup;
use node_runtime::config::TableLogs;
use node_storage::{Durability, Engine, WriteBatch};

/// Forms a cluster on simulated disks. The nodes are ordered by their ids.
pub(super) async fn cluster_on(engines: &[Arc<MemoryEngine>]) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for (engine, label) in engines.iter().zip(1..) {
        nodes.push(start_on(label, free_port(), simulated_disk(engine), &[]).await);
    }
    form_cluster(&nodes).await;
    nodes
}

/// Starts three nodes with one partition whose replicas all hold `values`.
async fn three_with(engines: &[Arc<MemoryEngine>], values: &[&str]) -> (Vec<TestNode>, GroupId) {
    let nodes = cluster_on(engines).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    for value in values {
        append(&nodes, "t", 0, value).await;
    }
    let end = u64::try_from(values.len()).expect("few");
    for node in &nodes {
        until("every replica", async || {
            (partition_of(node, "t", 0)?.view().high_watermark == end).then_some(())
        })
        .await;
    }
    let group = wait_for_replica(&nodes[0], "t", 0).await.group();
    (nodes, group)
}

/// Syncs the disk, then flips a bit in the durable value of `key`.
pub(super) fn damage(engine: &MemoryEngine, space: Space, key: &[u8]) {
    engine.write(WriteBatch::new(), Durability::Synced).expect("memory");
    assert!(engine.damage(space, key, Damage::FlipBit { bit: 77 }));
}

pub(super) fn engines() -> Vec<Arc<MemoryEngine>> {
    (0..3).map(|_| Arc::new(MemoryEngine::new())).collect()
}

fn entries_of(engine: &MemoryEngine, group: GroupId) -> usize {
    let limit = node_storage::ScanLimit::items(100);
    engine.scan(Space::Log, &keys::log(group), limit).expect("it is read").len()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_that_cannot_be_trusted_stays_closed_alone_and_is_replaced_with_a_majority() {
    let engines = engines();
    let (mut nodes, group) = three_with(&engines, &["value"]).await;
    let ports: Vec<u16> = nodes.iter().map(TestNode::port).collect();
    let replica = wait_for_replica(&nodes[2], "t", 0).await.replica();
    for node in nodes.drain(..) {
        node.stop().await;
    }
    // The third replica loses its applied position and its vote.
    let stored = |key: &[u8]| engines[2].get(Space::State, key).expect("it is read");
    for key in [keys::head(group), keys::vote(group)] {
        damage(&engines[2], Space::State, &key);
    }
    let vote = stored(&keys::vote(group));
    let entries = entries_of(&engines[2], group);
    let third = start_on(3, ports[2], simulated_disk(&engines[2]), &[]).await;

    // The replica's data stays untouched until a majority proves that the group can do without it.
    until("a few attempts", async || (third.metrics.opening.failures.get() >= 4).then_some(()))
        .await;
    let reason = third.cluster_node().registry().why_closed(group).expect("it is closed");
    assert!(reason.contains("attempt"), "{reason}");
    assert_eq!(third.metrics.opening.closed.get(), 1);
    assert_eq!((stored(&keys::vote(group)), entries_of(&engines[2], group)), (vote, entries));
    assert_eq!(third.metrics.opening.replaced.get(), 0);

    for index in [0, 1] {
        let label = u64::try_from(index).expect("small") + 1;
        nodes.push(start_on(label, ports[index], simulated_disk(&engines[index]), &[]).await);
    }
    nodes.push(third);
    let new = wait_for_replica(&nodes[2], "t", 0).await;
    assert!(new.replica() > replica);
    append(&nodes, "t", 0, "after").await;
    assert_eq!(read_all(&nodes[2], "t", 0, 0).await, ["value", "after"]);
    until("the old one to be forgotten", async || {
        let metadata = nodes[2].cluster_node().metadata();
        let voters = new.raft().status().voters;
        (metadata.groups()[&group].retiring.is_empty() && voters.contains(&new.replica()))
            .then_some(())
    })
    .await;
    assert_eq!(nodes[2].metrics.opening.replaced.get(), 1);
    assert_eq!(nodes[2].metrics.opening.closed.get(), 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_metadata_of_one_node_is_restored_from_the_others() {
    let engines = engines();
    let (mut nodes, _) = three_with(&engines, &["value"]).await;
    let third = nodes.pop().expect("three nodes");
    let metadata = GroupId::METADATA;
    let port = third.port();
    third.stop().await;
    damage(&engines[2], Space::State, &keys::vote(metadata));
    let third = start_on(3, port, simulated_disk(&engines[2]), &[]).await;

    create_topic(&nodes[0], "u", 1, TopicConfig::default()).await;
    nodes.push(third);

    wait_for_replica(&nodes[2], "u", 0).await;
    let replica = nodes[2].cluster_node().registry().replica(metadata).expect("it is open");
    let record = nodes[2].cluster_node().metadata().groups()[&metadata].clone();
    assert!(record.replica(replica.raft().replica()).is_some());
    assert_eq!(nodes[2].metrics.opening.replaced.get(), 1);
    assert_eq!(read_all(&nodes[2], "t", 0, 0).await, ["value"]);
}

/// Starts a node whose metadata and coordinator groups purge their whole log at each snapshot.
async fn start_without_table_logs(
    label: u64,
    port: u16,
    engine: &Arc<MemoryEngine>,
    join: &[&str],
) -> TestNode {
    let table_logs = TableLogs { kept: 0, ..TableLogs::default() };
    let config = NodeConfig { table_logs, ..config_of(label, port, join) };
    let env = env_with(simulated_disk(engine));
    start_with(config, env).await.expect("it starts")
}

fn metadata_of(node: &TestNode) -> Arc<RaftGroup> {
    let replica = node.cluster_node().registry().replica(GroupId::METADATA);
    replica.expect("it is open").raft().clone()
}

/// Simulation seed 4238965867055. The third node's metadata snapshot predates the join of the
/// current metadata leader, and the log after the snapshot is corrupt.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn damaged_metadata_is_restored_from_a_leader_that_it_does_not_list() {
    let engines: Vec<_> = (0..4).map(|_| Arc::new(MemoryEngine::new())).collect();
    let mut nodes = Vec::new();
    for (engine, label) in engines.iter().zip(1..=3) {
        nodes.push(start_without_table_logs(label, free_port(), engine, &[]).await);
    }
    form_cluster(&nodes).await;
    metadata_of(&nodes[2]).snapshot().await;
    let snapshot = keys::snapshot(GroupId::METADATA);
    until("the snapshot", async || engines[2].get(Space::State, &snapshot).expect("it is read"))
        .await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    wait_for_replica(&nodes[2], "t", 0).await;
    let damaged = metadata_of(&nodes[2]).summary().last_index.expect("not empty");
    // Keep the last entry intact, so that the replica gets as far as loading its snapshot.
    create_topic(&nodes[0], "u", 1, TopicConfig::default()).await;
    wait_for_replica(&nodes[2], "u", 0).await;
    let third = nodes.pop().expect("three nodes");
    let port = third.port();
    third.stop().await;
    damage(&engines[2], Space::Log, &keys::log_entry(GroupId::METADATA, damaged));

    let known = nodes[0].address.clone();
    nodes.push(start_without_table_logs(4, free_port(), &engines[3], &[&known]).await);
    let fourth = until("the fourth node", async || {
        nodes[2].node.bootstrap().cluster_node().map(|cluster_node| cluster_node.me())
    })
    .await;
    until("it to lead the metadata", async || {
        let leads = |node: &&TestNode| metadata_of(node).role() == Role::Leader;
        let leading = nodes[..2].iter().find(leads)?;
        leading.cluster_node().move_leader(GroupId::METADATA, fourth, deadline_in(5)).await.ok()
    })
    .await;
    let request = pb::ReadEntryRequest { index: damaged, ..pb::ReadEntryRequest::default() };
    for node in &nodes {
        let raft = metadata_of(node);
        until("the entry to be gone", async || {
            raft.snapshot().await;
            raft.serve_entry(&request).is_err().then_some(())
        })
        .await;
    }
    nodes.push(start_without_table_logs(3, port, &engines[2], &[]).await);

    create_topic(&nodes[0], "v", 1, TopicConfig::default()).await;
    until("its metadata", async || {
        let metadata = nodes[3].cluster_node().metadata();
        metadata.topics().contains_key(&topic("v")).then_some(())
    })
    .await;
    assert_eq!(nodes[3].metrics.opening.replaced.get(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_replica_waits_for_one_that_does_not_open() {
    let engines = engines();
    let (mut nodes, group) = three_with(&engines, &["value"]).await;
    create_topic(&nodes[0], "u", 8, TopicConfig::default()).await;
    for number in 0..8 {
        append(&nodes, "u", number, "value").await;
        until("every replica", async || {
            (partition_of(&nodes[2], "u", number)?.view().high_watermark == 1).then_some(())
        })
        .await;
    }
    let others: Vec<GroupId> = (0..8)
        .map(|number| partition_of(&nodes[2], "u", number).expect("waited for").group())
        .collect();
    let ports: Vec<u16> = nodes.iter().map(TestNode::port).collect();
    for node in nodes.drain(..) {
        node.stop().await;
    }
    // Corrupt more replicas than are repaired concurrently, with no peer up to repair them from, so
    // that each attempt takes seconds.
    for group in &others {
        let last = u64::try_from(entries_of(&engines[2], *group)).expect("few") - 1;
        let key = keys::log_entry(*group, last);
        damage(&engines[2], Space::Log, &key);
    }
    let third = start_on(3, ports[2], simulated_disk(&engines[2]), &[]).await;

    // The intact replicas are open at once, long before any repair attempt times out.
    assert!(third.cluster_node().registry().replica(group).is_some());
    assert!(third.cluster_node().registry().replica(GroupId::METADATA).is_some());
    until("a second attempt", async || (third.metrics.opening.failures.get() >= 9).then_some(()))
        .await;
    for group in others {
        assert!(third.cluster_node().registry().why_closed(group).is_some());
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_replicas_that_can_only_be_repaired_by_each_other_both_open() {
    let engines = engines();
    let (mut nodes, _) = three_with(&engines, &["value"]).await;
    let ports: Vec<u16> = nodes.iter().map(TestNode::port).collect();
    // Use a coordinator group, because it replays its whole log when it opens.
    let coordinator = GroupId::COORDINATOR_FIRST;
    let group = (0..).map(|number| format!("g{number}").parse().expect("a name"));
    let cluster_node = nodes[0].cluster_node();
    let group: GroupName = group
        .into_iter()
        .find(|group| cluster_node.coordinators().coordinator_of(group) == Some(coordinator))
        .expect("some name");
    for offset in 0..6 {
        commit(&nodes, &group, offset).await;
    }
    until("every table", async || {
        let holds = |node: &TestNode| {
            let replica = node.cluster_node().registry().replica(coordinator)?;
            let committed = replica.groups()?.read().offset(&group, &topic("t"), 0)?.offset;
            (committed == 5).then_some(())
        };
        nodes.iter().all(|node| holds(node).is_some()).then_some(())
    })
    .await;
    for node in nodes.drain(..) {
        node.stop().await;
    }
    for (engine, index) in [(&engines[1], 3), (&engines[2], 5)] {
        let key = keys::log_entry(coordinator, index);
        damage(engine, Space::Log, &key);
    }

    // The first node stays down.
    let starting = [1, 2].map(|index: usize| {
        let label = u64::try_from(index).expect("small") + 1;
        start_on(label, ports[index], simulated_disk(&engines[index]), &[])
    });
    let nodes = futures::future::join_all(starting).await;

    for node in &nodes {
        until("it to open", async || node.cluster_node().registry().replica(coordinator)).await;
        assert_eq!(node.metrics.opening.replaced.get(), 0);
        assert!(node.metrics.repair.repaired.get() >= 1);
    }
    commit(&nodes, &group, 6).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_topic_leaves_nothing_of_a_replica_that_did_not_open() {
    let engine = Arc::new(MemoryEngine::new());
    let disk = || simulated_disk(&engine);
    let port = free_port();
    let mut node = start_on(1, port, disk(), &[]).await;
    form_cluster(std::slice::from_ref(&node)).await;
    create_unreplicated_topic(&node, "t", 1, TopicConfig::default()).await;
    append(std::slice::from_ref(&node), "t", 0, "value").await;
    let group = wait_for_replica(&node, "t", 0).await.group();
    node.stop().await;
    damage(&engine, Space::State, &keys::head(group));
    node = start_on(1, port, disk(), &[]).await;
    until("the metadata", async || {
        node.cluster_node().metadata().topics().get(&topic("t")).cloned()
    })
    .await;
    assert!(partition_of(&node, "t", 0).is_none(), "it is closed");

    let id = node.cluster_node().metadata().topics()[&topic("t")].id;
    let delete = MetadataCommand::DeleteTopic { name: topic("t"), id };
    let outcome = node.cluster_node().propose(delete, deadline_in(10)).await;
    assert_eq!(outcome, Ok(MetadataOutcome::TopicDeleted));

    until("its end", async || {
        (!node.cluster_node().metadata().groups().contains_key(&group)).then_some(())
    })
    .await;
    for (space, range) in keys::ranges_of_group(group) {
        let limit = node_storage::ScanLimit::items(1);
        assert!(engine.scan(space, &range, limit).expect("it is read").is_empty());
    }
}
