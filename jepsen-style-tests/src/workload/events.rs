//! Clients that append events, including duplicates, and search and filter them on every replica.
//!
//! Each event is derived from its number. The results go into the observations of
//! `checkers/events_are_found.rs`.

use std::cell::{Cell, RefCell};
use std::ops::Range;
use std::rc::Rc;
use std::time::Duration;

use quipu_batch::names;
use quipu_client::event::{Attribute, Event};
use quipu_client::{
    Client, CommitMode, ConsumedRecord, FetchOptions, FindOptions, Found, GroupConfig,
    GroupConsumer, NewEvent, NewTopic, ProduceRecord, ProducerConfig, ReadError, ReadLevel, Sought,
    TopicPartition,
};
use serde::{Deserialize, Serialize};
use tokio::time::{sleep, timeout};

use super::Worker;
use crate::checkers::events_are_found::{
    EventObservations, FILTER, Query, QueryResult, TRACE_EVENTS,
};

/// The event topic.
pub const TOPIC: &str = "stories";
pub const PARTITIONS: u32 = 2;
/// The consumer group with a filter.
pub const GROUP: &str = "filtering";

/// The backoff between retries.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// The event topic's settings.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventsPlan {
    /// Small, so that indexes have many runs.
    pub checkpoint_bytes: u64,
    /// With retention there is no consumer group, because deleted events can't be delivered.
    pub retention_bytes: Option<u64>,
}

/// The state that all event clients share.
#[derive(Clone)]
pub struct EventWorkload {
    pub plan: EventsPlan,
    /// The clients' observations.
    pub observed: Rc<RefCell<EventObservations>>,
    /// The number of the next new event.
    pub next: Rc<Cell<u64>>,
}

impl EventWorkload {
    pub fn new(plan: EventsPlan) -> Self {
        Self { plan, observed: Rc::default(), next: Rc::default() }
    }

    /// Appends until the faults end. About a quarter of the events are duplicates.
    pub async fn append(self, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        let config =
            ProducerConfig { delivery_timeout: Duration::from_secs(5), ..Default::default() };
        let producer = client.producer(config).expect("the settings are valid");
        while worker.is_working() {
            worker.pause(60).await;
            let mut deliveries = Vec::new();
            for _ in 0..worker.rng.u8(1..=8) {
                let next = self.next.get();
                let number = match worker.rng.u8(0..8) {
                    0 => worker.rng.u64(..=next),
                    1 => worker.rng.u64(next.saturating_sub(9)..=next),
                    _ => next,
                };
                self.next.set(next.max(number + 1));
                deliveries.push((number, producer.send(event(number)).await));
            }
            for (number, delivery) in deliveries {
                let written_at = delivery
                    .await
                    .ok()
                    .and_then(|metadata| Some((metadata.partition, metadata.offset?)));
                self.observed
                    .borrow_mut()
                    .observed_events
                    .extend(written_at.map(|(partition, offset)| (partition, offset, number)));
            }
        }
    }

    /// Searches and filters at any replica until the faults are over.
    pub async fn search(self, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        while worker.is_working() {
            worker.pause(100).await;
            let Ok(topic) = client.admin().describe_topic(TOPIC).await else { continue };
            let Some(of) = worker.rng.choice(topic.partitions) else { continue };
            let node = worker.rng.choice(of.replicas);
            let next = self.next.get();
            let level = [ReadLevel::Linearizable, ReadLevel::Committed][worker.rng.usize(..2)];
            let offset = worker.rng.u64(..=next / 2);
            let max_wait = RETRY_BACKOFF;
            let query = Query::Around(worker.rng.u64(..=next));
            let options = if worker.rng.bool() {
                FindOptions { node, level, offset, ..FindOptions::default() }
            } else {
                FindOptions { node, level, max_wait, ..FindOptions::default() }
            };
            let max_bytes = worker.rng.u32(1..2_000);
            let requests = async {
                self.find(&client, of.partition, query, &options).await?;
                let options = FetchOptions { node, level, max_bytes, ..FetchOptions::default() };
                client.fetch_where((TOPIC, of.partition), offset, FILTER, options).await
            };
            if let Ok(Ok(fetched)) = timeout(Duration::from_secs(1), requests).await {
                let covered = offset..fetched.next_offset;
                self.record_result(node, of.partition, covered, Query::Filter, &fetched.records);
            }
        }
    }

    /// Consumes as a member of the group until the faults end.
    pub async fn consume(self, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        let mut member = member(&client);
        while worker.is_working() {
            self.take_some(&mut member).await;
        }
    }

    /// Processes the member's records for one second.
    pub async fn take_some(&self, member: &mut GroupConsumer) {
        let handle = async |record: ConsumedRecord| {
            // A member that is killed during this sleep has not processed the record.
            sleep(Duration::from_millis(1)).await;
            let delivered = &mut self.observed.borrow_mut().delivered;
            delivered
                .entry(record.partition)
                .or_default()
                .insert(record.offset, number_of(&record));
            Ok::<(), ()>(())
        };
        if member.process(2, sleep(Duration::from_secs(1)), handle).await.is_err() {
            sleep(RETRY_BACKOFF).await;
        }
    }

    /// Gets one page of a search, and records it for the checker.
    pub async fn find(
        &self,
        client: &Client,
        partition: u32,
        query: Query,
        options: &FindOptions,
    ) -> Result<Found, ReadError> {
        let id = |number: u64| number.to_string().into();
        let sought = match query {
            Query::Around(center) => {
                vec![Sought::Cause(id(center)), Sought::Story(id(center / TRACE_EVENTS))]
            }
            Query::Ids(ref all) => all.clone().map(id).map(Sought::Id).collect(),
            Query::Filter => unreachable!("an index does not filter"),
        };
        let found = client.find(&TopicPartition::new(TOPIC, partition), &sought, options).await?;
        let offsets = options.offset.max(found.log_start_offset)..found.next_offset;
        self.record_result(options.node, partition, offsets, query, &found.records);
        Ok(found)
    }

    fn record_result(
        &self,
        node: Option<u64>,
        partition: u32,
        offsets: Range<u64>,
        query: Query,
        records: &[ConsumedRecord],
    ) {
        let by = format!("node {}", node.unwrap_or(0));
        let events = records.iter().map(|record| (record.offset, number_of(record))).collect();
        self.observed.borrow_mut().results.push(QueryResult {
            by,
            partition,
            offsets,
            query,
            events,
        });
    }

    /// Connects and creates the topic.
    async fn client(&self, worker: &mut Worker) -> Option<Client> {
        let client = worker.client().await?;
        let mut topic = NewTopic::new(TOPIC, PARTITIONS);
        let fixed = [("events", "indexed"), ("ids", "unique"), ("keys", "indexed")];
        topic.configs.extend(fixed.map(|(name, value)| (name.to_owned(), value.to_owned())));
        topic.configs.insert("checkpoint.bytes".into(), self.plan.checkpoint_bytes.to_string());
        let retention = self.plan.retention_bytes.map(|bytes| bytes.to_string());
        topic.configs.extend(retention.map(|bytes| ("retention.bytes".to_owned(), bytes)));
        worker.create_topic(&client, topic).await.then_some(client)
    }
}

/// A new member of the group.
pub fn member(client: &Client) -> GroupConsumer {
    let config = GroupConfig {
        session_timeout: Duration::from_secs(2),
        commit: CommitMode::AfterProcessing(Duration::from_millis(100)),
        ..GroupConfig::new(GROUP, [TOPIC])
    };
    client.group_consumer_where(FILTER, config).expect("the settings are valid")
}

/// An event's number; `u64::MAX` if the record differs from what was sent.
pub fn number_of(record: &ConsumedRecord) -> u64 {
    let read = Event::new(record.partition, record.view());
    let number =
        read.attribute(Attribute::Id).and_then(|id| str::from_utf8(&id).ok()?.parse().ok());
    let is_intact = |number: &u64| {
        let ProduceRecord { key, value, headers, .. } = event(*number);
        (&key, &value, &headers) == (&record.key, &record.value, &record.headers)
    };
    number.filter(is_intact).unwrap_or(u64::MAX)
}

/// Every fifth event is in CloudEvents' structured mode, and the others are in binary mode.
fn event(number: u64) -> ProduceRecord {
    let binary = binary_event(number);
    if !number.is_multiple_of(5) {
        return binary;
    }
    let members = binary.headers.iter().filter_map(|header| {
        let name = str::from_utf8(&header.name).ok()?.strip_prefix("ce_")?;
        Some(format!(r#""{name}":"{}","#, str::from_utf8(header.value.as_ref()?).ok()?))
    });
    let value = format!(r#"{{{}"data":{{"n":{number}}}}}"#, String::from_iter(members));
    ProduceRecord { value: Some(value.into()), headers: Vec::new(), ..binary }
}

fn binary_event(number: u64) -> ProduceRecord {
    let event = NewEvent::new("/sim", &format!("t{}", number % 3))
        .id(number.to_string())
        .header(names::CAUSE, (number / 2).to_string())
        .header(names::CORRELATION, (number / TRACE_EVENTS).to_string())
        .json(format!(r#"{{"n":{number}}}"#));
    match number % 7 {
        0 => event.to(TOPIC),
        key => event.subject(key.to_string()).to(TOPIC),
    }
}
