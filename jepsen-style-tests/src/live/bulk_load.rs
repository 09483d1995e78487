//! Generates bulk append load, at full speed or at a fixed rate.
//!
//! Records are only counted, because recording gigabytes of history would measure the harness.
//! Readers verify each record by its payload.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use futures::stream::{FuturesUnordered, StreamExt as _};
use parking_lot::Mutex;
use quipu_client::{Client, Delivery, ProduceRecord, Producer, ProducerConfig};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, timeout};

use crate::live::payload;

const DELIVERY_WITHIN: Duration = Duration::from_secs(60);

const BATCH_BYTES: usize = 256 << 10;

/// The most unacknowledged bytes per producer.
const BUFFER_BYTES: usize = 4 << 20;

/// One in this many latencies is sampled.
const SAMPLE_ONE_IN: u64 = 64;

const TICK: Duration = Duration::from_millis(2);

#[derive(Debug, Clone)]
pub(super) struct Plan {
    pub(super) topic: &'static str,
    /// Records are spread evenly over this many partitions.
    pub(super) partitions: u32,
    /// Each producer has its own connection.
    pub(super) producers: u32,
    pub(super) value_bytes: usize,
    /// Records per second of all producers; 0: as fast as they are acknowledged.
    pub(super) rate: u32,
}

/// Counters and latency samples. Clones share them.
#[derive(Debug, Clone, Default)]
pub(super) struct LoadStats {
    /// Records acknowledged.
    pub(super) acked: Arc<AtomicU64>,
    /// Records that failed; the first reason is kept.
    pub(super) failed: Arc<AtomicU64>,
    reason: Arc<Mutex<Option<String>>>,
    latencies: Arc<Mutex<Vec<Duration>>>,
}

/// Running producers. Dropping this value stops them.
#[derive(Debug)]
pub(super) struct BulkLoad {
    pub(super) stats: LoadStats,
    stop: watch::Sender<bool>,
    producers: JoinSet<()>,
}

struct ProducerTask {
    producer: Producer,
    plan: Plan,
    rate: u32,
    stats: LoadStats,
    numbers: Arc<AtomicU64>,
    stopped: watch::Receiver<bool>,
}

impl LoadStats {
    /// Records acknowledged so far.
    pub(super) fn acked(&self) -> u64 {
        self.acked.load(Ordering::Relaxed)
    }

    /// The number of failed records, and the first error.
    pub(super) fn failed(&self) -> (u64, Option<String>) {
        let reason = self.reason.lock().clone();
        (self.failed.load(Ordering::Relaxed), reason)
    }

    /// Median and 99th percentile of what was sampled since the last call.
    pub(super) fn latencies(&self) -> (Duration, Duration) {
        let mut latencies = self.latencies.lock();
        let mut sampled = std::mem::take(&mut *latencies);
        sampled.sort_unstable();
        let at = |percent: usize| sampled.get(sampled.len() * percent / 100).copied();
        (at(50).unwrap_or_default(), at(99).unwrap_or_default())
    }

    fn add(&self, number: u64, took: Duration) {
        self.acked.fetch_add(1, Ordering::Relaxed);
        if number.is_multiple_of(SAMPLE_ONE_IN) {
            self.latencies.lock().push(took);
        }
    }

    fn add_failure(&self, reason: impl ToString) {
        self.failed.fetch_add(1, Ordering::Relaxed);
        let mut first = self.reason.lock();
        first.get_or_insert_with(|| reason.to_string());
    }
}

impl BulkLoad {
    /// Starts the producers. `stats` and `numbers` continue from their current values. Fails if the
    /// producers' configuration is invalid.
    pub(super) fn start(
        clients: &[Client],
        plan: &Plan,
        stats: &LoadStats,
        numbers: &Arc<AtomicU64>,
    ) -> anyhow::Result<Self> {
        let (stop, stopped) = watch::channel(false);
        let mut producers = JoinSet::new();
        for (_, client) in (0..plan.producers).zip(clients.iter().cycle()) {
            let config = ProducerConfig {
                delivery_timeout: DELIVERY_WITHIN,
                batch_bytes: BATCH_BYTES,
                buffer_bytes: BUFFER_BYTES,
                ..ProducerConfig::default()
            };
            let task = ProducerTask {
                producer: client.producer(config).context("a producer")?,
                plan: plan.clone(),
                rate: plan.rate.div_ceil(plan.producers),
                stats: stats.clone(),
                numbers: Arc::clone(numbers),
                stopped: stopped.clone(),
            };
            producers.spawn(task.run());
        }
        Ok(Self { stats: stats.clone(), stop, producers })
    }

    /// Stops sending, and waits until every record is complete. Fails if a producer panicked or the
    /// wait times out.
    pub(super) async fn stop(mut self) -> anyhow::Result<()> {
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

impl ProducerTask {
    async fn run(self) {
        let mut waiting = FuturesUnordered::new();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let paced_from = Instant::now();
        let mut sent = 0_u64;
        while !*self.stopped.borrow() {
            let due = match self.rate {
                // The producer's backpressure sets the pace.
                0 => sent + 1,
                rate => {
                    tick.tick().await;
                    let due = paced_from.elapsed().as_micros() * u128::from(rate) / 1_000_000;
                    u64::try_from(due).unwrap_or(u64::MAX)
                }
            };
            while sent < due && !*self.stopped.borrow() {
                let (number, sent_at, delivery) = self.send().await;
                waiting.push(async move { (number, sent_at, delivery.await) });
                sent += 1;
                self.take_ended(&mut waiting).await;
            }
            self.take_ended(&mut waiting).await;
        }
        self.producer.flush().await;
        while let Some(ended) = waiting.next().await {
            self.take(ended);
        }
    }

    /// Handles the completed records without blocking.
    async fn take_ended<F>(&self, waiting: &mut FuturesUnordered<F>)
    where
        F: Future<Output = Ended>,
    {
        loop {
            tokio::select! {
                biased;
                Some(ended) = waiting.next(), if !waiting.is_empty() => self.take(ended),
                () = std::future::ready(()) => return,
            }
        }
    }

    async fn send(&self) -> (u64, Instant, Delivery) {
        let number = self.numbers.fetch_add(1, Ordering::Relaxed);
        let partition = number % u64::from(self.plan.partitions);
        let record = ProduceRecord {
            partition: Some(u32::try_from(partition).expect("below a u32")),
            ..ProduceRecord::new(self.plan.topic, payload::value(number, self.plan.value_bytes))
        };
        let sent_at = Instant::now();
        (number, sent_at, self.producer.send(record).await)
    }

    fn take(&self, (number, sent_at, result): Ended) {
        match result {
            Ok(_) => self.stats.add(number, sent_at.elapsed()),
            Err(error) => self.stats.add_failure(error),
        }
    }
}

type Ended = (u64, Instant, Result<quipu_client::RecordMetadata, quipu_client::ProduceError>);
