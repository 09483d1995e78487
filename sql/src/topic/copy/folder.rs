//! The valid files of one partition, in the store that the nodes name.

use std::ops::Range;
use std::sync::Arc;

use anyhow::{Context, Result};
use bytes::Bytes;
use node_objects::{PutMode, Store, StoreError, StoreResult};
use parking_lot::Mutex;
use quipu_client::event::Mapping;
use quipu_client::{Client, ReadError, SqlCopy};
use tokio::runtime::Handle;
use tokio::time::{Instant, timeout};
use tokio_util::task::AbortOnDropHandle;

use super::Copier;
use super::files::File;
use crate::limits;

/// Raise it with each change of the format, or of how a record becomes a row.
const RULES_VERSION: u32 = 1;

pub struct Objects {
    url: String,
    store: Store,
    runtime: Handle,
    /// After a failure, so that queries don't wait for the store again and again.
    unused_until: Mutex<Instant>,
}

pub struct Folder {
    objects: Arc<Objects>,
    pub copy: SqlCopy,
    pub rules: u32,
    pub files: Vec<File>,
    /// The names of the files that this server can't use.
    pub others: Vec<String>,
}

/// What is copied: a topic, and the paths by which its attributes are found.
pub struct Source {
    pub topic: String,
    pub topic_id: String,
    pub mapping: Arc<Mapping>,
}

impl Source {
    pub fn of(topic: &quipu_client::Topic) -> Self {
        let mapping = crate::topic::mapping_of(topic);
        Self { topic: topic.name.clone(), topic_id: topic.topic_id.clone(), mapping }
    }

    /// Asks the nodes, which also check the permission.
    pub async fn describe(&self, client: &Client, partition: u32) -> Result<Option<SqlCopy>> {
        let copy = client.describe_sql_copy((&self.topic, partition)).await?;
        Ok(copy.filter(|copy| copy.topic_id == self.topic_id))
    }

    /// When the record at `offset` was appended; `None` if the log has none there.
    pub async fn appended_ms(
        &self,
        client: &Client,
        (partition, offset): (u32, u64),
    ) -> Result<Option<u64>> {
        match client.describe_offsets((&self.topic, partition), &[offset]).await {
            Err(ReadError::OffsetOutOfRange { .. }) => Ok(None),
            infos => Ok(infos?.pop().flatten().map(|info| info.append_time_ms)),
        }
    }
}

impl Folder {
    pub async fn list(
        copier: &Copier,
        client: &Client,
        (source, partition): (&Source, u32),
        copy: SqlCopy,
    ) -> Result<Self> {
        let (objects, prefix) = (copier.objects(&copy.url)?, format!("{}/", copy.folder));
        let names = objects.read(async move |store| {
            store.list(&prefix, |name| name.strip_prefix(&prefix).map(String::from)).await
        });
        let rules = crc32c::crc32c(format!("{RULES_VERSION} {:?}", source.mapping).as_bytes());
        let rules = crc32c::crc32c_append(rules, &copy.registry_digest);
        let all = Vec::from_iter(names.await?.iter().filter_map(|name| File::parse(name)));
        let (mut files, mut others): (Vec<_>, Vec<_>) = all
            .into_iter()
            .partition(|file| file.rules == rules && file.last.0 >= copy.log_start_offset);
        // Data directories that were restored from a copy have other records at the same offsets.
        if let Some((offset, appended_ms)) = files.iter().map(|file| file.last).max()
            && source.appended_ms(client, (partition, offset)).await? != Some(appended_ms)
        {
            others.append(&mut files);
        }
        Ok(Self { objects, copy, rules, files, others: others.iter().map(File::name).collect() })
    }

    pub async fn read(&self, file: &File, bytes: Range<u64>) -> Result<Bytes> {
        let name = self.path(&file.name());
        self.objects.read(async move |store| store.get_range(&name, bytes).await).await
    }

    /// Whether a later answer of the nodes has the same files.
    pub fn is_named_in(&self, now: &SqlCopy) -> bool {
        let SqlCopy { url, folder, registry_digest, .. } = &self.copy;
        (url, folder, registry_digest) == (&now.url, &now.folder, &now.registry_digest)
    }

    /// Whether a read of a file has failed by the file's fault.
    pub fn is_damage(error: &anyhow::Error) -> bool {
        matches!(error.downcast_ref(), None | Some(StoreError::CutShort(_)))
    }

    /// Fails unless the nodes use the same store, and so can delete the files.
    pub async fn check_shared(&self) -> Result<()> {
        let marker = self.copy.marker.clone();
        let found = self.objects.read(async move |store| store.get(&marker).await).await;
        found.map(drop).with_context(|| format!("the nodes have not written to {}", self.copy.url))
    }

    pub async fn put(&self, file: &File, bytes: Bytes) -> Result<()> {
        let name = self.path(&file.name());
        let put = async move |store: Store| store.put(&name, vec![bytes], PutMode::Overwrite).await;
        Ok(self.objects.spawn(put).await??)
    }

    pub async fn delete(&self, names: impl IntoIterator<Item = String>) -> Result<()> {
        let names = Vec::from_iter(names.into_iter().map(|name| self.path(&name)));
        Ok(self.objects.spawn(async move |store| store.delete(&names).await).await??)
    }

    fn path(&self, name: &str) -> String {
        format!("{}/{name}", self.copy.folder)
    }
}

impl Copier {
    fn objects(&self, url: &str) -> Result<Arc<Objects>> {
        let mut last = self.objects.lock();
        if let Some(objects) = last.as_ref().filter(|objects| objects.url == url) {
            return Ok(objects.clone());
        }
        let (store, runtime) = (Store::new(node_objects::open(url)?), self.requests.clone());
        let objects =
            Objects { url: url.into(), store, runtime, unused_until: Instant::now().into() };
        Ok(last.insert(Arc::new(objects)).clone())
    }
}

impl Objects {
    fn spawn<T: Send + 'static, F: Future<Output = StoreResult<T>> + Send + 'static>(
        &self,
        request: impl FnOnce(Store) -> F,
    ) -> AbortOnDropHandle<StoreResult<T>> {
        AbortOnDropHandle::new(self.runtime.spawn(request(self.store.clone())))
    }

    async fn read<T: Send + 'static, F: Future<Output = StoreResult<T>> + Send + 'static>(
        &self,
        request: impl FnOnce(Store) -> F,
    ) -> Result<T> {
        if Instant::now() < *self.unused_until.lock() {
            return Err(StoreError::Failed("it has failed a moment ago".into()).into());
        }
        let answer = self.spawn(|store| {
            let request = request(store);
            async {
                let late = || StoreError::Failed("it does not answer in time".into());
                timeout(limits::COPY_READ_WITHIN, request).await.unwrap_or_else(|_| Err(late()))
            }
        });
        let result = answer.await?;
        if let Err(error @ StoreError::Failed(_)) = &result {
            tracing::warn!(url = self.url, %error, "the copy has failed; queries read the log");
            *self.unused_until.lock() = Instant::now() + limits::COPY_RETRY_AFTER;
        }
        Ok(result?)
    }
}
