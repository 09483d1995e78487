//! The object store in which a cluster keeps its backup and its remote segments.
//!
//! [`ObjectStore`] is what a store must do, and what a simulation replaces; [`open`] gives the real
//! ones. [`Store`] adds the deadlines. What the objects contain is in `node-backup`.
//!
//! - `deadline`: how long a request may take.
//! - `directory`, `cloud`: the real stores. `settings`: which one a URL and the environment name.
//! - `client`: the HTTP client of `cloud`. `reason`: the text of its errors.
//! - `profile`: AWS's shared files.

mod client;
mod cloud;
mod deadline;
mod directory;
mod profile;
mod reason;
mod settings;
#[cfg(test)]
mod tests;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep_until};

pub use self::settings::open;

/// Objects that one request deletes, which is S3's limit.
const DELETIONS_AT_ONCE: usize = 1_000;

pub type StoreResult<T> = Result<T, StoreError>;

/// Names are paths with `/`. An object appears whole, and is then in every read and listing.
pub trait ObjectStore: Send + Sync {
    fn put(&self, name: &str, parts: Vec<Bytes>, mode: PutMode) -> BoxFuture<'_, StoreResult<()>>;
    /// All of the object, or a range that is not empty. If the object ends before the range does,
    /// the result is fewer bytes or [`StoreError::CutShort`].
    fn get(&self, name: &str, range: Option<Range<u64>>) -> BoxFuture<'_, StoreResult<Bytes>>;
    /// The names of all objects below a folder, in any order. The remains of an unfinished upload
    /// of `NAME` may be among them as `NAME#…`, and can be deleted by that name.
    fn list(&self, folder: &str) -> BoxStream<'static, StoreResult<String>>;
    /// Like `list`, but may leave out the names up to `name`.
    fn list_after(&self, folder: &str, _name: &str) -> BoxStream<'static, StoreResult<String>> {
        self.list(folder)
    }
    /// The folders at the top.
    fn folders(&self) -> BoxFuture<'_, StoreResult<Vec<String>>>;
    /// Tries all names, and returns the first error. An object that is gone already is no error.
    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, StoreResult<()>>;
    /// Whether the answer to an upload has shown that the bucket keeps deleted objects as old
    /// versions. `false` proves nothing: soft deletion and Google's versioning do not show.
    fn keeps_deleted(&self) -> bool {
        false
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PutMode {
    Overwrite,
    /// Fails with [`StoreError::Exists`] if there is such an object.
    Create,
}

/// Its text has no credentials.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    #[error("the object store has no object {0}")]
    NotFound(String),
    #[error("the object store has an object {0} already")]
    Exists(String),
    /// The store works, but the object ends before the range that was asked for.
    #[error("the object {0} in the object store is cut short")]
    CutShort(String),
    /// The outcome is unknown: an upload may still complete.
    #[error("the object store has failed: {0}")]
    Failed(String),
}

/// The result of one request.
#[derive(Debug, Clone, Copy)]
pub enum Observed<'a> {
    Done { sent_bytes: usize, received_bytes: usize },
    Failed(&'a StoreError),
}

/// An object store whose requests all end. Clones share it.
#[derive(Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    observe: Arc<dyn Fn(Observed<'_>) + Send + Sync>,
    pace: Option<Arc<Pace>>,
}

/// Delays each answer until the requests before it have had their time.
struct Pace {
    bytes_per_second: u64,
    request_min: Duration,
    next: Mutex<Instant>,
}

impl Pace {
    /// Returns the end of the reserved time. No request waits for another one to be polled.
    fn reserve(&self, time: Duration) -> Instant {
        let mut next = self.next.lock();
        *next = Instant::now().max(*next) + time.max(self.request_min);
        *next
    }
}

impl Store {
    pub fn new(objects: Arc<dyn ObjectStore>) -> Self {
        Self { objects, observe: Arc::new(|_| {}), pace: None }
    }

    /// Has `observe` called after each request.
    #[must_use]
    pub fn observed(self, observe: impl Fn(Observed<'_>) + Send + Sync + 'static) -> Self {
        Self { observe: Arc::new(observe), ..self }
    }

    /// Limits the rate of its bytes, and gives each request at least `request_min`.
    #[must_use]
    pub fn paced(self, bytes_per_second: u64, request_min: Duration) -> Self {
        let next = Mutex::new(Instant::now());
        Self { pace: Some(Arc::new(Pace { bytes_per_second, request_min, next })), ..self }
    }

    pub async fn put(&self, name: &str, parts: Vec<Bytes>, mode: PutMode) -> StoreResult<()> {
        let bytes = parts.iter().map(Bytes::len).sum();
        self.request(name, self.objects.put(name, parts, mode), |()| (bytes, 0)).await
    }

    pub async fn get(&self, name: &str) -> StoreResult<Bytes> {
        self.request(name, self.objects.get(name, None), |bytes| (0, bytes.len())).await
    }

    /// Fails with [`StoreError::CutShort`] if the object ends before the range does.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> StoreResult<Bytes> {
        let wanted = range.end.saturating_sub(range.start);
        let read = self.objects.get(name, Some(range));
        let bytes = self.request(name, read, |bytes| (0, bytes.len())).await?;
        if bytes.len() as u64 != wanted {
            return Err(StoreError::CutShort(name.to_owned()));
        }
        Ok(bytes)
    }

    /// What `keep` makes of the names below a folder.
    pub async fn list<T>(
        &self,
        folder: &str,
        keep: impl FnMut(String) -> Option<T> + Send,
    ) -> StoreResult<Vec<T>> {
        self.collect(folder, self.objects.list(folder), keep).await
    }

    /// Like `list`, but may leave out the names up to `name`.
    pub async fn list_after(&self, folder: &str, name: &str) -> StoreResult<Vec<String>> {
        self.collect(folder, self.objects.list_after(folder, name), Some).await
    }

    /// Any `count` of the names below a folder, or all if there are fewer.
    pub async fn list_some(&self, folder: &str, count: usize) -> StoreResult<Vec<String>> {
        self.collect(folder, self.objects.list(folder).take(count).boxed(), Some).await
    }

    async fn collect<T>(
        &self,
        folder: &str,
        names: BoxStream<'static, StoreResult<String>>,
        mut keep: impl FnMut(String) -> Option<T> + Send,
    ) -> StoreResult<Vec<T>> {
        let (mut pages, mut kept) = (names.try_chunks(1_000), Vec::new());
        loop {
            let page = async { pages.next().await.transpose().map_err(|error| error.1) };
            let page = self.request(folder, Box::pin(page), |_| (0, 0)).await?.unwrap_or_default();
            let is_last = page.len() < 1_000;
            kept.extend(page.into_iter().filter_map(&mut keep));
            if is_last {
                return Ok(kept);
            }
        }
    }

    pub async fn folders(&self) -> StoreResult<Vec<String>> {
        self.request("its folders", self.objects.folders(), |_| (0, 0)).await
    }

    /// Tries all names, and returns the first error, which names its object.
    pub async fn delete(&self, names: &[String]) -> StoreResult<()> {
        let mut first = Ok(());
        for names in names.chunks(DELETIONS_AT_ONCE) {
            let deletion = self.objects.delete(names.to_vec());
            first = first.and(self.request(&names[0], deletion, |()| (0, 0)).await);
        }
        first
    }

    /// See [`ObjectStore::keeps_deleted`].
    #[must_use]
    pub fn keeps_deleted(&self) -> bool {
        self.objects.keeps_deleted()
    }

    async fn request<T>(
        &self,
        subject: &str,
        request: BoxFuture<'_, StoreResult<T>>,
        bytes: impl FnOnce(&T) -> (usize, usize),
    ) -> StoreResult<T> {
        let result = deadline::watch(request).await.unwrap_or_else(|waited| {
            let seconds = waited.as_secs();
            Err(StoreError::Failed(format!("no answer within {seconds}s for {subject}")))
        });
        let (sent_bytes, received_bytes) = result.as_ref().map_or((0, 0), bytes);
        (self.observe)(match &result {
            Err(error @ StoreError::Failed(_)) => Observed::Failed(error),
            _ => Observed::Done { sent_bytes, received_bytes },
        });
        if let Some(pace) = &self.pace {
            let seconds =
                (sent_bytes + received_bytes) as f64 / pace.bytes_per_second.max(1) as f64;
            sleep_until(pace.reserve(Duration::from_secs_f64(seconds))).await;
        }
        result
    }
}
