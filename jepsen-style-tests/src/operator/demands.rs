//! The operations that the operator requires to succeed, each retried until a deadline.

use std::fmt::Display;
use std::time::Duration;

use quipu_client::{AppendOptions, AppendRecord, Client, FetchOptions, ReadError, ReadLevel};
use tokio::time::{Instant, sleep};

use super::{Operator, SERVES_WITHIN};
use crate::history::{Answer, Call};
use crate::violation::Violation;
use crate::workload::{TOPIC, groups, value_of};
use crate::world::hex;

/// The backoff between retries.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);

impl Operator {
    /// Requires a partition to accept an append.
    pub(super) async fn append(&self, client: &Client, partition: u32) -> Result<(), Violation> {
        let deadline = Instant::now() + SERVES_WITHIN;
        match self.append_until(client, partition, deadline).await {
            None => Ok(()),
            Some(last) => {
                let what = format!("an append to partition {partition} was not had; last: {last}");
                Err(Violation::NotServing { what })
            }
        }
    }

    /// Retries an append until `deadline`. Returns the last error if it never succeeded.
    pub(super) async fn append_until(
        &self,
        client: &Client,
        partition: u32,
        deadline: Instant,
    ) -> Option<String> {
        let mut worker = self.worker.clone();
        loop {
            let values = worker.take_values(1);
            let payload = worker.payload(values[0]);
            let op = worker.invoke(Call::Append { partition, values });
            let records = vec![AppendRecord::new(payload)];
            match client.append(TOPIC, partition, records, AppendOptions::default()).await {
                Ok(appended) => {
                    worker.ok(op, Answer::Appended { base_offset: appended.base_offset });
                    return None;
                }
                Err(error) => {
                    worker.failed(op, error.code(), error.outcome(), &error);
                    if Instant::now() >= deadline {
                        return Some(error.to_string());
                    }
                }
            }
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Retries a linearizable read on one node until it succeeds or `deadline` passes.
    pub(super) async fn read_until(
        &self,
        client: &Client,
        node: u64,
        partition: u32,
        deadline: Instant,
    ) {
        while Instant::now() < deadline {
            let op = self.worker.invoke(Call::Read { partition, node, from: 0 });
            let options =
                FetchOptions { node: Some(node), max_bytes: 1, ..FetchOptions::default() };
            let (end, values) = match client.fetch(TOPIC, partition, 0, options).await {
                Ok(fetched) => {
                    let records = fetched.records.iter();
                    let values = records.map(|record| value_of(record.value.as_ref()));
                    (fetched.high_watermark, values.collect())
                }
                Err(ReadError::OffsetOutOfRange { high_watermark, .. }) => {
                    (high_watermark, Vec::new())
                }
                Err(error) => {
                    self.worker.failed(op, error.code(), error.outcome(), &error);
                    sleep(RETRY_BACKOFF).await;
                    continue;
                }
            };
            self.worker.ok(op, Answer::Records { values, end });
            return;
        }
    }

    /// Reads a node's whole log and chain hash into the history.
    pub(super) async fn read_final_log(
        &self,
        client: &Client,
        node: u64,
        partition: u32,
    ) -> Result<(), Violation> {
        let what = format!("the log of partition {partition} from node {node}");
        let op = self.worker.invoke(Call::Survey { partition, node });
        let read = require(&what, SERVES_WITHIN, async || {
            match read_all(client, node, partition).await {
                // Retrying does not help against corruption.
                Err(error @ (ReadError::Corrupt { .. } | ReadError::Gap { .. })) => Ok(Err(error)),
                Err(error) => Err(error),
                Ok(all) => Ok(Ok(all)),
            }
        });
        let (start, values) = match read.await? {
            Ok(all) => all,
            Err(error) => {
                self.worker.failed(op, error.code(), error.outcome(), &error);
                return Ok(());
            }
        };
        let end = start + u64::try_from(values.len()).expect("a usize fits");
        let replica = require(&what, SERVES_WITHIN, async || {
            client.admin().describe_replica(node, TOPIC, partition, Some(end)).await
        });
        let replica = replica.await?;
        let hash = replica.chain_hash.filter(|_| replica.chain_hash_offset == end);
        let chain_hash = hash.map(|hash| hex(&hash));
        self.worker.ok(op, Answer::Log { start, values, chain_hash });
        Ok(())
    }

    /// Requires every group's offsets to be fetched.
    pub(super) async fn fetch_group_offsets(
        &self,
        client: &Client,
        partitions: u32,
    ) -> Result<(), Violation> {
        for group in &self.groups {
            for partition in 0..partitions {
                let what = format!("the offset of group {group} in partition {partition}");
                require(&what, SERVES_WITHIN, async || {
                    let group = group.clone();
                    if groups::fetch_once(&self.worker, client, group, partition).await {
                        Ok(())
                    } else {
                        Err("it is in the history why not")
                    }
                })
                .await?;
            }
        }
        Ok(())
    }
}

/// Every record that a node serves, and the offset of the first.
async fn read_all(
    client: &Client,
    node: u64,
    partition: u32,
) -> Result<(u64, Vec<u64>), ReadError> {
    let options = FetchOptions {
        level: ReadLevel::Linearizable,
        node: Some(node),
        ..FetchOptions::default()
    };
    let start = match client.fetch(TOPIC, partition, 0, options.clone()).await {
        Ok(fetched) => fetched.log_start_offset,
        Err(ReadError::OffsetOutOfRange { log_start_offset, .. }) => log_start_offset,
        Err(error) => return Err(error),
    };
    let mut values = Vec::new();
    let mut offset = start;
    loop {
        let fetched = client.fetch(TOPIC, partition, offset, options.clone()).await?;
        values.extend(fetched.records.iter().map(|record| value_of(record.value.as_ref())));
        if fetched.next_offset >= fetched.high_watermark {
            return Ok((start, values));
        }
        offset = fetched.next_offset;
    }
}

/// Retries `attempt` until it succeeds. Returns a violation after `within`.
pub(super) async fn require<T, E: Display>(
    what: &str,
    within: Duration,
    mut attempt: impl AsyncFnMut() -> Result<T, E>,
) -> Result<T, Violation> {
    let deadline = Instant::now() + within;
    loop {
        match attempt().await {
            Ok(done) => return Ok(done),
            Err(error) if Instant::now() < deadline => drop(error),
            Err(error) => {
                let what = format!("{what} was not had in time; last: {error}");
                return Err(Violation::NotServing { what });
            }
        }
        sleep(RETRY_BACKOFF).await;
    }
}
