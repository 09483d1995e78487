//! Clients that turn the backup and the tier on, and delete, erase and restore topics, while the
//! object store fails, is swapped, and loses objects. The plan says which of that a run has.
//!
//! - `store`: turns the backup on, injects the store's faults, and begins a new one after a loss.
//! - `vault`: one topic with transactions and versions, whose restores must match its history.
//! - `family`: a few topics that are deleted, created again and restored from each other.
//! - `restores`: sends the requests of restores, and notes what explains a refusal.
//!
//! The other workloads' checkers must find their topics unchanged in the tier. The demands at the
//! end of a run are in `operator::backup`.

mod family;
mod restores;
mod store;
mod vault;

use std::cell::Cell;
use std::rc::Rc;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use quipu_client::{Client, ConsumedRecord, FetchOptions};

pub use self::family::Family;
use self::restores::Restores;
pub(super) use self::restores::{Ending, ask};
pub use self::store::StoreOperator;
pub(super) use self::store::back_up;
pub use self::vault::Vault;
use super::Worker;
use crate::nemesis::{Fault, FaultCounts};
use crate::plan::{BackupPlan, Plan};
use crate::violation::Violation;
use crate::world::{SimulatedStore, World};

/// How long a node may still act on a disk that is no longer full.
const FULL_DISK_LINGERS_MS: u64 = 2_000;

pub struct BackupWorkload {
    pub store: Rc<StoreOperator>,
    pub vault: Rc<Vault>,
    /// One that is never tiered and one that may be, or none.
    pub families: Vec<Rc<Family>>,
    restores: Rc<Restores>,
    /// Those that the nodes have installed so far.
    snapshot_count: Cell<u64>,
}

impl BackupWorkload {
    pub fn new(plan: &Plan, backup: &BackupPlan) -> Self {
        let store = Rc::new(StoreOperator::new(backup.clone()));
        let restores = Rc::new(Restores::new(store.clone(), plan.skew_ms()));
        let families = backup.command_pause_ms.into_iter().flat_map(|pause_ms| {
            [false, true].map(|tiered| Rc::new(Family::new(restores.clone(), tiered, pause_ms)))
        });
        Self {
            store,
            vault: Rc::new(Vault::new(restores.clone())),
            families: families.collect(),
            restores,
            snapshot_count: Cell::default(),
        }
    }

    pub fn tasks(
        &self,
        mut new_worker: impl FnMut(&str) -> Worker,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        let (store, vault, worker) =
            (self.store.clone(), self.vault.clone(), new_worker("backup-operator"));
        let operate = async move {
            let mut worker = worker;
            let Some(client) = worker.client().await else { return };
            // BEFORE the backup is on, so that every moment has the vault.
            if worker.create_topic(&client, Vault::topic()).await {
                futures::join!(
                    store.run(&client, worker.incarnation(1)),
                    vault.erase(&client, worker)
                );
            }
        };
        let mut tasks = vec![
            operate.boxed_local(),
            self.vault.clone().write(new_worker("vault-1"), true).boxed_local(),
            self.vault.clone().write(new_worker("vault-2"), false).boxed_local(),
            self.vault.clone().restore_often(new_worker("restorer")).boxed_local(),
        ];
        let families = self.families.iter().cloned();
        tasks.extend(families.map(|it| it.clone().run(new_worker(it.prefix())).boxed_local()));
        tasks
    }

    /// Notes when disks will be full, which may explain a gap. Call it when the faults begin.
    pub fn note_full_disks(&self, plan: &Plan, world: &World) {
        for planned in &plan.faults {
            if let Fault::FullDisk(full) = &planned.fault {
                let start_ms = world.now_ms() + planned.at_ms;
                self.restores
                    .note_purge(start_ms..=start_ms + full.lasts_ms + FULL_DISK_LINGERS_MS);
            }
        }
    }

    /// Notes when a replica installs a snapshot, which may explain a gap. Call it after each step.
    pub fn note_snapshots(&self, world: &World) {
        let nodes = world.nodes().iter();
        let count = nodes.map(|it| it.counted(|it| it.raft.snapshots_installed.get())).sum();
        if self.snapshot_count.replace(count) < count {
            self.restores.note_purge(world.now_ms()..=world.now_ms());
        }
    }

    pub fn check(&self, world: &World, faults: &mut FaultCounts) -> Vec<Violation> {
        SimulatedStore::counts().into_iter().for_each(|(it, count)| faults.count(it, count));
        let uploaded =
            world.nodes().iter().map(|it| it.counted(|it| it.object_store.segment_bytes.get()));
        faults.count("bytes of remote segments", uploaded.sum());
        let mut violations = self.store.check(faults);
        violations.extend(self.restores.check(faults));
        violations.extend(self.vault.check(faults));
        violations.extend(self.families.iter().flat_map(|family| family.check(faults)));
        violations
    }
}

/// All records of a partition, and its end. Without a `node`, the client chooses one.
pub(super) async fn read_partition(
    client: &Client,
    (topic, partition): (&str, u32),
    node: Option<u64>,
) -> anyhow::Result<(Vec<ConsumedRecord>, u64)> {
    let (mut records, mut offset) = (Vec::new(), 0);
    loop {
        let options = FetchOptions { node, ..FetchOptions::default() };
        let fetched = client.fetch(topic, partition, offset, options).await?;
        records.extend(fetched.records);
        if fetched.next_offset >= fetched.high_watermark {
            return Ok((records, fetched.next_offset));
        }
        anyhow::ensure!(fetched.next_offset > offset, "partition {partition} stops at {offset}");
        offset = fetched.next_offset;
    }
}

/// Runs `work` until it ends or the faults do. The rest of it is dropped.
pub(super) async fn while_working(worker: &Worker, work: impl Future<Output = ()>) {
    let mut phase = worker.phase.clone();
    tokio::select! {
        biased;
        _ = phase.wait_for(|phase| *phase > super::Phase::Working) => {}
        () = work => {}
    }
}

/// By the true clock.
pub(super) fn now_ms() -> u64 {
    u64::try_from(turmoil::since_epoch().unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

pub(super) fn owned((name, value): (&str, &str)) -> (String, String) {
    (name.to_owned(), value.to_owned())
}
