//! Awaits the deliveries of `quipu append` and computes its summary.
//!
//! A pipe may stay open for months, so failures ([`failed_lines`]) and stalls ([`stalls`]) are
//! reported when they occur.

mod failed_lines;
mod stalls;

use std::collections::BTreeMap;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use indicatif::ProgressBar;
use quipu_client::{Client, Delivery, Outcome, ProduceError, RecordMetadata};
use quipu_command::latency::{Latencies, per_second, seconds};
use quipu_command::output::{note, print_error};
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, interval};

use self::failed_lines::{FailedLines, spans};
use self::stalls::StallReporter;

pub(crate) use self::stalls::STALL_REPORT_AFTER;

/// Capacity of the channel to the task that awaits deliveries. The records stay in the producer.
const QUEUE_RECORDS: usize = 1_024;

/// Interval at which collected failures are printed and stalls are checked.
const CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Handle of the background task that awaits deliveries.
#[derive(Debug)]
pub(crate) struct Deliveries {
    queue: mpsc::Sender<Sent>,
    /// Makes the task stop waiting. Merely dropping the sender has no effect.
    abandon: oneshot::Sender<()>,
    tally: JoinHandle<Tally>,
}

/// A record handed to the producer, with its input line.
#[derive(Debug)]
struct Sent {
    line: u64,
    at: Instant,
    delivery: Delivery,
}

impl Future for Sent {
    type Output = (u64, Duration, Result<RecordMetadata, ProduceError>);

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let result = ready!(Pin::new(&mut self.delivery).poll(context));
        Poll::Ready((self.line, self.at.elapsed(), result))
    }
}

/// Counts, offsets and latencies of the completed records.
#[derive(Debug, Clone)]
pub(crate) struct Tally {
    pub(crate) records: u64,
    pub(crate) acked: u64,
    /// Acknowledged records that were deduplicated retries.
    pub(crate) repeated: u64,
    /// By partition: smallest and largest offset acknowledged.
    pub(crate) partitions: BTreeMap<u32, OffsetSpan>,
    pub(crate) latencies: Latencies,
    /// At least one record has an unknown outcome.
    pub(crate) any_unknown: bool,
}

/// Offsets from the first to the last, both included.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub(crate) struct OffsetSpan {
    pub(crate) first: u64,
    pub(crate) last: u64,
}

/// The summary that `quipu append -o json` prints (docs/cli.md).
#[derive(Debug, Clone, Serialize)]
pub(crate) struct Summary {
    pub(crate) records: u64,
    pub(crate) acked: u64,
    pub(crate) failed: u64,
    pub(crate) partitions: BTreeMap<String, OffsetSpan>,
    pub(crate) seconds: f64,
    pub(crate) records_per_s: f64,
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
    /// The version of the last record, if all have one key and the topic indexes keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) version: Option<u64>,
}

impl Deliveries {
    /// Spawns the task. `bar` advances with each completed record.
    pub(crate) fn start(client: Client, bar: ProgressBar) -> Deliveries {
        let (queue, sent) = mpsc::channel(QUEUE_RECORDS);
        let (abandon, abandoned) = oneshot::channel();
        let collector = Collector {
            tally: Tally::new(),
            waiting: FuturesUnordered::new(),
            failed_lines: FailedLines::default(),
            stalls: StallReporter::new(client),
            bar,
        };
        Deliveries { queue, abandon, tally: tokio::spawn(collector.run(sent, abandoned)) }
    }

    /// Adds a delivery to await. `at` is when the record was handed to the producer.
    pub(crate) async fn add(&self, line: u64, at: Instant, delivery: Delivery) {
        let sent = Sent { line, at, delivery };
        self.queue.send(sent).await.expect("the tally ends only after the queue is closed");
    }

    /// Waits until every record has been acknowledged or has failed.
    pub(crate) async fn finish(self) -> Tally {
        drop(self.queue);
        self.tally.await.expect("counting doesn't panic")
    }

    /// Stops without awaiting the pending records, and prints their line numbers.
    pub(crate) async fn abandon(self) -> Tally {
        drop(self.queue);
        // The task may have finished already.
        let _ = self.abandon.send(());
        self.tally.await.expect("counting doesn't panic")
    }
}

/// The state of the task that awaits deliveries.
struct Collector {
    tally: Tally,
    waiting: FuturesUnordered<Sent>,
    failed_lines: FailedLines,
    stalls: StallReporter,
    bar: ProgressBar,
}

impl Collector {
    async fn run(
        mut self,
        mut queue: mpsc::Receiver<Sent>,
        mut abandoned: oneshot::Receiver<()>,
    ) -> Tally {
        let mut check = interval(CHECK_INTERVAL);
        let mut is_open = true;
        while is_open || !self.waiting.is_empty() {
            tokio::select! {
                sent = queue.recv(), if is_open => match sent {
                    Some(sent) => {
                        if self.waiting.is_empty() {
                            self.on_progress();
                        }
                        self.waiting.push(sent);
                    }
                    None => is_open = false,
                },
                Some(settled) = self.waiting.next(), if !self.waiting.is_empty() => {
                    let (line, latency, result) = settled;
                    if let Err(error) = &result {
                        self.failed_lines.add(line, error.to_string());
                    }
                    self.tally.add(latency, result);
                    self.bar.inc(1);
                    self.on_progress();
                }
                _ = check.tick() => self.check().await,
                Ok(()) = &mut abandoned => {
                    while let Some(sent) = queue.recv().await {
                        self.waiting.push(sent);
                    }
                    self.give_up();
                    break;
                }
            }
        }
        self.print_failures();
        self.tally
    }

    fn on_progress(&mut self) {
        if let Some(message) = self.stalls.on_progress() {
            self.bar.suspend(|| note(&message));
        }
    }

    async fn check(&mut self) {
        self.print_failures();
        if self.waiting.is_empty() {
            return;
        }
        let waiting = &self.waiting;
        let lines = || {
            let first = waiting.iter().map(|sent| sent.line).min().unwrap_or_default();
            match waiting.len() {
                1 => format!("line {first} is"),
                count => format!("{count} records from line {first} on are"),
            }
        };
        if let Some(message) = self.stalls.check(lines).await {
            self.bar.suspend(|| note(&message));
        }
    }

    fn give_up(&mut self) {
        if self.waiting.is_empty() {
            return;
        }
        let count = u64::try_from(self.waiting.len()).unwrap_or(u64::MAX);
        let mut lines: Vec<u64> = self.waiting.iter().map(|sent| sent.line).collect();
        lines.sort_unstable();
        self.tally.records += count;
        self.tally.any_unknown = true;
        let lines = spans(lines);
        self.print_error(&format!("{lines}: not acknowledged yet, may have been appended"));
    }

    fn print_failures(&mut self) {
        for message in self.failed_lines.take() {
            self.print_error(&message);
        }
    }

    fn print_error(&self, text: &str) {
        self.bar.suspend(|| print_error(text));
    }
}

impl Tally {
    fn new() -> Tally {
        Tally {
            records: 0,
            acked: 0,
            repeated: 0,
            partitions: BTreeMap::new(),
            latencies: Latencies::default(),
            any_unknown: false,
        }
    }

    fn add(&mut self, latency: Duration, result: Result<RecordMetadata, ProduceError>) {
        self.records += 1;
        match result {
            Ok(metadata) => {
                self.acked += 1;
                self.repeated += u64::from(metadata.duplicate);
                self.latencies.record(latency);
                if let Some(offset) = metadata.offset {
                    let span = self
                        .partitions
                        .entry(metadata.partition)
                        .or_insert(OffsetSpan { first: offset, last: offset });
                    span.first = span.first.min(offset);
                    span.last = span.last.max(offset);
                }
            }
            Err(error) => self.any_unknown |= error.outcome() == Outcome::Unknown,
        }
    }

    /// Counts the records that were not acknowledged.
    pub(crate) fn failed(&self) -> u64 {
        self.records - self.acked
    }

    /// The summary of an append that took so long.
    pub(crate) fn summary(&self, elapsed: Duration) -> Summary {
        Summary {
            version: None,
            records: self.records,
            acked: self.acked,
            failed: self.failed(),
            partitions: self.partitions.iter().map(|(p, span)| (p.to_string(), *span)).collect(),
            seconds: seconds(elapsed),
            records_per_s: per_second(self.acked, elapsed),
            p50_ms: self.latencies.percentile_ms(0.5),
            p99_ms: self.latencies.percentile_ms(0.99),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metadata(partition: u32, offset: Option<u64>) -> RecordMetadata {
        RecordMetadata {
            topic: "t".to_owned(),
            partition,
            offset,
            duplicate: false,
            timestamp_ms: 0,
            leader_epoch: 1,
        }
    }

    #[test]
    fn a_tally_keeps_spans_and_whether_anything_is_unknown() {
        let mut tally = Tally::new();
        for offset in [4, 3, 5] {
            tally.add(Duration::from_millis(2), Ok(metadata(1, Some(offset))));
        }
        tally.add(Duration::from_millis(2), Ok(metadata(0, None)));
        tally.add(Duration::ZERO, Err(ProduceError::Closed { outcome: Outcome::Definite }));
        assert!(!tally.any_unknown);
        tally.add(Duration::ZERO, Err(ProduceError::Closed { outcome: Outcome::Unknown }));
        assert!(tally.any_unknown);
        let summary = serde_json::to_string(&tally.summary(Duration::from_secs(2))).unwrap();
        assert_eq!(
            summary,
            concat!(
                r#"{"records":6,"acked":4,"failed":2,"partitions":{"1":{"first":3,"last":5}},"#,
                r#""seconds":2.0,"records_per_s":2.0,"p50_ms":2.0,"p99_ms":2.0}"#
            )
        );
    }
}
