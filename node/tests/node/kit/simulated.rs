//! A cluster on simulated disks, driven through gRPC, whose nodes can stop, lose power and restart.

use std::sync::Arc;
use std::time::Duration;

use node::config::NodeConfig;
use node::storage::memory::MemoryEngine;
use node::storage::{Space, entry, keys};
use node_core::ids::GroupId;
use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::log_client::LogClient;
use tonic::Status;
use tonic::transport::Channel;

use super::{
    TOPIC, TestNode, batch_of, env_with, free_port, init_cluster, node_config, simulated_disk,
    start_with, until_within, values_of,
};

/// How long a test with disk faults waits for a condition.
pub(crate) const WAIT_MAX: Duration = Duration::from_secs(40);
/// Longer than an election takes.
const APPEND_TIMEOUT_MS: u32 = 3_000;

/// Nodes and their disks, by index (node id minus 1). A node is `None` while it is down.
pub(crate) struct SimulatedCluster {
    pub(crate) nodes: Vec<Option<TestNode>>,
    pub(crate) disks: Vec<MemoryEngine>,
    ports: Vec<u16>,
    reserve_bytes: u64,
}

impl SimulatedCluster {
    /// Starts `count` nodes, and creates [`TOPIC`] with one partition that has a replica on each.
    pub(crate) async fn of(count: usize) -> Self {
        Self::with_reserve(count, 0).await
    }

    pub(crate) async fn with_reserve(count: usize, reserve_bytes: u64) -> Self {
        let disks = (0..count).map(|_| MemoryEngine::new()).collect();
        let ports: Vec<u16> = (0..count).map(|_| free_port()).collect();
        let mut cluster =
            Self { nodes: (0..count).map(|_| None).collect(), disks, ports, reserve_bytes };
        for index in 0..count {
            cluster.start(index).await;
        }
        init_cluster(cluster.nodes.iter().flatten()).await;
        let request = v1::CreateTopicRequest {
            topic: TOPIC.to_owned(),
            partitions: 1,
            replication_factor: u32::try_from(count).unwrap(),
            configs: [].into(),
        };
        until_within(WAIT_MAX, "the topic", async || {
            match cluster.admin(0).create_topic(request.clone()).await {
                Ok(_) => Some(()),
                // An earlier request may have timed out and still created the topic.
                Err(status) => (status.code() == tonic::Code::AlreadyExists).then_some(()),
            }
        })
        .await;
        cluster
    }

    /// Starts a node on the current contents of its disk.
    pub(crate) async fn start(&mut self, index: usize) {
        self.try_start(index).await.unwrap();
    }

    pub(crate) async fn try_start(&mut self, index: usize) -> Result<(), node::StartError> {
        let node_id = u64::try_from(index).unwrap() + 1;
        let config = NodeConfig {
            disk_reserve_bytes: self.reserve_bytes,
            ..node_config(node_id, self.ports[index])
        };
        let disk = simulated_disk(&Arc::new(self.disks[index].clone()));
        self.nodes[index] = Some(Box::pin(start_with(config, env_with(disk))).await?);
        Ok(())
    }

    /// Stops a node gracefully.
    pub(crate) async fn stop(&mut self, index: usize) {
        if let Some(node) = self.nodes[index].take() {
            node.stop().await;
        }
    }

    /// Cuts a node's power: further writes fail, and unsynced writes are lost.
    pub(crate) async fn lose_power(&mut self, index: usize) {
        self.disks[index].die_at_step(0);
        self.stop(index).await;
        self.disks[index].power_cut(0);
    }

    pub(crate) async fn stop_all(mut self) {
        for index in 0..self.nodes.len() {
            self.stop(index).await;
        }
    }

    pub(crate) fn node(&self, index: usize) -> &TestNode {
        self.nodes[index].as_ref().unwrap()
    }

    fn admin(&self, index: usize) -> AdminClient<Channel> {
        self.node(index).admin()
    }

    fn log(&self, index: usize) -> LogClient<Channel> {
        self.node(index).log()
    }

    fn up(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.nodes.len()).filter(|index| self.nodes[*index].is_some())
    }

    /// Appends on whichever node leads, retrying until the append is acknowledged.
    pub(crate) async fn append(&self, value: &str) -> u64 {
        until_within(WAIT_MAX, "an append", async || {
            for index in self.up() {
                if let Ok(offset) = self.append_at(index, value).await {
                    return Some(offset);
                }
            }
            None
        })
        .await
    }

    pub(crate) async fn append_at(&self, index: usize, value: &str) -> Result<u64, Status> {
        let request = v1::AppendRequest {
            topic: TOPIC.to_owned(),
            partition: 0,
            batch: batch_of(&[value], None),
            timeout_ms: APPEND_TIMEOUT_MS,
            ..v1::AppendRequest::default()
        };
        let response = self.log(index).append(request).await?.into_inner();
        Ok(response.base_offset.unwrap())
    }

    /// The index of the node that leads the partition.
    pub(crate) async fn leader(&self) -> usize {
        until_within(WAIT_MAX, "a leader", async || {
            for index in self.up() {
                let request = v1::DescribeTopicRequest { topic: TOPIC.to_owned() };
                let topic = self.admin(index).describe_topic(request).await.ok();
                let topic = topic.and_then(|topic| topic.into_inner().topic);
                let leader = topic
                    .and_then(|topic| topic.partitions.first().map(|partition| partition.leader));
                let leader = leader.and_then(|label| usize::try_from(label).ok()?.checked_sub(1));
                if let Some(leader) = leader.filter(|leader| self.nodes[*leader].is_some()) {
                    return Some(leader);
                }
            }
            None
        })
        .await
    }

    /// Reads all committed values from the node's own replica.
    pub(crate) async fn read_at(&self, index: usize) -> Result<Vec<String>, Status> {
        let mut values = Vec::new();
        let mut offset = 0;
        loop {
            let request = v1::FetchRequest {
                topic: TOPIC.to_owned(),
                partition: 0,
                offset,
                level: v1::ReadLevel::Committed.into(),
                ..v1::FetchRequest::default()
            };
            let fetched = self.log(index).fetch(request).await?.into_inner();
            values.extend(values_of(fetched.record_set));
            offset = fetched.next_offset;
            if offset >= fetched.high_watermark {
                return Ok(values);
            }
        }
    }

    /// Waits until a node serves exactly `values`.
    pub(crate) async fn wait_until_serves(&self, index: usize, values: &[String]) {
        until_within(WAIT_MAX, &format!("node {} to serve everything", index + 1), async || {
            let found = self.read_at(index).await.ok()?;
            let common = found.len().min(values.len());
            assert_eq!(found[..common], values[..common], "node {} differs", index + 1);
            (found.len() == values.len()).then_some(())
        })
        .await;
    }

    /// Appends `count` values and waits until every node that is up serves them all.
    pub(crate) async fn fill(&self, values: &mut Vec<String>, count: usize) {
        for _ in 0..count {
            let value = format!("value {}", values.len());
            assert_eq!(usize::try_from(self.append(&value).await).unwrap(), values.len());
            values.push(value);
        }
        for index in self.up() {
            self.wait_until_serves(index, values).await;
        }
    }
}

/// The group and log index of each entry on the disk that holds test records.
pub(crate) fn entries_on(disk: &MemoryEngine) -> Vec<(GroupId, u64)> {
    let mut found = Vec::new();
    disk.for_each_row(|space, key, value| {
        if space != Space::Log {
            return;
        }
        let (group, log_index) = keys::parse_log_entry(key).unwrap();
        let holds_record = entry::decode(group, log_index, value.clone())
            .is_ok_and(|entry| entry.payload.windows(6).any(|window| window == b"value "));
        if holds_record {
            found.push((group, log_index));
        }
    });
    found
}
