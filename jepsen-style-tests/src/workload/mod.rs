//! The clients that run during the faults, one behaviour per file.
//!
//! Each is a task with its own library client, and records every operation in the history. It works
//! until the faults end, then finishes its open operations.

pub mod access;
pub mod aggregates;
pub mod backup;
pub mod compaction;
pub mod consume;
mod controls;
pub mod events;
pub mod everything;
pub mod groups;
pub mod kafka;
pub mod members;
pub mod one_order;
pub mod orders;
pub mod produce;
pub mod read;
pub mod read_after_write;
pub mod rules;
mod send;
pub mod storm;
pub mod targets;
pub mod topics;
pub mod transactions;

use std::cell::Cell;
use std::future::Future;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node::env::Network;
use quipu_client::{AdminError, Client, ClientConfig, Code, ConnectOptions, NewTopic, Outcome};
use tokio::sync::watch;
use tokio::time::sleep;

use crate::history::{Answer, Call, Failure, Recorder};
pub use controls::{Controls, Storm};

/// The main topic, which exists for the whole run.
pub const TOPIC: &str = "events";

/// The backoff between attempts to connect, or to create a topic.
const RETRY_BACKOFF: Duration = Duration::from_millis(200);
/// A record's value begins with its number, padded to this many digits.
const NUMBER_DIGITS: usize = 20;

/// The phase of a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The cluster is being bootstrapped.
    Forming,
    /// Clients run while faults are injected.
    Working,
    /// The faults are healed, but some nodes stay down. Clients finish, and the live nodes must
    /// serve.
    Core,
    /// All nodes are back.
    Ending,
}

/// The context of a client task.
#[derive(Clone)]
pub struct Worker {
    /// The task's name in the history.
    pub process: String,
    pub recorder: Recorder,
    pub phase: watch::Receiver<Phase>,
    pub rng: fastrand::Rng,
    /// The partition count of the main topic.
    pub partitions: u32,
    /// The next record number, shared by all clients.
    pub values: Rc<Cell<u64>>,
    pub config: ClientConfig,
    /// The rack whose replicas the client reads; empty for none.
    pub rack: &'static str,
    pub kafka: KafkaEndpoints,
    pub controls: Controls,
}

/// How Kafka clients reach the nodes.
#[derive(Clone)]
pub struct KafkaEndpoints {
    /// The network as a client sees it.
    pub network: Arc<dyn Network>,
    /// `bootstrap.servers`.
    pub addresses: Vec<String>,
}

/// A partition, as the client addresses it and as the history numbers it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    pub topic: String,
    /// The partition's number in its topic.
    pub partition: u32,
    /// The partition's number in the history, which is new for a recreated topic.
    pub number: u32,
}

impl Worker {
    /// Waits for bootstrap, and connects. Returns `None` if the faults end first.
    pub async fn client(&mut self) -> Option<Client> {
        // This can't fail, because the sender lives as long as the world.
        let _ = self.phase.wait_for(|phase| *phase > Phase::Forming).await;
        while self.is_working() {
            let options = ConnectOptions::default().rack(self.rack);
            match Client::connect_with(self.config.clone(), options).await {
                Ok(client) => return Some(client),
                Err(_) => sleep(RETRY_BACKOFF).await,
            }
        }
        None
    }

    /// Creates a topic unless it exists. Returns `false` if the faults end first. With nodes of an
    /// older release, a topic with newer settings can be created only after the upgrade.
    pub async fn create_topic(&self, client: &Client, topic: NewTopic) -> bool {
        while self.is_working() {
            match client.admin().create_topic(topic.clone()).await {
                Ok(_) | Err(AdminError::TopicExists { .. }) => return true,
                Err(_) => sleep(RETRY_BACKOFF).await,
            }
        }
        false
    }

    /// Whether faults are still being injected.
    pub fn is_working(&self) -> bool {
        *self.phase.borrow() == Phase::Working
    }

    /// The context for the task's `life`th incarnation, with its own name and random seeds.
    #[must_use]
    pub fn incarnation(&self, life: u32) -> Self {
        let mut other = self.clone();
        if life > 0 {
            other.process = format!("{}.{life}", self.process);
            let more = u64::from(life);
            other.rng = fastrand::Rng::with_seed(other.rng.fork().get_seed().wrapping_add(more));
            other.config.seed = self.config.seed.map(|seed| seed.wrapping_add(more << 32));
        }
        other
    }

    /// Sleeps for 1 ms to `ms_max`, or to a twentieth of that during an overload. Loops must call
    /// this, or a client that is rejected immediately would retry forever at one instant.
    pub async fn pause(&mut self, ms_max: u64) {
        sleep(self.draw_pause(ms_max)).await;
    }

    fn draw_pause(&mut self, ms_max: u64) -> Duration {
        let ms_max = if self.controls.is_overloaded() { (ms_max / 20).max(1) } else { ms_max };
        pause_up_to(ms_max, &mut self.rng)
    }

    /// A random partition of the main topic, biased toward low numbers.
    pub fn partition(&mut self) -> u32 {
        let end = self.rng.u32(1..=self.partitions);
        self.rng.u32(..end)
    }

    /// Like [`Self::partition`], with the topic's name.
    pub fn destination(&mut self) -> Destination {
        let partition = self.partition();
        Destination { topic: TOPIC.to_owned(), partition, number: partition }
    }

    /// Allocates `count` unique record numbers.
    pub fn take_values(&self, count: usize) -> Vec<u64> {
        let first = self.values.get();
        let values: Vec<u64> = (first..).take(count).collect();
        self.values.set(values.last().map_or(first, |last| last + 1));
        values
    }

    /// A record's value: its number, and padding of random length.
    pub fn payload(&mut self, value: u64) -> Bytes {
        let padding = self.rng.usize(0..=300);
        let mut text = format!("{value:0NUMBER_DIGITS$}");
        text.extend(std::iter::repeat_n('.', padding));
        text.into()
    }

    /// Records an invocation, and returns the operation's number.
    pub fn invoke(&self, call: Call) -> u64 {
        self.recorder.invoke(&self.process, call)
    }

    /// Records a successful response.
    pub fn ok(&self, op: u64, answer: Answer) {
        self.recorder.ok(&self.process, op, answer);
    }

    /// Records a failure.
    pub fn failed(&self, op: u64, code: Code, outcome: Outcome, error: &dyn std::error::Error) {
        let failure = Failure { code: code.name().to_owned(), message: error.to_string() };
        self.recorder.failed(&self.process, op, outcome == Outcome::Unknown, failure);
    }
}

/// Parses a record's number. Returns `u64::MAX`, which no client sends, for a malformed value.
pub fn value_of(payload: Option<&Bytes>) -> u64 {
    let digits = payload.and_then(|bytes| bytes.get(..NUMBER_DIGITS));
    let number = digits.and_then(|digits| std::str::from_utf8(digits).ok()?.parse().ok());
    number.unwrap_or(u64::MAX)
}

/// Waits for a set of client tasks to finish.
#[derive(Clone)]
pub struct WaitGroup(watch::Sender<usize>);

impl WaitGroup {
    pub fn new() -> Self {
        Self(watch::Sender::new(0))
    }

    /// Wraps a task, which counts as running from now until it finishes.
    pub fn track<T>(&self, task: T) -> impl Future<Output = ()> + use<T>
    where
        T: Future<Output = ()> + 'static,
    {
        self.0.send_modify(|count| *count += 1);
        let count = self.0.clone();
        async move {
            task.await;
            count.send_modify(|count| *count -= 1);
        }
    }

    /// Waits until all tasks have finished.
    pub async fn wait(&self) {
        // This can't fail, because `self` owns the sender.
        let _ = self.0.subscribe().wait_for(|count| *count == 0).await;
    }
}

impl Default for WaitGroup {
    fn default() -> Self {
        Self::new()
    }
}

fn pause_up_to(ms_max: u64, rng: &mut fastrand::Rng) -> Duration {
    Duration::from_millis(rng.u64(0..=ms_max).max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_always_lets_time_pass() {
        let mut rng = fastrand::Rng::with_seed(0);
        for ms_max in [0, 1, 2] {
            let shortest = (0..100).map(|_| pause_up_to(ms_max, &mut rng)).min();
            assert_eq!(shortest, Some(Duration::from_millis(1)));
        }
    }

    #[test]
    fn a_record_is_known_by_the_number_it_begins_with() {
        let padded = Bytes::from(format!("{:020}....", 42));
        assert_eq!(value_of(Some(&padded)), 42);
        assert_eq!(value_of(Some(&Bytes::from_static(b"short"))), u64::MAX);
        assert_eq!(value_of(None), u64::MAX);
    }
}
