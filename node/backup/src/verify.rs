//! Verifies a backup without its cluster: reads what each kept manifest names, and checks its
//! hashes. Manifests share most of their objects, and each is read once.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use node_core::blocks::{Block, BlockCursor, RemoteSegment, SegmentName};
use node_core::codec::DecodeError;
use node_core::groups::GroupTable;
use node_core::ids::{ClusterId, GroupId};
use node_core::metadata::MetadataState;
use node_core::partition::{CleanStep, LogCommand, PartitionState, Sealed, SnapshotPage};
use node_objects::StoreError;
use quipu_proto::peer::v1::{Chain, Chunk};
use quipu_proto::v1::RestoreRequest;

use crate::{Backup, BackupError, BackupResult, REQUESTS_AT_ONCE, through_ms};

/// Remote segments that are in memory at a time.
const SEGMENTS_AT_ONCE: usize = 4;

#[derive(Debug, Default)]
pub struct Verified {
    pub since_ms: u64,
    pub through_ms: u64,
    pub topics: usize,
    /// Of all chains and segments.
    pub bytes: u64,
    /// Empty if the backup is whole.
    pub faults: BTreeSet<String>,
}

/// One verification. It goes from the newest manifest to the oldest.
struct Walk<'a> {
    backup: &'a Backup,
    is_quick: bool,
    sequence: u64,
    sequence_latest: u64,
    /// The listings of the clusters' folders.
    objects: BTreeMap<ClusterId, BTreeSet<String>>,
    /// The bases and chunks that were seen, by object and position.
    parts: BTreeSet<(String, u64)>,
    segments: BTreeSet<SegmentName>,
    bytes: u64,
    /// Each with the newest manifest that has it.
    faults: BTreeMap<String, u64>,
}

impl Backup {
    /// With `is_quick`, remote segments and earlier manifests' entries are only looked for.
    /// `progress` gets the bytes so far.
    pub async fn verify(
        &self,
        is_quick: bool,
        progress: impl Fn(u64) + Send + Sync,
    ) -> BackupResult<Verified> {
        let incomplete = || BackupError::Missing("its first backup is not complete".to_owned());
        let latest = self.latest().await?.filter(|it| it.since_ms > 0).ok_or_else(incomplete)?;
        let through_ms = through_ms(&latest).ok_or_else(incomplete)?;
        let mut walk = Walk {
            backup: self,
            is_quick,
            sequence: latest.sequence,
            sequence_latest: latest.sequence,
            objects: BTreeMap::new(),
            parts: BTreeSet::new(),
            segments: BTreeSet::new(),
            bytes: 0,
            faults: BTreeMap::new(),
        };
        walk.note(self.plan(&RestoreRequest::default()).await);
        let reads = (latest.oldest..=latest.sequence).rev().map(|it| self.manifest(it));
        let mut manifests = stream::iter(Vec::from_iter(reads)).buffered(REQUESTS_AT_ONCE);
        while let Some(manifest) = manifests.next().await {
            for group in walk.note(manifest).unwrap_or_default().groups {
                walk.check_chain(GroupId(group.group), &group.chain.unwrap_or_default()).await?;
                progress(walk.bytes);
            }
            walk.sequence -= 1;
        }
        // A running cluster deletes what leaves its window meanwhile.
        let oldest = self.latest().await?.map_or(0, |latest| latest.oldest);
        walk.faults.retain(|_, sequence| *sequence >= oldest);
        let topics = latest.groups.iter().map(|it| &it.topic).filter(|topic| !topic.is_empty());
        Ok(Verified {
            since_ms: latest.since_ms,
            through_ms,
            topics: BTreeSet::from_iter(topics).len(),
            bytes: walk.bytes,
            faults: walk.faults.into_keys().collect(),
        })
    }

    /// Returns the base's remote segments.
    async fn check_base(&self, group: GroupId, chain: &Chain) -> BackupResult<Vec<RemoteSegment>> {
        let damaged = self.damaged(chain.pages.first().map_or("bases", String::as_str));
        let mut pages = self.pages(chain);
        if let Some(snapshot) = pages.try_next().await? {
            check_snapshot(group, snapshot).map_err(&damaged)?;
        }
        while let Some(page) = pages.try_next().await? {
            match BlockCursor::begins(&page) {
                true => drop(BlockCursor::decode(page).map_err(&damaged)?),
                false => drop(SnapshotPage::decode(page).map_err(&damaged)?),
            }
        }
        self.base_segments(chain).await
    }

    /// Returns the remote segments that its entries add to the chain's base.
    async fn check_chunk(
        &self,
        group: GroupId,
        chain: &Chain,
        chunk: &Chunk,
    ) -> BackupResult<Vec<RemoteSegment>> {
        let mut segments = Vec::new();
        for entry in self.read_chunk(chunk, chain.start..chain.end).await? {
            if group >= GroupId::PARTITION_FIRST
                && let Ok(LogCommand::Clean(clean)) = LogCommand::decode(entry.command)
                && let CleanStep::Store { segment, .. } = clean.step
                && clean.generation >= chain.generation
            {
                segments.push(*segment);
            }
        }
        Ok(segments)
    }

    async fn check_segment(&self, segment: &RemoteSegment) -> BackupResult<()> {
        let (name, range) = (segment.name.to_string(), segment.index_range());
        let object = self.store.get_range(&name, 0..range.end).await?;
        let slice = |range: std::ops::Range<u64>| {
            let at = |position| usize::try_from(position).expect("the object is in memory");
            object.slice(at(range.start)..at(range.end))
        };
        let check = || {
            let index = segment.read_index(slice(range.clone()))?;
            (0..index.block_count()).try_for_each(|number| {
                let block = Block::new(index.block_index(number)?, slice(index.data_range(number)));
                block
                    .map(drop)
                    .ok_or(DecodeError::Invalid { what: "block", reason: "its hash is wrong" })
            })
        };
        check().map_err(|reason| BackupError::Damaged { name, reason })
    }
}

impl Walk<'_> {
    /// Fails only if the store can't be listed.
    async fn check_chain(&mut self, group: GroupId, chain: &Chain) -> BackupResult<()> {
        let (backup, mut segments) = (self.backup, Vec::new());
        if chain.pages.first().is_some_and(|first| self.parts.insert((first.clone(), 0))) {
            self.bytes += chain.page_bytes;
            segments = self.note(backup.check_base(group, chain).await).unwrap_or_default();
        }
        let mut reads = Vec::new();
        for chunk in &chain.chunks {
            if self.parts.insert((chunk.object.clone(), chunk.position)) {
                self.bytes += chunk.bytes;
                // Only entries name the newest segments.
                match self.is_quick && self.sequence < self.sequence_latest {
                    true => self.look_for(backup.cluster, backup.name(&chunk.object)).await?,
                    false => reads.push(backup.check_chunk(group, chain, chunk)),
                }
            }
        }
        let mut reads = stream::iter(reads).buffered(REQUESTS_AT_ONCE);
        while let Some(read) = reads.next().await {
            segments.extend(self.note(read).unwrap_or_default());
        }
        segments.retain(|segment| self.segments.insert(segment.name));
        let mut reads = Vec::new();
        for segment in &segments {
            self.bytes += segment.index_range().end;
            match self.is_quick {
                true => self.look_for(segment.name.cluster, segment.name.to_string()).await?,
                false => reads.push(backup.check_segment(segment)),
            }
        }
        let mut reads = stream::iter(reads).buffered(SEGMENTS_AT_ONCE);
        while let Some(read) = reads.next().await {
            self.note(read);
        }
        Ok(())
    }

    async fn look_for(&mut self, cluster: ClusterId, name: String) -> BackupResult<()> {
        if !self.objects.contains_key(&cluster) {
            let listed = self.backup.store.list(&cluster.0.to_string(), Some).await?;
            self.objects.insert(cluster, listed.into_iter().collect());
        }
        if !self.objects[&cluster].contains(&name) {
            self.note::<()>(Err(StoreError::NotFound(name).into()));
        }
        Ok(())
    }

    fn note<T>(&mut self, result: BackupResult<T>) -> Option<T> {
        let note = |error: BackupError| {
            self.faults.entry(error.to_string()).or_insert(self.sequence);
        };
        result.map_err(note).ok()
    }
}

fn check_snapshot(group: GroupId, snapshot: bytes::Bytes) -> Result<(), DecodeError> {
    match group {
        GroupId::METADATA => MetadataState::decode_snapshot(snapshot).map(drop),
        _ if group < GroupId::PARTITION_FIRST => GroupTable::decode_snapshot(snapshot).map(drop),
        _ => PartitionState::from_checkpoint(Sealed::split(snapshot)?.0).map(drop),
    }
}
