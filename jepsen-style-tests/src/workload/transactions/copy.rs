//! Copies records between topics, with the group's offset in the same transaction. Input partition
//! 0 is copied by atomic appends, 1 by Kafka's older protocol, and 2 by KIP-890's.

use std::ops::Range;
use std::rc::Rc;

use quipu_client::{
    AppendOptions, AppendRecord, AtomicAppend, Client, FetchOptions, GroupError, GroupOffset,
    ProduceRecord,
};

use super::{COPIES, INPUTS, PARTITIONS, PROTOCOLS, TransactionWorkload, brokers, encode};
use crate::checkers::transactions_are_atomic::{Fact, Operation};
use crate::kafka::TransactionalProducer;
use crate::workload::Worker;

impl TransactionWorkload {
    pub(super) async fn fill_inputs(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = worker.client().await else { return };
        self.create_topics(&worker, &client).await;
        while worker.is_working() {
            let (input, records) = (worker.rng.u32(..PROTOCOLS), vec![AppendRecord::new("x"); 20]);
            drop(client.append(INPUTS, input, records, AppendOptions::default()).await);
            worker.pause(600).await;
        }
    }

    pub(super) async fn copy_natively(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        while worker.is_working() {
            let position = position(&client, 0).await;
            worker.pause(200).await;
            let (Ok(position), Ok(producer)) = (position, client.new_producer().await) else {
                continue;
            };
            let Some((number, offsets)) = self.poll(&mut worker, &client, 0, position).await else {
                continue;
            };
            let commit = vec![GroupOffset::new(INPUTS, 0, offsets.end)];
            let mut append =
                AtomicAppend::new().commit(group_of(0), None, commit).identity(producer.id, 0);
            for offset in offsets {
                let record =
                    ProduceRecord::new(COPIES, encode(number, Fact::Copy { input: 0, offset }));
                append = append.record(ProduceRecord {
                    partition: Some(worker.rng.u32(..PARTITIONS)),
                    ..record
                });
            }
            while client.append_atomic(append.clone()).await.is_err() {
                worker.pause(200).await;
                if !worker.is_working() {
                    return;
                }
            }
            self.acknowledge(number);
        }
    }

    pub(super) async fn copy_by_kafka(self: Rc<Self>, mut worker: Worker, input: u32) {
        let Some(client) = self.client(&mut worker).await else { return };
        let mut producer =
            TransactionalProducer::new(brokers(&worker), group_of(input), input == 2);
        while worker.is_working() {
            worker.pause(100).await;
            if producer.init().await.is_ok() {
                while self.copy_once(&mut worker, &client, &mut producer, input).await.is_some() {}
            }
        }
    }

    /// `None` if the transaction was abandoned, to the next session or to its timeout.
    async fn copy_once(
        &self,
        worker: &mut Worker,
        client: &Client,
        producer: &mut TransactionalProducer,
        input: u32,
    ) -> Option<()> {
        let position = producer.position().await.ok()?;
        let (number, offsets) = self.poll(worker, client, input, position).await?;
        self.set_refused(number, true);
        for offset in offsets.clone() {
            let partition = worker.rng.u32(..PARTITIONS).cast_signed();
            producer.send(partition, encode(number, Fact::Copy { input, offset })).await.ok()?;
            worker.pause(60).await;
            if worker.rng.u8(0..3) == 0 && producer.deliver_late(&mut worker.rng).await {
                self.late_requests.update(|count| count + 1);
            }
        }
        producer.send_offset(INPUTS, input.cast_signed(), offsets.end).await.ok()?;
        match worker.rng.u8(0..12) {
            _ if !worker.is_working() => None,
            0 => None,
            1..=3 => producer.end(false).await.ok(),
            _ => {
                self.set_refused(number, false);
                producer.end(true).await.ok().map(|()| self.acknowledge(number))
            }
        }
    }

    /// Begins an operation for the next few inputs.
    async fn poll(
        &self,
        worker: &mut Worker,
        client: &Client,
        input: u32,
        position: u64,
    ) -> Option<(usize, Range<u64>)> {
        let options = FetchOptions { max_bytes: 1, ..FetchOptions::default() };
        let mut records = client.fetch(INPUTS, input, position, options).await.ok()?.records;
        records.truncate(worker.rng.usize(1..=4));
        let offsets = position..records.last()?.offset + 1;
        Some((
            self.begin(Operation { record_count: records.len(), ..Operation::default() }),
            offsets,
        ))
    }
}

pub(super) async fn position(client: &Client, input: u32) -> Result<u64, GroupError> {
    Ok(client.groups().fetch(&group_of(input), &[]).await?.first().map_or(0, |it| it.offset))
}

fn group_of(input: u32) -> String {
    format!("copier-{input}")
}
