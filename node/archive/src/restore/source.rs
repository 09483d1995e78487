//! Chooses the backup that a restore reads, makes its plan and checks its objects. It changes
//! nothing, and needs only read access.

use std::collections::{BTreeMap, BTreeSet};

use node_backup::{Backup, Moment, add_erasures, cluster_of, erased_keys, sources_of, through_ms};
use node_core::access::SYSTEM_TOPIC_IDS;
use node_core::groups::{CommitOffsets, GroupCommand};
use node_core::ids::{ClusterId, TopicName};
use node_core::limits::BACKUP_SOURCES_MAX;
use node_core::metadata::{MetadataState, TopicRecord};
use quipu_proto::peer::v1::{Manifest, RestorePlan};
use quipu_proto::v1::{RestoreProgress, RestoreRequest};
use uuid::Uuid;

use super::{Asked, Progress, count};
use crate::Restorer;
use crate::store::is_own_store;
use crate::{StepResult, refused};

/// A restore whose objects are all there.
pub(super) struct Checked {
    pub source: Backup,
    /// The URL of the source's store.
    pub url: String,
    pub plan: RestorePlan,
    /// The source's metadata at the time that the plan restores.
    pub metadata: MetadataState,
    /// The URLs of the folders that its partitions need.
    pub folders: BTreeMap<ClusterId, String>,
    pub summary: RestoreProgress,
}

/// The backups that have gone on from a restore's source, with their newest moments.
type Successors = BTreeMap<ClusterId, Option<u64>>;

impl Restorer<'_> {
    pub(super) async fn check_restore(
        self,
        asked @ Asked { request, options }: &Asked,
        shown: &Progress,
    ) -> StepResult<Checked> {
        let own = self.backups.linearizable_metadata().await?;
        check_free(&own, request)?;
        let url = Some(request.store.as_str())
            .filter(|url| !url.is_empty())
            .or(own.settings().object_store());
        let url =
            url.ok_or_else(|| refused("this cluster has no object store; name one with --from"))?;
        let step = "it reads the backup, and checks its objects".to_owned();
        drop(shown.send_replace(Ok(RestoreProgress { step, ..RestoreProgress::default() })));
        // So that the backup has the topic's last records, or a new topic at all.
        if is_own_store(&own, url) && !request.topic.is_empty() {
            self.backups.try_to_back_up().await;
        }
        let (source, latest) = self.choose_source(url, request).await?;
        let source = self.open_sources(source, &latest).await?;
        let (mut plan, folders) = source.checked_plan(request, options).await?;
        let metadata = MetadataState::decode_snapshot(plan.metadata.clone())?;
        if let Some(name) = options.without.iter().find(|name| !has_topic(&latest, name)) {
            return Err(refused(format!("--without {name}: the backup has no such topic")));
        }
        let successors = self.add_successors(&source, &mut plan, &metadata).await?;
        let urls = BTreeMap::from_iter(sources_of(&latest));
        let folders =
            folders.into_iter().chain(metadata.backup().predecessors()).chain([source.folder]);
        let folders = folders
            .map(|folder| (folder, urls.get(&folder).copied().unwrap_or(url).to_owned()))
            .collect();
        let is_shared = own.settings().object_store().is_none() || is_own_store(&own, url);
        let cluster = cluster_of(&latest, source.folder);
        let mut summary = summary_of(&plan, cluster);
        summary.takes_over = request.topic.is_empty()
            && cluster != self.host.cluster_id()
            && (options.take_over || (is_shared && !options.rehearse));
        if summary.takes_over {
            summary.notes.extend(check_superseded(asked, &successors)?);
        }
        if request.topic.is_empty() {
            summary.users.extend(metadata.access().users.keys().cloned());
        }
        let mut checked = Checked { source, url: url.to_owned(), plan, metadata, folders, summary };
        checked.summary.notes.extend(self.topics_to_create(asked, &checked, "")?.1);
        Ok(checked)
    }

    /// Adds the erasures of this cluster to a plan. Returns the last one that it knows of.
    pub(super) async fn add_own_erasures(
        self,
        plan: &mut RestorePlan,
        source: &MetadataState,
    ) -> StepResult<u64> {
        // BEFORE the manifest is read: the metadata forgets a key once a manifest has it.
        let own = self.backups.linearizable_metadata().await?;
        let mut keys = Vec::from_iter(erased_keys(&own, 0));
        if self.host.archive.is_on() && own.erasure_id_last() > 0 {
            let backup = self.host.archive.proven().await?;
            keys.extend(erasures_of(backup.latest().await?.unwrap_or_default(), backup.folder));
        }
        add_erasures(plan, source, &keys);
        Ok(own.erasure_id_last())
    }

    /// The backup that a stored plan reads.
    pub(super) async fn source_of(self, plan: &RestorePlan, name: &str) -> StepResult<Backup> {
        let folder = Uuid::from_slice(&plan.folder).map_or(folder_of(name)?.0, ClusterId);
        let url = plan.request.as_ref().map_or("", |request| &request.store);
        // It may be a copy of this cluster's own folder.
        let store = match folder == self.host.archive.folder() && !url.is_empty() {
            true => self.host.archive.connect(url).await?,
            false => self.host.archive.store_of(folder).await?,
        };
        Ok(Backup::new(store, folder))
    }

    /// This cluster's backup, unless the request names a store or a cluster.
    async fn choose_source(
        self,
        url: &str,
        request: &RestoreRequest,
    ) -> StepResult<(Backup, Manifest)> {
        let store = self.host.archive.connect(url).await.map_err(refused)?;
        let topic = &request.topic;
        let own = self.host.archive.folder();
        let mut found = Vec::new();
        let is_named = !request.cluster_id.is_empty();
        let mut backups = match Backup::find(&store, &request.cluster_id).await {
            // A client would repeat the call without an end, and hide the cause.
            Err(error) if topic.is_empty() => {
                return Err(refused(format!("{url} can't be read: {error}")));
            }
            found => found?,
        };
        if backups.is_empty()
            && let Some(why) = Backup::why_none(&store, url).await?
        {
            return Err(refused(why));
        }
        backups.sort_by_key(|backup| backup.folder != own);
        let mut fault = None;
        let mut since_ms = 0;
        for backup in backups {
            let latest = match backup.latest().await {
                Err(error) if error.is_loss() => fault.replace(error).and(None),
                latest => latest?,
            };
            if let Some(latest) = latest.as_ref().filter(|_| backup.folder == own) {
                since_ms = latest.since_ms;
            }
            let is_whole =
                |manifest: &Manifest| through_ms(manifest).is_some() && has_topic(manifest, topic);
            match latest.filter(is_whole) {
                Some(latest) if backup.folder == own && !topic.is_empty() => {
                    return Ok((backup, latest));
                }
                Some(latest) if backup.folder != own || is_named => found.push((backup, latest)),
                _ => {}
            }
        }
        let is_chosen = is_named || !request.store.is_empty() || topic.is_empty();
        let names = found.iter().map(|(backup, latest)| {
            format!("{} (through {})", backup.folder, Moment(latest.through_ms))
        });
        let names = Vec::from_iter(names).join(", ");
        Err(match (found.len(), fault) {
            (1, None) if is_chosen => return Ok(found.remove(0)),
            (0, Some(fault)) => fault.into(),
            (0, _) if topic.is_empty() => {
                refused(format!("{url} has no complete backup of another cluster"))
            }
            // A deleted topic leaves the backup with the last of its moments.
            (0, _) if request.at_ms.is_some_and(|at_ms| at_ms < since_ms) => refused(format!(
                "the backup begins at {}, and has no topic {topic} since then",
                Moment(since_ms)
            )),
            (0, _) => refused(format!("{url} has no complete backup with a topic {topic}")),
            _ if is_chosen => {
                refused(format!("choose one of these backups with --cluster: {names}"))
            }
            _ => refused(format!(
                "this cluster's backup has no topic {topic}; --cluster chooses one that has: \
                 {names}"
            )),
        })
    }

    /// Opens the stores from which this cluster would read a backup's segments.
    async fn open_sources(self, mut backup: Backup, latest: &Manifest) -> StepResult<Backup> {
        for (folder, url) in sources_of(latest) {
            backup.others.extend(self.host.archive.connect(url).await.map(|store| (folder, store)));
        }
        if self.host.archive.is_on() && !backup.others.is_empty()
            || backup.folder == self.host.archive.folder()
        {
            backup
                .others
                .extend(self.host.archive.backup().await.map(|own| (own.folder, own.store)));
        }
        Ok(backup)
    }

    /// Adds the erasures of all clusters that have gone on from the source.
    async fn add_successors(
        self,
        source: &Backup,
        plan: &mut RestorePlan,
        metadata: &MetadataState,
    ) -> StepResult<Successors> {
        let mut found = Successors::new();
        let mut open = vec![source.clone()];
        let mut seen = BTreeSet::from([source.folder]);
        while let Some(backup) = open.pop().filter(|_| seen.len() <= BACKUP_SOURCES_MAX) {
            for successor in backup.successors().await? {
                let folder = ClusterId(Uuid::from_slice(&successor.folder).unwrap_or_default());
                if !seen.insert(folder) || folder == self.host.archive.folder() {
                    continue;
                }
                let read = async {
                    let later = match successor.url.as_str() {
                        "" => Backup::new(backup.store.clone(), folder),
                        url => Backup::new(self.host.archive.connect(url).await?, folder),
                    };
                    later.latest().await.map(|latest| (later, latest))
                };
                let newest_ms = found.entry(folder).or_default();
                let note = match read.await {
                    Ok((later, Some(latest))) => {
                        *newest_ms = through_ms(&latest);
                        let through = Moment(latest.through_ms);
                        add_erasures(plan, metadata, &erasures_of(latest, folder));
                        open.push(later);
                        format!("the backup {folder} goes on from this one, through {through}")
                    }
                    Err(error) if successor.url.is_empty() && !error.is_loss() => {
                        return Err(error.into());
                    }
                    _ => format!(
                        "the backup {folder} went on from this one, and can't be read: keys that \
                         were erased there come back"
                    ),
                };
                plan.notes.push(note);
            }
        }
        Ok(found)
    }
}

/// A take-over fences only its source, so the cluster of a later backup would go on beside this
/// one. Refuses a take-over of the newest moment then; otherwise returns warnings.
fn check_superseded(asked: &Asked, successors: &Successors) -> StepResult<Vec<String>> {
    let newest = successors.iter().filter_map(|(folder, ms)| Some(((*ms)?, folder))).max();
    if let Some((newest_ms, folder)) = newest
        && asked.options.take_over
        && asked.request.at_ms.is_none()
    {
        return Err(refused(format!(
            "the backup {folder} goes on from this one, through {}; take over from it with \
             --cluster {folder}, or stop its cluster and name an earlier moment with --at",
            Moment(newest_ms)
        )));
    }
    let warning = |folder| format!("the cluster of the backup {folder} is not fenced: stop it");
    Ok(successors.keys().map(warning).collect())
}

/// What callers are told of a plan.
pub(super) fn summary_of(plan: &RestorePlan, cluster: ClusterId) -> RestoreProgress {
    let mut notes = plan.notes.clone();
    notes.extend((!plan.removed_users.is_empty()).then(|| {
        let users = plan.removed_users.join(", ");
        format!("these users were removed after the moment, and come back: {users}")
    }));
    notes.extend((plan.removed_grants > 0).then(|| {
        let count = plan.removed_grants;
        format!("rules, tokens and passwords that were revoked since, and come back: {count}")
    }));
    RestoreProgress {
        cluster_id: cluster.to_string(),
        at_ms: plan.at_ms,
        topics: plan.topics.iter().map(|topic| topic.new_name.clone()).collect(),
        partitions: count(plan.topics.iter().map(|topic| topic.partitions.len()).sum()),
        groups: count(BTreeSet::from_iter(commits_of(plan).map(|commit| commit.group)).len()),
        notes,
        ..RestoreProgress::default()
    }
}

pub(super) fn commits_of(plan: &RestorePlan) -> impl Iterator<Item = CommitOffsets> {
    plan.offsets.iter().filter_map(|command| match GroupCommand::decode(command.clone()) {
        Ok(GroupCommand::Commit(commit)) => Some(commit),
        _ => None,
    })
}

/// The folder and the id in the name of a plan.
pub(super) fn folder_of(plan: &str) -> StepResult<(ClusterId, &str)> {
    let parsed =
        plan.split_once('/').and_then(|(folder, id)| Some((ClusterId(folder.parse().ok()?), id)));
    parsed.ok_or_else(|| refused(format!("{plan} is no plan")))
}

/// The topics that are in the way of a restore.
pub(super) fn in_the_way<'a>(
    metadata: &'a MetadataState,
    request: &'a RestoreRequest,
) -> impl Iterator<Item = (&'a TopicName, &'a TopicRecord)> {
    let target = if request.new_name.is_empty() { &request.topic } else { &request.new_name };
    metadata.topics().iter().filter(move |(name, topic)| match target.as_str() {
        "" => !SYSTEM_TOPIC_IDS.contains(&topic.id),
        target => name.as_str() == target,
    })
}

fn check_free(metadata: &MetadataState, request: &RestoreRequest) -> StepResult<()> {
    let Some((name, _)) = in_the_way(metadata, request).next() else { return Ok(()) };
    Err(refused(match request.topic.as_str() {
        "" => format!(
            "this cluster has the topic {name}; restore into a new cluster, or one topic with \
             --topic"
        ),
        _ => format!(
            "topic {name} exists; give the restored one another name with --as, and if a \
             client has created it again, name a moment before the deletion with --at"
        ),
    }))
}

/// Every manifest has the topic "", which stands for the tables.
fn has_topic(manifest: &Manifest, topic: &str) -> bool {
    manifest.groups.iter().any(|group| group.topic == topic)
        || manifest.deleted.iter().any(|deleted| deleted.topic == topic)
}

/// The manifest's erased keys, each with the cluster that assigned its erasure id.
fn erasures_of(manifest: Manifest, folder: ClusterId) -> Vec<quipu_proto::peer::v1::ErasedKey> {
    let cluster = cluster_of(&manifest, folder);
    let mut keys = manifest.erasures;
    keys.iter_mut()
        .filter(|key| key.cluster_id.is_empty())
        .for_each(|key| key.cluster_id = cluster.into());
    keys
}
