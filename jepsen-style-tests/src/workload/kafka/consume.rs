//! A Kafka consumer without a group, which reads the whole topic.
//!
//! If a new leader lacks records that were read, a Kafka consumer rewinds by itself, and the
//! history shows a repeated record. Only retention and explicit seeks are recorded as valid jumps.

use std::time::Duration;

use super::{Worker, number, values, wire};
use crate::history::{Answer, Call};
use crate::kafka::{Consumer, Polled};

/// `fetch.max.wait.ms`.
pub(super) const WAIT: Duration = Duration::from_millis(200);

/// Consumes every partition from its beginning, with occasional seeks.
pub async fn follow(mut worker: Worker) {
    let brokers = worker.brokers().await;
    let mut consumer = Consumer::new(brokers, worker.fetch_version());
    consumer.assign((0..worker.partitions).map(|partition| (wire(partition), 0)));
    (0..worker.partitions).for_each(|partition| worker.record_seek(partition, 0));
    while worker.is_working() {
        if worker.rng.u8(0..100) == 0 {
            let partition = worker.partition();
            let next = consumer.position(wire(partition)).unwrap_or(0);
            let offset = next.saturating_sub(worker.rng.u64(0..=100));
            consumer.seek(wire(partition), offset);
            worker.record_seek(partition, offset);
        }
        let op = worker.invoke(Call::Poll { consumer: worker.process.clone() });
        match consumer.poll(WAIT).await {
            Ok(Polled::Records { partition, base_offset, values: records }) => {
                let partition = number(partition);
                let values = values(&records);
                worker.ok(op, Answer::Polled { partition, base_offset, values });
            }
            Ok(Polled::Skipped { partition, offset }) => {
                worker.ok(op, Answer::Done);
                worker.record_seek(number(partition), offset);
            }
            Ok(Polled::Nothing) => worker.ok(op, Answer::Done),
            Err(failure) => worker.refused(op, false, &failure),
        }
    }
}
