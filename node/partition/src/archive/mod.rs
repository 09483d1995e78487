//! A node's access to the cluster's object store, and what it knows of the backup there.
//!
//! - `cache`: the blocks of remote segments that reads have needed.
//! - `read_wait`: how long those reads wait.
//! - `times`: when the entries were applied that have no time.
//!
//! Nothing here is on the path of an election, and an append waits only for the first check of the
//! fence. The rounds of the backup are in `node_archive`, and partitions upload their
//! segments in `cleaner`.

mod cache;
mod read_wait;
mod times;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use node_backup::{Backup, BackupResult};
use node_core::blocks::SegmentName;
use node_core::ids::{ClusterId, GroupId};
use node_core::metadata::MetadataState;
use node_core::zoo::{self, Bug};
use node_objects::{Observed, Store, StoreError, StoreResult};
use parking_lot::Mutex;
use quipu_proto::peer::v1::BackupProgress;
use tokio::sync::{Notify, watch};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

pub use self::cache::Access;
use self::cache::Cache;
use self::read_wait::ReadWait;
use self::times::AppliedTimes;
use node_runtime::env::{Clock, Network, WorkClass, run_blocking};
use node_runtime::limits;
use node_runtime::metrics::Metrics;

/// An object at the top of every store that a cluster has accepted.
pub const MARKER: &str = "quipu-store";

pub struct Archive {
    pub parts: ArchiveParts,
    /// The stores that the metadata names, by their URLs.
    open: Mutex<BTreeMap<String, Store>>,
    /// Of the last request to the cluster's own store, if it has failed.
    failure: Arc<Mutex<Option<(Instant, StoreError)>>>,
    /// The remote segments that a fetch has found missing or damaged, until a reader takes note.
    damaged: Mutex<BTreeSet<SegmentName>>,
    /// As of the last round. Empty after a start, so nothing is purged until the next one.
    pub progress: watch::Sender<Arc<BackupProgress>>,
    /// Signalled when a pass waits for a round.
    pub round_wanted: Notify,
    cache: Cache,
    pub(crate) read_wait: ReadWait,
    times: AppliedTimes,
}

/// The arguments of [`Archive::new`].
pub struct ArchiveParts {
    pub cluster: ClusterId,
    pub metadata: watch::Receiver<Arc<MetadataState>>,
    pub network: Arc<dyn Network>,
    pub clock: Arc<dyn Clock>,
    pub metrics: Arc<Metrics>,
}

impl Archive {
    pub fn new(parts: ArchiveParts) -> Arc<Self> {
        Arc::new(Self {
            parts,
            open: Mutex::default(),
            failure: Arc::default(),
            damaged: Mutex::default(),
            progress: watch::Sender::default(),
            round_wanted: Notify::new(),
            cache: Cache::default(),
            read_wait: ReadWait::default(),
            times: AppliedTimes::default(),
        })
    }

    /// Whether the cluster has an object store.
    pub fn is_on(&self) -> bool {
        self.parts.metadata.borrow().settings().object_store().is_some()
    }

    /// The folder of the cluster's backup.
    pub fn folder(&self) -> ClusterId {
        let metadata = self.parts.metadata.borrow();
        // After a recovery, the metadata has the old id until that command is applied.
        let is_own = metadata.cluster_id() == Some(self.parts.cluster);
        if is_own { metadata.backup_folder() } else { self.parts.cluster }
    }

    /// The folder that a request or a round of another node means.
    pub fn folder_named(&self, folder: &[u8]) -> ClusterId {
        Uuid::from_slice(folder).map_or(self.parts.cluster, ClusterId)
    }

    /// Of the last round of this folder that the node has heard of.
    pub fn progress(&self) -> Arc<BackupProgress> {
        let progress = self.progress.borrow().clone();
        if self.folder_named(&progress.folder) == self.folder() { progress } else { Arc::default() }
    }

    /// The last manifest that is known to be published.
    pub fn sequence(&self) -> u64 {
        self.progress().sequence.max(self.parts.metadata.borrow().backup().sequence)
    }

    /// The store that has a folder. Reads need no proof: each checks its bytes.
    pub async fn store_of(&self, folder: ClusterId) -> StoreResult<Store> {
        let metadata = self.parts.metadata.borrow().clone();
        let unset = || StoreError::Failed("this node knows of no object.store.url".to_owned());
        let url = metadata.store_of(folder).ok_or_else(unset)?;
        if let Some(store) = self.open.lock().get(url) {
            return Ok(store.clone());
        }
        let is_own =
            |metadata: &MetadataState, url: &str| metadata.settings().object_store() == Some(url);
        let (metrics, failure) = (self.parts.metrics.clone(), self.failure.clone());
        let (watched, name) = (self.parts.metadata.clone(), url.to_owned());
        let store = self.connect(url).await?.observed(move |request| {
            let failure = is_own(&watched.borrow(), &name).then_some(&*failure);
            observe(&metrics, failure, request);
        });
        let open = &mut *self.open.lock();
        let sources = &metadata.backup().sources;
        open.retain(|url, _| is_own(&metadata, url) || sources.values().any(|it| it.url == *url));
        Ok(open.entry(url.to_owned()).or_insert(store).clone())
    }

    /// The cluster's backup, to read it.
    pub async fn backup(&self) -> StoreResult<Backup> {
        let folder = self.folder();
        Ok(Backup::new(self.store_of(folder).await?, folder))
    }

    /// The cluster's backup, to write to it. Fails if this node finds another store under its URL,
    /// such as a directory that is not mounted, or one that has lost the last round.
    pub async fn proven(&self) -> BackupResult<Backup> {
        self.proven_by(0).await
    }

    /// Like [`proven`](Self::proven), for a caller that knows of a manifest too.
    pub async fn proven_by(&self, sequence: u64) -> BackupResult<Backup> {
        let (backup, sequence) = (self.backup().await?, sequence.max(self.sequence()));
        let is_proven = match sequence {
            _ if zoo::is(Bug::StoreBelieved) => true,
            0 => match backup.store.get(MARKER).await {
                Err(StoreError::NotFound(_)) => false,
                read => read.map(|_| true)?,
            },
            _ => backup.has_manifest(sequence).await?,
        };
        if is_proven { Ok(backup) } else { Err(self.lacks(sequence).into()) }
    }

    /// Notes that the store lacks this manifest, or for 0 its marker.
    pub fn lacks(&self, sequence: u64) -> StoreError {
        let error = StoreError::Failed(match sequence {
            0 => {
                format!("it lacks the object {MARKER}; is it mounted, and the same for all nodes?")
            }
            _ => format!(
                "it lacks round {sequence} of this backup; is it mounted? If its objects are lost, \
                 run `quipu backup enable --anew STORE`"
            ),
        });
        *self.failure.lock() = Some((Instant::now(), error.clone()));
        error
    }

    /// Whether an upload of this node has shown that the bucket keeps deleted objects.
    pub fn keeps_deleted(&self) -> bool {
        let metadata = self.parts.metadata.borrow().clone();
        let open = self.open.lock();
        metadata
            .settings()
            .object_store()
            .and_then(|url| open.get(url))
            .is_some_and(Store::keeps_deleted)
    }

    /// Opens any store, without a request.
    pub async fn connect(&self, url: &str) -> StoreResult<Store> {
        let (network, url) = (self.parts.network.clone(), url.to_owned());
        run_blocking(WorkClass::Upkeep, move || network.object_store(&url)).await.map(Store::new)
    }

    /// The error of this node's last request, and its age.
    pub fn failure(&self) -> Option<(std::time::Duration, StoreError)> {
        self.failure.lock().as_ref().map(|(at, error)| (at.elapsed(), error.clone()))
    }

    /// Whether a fetch has found this segment missing or damaged since the last call.
    pub(crate) fn take_damaged(&self, segment: SegmentName) -> bool {
        self.damaged.lock().remove(&segment)
    }

    /// Fails if the store has just failed, so that nobody builds an upload in vain.
    pub fn check_up(&self) -> StoreResult<()> {
        let recent = self.failure().filter(|(age, _)| *age < limits::STORE_FAILURE_PAUSE);
        recent.map_or(Ok(()), |(_, error)| Err(error))
    }

    /// A group may purge its entries below this index: the backup has them, or there is none.
    pub fn purgeable_end(&self, group: GroupId) -> u64 {
        match self.is_on() && !self.parts.metadata.borrow().is_hidden(group) {
            true => self.progress().ends.get(&group.0).copied().unwrap_or(0),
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

    pub fn note_progress(&self, progress: BackupProgress) {
        self.times.forget(&progress.ends);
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
    failure: Option<&Mutex<Option<(Instant, StoreError)>>>,
    request: Observed<'_>,
) {
    let metrics = &metrics.object_store;
    metrics.requests.inc();
    match request {
        Observed::Done { sent_bytes, received_bytes } => {
            metrics.sent_bytes.inc_by(sent_bytes as u64);
            metrics.received_bytes.inc_by(received_bytes as u64);
            if failure.is_some_and(|failure| failure.lock().take().is_some()) {
                tracing::info!("the object store answers again");
            }
        }
        Observed::Failed(error) => {
            metrics.failures.inc();
            if failure
                .is_some_and(|it| it.lock().replace((Instant::now(), error.clone())).is_none())
            {
                tracing::warn!(%error, "a request to the object store has failed");
            }
        }
    }
}
