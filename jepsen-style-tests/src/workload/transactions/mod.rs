//! Clients of transactions. Their logs have gaps, so they keep observations of their own.
//!
//! - `transfer`: moves money by atomic appends; `copy`: copies between topics by each protocol;
//! - `read`: reads meanwhile, and from every replica at the end.

mod copy;
mod read;
mod transfer;

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use quipu_client::{Client, NewTopic};

use super::Worker;
use crate::checkers::transactions_are_atomic::{self, Fact, Observed, Operation, Value};
use crate::checkers::transfers_are_serializable;
use crate::kafka::Brokers;
use crate::nemesis::FaultCounts;
use crate::violation::Violation;

/// Sorts after [`COPIES`], whose random partition thus chooses the node that runs a transfer.
const ACCOUNTS: &str = "ledger";
/// Has unique ids, and a retention that makes new replicas start from checkpoints.
const JOURNAL: &str = "journal";
/// One partition for each protocol.
const INPUTS: &str = "inputs";
const COPIES: &str = "copies";
/// Of each topic that transactions write to.
const PARTITIONS: u32 = 2;
const PROTOCOLS: u32 = 3;
const TRANSFER_CLIENTS: u32 = 3;

#[derive(Default)]
pub struct TransactionWorkload {
    observed: RefCell<Observed>,
    violations: RefCell<Vec<Violation>>,
    has_topics: Cell<bool>,
    late_requests: Cell<u64>,
}

impl TransactionWorkload {
    pub fn tasks(
        self: &Rc<Self>,
        mut new_worker: impl FnMut(&str) -> Worker,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        let mut all = vec![
            self.clone().fill_inputs(new_worker("inputs")).boxed_local(),
            self.clone().read_natively(new_worker("committed-reader")).boxed_local(),
            self.clone().read_by_kafka(new_worker("kafka-committed-reader")).boxed_local(),
            self.clone().copy_natively(new_worker("native-copier")).boxed_local(),
        ];
        for input in 1..PROTOCOLS {
            let (name, workload) = (format!("copier-{input}"), self.clone());
            let worker = new_worker(&name);
            let controls = worker.controls.clone();
            let lives = move |life| workload.clone().copy_by_kafka(worker.incarnation(life), input);
            all.push(controls.live(&name, lives).boxed_local());
        }
        for number in 1..=TRANSFER_CLIENTS {
            all.push(
                self.clone().transfer(new_worker(&format!("transfers-{number}"))).boxed_local(),
            );
        }
        all
    }

    pub fn check(&self, faults: &mut FaultCounts) -> Vec<Violation> {
        let observed = self.observed.borrow();
        let writes = || observed.operations.iter().filter(|it| it.record_count > 0);
        let committed = || writes().filter(|it| it.acknowledged.is_some());
        let transfers = committed().filter(|it| !it.versions.is_empty());
        faults.count("transactions committed", committed().count() as u64);
        faults.count("transfers committed", transfers.count() as u64);
        faults.count("transactions aborted", writes().filter(|it| it.is_refused).count() as u64);
        faults.count("requests delivered after their retry", self.late_requests.get());
        let mut violations = self.violations.take();
        // Otherwise the final reads have failed, which is reported already.
        if !observed.logs.is_empty() {
            violations.extend(transactions_are_atomic::check(&observed).err());
            violations.extend(transfers_are_serializable::check(&observed).err());
        }
        violations
    }

    async fn create_topics(&self, worker: &Worker, client: &Client) {
        let indexed = ("keys", "indexed");
        let journal = [indexed, ("ids", "unique"), ("retention.bytes", "6000")];
        for (name, partitions, settings) in [
            (ACCOUNTS, PARTITIONS, &[indexed][..]),
            (JOURNAL, PARTITIONS, &journal),
            (INPUTS, PROTOCOLS, &[]),
            (COPIES, PARTITIONS, &[]),
        ] {
            let mut topic = NewTopic::new(name, partitions);
            let settings = settings.iter().chain(&[("checkpoint.bytes", "4096")]);
            topic.configs.extend(settings.map(|&(name, value)| (name.into(), value.into())));
            if !worker.create_topic(client, topic).await {
                return;
            }
        }
        self.has_topics.set(true);
    }

    /// `None` if the faults end before the topics exist.
    async fn client(&self, worker: &mut Worker) -> Option<Client> {
        let client = worker.client().await?;
        while !self.has_topics.get() && worker.is_working() {
            worker.pause(100).await;
        }
        self.has_topics.get().then_some(client)
    }

    fn begin(&self, operation: Operation) -> usize {
        let operations = &mut self.observed.borrow_mut().operations;
        operations.push(operation);
        operations.len() - 1
    }

    fn acknowledge(&self, number: usize) {
        let operations = &mut self.observed.borrow_mut().operations;
        operations[number].acknowledged = Some(operations.len());
    }

    fn set_refused(&self, number: usize, is_refused: bool) {
        self.observed.borrow_mut().operations[number].is_refused = is_refused;
    }
}

fn brokers(worker: &Worker) -> Brokers {
    let kafka = worker.kafka.clone();
    Brokers::new(kafka.network, &worker.process, kafka.addresses, COPIES, Duration::from_secs(2))
}

fn encode(by: usize, fact: Fact) -> Bytes {
    serde_json::to_vec(&Value { by, fact }).expect("it has no maps").into()
}

fn decode(value: Option<&Bytes>) -> Value {
    serde_json::from_slice(value.map_or(&[], |value| value)).expect("a client has written it")
}
