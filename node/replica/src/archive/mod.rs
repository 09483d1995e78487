//! A node's access to the cluster's object store, and what it knows of the backup there.
//!
//! - `cache`: the blocks of remote segments that reads have needed.
//! - `journal`: the entries of the tables that the backup does not have yet.
//!
//! Nothing here is on the path of an append or an election. The rounds of the backup are in
//! `cluster_node::backup`, and partitions upload their segments in `partition::cleaner`.

mod cache;
mod journal;

use std::fmt;
use std::sync::Arc;

use node_backup::Backup;
use node_core::ids::{ClusterId, GroupId};
use node_core::metadata::MetadataState;
use node_objects::{Observed, Store, StoreError, StoreResult};
use parking_lot::Mutex;
use quipu_proto::peer::v1::BackupProgress;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};

pub(crate) use self::cache::Access;
use self::cache::Cache;
use self::journal::Journals;
use node_runtime::env::{Clock, Network, WorkClass, run_blocking};
use node_runtime::limits;
use node_runtime::metrics::Metrics;

/// An object at the top of every store that a cluster has accepted.
pub(crate) const MARKER: &str = "quipu-store";

pub(crate) struct Archive {
    pub(crate) parts: ArchiveParts,
    /// With its URL.
    open: Mutex<Option<(String, Store)>>,
    /// Of the last request, if it has failed.
    failure: Arc<Mutex<Option<(Instant, StoreError)>>>,
    /// The last remote segment that a read has found missing or damaged.
    damage: Mutex<Option<(Instant, StoreError)>>,
    /// As of the last round. Empty after a start, so nothing is purged until the next one.
    pub(crate) progress: watch::Sender<Arc<BackupProgress>>,
    /// Signalled when a pass waits for a round.
    pub(crate) round_wanted: Notify,
    cache: Cache,
    journals: Journals,
}

/// The arguments of [`Archive::new`].
pub(crate) struct ArchiveParts {
    pub cluster: ClusterId,
    pub metadata: watch::Receiver<Arc<MetadataState>>,
    pub network: Arc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub metrics: Arc<Metrics>,
}

impl Archive {
    pub(crate) fn new(parts: ArchiveParts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            open: Mutex::default(),
            failure: Arc::default(),
            damage: Mutex::default(),
            progress: watch::Sender::default(),
            round_wanted: Notify::new(),
            cache: Cache::default(),
            journals: Journals::default(),
        })
    }

    /// Whether the cluster has an object store.
    pub(crate) fn is_on(&self) -> bool {
        self.parts.metadata.borrow().settings().object_store().is_some()
    }

    /// The cluster's store. Fails if this node finds another one under its URL, such as a directory
    /// that is not mounted.
    pub(crate) async fn store(&self) -> StoreResult<Store> {
        let url = self.parts.metadata.borrow().settings().object_store().map(str::to_owned);
        let unset = || StoreError::Failed("this node knows of no object.store.url".to_owned());
        let url = url.ok_or_else(unset)?;
        if let Some((_, store)) = self.open.lock().as_ref().filter(|(known, _)| *known == url) {
            return Ok(store.clone());
        }
        let checked = async {
            let store = self.connect(&url).await?;
            let (metrics, failure) = (self.parts.metrics.clone(), self.failure.clone());
            let store = store.observed(move |request| observe(&metrics, &failure, request));
            match store.get(MARKER).await {
                Err(StoreError::NotFound(_)) => Err(StoreError::Failed(format!(
                    "{url} lacks the object {MARKER}; is it mounted, and the same for all nodes?"
                ))),
                read => read.map(|_| store),
            }
        };
        let failed =
            |error: &StoreError| *self.failure.lock() = Some((Instant::now(), error.clone()));
        let store = checked.await.inspect_err(failed)?;
        *self.open.lock() = Some((url, store.clone()));
        Ok(store)
    }

    pub(crate) async fn backup(&self) -> StoreResult<Backup> {
        Ok(Backup { store: self.store().await?, cluster: self.parts.cluster })
    }

    /// Opens any store, without a request.
    pub(crate) async fn connect(&self, url: &str) -> StoreResult<Store> {
        let (network, url) = (self.parts.network.clone(), url.to_owned());
        run_blocking(WorkClass::Upkeep, move || network.object_store(&url)).await.map(Store::new)
    }

    /// The error of this node's last request, and its age.
    pub(crate) fn failure(&self) -> Option<(std::time::Duration, StoreError)> {
        self.failure.lock().as_ref().map(|(at, error)| (at.elapsed(), error.clone()))
    }

    /// Only if it is recent.
    pub(crate) fn damage(&self) -> Option<StoreError> {
        let damage = self.damage.lock().clone();
        damage.filter(|(at, _)| at.elapsed() < limits::STORE_DAMAGE_REPORTED).map(|it| it.1)
    }

    /// Fails if the store has just failed, so that nobody builds an upload in vain.
    pub(crate) fn check_up(&self) -> StoreResult<()> {
        let recent = self.failure().filter(|(age, _)| *age < limits::STORE_FAILURE_PAUSE);
        recent.map_or(Ok(()), |(_, error)| Err(error))
    }

    /// A group may purge its entries below this index: the backup has them, or there is none.
    pub(crate) fn purgeable_end(&self, group: GroupId) -> u64 {
        match self.is_on() {
            true => self.progress.borrow().ends.get(&group.0).copied().unwrap_or(0),
            false => u64::MAX,
        }
    }

    /// Asks for a round, and waits until the entry at `index` is purgeable.
    pub(crate) async fn hurry(&self, group: GroupId, index: u64, deadline: Instant) {
        let mut progress = self.progress.subscribe();
        while self.purgeable_end(group) <= index && self.check_up().is_ok() {
            self.round_wanted.notify_one();
            if timeout_at(deadline, progress.changed()).await.is_err() {
                return;
            }
        }
    }

    pub(crate) fn note_progress(&self, progress: BackupProgress) {
        self.journals.forget(&progress.ends);
        self.progress.send_replace(Arc::new(progress));
    }
}

impl fmt::Debug for Archive {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Archive").finish_non_exhaustive()
    }
}

fn observe(
    metrics: &Metrics,
    failure: &Mutex<Option<(Instant, StoreError)>>,
    request: Observed<'_>,
) {
    let metrics = &metrics.object_store;
    metrics.requests.inc();
    match request {
        Observed::Done { sent_bytes, received_bytes } => {
            metrics.sent_bytes.inc_by(sent_bytes as u64);
            metrics.received_bytes.inc_by(received_bytes as u64);
            if failure.lock().take().is_some() {
                tracing::info!("the object store answers again");
            }
        }
        Observed::Failed(error) => {
            metrics.failures.inc();
            if failure.lock().replace((Instant::now(), error.clone())).is_none() {
                tracing::warn!(%error, "a request to the object store has failed");
            }
        }
    }
}
