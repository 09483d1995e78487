//! Reads the topics of transactions, near their ends and from within earlier transactions.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::ensure;
use quipu_client::{Client, FetchOptions, Fetched, Position, ReadError, ReadLevel};

use super::{
    ACCOUNTS, COPIES, JOURNAL, PARTITIONS, PROTOCOLS, TransactionWorkload, brokers, copy, decode,
};
use crate::checkers::transactions_are_atomic::{Partition, Read};
use crate::kafka::read_committed;
use crate::workload::Worker;

const TOPICS: [&str; 3] = [ACCOUNTS, JOURNAL, COPIES];

impl TransactionWorkload {
    pub(super) async fn read_natively(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        let mut positions = BTreeMap::new();
        while worker.is_working() {
            worker.pause(100).await;
            let partition =
                (TOPICS[worker.rng.usize(..TOPICS.len())], worker.rng.u32(..PARTITIONS));
            let position: &mut u64 = positions.entry(partition).or_default();
            let offset = position.saturating_sub(worker.rng.u64(0..6));
            let level =
                if worker.rng.bool() { ReadLevel::Committed } else { ReadLevel::Linearizable };
            let options = FetchOptions { level, ..FetchOptions::default() };
            let fetched = if worker.rng.bool() {
                client.fetch_where(partition, offset, "true", options).await
            } else {
                client.fetch(partition.0, partition.1, offset, options).await
            };
            match fetched {
                Ok(fetched) => {
                    *position = fetched.next_offset;
                    self.observed.borrow_mut().reads.push(read_of(partition, offset, &fetched));
                }
                Err(ReadError::OffsetOutOfRange { high_watermark, .. }) => {
                    *position = high_watermark
                }
                Err(_) => {}
            }
        }
    }

    pub(super) async fn read_by_kafka(self: Rc<Self>, mut worker: Worker) {
        self.client(&mut worker).await;
        let (mut brokers, mut positions) = (brokers(&worker), BTreeMap::new());
        while worker.is_working() {
            worker.pause(100).await;
            let (number, bytes_max) = (worker.rng.u32(..PARTITIONS), worker.rng.i32(1..3_000));
            let position: &mut u64 = positions.entry(number).or_default();
            let offset = position.saturating_sub(worker.rng.u64(0..6));
            let read = read_committed(&mut brokers, number.cast_signed(), offset, bytes_max).await;
            brokers.is_stale |= read.is_err();
            let Ok((records, end)) = read else { continue };
            *position = end;
            let records = records.iter().map(|(at, value)| (*at, decode(value.as_ref()))).collect();
            self.observed.borrow_mut().reads.push(Read {
                partition: (COPIES, number),
                offsets: offset..end,
                records,
            });
        }
    }

    /// Fails unless every transaction has ended, and every replica serves its log to the end.
    pub async fn read_final_state(&self, client: &Client) -> anyhow::Result<()> {
        if !self.has_topics.get() {
            return Ok(());
        }
        let unfinished = client.admin().transactions().await?;
        ensure!(unfinished.is_empty(), "{unfinished:?}");
        let (mut logs, mut copied, mut ends) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for topic in TOPICS {
            for placed in client.admin().describe_topic(topic).await?.partitions {
                let partition = (topic, placed.partition);
                let log = client.list_offsets(topic, placed.partition, Position::Earliest).await?;
                ends.push((partition, log.high_watermark));
                for node in placed.replicas {
                    let options = FetchOptions {
                        node: Some(node),
                        max_bytes: 8 << 20,
                        ..FetchOptions::default()
                    };
                    let fetch =
                        |offset| client.fetch(topic, placed.partition, offset, options.clone());
                    let mut fetched = fetch(log.offset).await?;
                    // A fetch ends where the tiered records do.
                    while fetched.next_offset != log.high_watermark {
                        let (end, more) = (fetched.next_offset, fetch(fetched.next_offset).await?);
                        ensure!(more.next_offset > end, "{partition:?} is held back at {end}");
                        fetched.records.extend(more.records);
                        fetched.next_offset = more.next_offset;
                    }
                    let read = read_of(partition, log.offset, &fetched);
                    logs.extend((topic != JOURNAL).then(|| (partition, read.records.clone())));
                    self.observed.borrow_mut().reads.push(read);
                }
            }
        }
        for input in 0..PROTOCOLS {
            copied.insert(input, copy::position(client, input).await?);
        }
        // An append whose client has given up may still have been running.
        for ((topic, number), end) in ends {
            let now = client.list_offsets(topic, number, Position::Latest).await?;
            ensure!(now.high_watermark == end, "{topic}/{number} still grows");
        }
        let mut observed = self.observed.borrow_mut();
        (observed.logs, observed.copied) = (logs, copied);
        Ok(())
    }
}

fn read_of(partition: Partition, offset: u64, fetched: &Fetched) -> Read {
    let records = fetched.records.iter().map(|it| (it.offset, decode(it.value.as_ref()))).collect();
    Read { partition, offsets: offset..fetched.next_offset, records }
}
