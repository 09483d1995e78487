//! Load generator: producers that append either at full speed or on a fixed schedule.

use std::pin::pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use anyhow::{Context as _, bail};
use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use quipu_batch::{BatchBuilder, Record};
use quipu_client::{Client, Compression, ProduceRecord, Producer, ProducerConfig};
use quipu_command::args::CompressionArg;
use quipu_command::failure::usage;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::chunk::{Chunk, Sent};
use super::meter::{Meter, Window};
use super::pace::{Schedule, Timer};
use super::payload::{Payload, stamped};
use crate::args::BatchArgs;

/// Capacity of the channel to the task that awaits deliveries. The records stay in the producer.
const QUEUE_CHUNKS: usize = 1_024;

/// After an open-loop run ends, overdue records are still sent for this long. The rest count as
/// unsent.
const GRACE: Duration = Duration::from_secs(10);

/// Number of producers that fill a topic before a measurement.
const FILLERS: u64 = 4;

/// Upper bound of the buffer space that the client library charges per record besides its value.
const OVERHEAD_BYTES: usize = 1_024;

/// The rate or amount of a load.
#[derive(Debug, Clone, Copy)]
pub(super) enum Amount {
    /// As fast as the producer accepts records, until the meter's window ends.
    Unthrottled,
    /// This many records per second over all producers, from now until the meter's window ends.
    Rate(u64),
    /// This many records in total, at full speed.
    Records(u64),
}

/// The configuration of a load.
#[derive(Debug, Clone)]
pub(super) struct Load {
    pub(super) topic: String,
    /// The topic's partition count.
    pub(super) partitions: u32,
    /// Each record goes to the next partition; otherwise each batch does.
    pub(super) is_round_robin: bool,
    pub(super) payload: Payload,
    pub(super) config: ProducerConfig,
    pub(super) amount: Amount,
    /// If set, each value starts with its scheduled send time relative to this instant.
    pub(super) stamped_since: Option<Instant>,
    pub(super) producers: u64,
}

/// One producer's part of the load.
struct ProducerTask {
    load: Load,
    schedule: Option<Schedule>,
    /// Exclusive end of this producer's record numbers.
    numbers_end: u64,
    /// No record is scheduled at or after this time.
    until: Instant,
    rng: fastrand::Rng,
}

impl Load {
    /// Like [`Load::run`], for a meter that nothing else uses.
    pub(super) async fn measure(self, clients: &[Client], meter: Meter) -> anyhow::Result<Meter> {
        let meter = Arc::new(Mutex::new(meter));
        self.run(clients, &meter).await?;
        Ok(Arc::into_inner(meter).context("a producer outlived its load")?.into_inner())
    }

    /// Runs the load and waits until every record has completed. The producers use `clients`
    /// round-robin.
    pub(super) async fn run(
        self,
        clients: &[Client],
        meter: &Arc<Mutex<Meter>>,
    ) -> anyhow::Result<()> {
        let start = Instant::now();
        let until = meter.lock().window().end;
        let mut running = JoinSet::new();
        for (number, client) in (0..self.producers).zip(clients.iter().cycle()) {
            let producer = client.producer(self.config.clone())?;
            let (rate, numbers_end) = match self.amount {
                Amount::Unthrottled => (None, u64::MAX),
                Amount::Rate(rate) => (Some(rate), u64::MAX),
                Amount::Records(records) => (None, share(records, number, self.producers)),
            };
            let producers = self.producers;
            let schedule = rate.map(|rate| Schedule { start, rate, producers, producer: number });
            let task = ProducerTask {
                load: self.clone(),
                schedule,
                numbers_end,
                until: match self.amount {
                    Amount::Records(_) => start + Duration::from_secs(86_400),
                    Amount::Unthrottled | Amount::Rate(_) => until,
                },
                rng: fastrand::Rng::with_seed(number),
            };
            let (queue, chunks) = mpsc::channel(QUEUE_CHUNKS);
            running.spawn(collect(chunks, Arc::clone(meter)));
            running.spawn(task.run(producer, queue, Arc::clone(meter)));
        }
        while let Some(ended) = running.join_next().await {
            ended.context("a producer panicked")??;
        }
        Ok(())
    }
}

/// Fills a topic with `records` records in preparation for a measurement.
pub(super) async fn fill(
    client: &Client,
    topic: &str,
    partitions: u32,
    payload: &Payload,
    records: u64,
) -> anyhow::Result<()> {
    let meter = Arc::new(Mutex::new(Meter::new(Window::after(Duration::ZERO, GRACE))));
    let config = ProducerConfig::default();
    let record_bytes_max = config.batch_bytes - OVERHEAD_BYTES;
    if payload.record_bytes() > record_bytes_max {
        return usage(format!("records of more than {record_bytes_max} bytes can't be filled in"));
    }
    let load = Load {
        topic: topic.to_owned(),
        partitions,
        is_round_robin: false,
        payload: payload.clone(),
        config,
        amount: Amount::Records(records),
        stamped_since: None,
        producers: FILLERS,
    };
    load.run(std::slice::from_ref(client), &meter).await?;
    let failed = meter.lock().failed;
    if failed > 0 {
        bail!("{failed} of {records} records could not be appended, so nothing was measured");
    }
    Ok(())
}

fn share(total: u64, number: u64, of: u64) -> u64 {
    total / of + u64::from(number < total % of)
}

/// Awaits every delivery and adds it to the meter.
async fn collect(
    mut chunks: mpsc::Receiver<Chunk>,
    meter: Arc<Mutex<Meter>>,
) -> anyhow::Result<()> {
    let mut waiting = FuturesUnordered::new();
    let mut is_open = true;
    while is_open || !waiting.is_empty() {
        tokio::select! {
            chunk = chunks.recv(), if is_open => match chunk {
                Some(chunk) => waiting.push(chunk),
                None => is_open = false,
            },
            Some(ended) = waiting.next(), if !waiting.is_empty() => {
                let mut meter = meter.lock();
                for ended in ended {
                    meter.add(ended);
                }
            }
        }
    }
    Ok(())
}

impl ProducerTask {
    async fn run(
        mut self,
        producer: Producer,
        queue: mpsc::Sender<Chunk>,
        meter: Arc<Mutex<Meter>>,
    ) -> anyhow::Result<()> {
        let timer = Timer::new()?;
        let mut chunk = Chunk::new(self.load.partitions == 1);
        // Producers that all began at partition 0 would reach each partition together.
        let first = usize::try_from(self.rng.u32(..self.load.partitions))?;
        let partitions = (0..self.load.partitions).cycle().skip(first);
        for (number, partition) in (0..self.numbers_end).zip(partitions) {
            let now = Instant::now();
            let due = self.schedule.map_or(now, |schedule| schedule.due(number));
            if due >= self.until {
                break;
            }
            if now >= self.until + GRACE {
                self.count_unsent(number, now, &meter);
                break;
            }
            if due > now {
                hand_over(&mut chunk, &queue).await?;
                timer.wait_until(due).await?;
            }
            let value = self.value(due);
            let bytes = u32::try_from(value.len())?;
            let record = ProduceRecord {
                partition: self.load.is_round_robin.then_some(partition),
                ..ProduceRecord::new(self.load.topic.as_str(), value)
            };
            let mut sending = pin!(producer.send(record));
            let delivery = match futures::poll!(sending.as_mut()) {
                Poll::Ready(delivery) => delivery,
                Poll::Pending => {
                    // The buffer is full. Hand over the earlier records now, or this wait would
                    // inflate their latency.
                    hand_over(&mut chunk, &queue).await?;
                    sending.await
                }
            };
            chunk.push(Sent { due, bytes, delivery });
            if chunk.is_full() {
                hand_over(&mut chunk, &queue).await?;
            }
        }
        hand_over(&mut chunk, &queue).await?;
        producer.flush().await;
        Ok(())
    }

    fn value(&mut self, due: Instant) -> Bytes {
        let value = self.load.payload.value(&mut self.rng);
        match self.load.stamped_since {
            Some(origin) => stamped(&value, origin, due),
            None => value,
        }
    }

    fn count_unsent(&self, first: u64, now: Instant, meter: &Mutex<Meter>) {
        let Some(schedule) = self.schedule else { return };
        let mut meter = meter.lock();
        let dues = (first..).map(|number| schedule.due(number));
        for due in dues.take_while(|due| *due < self.until) {
            meter.unsent(due, now);
        }
    }
}

async fn hand_over(chunk: &mut Chunk, queue: &mpsc::Sender<Chunk>) -> anyhow::Result<()> {
    if chunk.is_empty() {
        return Ok(());
    }
    queue.send(chunk.take()).await.ok().context("nobody counts any more")
}

/// Builds the producer configuration from the flags.
pub(super) fn producer_config(
    args: &BatchArgs,
    payload: &Payload,
) -> anyhow::Result<ProducerConfig> {
    if args.batch_records.is_some() && !payload.has_fixed_size() {
        return usage("--batch-records needs records of one size; use --batch-bytes");
    }
    let batch_bytes = match args.batch_records {
        None => usize::try_from(args.batch_bytes)?,
        Some(records) => bytes_of_batch(records, payload.record_bytes()),
    };
    let needed = bytes_of_batch(1, payload.record_bytes());
    if needed > batch_bytes {
        let record_bytes = payload.record_bytes();
        return usage(format!(
            "a record of {record_bytes} bytes needs batches of {needed}, not {batch_bytes}"
        ));
    }
    let config = ProducerConfig {
        linger: Duration::from_millis(args.linger_ms),
        batch_bytes,
        in_flight: args.in_flight,
        compression: match args.compression {
            CompressionArg::None => Compression::None,
            CompressionArg::Lz4 => Compression::Lz4,
            CompressionArg::Zstd => Compression::Zstd,
        },
        // A buffer smaller than a batch would be rejected or could never fill one.
        buffer_bytes: usize::try_from(args.buffer_bytes)?.max(batch_bytes + OVERHEAD_BYTES),
        ..ProducerConfig::default()
    };
    match config.validate() {
        Ok(()) => Ok(config),
        Err(error) => usage(format!("no producer can be so: {error}")),
    }
}

/// Returns a batch size that fits exactly `records` records. Half a record is added because varints
/// make record sizes vary by a few bytes.
fn bytes_of_batch(records: u32, record_bytes: usize) -> usize {
    let mut builder = BatchBuilder::new(quipu_batch::Compression::None, usize::MAX);
    let record = Record {
        timestamp_ms: 0,
        key: None,
        value: Some(Bytes::from(vec![0; record_bytes])),
        headers: Vec::new(),
    };
    for _ in 0..records {
        if builder.push(&record).is_err() {
            break;
        }
    }
    builder.estimated_bytes() + record_bytes / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_are_shared_out_exactly() {
        let shares: Vec<u64> = (0..3).map(|number| share(10, number, 3)).collect();
        assert_eq!(shares, [4, 3, 3]);
    }

    #[test]
    fn a_batch_of_so_many_records_holds_them_and_not_one_more() {
        for (records, record_bytes) in [(1, 100), (1, 8), (10, 1_024), (640, 100)] {
            let bytes_max = bytes_of_batch(records, record_bytes);
            let mut builder = BatchBuilder::new(quipu_batch::Compression::None, bytes_max);
            let record = |timestamp_ms| Record {
                timestamp_ms,
                key: None,
                value: Some(Bytes::from(vec![1; record_bytes])),
                headers: Vec::new(),
            };
            let fitting = (0..1_000).take_while(|_| builder.push(&record(0)).is_ok()).count();
            assert_eq!(fitting, usize::try_from(records).unwrap(), "{records} x {record_bytes}");
        }
    }
}
