//! Clients that write transactions with expected versions to one topic, erase keys in it, and
//! restore it under new names as of random moments. `restores_match_history` compares the copies.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use anyhow::ensure;
use quipu_client::{
    AppendError, AtomicAppend, BackupStatus, Client, GroupOffset, NewTopic, ProduceRecord,
    ReadError, ReadKeyOptions, RestoreRequest,
};

use super::restores::{Begun, Ending, Restores};
use super::store::{BackedUp, back_up};
use super::{now_ms, owned, read_partition};
use crate::checkers::restores_match_history::{self, Erasure, Observed, Restore, Write};
use crate::nemesis::FaultCounts;
use crate::violation::Violation;
use crate::workload::{Worker, value_of};

pub(super) const VAULT: &str = "vault";
const GROUP: &str = "keepers";
const PARTITIONS: u32 = 2;
const KEYS: u32 = 12;
/// The keys below this one get erased.
const ERASED_KEYS: u32 = 4;

pub struct Vault {
    restores: Rc<Restores>,
    observed: RefCell<Observed>,
    /// The restore that has not been read yet.
    pending: RefCell<Option<Pending>>,
    restore_count: Cell<u32>,
}

#[derive(Clone)]
struct Pending {
    begun: Begun,
    is_done: bool,
    restore: Restore,
}

impl Vault {
    pub(super) fn new(restores: Rc<Restores>) -> Self {
        let (observed, pending, restore_count) = Default::default();
        Self { restores, observed, pending, restore_count }
    }

    pub(super) fn topic() -> NewTopic {
        let mut topic = NewTopic::new(VAULT, PARTITIONS);
        topic.configs.extend([("keys", "indexed"), ("checkpoint.bytes", "4096")].map(owned));
        topic
    }

    pub(super) async fn erase(&self, client: &Client, mut worker: Worker) {
        // Each erasure starts a round, and the plan may want few of those.
        let pause_ms = self.restores.store.plan.interval_ms.max(4_500);
        while worker.is_working() {
            super::while_working(&worker.clone(), worker.pause(pause_ms)).await;
            if worker.is_working() && self.restores.store.is_on() {
                let (key, began_ms) = (worker.rng.u32(..ERASED_KEYS), now_ms());
                let erased = client.admin().erase(VAULT, key.to_string(), worker.rng.bool()).await;
                let erasure =
                    Erasure { key, began_ms, acknowledged_ms: erased.ok().map(|_| now_ms()) };
                self.observed.borrow_mut().erasures.push(erasure);
            }
        }
    }

    pub(super) async fn write(self: Rc<Self>, mut worker: Worker, commits: bool) {
        let Some(client) = worker.client().await else { return };
        for attempt in 1.. {
            worker.pause(150).await;
            if !worker.is_working() {
                return;
            }
            let commit = (commits && worker.rng.bool()).then_some(attempt);
            let (first, count) = (commit.map_or(0, |_| ERASED_KEYS), worker.rng.usize(1..=3));
            let mut records = Vec::new();
            for key in worker.rng.choose_multiple(first..KEYS, count) {
                records.extend(version_of(&client, VAULT, key).await.ok().map(|it| (key, it + 1)));
            }
            if records.is_empty() {
                continue;
            }
            let (number, mut append) = (self.observed.borrow().writes.len(), AtomicAppend::new());
            for (key, version) in &records {
                let record =
                    ProduceRecord::keyed(VAULT, key.to_string(), worker.payload(number as u64));
                append = append.record(record).expect(VAULT, key.to_string(), version - 1);
            }
            if let Some(offset) = commit {
                append = append.commit(GROUP, None, vec![GroupOffset::new(VAULT, 0, offset)]);
            }
            let write = Write { records, commit, began_ms: now_ms(), ..Write::default() };
            self.observed.borrow_mut().writes.push(write);
            let answer = client.append_atomic(append).await;
            let write = &mut self.observed.borrow_mut().writes[number];
            write.is_refused = matches!(answer, Err(AppendError::VersionConflict { .. }));
            if let Ok(appended) = answer {
                write.acknowledged_ms = Some(now_ms());
                write.places.extend(appended.records.iter().map_while(|it| Some((it.0, it.1?))));
            }
        }
    }

    pub(super) async fn restore_often(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = worker.client().await else { return };
        let pause_ms = self.restores.store.plan.interval_ms.max(3_000);
        while worker.is_working() {
            super::while_working(&worker.clone(), worker.pause(pause_ms)).await;
            let status = client.admin().backup_status().await.unwrap_or_default();
            let Some((since_ms, through_ms)) = status.since_ms.zip(status.through_ms) else {
                continue;
            };
            if worker.rng.u8(..4) == 0 {
                drop(self.begin_present(&client).await);
            } else {
                let at_ms = worker.rng.u64(since_ms..=through_ms.max(since_ms));
                let (complete_ms, excluded_ms) =
                    self.restores.skew_ms.map_or((0, u64::MAX), |ms| (at_ms - ms, at_ms + ms));
                // The moment of a round has all that the round has marked.
                let excluded_ms = if at_ms == through_ms { u64::MAX } else { excluded_ms };
                let bounds = Restore { complete_ms, excluded_ms, ..Restore::default() };
                self.begin(at_ms, bounds, &status);
            }
            while worker.is_working() && self.finish(&client).await.is_err() {
                worker.pause(300).await;
            }
        }
    }

    /// Asks for the pending restore once, if there is one. Fails unless it has ended.
    pub async fn drive(&self, client: &Client) -> anyhow::Result<()> {
        self.drive_pending(client).await.map(drop)
    }

    /// Reads the pending restore, or else one of the present. Fails if that is refused.
    pub async fn restore_present(&self, client: &Client) -> anyhow::Result<()> {
        if self.pending.borrow().is_none() {
            self.begin_present(client).await?;
        }
        let ending = self.finish(client).await?;
        ensure!(ending == Ending::Done, "{ending:?}");
        Ok(())
    }

    /// Drives the pending restore, and reads its topic. Keeps it for another attempt if that fails.
    pub async fn finish_pending(&self, client: &Client) -> anyhow::Result<()> {
        self.finish(client).await.map(drop)
    }

    pub(super) fn check(&self, faults: &mut FaultCounts) -> Option<Violation> {
        let observed = self.observed.borrow();
        faults.count("restores compared", observed.restores.len() as u64);
        restores_match_history::check(&observed).err()
    }

    /// Begins a restore that must have all that is acknowledged, whatever the clocks say.
    async fn begin_present(&self, client: &Client) -> anyhow::Result<()> {
        let BackedUp { at_ms, complete_ms } = back_up(client).await?;
        let bounds = Restore { complete_ms, excluded_ms: u64::MAX, ..Restore::default() };
        self.begin(at_ms, bounds, &BackupStatus::default());
        Ok(())
    }

    fn begin(&self, at_ms: u64, bounds: Restore, status: &BackupStatus) {
        let topic =
            format!("restored-{}", self.restore_count.replace(self.restore_count.get() + 1));
        let request = RestoreRequest {
            at_ms: Some(at_ms),
            topic: VAULT.into(),
            new_name: topic.clone(),
            ..RestoreRequest::default()
        };
        let begun = self.restores.begin(request, at_ms, status);
        let restore = Restore { topic, began_ms: begun.began_ms, ..bounds };
        self.pending.replace(Some(Pending { begun, is_done: false, restore }));
    }

    async fn drive_pending(&self, client: &Client) -> anyhow::Result<Ending> {
        let pending = self.pending.borrow().clone().filter(|it| !it.is_done);
        let Some(pending) = pending else { return Ok(Ending::Done) };
        let ending = self.restores.drive(client, &pending.begun).await?;
        self.pending
            .replace((ending == Ending::Done).then_some(Pending { is_done: true, ..pending }));
        Ok(ending)
    }

    async fn finish(&self, client: &Client) -> anyhow::Result<Ending> {
        let ending = self.drive_pending(client).await?;
        let Some(Pending { mut restore, .. }) = self.pending.borrow().clone() else {
            return Ok(ending);
        };
        let topic = &restore.topic.clone();
        for partition in (0..PARTITIONS).rev() {
            let (records, end) = read_partition(client, (topic, partition), None).await?;
            for record in records {
                let key = str::from_utf8(record.key.as_deref().unwrap_or_default())?.parse()?;
                let number = usize::try_from(value_of(record.value.as_ref()))?;
                restore.records.insert((number, key), (partition, record.offset));
            }
            restore.end = end;
        }
        for key in 0..KEYS {
            restore.versions.insert(key, version_of(client, topic, key).await?);
        }
        let offsets = client.groups().fetch(GROUP, &[]).await?;
        restore.group_offset = offsets.iter().find(|it| it.topic == *topic).map(|it| it.offset);
        self.pending.take();
        self.observed.borrow_mut().restores.push(restore);
        // Every other one stays, so that its partitions share segments with their source.
        if self.restore_count.get().is_multiple_of(2) {
            drop(self.restores.delete(client, topic).await);
        }
        Ok(ending)
    }
}

async fn version_of(client: &Client, topic: &str, key: u32) -> Result<u64, ReadError> {
    let options =
        ReadKeyOptions { after_version: u64::from(u32::MAX), ..ReadKeyOptions::default() };
    Ok(client.read_key(topic, key.to_string(), options).await?.version)
}
