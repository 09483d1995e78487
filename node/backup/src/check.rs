//! Reads or looks for the objects that chains need, and follows which remote segments those are.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use node_core::blocks::{Block, BlockCursor, Placed, RemoteSegment, SegmentName};
use node_core::codec::DecodeError;
use node_core::groups::GroupTable;
use node_core::ids::{ClusterId, GroupId};
use node_core::metadata::MetadataState;
use node_core::partition::{CleanStep, LogCommand, PartitionState, Sealed, SnapshotPage};
use node_objects::{Store, StoreError};
use quipu_proto::peer::v1::{Chain, Chunk};

use crate::{Backup, BackupError, BackupResult, Entry, REQUESTS_AT_ONCE};

/// Remote segments that are in memory at a time.
const SEGMENTS_AT_ONCE: usize = 4;
/// Concurrent reads of chunks, for each chain that is being checked.
const CHUNKS_AT_ONCE: usize = 4;

/// Checks chains as they grow, and reads each part once.
pub(crate) struct Checker<'a> {
    backup: &'a Backup,
    /// Objects with records are only looked for.
    is_quick: bool,
    /// The listings of the folders, for a quick check.
    listed: BTreeMap<ClusterId, BTreeSet<String>>,
    /// Objects that count as damaged without a read.
    pub known: BTreeMap<String, BackupError>,
    segments: BTreeMap<SegmentName, Option<BackupError>>,
    chains: BTreeMap<u32, Followed>,
    pub bytes: u64,
}

/// What is wrong with one chain.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// The faults of the chain's base and entries.
    pub parts: Vec<BackupError>,
    pub segments: Vec<(RemoteSegment, BackupError)>,
}

/// A chain, as far as it was checked.
#[derive(Default)]
pub(crate) struct Followed {
    /// The base's number and first object.
    base: (u64, Option<String>),
    end: u64,
    faults: Vec<BackupError>,
    bytes: u64,
    /// The segments that a replica has after these entries, by the ends of their offsets.
    pub segments: BTreeMap<u64, RemoteSegment>,
    /// The segments that the last entries have replaced. A restore to a moment among those entries
    /// still needs them.
    replaced: Vec<RemoteSegment>,
    /// The entries through this index don't change the base's blocks.
    sealed_index: u64,
    /// A replica that begins from the base has no earlier offset in its log.
    log_start: u64,
}

impl<'a> Checker<'a> {
    /// Call it AFTER reading the manifests, or a quick check misses their newest objects.
    pub(crate) async fn new(backup: &'a Backup, is_quick: bool) -> BackupResult<Self> {
        let (listed, known, segments, chains) = Default::default();
        let mut checker = Self { backup, is_quick, listed, known, segments, chains, bytes: 0 };
        if is_quick {
            let names = backup.store.list(&backup.folder.to_string(), Some).await?;
            checker.listed.insert(backup.folder, names.into_iter().collect());
        }
        Ok(checker)
    }

    /// A checker of only these chains. Each round adds shared objects of entries, of which a moment
    /// needs few, so it asks for those by name.
    pub(crate) async fn of_chains(
        backup: &'a Backup,
        is_quick: bool,
        chains: &[(u32, &Chain)],
    ) -> BackupResult<Self> {
        let mut checker = Self { is_quick, ..Self::new(backup, false).await? };
        if is_quick {
            checker.list_segments(backup.folder).await?;
            let mut names = backup.store.list(&backup.name("bases"), Some).await?;
            let objects = chains.iter().flat_map(|(_, chain)| &chain.chunks).map(|it| &it.object);
            let shared = BTreeSet::from_iter(objects.filter(|it| it.starts_with("entries/")));
            let probes = Vec::from_iter(shared.iter().map(|object| backup.has_object(object)));
            let found: Vec<bool> =
                stream::iter(probes).buffered(REQUESTS_AT_ONCE).try_collect().await?;
            let found = shared.into_iter().zip(found).filter(|(_, is_found)| *is_found);
            names.extend(found.map(|(object, _)| backup.name(object)));
            checker.listed.entry(backup.folder).or_default().extend(names);
        }
        Ok(checker)
    }

    /// Takes the chains of the next manifest, and returns those that have faults. Fails only if the
    /// store does.
    pub(crate) async fn check(
        &mut self,
        chains: Vec<(u32, &Chain)>,
    ) -> BackupResult<BTreeMap<u32, Faults>> {
        let mut before = std::mem::take(&mut self.chains);
        let checker = &*self;
        let reads =
            chains.into_iter().map(|(group, chain)| {
                let base = (chain.number, chain.pages.first().cloned());
                let known = before.remove(&group).filter(|known| known.base == base);
                async move {
                    checker.follow(group, chain, known).await.map(|followed| (group, followed))
                }
            });
        let reads = stream::iter(Vec::from_iter(reads)).buffered(REQUESTS_AT_ONCE / CHUNKS_AT_ONCE);
        let mut chains: BTreeMap<u32, Followed> = reads.try_collect().await?;
        let new = chains.values().flat_map(Followed::needed);
        let new = new.filter(|segment| !self.segments.contains_key(&segment.name));
        self.check_segments(new.map(|segment| (segment.name, segment)).collect()).await?;
        let mut found = BTreeMap::new();
        for (group, chain) in &mut chains {
            let lost = |segment: &RemoteSegment| {
                Some((segment.clone(), self.segments.get(&segment.name)?.clone()?))
            };
            let segments = Vec::from_iter(chain.needed().filter_map(lost));
            if !segments.is_empty() || !chain.faults.is_empty() {
                found.insert(*group, Faults { parts: chain.faults.clone(), segments });
            }
            self.bytes += std::mem::take(&mut chain.bytes);
        }
        self.chains = chains;
        Ok(found)
    }

    /// The folders of all segments that were checked so far.
    pub(crate) fn folders(&self) -> BTreeSet<ClusterId> {
        self.segments.keys().map(|name| name.cluster).collect()
    }

    async fn follow(
        &self,
        group: u32,
        chain: &Chain,
        known: Option<Followed>,
    ) -> BackupResult<Followed> {
        let backup = self.backup;
        let is_new = known.is_none();
        let base = (chain.number, chain.pages.first().cloned());
        let mut followed = known.unwrap_or(Followed { base, ..Followed::default() });
        let chunks = Vec::from_iter(chain.chunks.iter().filter(|chunk| chunk.end > followed.end));
        let is_partition = group >= GroupId::PARTITION_FIRST.0;
        let is_read = |chunk: &Chunk| {
            !self.is_quick || (is_partition && chunk.changes_segments != Some(false))
        };
        if is_new {
            followed.bytes += chain.page_bytes;
            let mut read = chain.pages.iter().try_for_each(|object| self.look_for(object));
            if read.is_ok()
                && (!self.is_quick || chain.is_remote || chunks.iter().any(|chunk| is_read(chunk)))
            {
                read = followed.read_base(backup, GroupId(group), chain, !self.is_quick).await;
            }
            followed.note(read)?;
        }
        followed.replaced.clear();
        let mut next = followed.end.max(chain.start);
        let reads = chunks.into_iter().map(|chunk| {
            let indexes = next..chain.end;
            let is_read = is_read(chunk);
            next = next.max(chunk.end);
            followed.bytes += chunk.bytes;
            async move {
                self.look_for(&chunk.object)?;
                if is_read { backup.read_chunk(chunk, indexes).await } else { Ok(Vec::new()) }
            }
        });
        let mut reads = stream::iter(Vec::from_iter(reads)).buffered(CHUNKS_AT_ONCE);
        while let Some(read) = reads.next().await {
            let entries = followed.note(read)?.filter(|_| is_partition).unwrap_or_default();
            entries.into_iter().for_each(|entry| followed.apply(entry));
        }
        // The moments before a base's manifest use the base before.
        if is_new {
            followed.replaced.clear();
        }
        Ok(Followed { end: chain.end, ..followed })
    }

    async fn check_segments(
        &mut self,
        new: BTreeMap<SegmentName, &RemoteSegment>,
    ) -> BackupResult<()> {
        self.bytes += new.values().map(|segment| segment.index_range().end).sum::<u64>();
        let backup = self.backup;
        let mut results = Vec::new();
        if self.is_quick {
            for name in new.into_keys() {
                let listed = self.list_segments(name.cluster).await;
                results
                    .push((name, listed.and_then(|()| self.find(name.cluster, name.to_string()))));
            }
        } else {
            let reads = new.into_iter().map(|(name, segment)| async move {
                (name, check_segment(backup.store_of(name.cluster), segment).await)
            });
            results =
                stream::iter(Vec::from_iter(reads)).buffered(SEGMENTS_AT_ONCE).collect().await;
        }
        for (name, result) in results {
            match result {
                // Another store may be gone for good, which must not hide the state of this one.
                Err(error) if !error.is_loss() && !backup.others.contains_key(&name.cluster) => {
                    return Err(error);
                }
                result => drop(self.segments.insert(name, result.err())),
            }
        }
        Ok(())
    }

    /// A folder that can't be listed counts as empty afterwards.
    async fn list_segments(&mut self, folder: ClusterId) -> BackupResult<()> {
        if !self.listed.contains_key(&folder) {
            let listed =
                self.backup.store_of(folder).list(&format!("{folder}/segments"), Some).await;
            self.listed.insert(folder, listed.iter().flatten().cloned().collect());
            listed?;
        }
        Ok(())
    }

    fn look_for(&self, object: &str) -> BackupResult<()> {
        self.find(self.backup.folder, self.backup.name(object))
    }

    fn find(&self, folder: ClusterId, name: String) -> BackupResult<()> {
        match self.known.get(&name) {
            Some(error) => Err(error.clone()),
            None if self.listed.get(&folder).is_none_or(|all| all.contains(&name)) => Ok(()),
            None => Err(StoreError::NotFound(name).into()),
        }
    }
}

impl Followed {
    /// Reads the snapshot and the segments of a base, and with `is_whole` all its pages.
    pub(crate) async fn read_base(
        &mut self,
        backup: &Backup,
        group: GroupId,
        chain: &Chain,
        is_whole: bool,
    ) -> BackupResult<()> {
        let damaged = backup.damaged(chain.pages.first().map_or("bases", String::as_str));
        let mut pages = backup.pages(chain);
        if let Some(snapshot) = pages.try_next().await? {
            self.read_snapshot(group, snapshot).map_err(&damaged)?;
        }
        while (is_whole || chain.is_remote)
            && let Some(page) = pages.try_next().await?
        {
            if BlockCursor::begins(&page) {
                for block in BlockCursor::decode(page).map_err(&damaged)?.1 {
                    if let Placed::Remote(segment) = block {
                        self.segments.insert(segment.offsets.end, segment);
                    }
                }
            } else {
                SnapshotPage::decode(page).map_err(&damaged)?;
                if !is_whole {
                    break;
                }
            }
        }
        Ok(())
    }

    fn read_snapshot(&mut self, group: GroupId, snapshot: Bytes) -> Result<(), DecodeError> {
        match group {
            GroupId::METADATA => MetadataState::decode_snapshot(snapshot).map(drop),
            _ if group < GroupId::PARTITION_FIRST => {
                GroupTable::decode_snapshot(snapshot).map(drop)
            }
            _ => {
                let (checkpoint, sealed) = Sealed::split(snapshot)?;
                self.log_start = PartitionState::from_checkpoint(checkpoint)?.next_offset();
                self.sealed_index = sealed.map_or(0, |sealed| sealed.index);
                Ok(())
            }
        }
    }

    fn needed(&self) -> impl Iterator<Item = &RemoteSegment> {
        self.segments.values().chain(&self.replaced)
    }

    fn apply(&mut self, entry: Entry) {
        let Ok(LogCommand::Clean(clean)) = LogCommand::decode(entry.command) else { return };
        let (ends, new) = match clean.step {
            _ if entry.position.index <= self.sealed_index => return,
            CleanStep::Store { segment, .. } => {
                (segment.offsets.start + 1..=segment.offsets.end, Some(*segment))
            }
            CleanStep::Drop { end, .. } => (0..=end, None),
            // The source had a longer log. The replica refuses this step, and so all later ones.
            CleanStep::Localize { end, .. }
                if end < self.log_start
                    && self.segments.keys().any(|segment_end| *segment_end > end) =>
            {
                self.sealed_index = u64::MAX;
                return;
            }
            CleanStep::Localize { .. } => (0..=u64::MAX, None),
            _ => return,
        };
        self.replaced
            .extend(self.segments.extract_if(ends, |_, _| true).map(|(_, segment)| segment));
        self.segments.extend(new.map(|segment| (segment.offsets.end, segment)));
    }

    /// Keeps a loss, and returns any other error.
    fn note<T>(&mut self, result: BackupResult<T>) -> BackupResult<Option<T>> {
        match result {
            Err(error) if error.is_loss() => {
                self.faults.push(error);
                Ok(None)
            }
            result => result.map(Some),
        }
    }
}

/// Reads all of a remote segment, and checks its hashes.
pub async fn check_segment(store: &Store, segment: &RemoteSegment) -> BackupResult<()> {
    let name = segment.name.to_string();
    let range = segment.index_range();
    let object = store.get_range(&name, 0..range.end).await?;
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
