//! A Kafka producer. Each batch is one append in the history, however often it is retried.

use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use super::super::produce::count;
use super::super::{Destination, Worker};
use super::wire;
use crate::history::{Answer, Call};
use crate::kafka::{Delivery, KafkaError, Outcome, OutgoingBatch, Producer};
use crate::plan::ProducerPlan;

/// `buffer.memory`, in batches.
const BACKLOG_MAX: usize = 40;
/// How long to wait for incomplete batches after the faults end.
const DELIVERED_WITHIN: Duration = Duration::from_secs(10);

/// Appends until the faults end, then waits for the incomplete batches.
pub async fn run(mut worker: Worker, plan: ProducerPlan) {
    let brokers = worker.brokers().await;
    let working = worker.phase.clone();
    let is_wanted = || *working.borrow() == super::Phase::Working;
    let Some(mut producer) = Producer::new(brokers, is_wanted).await else { return };
    while worker.is_working() {
        let next_at = Instant::now() + worker.draw_pause(plan.pause_ms);
        work(&worker, &mut producer, next_at).await;
        if producer.backlog() < BACKLOG_MAX {
            let Destination { partition, .. } = worker.destination();
            let count = usize::try_from(count(&mut worker, plan)).unwrap_or(1);
            let values = worker.take_values(count);
            let payloads = values.iter().map(|value| worker.payload(*value)).collect();
            let op = worker.invoke(Call::Append { partition, values });
            producer.push(wire(partition), OutgoingBatch { op, payloads });
        }
    }
    let deadline = Instant::now() + DELIVERED_WITHIN;
    while producer.backlog() > 0 && Instant::now() < deadline {
        deliver(&worker, producer.turn(deadline).await);
    }
    for op in producer.give_up() {
        let why = "not delivered before the producer ended";
        worker.refused(op, true, &KafkaError::NoAnswer(why.to_owned()));
    }
}

async fn work(worker: &Worker, producer: &mut Producer, until: Instant) {
    while Instant::now() < until {
        if producer.backlog() == 0 {
            return sleep_until(until).await;
        }
        deliver(worker, producer.turn(until).await);
    }
}

fn deliver(worker: &Worker, deliveries: Vec<Delivery>) {
    for Delivery { op, ended } in deliveries {
        match ended {
            Outcome::Appended(base_offset) => worker.ok(op, Answer::Appended { base_offset }),
            Outcome::Refused { error, outcome_unknown } => {
                worker.refused(op, outcome_unknown, &KafkaError::Refused(error));
            }
        }
    }
}
