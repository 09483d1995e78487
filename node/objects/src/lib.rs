//! The object store in which a cluster keeps its backup and its remote segments.
//!
//! [`ObjectStore`] is what a store must do, and what a simulation replaces; `cloud` has the real
//! ones. [`Store`] adds the deadlines. What the objects contain is in `node-backup`.

mod cloud;
mod profile;

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _};

pub use self::cloud::open;

/// For one request with its retries, and for each page of a listing.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);
/// Objects that one request deletes, which is S3's limit.
const DELETIONS_AT_ONCE: usize = 1_000;

pub type StoreResult<T> = Result<T, StoreError>;

/// Names are paths with `/`. An object appears whole, and is then in every read and listing.
pub trait ObjectStore: Send + Sync {
    fn put(&self, name: &str, parts: Vec<Bytes>, mode: PutMode) -> BoxFuture<'_, StoreResult<()>>;
    /// All of the object, or a range that is not empty.
    fn get(&self, name: &str, range: Option<Range<u64>>) -> BoxFuture<'_, StoreResult<Bytes>>;
    /// The names of all objects below a folder, in any order.
    fn list(&self, folder: &str) -> BoxStream<'static, StoreResult<String>>;
    /// The folders at the top.
    fn folders(&self) -> BoxFuture<'_, StoreResult<Vec<String>>>;
    /// An object that is gone already is no error.
    fn delete(&self, names: Vec<String>) -> BoxFuture<'_, StoreResult<()>>;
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
}

impl Store {
    pub fn new(objects: Arc<dyn ObjectStore>) -> Self {
        Self { objects, observe: Arc::new(|_| {}) }
    }

    /// Has `observe` called after each request.
    #[must_use]
    pub fn observed(self, observe: impl Fn(Observed<'_>) + Send + Sync + 'static) -> Self {
        Self { observe: Arc::new(observe), ..self }
    }

    pub async fn put(&self, name: &str, parts: Vec<Bytes>, mode: PutMode) -> StoreResult<()> {
        let bytes = parts.iter().map(Bytes::len).sum();
        self.request(self.objects.put(name, parts, mode), |()| (bytes, 0)).await
    }

    pub async fn get(&self, name: &str) -> StoreResult<Bytes> {
        self.request(self.objects.get(name, None), |bytes| (0, bytes.len())).await
    }

    /// Fails if the object ends within the range.
    pub async fn get_range(&self, name: &str, range: Range<u64>) -> StoreResult<Bytes> {
        let wanted = range.end.saturating_sub(range.start);
        let read = self.objects.get(name, Some(range));
        let bytes = self.request(read, |bytes| (0, bytes.len())).await?;
        if bytes.len() as u64 != wanted {
            return Err(StoreError::Failed(format!("the object {name} is cut short")));
        }
        Ok(bytes)
    }

    /// What `keep` makes of the names below a folder.
    pub async fn list<T>(
        &self,
        folder: &str,
        mut keep: impl FnMut(String) -> Option<T> + Send,
    ) -> StoreResult<Vec<T>> {
        let (mut pages, mut kept) = (self.objects.list(folder).try_chunks(1_000), Vec::new());
        loop {
            let page = async { pages.next().await.transpose().map_err(|error| error.1) };
            let page = self.request(Box::pin(page), |_| (0, 0)).await?.unwrap_or_default();
            let is_last = page.len() < 1_000;
            kept.extend(page.into_iter().filter_map(&mut keep));
            if is_last {
                return Ok(kept);
            }
        }
    }

    pub async fn folders(&self) -> StoreResult<Vec<String>> {
        self.request(self.objects.folders(), |_| (0, 0)).await
    }

    pub async fn delete(&self, names: &[String]) -> StoreResult<()> {
        for names in names.chunks(DELETIONS_AT_ONCE) {
            self.request(self.objects.delete(names.to_vec()), |()| (0, 0)).await?;
        }
        Ok(())
    }

    async fn request<T>(
        &self,
        request: BoxFuture<'_, StoreResult<T>>,
        bytes: impl FnOnce(&T) -> (usize, usize),
    ) -> StoreResult<T> {
        let late = |_| Err(StoreError::Failed(format!("no answer within {REQUEST_TIMEOUT:?}")));
        let result = tokio::time::timeout(REQUEST_TIMEOUT, request).await.unwrap_or_else(late);
        let (sent_bytes, received_bytes) = result.as_ref().map_or((0, 0), bytes);
        (self.observe)(match &result {
            Err(error @ StoreError::Failed(_)) => Observed::Failed(error),
            _ => Observed::Done { sent_bytes, received_bytes },
        });
        result
    }
}
