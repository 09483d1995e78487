//! An open-loop load that sends to the partitions round-robin and reports each record's latency.

use std::time::Duration;

use anyhow::Context as _;
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quipu_client::{Client, Delivery, ProduceError, ProduceRecord, ProducerConfig};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::pace::{Schedule, Timer};
use super::payload::stamped;

const RECORD_BYTES: usize = 100;

/// Capacity of the channel from the sender to the task that awaits the deliveries.
const QUEUE_RECORDS: usize = 65_536;

#[derive(Debug, Clone)]
pub(super) struct SteadyLoad {
    pub(super) topic: String,
    /// The topic's partition count.
    pub(super) partitions: u32,
    /// Records per second over all partitions.
    pub(super) rate: u64,
    /// Each value starts with its scheduled send time relative to this instant.
    pub(super) origin: Instant,
    /// A record fails if it is not acknowledged within this time.
    pub(super) delivery_timeout: Duration,
}

/// The result and latency of one record.
#[derive(Debug)]
pub(super) struct Completion {
    pub(super) partition: usize,
    /// Time from the scheduled send to completion.
    pub(super) waited: Duration,
    pub(super) result: Result<(), ProduceError>,
}

/// A record in flight.
struct Sent {
    partition: u32,
    due: Instant,
    delivery: Delivery,
}

impl SteadyLoad {
    /// Sends until the future is dropped or `each`, called for every completed record, returns an
    /// error.
    pub(super) async fn run(
        self,
        client: Client,
        each: impl FnMut(Completion) -> anyhow::Result<()> + Send + 'static,
    ) -> anyhow::Result<()> {
        let config = ProducerConfig {
            linger: Duration::ZERO,
            delivery_timeout: self.delivery_timeout,
            ..ProducerConfig::default()
        };
        let producer = client.producer(config)?;
        let (queue, deliveries) = mpsc::channel(QUEUE_RECORDS);
        let mut collecting = JoinSet::new();
        collecting.spawn(collect(deliveries, each));
        let schedule =
            Schedule { start: Instant::now(), rate: self.rate, producers: 1, producer: 0 };
        let timer = Timer::new()?;
        let blank = Bytes::from_static(&[0; RECORD_BYTES]);
        let partitions = (0..self.partitions).cycle();
        for (number, partition) in (0..).zip(partitions) {
            let due = schedule.due(number);
            timer.wait_until(due).await?;
            let value = stamped(&blank, self.origin, due);
            let record = ProduceRecord {
                partition: Some(partition),
                ..ProduceRecord::new(self.topic.as_str(), value)
            };
            let delivery = producer.send(record).await;
            if queue.send(Sent { partition, due, delivery }).await.is_err() {
                let ended = collecting.join_next().await.context("it was there")?;
                return ended.context("the collector panicked")?;
            }
        }
        Ok(())
    }
}

/// Awaits every delivery and passes its result to `each`.
async fn collect(
    mut sent: mpsc::Receiver<Sent>,
    mut each: impl FnMut(Completion) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut waiting = FuturesUnordered::new();
    loop {
        tokio::select! {
            record = sent.recv() => match record {
                Some(Sent { partition, due, delivery }) => {
                    waiting.push(async move { (partition, due, delivery.await) });
                }
                None => return Ok(()),
            },
            Some((partition, due, result)) = waiting.next(), if !waiting.is_empty() => {
                let partition = usize::try_from(partition)?;
                let waited = due.elapsed();
                each(Completion { partition, waited, result: result.map(drop) })?;
            }
        }
    }
}
