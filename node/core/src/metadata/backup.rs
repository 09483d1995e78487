//! What the cluster knows of its backup without asking the store: its folder, its last round, and
//! the state of its jobs (docs/adr/0023-trust-in-the-store.md). A store that has lost something
//! can't say so, and a restart must forget nothing. Restores are in `restores`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use uuid::Uuid;

use super::erasures::ErasedKey;
use super::lineage::derived_uuid;
use super::{MetadataOutcome, MetadataState};
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::ids::ClusterId;
use crate::limits::{
    BACKUP_NOTE_BYTES_MAX, BACKUP_SOURCES_MAX, ERASED_KEYS_UNRECORDED_MAX, SETTING_VALUE_BYTES_MAX,
};
use crate::settings::Scope;

const CHANGE_BEGIN: u8 = 1;
const CHANGE_ROUND: u8 = 2;
const CHANGE_JOB: u8 = 3;
const CHANGE_FENCE: u8 = 4;
const CHANGE_SOURCE_DELETED: u8 = 5;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BackupRecord {
    /// `None` while the backup's folder has the cluster's id.
    pub(super) folder: Option<ClusterId>,
    /// Of the last manifest; 0 before the first.
    pub sequence: u64,
    /// The entry that has recorded it.
    pub sequence_index: u64,
    /// What that round has reported, as an encoded `BackupStatus`.
    pub status: Bytes,
    pub jobs: BTreeMap<Job, JobState>,
    /// The records of the erasures through this id have left the folder.
    pub erased_id_last: u64,
    /// The other folders in which partitions may have remote segments.
    pub sources: BTreeMap<ClusterId, Source>,
    /// The cluster that has taken over. This one then refuses appends.
    pub successor: Option<ClusterId>,
    /// The erased keys that no manifest has yet.
    pub unrecorded: Arc<Vec<ErasedKey>>,
}

/// What the metadata's leader does for the backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Job {
    Round = 1,
    /// Deletes old objects.
    Collection = 2,
    /// Looks for all objects.
    Check = 3,
    /// Reads all objects.
    Scrub = 4,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobState {
    /// When it last succeeded; 0 if it never has.
    pub done_ms: u64,
    /// Of its last run.
    pub failure: Option<String>,
}

/// The folder of another backup.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Source {
    /// Empty for the cluster's own store, wherever that is moved.
    pub url: String,
    /// This cluster has taken over from that backup, and the folder is not deleted yet. So it may
    /// have records that are erased here.
    pub is_predecessor: bool,
}

/// See [`MetadataCommand::Backup`](super::MetadataCommand::Backup).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BackupCommand {
    /// The command is refused if the backup has another folder by now.
    pub folder: ClusterId,
    pub change: BackupChange,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BackupChange {
    /// Begins a new backup, in a new folder of this store.
    Begin {
        url: String,
        has_predecessor: bool,
    },
    /// A manifest is published, with the erasures through that id.
    Round {
        sequence: u64,
        erasure_id_last: u64,
        status: Bytes,
    },
    /// A job has ended. Only a collection has an `erased_id_last`.
    Job {
        job: Job,
        state: JobState,
        erased_id_last: u64,
    },
    Fence {
        successor: ClusterId,
    },
    /// The operator has deleted a predecessor's folder.
    SourceDeleted {
        folder: ClusterId,
    },
}

impl MetadataState {
    #[must_use]
    pub fn backup(&self) -> &BackupRecord {
        &self.backup
    }

    /// The folder of the store into which the backup goes.
    #[must_use]
    pub fn backup_folder(&self) -> ClusterId {
        self.backup.folder.or(self.cluster_id).unwrap_or(ClusterId(Uuid::nil()))
    }

    /// The store that has a folder.
    #[must_use]
    pub fn store_of(&self, folder: ClusterId) -> Option<&str> {
        let other = self.backup.sources.get(&folder).map(|source| source.url.as_str());
        other.filter(|url| !url.is_empty()).or(self.settings.object_store())
    }
}

pub(super) fn change_backup(
    metadata: &mut MetadataState,
    index: u64,
    command: &BackupCommand,
) -> MetadataOutcome {
    if command.folder != metadata.backup_folder() {
        return MetadataOutcome::SettingsStale;
    }
    let backup = Arc::make_mut(&mut metadata.backup);
    match &command.change {
        BackupChange::Begin { url, has_predecessor } => {
            let old = metadata.settings.object_store().map(str::to_owned);
            let overrides = metadata.settings.overrides(&Scope::Cluster);
            metadata.settings.set(&Scope::Cluster, overrides.with_object_store(Some(url)));
            leave_folder(metadata, old.as_deref(), *has_predecessor);
        }
        BackupChange::Round { sequence, .. } if *sequence < backup.sequence => {}
        BackupChange::Round { sequence, erasure_id_last, status } => {
            (backup.sequence, backup.sequence_index) = (*sequence, index);
            backup.status = status.clone();
            Arc::make_mut(&mut backup.unrecorded).retain(|key| key.id > *erasure_id_last);
        }
        BackupChange::Job { job, state, erased_id_last } => {
            backup.jobs.insert(*job, state.clone());
            backup.erased_id_last = backup.erased_id_last.max(*erased_id_last);
        }
        BackupChange::Fence { successor } => backup.successor = Some(*successor),
        BackupChange::SourceDeleted { folder } => {
            backup.sources.entry(*folder).and_modify(|source| source.is_predecessor = false);
        }
    }
    MetadataOutcome::Configured
}

/// Call it AFTER the store was set, moved or unset; `old` is the one before.
pub(super) fn note_store_change(metadata: &mut MetadataState, old: Option<&str>) {
    match (old, metadata.settings.object_store()) {
        _ if metadata.level < FeatureLevel::BACKUP_RECORD => {}
        (Some(_), None) => leave_folder(metadata, old, false),
        (None, Some(_)) => skip_complete_erasures(metadata),
        (None, None) | (Some(_), Some(_)) => {}
    }
}

/// Gives the backup a new folder, so that no late upload of the old one can disturb it. Its
/// name begins like the cluster's id. `old` is the store of the folder so far.
pub(super) fn leave_folder(metadata: &mut MetadataState, old: Option<&str>, is_predecessor: bool) {
    let (left, url) = (metadata.backup_folder(), metadata.settings.object_store());
    let index = metadata.applied.map_or(0, |applied| applied.index);
    let (_, low) = derived_uuid(&[left.0.as_bytes(), &index.to_be_bytes()]).as_u64_pair();
    let (high, _) = metadata.cluster_id.unwrap_or(left).0.as_u64_pair();
    let BackupRecord { mut sources, mut unrecorded, .. } = BackupRecord::clone(&metadata.backup);
    if let Some(old) = old {
        sources.insert(left, Source { url: String::new(), is_predecessor });
        for source in sources.values_mut().filter(|it| it.url.is_empty() && url != Some(old)) {
            old.clone_into(&mut source.url);
        }
    }
    if !is_predecessor {
        sources.values_mut().for_each(|source| source.is_predecessor = false);
    }
    if url.is_none() {
        unrecorded = Arc::default();
    }
    let folder = Some(ClusterId(Uuid::from_u64_pair(high, low)));
    metadata.backup = Arc::new(BackupRecord { folder, unrecorded, ..BackupRecord::default() });
    add_sources(metadata, sources);
    if !is_predecessor {
        skip_complete_erasures(metadata);
    }
}

/// Beyond the limit, it forgets the folders of the own store first: they need no URL.
pub(super) fn add_sources(metadata: &mut MetadataState, new: BTreeMap<ClusterId, Source>) {
    let sources = &mut Arc::make_mut(&mut metadata.backup).sources;
    let is_new = Vec::from_iter(new.keys().copied());
    for (folder, Source { url, is_predecessor }) in new {
        let known = sources.entry(folder).or_default();
        (known.url, known.is_predecessor) = (url, known.is_predecessor || is_predecessor);
    }
    let rank = |(folder, it): &(&ClusterId, &Source)| {
        (is_new.contains(folder), it.is_predecessor, !it.url.is_empty())
    };
    while sources.len() > BACKUP_SOURCES_MAX
        && let Some((&folder, _)) = sources.iter().min_by_key(rank)
    {
        sources.remove(&folder);
    }
}

/// A new backup never gets the records of those.
fn skip_complete_erasures(metadata: &mut MetadataState) {
    let open = metadata.open_erasures().next().map(|(id, _)| id - 1);
    Arc::make_mut(&mut metadata.backup).erased_id_last = open.unwrap_or(metadata.erasure_id_last());
}

impl BackupRecord {
    /// The successor from a hand-over until a cluster has taken over. It sorts before all others.
    pub const AWAITED_SUCCESSOR: ClusterId = ClusterId(Uuid::nil());

    /// The folders that this cluster has taken over from, and that still exist.
    pub fn predecessors(&self) -> impl Iterator<Item = ClusterId> {
        self.sources.iter().filter(|(_, source)| source.is_predecessor).map(|(folder, _)| *folder)
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.option(self.folder, |writer, folder| folder.write(writer));
        writer.u64(self.sequence);
        writer.u64(self.sequence_index);
        writer.bytes(&self.status);
        writer.count(self.jobs.len());
        self.jobs.iter().for_each(|(job, state)| write_job(writer, *job, state));
        writer.u64(self.erased_id_last);
        write_sources(writer, &self.sources);
        writer.option(self.successor, |writer, successor| successor.write(writer));
        writer.list(&self.unrecorded, ERASED_KEYS_UNRECORDED_MAX, |writer, key| key.write(writer));
    }

    pub(super) fn read(reader: &mut Reader) -> Result<BackupRecord, DecodeError> {
        Ok(BackupRecord {
            folder: reader.option(ClusterId::read)?,
            sequence: reader.u64()?,
            sequence_index: reader.u64()?,
            status: reader.bytes(BACKUP_NOTE_BYTES_MAX)?,
            jobs: reader.list(Job::ALL.len(), 10, read_job)?.into_iter().collect(),
            erased_id_last: reader.u64()?,
            sources: read_sources(reader)?,
            successor: reader.option(ClusterId::read)?,
            unrecorded: reader.list(ERASED_KEYS_UNRECORDED_MAX, 41, ErasedKey::read)?.into(),
        })
    }
}

impl Job {
    pub const ALL: [Job; 4] = [Job::Round, Job::Collection, Job::Check, Job::Scrub];

    /// As status, health and metrics have it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Job::Round => "round",
            Job::Collection => "collection",
            Job::Check => "check",
            Job::Scrub => "scrub",
        }
    }
}

impl BackupCommand {
    pub(super) fn write(&self, writer: &mut Writer) {
        self.folder.write(writer);
        match &self.change {
            BackupChange::Begin { url, has_predecessor } => {
                writer.u8(CHANGE_BEGIN);
                writer.text(url);
                writer.bool(*has_predecessor);
            }
            BackupChange::Round { sequence, erasure_id_last, status } => {
                writer.u8(CHANGE_ROUND);
                writer.u64(*sequence);
                writer.u64(*erasure_id_last);
                writer.bytes(status);
            }
            BackupChange::Job { job, state, erased_id_last } => {
                writer.u8(CHANGE_JOB);
                write_job(writer, *job, state);
                writer.u64(*erased_id_last);
            }
            BackupChange::Fence { successor } => {
                writer.u8(CHANGE_FENCE);
                successor.write(writer);
            }
            BackupChange::SourceDeleted { folder } => {
                writer.u8(CHANGE_SOURCE_DELETED);
                folder.write(writer);
            }
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<BackupCommand, DecodeError> {
        let folder = ClusterId::read(reader)?;
        let change = match reader.u8()? {
            CHANGE_BEGIN => BackupChange::Begin {
                url: reader.text(SETTING_VALUE_BYTES_MAX)?,
                has_predecessor: reader.bool()?,
            },
            CHANGE_ROUND => BackupChange::Round {
                sequence: reader.u64()?,
                erasure_id_last: reader.u64()?,
                status: reader.bytes(BACKUP_NOTE_BYTES_MAX)?,
            },
            CHANGE_JOB => {
                let (job, state) = read_job(reader)?;
                BackupChange::Job { job, state, erased_id_last: reader.u64()? }
            }
            CHANGE_FENCE => BackupChange::Fence { successor: ClusterId::read(reader)? },
            CHANGE_SOURCE_DELETED => {
                BackupChange::SourceDeleted { folder: ClusterId::read(reader)? }
            }
            kind => return Err(reader.unknown_kind(kind)),
        };
        Ok(BackupCommand { folder, change })
    }
}

pub(super) fn write_sources(writer: &mut Writer, sources: &BTreeMap<ClusterId, Source>) {
    writer.count(sources.len());
    for (folder, source) in sources {
        folder.write(writer);
        writer.text(&source.url);
        writer.bool(source.is_predecessor);
    }
}

pub(super) fn read_sources(
    reader: &mut Reader,
) -> Result<BTreeMap<ClusterId, Source>, DecodeError> {
    let sources = reader.list(usize::MAX, 21, |reader| {
        let (folder, url) = (ClusterId::read(reader)?, reader.text(SETTING_VALUE_BYTES_MAX)?);
        Ok((folder, Source { url, is_predecessor: reader.bool()? }))
    })?;
    Ok(sources.into_iter().collect())
}

fn write_job(writer: &mut Writer, job: Job, state: &JobState) {
    writer.u8(job as u8);
    writer.u64(state.done_ms);
    writer.option(state.failure.as_deref(), Writer::text);
}

fn read_job(reader: &mut Reader) -> Result<(Job, JobState), DecodeError> {
    let number = reader.u8()?;
    let job = Job::ALL.into_iter().find(|job| *job as u8 == number);
    let job = job.ok_or_else(|| reader.unknown_kind(number))?;
    let (done_ms, failure) = (reader.u64()?, reader.option(|it| it.text(BACKUP_NOTE_BYTES_MAX))?);
    Ok((job, JobState { done_ms, failure }))
}
