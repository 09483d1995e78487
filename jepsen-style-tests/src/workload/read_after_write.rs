//! A client that appends one record and, the moment it is acknowledged, reads it on every replica.
//!
//! A read that is only one round trip stale is wrong only in that moment, and only while an older
//! read is in flight on the same replica. So the client does not wait for its reads, and often
//! appends again at once.
//!
//! The topic has one partition, and all its records have the same key and correlation id. Every
//! read path therefore returns the same records, and the history has each as a plain read.

use std::time::Duration;

use quipu_batch::names;
use quipu_client::{
    AppendRecord, Client, ConsumedRecord, FetchOptions, FindOptions, Header, NewTopic, Position,
    ReadError, ReadKeyOptions, Sought, TopicPartition,
};
use tokio::task::JoinSet;

use super::send::{PreparedAppend, Sent};
use super::{Destination, Worker, value_of};
use crate::history::{Answer, Call};

const TOPIC: &str = "read-after-write";
/// The partition's number in the history, above those of real partitions and of aggregates.
const NUMBER: u32 = 2_000_000;
/// The key and the correlation id of every record.
const KEY: &str = "only";
/// The longest pauses between two appends, in milliseconds; each is as likely.
const PAUSES_MS_MAX: [u64; 2] = [4, 400];
/// Limits the reads in flight to an unreachable node.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

/// The requests that can be linearizable on any replica.
#[derive(Debug, Clone, Copy)]
enum ReadPath {
    Fetch,
    Filter,
    Key,
    Search,
}

/// Appends and reads until the faults end.
pub async fn run(mut worker: Worker) {
    worker.config.retry_timeout = READ_TIMEOUT;
    let Some(client) = worker.client().await else { return };
    let mut topic = NewTopic::new(TOPIC, 1);
    let configs = [("events", "indexed"), ("keys", "indexed"), ("checkpoint.bytes", "4000")];
    topic.configs.extend(configs.map(|(name, value)| (name.to_owned(), value.to_owned())));
    if !worker.create_topic(&client, topic).await {
        return;
    }
    let mut replicas = Vec::new();
    let mut reads = JoinSet::new();
    while worker.is_working() {
        let pause_ms_max = worker.rng.choice(PAUSES_MS_MAX).expect("there are two");
        worker.pause(pause_ms_max).await;
        // Replicas move rarely.
        if (replicas.is_empty() || worker.rng.u8(0..16) == 0)
            && let Ok(mut topic) = client.admin().describe_topic(TOPIC).await
        {
            replicas = topic.partitions.swap_remove(0).replicas;
        }
        let Some(offset) = append(&mut worker, &client).await else { continue };
        for node in replicas.iter().copied() {
            let paths = [ReadPath::Fetch, ReadPath::Filter, ReadPath::Key, ReadPath::Search];
            let path = worker.rng.choice(paths).expect("there are four");
            // The history names the path in the process, for the reader of a failure.
            let reader =
                Worker { process: format!("{}-{path:?}", worker.process), ..worker.clone() };
            // A replica that has the first record may still lack the last.
            let from = offset.saturating_sub(worker.rng.u64(0..=2));
            reads.spawn_local(read(reader, client.clone(), path, node, from));
        }
        if worker.rng.u8(0..4) == 0 {
            reads.spawn_local(search_by_time(worker.clone(), client.clone()));
        }
    }
    reads.join_all().await;
}

/// Appends one record, and returns its offset if it was acknowledged.
async fn append(worker: &mut Worker, client: &Client) -> Option<u64> {
    let destination = Destination { topic: TOPIC.to_owned(), partition: 0, number: NUMBER };
    let mut append = PreparedAppend::new(worker, destination, 1);
    let AppendRecord { key, headers, .. } = &mut append.records[0];
    *key = Some(KEY.into());
    headers.push(Header::new(names::CORRELATION, KEY));
    match append.send(worker, client).await {
        Sent::At(offset) => offset,
        Sent::Conflict(_) | Sent::Refused | Sent::Unknown => None,
    }
}

async fn read(worker: Worker, client: Client, path: ReadPath, node: u64, from: u64) {
    let op = worker.invoke(Call::Read { partition: NUMBER, node, from });
    let value = |record: &ConsumedRecord| value_of(record.value.as_ref());
    let records = |records: &[ConsumedRecord], end| Answer::Records {
        values: records.iter().map(value).collect(),
        end,
    };
    let node = Some(node);
    let fetch = FetchOptions { node, ..FetchOptions::default() };
    let answer = match path {
        ReadPath::Fetch => {
            let fetched = client.fetch(TOPIC, 0, from, fetch).await;
            fetched.map(|fetched| records(&fetched.records, fetched.high_watermark))
        }
        ReadPath::Filter => {
            let fetched = client.fetch_where((TOPIC, 0), from, "true", fetch).await;
            fetched.map(|fetched| records(&fetched.records, fetched.high_watermark))
        }
        // The key's version is the partition's end offset.
        ReadPath::Key => {
            let options = ReadKeyOptions { after_version: from, node, ..ReadKeyOptions::default() };
            client.read_key(TOPIC, KEY, options).await.map(|page| Answer::Records {
                values: page.records.iter().map(|versioned| value(&versioned.record)).collect(),
                end: page.version,
            })
        }
        ReadPath::Search => {
            let max_wait = READ_TIMEOUT / 2;
            let options = FindOptions { offset: from, max_wait, node, ..FindOptions::default() };
            let partition = TopicPartition::new(TOPIC, 0);
            let found = client.find(&partition, &[Sought::Story(KEY.into())], &options).await;
            found.map(|found| records(&found.records, found.high_watermark))
        }
    };
    match answer {
        Ok(answer) => worker.ok(op, answer),
        Err(ReadError::OffsetOutOfRange { high_watermark, .. }) => {
            worker.ok(op, records(&[], high_watermark));
        }
        Err(error) => worker.failed(op, error.code(), error.outcome(), &error),
    }
}

/// Searches for a time after all records, which finds the end offset. Only leaders serve this.
async fn search_by_time(worker: Worker, client: Client) {
    let op = worker.invoke(Call::ListOffsets { partition: NUMBER });
    match client.list_offsets(TOPIC, 0, Position::EventTime(i64::MAX)).await {
        Ok(found) => {
            worker.ok(op, Answer::Offsets { log_start: found.log_start_offset, end: found.offset });
        }
        Err(error) => worker.failed(op, error.code(), error.outcome(), &error),
    }
}
