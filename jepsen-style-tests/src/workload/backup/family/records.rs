//! The clients that append to a family's open lives, erase keys in them, and read them.

use std::collections::BTreeSet;

use anyhow::anyhow;
use quipu_client::{AppendOptions, AppendRecord, Client, Topic};

use super::{Family, PARTITIONS, note};
use crate::checkers::lives_keep_their_records::{Operation, Read};
use crate::plan::StoreFaultKind;
use crate::workload::backup::{now_ms, read_partition, while_working};
use crate::workload::{Worker, value_of};

/// Key 0 is never erased, so that no erasure of unknown outcome excuses the loss of its records.
const KEYS: u32 = 6;

impl Family {
    pub(super) async fn write(&self, client: &Client, mut worker: Worker) {
        while worker.is_working() {
            if let Some(life) = worker.rng.choice(self.open_lives()) {
                let key = worker.rng.u32(..KEYS);
                self.append(client, life, key, &mut worker).await;
            }
            worker.pause(80).await;
        }
    }

    /// Returns whether the record was acknowledged.
    pub(super) async fn append(
        &self,
        client: &Client,
        life: usize,
        key: u32,
        worker: &mut Worker,
    ) -> bool {
        let number = self.observed.borrow().writes.len();
        let write = Operation { life, key, began_ms: now_ms(), acknowledged_ms: None };
        self.observed.borrow_mut().writes.push(write);
        let record = AppendRecord::new(worker.payload(number as u64));
        let records = vec![AppendRecord { key: Some(key.to_string().into()), ..record }];
        let (name, options) = (self.name_of(life), AppendOptions::default());
        let is_acknowledged =
            client.append(&name, key % PARTITIONS, records, options).await.is_ok();
        self.observed.borrow_mut().writes[number].acknowledged_ms = is_acknowledged.then(now_ms);
        is_acknowledged
    }

    pub(super) async fn erase_often(&self, client: &Client, mut worker: Worker) {
        while worker.is_working() {
            self.erase(client, &mut worker).await;
            while_working(&worker.clone(), worker.pause(4 * self.pause_ms)).await;
        }
    }

    /// Erases a random key in a random open life, if there is one.
    pub async fn erase(&self, client: &Client, worker: &mut Worker) {
        let Some(life) = worker.rng.choice(self.open_lives()) else { return };
        let (name, key, began_ms) = (self.name_of(life), worker.rng.u32(1..KEYS), now_ms());
        let erased = client.admin().erase(&name, key.to_string(), worker.rng.bool()).await;
        let acknowledged_ms = erased.ok().map(|_| now_ms());
        let erasure = Operation { life, key, began_ms, acknowledged_ms };
        self.observed.borrow_mut().erasures.push(erasure);
        note(worker, format!("{name} erased: {erasure:?}"));
    }

    pub(super) async fn read_often(&self, client: &Client, mut worker: Worker) {
        loop {
            worker.pause(1_500).await;
            if let Some(life) = worker.rng.choice(self.open_lives()) {
                drop(self.read(client, life, |_| None).await);
            }
        }
    }

    /// Reads each replica of the open lives that have the tier now, or of those that don't. Fails
    /// at the first error, and goes on there when it is called again.
    pub async fn read_replicas(&self, client: &Client, is_tiered: bool) -> anyhow::Result<()> {
        for life in self.open_lives() {
            if self.details.borrow()[&life].is_read {
                continue;
            }
            let topic = client.admin().describe_topic(&self.name_of(life)).await?;
            if has_tier(&topic) != is_tiered {
                continue;
            }
            for index in 0..topic.partitions[0].replicas.len() {
                let node = |partition: u32| {
                    topic.partitions.get(partition as usize)?.replicas.get(index).copied()
                };
                match self.read(client, life, node).await {
                    Ok(()) => {}
                    Err(_) if self.may_have_lost_records(life) => break,
                    Err(error) => return Err(error),
                }
            }
            self.details.borrow_mut().entry(life).or_default().is_read = true;
        }
        Ok(())
    }

    /// Reads all partitions for the checker. `node` chooses the replica of each.
    pub(super) async fn read(
        &self,
        client: &Client,
        life: usize,
        node: impl Fn(u32) -> Option<u64>,
    ) -> anyhow::Result<()> {
        let (name, began_ms) = (self.name_of(life), now_ms());
        let read = async {
            let mut writes = BTreeSet::new();
            for partition in 0..PARTITIONS {
                for record in read_partition(client, (&name, partition), node(partition)).await?.0 {
                    writes.insert(usize::try_from(value_of(record.value.as_ref()))?);
                }
            }
            anyhow::Ok(writes)
        };
        let answer = read.await.map_err(|error| error.to_string());
        let read = Read { life, began_ms, ended_ms: now_ms(), answer: answer.clone() };
        self.observed.borrow_mut().reads.push(read);
        answer.map(drop).map_err(|error| anyhow!("{}: {error}", self.describe(life)))
    }

    /// Whether the store may have lost the only copy of a record since the life began. A restore
    /// must refuse an object that is missing, but need not read every tiered one for damage.
    fn may_have_lost_records(&self, life: usize) -> bool {
        let store = &self.restores.store;
        let has_damage =
            store.plan.store_faults.iter().any(|it| it.kind == StoreFaultKind::ObjectDamaged);
        let since_ms = match &self.details.borrow()[&life].restore {
            Some(_) if has_damage => 0,
            Some(begun) => begun.began_ms,
            None => self.observed.borrow().lives[life].since_ms,
        };
        self.may_be_tiered()
            && store.plan.loses_objects()
            && store.losses().iter().any(|loss| since_ms <= *loss.start())
    }
}

fn has_tier(topic: &Topic) -> bool {
    topic.configs.get("remote.storage.enable").is_some_and(|it| it == "true")
}
