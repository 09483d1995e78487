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

use super::brokers::{AGAIN_AFTER, Brokers, no_answer};
use super::line::{Attempt, Line, Verdict};

const BATCH_BYTES_MAX: usize = 1 << 20;
/// The timeout in Produce requests, which is independent of the client's own request timeout.
const APPEND_WITHIN_MS: i32 = 30_000;

/// Records that are sent to a partition as one batch.
#[derive(Debug, Clone)]
pub struct Parcel {
    /// The batch's operation number in the history.
    pub op: u64,
    pub payloads: Vec<Bytes>,
}

/// The completion of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Delivery {
    pub op: u64,
    pub ended: Ended,
}

/// The outcome of a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ended {
    /// The batch was written at this offset; `None` if the broker no longer knows the offset.
    Appended(Option<u64>),
    /// The batch failed with an error that is not retriable.
    Refused {
        error: ResponseError,
        /// The batch may have been written nevertheless.
        is_doubtful: bool,
    },
}

pub struct Producer {
    brokers: Brokers,
    id: u64,
    lines: BTreeMap<i32, Line<Parcel>>,
    wires: BTreeMap<String, Wire>,
    /// For each partition, when its retry backoff ends.
    rests_until: BTreeMap<i32, Instant>,
}

/// A connection and its in-flight requests.
struct Wire {
    connection: Connection<Socket>,
    under_way: VecDeque<Request>,
}

struct Request {
    sent: Sent,
    /// When the request times out.
    late_at: Instant,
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
            let address = brokers.anybody();
            match brokers.call(&address, 4, &request).await {
                Ok(answer) if answer.error_code == 0 => {
                    let id = u64::try_from(answer.producer_id.0).ok()?;
                    let (lines, wires) = (BTreeMap::new(), BTreeMap::new());
                    let rests_until = BTreeMap::new();
                    return Some(Self { brokers, id, lines, wires, rests_until });
                }
                _ => brokers.ask_another(),
            }
            sleep(AGAIN_AFTER).await;
        }
        None
    }

    /// Queues a batch for a partition.
    pub fn push(&mut self, partition: i32, parcel: Parcel) {
        let count = u32::try_from(parcel.payloads.len()).expect("a parcel is small");
        self.lines.entry(partition).or_insert_with(|| Line::new(self.id)).push(count, parcel);
    }

    /// The number of incomplete batches.
    pub fn backlog(&self) -> usize {
        self.lines.values().map(Line::len).sum()
    }

    /// Sends what is ready, then waits for one response, a timeout or `until`. Returns the
    /// completed batches.
    pub async fn turn(&mut self, until: Instant) -> Vec<Delivery> {
        self.brokers.refresh().await;
        self.send().await;
        let late_at = self.wires.values().filter_map(|wire| wire.under_way.front());
        let resting = self.rests_until.values().copied().filter(|it| *it > Instant::now());
        let wake_at = late_at.map(|it| it.late_at).chain(resting).chain([until]).min();
        let frames = self.wires.iter_mut().filter(|(_, wire)| !wire.under_way.is_empty());
        let frames: Vec<_> = frames
            .map(|(address, wire)| {
                wire.connection.frame().map(|frame| (address.clone(), frame)).boxed_local()
            })
            .collect();
        let arrived = async {
            match frames.is_empty() {
                true => std::future::pending().await,
                false => select_all(frames).await.0,
            }
        };
        let (address, frame) = tokio::select! {
            biased;
            arrived = arrived => arrived,
            () = sleep_until(wake_at.unwrap_or(until)) => {
                self.hang_up_late();
                return Vec::new();
            }
        };
        match frame {
            Ok(frame) => self.answered(&address, frame),
            Err(error) => {
                tracing::debug!(address, error = %no_answer(&error), "a connection has ended");
                self.hang_up(&address);
                Vec::new()
            }
        }
    }

    /// Stops the producer. Returns the operations of the incomplete batches, whose outcome is
    /// unknown.
    pub fn give_up(self) -> Vec<u64> {
        self.lines.into_values().flat_map(Line::into_rest).map(|parcel| parcel.op).collect()
    }

    /// Sends all batches that are ready, with at most one batch per partition in each request.
    async fn send(&mut self) {
        // Read the clock once, so that a backoff that starts during this loop outlasts it.
        // Otherwise two unreachable leaders would be retried in turn forever.
        let now = Instant::now();
        loop {
            let mut requests: BTreeMap<String, BTreeMap<i32, (u32, Bytes)>> = BTreeMap::new();
            for (partition, line) in &mut self.lines {
                let Some(leader) = self.brokers.leader(*partition) else { continue };
                if self.rests_until.get(partition).is_some_and(|until| *until > now) {
                    continue;
                }
                if let Some((identity, parcel)) = line.next() {
                    let batch = (identity.sequence_first, batch(identity, parcel));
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
        if !self.wires.contains_key(address) {
            match self.brokers.take(address).await {
                Ok(connection) => {
                    let wire = Wire { connection, under_way: VecDeque::new() };
                    self.wires.insert(address.to_owned(), wire);
                }
                Err(_) => return self.unanswered(sequences),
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
        let wire = self.wires.get_mut(address).expect("it was just made");
        match wire.connection.send(9, &request).await {
            Ok(sent) => {
                let late_at = Instant::now() + self.brokers.patience;
                wire.under_way.push_back(Request { sent, late_at, batches: sequences });
            }
            Err(_) => {
                self.unanswered(sequences);
                self.hang_up(address);
            }
        }
    }

    fn answered(&mut self, address: &str, frame: Bytes) -> Vec<Delivery> {
        let wire = self.wires.get_mut(address).expect("its frame has come");
        let request = wire.under_way.pop_front().expect("it was waited for");
        let answer = decode::<ProduceRequest>(frame, request.sent);
        let mut answer = answer.unwrap_or_else(|error| panic!("of a node: {error}"));
        let mut deliveries = Vec::new();
        for told in answer.responses.remove(0).partition_responses {
            let sequence = request.batches[&told.index];
            deliveries.extend(self.told(sequence, &told));
        }
        deliveries
    }

    fn told(&mut self, sequence: u32, told: &PartitionProduceResponse) -> Option<Delivery> {
        let attempt = match told.error_code.err() {
            None => Attempt::Appended(told.base_offset),
            Some(error) => Attempt::Refused(error, told.log_start_offset),
        };
        if let Attempt::Refused(error, _) = attempt {
            tracing::debug!(partition = told.index, sequence, ?error, "a batch was refused");
        }
        match self.lines.get_mut(&told.index)?.ended(sequence, attempt)? {
            Verdict::Appended(parcel, offset) => {
                let offset = offset.and_then(|offset| u64::try_from(offset).ok());
                Some(Delivery { op: parcel.op, ended: Ended::Appended(offset) })
            }
            Verdict::Failed { what, error, is_doubtful } => {
                Some(Delivery { op: what.op, ended: Ended::Refused { error, is_doubtful } })
            }
            Verdict::Again => {
                self.brokers.is_stale = true;
                self.rests_until.insert(told.index, Instant::now() + AGAIN_AFTER);
                None
            }
        }
    }

    fn unanswered(&mut self, batches: BTreeMap<i32, u32>) {
        self.brokers.is_stale = true;
        let until = Instant::now() + AGAIN_AFTER;
        for (partition, sequence) in batches {
            if let Some(line) = self.lines.get_mut(&partition) {
                line.ended(sequence, Attempt::NoAnswer);
            }
            self.rests_until.insert(partition, until);
        }
    }

    /// Closes the connections whose oldest request has timed out.
    fn hang_up_late(&mut self) {
        let now = Instant::now();
        let is_late = |wire: &Wire| wire.under_way.front().is_some_and(|it| it.late_at <= now);
        let late = self.wires.iter().filter(|(_, wire)| is_late(wire));
        let late: BTreeSet<String> = late.map(|(address, _)| address.clone()).collect();
        late.iter().for_each(|address| self.hang_up(address));
    }

    fn hang_up(&mut self, address: &str) {
        let requests = self.wires.remove(address).map(|wire| wire.under_way).unwrap_or_default();
        requests.into_iter().for_each(|request| self.unanswered(request.batches));
    }
}

fn batch(identity: ProducerIdentity, parcel: &Parcel) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, BATCH_BYTES_MAX);
    for payload in &parcel.payloads {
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
        let bootstrap = ("a test", vec!["silent:1".to_owned()]);
        let mut brokers = Brokers::new(network, bootstrap, "orders", Duration::from_secs(5));
        brokers.know_leaders([(0, "silent:1"), (1, "silent:2")]);
        let (lines, wires, rests_until) = Default::default();
        let mut producer = Producer { brokers, id: 7, lines, wires, rests_until };
        for partition in [0, 1] {
            let parcel = Parcel { op: 1, payloads: vec![Bytes::from_static(b"paid")] };
            producer.push(partition, parcel);
        }
        let begun = Instant::now();
        let turn = timeout(Duration::from_secs(60), producer.turn(begun)).await;
        assert_eq!((turn.expect("it ends"), producer.backlog()), (Vec::new(), 2));
    }
}
