//! Producer clients: several styles of one batch at a time, and a pipelined one.
//!
//! After an unacknowledged append a producer takes a new id. With an unknown outcome the next
//! sequence is unknown, and after a rejection the sequence would stand for two different batches in
//! the history.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use quipu_client::{Client, ProduceRecord, ProducerConfig, ProducerIdentity};

use super::send::{PreparedAppend, Sent};
use super::{Destination, TOPIC, Worker, kafka};
use crate::history::{Answer, Call};
use crate::plan::{ProducerPlan, ProducerStyle};

/// The most times that a batch is resent immediately.
const REPEATS_MAX: u32 = 3;
/// The number of old batches that a zombie keeps for resending.
const OLD_BATCHES_MAX: usize = 8;
/// The factor by which batches grow during an overload.
const OVERLOAD_FACTOR: u64 = 8;

/// Runs the planned producer until the faults end.
pub async fn run(worker: Worker, plan: ProducerPlan) {
    match plan.style {
        ProducerStyle::OneShot => one_shot(worker, plan).await,
        ProducerStyle::Plain => plain(worker, plan).await,
        ProducerStyle::Conditional => conditional(worker, plan).await,
        ProducerStyle::Zombie => zombie(worker, plan).await,
        ProducerStyle::Pipelined => pipelined(worker, plan).await,
        ProducerStyle::Kafka => kafka::produce::run(worker, plan).await,
    }
}

/// How many records the next batch or burst has.
pub(super) fn count(worker: &mut Worker, plan: ProducerPlan) -> u64 {
    let most =
        if worker.controls.is_overloaded() { plan.records * OVERLOAD_FACTOR } else { plan.records };
    worker.rng.u64(1..=most)
}

/// A producer identity and its next sequence in each partition.
#[derive(Debug, Clone)]
struct Sequences {
    identity: ProducerIdentity,
    next: BTreeMap<u32, u32>,
}

impl Sequences {
    fn new(identity: ProducerIdentity) -> Self {
        Self { identity, next: BTreeMap::new() }
    }

    fn stamp(&self, append: &mut PreparedAppend) {
        let sequence_first = self.next.get(&append.destination.partition).copied().unwrap_or(0);
        append.identity = Some(ProducerIdentity { sequence_first, ..self.identity });
    }

    fn used(&mut self, append: &PreparedAppend) {
        let count = u32::try_from(append.values.len()).expect("a batch is small");
        *self.next.entry(append.destination.partition).or_default() += count;
    }
}

async fn one_shot(mut worker: Worker, plan: ProducerPlan) {
    let Some(client) = worker.client().await else { return };
    let mut sequences: Option<Sequences> = None;
    while worker.is_working() {
        worker.pause(plan.pause_ms).await;
        let Some(known) = &mut sequences else {
            // Getting a producer id has no observable effect, so it is not recorded.
            sequences = client.new_producer().await.ok().map(Sequences::new);
            continue;
        };
        let destination = worker.destination();
        let count = count(&mut worker, plan);
        let mut append = PreparedAppend::new(&mut worker, destination, count);
        known.stamp(&mut append);
        match append.send(&worker, &client).await {
            Sent::At(_) => known.used(&append),
            Sent::Refused | Sent::Conflict(_) | Sent::Unknown => sequences = None,
        }
    }
}

async fn plain(mut worker: Worker, plan: ProducerPlan) {
    let Some(client) = worker.client().await else { return };
    while worker.is_working() {
        worker.pause(plan.pause_ms).await;
        let destination = worker.destination();
        let count = count(&mut worker, plan);
        PreparedAppend::new(&mut worker, destination, count).send(&worker, &client).await;
    }
}

async fn conditional(mut worker: Worker, plan: ProducerPlan) {
    let Some(client) = worker.client().await else { return };
    let mut ends: BTreeMap<u32, u64> = BTreeMap::new();
    while worker.is_working() {
        worker.pause(plan.pause_ms).await;
        let destination = worker.destination();
        let count = count(&mut worker, plan);
        let end = ends.entry(destination.partition).or_default();
        let mut append = PreparedAppend::new(&mut worker, destination, count);
        append.expects = Some(*end);
        match append.send(&worker, &client).await {
            Sent::At(Some(base)) => *end = base + count,
            Sent::Conflict(actual) => *end = actual,
            // The next conflict will return the end offset.
            Sent::At(None) | Sent::Refused | Sent::Unknown => {}
        }
    }
}

/// An idempotent producer that resends batches immediately and much later. Occasionally a higher
/// epoch takes over, and the old session sends one more batch.
async fn zombie(mut worker: Worker, plan: ProducerPlan) {
    let Some(client) = worker.client().await else { return };
    let mut sequences: Option<Sequences> = None;
    let mut old: Vec<PreparedAppend> = Vec::new();
    while worker.is_working() {
        worker.pause(plan.pause_ms).await;
        let Some(known) = &mut sequences else {
            sequences = client.new_producer().await.ok().map(Sequences::new);
            old.clear();
            continue;
        };
        if !old.is_empty() && worker.rng.u8(0..4) == 0 {
            let index = worker.rng.usize(..old.len());
            old[index].send(&worker, &client).await;
            continue;
        }
        if worker.rng.u8(0..30) == 0 {
            let known = known.clone();
            sequences = take_over(&mut worker, &client, known).await;
            old.clear();
            continue;
        }
        let destination = worker.destination();
        let count = count(&mut worker, plan);
        let mut append = PreparedAppend::new(&mut worker, destination, count);
        known.stamp(&mut append);
        match send_again_and_again(&mut worker, &client, &append).await {
            Sent::At(_) => {
                known.used(&append);
                remember(&mut old, append);
            }
            Sent::Refused | Sent::Conflict(_) | Sent::Unknown => sequences = None,
        }
    }
}

fn remember(old: &mut Vec<PreparedAppend>, append: PreparedAppend) {
    if old.len() == OLD_BATCHES_MAX {
        old.remove(0);
    }
    old.push(append);
}

/// Sends a batch several times, and returns the most informative result.
async fn send_again_and_again(
    worker: &mut Worker,
    client: &Client,
    append: &PreparedAppend,
) -> Sent {
    let mut best = append.send(worker, client).await;
    for _ in 0..worker.rng.u32(0..=REPEATS_MAX) {
        let sent = append.send(worker, client).await;
        if !matches!(best, Sent::At(_)) && best != Sent::Unknown || matches!(sent, Sent::At(_)) {
            best = sent;
        }
    }
    best
}

/// Appends with the next epoch, then with the old one. Returns the new session if its append was
/// acknowledged.
async fn take_over(
    worker: &mut Worker,
    client: &Client,
    mut older: Sequences,
) -> Option<Sequences> {
    let epoch = older.identity.epoch.checked_add(1)?;
    let mut newer = Sequences::new(ProducerIdentity { epoch, ..older.identity });
    let destination = worker.destination();
    let mut first = PreparedAppend::new(worker, destination.clone(), 1);
    newer.stamp(&mut first);
    let sent = first.send(worker, client).await;
    newer.used(&first);
    let mut late = PreparedAppend::new(worker, destination, 1);
    older.stamp(&mut late);
    older.used(&late);
    late.send(worker, client).await;
    matches!(sent, Sent::At(_)).then_some(newer)
}

async fn pipelined(mut worker: Worker, plan: ProducerPlan) {
    let Some(client) = worker.client().await else { return };
    let delivery_timeout = Duration::from_secs(worker.rng.u64(2..=20));
    let idempotent = worker.rng.u8(0..5) > 0;
    let config = ProducerConfig { delivery_timeout, idempotent, ..ProducerConfig::default() };
    let producer = client.producer(config).expect("a valid configuration");
    let mut under_way = FuturesUnordered::new();
    while worker.is_working() {
        worker.pause(plan.pause_ms).await;
        let count = usize::try_from(count(&mut worker, plan)).unwrap_or(1);
        let Destination { partition, .. } = worker.destination();
        for value in worker.take_values(count) {
            let record = ProduceRecord {
                partition: Some(partition),
                ..ProduceRecord::new(TOPIC, worker.payload(value))
            };
            let op = worker.invoke(Call::Append { partition, values: vec![value] });
            let delivery = producer.send(record).await;
            let worker = worker.clone();
            under_way.push(async move {
                match delivery.await {
                    Ok(metadata) => {
                        worker.ok(op, Answer::Appended { base_offset: metadata.offset });
                    }
                    Err(error) => worker.failed(op, error.code(), error.outcome(), &error),
                }
            });
        }
        // Wait only if many records are in flight, or occasionally at random.
        while under_way.len() > 4 * count || worker.rng.u8(0..8) == 0 && !under_way.is_empty() {
            under_way.next().await;
        }
    }
    while under_way.next().await.is_some() {}
    producer.close().await;
}
