//! A cluster's backup in an object store (docs/adr/0020-object-store.md). It needs no node, so the
//! command line can verify one. The layouts are in docs/formats/backup.md.
//!
//! For each Raft group, the backup has a *chain*: a snapshot, and the entries after it. Each round
//! of uploads ends with a *manifest*, which lists all chains. Only manifests have fixed names, and
//! each is created once, so two leaders can't fork the backup.
//!
//! - here: the manifests; `chain`: reading chains; `writer`: writing them.
//! - `plan`: what a restore makes; `history`: the chains up to a moment; `cuts`: where they end.
//! - `collect`: deletes what no kept manifest needs; `verify`: reads everything.
//!
//! The rounds, and the replicas that begin from a plan, are in `node-replica`.

mod chain;
mod collect;
mod cuts;
mod history;
mod plan;
mod verify;
mod writer;

use std::fmt;
use std::ops::RangeInclusive;

use bytes::Bytes;
use node_core::codec::{DecodeError, Reader, Writer};
use node_core::ids::ClusterId;
use node_objects::{PutMode, Store, StoreError};
use quipu_proto::peer::v1::{GroupBackup, Manifest};
use uuid::Uuid;

pub use self::chain::{Entry, extend};
pub use self::collect::Collector;
pub use self::verify::Verified;
pub use self::writer::{ObjectWriter, encode_chunk};

const VERSION: u8 = 1;
/// Of a decompressed manifest or plan.
const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// Concurrent requests of one plan, collection or verification.
const REQUESTS_AT_ONCE: usize = 16;

pub type BackupResult<T> = Result<T, BackupError>;

/// The backup of one cluster.
#[derive(Clone)]
pub struct Backup {
    pub store: Store,
    pub cluster: ClusterId,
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
    /// The backups in a store whose clusters' ids begin with `id`.
    pub async fn find(store: &Store, id: &str) -> BackupResult<Vec<Backup>> {
        let folders = store.folders().await?.into_iter().filter(|folder| folder.starts_with(id));
        let clusters = folders.filter_map(|folder| Uuid::parse_str(&folder).ok()).map(ClusterId);
        Ok(clusters.map(|cluster| Backup { store: store.clone(), cluster }).collect())
    }

    /// `None` before the first round.
    pub async fn latest(&self) -> BackupResult<Option<Manifest>> {
        let sequence = |name: String| name.rsplit('/').next()?.parse::<u64>().ok();
        match self.store.list(&self.name("manifests"), sequence).await?.into_iter().max() {
            Some(sequence) => self.manifest(sequence).await.map(Some),
            None => Ok(None),
        }
    }

    pub async fn manifest(&self, sequence: u64) -> BackupResult<Manifest> {
        self.get_message(&manifest_name(sequence)).await
    }

    /// Fails if its sequence is taken.
    pub async fn publish(&self, manifest: &Manifest) -> BackupResult<()> {
        self.put_message(&manifest_name(manifest.sequence), manifest).await
    }

    /// The last of these manifests that was finished at `ms`.
    pub async fn finished_by(
        &self,
        sequences: RangeInclusive<u64>,
        ms: u64,
    ) -> BackupResult<Option<Manifest>> {
        let (mut low, mut high, mut found) = (*sequences.start(), sequences.end() + 1, None);
        while low < high {
            let manifest = self.manifest(low.midpoint(high)).await?;
            if manifest.finished_ms <= ms {
                low = low.midpoint(high) + 1;
                found = Some(manifest);
            } else {
                high = low.midpoint(high);
            }
        }
        Ok(found)
    }

    /// An object's name in the store.
    fn name(&self, object: &str) -> String {
        format!("{}/{object}", self.cluster.0)
    }

    fn damaged(&self, object: &str) -> impl Fn(DecodeError) -> BackupError + use<> {
        let name = self.name(object);
        move |reason| BackupError::Damaged { name: name.clone(), reason }
    }

    async fn put_message(&self, object: &str, message: &impl prost::Message) -> BackupResult<()> {
        let compressed = zstd::bulk::compress(&message.encode_to_vec(), 1);
        let mut writer = Writer::default();
        writer.u8(VERSION);
        writer.raw(&compressed.expect("any bytes can be compressed"));
        let parts = vec![writer.finish_with_checksum()];
        Ok(self.store.put(&self.name(object), parts, PutMode::Create).await?)
    }

    async fn get_message<T: prost::Message + Default>(&self, object: &str) -> BackupResult<T> {
        decode_message(self.store.get(&self.name(object)).await?).map_err(self.damaged(object))
    }
}

/// The moment through which a manifest has all groups; `None` if it lacks one.
#[must_use]
pub fn through_ms(manifest: &Manifest) -> Option<u64> {
    Some(manifest.through_ms).filter(|ms| *ms > 0)
}

/// The newest moment that can be restored once `next` follows `latest`. If its groups differ, the
/// slowest must have reached the others' last round, whose entries may have causes in it.
#[must_use]
pub fn restorable_ms(next: &Manifest, latest: &Manifest) -> u64 {
    let moments = |it: &Manifest| Vec::from_iter(it.groups.iter().map(|group| group.through_ms));
    let has_caught_up = moments(next).iter().min() >= moments(latest).iter().max();
    let has_no_gap = next.groups.iter().all(|group| group.gap_ms < latest.through_ms.max(1));
    let before = moments(latest).into_iter().min().filter(|_| has_caught_up && has_no_gap);
    let common = common_ms(next.groups.iter()).filter(|_| is_past_gaps(latest));
    common.or(before).unwrap_or(0).max(latest.through_ms)
}

/// Whether every group was uploaded in or after the round of the last gap. Until then, a base may
/// have effects whose causes another group lacks, and no entries show that.
#[must_use]
pub fn is_past_gaps(manifest: &Manifest) -> bool {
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
    manifest.groups.get(manifest.groups.binary_search_by_key(&group, |it| it.group).ok()?)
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

fn decode_message<T: prost::Message + Default>(bytes: Bytes) -> Result<T, DecodeError> {
    let mut reader = Reader::with_checksum("manifest", VERSION, bytes)?;
    let compressed = reader.raw(reader.remaining())?;
    let size = zstd::zstd_safe::get_frame_content_size(&compressed).ok().flatten();
    let size =
        size.and_then(|size| usize::try_from(size).ok()).filter(|it| *it <= MESSAGE_BYTES_MAX);
    let plain = size.and_then(|size| zstd::bulk::decompress(&compressed, size).ok());
    let message = plain.and_then(|plain| T::decode(Bytes::from(plain)).ok());
    message.ok_or_else(|| reader.invalid("it is malformed"))
}
