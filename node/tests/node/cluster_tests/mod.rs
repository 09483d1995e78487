//! Replication, failover and recovery of whole nodes in one process, over loopback sockets. Client
//! behaviour and random faults are tested in `jepsen-style-tests`.
#![expect(clippy::result_large_err, reason = "the tests compare the wire's error as it is")]

mod addresses;
mod classic_groups;
mod clocks;
mod cold_disk;
mod commands;
mod copies;
mod damage;
mod elections;
mod empty_directories;
mod events;
mod groups;
mod growth;
mod health;
mod integrity;
mod key_versions;
mod latency;
mod levels;
mod membership;
mod moves;
mod reads;
mod slow_disk;
mod snapshots;
mod topics;
mod waiting;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node::StartError;
use node_core::groups::{CommitOffsets, GroupOutcome, OffsetCommit};
use node_core::ids::GroupName;
use node_core::metadata::{MetadataCommand, MetadataOutcome};
use node_core::time::EntryTime;
use node_core::topic_config::TopicConfig;
use node_partition::{FetchQuery, Level, NewAppend, Partition};
use node_raft::Role;
use node_raft::peer::Peers;
use node_replica::cluster_node::ClusterNode;
use node_runtime::config::NodeConfig;
use node_runtime::env::Network;
use node_runtime::env::{Disk, Env};
use node_runtime::run_queue::RunQueue;
use node_runtime::version::Release;
use node_storage::memory::{Damage, MemoryEngine};
use node_storage::{Space, StorageError, keys};
use quipu_batch::{BatchBuilder, Compression, Record};
use quipu_proto::v1;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::kit::direct::*;
use crate::kit::{TestNode, deadline_in, env_with, free_port, simulated_disk, start_with, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_is_appended_on_the_leader_is_read_on_every_node() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[1], "t", 2, TopicConfig::default()).await;
    for number in 0..20 {
        append(&nodes, "t", 1, &format!("value {number}")).await;
    }
    let expected: Vec<_> = (0..20).map(|number| format!("value {number}")).collect();
    for node in &nodes {
        assert_eq!(read_all(node, "t", 1, 0).await, expected);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_replica_gets_one_checkpoint_and_then_the_log() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three_nodes(root.path()).await;
    let mut config = TopicConfig::default();
    config.checkpoint_list.bytes = 2_000;
    config.retention.bytes = Some(6_000);
    create_topic(&nodes[0], "t", 1, config).await;
    for number in 0..200 {
        append(&nodes, "t", 0, &format!("value {number:04} {}", "x".repeat(50))).await;
    }
    let start_offset = until("retention", async || {
        let leading = leader(&nodes, "t", 0).await;
        let view = partition_of(leading, "t", 0)?.view();
        (view.log_start > 50).then_some(view.log_start)
    })
    .await;

    // The third node loses its disk, and rejoins with the same node id and an empty directory.
    let lost = nodes.pop().expect("three nodes");
    lost.stop().await;
    let addresses: Vec<String> = nodes.iter().map(|node| node.address.clone()).collect();
    let join: Vec<&str> = addresses.iter().map(String::as_str).collect();
    let fresh = root.path().join("3-new");
    let port = free_port();
    let again = start(3, port, &fresh, &join).await;
    let caught_up = |node: &TestNode, end: u64| {
        node.node.bootstrap().cluster_node().is_some_and(|cluster_node| {
            let partition = cluster_node.partition(&topic("t"), 0);
            partition.is_ok_and(|partition| partition.view().high_watermark >= end)
        })
    };
    until("the new replica to catch up", async || caught_up(&again, 200).then_some(())).await;
    assert_eq!(again.metrics.raft.snapshots_installed.get(), 1);

    // The new replica follows the log like the others, also after a restart.
    let value = append(&nodes, "t", 0, "after").await;
    until("the new append", async || caught_up(&again, value + 1).then_some(())).await;
    again.stop().await;
    let again = start(3, port, &fresh, &[]).await;
    let value = append(&nodes, "t", 0, "after the restart").await;
    until("the append", async || caught_up(&again, value + 1).then_some(())).await;
    assert_eq!(again.metrics.raft.snapshots_installed.get(), 0);
    let view = wait_for_replica(&again, "t", 0).await.view();
    assert!(view.log_start >= start_offset);
    let own = read_all(&again, "t", 0, view.log_start).await;
    nodes.push(again);
    let leading = leader(&nodes, "t", 0).await;
    assert_eq!(own, read_all(leading, "t", 0, view.log_start).await);
    let hash =
        async |node: &TestNode| wait_for_replica(node, "t", 0).await.chain_hash_at(200).await;
    assert_eq!(hash(leading).await, hash(&nodes[2]).await);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopping_node_transfers_its_leaderships_and_loses_nothing_across_a_restart() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 3, TopicConfig::default()).await;
    let mut expected = vec![Vec::new(); 3];
    for round in 0..3_usize {
        for number in 0..3_u32 {
            let value = format!("round {round}");
            append(&nodes, "t", number, &value).await;
            expected[usize::try_from(number).expect("small")].push(value);
        }
        let stopped = nodes.remove(0);
        let port = stopped.port();
        let label = stopped.cluster_node().label().0;
        stopped.stop().await;
        for number in 0..3_u32 {
            append(&nodes, "t", number, "while one is away").await;
            expected[usize::try_from(number).expect("small")].push("while one is away".to_owned());
        }
        let directory = root.path().join(label.to_string());
        nodes.push(start(label, port, &directory, &[]).await);
    }
    for node in &nodes {
        for number in 0..3_u32 {
            let values = read_all(node, "t", number, 0).await;
            assert_eq!(values, expected[usize::try_from(number).expect("small")]);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_group_quiesces_and_wakes_for_an_append() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    append(&nodes, "t", 0, "before").await;
    let group = wait_for_replica(&nodes[0], "t", 0).await.group();
    let parked = |node: &TestNode| {
        // The third node may not have opened its replica yet.
        let replica = node.cluster_node().registry().replica(group);
        replica.is_some_and(|replica| replica.activity().is_quiesced())
    };
    until("parking", async || nodes.iter().any(parked).then_some(())).await;
    let leading = leader(&nodes, "t", 0).await;
    let epoch = wait_for_replica(leading, "t", 0).await.raft().summary().term;

    assert_eq!(append(&nodes, "t", 0, "after").await, 1);

    assert!(!nodes.iter().any(parked));
    for node in &nodes {
        assert_eq!(read_all(node, "t", 0, 0).await, ["before", "after"]);
        let term = wait_for_replica(node, "t", 0).await.raft().summary().term;
        assert_eq!(term, epoch, "waking needs no election");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_damaged_entry_is_repaired_from_another_replica_before_it_is_read() {
    let engines: Vec<_> = (0..3).map(|_| Arc::new(MemoryEngine::new())).collect();
    let mut nodes = Vec::new();
    for (engine, label) in engines.iter().zip(1..) {
        nodes.push(start_on(label, free_port(), simulated_disk(engine), &[]).await);
    }
    form_cluster(&nodes).await;
    create_topic(&nodes[0], "t", 1, TopicConfig::default()).await;
    let expected: Vec<_> = (0..10).map(|number| format!("value {number}")).collect();
    for value in &expected {
        append(&nodes, "t", 0, value).await;
    }
    let third = wait_for_replica(&nodes[2], "t", 0).await;
    until("the third node", async || (third.view().high_watermark == 10).then_some(())).await;
    let group = third.group();
    drop(third);

    // Restart the third node, so that it has no entries in memory, and corrupt two on its disk.
    let stopped = nodes.pop().expect("three nodes");
    let port = stopped.port();
    stopped.stop().await;
    for index in [4, 7] {
        let key = keys::log_entry(group, index);
        assert!(engines[2].damage(Space::Log, &key, Damage::FlipBit { bit: 77 }));
    }
    let again = start_on(3, port, simulated_disk(&engines[2]), &[]).await;

    assert_eq!(read_all_at(Level::Committed, &again, "t", 0, 0).await, expected);
    assert_eq!(again.metrics.repair.repaired.get(), 2);
    assert_eq!(read_all_at(Level::Committed, &again, "t", 0, 0).await, expected);
    assert_eq!(again.metrics.repair.repaired.get(), 2, "repaired for good");
}

/// The directory of a caller that is no node.
fn peers_on(network: Arc<dyn Network>) -> Peers {
    Peers::new(network, RunQueue::new(Duration::ZERO))
}
