//! Binds the cluster to an object store: tries a new one, begins a new backup, or leaves the store.

use std::sync::Arc;

use bytes::Bytes;
use node_backup::Backup;
use node_core::features::FeatureLevel;
use node_core::metadata::{BackupChange, MetadataState};
use node_objects::{PutMode, StoreError};
use quipu_proto::peer::v1::backup_request::Step;
use quipu_proto::peer::v1::{MarkGroups, ProbeStore};
use tokio::time::timeout;

use super::rounds::MARK_TIMEOUT;
use super::{StepResult, failed, refused};
use crate::Backups;
use node_partition::archive::MARKER;
use node_runtime::env::random_u64;
use node_runtime::limits;

impl Backups {
    /// Checks that `url` can be the cluster's store: it grants every right that the backup needs,
    /// creates objects only once, shows all live nodes the same objects, and has the last round.
    pub async fn accept_store(self: &Arc<Self>, url: &str) -> Result<(), String> {
        self.try_store(url, self.host.archive.is_on()).await
    }

    /// Checks that the cluster can do without its store.
    pub async fn release_store(self: &Arc<Self>) -> Result<(), String> {
        let metadata = self.host.metadata();
        if metadata.level() < FeatureLevel::BACKUP_RECORD {
            return Err("that needs feature level 10; run `quipu upgrade finalize`".to_owned());
        }
        if metadata.restores().running.is_some() {
            return Err("a restore is running".to_owned());
        }
        let groups = metadata.topics().values().flat_map(|topic| &topic.partitions);
        let mark = Step::Mark(MarkGroups { groups: groups.map(|group| group.0).collect() });
        let marks = self.ask_all(mark, MARK_TIMEOUT).await.into_iter();
        let marks = marks.flat_map(|(_, answer)| answer.unwrap_or_default().marks);
        let local = marks.filter(|mark| mark.is_local).map(|mark| mark.group);
        let local = std::collections::BTreeSet::from_iter(local);
        for (name, topic) in metadata.topics() {
            if topic.config.is_tiered() {
                return Err(format!(
                    "topic {name} is tiered; set remote.storage.enable=false first"
                ));
            }
            if !topic.partitions.iter().all(|group| local.contains(&group.0)) {
                return Err(format!(
                    "the nodes may not have all records of {name} yet; see `quipu backup status`"
                ));
            }
        }
        Ok(())
    }

    /// Begins a new backup of what the nodes have, in a new folder of `url`.
    pub async fn begin_backup(self: &Arc<Self>, url: &str) -> StepResult<()> {
        let metadata = self.linearizable_metadata().await?;
        if metadata.level() < FeatureLevel::BACKUP_RECORD {
            return Err(refused(
                "a new backup needs feature level 10; run `quipu upgrade finalize`",
            ));
        }
        if metadata.restores().running.is_some() {
            return Err(refused(
                "a restore is running; wait for it, or run `quipu restore --cancel`",
            ));
        }
        let has_rounds = async { self.host.archive.backup().await?.newest().await };
        let (old, tried) = futures::join!(
            timeout(limits::STORE_PROBE_WITHIN, has_rounds),
            self.try_store(url, false)
        );
        tried.map_err(refused)?;
        let has_predecessor = old.is_ok_and(|old| old.is_ok_and(|newest| newest.sequence > 0));
        let begin = BackupChange::Begin { url: url.to_owned(), has_predecessor };
        self.record(metadata.backup_folder(), begin).await?;
        self.linearizable_metadata().await.map(drop)
    }

    /// Adds the stores of the other folders in which the cluster may have segments.
    pub(super) async fn with_sources(&self, mut backup: Backup) -> Backup {
        let metadata = self.host.metadata();
        for (folder, _) in
            metadata.backup().sources.iter().filter(|(_, source)| !source.url.is_empty())
        {
            backup
                .others
                .extend(self.host.archive.store_of(*folder).await.map(|store| (*folder, store)));
        }
        backup
    }

    pub(super) async fn try_store(
        self: &Arc<Self>,
        url: &str,
        is_move: bool,
    ) -> Result<(), String> {
        let checked = timeout(limits::STORE_PROBE_WITHIN, self.probe_store(url, is_move)).await;
        let advice = "check its address and the credentials, or try again";
        let late = |_| Err(failed(format!("it does not answer; {advice}")));
        checked.unwrap_or_else(late).map_err(|error| format!("{url} can't be used: {error}"))
    }

    /// Tries each right of this node, on objects that it deletes again.
    pub(super) async fn probe_rights(
        &self,
        ProbeStore { url, object }: ProbeStore,
    ) -> StepResult<()> {
        let store = self.host.archive.connect(&url).await?;
        let seen = store.get(&object).await;
        seen.map_err(|error| failed(format!("all nodes must see the same objects, but {error}")))?;
        let folder = format!("{object}-{:016x}", random_u64());
        let own = [format!("{folder}/object")];
        store.put(&own[0], vec![Bytes::from_static(b"Quipu\n")], PutMode::Create).await?;
        let listed = store.list(&folder, Some).await;
        store.delete(&own).await?;
        match listed? == own {
            true => Ok(()),
            false => Err(failed("its listing lacks an object that was just written")),
        }
    }

    async fn probe_store(self: &Arc<Self>, url: &str, is_move: bool) -> StepResult<()> {
        let backup = Backup::new(self.host.archive.connect(url).await?, self.host.archive.folder());
        if is_move && !self.has_recent_round(&backup).await? {
            return Err(failed(
                "it lacks this cluster's last round; copy all objects there first, or begin a new \
                 backup there with `quipu backup enable --anew`",
            ));
        }
        let store = &backup.store;
        let object = format!("probes/{:016x}", random_u64());
        let put = |name, mode| store.put(name, vec![Bytes::from_static(b"Quipu\n")], mode);
        put(&object, PutMode::Overwrite).await?;
        let again = put(&object, PutMode::Create).await;
        let probe = ProbeStore { url: url.to_owned(), object: object.clone() };
        let probes = self.ask_all(Step::Probe(probe), limits::STORE_PROBE_WITHIN).await;
        store.delete(std::slice::from_ref(&object)).await?;
        match again {
            Err(StoreError::Exists(_)) => {}
            Err(error) => return Err(error.into()),
            Ok(()) => return Err(failed("it ignores conditional writes (If-None-Match)")),
        }
        probes.into_iter().try_for_each(|(_, probed)| probed.map(drop))?;
        Ok(put(MARKER, PutMode::Overwrite).await?)
    }

    /// Whether a copied store has a recent manifest. A copy always lags a little, so the last one
    /// is not required here: the rounds wait until the new store has it.
    async fn has_recent_round(&self, backup: &Backup) -> StepResult<bool> {
        let last = self.host.archive.sequence();
        let earlier = (0..u64::BITS).filter_map(|shift| last.checked_sub((1 << shift) - 1));
        for sequence in earlier.filter(|sequence| *sequence > 0).chain([1]) {
            if backup.has_manifest(sequence).await? {
                return Ok(true);
            }
        }
        Ok(last == 0 && backup.latest().await?.is_some())
    }
}

/// Whether a URL names the cluster's store.
pub(super) fn is_own_store(metadata: &MetadataState, url: &str) -> bool {
    let own = metadata.settings().object_store();
    own.is_some_and(|own| own.trim_end_matches('/') == url.trim_end_matches('/'))
}
