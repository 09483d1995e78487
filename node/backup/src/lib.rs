//! A cluster's backup in an object store (docs/adr/0020-object-store.md). It needs no node, so the
//! command line can verify one. The layouts are in docs/formats/backup.md.
//!
//! For each Raft group, the backup has a *chain*: a snapshot, and the entries after it. Each round
//! of uploads ends with a *manifest*, which lists all chains. Only manifests have fixed names, and
//! each is created once, so two leaders can't fork the backup.
//!
//! - here: the manifests; `chain`: reading chains; `writer`: writing them.
//! - `round`: what a manifest says of moments and gaps; `erasures`: what it says of erased keys.
//! - `plan`: what a restore makes; `history`: the chains up to a moment; `cuts`: where they end.
//! - `check`: reads the objects of chains; `verify`: of all manifests, or of a plan.
//! - `collect`: deletes what no kept manifest needs; `successors`: who has taken over.
//!
//! The jobs that call these, and the replicas that begin from a plan, are in `node-archive`.

mod chain;
mod check;
mod collect;
mod cuts;
mod erasures;
mod history;
mod plan;
mod round;
mod successors;
#[cfg(test)]
mod tests;
mod verify;
mod writer;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;
use node_core::codec::{DecodeError, Reader, Writer};
use node_core::ids::ClusterId;
use node_objects::{PutMode, Store, StoreError};
use quipu_proto::peer::v1::{GroupBackup, Manifest};
use uuid::Uuid;

pub use self::chain::{Entry, extend, extend_base, supersedes};
pub use self::check::check_segment;
pub use self::collect::{Collected, Collector};
pub use self::erasures::{add_erasures, erased_keys};
pub use self::round::{
    Deletion, Ended, begin_round, end_round, has_news, is_damaged, is_in_gap, needs_deletions,
    public_gaps,
};
pub use self::verify::Verified;
pub use self::writer::{ObjectWriter, encode_chunk};

const VERSION: u8 = 1;
/// The size limit of a decompressed manifest or plan.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// Concurrent requests of one plan, collection or verification.
const REQUESTS_AT_ONCE: usize = 16;
/// The newest manifests that are tried, before a backup counts as unreadable.
const MANIFESTS_TRIED_MAX: usize = 100;
/// They fit one page of a listing.
const MANIFESTS_LISTED: usize = 900;

pub type BackupResult<T> = Result<T, BackupError>;

/// One backup of one cluster.
#[derive(Clone)]
pub struct Backup {
    pub store: Store,
    pub folder: ClusterId,
    /// The stores of those folders of its [sources](Manifest::sources) that are not in `store`.
    pub others: BTreeMap<ClusterId, Store>,
}

/// The end of a backup.
#[derive(Debug, Default)]
pub struct Newest {
    /// The newest manifest that can be read.
    pub manifest: Option<Manifest>,
    /// The greatest sequence that is taken.
    pub sequence: u64,
    /// Why the later manifests can't be read.
    pub faults: Vec<BackupError>,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum BackupError {
    #[error(transparent)]
    Store(#[from] StoreError),
    #[error("the object {name} can't be read: {reason}")]
    Damaged { name: String, reason: DecodeError },
    /// The backup lacks what was asked for.
    #[error("{0}")]
    Missing(String),
}

/// Shows milliseconds since 1970 as the command line takes them.
pub struct Moment(pub u64);

impl Backup {
    #[must_use]
    pub fn new(store: Store, folder: ClusterId) -> Self {
        Self { store, folder, others: BTreeMap::new() }
    }

    /// The backups in a store whose folders begin with `id`, or else those of the cluster `id`.
    pub async fn find(store: &Store, id: &str) -> BackupResult<Vec<Backup>> {
        let folders = store.folders().await?;
        let folders = Vec::from_iter(folders.iter().filter_map(|name| Uuid::parse_str(name).ok()));
        let mut found =
            Vec::from_iter(folders.iter().filter(|folder| folder.to_string().starts_with(id)));
        // A cluster's later folders begin like its id.
        if let Some(cluster) = Uuid::parse_str(id).ok().filter(|_| found.is_empty()) {
            found.extend(
                folders.iter().filter(|folder| folder.as_u64_pair().0 == cluster.as_u64_pair().0),
            );
        }
        Ok(found.into_iter().map(|folder| Backup::new(store.clone(), ClusterId(*folder))).collect())
    }

    /// Says what is wrong with `url` if its store has no backup of any cluster.
    pub async fn why_none(store: &Store, url: &str) -> BackupResult<Option<String>> {
        if !Self::find(store, "").await?.is_empty() {
            return Ok(None);
        }
        Ok(Some(match url.trim_end_matches('/').rsplit_once('/') {
            _ if store.folders().await?.is_empty() => format!("{url} is missing or empty"),
            Some((parent, id)) if Uuid::parse_str(id).is_ok() => {
                format!("{url} is one folder of a store; name {parent}, with --cluster {id}")
            }
            _ => format!("{url} has no folder of a cluster's backup"),
        }))
    }

    /// The newest manifest that can be read; `None` before the first round.
    pub async fn latest(&self) -> BackupResult<Option<Manifest>> {
        Ok(self.newest().await?.manifest)
    }

    /// Fails if there are manifests, but none that can be read.
    pub async fn newest(&self) -> BackupResult<Newest> {
        let sequences = self.last_sequences().await?;
        let mut newest = Newest { sequence: *sequences.last().unwrap_or(&0), ..Newest::default() };
        for sequence in sequences.into_iter().rev().take(MANIFESTS_TRIED_MAX) {
            match self.manifest(sequence).await {
                Ok(manifest) => return Ok(Newest { manifest: Some(manifest), ..newest }),
                Err(error) if error.is_loss() => newest.faults.push(error),
                Err(error) => return Err(error),
            }
        }
        newest.faults.first().cloned().map_or(Ok(newest), Err)
    }

    /// The sequences of at least the last manifests, ascending. A week can have 600,000, so they
    /// are not all listed.
    async fn last_sequences(&self) -> BackupResult<BTreeSet<u64>> {
        let folder = self.name("manifests");
        let sequence = |name: &String| name.rsplit('/').next()?.parse::<u64>().ok();
        let some = self.store.list_some(&folder, MANIFESTS_LISTED).await?;
        let mut sequences = BTreeSet::from_iter(some.iter().filter_map(sequence));
        if some.len() == MANIFESTS_LISTED {
            // A lost manifest can end this search early, which only makes the listing longer.
            let mut found = sequences.last().copied().unwrap_or(0);
            for step in (6..24).rev().map(|power| 1 << power) {
                if self.has_manifest(found + step).await? {
                    found += step;
                }
            }
            let after = self.name(&manifest_name(found.saturating_sub(MANIFESTS_TRIED_MAX as u64)));
            let last = self.store.list_after(&folder, &after).await?;
            sequences.extend(last.iter().filter_map(sequence));
        }
        Ok(sequences)
    }

    pub async fn manifest(&self, sequence: u64) -> BackupResult<Manifest> {
        let name = manifest_name(sequence);
        let manifest: Manifest = self.get_message(&name).await?;
        let reason = DecodeError::Invalid { what: "manifest", reason: "it is another round's" };
        (manifest.sequence == sequence).then_some(manifest).ok_or(self.damaged(&name)(reason))
    }

    /// Whether the store has this manifest. That shows that it is the store which got that round.
    pub async fn has_manifest(&self, sequence: u64) -> BackupResult<bool> {
        self.has_object(&manifest_name(sequence)).await
    }

    async fn has_object(&self, object: &str) -> BackupResult<bool> {
        match self.store.get_range(&self.name(object), 0..1).await {
            Err(StoreError::NotFound(_)) => Ok(false),
            Ok(_) | Err(StoreError::CutShort(_)) => Ok(true),
            Err(error) => Err(error.into()),
        }
    }

    /// Fails if its sequence is taken.
    pub async fn publish(&self, manifest: &Manifest) -> BackupResult<()> {
        self.put_message(&manifest_name(manifest.sequence), manifest).await
    }

    /// The last of these manifests that was finished at `ms`, and is not lost.
    pub async fn finished_by(
        &self,
        sequences: RangeInclusive<u64>,
        ms: u64,
    ) -> BackupResult<Option<Manifest>> {
        let (mut low, mut high) = (*sequences.start(), sequences.end() + 1);
        let mut found = None;
        while low < high {
            let middle = low.midpoint(high);
            match self.first_readable((low..=middle).rev()).await? {
                Some(manifest) if manifest.finished_ms > ms => high = manifest.sequence,
                earlier => (low, found) = (middle + 1, earlier.or(found)),
            }
        }
        Ok(found)
    }

    async fn first_readable(
        &self,
        sequences: impl Iterator<Item = u64> + Send,
    ) -> BackupResult<Option<Manifest>> {
        for sequence in sequences {
            match self.manifest(sequence).await {
                Err(error) if error.is_loss() => {}
                read => return read.map(Some),
            }
        }
        Ok(None)
    }

    /// An object's name in the store.
    fn name(&self, object: &str) -> String {
        format!("{}/{object}", self.folder.0)
    }

    fn store_of(&self, folder: ClusterId) -> &Store {
        self.others.get(&folder).unwrap_or(&self.store)
    }

    fn damaged(&self, object: &str) -> impl Fn(DecodeError) -> BackupError + use<> {
        let name = self.name(object);
        move |reason| BackupError::Damaged { name: name.clone(), reason }
    }

    async fn put_message(&self, object: &str, message: &impl prost::Message) -> BackupResult<()> {
        let parts = vec![encode_message(message)];
        Ok(self.store.put(&self.name(object), parts, PutMode::Create).await?)
    }

    async fn get_message<T: prost::Message + Default>(&self, object: &str) -> BackupResult<T> {
        decode_message(self.store.get(&self.name(object)).await?).map_err(self.damaged(object))
    }
}

impl BackupError {
    /// Whether the store has answered, and an object is missing or damaged.
    #[must_use]
    pub fn is_loss(&self) -> bool {
        self.object().is_some()
    }

    /// The object that is missing or damaged.
    fn object(&self) -> Option<&str> {
        match self {
            Self::Store(StoreError::NotFound(name) | StoreError::CutShort(name))
            | Self::Damaged { name, .. } => Some(name),
            Self::Store(StoreError::Exists(_) | StoreError::Failed(_)) | Self::Missing(_) => None,
        }
    }
}

/// The cluster that has written a manifest into `folder`.
#[must_use]
pub fn cluster_of(manifest: &Manifest, folder: ClusterId) -> ClusterId {
    Uuid::from_slice(&manifest.cluster_id).map_or(folder, ClusterId)
}

/// The other stores that have segments of a manifest's partitions, each with such a folder.
pub fn sources_of(manifest: &Manifest) -> impl Iterator<Item = (ClusterId, &str)> {
    let sources = manifest.sources.iter();
    sources.filter_map(|(folder, url)| Some((ClusterId(folder.parse().ok()?), url.as_str())))
}

/// The moment through which a manifest has all groups; `None` if it lacks one.
#[must_use]
pub fn through_ms(manifest: &Manifest) -> Option<u64> {
    Some(manifest.through_ms).filter(|ms| *ms > 0)
}

/// The newest moment that can be restored once `next` follows `latest`. If its groups differ, the
/// slowest must have reached the others' last round, whose entries may have causes in it.
fn restorable_ms(next: &Manifest, latest: &Manifest) -> u64 {
    let moments =
        |manifest: &Manifest| Vec::from_iter(manifest.groups.iter().map(|group| group.through_ms));
    let has_caught_up = moments(next).iter().min() >= moments(latest).iter().max();
    let has_no_gap = next.groups.iter().all(|group| group.gap_ms < latest.through_ms.max(1));
    let before = moments(latest).into_iter().min().filter(|_| has_caught_up && has_no_gap);
    let common = common_ms(next.groups.iter()).filter(|_| is_past_gaps(latest));
    common.or(before).unwrap_or(0).max(latest.through_ms)
}

/// Whether every group was uploaded in or after the round of the last gap. Until then, a base may
/// have effects whose causes another group lacks, and no entries show that.
fn is_past_gaps(manifest: &Manifest) -> bool {
    let gap_ms = manifest.groups.iter().map(|group| group.gap_ms).max();
    manifest.groups.iter().map(uploaded_ms).min() >= gap_ms
}

/// The last round that has uploaded a group to its end.
fn uploaded_ms(group: &GroupBackup) -> u64 {
    group.through_ms.max(group.gap_ms)
}

/// The moment of the round that has last uploaded all these groups, if it is the same for all.
fn common_ms<'a>(mut groups: impl Iterator<Item = &'a GroupBackup> + Clone) -> Option<u64> {
    let ms = groups.clone().next()?.through_ms;
    groups.all(|group| group.through_ms == ms && group.gap_ms < ms).then_some(ms)
}

#[must_use]
pub fn group_in(manifest: &Manifest, group: u32) -> Option<&GroupBackup> {
    manifest.groups.get(manifest.groups.binary_search_by_key(&group, |backup| backup.group).ok()?)
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let time = chrono::DateTime::from_timestamp_millis(self.0.try_into().unwrap_or(i64::MAX));
        let time = time.unwrap_or(chrono::DateTime::<chrono::Utc>::MAX_UTC);
        f.write_str(&time.to_rfc3339_opts(chrono::SecondsFormat::Millis, true))
    }
}

fn manifest_name(sequence: u64) -> String {
    format!("manifests/{sequence:012}")
}

/// Encodes a message as an object stores it: a version, the compressed message, and a checksum.
#[must_use]
pub fn encode_message(message: &impl prost::Message) -> Bytes {
    let compressed = zstd::bulk::compress(&message.encode_to_vec(), 1);
    let mut writer = Writer::default();
    writer.u8(VERSION);
    writer.raw(&compressed.expect("any bytes can be compressed"));
    writer.finish_with_checksum()
}

/// Reads what [`encode_message`] wrote.
pub fn decode_message<T: prost::Message + Default>(bytes: Bytes) -> Result<T, DecodeError> {
    let mut reader = Reader::with_checksum("manifest", VERSION, bytes)?;
    let compressed = reader.raw(reader.remaining())?;
    let size = zstd::zstd_safe::get_frame_content_size(&compressed).ok().flatten();
    let size =
        size.and_then(|size| usize::try_from(size).ok()).filter(|size| *size <= MESSAGE_BYTES_MAX);
    let plain = size.and_then(|size| zstd::bulk::decompress(&compressed, size).ok());
    let message = plain.and_then(|plain| T::decode(Bytes::from(plain)).ok());
    message.ok_or_else(|| reader.invalid("it is malformed"))
}
