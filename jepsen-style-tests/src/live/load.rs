//! Generates load at a fixed rate with idempotent producers, and records every append.
//!
//! The load is open-loop, so an outage appears as a gap in the acknowledgements rather than as a
//! slower test. The number of records in flight is bounded; records that are due while the bound is
//! reached are skipped, not sent later.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::{Mutex, MutexGuard};
use quipu_client::{
    Client, Compression, Delivery, ProduceError, ProduceRecord, Producer, ProducerConfig,
    RecordMetadata,
};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::history::{Answer, Call};
use crate::live::payload;
use crate::live::recorder::{Recorder, failure};

/// How often a producer checks how many records are due.
const TICK: Duration = Duration::from_millis(2);

/// The most records in flight per producer: four seconds at the usual rate, and far below the
/// producer's own buffer limit.
const UNANSWERED_MAX: usize = 20_000;

/// The producers' delivery timeout.
const DELIVERY_WITHIN: Duration = Duration::from_secs(60);

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) topic: &'static str,
    /// Records are spread evenly over this many partitions.
    pub(super) partitions: u32,
    /// Each producer has its own connection.
    pub(super) producers: u32,
    /// Records per second, over all producers.
    pub(super) rate: u32,
    pub(super) value_bytes: usize,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Ack {
    pub(super) at: Instant,
    pub(super) partition: u32,
    /// The term of the leader that acknowledged the record.
    pub(super) leader_epoch: u64,
}

/// Every acknowledgement so far. Clones share it.
#[derive(Debug, Clone, Default)]
pub(super) struct Acks(Arc<Mutex<Vec<Ack>>>);

/// Running producers. Dropping this value stops them.
#[derive(Debug)]
pub(super) struct Load {
    pub(super) acks: Acks,
    stop: watch::Sender<bool>,
    producers: JoinSet<()>,
}

impl Acks {
    pub(super) fn count(&self) -> usize {
        self.all().len()
    }

    /// Each partition's first acknowledgement at or after `moment`, if it has one.
    pub(super) fn first_since(&self, moment: Instant, partitions: u32) -> Vec<Ack> {
        let all = self.all();
        // The acknowledgements are sorted by time.
        let later = &all[all.partition_point(|ack| ack.at < moment)..];
        let first = |partition| later.iter().find(|ack| ack.partition == partition);
        (0..partitions).filter_map(first).copied().collect()
    }

    /// The partition's first acknowledgement with a leader epoch above `epoch`.
    pub(super) fn first_above(&self, partition: u32, epoch: u64) -> Option<Ack> {
        let all = self.all();
        let mut above = all.iter().filter(|ack| ack.partition == partition);
        above.find(|ack| ack.leader_epoch > epoch).copied()
    }

    /// The number of acknowledgements in `from..to`.
    pub(super) fn count_between(&self, from: Instant, to: Instant) -> usize {
        let all = self.all();
        let index_at = |moment| all.partition_point(|ack| ack.at < moment);
        index_at(to).saturating_sub(index_at(from))
    }

    fn add(&self, metadata: &RecordMetadata) {
        let partition = metadata.partition;
        let leader_epoch = metadata.leader_epoch;
        let mut all = self.all();
        // Read the clock under the lock, to keep the list sorted by time.
        all.push(Ack { at: Instant::now(), partition, leader_epoch });
    }

    fn all(&self) -> MutexGuard<'_, Vec<Ack>> {
        self.0.lock()
    }
}

impl Load {
    /// Starts the producers, distributed over `clients`. Fails if their configuration is invalid.
    pub(super) fn start(
        clients: &[Client],
        plan: &Plan,
        recorder: &Recorder,
    ) -> anyhow::Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let acks = Acks::default();
        let numbers = Arc::new(AtomicU64::new(1));
        let mut producers = JoinSet::new();
        for (index, client) in (0..plan.producers).zip(clients.iter().cycle()) {
            let config = ProducerConfig {
                delivery_timeout: DELIVERY_WITHIN,
                compression: Compression::None,
                ..ProducerConfig::default()
            };
            let task = ProducerTask {
                process: format!("producer-{index}"),
                producer: client.producer(config).context("a producer")?,
                plan: plan.clone(),
                rate: plan.rate.div_ceil(plan.producers),
                recorder: recorder.clone(),
                acks: acks.clone(),
                numbers: Arc::clone(&numbers),
                stopped: stopped.clone(),
            };
            producers.spawn(task.run());
        }
        Ok(Self { acks, stop, producers })
    }

    /// Stops sending, and waits until every record is complete. Fails if a producer panicked or
    /// exceeded its delivery timeout.
    pub(super) async fn stop(&mut self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        let all = async {
            while let Some(ended) = self.producers.join_next().await {
                ended.context("a producer's task panicked")?;
            }
            anyhow::Ok(())
        };
        timeout(DELIVERY_WITHIN * 2, all).await.context("records came to no end")?
    }
}

struct ProducerTask {
    process: String,
    producer: Producer,
    plan: Plan,
    /// Records per second of this producer.
    rate: u32,
    recorder: Recorder,
    acks: Acks,
    numbers: Arc<AtomicU64>,
    stopped: watch::Receiver<bool>,
}

type Ending = (u64, Result<RecordMetadata, ProduceError>);

impl ProducerTask {
    async fn run(self) {
        let mut waiting = FuturesUnordered::new();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut paced_from = Instant::now();
        let mut sent = 0_u64;
        while !*self.stopped.borrow() {
            tokio::select! {
                Some(ending) = waiting.next(), if !waiting.is_empty() => self.record_result(ending),
                _ = tick.tick() => {
                    let due = due(paced_from.elapsed(), self.rate);
                    while sent < due {
                        if waiting.len() >= UNANSWERED_MAX {
                            (paced_from, sent) = (Instant::now(), 0);
                            break;
                        }
                        let (op, delivery) = self.send().await;
                        waiting.push(async move { (op, delivery.await) });
                        sent += 1;
                    }
                }
            }
        }
        self.producer.flush().await;
        while let Some(ending) = waiting.next().await {
            self.record_result(ending);
        }
    }

    async fn send(&self) -> (u64, Delivery) {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let partition = number % u64::from(self.plan.partitions);
        let partition = u32::try_from(partition).expect("below a u32");
        let values = vec![number];
        let op = self.recorder.invoke(&self.process, Call::Append { partition, values });
        let record = ProduceRecord {
            partition: Some(partition),
            ..ProduceRecord::new(self.plan.topic, payload::value(number, self.plan.value_bytes))
        };
        (op, self.producer.send(record).await)
    }

    fn record_result(&self, (op, result): Ending) {
        match result {
            Ok(metadata) => {
                let base_offset = metadata.offset;
                self.recorder.ok(&self.process, op, Answer::Appended { base_offset });
                self.acks.add(&metadata);
            }
            Err(error) => {
                let failure = failure(error.code(), &error);
                self.recorder.failed(&self.process, op, error.outcome(), failure);
            }
        }
    }
}

/// The number of records due after `elapsed`, at `rate` per second.
fn due(elapsed: Duration, rate: u32) -> u64 {
    let due = elapsed.as_micros() * u128::from(rate) / 1_000_000;
    u64::try_from(due).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ack(partition: u32, leader_epoch: u64) -> RecordMetadata {
        RecordMetadata {
            topic: "t".to_owned(),
            partition,
            offset: Some(0),
            duplicate: false,
            timestamp_ms: 0,
            leader_epoch,
        }
    }

    #[tokio::test(start_paused = true)]
    async fn acknowledgements_are_found_by_time_and_by_term() {
        let acks = Acks::default();
        let start = Instant::now();
        for (partition, epoch) in [(0, 1), (1, 1), (0, 2)] {
            acks.add(&ack(partition, epoch));
            tokio::time::advance(Duration::from_millis(10)).await;
        }
        let later = start + Duration::from_millis(10);
        let first: Vec<u32> = acks.first_since(later, 3).iter().map(|ack| ack.partition).collect();
        assert_eq!(first, [0, 1]);
        assert_eq!(acks.first_above(0, 1).map(|ack| ack.leader_epoch), Some(2));
        assert_eq!(acks.count_between(start, later), 1);
        assert!(acks.first_above(1, 1).is_none());
    }
}
