//! Collects the final state of the demo: a fresh read of the topic and each replica's chain hash.

use std::time::Duration;

use bytes::Bytes;
use quipu_client::{Client, FetchOptions, Position};
use tokio::time::Instant;

use crate::demo::history::{History, ReadRecord, ReplicaHash};
use crate::demo::{PARTITIONS, TOPIC, content};

/// Time allowed for the restarted node to catch up.
const CAUGHT_UP_TIMEOUT: Duration = Duration::from_secs(30);

const POLL: Duration = Duration::from_millis(50);

/// Reads every partition from start to end with linearizable consistency.
pub(super) async fn read_all(client: &Client) -> anyhow::Result<Vec<ReadRecord>> {
    let mut found = Vec::new();
    for partition in 0..PARTITIONS {
        let ends = client.list_offsets(TOPIC, partition, Position::Latest).await?;
        let mut next = ends.log_start_offset;
        while next < ends.high_watermark {
            let fetched = client.fetch(TOPIC, partition, next, FetchOptions::default()).await?;
            found.extend(fetched.records.iter().map(content::of_record));
            next = fetched.next_offset;
        }
    }
    Ok(found)
}

/// Fetches the chain hash of every replica at the end offset that was read. Lagging replicas are
/// polled until a deadline.
pub(super) async fn replicas(
    client: &Client,
    history: &History,
) -> anyhow::Result<Vec<ReplicaHash>> {
    let deadline = Instant::now() + CAUGHT_UP_TIMEOUT;
    let mut hashes = Vec::new();
    for partition in 0..PARTITIONS {
        let in_partition = history.read.iter().filter(|found| found.partition == partition);
        let Some(end) = in_partition.map(|found| found.offset + 1).max() else { continue };
        for node in &history.nodes {
            hashes.push(replica(client, *node, partition, end, deadline).await);
        }
    }
    Ok(hashes)
}

async fn replica(
    client: &Client,
    node: u64,
    partition: u32,
    end: u64,
    deadline: Instant,
) -> ReplicaHash {
    loop {
        let response = client.admin().describe_replica(node, TOPIC, partition, Some(end)).await;
        let hash = response.ok().filter(|replica| replica.chain_hash_offset == end);
        let chain_hash = hash.and_then(|replica| replica.chain_hash).unwrap_or_else(Bytes::new);
        if !chain_hash.is_empty() || Instant::now() >= deadline {
            return ReplicaHash { node, partition, offset: end, chain_hash };
        }
        tokio::time::sleep(POLL).await;
    }
}
