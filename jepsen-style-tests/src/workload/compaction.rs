//! Clients that update, delete and erase the keys of a compacted topic, read it on every replica,
//! and check its proofs. The nodes scrub and sweep every few seconds meanwhile.
//!
//! One client also erases an unused key in the main topic. That moves its records into blocks,
//! where the other checkers must find them unchanged.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use anyhow::ensure;
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use quipu_client::{
    AppendError, AtomicAppend, Client, Code, ConsumedRecord, ErrorCode, FetchOptions, Header,
    NewTopic, ProduceRecord, ProveRequest, ReadError, ReadKeyOptions, ReadLevel,
};
use quipu_proof::{Head, Proof};

use super::{TOPIC, Worker};
use crate::checkers::removals_have_reasons::{self, Erasure, Observed, Read, Write};
use crate::nemesis::FaultCounts;
use crate::violation::Violation;
use crate::world::World;

const COMPACTED: &str = "compacted";
const PARTITIONS: u32 = 2;
const KEYS: u32 = 40;

#[derive(Default)]
pub struct CompactionWorkload {
    observed: RefCell<Observed>,
    violations: RefCell<Vec<Violation>>,
    heads: RefCell<Vec<Head>>,
    has_topic: Cell<bool>,
    clock: Cell<u64>,
}

impl CompactionWorkload {
    pub fn tasks(
        self: &Rc<Self>,
        mut new_worker: impl FnMut(&str) -> Worker,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        vec![
            self.clone().erase(new_worker("eraser")).boxed_local(),
            self.clone().write(new_worker("updates-1")).boxed_local(),
            self.clone().write(new_worker("updates-2")).boxed_local(),
            self.clone().read(new_worker("compacted-reader")).boxed_local(),
            self.clone().audit(new_worker("auditor")).boxed_local(),
        ]
    }

    /// Fails unless all erasures are complete, and every replica is intact and serves its log.
    pub async fn read_final_state(&self, client: &Client) -> anyhow::Result<()> {
        if !self.has_topic.get() {
            return Ok(());
        }
        let report = client.admin().integrity().await?;
        let open = report.erasures.iter().find(|it| it.done_ms.is_none());
        ensure!(open.is_none(), "{open:?}");
        ensure!(report.nodes.iter().all(|it| it.damage.is_empty()), "{:?}", report.nodes);
        for placed in client.admin().describe_topic(COMPACTED).await?.partitions {
            for node in placed.replicas {
                let (mut next, node) = (Some(0), Some(node));
                while let Some(offset) = next {
                    let options = FetchOptions { node, ..FetchOptions::default() };
                    next = self.fetch(client, placed.partition, offset, options).await?;
                    ensure!(
                        next != Some(offset),
                        "partition {} stops at {offset}",
                        placed.partition
                    );
                }
            }
        }
        Ok(())
    }

    pub fn check(&self, world: &World, faults: &mut FaultCounts) -> Vec<Violation> {
        let observed = self.observed.borrow();
        let is_erased =
            |(_, write): &(usize, &Write)| observed.erasures.iter().any(|it| it.must_remove(write));
        for (number, _) in observed.writes.iter().enumerate().filter(is_erased) {
            faults.count("erased values searched on all disks", 1);
            let mut hosts = world.nodes().iter().filter(|host| host.is_up());
            if let Some(host) = hosts.find(|host| host.store().contains(&value(number)[..16])) {
                self.report("not-erased", format!("node {} has write {number}", host.label()));
                break;
            }
        }
        let passes = world.nodes().iter().map(|host| host.counted(|it| it.cleaner_passes.get()));
        faults.count("passes of the cleaner", passes.sum());
        faults.count("proofs checked", self.heads.borrow().len() as u64);
        let checked = removals_have_reasons::check(&observed);
        let checked = checked.map(|removed| faults.count("records seen removed", removed as u64));
        self.violations.take().into_iter().chain(checked.err()).collect()
    }

    async fn erase(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = worker.client().await else { return };
        let mut topic = NewTopic::new(COMPACTED, PARTITIONS);
        topic.configs.extend(
            [
                ("cleanup.policy", "compact"),
                ("keys", "indexed"),
                ("checkpoint.bytes", "4096"),
                ("segment.bytes", "4096"),
                ("delete.retention.ms", "1000"),
                ("min.compaction.lag.ms", if worker.rng.bool() { "0" } else { "700" }),
                ("max.compaction.lag.ms", "3000"),
            ]
            .map(owned),
        );
        if !worker.create_topic(&client, topic).await {
            return;
        }
        let settings = [("erase.within.ms", "12000"), ("scrub.interval.ms", "6000")];
        while client.admin().integrity().await.is_err()
            || client.admin().alter_cluster_settings(settings.map(owned)).await.is_err()
        {
            worker.pause(400).await;
            if !worker.is_working() {
                return;
            }
        }
        self.has_topic.set(true);
        while worker.is_working() {
            worker.pause(4_000).await;
            let (key, began) = (worker.rng.u32(..KEYS), self.tick());
            let erased = client.admin().erase(COMPACTED, key.to_string(), worker.rng.bool()).await;
            let acknowledged = erased.ok().map(|_| self.tick());
            self.observed.borrow_mut().erasures.push(Erasure { key, began, acknowledged });
            if worker.rng.u8(..6) == 0 {
                drop(client.admin().erase(TOPIC, "unused", true).await);
            }
        }
    }

    async fn write(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        while worker.is_working() {
            worker.pause(100).await;
            let end = worker.rng.u32(1..=KEYS);
            let key = worker.rng.u32(..end);
            let Some(version) = self.read_key(&client, key).await else { continue };
            let (is_tombstone, is_void) = (worker.rng.u8(..6) == 0, worker.rng.u8(..5) == 0);
            let (number, began) = (self.observed.borrow().writes.len(), self.tick());
            let write = Write {
                key,
                version: version + 1,
                is_tombstone,
                began,
                acknowledged: None,
                is_void,
                place: None,
            };
            self.observed.borrow_mut().writes.push(write);
            let mut record = ProduceRecord::keyed(COMPACTED, key.to_string(), value(number));
            record.value.take_if(|_| is_tombstone);
            record.headers.push(Header::new("write", number.to_string()));
            // If this key is in the other partition, the record is part of a transaction.
            let unused = format!("unused-{}", worker.rng.u8(..));
            let append =
                AtomicAppend::new().record(record).expect(COMPACTED, key.to_string(), version);
            match client.append_atomic(append.expect(COMPACTED, unused, is_void.into())).await {
                Ok(_) => self.observed.borrow_mut().writes[number].acknowledged = Some(self.tick()),
                Err(AppendError::VersionConflict { .. }) => {
                    self.observed.borrow_mut().writes[number].is_void = true
                }
                Err(_) => {}
            }
        }
    }

    async fn read(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        let mut positions = [(0, 0), (1, 0)];
        while worker.is_working() {
            worker.pause(100).await;
            let (partition, offset) = &mut positions[worker.rng.usize(..2)];
            let level =
                if worker.rng.bool() { ReadLevel::Committed } else { ReadLevel::Linearizable };
            let node = Some(worker.rng.u64(..=3)).filter(|node| *node > 0);
            let options = FetchOptions {
                level,
                node,
                max_bytes: worker.rng.u32(1..20_000),
                ..FetchOptions::default()
            };
            if let Ok(next) = self.fetch(&client, *partition, *offset, options).await {
                *offset = next.unwrap_or(worker.rng.u64(..=*offset) * worker.rng.u64(..2));
            }
        }
    }

    /// Turns proofs on at some time, and checks each head against a random earlier one.
    async fn audit(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = self.client(&mut worker).await else { return };
        while worker.is_working() {
            worker.pause(1_500).await;
            if self.heads.borrow().is_empty() && worker.rng.u8(..8) == 0 {
                drop(client.admin().alter_topic(COMPACTED, [owned(("proofs", "on"))]).await);
            }
            let place = worker.rng.choice(&self.observed.borrow().writes).and_then(|it| it.place);
            let partition = place.map_or(worker.rng.u32(..PARTITIONS), |(partition, _)| partition);
            let offset = place.map(|(_, offset)| offset).filter(|_| worker.rng.bool());
            let heads = Vec::from_iter(
                self.heads.borrow().iter().filter(|it| it.partition == partition).cloned(),
            );
            let earlier = worker.rng.choice(&heads);
            let since_size = earlier.map(|head| head.size);
            let request =
                ProveRequest { topic: COMPACTED.to_owned(), partition, offset, since_size };
            let failure = match client.admin().prove(&request).await {
                Ok(json) => {
                    let proof: Proof = serde_json::from_str(&json).expect("a node has written it");
                    self.heads.borrow_mut().push(proof.head.clone());
                    proof.check(earlier).err().map(|error| error.to_string())
                }
                Err(error) => {
                    let is_refused = error.code() == Code::Server(ErrorCode::InvalidArgument)
                        && !error.to_string().contains("has no proofs");
                    (is_refused && offset.is_none()).then(|| error.to_string())
                }
            };
            failure
                .into_iter()
                .for_each(|it| self.report("survivor-changed", format!("{request:?}: {it}")));
        }
    }

    /// Returns the next offset, unless that is the end.
    async fn fetch(
        &self,
        client: &Client,
        partition: u32,
        offset: u64,
        options: FetchOptions,
    ) -> Result<Option<u64>, ReadError> {
        let (began, is_linearizable) = (self.tick(), options.level == ReadLevel::Linearizable);
        let fetched =
            client.fetch(COMPACTED, partition, offset, options).await.inspect_err(|error| {
                if matches!(error, ReadError::Gap { .. } | ReadError::Corrupt { .. }) {
                    self.report("removed-wrongly", format!("partition {partition}: {error}"));
                }
            })?;
        let writes = fetched.records.iter().map(|record| self.identify(record, None)).collect();
        let (times, offsets) = (began..self.tick(), offset..fetched.next_offset);
        self.observed.borrow_mut().reads.push(Read {
            times,
            is_linearizable,
            partition,
            offsets,
            writes,
        });
        Ok(Some(fetched.next_offset).filter(|next| *next < fetched.high_watermark))
    }

    /// Reads what is left of a key, and returns its version.
    async fn read_key(&self, client: &Client, key: u32) -> Option<u64> {
        let (began, mut after_version) = (self.tick(), 0);
        let page = loop {
            let options = ReadKeyOptions { after_version, ..ReadKeyOptions::default() };
            match client.read_key(COMPACTED, key.to_string(), options).await {
                Err(ReadError::KeyGone { version }) if version > after_version => {
                    after_version = version
                }
                read => break read.ok()?,
            }
        };
        let writes =
            page.records.iter().map(|it| self.identify(&it.record, Some(it.version))).collect();
        let (times, partition) = (began..self.tick(), page.partition);
        let mut observed = self.observed.borrow_mut();
        observed.reads.push(Read {
            times,
            is_linearizable: true,
            partition,
            offsets: 0..0,
            writes,
        });
        let mut earlier =
            observed.writes.iter().filter(|it| it.acknowledged.is_some_and(|at| at < began));
        if let Some(write) = earlier.find(|it| it.key == key && it.version > page.version) {
            self.report("survivor-changed", format!("version {} after {write:?}", page.version));
        }
        Some(page.version)
    }

    /// Compares a record with its write, and returns the number of that.
    fn identify(&self, record: &ConsumedRecord, version: Option<u64>) -> usize {
        let number =
            record.headers.iter().find(|it| it.name == "write").and_then(|it| it.value.as_ref());
        let number = number.and_then(|it| str::from_utf8(it).ok()?.parse().ok()).unwrap_or(0);
        let write: &mut Write = &mut self.observed.borrow_mut().writes[number];
        let place = (record.partition, record.offset);
        let is_same = *write.place.get_or_insert(place) == place
            && version.is_none_or(|version| version == write.version)
            && record.key == Some(write.key.to_string().into())
            && record.value == (!write.is_tombstone).then(|| value(number));
        if !is_same {
            self.report(
                "survivor-changed",
                format!("{write:?} is {record:?}, version {version:?}"),
            );
        }
        number
    }

    async fn client(&self, worker: &mut Worker) -> Option<Client> {
        let client = worker.client().await?;
        while !self.has_topic.get() && worker.is_working() {
            worker.pause(100).await;
        }
        Some(client)
    }

    fn tick(&self) -> u64 {
        self.clock.replace(self.clock.get() + 1)
    }

    fn report(&self, kind: &'static str, what: String) {
        self.violations.borrow_mut().push(Violation::Other { kind, what });
    }
}

fn owned((name, value): (&str, &str)) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

/// Its first 16 bytes are unique.
fn value(number: usize) -> Bytes {
    format!("secret-{number:09}{}", ".".repeat(number * 97 % 700)).into()
}
