//! A Kafka client that fetches records and offsets from leaders, without being a consumer.

use std::collections::BTreeMap;

use super::{Worker, number, values, wire};
use crate::history::{Answer, Call, Level};
use crate::kafka::{Brokers, KafkaError};

/// Longest pause between two reads, in milliseconds.
const PAUSE_MS_MAX: u64 = 100;

/// Reads until the faults are over.
pub async fn at_leaders(mut worker: Worker) {
    let mut brokers = worker.brokers().await;
    let version = worker.fetch_version();
    let mut ends: BTreeMap<i32, u64> = BTreeMap::new();
    while worker.is_working() {
        worker.pause(PAUSE_MS_MAX).await;
        brokers.refresh().await;
        let partition = wire(worker.partition());
        if worker.rng.u8(0..4) == 0 {
            list_offsets(&worker, &mut brokers, partition).await;
            continue;
        }
        let end = ends.entry(partition).or_default();
        let again = worker.rng.u8(0..8) == 0;
        let from = if again { worker.rng.u64(end.saturating_sub(200)..=*end) } else { *end };
        *end = read(&worker, &mut brokers, version, partition, from).await.unwrap_or(*end);
    }
}

async fn list_offsets(worker: &Worker, brokers: &mut Brokers, partition: i32) {
    let op = worker.invoke(Call::ListOffsets { partition: number(partition) });
    let found = async {
        let log_start = brokers.earliest(partition).await?;
        Ok::<_, KafkaError>(Answer::Offsets { log_start, end: brokers.latest(partition).await? })
    };
    match found.await {
        Ok(answer) => worker.ok(op, answer),
        Err(failure) => worker.refused(op, false, &failure),
    }
}

/// Reads once, and returns the next offset to read, if it is known.
async fn read(
    worker: &Worker,
    brokers: &mut Brokers,
    version: i16,
    partition: i32,
    from: u64,
) -> Option<u64> {
    let leader = brokers.leader(partition)?;
    // A deposed leader that has not noticed yet may lag.
    let node = leader.node;
    let level = Level::Committed;
    let op = worker.invoke(Call::ReadAt { partition: number(partition), node, from, level });
    match brokers.read(version, partition, from).await {
        Ok(fetched) => {
            let values = values(&fetched.values);
            let end = fetched.high_watermark;
            let count = u64::try_from(values.len()).expect("a usize fits");
            worker.ok(op, Answer::RecordsAsOf { values, end, staleness_ms: None });
            Some(from + count)
        }
        Err(failure) => {
            worker.refused(op, false, &failure);
            match failure {
                // Retention may have deleted the offset.
                KafkaError::Refused(_) => {
                    brokers.earliest(partition).await.ok().map(|start| start.max(from))
                }
                KafkaError::NoAnswer(_) | KafkaError::Damaged(_) => None,
            }
        }
    }
}
