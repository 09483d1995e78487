//! The producer's sender task: takes batches from the batcher, sends each to its leader, and
//! reports the responses to the waiting records.
//!
//! The task only drives the state machines: `batcher` forms batches, `queue` decides what to send
//! and retry, `timers` schedules the partitions, and `routing` caches the leaders.
//!
//! A lane is the batcher's index for a partition. Marking a lane makes it due immediately.

mod events;
mod parts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quipu_batch::ProducerIdentity;
use quipu_proto::v1::{AppendRequest, AppendStreamRequest};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::client::Client;
use crate::discovery::PARTITIONS_KNOWN_FOR;
use crate::error::{CallError, ErrorCode};
use crate::producer::accumulator::Accumulator;
use crate::producer::config::ProducerConfig;
use crate::producer::payload::Payload;
use crate::producer::queue::{Attempt, Queue, QueueConfig, Settled};
use crate::producer::stream::{AppendStream, InFlight, StreamEvent};
use crate::producer::timers::TimerQueue;
use crate::routing::Lookup;

/// Capacity of the sender's event channel. When it is full, streams wait with their responses.
const EVENTS_MAX: usize = 1024;

/// An event from one of the sender's subtasks.
#[derive(Debug)]
enum Event {
    Stream(StreamEvent),
    Identity(Result<ProducerIdentity, CallError>),
    Topic(Arc<str>, Result<(), CallError>),
}

impl From<StreamEvent> for Event {
    fn from(event: StreamEvent) -> Event {
        Event::Stream(event)
    }
}

/// The task's state.
pub(crate) struct Sender {
    client: Client,
    config: ProducerConfig,
    accumulator: Arc<Accumulator>,
    /// Indexed by the batcher's lane.
    partitions: Vec<Partition>,
    timers: TimerQueue,
    /// One stream for each node, by address.
    streams: BTreeMap<String, AppendStream>,
    streams_opened: u64,
    requests_sent: u64,
    /// The newest producer id.
    identity: Option<ProducerIdentity>,
    is_fetching_identity: bool,
    /// Topics with a metadata refresh in progress.
    refreshing_topics: BTreeSet<Arc<str>>,
    /// When to check next whether the topics have more partitions.
    partitions_known_until: Instant,
    events: mpsc::Sender<Event>,
    tasks: JoinSet<()>,
    rng: fastrand::Rng,
}

struct Partition {
    topic: Arc<str>,
    partition: u32,
    queue: Queue<Payload>,
}

impl Sender {
    /// Runs until the producer is closed and nothing is left to send.
    pub(crate) async fn run(client: Client, config: ProducerConfig, accumulator: Arc<Accumulator>) {
        let (events, mut receiver) = mpsc::channel(EVENTS_MAX);
        let rng = client.shared.fork_rng();
        let mut sender = Sender {
            client,
            config,
            accumulator,
            partitions: Vec::new(),
            timers: TimerQueue::default(),
            streams: BTreeMap::new(),
            streams_opened: 0,
            requests_sent: 0,
            identity: None,
            is_fetching_identity: false,
            refreshing_topics: BTreeSet::new(),
            partitions_known_until: Instant::now() + PARTITIONS_KNOWN_FOR,
            events,
            tasks: JoinSet::new(),
            rng,
        };
        let mut received = Vec::new();
        loop {
            sender.process_due();
            if sender.accumulator.buffer_permits.is_closed() && sender.is_done() {
                return;
            }
            let wake_at = sender.wake_at();
            let accumulator = Arc::clone(&sender.accumulator);
            tokio::select! {
                biased;
                _ = receiver.recv_many(&mut received, EVENTS_MAX) => {}
                () = accumulator.wake.notified() => {}
                () = sleep_until_some(wake_at) => {}
            }
            for event in received.drain(..) {
                sender.on_event(event);
            }
        }
    }

    fn is_done(&self) -> bool {
        let batcher = self.accumulator.batcher();
        !batcher.has_unsettled()
    }

    fn wake_at(&self) -> Option<Instant> {
        let timeout = self.response_timeout();
        let streams = self.streams.values();
        let stuck_at = streams.clone().filter_map(|stream| stream.stuck_at(timeout)).min();
        let suspect_at = streams.filter_map(AppendStream::suspect_at).min();
        [self.timers.next(), stuck_at, suspect_at].into_iter().flatten().min()
    }

    /// A healthy node responds within this time, if only with a timeout error.
    fn response_timeout(&self) -> Duration {
        self.client.shared.config.request_timeout
    }

    /// Processes all streams and lanes that are due.
    fn process_due(&mut self) {
        while self.tasks.try_join_next().is_some() {}
        let now = Instant::now();
        self.check_streams(now);
        if self.partitions_known_until <= now {
            self.partitions_known_until = now + PARTITIONS_KNOWN_FOR;
            let topics = self.partitions.iter().map(|partition| Arc::clone(&partition.topic));
            topics.collect::<BTreeSet<_>>().into_iter().for_each(|topic| self.refresh_topic(topic));
        }
        let touched = self.accumulator.batcher().take_touched();
        for lane in touched {
            self.timers.mark(lane);
        }
        loop {
            let due = self.timers.take_due(now);
            if due.is_empty() {
                break;
            }
            for lane in due {
                self.process_lane(lane, now);
            }
        }
        let settled_below = self.accumulator.batcher().settled_below();
        self.accumulator.settled_below.send_if_modified(|known| {
            let has_changed = *known != settled_below;
            *known = settled_below;
            has_changed
        });
    }

    /// Closes streams with a request that has timed out. A stream that has only been silent for a
    /// while is suspected: its node may be cut off, so the metadata of its topics is refreshed.
    fn check_streams(&mut self, now: Instant) {
        let timeout = self.response_timeout();
        let mut suspicious: BTreeSet<Arc<str>> = BTreeSet::new();
        for (address, stream) in &mut self.streams {
            if stream.stuck_at(timeout).is_some_and(|at| at <= now) {
                stream.give_up(CallError::deadline_passed(address, timeout));
            } else if stream.suspect_at().is_some_and(|at| at <= now) {
                stream.suspect(now);
                self.client.shared.routing().on_suspected(address, now);
                let lanes = stream.unanswered.values().map(|in_flight| in_flight.lane);
                suspicious.extend(lanes.map(|lane| Arc::clone(&self.partitions[lane].topic)));
            }
        }
        for topic in suspicious {
            self.refresh_topic(topic);
        }
    }

    /// Closes suspected streams whose node is no longer the leader, according to other nodes.
    fn close_streams_to_former_leaders(&mut self, topic: &Arc<str>) {
        for (address, stream) in &mut self.streams {
            let routing = self.client.shared.routing();
            let is_deposed = stream.is_suspected()
                && stream.unanswered.values().any(|in_flight| {
                    let Partition { topic: of, partition, .. } = &self.partitions[in_flight.lane];
                    let lookup = || routing.leader(of, *partition);
                    of == topic && matches!(lookup(), Lookup::Leader(leader) if leader != *address)
                });
            drop(routing);
            if is_deposed {
                stream.give_up(CallError::deposed(address));
            }
        }
    }

    fn process_lane(&mut self, lane: usize, now: Instant) {
        self.ensure_lanes(lane);
        self.take_batches(lane, now);
        let expired = self.partitions[lane].queue.expire(now);
        self.settle(lane, expired);
        if self.partitions[lane].queue.needs_producer_id() {
            self.give_identity(lane);
        }
        self.send_from(lane, now);

        let queue = &self.partitions[lane].queue;
        let pending = self.accumulator.batcher().wake_at(lane, queue.has_capacity());
        if pending.is_some_and(|at| at <= now) {
            // A batch has just finished and made space for the next one.
            self.timers.mark(lane);
        }
        // A sendable batch that was not sent needs no timer: the event it waits for marks the lane.
        let times = [pending, queue.wake_at()].into_iter().flatten();
        self.timers.set(lane, times.filter(|at| *at > now).min());
    }

    /// Creates the queues of all lanes up to `lane`. Lanes are numbered without gaps.
    fn ensure_lanes(&mut self, lane: usize) {
        let shared = &self.client.shared;
        let config = QueueConfig {
            in_flight: usize::try_from(self.config.in_flight).unwrap_or(1),
            idempotent: self.config.idempotent,
            delivery_timeout: self.config.retry_window(),
            backoff: shared.backoff(),
        };
        let batcher = self.accumulator.batcher();
        while self.partitions.len() <= lane {
            let topic_partition = batcher.topic_partition(self.partitions.len());
            let (topic, partition) =
                topic_partition.expect("only lanes of the batcher are looked at");
            self.partitions.push(Partition { topic, partition, queue: Queue::new(config) });
        }
    }

    fn take_batches(&mut self, lane: usize, now: Instant) {
        let queue = &mut self.partitions[lane].queue;
        let taken = self.accumulator.batcher().take(lane, queue.has_capacity(), now);
        for pending in taken {
            let number = pending.number;
            let expires_at = pending.expires_at;
            let record_count = pending.builder.record_count();
            let payload = Payload::new(
                pending.builder,
                self.config.compression.into(),
                pending.notifier,
                pending.held_bytes,
            );
            queue.push(number, record_count, expires_at, payload);
        }
    }

    fn send_from(&mut self, lane: usize, now: Instant) {
        while self.partitions[lane].queue.can_send(now) {
            let Some(address) = self.leader_of(lane, now) else { return };
            self.open(&address);
            let stream = self.streams.get_mut(&address).expect("just opened");
            if !stream.has_capacity() {
                stream.blocked_lanes.insert(lane);
                return;
            }
            let Partition { topic, partition, queue } = &mut self.partitions[lane];
            let request = self.requests_sent;
            self.requests_sent += 1;
            let Some(outgoing) = queue.send_next(request, now) else { return };
            let batch = outgoing.number;
            let encoded = match outgoing.payload.encode(outgoing.identity) {
                Ok(encoded) => encoded,
                Err(error) => {
                    let ended =
                        queue.on_failed(Attempt { batch, request }, error, now, &mut self.rng);
                    self.settle(lane, ended);
                    continue;
                }
            };
            let append = AppendRequest {
                topic: topic.to_string(),
                partition: *partition,
                batch: encoded,
                timeout_ms: self.client.shared.request_timeout_ms(),
                ..AppendRequest::default()
            };
            let request = AppendStreamRequest { request_id: request, append: Some(append) };
            stream.send(request, InFlight { lane, batch, sent_at: now });
        }
    }

    /// Returns the leader's address. If it is unknown, starts a metadata refresh, which marks the
    /// lane when it completes.
    fn leader_of(&mut self, lane: usize, now: Instant) -> Option<String> {
        let Partition { topic, partition, .. } = &self.partitions[lane];
        let topic = Arc::clone(topic);
        let partition = *partition;
        let lookup = self.client.shared.routing().leader(&topic, partition);
        match lookup {
            Lookup::Leader(address) => Some(address),
            Lookup::LeaderUnknown | Lookup::TopicUnknown => {
                self.refresh_topic(topic);
                None
            }
            Lookup::NoSuchPartition(count) => {
                let message = format!("topic {topic} has {count} partitions, no {partition}");
                let error = CallError::rejected_locally(ErrorCode::UnknownPartition, message);
                self.block(lane, &error, now);
                None
            }
        }
    }

    fn open(&mut self, address: &str) {
        if self.streams.contains_key(address) {
            return;
        }
        self.streams_opened += 1;
        let shared = Arc::clone(&self.client.shared);
        let events = self.events.clone();
        let number = self.streams_opened;
        let stream =
            AppendStream::open(shared, address.to_owned(), number, events, &mut self.tasks);
        self.streams.insert(address.to_owned(), stream);
    }

    fn give_identity(&mut self, lane: usize) {
        let queue = &mut self.partitions[lane].queue;
        match self.identity {
            Some(identity) if queue.accepts(identity.id) => {
                queue.on_producer_id(identity.id, identity.epoch);
            }
            _ if self.is_fetching_identity => {}
            _ => {
                self.is_fetching_identity = true;
                let client = self.client.clone();
                let events = self.events.clone();
                self.tasks.spawn(async move {
                    let identity = client.new_producer().await;
                    let _ = events.send(Event::Identity(identity)).await;
                });
            }
        }
    }

    fn refresh_topic(&mut self, topic: Arc<str>) {
        if !self.refreshing_topics.insert(Arc::clone(&topic)) {
            return;
        }
        let shared = Arc::clone(&self.client.shared);
        let events = self.events.clone();
        self.tasks.spawn(async move {
            let refresh = shared.refresh_topic(&topic, Instant::now(), shared.deadline()).await;
            let _ = events.send(Event::Topic(topic, refresh)).await;
        });
    }

    /// Reports an error that prevents the lane from sending.
    fn block(&mut self, lane: usize, error: &CallError, now: Instant) {
        self.timers.mark(lane);
        let ended = self.partitions[lane].queue.on_blocked(error, now, &mut self.rng);
        self.settle(lane, ended);
    }

    /// Delivers the results of finished batches, and releases their buffer space.
    fn settle(&mut self, lane: usize, settled: impl IntoIterator<Item = Settled<Payload>>) {
        let Partition { topic, partition, .. } = &self.partitions[lane];
        for Settled { number, payload, result } in settled {
            self.accumulator.buffer_permits.add_permits(payload.held_bytes);
            payload.notifier.complete(topic, *partition, result);
            self.accumulator.batcher().settle(number);
        }
    }
}

async fn sleep_until_some(at: Option<Instant>) {
    match at {
        Some(at) => sleep_until(at).await,
        None => std::future::pending().await,
    }
}
