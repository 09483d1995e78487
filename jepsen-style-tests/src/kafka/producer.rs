//! A simulated idempotent Kafka producer, with a batch queue per partition and pipelined requests
//! to each leader.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::select_all;
use kafka_caller::{Connection, Sent, decode};
use kafka_protocol::error::{ParseResponseErrorCode as _, ResponseError};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::produce_response::PartitionProduceResponse;
use kafka_protocol::messages::{InitProducerIdRequest, ProduceRequest};
use node::env::Socket;
use quipu_batch::{BatchBuilder, Compression, ProducerIdentity, Record};
use tokio::time::{Instant, sleep, sleep_until};

use super::batch_queue::{Attempt, BatchQueue, Verdict};
use super::brokers::{Brokers, RETRY_BACKOFF, no_answer};

const BATCH_BYTES_MAX: usize = 1 << 20;
/// The timeout in Produce requests, which is independent of the client's own request timeout.
const APPEND_WITHIN_MS: i32 = 30_000;

/// Records that are sent to a partition as one batch.
#[derive(Debug, Clone)]
pub struct OutgoingBatch {
    /// The batch's operation number in the history.
    pub op: u64,
    pub payloads: Vec<Bytes>,
}

/// The completion of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub op: u64,
    pub ended: Outcome,
}

/// The outcome of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    /// The batch was written at this offset; `None` if the broker no longer knows the offset.
    Appended(Option<u64>),
    /// The batch failed with an error that is not retriable.
    Refused {
        error: ResponseError,
        /// The batch may have been written nevertheless.
        outcome_unknown: bool,
    },
}

pub struct Producer {
    brokers: Brokers,
    id: u64,
    queues: BTreeMap<i32, BatchQueue<OutgoingBatch>>,
    pipelines: BTreeMap<String, Pipeline>,
    /// For each partition, when its retry backoff ends.
    backoff_until: BTreeMap<i32, Instant>,
}

/// A connection and its in-flight requests.
struct Pipeline {
    connection: Connection<Socket>,
    in_flight: VecDeque<Request>,
}

struct Request {
    sent: Sent,
    /// When the request times out.
    deadline: Instant,
    /// By partition, the sequence of its batch.
    batches: BTreeMap<i32, u32>,
}

impl Producer {
    /// Retries InitProducerId until it succeeds, or until `is_wanted` returns false.
    pub async fn new(mut brokers: Brokers, is_wanted: impl Fn() -> bool) -> Option<Self> {
        while is_wanted() {
            let request = InitProducerIdRequest::default()
                .with_transactional_id(None)
                .with_transaction_timeout_ms(i32::MAX);
            let address = brokers.any_broker();
            match brokers.call(&address, 4, &request).await {
                Ok(response) if response.error_code == 0 => {
                    let id = u64::try_from(response.producer_id.0).ok()?;
                    let queues = BTreeMap::new();
                    let pipelines = BTreeMap::new();
                    let backoff_until = BTreeMap::new();
                    return Some(Self { brokers, id, queues, pipelines, backoff_until });
                }
                _ => brokers.rotate_broker(),
            }
            sleep(RETRY_BACKOFF).await;
        }
        None
    }

    /// Queues a batch for a partition.
    pub fn push(&mut self, partition: i32, outgoing: OutgoingBatch) {
        let count = u32::try_from(outgoing.payloads.len()).expect("a parcel is small");
        self.queues
            .entry(partition)
            .or_insert_with(|| BatchQueue::new(self.id))
            .push(count, outgoing);
    }

    /// The number of incomplete batches.
    pub fn backlog(&self) -> usize {
        self.queues.values().map(BatchQueue::len).sum()
    }

    /// Sends what is ready, then waits for one response, a timeout or `until`. Returns the
    /// completed batches.
    pub async fn turn(&mut self, until: Instant) -> Vec<Delivery> {
        self.brokers.refresh().await;
        self.send().await;
        let deadline = self.pipelines.values().filter_map(|pipeline| pipeline.in_flight.front());
        let backing_off = self
            .backoff_until
            .values()
            .copied()
            .filter(|backoff_end| *backoff_end > Instant::now());
        let wake_at =
            deadline.map(|request| request.deadline).chain(backing_off).chain([until]).min();
        let frames =
            self.pipelines.iter_mut().filter(|(_, pipeline)| !pipeline.in_flight.is_empty());
        let frames: Vec<_> = frames
            .map(|(address, pipeline)| {
                pipeline.connection.frame().map(|frame| (address.clone(), frame)).boxed_local()
            })
            .collect();
        let arrived = async {
            if frames.is_empty() {
                std::future::pending().await
            } else {
                select_all(frames).await.0
            }
        };
        let (address, frame) = tokio::select! {
            biased;
            arrived = arrived => arrived,
            () = sleep_until(wake_at.unwrap_or(until)) => {
                self.disconnect_timed_out();
                return Vec::new();
            }
        };
        match frame {
            Ok(frame) => self.on_response(&address, frame),
            Err(error) => {
                tracing::debug!(address, error = %no_answer(&error), "a connection has ended");
                self.disconnect(&address);
                Vec::new()
            }
        }
    }

    /// Stops the producer. Returns the operations of the incomplete batches, whose outcome is
    /// unknown.
    pub fn give_up(self) -> Vec<u64> {
        self.queues
            .into_values()
            .flat_map(BatchQueue::into_rest)
            .map(|outgoing| outgoing.op)
            .collect()
    }

    /// Sends all batches that are ready, with at most one batch per partition in each request.
    async fn send(&mut self) {
        // Read the clock once, so that a backoff that starts during this loop outlasts it.
        // Otherwise two unreachable leaders would be retried in turn forever.
        let now = Instant::now();
        loop {
            let mut requests: BTreeMap<String, BTreeMap<i32, (u32, Bytes)>> = BTreeMap::new();
            for (partition, queue) in &mut self.queues {
                let Some(leader) = self.brokers.leader(*partition) else { continue };
                if self.backoff_until.get(partition).is_some_and(|until| *until > now) {
                    continue;
                }
                if let Some((identity, outgoing)) = queue.next() {
                    let batch = (identity.sequence_first, batch(identity, outgoing));
                    requests.entry(leader.address).or_default().insert(*partition, batch);
                }
            }
            if requests.is_empty() {
                return;
            }
            for (address, batches) in requests {
                self.send_to(&address, batches).await;
            }
        }
    }

    async fn send_to(&mut self, address: &str, batches: BTreeMap<i32, (u32, Bytes)>) {
        let sequences = batches.iter().map(|(partition, (sequence, _))| (*partition, *sequence));
        let sequences: BTreeMap<i32, u32> = sequences.collect();
        if !self.pipelines.contains_key(address) {
            match self.brokers.take(address).await {
                Ok(connection) => {
                    let pipeline = Pipeline { connection, in_flight: VecDeque::new() };
                    self.pipelines.insert(address.to_owned(), pipeline);
                }
                Err(_) => return self.on_no_response(sequences),
            }
        }
        let data = batches.into_iter().map(|(partition, (_, batch))| {
            PartitionProduceData::default().with_index(partition).with_records(Some(batch))
        });
        let topic = TopicProduceData::default()
            .with_name(self.brokers.topic.clone())
            .with_partition_data(data.collect());
        let request = ProduceRequest::default()
            .with_acks(-1)
            .with_timeout_ms(APPEND_WITHIN_MS)
            .with_topic_data(vec![topic]);
        let pipeline = self.pipelines.get_mut(address).expect("it was just made");
        match pipeline.connection.send(9, &request).await {
            Ok(sent) => {
                let deadline = Instant::now() + self.brokers.request_timeout;
                pipeline.in_flight.push_back(Request { sent, deadline, batches: sequences });
            }
            Err(_) => {
                self.on_no_response(sequences);
                self.disconnect(address);
            }
        }
    }

    fn on_response(&mut self, address: &str, frame: Bytes) -> Vec<Delivery> {
        let pipeline = self.pipelines.get_mut(address).expect("its frame has come");
        let request = pipeline.in_flight.pop_front().expect("it was waited for");
        let response = decode::<ProduceRequest>(frame, request.sent);
        let mut response = response.unwrap_or_else(|error| panic!("of a node: {error}"));
        let mut deliveries = Vec::new();
        for result in response.responses.remove(0).partition_responses {
            let sequence = request.batches[&result.index];
            deliveries.extend(self.on_partition_response(sequence, &result));
        }
        deliveries
    }

    fn on_partition_response(
        &mut self,
        sequence: u32,
        result: &PartitionProduceResponse,
    ) -> Option<Delivery> {
        let attempt = match result.error_code.err() {
            None => Attempt::Appended(result.base_offset),
            Some(error) => Attempt::Refused(error, result.log_start_offset),
        };
        if let Attempt::Refused(error, _) = attempt {
            tracing::debug!(partition = result.index, sequence, ?error, "a batch was refused");
        }
        match self.queues.get_mut(&result.index)?.ended(sequence, attempt)? {
            Verdict::Appended(outgoing, offset) => {
                let offset = offset.and_then(|offset| u64::try_from(offset).ok());
                Some(Delivery { op: outgoing.op, ended: Outcome::Appended(offset) })
            }
            Verdict::Failed { what, error, outcome_unknown } => {
                Some(Delivery { op: what.op, ended: Outcome::Refused { error, outcome_unknown } })
            }
            Verdict::Retry => {
                self.brokers.is_stale = true;
                self.backoff_until.insert(result.index, Instant::now() + RETRY_BACKOFF);
                None
            }
        }
    }

    fn on_no_response(&mut self, batches: BTreeMap<i32, u32>) {
        self.brokers.is_stale = true;
        let until = Instant::now() + RETRY_BACKOFF;
        for (partition, sequence) in batches {
            if let Some(queue) = self.queues.get_mut(&partition) {
                queue.ended(sequence, Attempt::NoAnswer);
            }
            self.backoff_until.insert(partition, until);
        }
    }

    /// Closes the connections whose oldest request has timed out.
    fn disconnect_timed_out(&mut self) {
        let now = Instant::now();
        let is_late = |pipeline: &Pipeline| {
            pipeline.in_flight.front().is_some_and(|request| request.deadline <= now)
        };
        let late = self.pipelines.iter().filter(|(_, pipeline)| is_late(pipeline));
        let late: BTreeSet<String> = late.map(|(address, _)| address.clone()).collect();
        late.iter().for_each(|address| self.disconnect(address));
    }

    fn disconnect(&mut self, address: &str) {
        let requests =
            self.pipelines.remove(address).map(|pipeline| pipeline.in_flight).unwrap_or_default();
        requests.into_iter().for_each(|request| self.on_no_response(request.batches));
    }
}

fn batch(identity: ProducerIdentity, outgoing: &OutgoingBatch) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, BATCH_BYTES_MAX);
    for payload in &outgoing.payloads {
        let record = Record { value: Some(payload.clone()), ..Record::default() };
        builder.push(&record).expect("a parcel is small");
    }
    builder.build(Some(identity)).expect("it has records")
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::Arc;
    use std::time::Duration;

    use futures::future::{BoxFuture, pending};
    use node::env::{Listener, Network};
    use tokio::time::timeout;

    use super::*;

    /// A network on which connection attempts never complete.
    struct Silent;

    impl Network for Silent {
        fn listen(&self, _address: String) -> BoxFuture<'static, io::Result<Listener>> {
            pending().boxed()
        }

        fn connect(&self, _address: String) -> BoxFuture<'static, io::Result<Socket>> {
            pending().boxed()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_turn_ends_though_two_leaders_can_not_be_reached() {
        let network: Arc<dyn Network> = Arc::new(Silent);
        let bootstrap = vec!["silent:1".to_owned()];
        let mut brokers =
            Brokers::new(network, "a test", bootstrap, "orders", Duration::from_secs(5));
        brokers.know_leaders([(0, "silent:1"), (1, "silent:2")]);
        let (queues, pipelines, backoff_until) = Default::default();
        let mut producer = Producer { brokers, id: 7, queues, pipelines, backoff_until };
        for partition in [0, 1] {
            let outgoing = OutgoingBatch { op: 1, payloads: vec![Bytes::from_static(b"paid")] };
            producer.push(partition, outgoing);
        }
        let begun = Instant::now();
        let turn = timeout(Duration::from_secs(60), producer.turn(begun)).await;
        assert_eq!((turn.expect("it ends"), producer.backlog()), (Vec::new(), 2));
    }
}
