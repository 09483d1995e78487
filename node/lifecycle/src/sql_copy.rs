//! The nodes' part in the columnar copy of `quipu-sql`: they name the folder whose files are valid
//! for a partition, and delete all other files (docs/adr/0029-the-columnar-copy.md).

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::Arc;

use node_core::ids::GroupId;
use node_core::metadata::{Configure, MetadataCommand, MetadataState, TopicRecord};
use node_core::partition::KeyDigest;
use node_core::settings::{Overrides, Scope};
use node_objects::{PutMode, Store, StoreError, StoreResult};
use node_partition::PartitionView;
use node_runtime::limits;
use quipu_proto::v1::DescribeSqlCopyResponse;
use tokio::time::Instant;

use crate::Lifecycle;

/// Nodes delete nothing outside this folder.
const ROOT: &str = "quipu-sql";

/// Deletes the files that must not be read any more.
pub(super) struct Collector {
    lifecycle: Arc<Lifecycle>,
    /// The cluster's settings and the time of the last collection, unless that has failed.
    collected: Option<(Overrides, Instant)>,
}

/// When a file goes that has records on both sides of the log start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PartlyTrimmed {
    Keep,
    Delete,
}

/// What this node knows of a partition. Its metadata and its replica can only lag.
#[derive(Debug, Clone)]
struct Bounds {
    /// Later ids are from before the data directories were restored, and will be given again.
    erasure_ids: RangeInclusive<u64>,
    log_start: u64,
}

impl Lifecycle {
    /// Describes the copy of a partition, whose `view` has passed a linearizable barrier.
    pub fn describe_sql_copy(
        &self,
        topic: &str,
        (number, group): (u32, GroupId),
        view: &PartitionView,
    ) -> DescribeSqlCopyResponse {
        let metadata = self.host.metadata();
        let topic = metadata.topics().get(topic).filter(|topic| {
            topic.partitions.get(number as usize) == Some(&group)
                && !is_compacted(topic, Some(view))
        });
        let (Some(url), Some(topic)) = (metadata.settings().sql_copy(), topic) else {
            return DescribeSqlCopyResponse::default();
        };
        let registry = metadata.settings().schema_registry().unwrap_or_default();
        DescribeSqlCopyResponse {
            url: url.to_owned(),
            folder: format!("{}/{}", self.partition_folder(topic, number), view.erasure_id()),
            marker: self.marker(),
            topic_id: topic.id.to_string(),
            log_start_offset: view.log_start,
            stable_offset: view.stable_offset,
            registry_digest: KeyDigest::of(topic.id, registry.as_bytes()).0.to_vec().into(),
        }
    }

    /// Writes the marker by which nodes and servers know that they see the copy's place. Only an
    /// operator's change does that: a node can't tell a new place from one that is not mounted.
    pub async fn mark_sql_copy(&self, url: &str) -> StoreResult<()> {
        let store = self.host.archive.connect(url).await?;
        store.put(&self.marker(), Vec::new(), PutMode::Overwrite).await.map(drop)
    }

    fn partition_folder(&self, topic: &TopicRecord, number: u32) -> String {
        format!("{ROOT}/{}/{}/{number}", self.host.cluster_id(), topic.id)
    }

    fn marker(&self) -> String {
        format!("{ROOT}/{}/in-use", self.host.cluster_id())
    }

    /// By the folder of each partition that may have a copy.
    fn bounds(&self, metadata: &MetadataState) -> BTreeMap<String, Bounds> {
        let erasures = metadata.open_erasures();
        let erasures =
            BTreeMap::from_iter(erasures.map(|(id, it)| (it.request.topic_id, (id, it))));
        let mut all = BTreeMap::new();
        for topic in metadata.topics().values() {
            for (number, group) in (0..).zip(&topic.partitions) {
                let view = self.host.registry().partition(*group).map(|open| open.view());
                if is_compacted(topic, view.as_ref()) {
                    continue;
                }
                let (hidden_id, log_start) =
                    view.map_or((0, 0), |view| (view.erasure_id(), view.log_start));
                let open = erasures.get(&topic.id).filter(|(_, it)| number < it.request.partitions);
                let first = open.map_or(0, |(id, _)| *id).max(hidden_id);
                let erasure_ids = first..=metadata.erasure_id_last().max(first);
                let bounds = Bounds { erasure_ids, log_start };
                all.insert(self.partition_folder(topic, number), bounds);
            }
        }
        all
    }
}

/// Whether records may leave the middle of its log without an erasure. The metadata may lag.
fn is_compacted(topic: &TopicRecord, view: Option<&PartitionView>) -> bool {
    let sealed = view.and_then(|view| view.sealed.as_ref());
    topic.config.may_remove_others()
        || sealed.is_some_and(|sealed| sealed.last_pass.compacted_end > 0)
}

impl Collector {
    pub(super) fn new(lifecycle: &Arc<Lifecycle>) -> Self {
        Self { lifecycle: lifecycle.clone(), collected: None }
    }

    pub(super) async fn collect_if_due(&mut self) -> StoreResult<()> {
        let is_recent = self.collected.as_ref().is_some_and(|(settings, at)| {
            *settings == self.settings() && at.elapsed() < limits::SQL_COPY_COLLECTION_INTERVAL
        });
        if is_recent { Ok(()) } else { self.collect(PartlyTrimmed::Keep).await }
    }

    pub(super) async fn collect(&mut self, trimmed: PartlyTrimmed) -> StoreResult<()> {
        self.collected = None;
        let settings = self.settings();
        if let Some(url) = settings.sql_copy() {
            let setting = "sql.copy.url (set it again if you have emptied that place)";
            self.collect_in(url, trimmed).await.map_err(|it| explained(setting, it))?;
        }
        if let Some(url) = settings.previous_sql_copy() {
            let setting = "sql.copy.previous.url (unset it if that place has no files)";
            self.empty(url).await.map_err(|it| explained(setting, it))?;
            self.forget_previous(settings.clone()).await;
        }
        self.collected = Some((settings, Instant::now()));
        Ok(())
    }

    fn settings(&self) -> Overrides {
        self.lifecycle.host.metadata().settings().overrides(&Scope::Cluster)
    }

    /// The store and its names, except the marker.
    async fn list(&self, url: &str) -> StoreResult<(Store, Vec<String>)> {
        let store = self.lifecycle.host.archive.connect(url).await?;
        let (mut names, marker) = (store.list(ROOT, Some).await?, self.lifecycle.marker());
        // A share that is not mounted looks empty, but still has the files.
        if names.extract_if(.., |name| *name == marker).count() == 0 {
            return Err(StoreError::Failed(format!("{url} has lost {marker}")));
        }
        Ok((store, names))
    }

    /// Leaves the marker, for the case that the place has become the current one again.
    async fn empty(&self, url: &str) -> StoreResult<()> {
        let (store, names) = self.list(url).await?;
        store.delete(&names).await
    }

    /// If the proposal is lost, the next collection makes it again.
    async fn forget_previous(&self, expected: Overrides) {
        let overrides = expected.clone().without_previous_sql_copy();
        let configure = Configure { scope: Scope::Cluster, expected, overrides };
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        drop(self.lifecycle.host.propose(MetadataCommand::Configure(configure), deadline).await);
    }

    async fn collect_in(&self, url: &str, trimmed: PartlyTrimmed) -> StoreResult<()> {
        let (store, mut names) = self.list(url).await?;
        // AFTER the listing, so that the files of a new topic are not taken for a deleted one's.
        let bounds = self.lifecycle.bounds(&self.lifecycle.host.metadata());
        names.retain(|name| !is_valid(name, &bounds, trimmed));
        store.delete(&names).await
    }
}

/// Puts the name of a setting before the reason of an error.
fn explained(setting: &str, error: StoreError) -> StoreError {
    StoreError::Failed(match error {
        StoreError::Failed(reason) => format!("{setting}: {reason}"),
        other => format!("{setting}: {other}"),
    })
}

/// A file is `PARTITION_FOLDER/ERASURE_ID/START_END_…`.
fn is_valid(name: &str, bounds: &BTreeMap<String, Bounds>, trimmed: PartlyTrimmed) -> bool {
    let check = || {
        let [file, erasure_id, folder] = name.rsplitn(3, '/').collect::<Vec<_>>()[..] else {
            return None;
        };
        let (bounds, mut offsets) = (bounds.get(folder)?, file.split('_').map(str::parse::<u64>));
        let (start, end) = (offsets.next()?.ok()?, offsets.next()?.ok()?);
        // `NAME#…` is an upload in progress, or what a killed one has left.
        let is_whole = start >= bounds.log_start && !file.contains('#');
        Some(
            bounds.erasure_ids.contains(&erasure_id.parse().ok()?)
                && end > bounds.log_start
                && (is_whole || trimmed == PartlyTrimmed::Keep),
        )
    };
    check().unwrap_or(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_goes_with_its_topic_an_erasure_or_its_records() {
        let bounds =
            [("r/c/t/0".to_owned(), Bounds { erasure_ids: 7..=10, log_start: 100 })].into();
        let validity = |name| {
            [PartlyTrimmed::Keep, PartlyTrimmed::Delete].map(|it| is_valid(name, &bounds, it))
        };
        for name in ["r/c/t/0/7/100_200_x.parquet", "r/c/t/0/10/300_400_x.parquet"] {
            assert_eq!(validity(name), [true, true], "{name}");
        }
        for name in ["r/c/t/0/7/99_200_x.parquet", "r/c/t/0/7/100_200_x.parquet#1"] {
            assert_eq!(validity(name), [true, false], "{name}");
        }
        for name in [
            "r/c/t/0/6/100_200_x.parquet",
            "r/c/t/0/6/100_200_x.parquet#1",
            "r/c/t/0/11/100_200_x.parquet",
            "r/c/t/0/7/0_100_x.parquet",
            "r/c/t/1/7/100_200_x.parquet",
            "r/other/t/0/7/100_200_x.parquet",
            "r/c/t/0/7/notes",
            "r",
        ] {
            assert_eq!(validity(name), [false, false], "{name}");
        }
    }
}
