//! Verifies a backup without its cluster: reads all that the newest moment needs and checks its
//! hashes, and looks for the objects of all earlier moments.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use node_core::blocks::{Block, BlockCursor, RemoteSegment};
use node_core::codec::DecodeError;
use node_core::groups::GroupTable;
use node_core::ids::GroupId;
use node_core::metadata::MetadataState;
use node_core::partition::{CleanStep, LogCommand, PartitionState, Sealed, SnapshotPage};
use node_objects::StoreError;
use quipu_proto::peer::v1::{Chain, GroupBackup, Manifest};
use quipu_proto::v1::RestoreRequest;

use crate::{Backup, BackupError, BackupResult, REQUESTS_AT_ONCE, through_ms};

/// Remote segments that are in memory at a time.
const SEGMENTS_AT_ONCE: usize = 4;

#[derive(Debug, Default)]
pub struct Verified {
    pub since_ms: u64,
    pub through_ms: u64,
    pub manifests: u64,
    pub topics: usize,
    /// Of the newest moment's chains and segments.
    pub bytes: u64,
    /// Empty if the backup is whole.
    pub faults: BTreeSet<String>,
}

impl Backup {
    /// With `is_quick`, remote segments are only looked for. `progress` gets the bytes so far.
    pub async fn verify(
        &self,
        is_quick: bool,
        progress: impl Fn(u64) + Send + Sync,
    ) -> BackupResult<Verified> {
        let incomplete = || BackupError::Missing("its first backup is not complete".to_owned());
        let latest = self.latest().await?.ok_or_else(incomplete)?;
        let topics = latest.groups.iter().map(|it| &it.topic).filter(|topic| !topic.is_empty());
        let mut verified = Verified {
            since_ms: latest.since_ms,
            through_ms: through_ms(&latest).ok_or_else(incomplete)?,
            manifests: latest.sequence + 1 - latest.oldest,
            topics: BTreeSet::from_iter(topics).len(),
            ..Verified::default()
        };
        // AFTER the manifest was read, so that it has all objects that this one names.
        let objects = self.store.list(&self.cluster.0.to_string(), Some).await?;
        let mut objects = BTreeSet::from_iter(objects);
        let mut segments = BTreeMap::new();
        for group in &latest.groups {
            let found = verified.note(self.read_chain(group).await).unwrap_or_default();
            segments.extend(found.into_iter().map(|segment| (segment.name, segment)));
            let Chain { page_bytes, chunks, .. } = group.chain.clone().unwrap_or_default();
            verified.bytes += page_bytes + chunks.iter().map(|chunk| chunk.bytes).sum::<u64>();
            progress(verified.bytes);
        }
        for cluster in BTreeSet::from_iter(segments.keys().map(|name| name.cluster)) {
            if cluster != self.cluster {
                objects.extend(self.store.list(&format!("{}/segments", cluster.0), Some).await?);
            }
        }
        let reads = segments.values().map(|it| self.check_segment(it, is_quick, &objects));
        let mut reads = stream::iter(Vec::from_iter(reads)).buffered(SEGMENTS_AT_ONCE);
        while let Some(read) = reads.next().await {
            verified.bytes += verified.note(read).unwrap_or(0);
            progress(verified.bytes);
        }
        verified.note(self.plan(&RestoreRequest::default()).await);
        let faults = self.check_window(&latest, &objects).await;
        // A running cluster deletes what leaves its window meanwhile.
        let oldest = self.latest().await?.map_or(0, |latest| latest.oldest);
        let kept = faults.into_iter().filter(|(_, sequence)| *sequence >= oldest);
        verified.faults.extend(kept.map(|(fault, _)| fault));
        Ok(verified)
    }

    /// Returns the remote segments that the chain names.
    async fn read_chain(&self, group: &GroupBackup) -> BackupResult<Vec<RemoteSegment>> {
        let Some(chain) = &group.chain else { return Ok(Vec::new()) };
        let damaged = self.damaged(chain.pages.first().map_or("entries", String::as_str));
        let mut pages = self.pages(chain);
        if let Some(snapshot) = pages.try_next().await? {
            check_snapshot(GroupId(group.group), snapshot).map_err(&damaged)?;
        }
        while let Some(page) = pages.try_next().await? {
            match BlockCursor::begins(&page) {
                true => drop(BlockCursor::decode(page).map_err(&damaged)?),
                false => drop(SnapshotPage::decode(page).map_err(&damaged)?),
            }
        }
        let mut segments = self.base_segments(chain).await?;
        let mut chunks = self.entries(chain, chain.start..chain.end);
        while let Some(entries) = chunks.try_next().await? {
            for entry in entries.into_iter().filter(|_| !group.topic.is_empty()) {
                if let Ok(LogCommand::Clean(clean)) = LogCommand::decode(entry.command)
                    && let CleanStep::Store { segment, .. } = clean.step
                    && clean.generation >= chain.generation
                {
                    segments.push(*segment);
                }
            }
        }
        Ok(segments)
    }

    /// Returns the segment's size.
    async fn check_segment(
        &self,
        segment: &RemoteSegment,
        is_quick: bool,
        objects: &BTreeSet<String>,
    ) -> BackupResult<u64> {
        let (name, range) = (segment.name.to_string(), segment.index_range());
        if is_quick {
            let missing = StoreError::NotFound(name.clone());
            return if objects.contains(&name) { Ok(range.end) } else { Err(missing.into()) };
        }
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
        check().map(|()| range.end).map_err(|reason| BackupError::Damaged { name, reason })
    }

    /// Reads every kept manifest, and looks for its objects and the segments of its bases. Returns
    /// each fault with the last manifest that has it.
    async fn check_window(
        &self,
        latest: &Manifest,
        objects: &BTreeSet<String>,
    ) -> BTreeMap<String, u64> {
        let sequences = (latest.oldest..latest.sequence).rev();
        let reads = Vec::from_iter(sequences.clone().map(|sequence| self.manifest(sequence)));
        let mut manifests =
            stream::iter(reads).buffered(REQUESTS_AT_ONCE).zip(stream::iter(sequences));
        let (mut bases, mut faults) = (BTreeSet::new(), BTreeMap::new());
        while let Some((manifest, sequence)) = manifests.next().await {
            let mut note =
                |error: BackupError| _ = faults.entry(error.to_string()).or_insert(sequence);
            let groups = manifest.map_err(&mut note).unwrap_or_default().groups;
            for chain in groups.iter().filter_map(|group| group.chain.as_ref()) {
                let named = chain.pages.iter().chain(chain.chunks.iter().map(|it| &it.object));
                let mut names = Vec::from_iter(named.map(|object| self.name(object)));
                if chain.pages.first().is_some_and(|first| bases.insert(first.clone())) {
                    let segments = self.base_segments(chain).await.map_err(&mut note);
                    let own = segments.into_iter().flatten().map(|segment| segment.name);
                    names.extend(
                        own.filter(|it| it.cluster == self.cluster).map(|it| it.to_string()),
                    );
                }
                let missing = names.into_iter().filter(|name| !objects.contains(name));
                missing.for_each(|name| note(StoreError::NotFound(name).into()));
            }
        }
        faults
    }
}

impl Verified {
    fn note<T>(&mut self, result: BackupResult<T>) -> Option<T> {
        result.map_err(|error| self.faults.insert(error.to_string())).ok()
    }
}

fn check_snapshot(group: GroupId, snapshot: bytes::Bytes) -> Result<(), DecodeError> {
    match group {
        GroupId::METADATA => MetadataState::decode_snapshot(snapshot).map(drop),
        _ if group < GroupId::PARTITION_FIRST => GroupTable::decode_snapshot(snapshot).map(drop),
        _ => PartitionState::from_checkpoint(Sealed::split(snapshot)?.0).map(drop),
    }
}
