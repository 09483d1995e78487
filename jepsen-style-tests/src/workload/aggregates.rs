//! Clients that concurrently update event-sourced aggregates: each reads a key, and appends to it
//! conditionally on its version, by gRPC or by Kafka's protocol.
//!
//! The history models each key as a partition, and its version as the end offset. The partition
//! checkers thus apply to keys: only one append wins a version, no acknowledged event is lost, and
//! reads are linearizable.

use quipu_client::{
    AppendError, AppendOptions, AppendRecord, Client, KeyPage, KeyVersion, LoadToken, NewTopic,
    Outcome, ReadError, ReadKeyOptions,
};

use super::kafka::versions::ConditionalProducer;
use super::{Worker, value_of};
use crate::history::{Answer, Call};

pub(super) const NAME: &str = "aggregates";
/// The first partition number for keys in the history, above all real partitions.
pub(super) const NUMBERS_FROM: u32 = 1_000_000;
/// Few keys, so that clients conflict.
const KEYS: u32 = 6;
pub(super) const PARTITIONS: u32 = 2;
/// Longest pause between two calls, in milliseconds.
const PAUSE_MS_MAX: u64 = 60;

/// Updates aggregates until the faults end, then reads each one to its end.
pub async fn change(mut worker: Worker, appends_before_index: u32) {
    let Some(client) = worker.client().await else { return };
    let mut topic = NewTopic::new(NAME, PARTITIONS);
    topic.configs.extend((appends_before_index == 0).then(key_index_setting));
    topic.configs.insert("checkpoint.bytes".to_owned(), "20000".to_owned());
    if !worker.create_topic(&client, topic).await {
        return;
    }
    if appends_before_index > 0 {
        append_and_index(&mut worker, &client, appends_before_index).await;
    }
    let mut kafka = ConditionalProducer::new(&worker);
    let mut known = [0_u64; KEYS as usize];
    while worker.is_working() {
        worker.pause(PAUSE_MS_MAX).await;
        let key = worker.rng.u32(..KEYS);
        let version = &mut known[usize::try_from(key).expect("a few")];
        *version = match worker.rng.u8(0..4) {
            0 => read(&worker, &client, key, *version).await.unwrap_or(*version),
            1 => kafka.append(&mut worker, key, *version).await.unwrap_or(*version),
            2 => run_command(&mut worker, &client, key, *version).await.unwrap_or(*version),
            _ => {
                let appended = append(&mut worker, &client, key, Some(*version), None).await;
                version_after(*version, appended).unwrap_or(*version)
            }
        };
    }
    for key in 0..KEYS {
        let mut after = 0;
        // Stop at an error: a majority may stay down until all clients have finished.
        while let Some(end) = read(&worker, &client, key, after).await
            && end > after
        {
            after = end;
        }
    }
}

pub(super) fn name_of(key: u32) -> String {
    format!("aggregate-{key}")
}

fn key_index_setting() -> (String, String) {
    ("keys".to_owned(), "indexed".to_owned())
}

/// Appends without conditions, at least `count` times and until the topic has `keys=indexed`.
/// Slower clients go on appending while the index is built.
async fn append_and_index(worker: &mut Worker, client: &Client, mut count: u32) {
    while worker.is_working() {
        worker.pause(PAUSE_MS_MAX).await;
        let key = worker.rng.u32(..KEYS);
        drop(append(worker, client, key, None, None).await);
        count = count.saturating_sub(1);
        if count == 0 && client.admin().alter_topic(NAME, [key_index_setting()]).await.is_ok() {
            return;
        }
    }
}

/// Loads without a confirmation, and appends. Only the append's success makes the load a read of
/// the history, which must then be linearizable.
async fn run_command(worker: &mut Worker, client: &Client, key: u32, known: u64) -> Option<u64> {
    let op = worker.invoke(Call::Read { partition: NUMBERS_FROM + key, node: 0, from: known });
    let options = ReadKeyOptions { after_version: known, ..ReadKeyOptions::default() };
    let loaded = client.load_key(NAME, name_of(key), options).await;
    let failed = |error: &ReadError| worker.failed(op, error.code(), error.outcome(), error);
    let (page, token) = loaded.inspect_err(failed).ok()?;
    worker.pause(PAUSE_MS_MAX).await;
    let appended = append(worker, client, key, Some(page.version), token).await;
    match &appended {
        Ok(_) => worker.ok(op, answer_of(&page)),
        Err(error) => worker.failed(op, error.code(), Outcome::Definite, error),
    }
    version_after(page.version, appended)
}

/// Appends, with a `version` only if the key has it. Returns the number of records.
async fn append(
    worker: &mut Worker,
    client: &Client,
    key: u32,
    version: Option<u64>,
    token: Option<LoadToken>,
) -> Result<u64, AppendError> {
    let count = worker.rng.u8(1..=4);
    // Half of the appends are idempotent, so they can be retried after an unknown outcome.
    let identity = if worker.rng.bool() { client.new_producer().await.ok() } else { None };
    let partition = client.partition_of_key(NAME, name_of(key).as_bytes()).await?;
    let values = worker.take_values(count.into());
    let records = values.iter().map(|value| AppendRecord {
        key: Some(name_of(key).into()),
        ..AppendRecord::new(worker.payload(*value))
    });
    let records = records.collect();
    let op = worker.invoke(Call::AppendWith {
        partition: NUMBERS_FROM + key,
        values,
        expect_end_offset: version,
        producer: None,
    });
    let expect_versions =
        Vec::from_iter(version.map(|version| KeyVersion::new(name_of(key), version)));
    let options = AppendOptions { expect_versions, identity, ..AppendOptions::default() };
    // After a change of the leader, a token causes a conflict although the version is right.
    let version_despite_conflict = version.filter(|_| token.is_some());
    let appended = client.append_after_load(NAME, partition, records, options, token).await;
    match &appended {
        Ok(_) => worker.ok(op, Answer::Appended { base_offset: version }),
        Err(AppendError::VersionConflict { actual })
            if Some(actual.version) != version_despite_conflict =>
        {
            worker.ok(op, Answer::Conflict { end_offset: actual.version });
        }
        Err(error) => worker.failed(op, error.code(), error.outcome(), error),
    }
    appended.map(|_| count.into())
}

/// The key's version after an append that has expected `version`, if that is known.
fn version_after(version: u64, appended: Result<u64, AppendError>) -> Option<u64> {
    match appended {
        Ok(count) => Some(version + count),
        Err(AppendError::VersionConflict { actual }) => Some(actual.version),
        Err(_) => None,
    }
}

fn answer_of(page: &KeyPage) -> Answer {
    let records = page.records.iter();
    let values = records.map(|versioned| value_of(versioned.record.value.as_ref())).collect();
    Answer::Records { values, end: page.version }
}

/// Reads one page, and returns the last version read. The page must be large enough for all
/// records: a full page may end inside a batch, which the checkers would report as torn.
async fn read(worker: &Worker, client: &Client, key: u32, after_version: u64) -> Option<u64> {
    let partition = NUMBERS_FROM + key;
    // Node 0 stands for the leader, whose id no checker needs.
    let op = worker.invoke(Call::Read { partition, node: 0, from: after_version });
    let options = ReadKeyOptions { after_version, ..ReadKeyOptions::default() };
    match client.read_key(NAME, name_of(key), options).await {
        Ok(page) => {
            worker.ok(op, answer_of(&page));
            Some(page.records.last().map_or(after_version, |last| last.version))
        }
        Err(error) => {
            worker.failed(op, error.code(), error.outcome(), &error);
            None
        }
    }
}
