//! The producer: batches records, keeps their order in each partition, and writes each once.
//!
//! `send` adds a record to a batch and returns; one task ([`sender`]) does the rest. The logic is
//! in pure state machines: `batcher` (records to batches), `queue` (retries, and when they are
//! safe) and `timers` (deadlines). `stream` carries the requests to one node.

mod accumulator;
mod batcher;
mod completion;
mod config;
mod payload;
mod queue;
mod sender;
mod stream;
mod timers;

use std::cell::LazyCell;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll};

use quipu_batch::RecordView;
use quipu_batch::{Header, Record};
use quipu_event::{Attribute, Event};
use tokio::time::{Instant, timeout_at};

use crate::client::Client;
use crate::error::{ConnectError, Outcome, ProduceError};
use crate::events::EventReader;
use crate::record::ProduceRecord;
use crate::routing::TopicMetadata;
use accumulator::Accumulator;
use batcher::NewRecord;
use completion::RecordFuture;
use sender::Sender;

pub use config::ProducerConfig;

/// Bytes that a buffered record is charged in addition to its key, value and headers.
const RECORD_OVERHEAD_BYTES: usize = 64;

/// Sends records in batches. Cloning is cheap; clones share the buffer, batches and ordering.
///
/// When the last clone is dropped, buffered records are still sent as long as the runtime lives;
/// [`Producer::close`] waits for them.
///
/// ```no_run
/// # use quipu_client::{Client, ProduceRecord, ProducerConfig};
/// # async fn example(client: Client) -> Result<(), Box<dyn std::error::Error>> {
/// let producer = client.producer(ProducerConfig::default())?;
/// let mut deliveries = Vec::new();
/// for number in 0..1000 {
///     let record = ProduceRecord::keyed("orders", format!("order-{number}"), "placed");
///     deliveries.push(producer.send(record).await);
/// }
/// for delivery in deliveries {
///     delivery.await?;
/// }
/// producer.close().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Producer {
    client: Client,
    config: ProducerConfig,
    handle: Arc<Handle>,
}

/// Closes the producer when its last clone is dropped.
#[derive(Debug)]
struct Handle {
    accumulator: Arc<Accumulator>,
    rng: Mutex<fastrand::Rng>,
}

/// An acknowledged record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordMetadata {
    /// The topic that was appended to.
    pub topic: String,
    /// The partition that was appended to.
    pub partition: u32,
    /// The record's offset. `None` for a duplicate so old that its offset is no longer known; it
    /// was still appended exactly once.
    pub offset: Option<u64>,
    /// Whether an earlier attempt, or an event with the same id, had already been appended.
    pub duplicate: bool,
    /// The record's timestamp, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// The Raft term in which the batch was first appended.
    pub leader_epoch: u64,
}

/// Resolves when the record is acknowledged or has failed permanently.
///
/// Dropping it does not cancel the record.
#[derive(Debug)]
#[must_use = "whether the record was appended is told here and nowhere else"]
pub struct Delivery {
    state: DeliveryState,
}

#[derive(Debug)]
enum DeliveryState {
    /// The record was never buffered. The first poll takes the error.
    Refused(Option<ProduceError>),
    Taken(RecordFuture),
}

impl Future for Delivery {
    type Output = Result<RecordMetadata, ProduceError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match &mut self.state {
            DeliveryState::Refused(error) => {
                let closed = ProduceError::Closed { outcome: Outcome::Definite };
                Poll::Ready(Err(error.take().unwrap_or(closed)))
            }
            DeliveryState::Taken(record_future) => Pin::new(record_future).poll(cx),
        }
    }
}

impl Producer {
    pub(crate) fn start(client: Client, config: ProducerConfig) -> Result<Producer, ConnectError> {
        config.validate()?;
        let accumulator = Arc::new(Accumulator::new(&config));
        let rng = Mutex::new(client.shared.fork_rng());
        tokio::spawn(Sender::run(client.clone(), config.clone(), Arc::clone(&accumulator)));
        Ok(Producer { client, config, handle: Arc::new(Handle { accumulator, rng }) })
    }

    /// Buffers a record, waiting while the buffer is full. Await the returned [`Delivery`] for the
    /// result.
    ///
    /// Records that are sent one after the other to one partition are appended in that order.
    pub async fn send(&self, record: ProduceRecord) -> Delivery {
        let state = match self.enter(record).await {
            Ok(record_future) => DeliveryState::Taken(record_future),
            Err(error) => DeliveryState::Refused(Some(error)),
        };
        Delivery { state }
    }

    async fn enter(&self, record: ProduceRecord) -> Result<RecordFuture, ProduceError> {
        // Lazy, because reading the clock is slow compared with the path that does not wait.
        let timeout = self.config.delivery_timeout_capped();
        let deadline = LazyCell::new(|| Instant::now() + timeout);
        let known = self.client.shared.routing().topic_metadata(&record.topic);
        let mut topic_metadata = match known {
            Some(topic_metadata) => topic_metadata,
            None => self.client.shared.topic_metadata(&record.topic, *deadline).await?,
        };
        if record.partition.is_some_and(|wanted| wanted >= topic_metadata.partition_count) {
            // The partition may have been added since the last refresh.
            let refresh =
                self.client.shared.refresh_topic(&record.topic, Instant::now(), *deadline);
            refresh.await?;
            topic_metadata = self.client.shared.topic_metadata(&record.topic, *deadline).await?;
        }
        let TopicMetadata { partition_count, batch_bytes_max, .. } = topic_metadata;
        if let Some(partition) = record.partition.filter(|wanted| *wanted >= partition_count) {
            return Err(ProduceError::UnknownPartition {
                topic: record.topic,
                partition,
                partition_count,
            });
        }
        let accumulator = &self.handle.accumulator;
        let held_bytes = self.hold(&record, move || *deadline).await?;
        let timestamp_ms = record.timestamp_ms.unwrap_or_else(|| self.client.shared.clock.now_ms());
        let new_record = NewRecord {
            topic: &record.topic,
            partition_count,
            partition: record
                .partition
                .or_else(|| partition_of(&self.client, &record, topic_metadata)),
            batch_bytes_max,
            record: Record {
                timestamp_ms,
                key: record.key,
                value: record.value,
                headers: record.headers,
            },
            held_bytes,
        };
        let pushed = {
            let mut rng = self.handle.rng.lock().expect("no panic while the lock is held");
            let mut batcher = accumulator.batcher();
            if accumulator.buffer_permits.is_closed() {
                return Err(ProduceError::Closed { outcome: Outcome::Definite });
            }
            batcher.push(new_record, Instant::now, &mut rng)
        };
        match pushed {
            Ok(added) => {
                if added.wakes_sender {
                    accumulator.wake.notify_one();
                }
                Ok(added.record_future)
            }
            Err(error) => {
                accumulator.buffer_permits.add_permits(held_bytes);
                Err(error.into())
            }
        }
    }

    /// Waits until the buffer has space for the record, and reserves it.
    async fn hold(
        &self,
        record: &ProduceRecord,
        deadline: impl FnOnce() -> Instant,
    ) -> Result<usize, ProduceError> {
        let headers = record
            .headers
            .iter()
            .map(|Header { name, value }| name.len() + value.as_ref().map_or(0, bytes::Bytes::len));
        let bytes = [&record.key, &record.value].into_iter().flatten().map(bytes::Bytes::len);
        let held_bytes = RECORD_OVERHEAD_BYTES + bytes.chain(headers).sum::<usize>();
        let held_bytes = self.client.shared.charged_bytes(held_bytes, self.config.buffer_bytes);
        let Some(permits) =
            u32::try_from(held_bytes).ok().filter(|_| held_bytes <= self.config.buffer_bytes)
        else {
            let buffer_bytes = self.config.buffer_bytes;
            return Err(ProduceError::InvalidRecord(format!(
                "record of {held_bytes} bytes does not fit into the buffer of {buffer_bytes} bytes"
            )));
        };
        let buffer_permits = &self.handle.accumulator.buffer_permits;
        if let Ok(permit) = buffer_permits.try_acquire_many(permits) {
            permit.forget();
            return Ok(held_bytes);
        }
        match timeout_at(deadline(), buffer_permits.acquire_many(permits)).await {
            Ok(Ok(permit)) => permit.forget(),
            Ok(Err(_)) => return Err(ProduceError::Closed { outcome: Outcome::Definite }),
            Err(_) => {
                return Err(ProduceError::Expired {
                    after: self.config.delivery_timeout,
                    outcome: Outcome::Definite,
                    last: "the buffer is full".to_owned(),
                });
            }
        }
        Ok(held_bytes)
    }

    /// Sends all lingering batches now, and waits until every record sent before this call is
    /// acknowledged or has failed. Each record's [`Delivery`] has its result.
    pub async fn flush(&self) {
        let accumulator = &self.handle.accumulator;
        let target = accumulator.batcher().flush();
        accumulator.wake.notify_one();
        let mut settled_below = accumulator.settled_below.subscribe();
        // The sender of the watch lives in `accumulator`, so that the wait cannot fail.
        let _ = settled_below.wait_for(|below| *below >= target).await;
    }

    /// Flushes and stops the producer. Records that are sent afterwards are rejected.
    pub async fn close(&self) {
        self.handle.accumulator.buffer_permits.close();
        self.flush().await;
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.accumulator.buffer_permits.close();
        self.accumulator.batcher().flush();
        self.accumulator.wake.notify_one();
    }
}

/// Chooses the partition by key. Without a key, uses the event id if the topic has `ids=unique`.
pub(crate) fn partition_of(
    client: &Client,
    record: &ProduceRecord,
    topic_metadata: TopicMetadata,
) -> Option<u32> {
    if record.key.is_some() || !topic_metadata.ids_unique {
        return Some(topic_metadata.partition_of(record.key.as_ref()?));
    }
    let mapping = client.shared.routing().mapping(&record.topic);
    let headers = record.headers[..].into();
    let view = RecordView { value: record.value.as_deref(), headers, ..RecordView::default() };
    let no_schemas = EventReader::default();
    let event = Event::of_topic(0, view, &mapping, &no_schemas);
    Some(topic_metadata.partition_of(&event.attribute(Attribute::Id)?))
}
