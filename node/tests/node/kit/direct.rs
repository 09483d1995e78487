//! Drives nodes through their Rust interfaces (`ClusterNode`, `Partition`), without a protocol.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node::StartError;
use node_core::groups::{CommitOffsets, GroupOutcome, OffsetCommit};
use node_core::ids::{GroupName, TopicId, TopicName};
use node_core::metadata::{CreateTopic, MetadataCommand, MetadataOutcome};
use node_core::time::EntryTime;
use node_core::topic_config::TopicConfig;
use node_partition::{FetchQuery, Isolation, Level, NewAppend, Partition};
use node_raft::Role;
use node_replica::cluster_node::ClusterNode;
use node_runtime::config::NodeConfig;
use node_runtime::env::{Disk, Env, random_uuid};
use node_runtime::version::Release;
use tokio::time::Instant;

use super::{
    TestNode, batch_of, deadline_in, env_with, free_port, node_config, start_with, until, values_of,
};

impl TestNode {
    pub(crate) fn cluster_node(&self) -> Arc<ClusterNode> {
        self.node.bootstrap().cluster_node().expect("the node belongs to a cluster")
    }
}

/// A configuration with which an empty data directory replaces its predecessor without delay.
pub(crate) fn config_of(label: u64, port: u16, join: &[&str]) -> NodeConfig {
    NodeConfig {
        join: join.iter().map(|address| address.parse().expect("an address")).collect(),
        replace_after: Duration::ZERO,
        ..node_config(label, port)
    }
}

/// Starts a node on a real data directory.
pub(crate) async fn start(label: u64, port: u16, directory: &Path, join: &[&str]) -> TestNode {
    start_on(label, port, Disk::Directory(directory.to_owned()), join).await
}

/// Starts a node on the given disk.
pub(crate) async fn start_on(label: u64, port: u16, disk: Disk, join: &[&str]) -> TestNode {
    start_in(label, port, env_with(disk), join).await
}

/// Starts a node in the given environment.
pub(crate) async fn start_in(label: u64, port: u16, env: Env, join: &[&str]) -> TestNode {
    start_as(Release::default(), label, port, env, join).await.expect("the node starts")
}

/// Starts a node that acts as the given release.
pub(crate) async fn start_as(
    release: Release,
    label: u64,
    port: u16,
    env: Env,
    join: &[&str],
) -> Result<TestNode, StartError> {
    Box::pin(start_with(NodeConfig { release, ..config_of(label, port, join) }, env)).await
}

/// Forms a cluster of `nodes`, and waits until each has applied its first metadata.
pub(crate) async fn form_cluster(nodes: &[TestNode]) {
    let addresses = nodes.iter().map(|node| node.address.clone()).collect();
    nodes[0].node.bootstrap().init_cluster(addresses).await.expect("a cluster is formed");
    for node in nodes {
        until("the metadata", async || {
            node.cluster_node().metadata().cluster_id().is_some().then_some(())
        })
        .await;
    }
}

/// Creates a topic with three replicas. Waits while a deleted topic still holds the name.
pub(crate) async fn create_topic(
    node: &TestNode,
    name: &str,
    partitions: u32,
    config: TopicConfig,
) {
    let create = new_topic(name, partitions, 3, config);
    let outcome = until("the name to be free", async || {
        let create = MetadataCommand::CreateTopic(create.clone());
        let outcome = node.cluster_node().propose(create, deadline_in(10)).await;
        (outcome != Ok(MetadataOutcome::TopicNotGone)).then_some(outcome)
    })
    .await;
    assert_eq!(outcome, Ok(MetadataOutcome::TopicCreated));
}

/// Creates a topic with one replica of each partition.
pub(crate) async fn create_unreplicated_topic(
    node: &TestNode,
    name: &str,
    partitions: u32,
    config: TopicConfig,
) {
    let create = MetadataCommand::CreateTopic(new_topic(name, partitions, 1, config));
    let outcome = node.cluster_node().propose(create, deadline_in(10)).await;
    assert_eq!(outcome, Ok(MetadataOutcome::TopicCreated));
}

fn new_topic(
    name: &str,
    partitions: u32,
    replication_factor: u32,
    config: TopicConfig,
) -> CreateTopic {
    CreateTopic {
        name: topic(name),
        id: TopicId(random_uuid()),
        partitions,
        replication_factor,
        config,
        time: EntryTime::from_ms(1),
    }
}

pub(crate) fn topic(name: &str) -> TopicName {
    name.parse().expect("a topic name")
}

pub(crate) fn batch(value: &str) -> Bytes {
    batch_of(&[value], None)
}

/// The node's replica of a partition, if it is open.
pub(crate) fn partition_of(node: &TestNode, name: &str, number: u32) -> Option<Arc<Partition>> {
    node.cluster_node().partition(&topic(name), number).ok()
}

/// Waits for the node's replica to open. A majority is enough to elect and commit, so the last node
/// may open its replica later than the others.
pub(crate) async fn wait_for_replica(node: &TestNode, name: &str, number: u32) -> Arc<Partition> {
    until("the replica to open", async || partition_of(node, name, number)).await
}

/// Waits for a node whose replica of the partition is the leader.
pub(crate) async fn leader<'a>(nodes: &'a [TestNode], name: &str, number: u32) -> &'a TestNode {
    until("a leader", async || {
        nodes.iter().find(|node| {
            partition_of(node, name, number)
                .is_some_and(|partition| partition.raft().role() == Role::Leader)
        })
    })
    .await
}

/// Appends one record on the leader, retrying until it is acknowledged, and returns its offset.
pub(crate) async fn append(nodes: &[TestNode], name: &str, number: u32, value: &str) -> u64 {
    until("an append", async || {
        let leading = leader(nodes, name, number).await;
        let partition = partition_of(leading, name, number)?;
        let new = NewAppend::plain(batch(value), deadline_in(5));
        partition.enqueue(new).await.ok()?.answer().await.ok()?.base_offset
    })
    .await
}

/// Reads the values from offset `from` to the end, linearizably, on this node's replica.
pub(crate) async fn read_all(node: &TestNode, name: &str, number: u32, from: u64) -> Vec<String> {
    read_all_at(Level::Linearizable, node, name, number, from).await
}

pub(crate) async fn read_all_at(
    level: Level,
    node: &TestNode,
    name: &str,
    number: u32,
    from: u64,
) -> Vec<String> {
    let partition = wait_for_replica(node, name, number).await;
    let mut values = Vec::new();
    let mut offset = from;
    loop {
        let query = FetchQuery {
            isolation: Isolation::Native,
            offset,
            bytes_max: 1 << 20,
            bytes_min: 0,
            wait_until: Instant::now(),
            level,
            deadline: deadline_in(10),
        };
        let fetched = partition.fetch(query).await.expect("it is read");
        values.extend(values_of(fetched.record_set));
        offset = fetched.next_offset;
        if offset >= fetched.high_watermark {
            return values;
        }
    }
}

/// Starts a cluster of three nodes, with the data directories `1` to `3` under `root`.
pub(crate) async fn three_nodes(root: &Path) -> Vec<TestNode> {
    let mut nodes = Vec::new();
    for label in 1..=3 {
        let directory = root.join(label.to_string());
        nodes.push(start(label, free_port(), &directory, &[]).await);
    }
    form_cluster(&nodes).await;
    nodes
}

/// Commits a group's offset for partition 0 of topic `t`, on whichever node accepts it.
pub(crate) async fn commit(nodes: &[TestNode], group: &GroupName, offset: u64) {
    until("a commit", async || {
        for node in nodes {
            let offsets = vec![OffsetCommit {
                topic: topic("t"),
                partition: 0,
                offset,
                metadata: None,
                kafka: Default::default(),
            }];
            let time = EntryTime::from_ms(1);
            let commit = CommitOffsets {
                group: group.clone(),
                offsets,
                committer: None,
                reset: false,
                time,
            };
            let outcome =
                node.cluster_node().coordinators().commit_offsets(commit, deadline_in(5)).await;
            if matches!(outcome, Ok(GroupOutcome::Committed)) {
                return Some(());
            }
        }
        None
    })
    .await;
}
