//! Clients that turn the backup and the tier on for all topics, write and erase in one of them, and
//! restore it as of random moments. The object store has faults of its own meanwhile.
//!
//! The other workloads' checkers must find their topics unchanged in the tier.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use node_backup::Backup;
use node_objects::Store;
use quipu_client::{
    AdminError, AppendError, AtomicAppend, Client, Code, ErrorCode, FetchOptions, GroupOffset,
    NewTopic, ProduceRecord, ReadError, ReadKeyOptions, RestoreRequest,
};

use super::{TOPIC, Worker, value_of};
use crate::checkers::restores_match_history::{self, Erasure, Observed, Restore, Write};
use crate::nemesis::{Fault, FaultCounts};
use crate::plan::Plan;
use crate::violation::Violation;
use crate::world::{SimulatedStore, World};

const VAULT: &str = "vault";
const GROUP: &str = "keepers";
const PARTITIONS: u32 = 2;
const KEYS: u32 = 12;
/// The keys below this one get erased.
const ERASED_KEYS: u32 = 4;
/// More than any clock drifts in a run, and than a tick.
const DRIFT_MS: u64 = 30;

#[derive(Default)]
pub struct BackupWorkload {
    observed: RefCell<Observed>,
    violations: RefCell<Vec<Violation>>,
    /// How far any clock is from the truth; `None` if clocks jump.
    skew_ms: Option<u64>,
    is_on: Cell<bool>,
    /// Those that are not read yet.
    begun: RefCell<Vec<(RestoreRequest, Restore)>>,
    restore_count: Cell<u32>,
    is_finishing: Cell<bool>,
    verifications: Cell<u64>,
}

impl BackupWorkload {
    pub fn new(plan: &Plan) -> Self {
        let jumps = plan
            .faults
            .iter()
            .any(|it| matches!(it.fault, Fault::ClockStep(_) | Fault::ClockDrift(_)));
        let offsets =
            plan.nodes.iter().chain(&plan.spares).map(|it| it.clock_offset_ms.unsigned_abs());
        Self {
            skew_ms: offsets.max().filter(|_| !jumps).map(|ms| ms + DRIFT_MS),
            ..Self::default()
        }
    }

    pub fn tasks(
        self: &Rc<Self>,
        mut new_worker: impl FnMut(&str) -> Worker,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        vec![
            self.clone().operate(new_worker("backup-operator")).boxed_local(),
            self.clone().write(new_worker("vault-1"), true).boxed_local(),
            self.clone().write(new_worker("vault-2"), false).boxed_local(),
            self.clone().restore_often(new_worker("restorer")).boxed_local(),
        ]
    }

    /// Restores the present, completes all restores, and verifies the backup.
    pub async fn read_final_state(&self, client: &Client) -> anyhow::Result<()> {
        if !self.is_on.get() {
            return Ok(());
        }
        if !self.is_finishing.get() {
            self.begin_present(client).await?;
            self.is_finishing.set(true);
        }
        while !self.begun.borrow().is_empty() {
            self.finish_restore(client).await?;
        }
        ensure!(self.verify().await, "there is no backup");
        Ok(())
    }

    pub fn check(&self, world: &World, faults: &mut FaultCounts) -> Vec<Violation> {
        let observed = self.observed.borrow();
        SimulatedStore::of_this_world()
            .counts()
            .into_iter()
            .for_each(|(it, count)| faults.count(it, count));
        let uploaded =
            world.nodes().iter().map(|it| it.counted(|it| it.object_store.segment_bytes.get()));
        faults.count("bytes of remote segments", uploaded.sum());
        faults.count("restores compared", observed.restores.len() as u64);
        faults.count("backups verified", self.verifications.get());
        let checked = restores_match_history::check(&observed);
        self.violations.take().into_iter().chain(checked.err()).collect()
    }

    /// Turns the backup on after some records, and then erases keys and verifies.
    async fn operate(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = worker.client().await else { return };
        let mut topic = NewTopic::new(VAULT, PARTITIONS);
        topic.configs.extend([("keys", "indexed"), ("checkpoint.bytes", "4096")].map(owned));
        if !worker.create_topic(&client, topic).await {
            return;
        }
        let (store, admin) = (SimulatedStore::of_this_world(), client.admin());
        store.set_faults(worker.rng.u64(..), [0, 2, 5, 15][worker.rng.usize(..4)]);
        let [interval, window] =
            [worker.rng.u32(300..1_500), worker.rng.u32(4_000..12_000)].map(|it| it.to_string());
        let settings = [
            ("object.store.url", "s3://simulated"),
            ("backup.interval.ms", &interval),
            ("backup.window.ms", &window),
            ("erase.within.ms", "12000"),
        ];
        worker.pause(4_000).await;
        while worker.is_working() && !self.is_on.get() {
            self.is_on.set(admin.alter_cluster_settings(settings.map(owned)).await.is_ok());
            worker.pause(300).await;
        }
        while worker.is_working() {
            let name =
                [TOPIC, VAULT, "compacted", "ledger", "journal", "copies"][worker.rng.usize(..6)];
            let local = [("local.retention.bytes", "3000"), ("local.retention.ms", "0")]
                [worker.rng.usize(..2)];
            drop(
                admin
                    .alter_topic(name, [("remote.storage.enable", "true"), local].map(owned))
                    .await,
            );
            worker.pause(1_500).await;
            if worker.rng.u8(..3) == 0 {
                let (key, began_ms) = (worker.rng.u32(..ERASED_KEYS), now_ms());
                let erased = admin.erase(VAULT, key.to_string(), worker.rng.bool()).await;
                let erasure =
                    Erasure { key, began_ms, acknowledged_ms: erased.ok().map(|_| now_ms()) };
                self.observed.borrow_mut().erasures.push(erasure);
            }
            if worker.rng.u8(..3) == 0 {
                self.verify().await;
            }
        }
        store.set_faults(worker.rng.u64(..), 0);
    }

    async fn write(self: Rc<Self>, mut worker: Worker, commits: bool) {
        let Some(client) = worker.client().await else { return };
        for attempt in 1.. {
            worker.pause(150).await;
            if !worker.is_working() {
                return;
            }
            let commit = Some(attempt).filter(|_| commits && worker.rng.bool());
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

    async fn restore_often(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = worker.client().await else { return };
        while worker.is_working() {
            worker.pause(3_000).await;
            let status = client.admin().backup_status().await.unwrap_or_default();
            let Some((since_ms, through_ms)) = status.since_ms.zip(status.through_ms) else {
                continue;
            };
            if self.begun.borrow().is_empty() && worker.rng.u8(..4) == 0 {
                drop(self.begin_present(&client).await);
            } else if self.begun.borrow().is_empty() {
                let at_ms = worker.rng.u64(since_ms..=through_ms.max(since_ms));
                let (complete_ms, excluded_ms) =
                    self.skew_ms.map_or((0, u64::MAX), |ms| (at_ms - ms, at_ms + ms));
                // The moment of a round has all that the round has marked.
                let excluded_ms = if at_ms == through_ms { u64::MAX } else { excluded_ms };
                self.begin_restore(at_ms, complete_ms, excluded_ms);
            }
            while worker.is_working() && self.finish_restore(&client).await.is_err() {
                worker.pause(300).await;
            }
        }
    }

    /// Begins a restore that must have all that is acknowledged, whatever the clocks say.
    async fn begin_present(&self, client: &Client) -> anyhow::Result<()> {
        let complete_ms = now_ms();
        let status = client.admin().back_up().await?;
        let is_reached = |ms: &u64| *ms >= status.now_ms && status.problems.is_empty();
        let through_ms = status.through_ms.filter(is_reached);
        self.begin_restore(
            through_ms.with_context(|| format!("{status:?}"))?,
            complete_ms,
            u64::MAX,
        );
        Ok(())
    }

    fn begin_restore(&self, at_ms: u64, complete_ms: u64, excluded_ms: u64) {
        let topic =
            format!("restored-{}", self.restore_count.replace(self.restore_count.get() + 1));
        let request = RestoreRequest {
            at_ms: Some(at_ms),
            topic: VAULT.into(),
            new_name: topic.clone(),
            ..RestoreRequest::default()
        };
        let restore =
            Restore { topic, began_ms: now_ms(), complete_ms, excluded_ms, ..Restore::default() };
        self.begun.borrow_mut().push((request, restore));
    }

    /// Drives the oldest restore, and reads its topic. Keeps it for another attempt if that fails.
    async fn finish_restore(&self, client: &Client) -> anyhow::Result<()> {
        let Some((request, mut restore)) = self.begun.borrow().first().cloned() else {
            return Ok(());
        };
        match client.admin().restore(&request).await {
            Ok(progress) => ensure!(progress.done, "{progress:?}"),
            Err(error) if is_out_of_reach(&error) => {
                self.begun.borrow_mut().remove(0);
                return Ok(());
            }
            Err(error) => return Err(error.into()),
        }
        let topic = &request.new_name;
        for partition in (0..PARTITIONS).rev() {
            restore.end = 0;
            loop {
                let fetched =
                    client.fetch(topic, partition, restore.end, FetchOptions::default()).await?;
                for record in &fetched.records {
                    let key = str::from_utf8(record.key.as_deref().unwrap_or_default())?.parse()?;
                    let number = usize::try_from(value_of(record.value.as_ref()))?;
                    restore.records.insert((number, key), (partition, record.offset));
                }
                restore.end = fetched.next_offset;
                if restore.end >= fetched.high_watermark {
                    break;
                }
            }
        }
        for key in 0..KEYS {
            restore.versions.insert(key, version_of(client, topic, key).await?);
        }
        let offsets = client.groups().fetch(GROUP, &[]).await?;
        restore.group_offset = offsets.iter().find(|it| it.topic == *topic).map(|it| it.offset);
        self.begun.borrow_mut().remove(0);
        self.observed.borrow_mut().restores.push(restore);
        // Every other one stays, so that its partitions share segments with their source.
        if self.restore_count.get().is_multiple_of(2) {
            drop(client.admin().delete_topic(topic).await);
        }
        Ok(())
    }

    /// The backup must be whole at every instant. Returns whether there is one.
    async fn verify(&self) -> bool {
        let store = Store::new(Arc::new(SimulatedStore::of_this_world().frozen()));
        let Some(backup) = Backup::find(&store, "").await.unwrap_or_default().pop() else {
            return false;
        };
        let Ok(verified) = backup.verify(false, |_| {}).await else { return false };
        self.verifications.update(|count| count + 1);
        let faults = verified.faults.into_iter().take(1);
        self.violations
            .borrow_mut()
            .extend(faults.map(|what| Violation::Other { kind: "backup-damaged", what }));
        true
    }
}

/// Whether the moment has left the window, or is in a gap: a full disk, or a snapshot that has
/// overtaken a table's new leader, leaves one.
fn is_out_of_reach(error: &AdminError) -> bool {
    error.code() == Code::Server(ErrorCode::InvalidArgument)
        && ["the backup begins at", "has a gap"].iter().any(|it| error.to_string().contains(it))
}

async fn version_of(client: &Client, topic: &str, key: u32) -> Result<u64, ReadError> {
    let options =
        ReadKeyOptions { after_version: u64::from(u32::MAX), ..ReadKeyOptions::default() };
    Ok(client.read_key(topic, key.to_string(), options).await?.version)
}

fn now_ms() -> u64 {
    u64::try_from(turmoil::since_epoch().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

fn owned((name, value): (&str, &str)) -> (String, String) {
    (name.to_owned(), value.to_owned())
}
