//! The clients of a retry storm, which time out long before a response can arrive and resend.
//!
//! Each sender takes a new producer id per batch, and sends the batch several times concurrently
//! until an attempt succeeds or the storm ends. Without idempotence a batch is never resent,
//! because it may be in the log; new records are sent instead.

use std::time::Duration;

use futures::future::join_all;
use quipu_client::{Client, ProducerIdentity};
use tokio::time::sleep;

use super::send::{PreparedAppend, Sent};
use super::{Storm, Worker};

/// Concurrent senders per client task.
const SENDERS: usize = 6;
/// Concurrent attempts per batch.
const AT_ONCE: usize = 3;
/// How often a client checks whether a storm has begun.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// Longest pause before a batch is sent again, in milliseconds.
const PAUSE_MS_MAX: u64 = 5;

/// Waits for storms and takes part in them, until the faults are over.
pub async fn take_part(mut worker: Worker) {
    let Some(patient) = worker.client().await else { return };
    while worker.is_working() {
        match worker.controls.storm() {
            None => sleep(POLL_INTERVAL).await,
            Some(storm) => run_storm(&mut worker, &patient, storm).await,
        }
    }
}

async fn run_storm(worker: &mut Worker, patient: &Client, storm: Storm) {
    let mut config = worker.config.clone();
    config.request_timeout = Duration::from_millis(storm.patience_ms);
    config.retry_timeout = config.request_timeout;
    let Ok(client) = Client::connect(config).await else {
        sleep(POLL_INTERVAL).await;
        return;
    };
    let senders = (0..SENDERS).map(|number| {
        let mut sender = worker.clone();
        let seed = worker.rng.u64(..);
        sender.process = format!("{}.{number}", worker.process);
        sender.rng = fastrand::Rng::with_seed(seed);
        send_batches(sender, patient, client.clone(), storm.numbered)
    });
    join_all(senders.collect::<Vec<_>>()).await;
}

/// Sends one batch after another while the storm lasts.
async fn send_batches(mut worker: Worker, patient: &Client, client: Client, numbered: bool) {
    let mut identity: Option<ProducerIdentity> = None;
    while is_storm_active(&worker) {
        if numbered && identity.is_none() {
            match patient.new_producer().await {
                Ok(given) => identity = Some(given),
                Err(_) => sleep(POLL_INTERVAL).await,
            }
            continue;
        }
        let destination = worker.destination();
        let count = worker.rng.u64(1..=3);
        let mut append = PreparedAppend::new(&mut worker, destination, count);
        append.identity = identity;
        // The next batch may go to another partition, whose sequence must start at 0.
        identity = None;
        while is_storm_active(&worker) && !send_once(&mut worker, &client, &append).await {
            worker.controls.count_retry();
            if !numbered {
                break;
            }
        }
    }
}

/// Sends one round of attempts. Returns whether any was acknowledged.
async fn send_once(worker: &mut Worker, client: &Client, append: &PreparedAppend) -> bool {
    let times = if append.identity.is_some() { AT_ONCE } else { 1 };
    let sent = join_all((0..times).map(|_| append.send(worker, client))).await;
    worker.pause(PAUSE_MS_MAX).await;
    sent.iter().any(|sent| matches!(sent, Sent::At(_)))
}

fn is_storm_active(worker: &Worker) -> bool {
    worker.is_working() && worker.controls.storm().is_some()
}
