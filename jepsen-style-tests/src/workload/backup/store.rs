//! Turns the backup and the tier on, injects the plan's faults into the store, and reacts to them
//! as an operator would. It also compares what the cluster says of its backup with the store's
//! objects.

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use node_backup::{Backup, Verified};
use node_objects::Store;
use quipu_client::{AdminError, Client, RestoreOptions, RestoreRequest};
use tokio::time::{sleep, timeout};

use super::vault::VAULT;
use super::{now_ms, owned, while_working};
use crate::checkers::offered_moments_are_restored::Span;
use crate::history::FaultResult;
use crate::nemesis::FaultCounts;
use crate::plan::{BackupPlan, StoreFault, StoreFaultKind};
use crate::violation::Violation;
use crate::workload::{TOPIC, Worker};
use crate::world::SimulatedStore;

const FIRST_URL: &str = "s3://first";
const SECOND_URL: &str = "s3://second";

pub struct StoreOperator {
    pub plan: BackupPlan,
    is_on: Cell<bool>,
    /// Of the store that the cluster has, or that a new backup will go to.
    url: Cell<&'static str>,
    /// Whether the store has lost an object without which the rounds may stop.
    may_need_new_backup: Cell<bool>,
    /// Whether the cluster's store will never answer again.
    is_gone: Cell<bool>,
    /// When the store lacked objects that it had been given.
    losses: RefCell<Vec<Span>>,
    findings: RefCell<Vec<(&'static str, String)>>,
    verifications: Cell<u64>,
    new_backups: Cell<u64>,
}

/// What a successful `back_up` has reached.
#[derive(Debug, Clone, Copy)]
pub(in crate::workload) struct BackedUp {
    /// The moment, by the cluster's clocks.
    pub at_ms: u64,
    /// It has all that was acknowledged before this time, by the true clock.
    pub complete_ms: u64,
}

impl StoreOperator {
    pub(super) fn new(plan: BackupPlan) -> Self {
        Self {
            plan,
            is_on: Cell::default(),
            url: Cell::new(FIRST_URL),
            may_need_new_backup: Cell::default(),
            is_gone: Cell::default(),
            losses: RefCell::default(),
            findings: RefCell::default(),
            verifications: Cell::default(),
            new_backups: Cell::default(),
        }
    }

    pub fn is_on(&self) -> bool {
        self.is_on.get()
    }

    pub fn is_gone(&self) -> bool {
        self.is_gone.get()
    }

    /// When the faults end, the store is as healthy as it will get.
    pub(super) async fn run(&self, client: &Client, worker: Worker) {
        let work = async {
            self.turn_on(client, worker.incarnation(1)).await;
            futures::join!(
                self.inject_all(client, worker.incarnation(2)),
                self.tier_and_verify(client, worker.incarnation(3))
            );
        };
        Box::pin(while_working(&worker, work)).await;
        self.bring_back();
        [FIRST_URL, SECOND_URL].map(SimulatedStore::at).iter().for_each(|it| it.set_faults(0, 0));
    }

    /// Begins a new backup if a loss has stopped the rounds. From any other loss, the cluster must
    /// recover by itself.
    pub async fn repair(&self, client: &Client) -> anyhow::Result<()> {
        if self.may_need_new_backup.get() && back_up(client).await.is_err() {
            let begun = client.admin().begin_backup(self.url.get()).await;
            // Only the operator knows that a restore waits for a store that will not return.
            let is_in_the_way = |error: &AdminError| error.to_string().contains("restore --cancel");
            if self.is_gone.get() && begun.as_ref().is_err_and(is_in_the_way) {
                let cancel = RestoreOptions { cancel: true, ..RestoreOptions::default() };
                client.admin().restore_with(&RestoreRequest::default(), &cancel).await?;
            }
            begun?;
            self.is_gone.set(false);
            self.may_need_new_backup.set(false);
            self.new_backups.update(|count| count + 1);
        }
        Ok(())
    }

    /// Runs `work` while the store refuses all requests.
    pub async fn without_store<T>(&self, work: impl Future<Output = T>) -> T {
        self.store().set_reachable(false);
        let result = work.await;
        self.store().set_reachable(true);
        result
    }

    /// The backup must be whole at every instant at which the store lacks nothing. Fails if there
    /// is no backup.
    pub async fn verify(&self) -> anyhow::Result<()> {
        let has_loss = self.losses.borrow().iter().any(|loss| loss.contains(&now_ms()));
        let verified = verify_all(self.url.get()).await.pop().context("there is no backup")?;
        self.verifications.update(|count| count + 1);
        let fault = verified.faults.into_iter().next().filter(|_| !has_loss);
        self.findings.borrow_mut().extend(fault.map(|what| ("backup-damaged", what)));
        Ok(())
    }

    pub(super) fn losses(&self) -> Vec<Span> {
        self.losses.borrow().clone()
    }

    pub(super) fn check(&self, faults: &mut FaultCounts) -> Vec<Violation> {
        faults.count("backups verified", self.verifications.get());
        faults.count("backups begun anew", self.new_backups.get());
        Violation::first_of_each_kind(self.findings.take())
    }

    /// Waits for some records first.
    async fn turn_on(&self, client: &Client, mut worker: Worker) {
        for url in [FIRST_URL, SECOND_URL] {
            SimulatedStore::at(url).set_faults(worker.rng.u64(..), self.plan.request_fault_percent);
        }
        let settings = [
            ("object.store.url", FIRST_URL),
            ("backup.interval.ms", &self.plan.interval_ms.to_string()),
            ("backup.window.ms", &self.plan.window_ms.to_string()),
            ("scrub.interval.ms", &self.plan.scrub_interval_ms.to_string()),
            ("erase.within.ms", "12000"),
        ]
        .map(owned);
        worker.pause(4_000).await;
        while client.admin().alter_cluster_settings(settings.clone()).await.is_err() {
            worker.pause(300).await;
        }
        self.is_on.set(true);
    }

    async fn tier_and_verify(&self, client: &Client, mut worker: Worker) {
        loop {
            if self.plan.tiers_all {
                let names = [TOPIC, VAULT, "compacted", "ledger", "journal", "copies"];
                let name = names[worker.rng.usize(..names.len())];
                drop(client.admin().alter_topic(name, tier_on(&mut worker.rng)).await);
            }
            worker.pause(1_500).await;
            if worker.rng.u8(..3) == 0 {
                drop(self.verify().await);
            }
        }
    }

    async fn inject_all(&self, client: &Client, mut worker: Worker) {
        while !client.admin().backup_status().await.is_ok_and(|it| it.through_ms.is_some()) {
            worker.pause(500).await;
        }
        for fault in &self.plan.store_faults {
            sleep(Duration::from_millis(fault.after_ms)).await;
            let detail = self.inject(fault.kind, &mut worker.rng);
            worker.recorder.fault("store", FaultResult::Installed, detail);
            self.wait_out(client, fault, &mut worker).await;
            self.bring_back();
            while self.repair(client).await.is_err() {
                worker.pause(500).await;
            }
            worker.recorder.fault("store", FaultResult::Removed, self.url.get().to_owned());
        }
    }

    /// Returns a description for the history.
    fn inject(&self, kind: StoreFaultKind, rng: &mut fastrand::Rng) -> String {
        let (store, mut object) = (self.store(), String::new());
        match kind {
            StoreFaultKind::Unreachable => store.set_reachable(false),
            StoreFaultKind::Unmounted => store.unmount(),
            StoreFaultKind::ObjectLost | StoreFaultKind::ObjectDamaged => {
                let Some(name) = choose_object(&store.names(), rng) else { return object };
                match kind {
                    StoreFaultKind::ObjectLost => store.lose(&name),
                    _ => store.damage(&name, rng),
                }
                let may_stop_rounds = matches!(kind_of(&name), "manifests" | "");
                self.may_need_new_backup.update(|may| may || may_stop_rounds);
                object = name;
            }
            StoreFaultKind::Emptied | StoreFaultKind::Gone => {
                store.names().iter().for_each(|name| store.lose(name));
                store.set_reachable(kind == StoreFaultKind::Emptied);
                self.is_gone.set(kind == StoreFaultKind::Gone);
                if kind == StoreFaultKind::Gone || rng.bool() {
                    self.url.set(SECOND_URL);
                }
                self.may_need_new_backup.set(true);
            }
        }
        if kind != StoreFaultKind::Unreachable {
            self.losses.borrow_mut().push(now_ms()..=u64::MAX);
        }
        format!("{kind:?} {object}")
    }

    /// While the store has none of its objects, asks for backups. It must have each that succeeds.
    async fn wait_out(&self, client: &Client, fault: &StoreFault, worker: &mut Worker) {
        use StoreFaultKind::{Emptied, Gone, Unmounted};
        let ask = async {
            loop {
                worker.pause(3_000).await;
                if matches!(fault.kind, Unmounted | Emptied | Gone)
                    && let Ok(BackedUp { at_ms, .. }) = back_up(client).await
                {
                    let verified = verify_all(FIRST_URL).await;
                    if !verified.iter().any(|it| it.through_ms >= at_ms && it.faults.is_empty()) {
                        let lack = verified.iter().find_map(|it| it.faults.first());
                        let what = format!(
                            "the store is {:?}, and `back_up` has reached {at_ms}, but {}",
                            fault.kind,
                            lack.map_or("the store has no backup of that moment", String::as_str)
                        );
                        self.findings.borrow_mut().push(("backup-not-in-store", what));
                    }
                }
            }
        };
        drop(timeout(Duration::from_millis(fault.for_ms), ask).await);
    }

    /// Ends an outage or a swap. What was written to the empty store meanwhile is lost.
    fn bring_back(&self) {
        let store = self.store();
        store.set_reachable(true);
        if store.mount() == Some(0)
            && let Some(loss) = self.losses.borrow_mut().last_mut()
        {
            *loss = *loss.start()..=now_ms();
        }
    }

    fn store(&self) -> SimulatedStore {
        SimulatedStore::at(self.url.get())
    }
}

/// Fails unless the backup has reached the present.
pub(in crate::workload) async fn back_up(client: &Client) -> anyhow::Result<BackedUp> {
    let complete_ms = now_ms();
    let status = client.admin().back_up().await?;
    let is_reached = |ms: &u64| *ms >= status.now_ms && status.problems.is_empty();
    let at_ms = status.through_ms.filter(is_reached);
    let at_ms = at_ms.with_context(|| format!("the backup is behind: {:?}", status.problems))?;
    Ok(BackedUp { at_ms, complete_ms })
}

/// The settings of a tiered topic that keeps little on its nodes.
pub(super) fn tier_on(rng: &mut fastrand::Rng) -> [(String, String); 2] {
    let local = [("local.retention.bytes", "3000"), ("local.retention.ms", "0")][rng.usize(..2)];
    [("remote.storage.enable", "true"), local].map(owned)
}

/// Verifies the complete backups that a store has at this instant.
async fn verify_all(url: &str) -> Vec<Verified> {
    let (store, mut all) = (Store::new(Arc::new(SimulatedStore::at(url).frozen())), Vec::new());
    for backup in Backup::find(&store, "").await.unwrap_or_default() {
        all.extend(backup.verify(false, |_| {}).await);
    }
    all
}

/// Each kind of object is as likely as any other, and the last name of a kind is as likely as all
/// the others, because that is the newest manifest.
fn choose_object(names: &[String], rng: &mut fastrand::Rng) -> Option<String> {
    let kinds = std::collections::BTreeSet::from_iter(names.iter().map(|name| kind_of(name)));
    let kind = rng.choice(kinds)?;
    let mut names = Vec::from_iter(names.iter().filter(|name| kind_of(name) == kind).cloned());
    if rng.bool() { names.pop() } else { rng.choice(names) }
}

/// Such as `manifests` or `segments`; empty for the store's marker.
fn kind_of(name: &str) -> &str {
    let is_word = |part: &&str| part.bytes().all(|byte| byte.is_ascii_lowercase());
    name.split('/').find(is_word).unwrap_or_default()
}
