//! A client that repeatedly creates a topic, appends, reads, and deletes it. No record of a deleted
//! topic may appear in its successor with the same name.

use std::time::Duration;

use quipu_client::{AdminError, Client, FetchOptions, NewTopic, ReadError};
use tokio::time::sleep;

use super::send::PreparedAppend;
use super::{Destination, Worker, value_of};
use crate::history::{Answer, Call};

/// The reused topic name.
const NAME: &str = "comes-and-goes";
/// The first partition number in the history, above those of the main topic.
const NUMBERS_FROM: u32 = 1_000;
const PARTITIONS: u32 = 2;
/// Longest pause between two calls, in milliseconds.
const PAUSE_MS_MAX: u64 = 80;
/// The backoff between retries.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);

/// Creates, uses and deletes the topic until the faults end.
pub async fn churn(mut worker: Worker) {
    let Some(client) = worker.client().await else { return };
    for round in 0.. {
        if !create(&worker, &client).await {
            return;
        }
        let first = NUMBERS_FROM + round * PARTITIONS;
        for _ in 0..worker.rng.u32(5..60) {
            if !worker.is_working() {
                return;
            }
            worker.pause(PAUSE_MS_MAX).await;
            let partition = worker.rng.u32(..PARTITIONS);
            let destination =
                Destination { topic: NAME.to_owned(), partition, number: first + partition };
            if worker.rng.bool() {
                let count = worker.rng.u64(1..=10);
                PreparedAppend::new(&mut worker, destination, count).send(&worker, &client).await;
            } else {
                read(&worker, &client, &destination).await;
            }
        }
        if !delete(&worker, &client).await {
            return;
        }
    }
}

/// Returns whether the topic now exists. No other client creates it, so an existing topic is from
/// an earlier attempt with an unknown outcome.
async fn create(worker: &Worker, client: &Client) -> bool {
    while worker.is_working() {
        let topic = NAME.to_owned();
        let partitions = PARTITIONS;
        let op = worker.invoke(Call::CreateTopic { topic, partitions });
        match client.admin().create_topic(NewTopic::new(NAME, PARTITIONS)).await {
            Ok(_) => {
                worker.ok(op, Answer::Done);
                return true;
            }
            Err(error) => {
                worker.failed(op, error.code(), error.outcome(), &error);
                if matches!(error, AdminError::TopicExists { .. }) {
                    return true;
                }
            }
        }
        sleep(RETRY_BACKOFF).await;
    }
    false
}

/// Returns whether the topic is now deleted.
async fn delete(worker: &Worker, client: &Client) -> bool {
    while worker.is_working() {
        let op = worker.invoke(Call::DeleteTopic { topic: NAME.to_owned() });
        match client.admin().delete_topic(NAME).await {
            Ok(()) => {
                worker.ok(op, Answer::Done);
                return true;
            }
            Err(error) => {
                worker.failed(op, error.code(), error.outcome(), &error);
                if matches!(error, AdminError::UnknownTopic { .. }) {
                    return true;
                }
            }
        }
        sleep(RETRY_BACKOFF).await;
    }
    false
}

async fn read(worker: &Worker, client: &Client, destination: &Destination) {
    let partition = destination.number;
    let from = 0;
    // Node 0 stands for the leader, whose id no checker needs.
    let op = worker.invoke(Call::Read { partition, node: 0, from });
    match client.fetch(NAME, destination.partition, from, FetchOptions::default()).await {
        Ok(fetched) => {
            let records = fetched.records.iter();
            let values = records.map(|record| value_of(record.value.as_ref())).collect();
            worker.ok(op, Answer::Records { values, end: fetched.high_watermark });
        }
        Err(ReadError::OffsetOutOfRange { high_watermark, .. }) => {
            worker.ok(op, Answer::Records { values: Vec::new(), end: high_watermark });
        }
        Err(error) => worker.failed(op, error.code(), error.outcome(), &error),
    }
}
