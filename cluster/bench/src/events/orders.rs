//! Generates the events of `bench events`: traces in which each event is caused by the previous
//! one.
//!
//! One event in a hundred has the type `order.paid`, and one in a hundred has an amount over 98.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use quipu_batch::names;
use quipu_client::{Client, Header, ProduceRecord, ProducerConfig};
use tokio::time::Instant;

pub(super) const TRACE_EVENTS: u64 = 100;

/// Limit of unacknowledged records. The producer's buffer normally fills up first.
const IN_FLIGHT_MAX: usize = 100_000;

/// Parameters of the generated events.
#[derive(Debug, Clone, Copy)]
pub(super) struct Orders {
    pub(super) count: u64,
    pub(super) keys: u64,
    pub(super) data_bytes: usize,
}

impl Orders {
    pub(super) fn new(count: u64) -> Orders {
        Orders { count, keys: 10_007, data_bytes: 100 }
    }

    /// Appends all events and returns the time until the last acknowledgement.
    pub(super) async fn append(self, client: &Client, topic: &str) -> anyhow::Result<Duration> {
        let values = Vec::from_iter((0..100).map(|amount| self.data(amount)));
        let producer = client.producer(ProducerConfig::default())?;
        let begun = Instant::now();
        let mut in_flight = VecDeque::new();
        for (number, value) in (0..self.count).zip(values.iter().cycle()) {
            let key = (number % self.keys).to_string();
            let record = ProduceRecord::keyed(topic, key, value.clone());
            let record = ProduceRecord { headers: self.headers(number), ..record };
            in_flight.push_back(producer.send(record).await);
            if in_flight.len() > IN_FLIGHT_MAX
                && let Some(delivery) = in_flight.pop_front()
            {
                delivery.await?;
            }
        }
        for delivery in in_flight {
            delivery.await?;
        }
        Ok(begun.elapsed())
    }

    /// The events of one trace are spread over the whole log, each in a different batch.
    fn headers(self, number: u64) -> Vec<Header> {
        let traces = (self.count / TRACE_EVENTS).max(1);
        let mut headers = Vec::with_capacity(7);
        headers.extend([
            Header::new("ce_specversion", "1.0"),
            Header::new(names::ID, id(number)),
            Header::new(names::SOURCE, "/shop"),
            Header::new(
                names::TYPE,
                if number % 100 == 99 { "order.paid" } else { "order.changed" },
            ),
            Header::new("content-type", "application/json"),
        ]);
        if number < traces * TRACE_EVENTS {
            headers.push(Header::new(names::CORRELATION, id(!(number % traces))));
            headers.extend(
                number.checked_sub(traces).map(|cause| Header::new(names::CAUSE, id(cause))),
            );
        }
        headers
    }

    fn data(self, amount: u8) -> Bytes {
        let start = format!(r#"{{"customer":"ann","currency":"EUR","amount":{amount},"note":""#);
        format!("{start:.<width$}\"}}", width = self.data_bytes - 2).into()
    }
}

/// Returns a deterministic event id of about the length of a UUID.
pub(super) fn id(number: u64) -> String {
    format!("00000000-0000-4000-8{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15))
}
