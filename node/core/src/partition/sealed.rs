//! The state of a partition whose older records are in [blocks](crate::blocks), and the commands
//! that change it.
//!
//! This state is in no checkpoint: the records below a checkpoint are sealed by entries that follow
//! it. A snapshot has the checkpoint at which the log begins, with the NEWEST sealed state and its
//! blocks. The replica that installs it skips the changes up to [`Sealed::index`] when it applies
//! their entries, and serves no reads until then.

use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use quipu_proof::Frontier;

use super::{Applied, CHECKPOINT_BYTES_MAX, Clean, CleanStep, ErasedKeys, PartitionState};
use crate::blocks::{BlockIndex, RemoteSegment, read_frontier, write_frontier};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::ClusterId;
use crate::position::RaftPosition;
use crate::zoo::{self, Bug};

const VERSION: u8 = 1;
/// Adds [`Remote`] and inherited erasures. Used only if there is one of them.
const VERSION_REMOTE: u8 = 2;
/// Follows the versions of checkpoints.
const SNAPSHOT_VERSION: u8 = 5;

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sealed {
    /// The last entry that could have changed this state.
    pub index: u64,
    /// The last entry that changed a block; 0 before the first.
    pub generation: u64,
    /// The first readable offset.
    pub log_start: u64,
    /// Invariant: the blocks cover exactly these offsets, and the log has all later ones.
    pub offsets: Range<u64>,
    /// The size of all blocks.
    pub bytes: u64,
    /// The entries through this one may be purged.
    pub purge_index: u64,
    /// Some block has no back pointers.
    pub lacks_pointers: bool,
    /// The Merkle tree up to the last block that has a part of it.
    pub frontier: Option<Frontier>,
    pub last_pass: PassResult,
    pub erased: Arc<ErasedKeys>,
    /// Set while there may be a remote segment. No pass makes a local block meanwhile.
    pub remote: Option<Remote>,
}

/// The state of a partition that has remote segments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Remote {
    /// From this offset on, the entries that the log still has are as good as the blocks.
    pub log_from: u64,
    /// The cluster that has uploaded the newest segment.
    pub cluster: ClusterId,
    /// Below this offset, all blocks are in segments of that cluster.
    pub own_end: u64,
}

/// What the cleaner has achieved, and what a later leader needs to plan the next pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PassResult {
    /// Below this offset, no key has two records.
    pub compacted_end: u64,
    /// The size of the blocks below it.
    pub compacted_bytes: u64,
    /// The earliest [`compacted_ms`](crate::blocks::RecordFacts::compacted_ms) in any block.
    pub tombstone_ms: Option<u64>,
    /// The records of the erasures up to this id are in no block, and in no entry that stays.
    pub erased_id_last: u64,
    /// The size of the blocks that the pass has left in the log, as parts of its commands.
    pub copied_bytes: u64,
    /// The pass has visited all blocks, instead of only adding some.
    pub was_full: bool,
    /// All blocks have back pointers.
    pub has_pointers: bool,
}

impl PartitionState {
    /// `None` until the first [`Clean`] command.
    #[must_use]
    pub fn sealed(&self) -> Option<&Arc<Sealed>> {
        self.sealed.as_ref()
    }

    pub fn restore_sealed(&mut self, sealed: Option<Sealed>) {
        self.sealed = sealed.map(Arc::new);
    }

    /// Applies one step of the cleaner, and returns whether it took effect. If so, the caller
    /// stores and deletes the blocks that it names.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply_clean(&mut self, at: RaftPosition, clean: &Clean) -> (Applied, bool) {
        self.advance_to(at);
        let mut applied = Applied { time: self.advance_time(clean.time), ..Applied::default() };
        let (log_start, next_offset) = (self.log_start(), self.next_offset);
        if self.sealed.is_none() {
            let offsets = log_start..log_start;
            self.restore_sealed(Some(Sealed { log_start, offsets, ..Sealed::default() }));
            self.trimmed = 0;
        }
        if clean.step == CleanStep::Checkpoint {
            (applied.checkpoint, applied.checkpoints_removed) = self.make_checkpoint(at);
        }
        if let CleanStep::Restore { keeps_keys } = clean.step {
            applied.producers_removed = self.producers.retain(|id| keeps_keys && id.is_hashed());
        }
        let stored_from = self.retained().stored_from;
        let Some(sealed) = sealed_at(self, at) else { return (applied, false) };
        let is_current = clean.generation == sealed.generation;
        match &clean.step {
            CleanStep::Checkpoint => {}
            CleanStep::Erase { topic, keys } => {
                Arc::make_mut(&mut sealed.erased).add(*topic, keys, next_offset);
            }
            CleanStep::Restore { .. } => {
                Arc::make_mut(&mut sealed.erased).inherit();
                sealed.last_pass.erased_id_last = 0;
            }
            CleanStep::Replace { block, replaced_bytes, frontier } => {
                let BlockIndex { offsets, has_pointers, .. } = &block.index;
                if !is_current || !sealed.adjoins(offsets, next_offset) || sealed.remote.is_some() {
                    return (applied, false);
                }
                sealed.bytes = sealed.bytes.saturating_sub(*replaced_bytes) + block.index.bytes();
                sealed.cover(offsets.end, *has_pointers, frontier.as_ref());
            }
            CleanStep::Store { segment, replaced_bytes, frontier, is_copy } => {
                if !is_current || !sealed.adjoins(&segment.offsets, next_offset) {
                    return (applied, false);
                }
                sealed.note_remote(segment, *is_copy);
                sealed.bytes = sealed.bytes.saturating_sub(*replaced_bytes) + segment.data_bytes;
                sealed.cover(segment.offsets.end, segment.has_pointers, frontier.as_ref());
            }
            CleanStep::Recall { block } => {
                if !is_current || !sealed.recall(&block.index.offsets) {
                    return (applied, false);
                }
            }
            CleanStep::Localize { end, bytes } => {
                if !is_current || !sealed.localize(*end, *bytes, stored_from) {
                    return (applied, false);
                }
            }
            CleanStep::Drop { end, dropped_bytes } => {
                if !is_current || !(sealed.offsets.start..=next_offset).contains(end) {
                    return (applied, false);
                }
                sealed.generation = at.index;
                sealed.offsets = *end..sealed.offsets.end.max(*end);
                sealed.log_start = sealed.log_start.max(*end);
                for bytes in [&mut sealed.bytes, &mut sealed.last_pass.compacted_bytes] {
                    *bytes = bytes.saturating_sub(*dropped_bytes);
                }
            }
            CleanStep::Finish { checkpoint_index, result } => {
                sealed.lacks_pointers &= !(is_current && result.has_pointers);
                let purged =
                    is_current.then(|| purge_sealed(self, *checkpoint_index, &mut applied));
                let Some(sealed) = purged.flatten() else { return (applied, false) };
                sealed.last_pass = *result;
                let erased = Arc::make_mut(&mut sealed.erased);
                erased.forget_through(result.erased_id_last);
                if result.was_full {
                    erased.forget_inherited();
                }
            }
        }
        (applied, true)
    }
}

/// The sealed state for the entry `at` to change; `None` if it has that change already.
pub(super) fn sealed_at(state: &mut PartitionState, at: RaftPosition) -> Option<&mut Sealed> {
    let sealed = Arc::make_mut(state.sealed.as_mut().filter(|it| it.index < at.index)?);
    sealed.index = at.index;
    Some(sealed)
}

/// Lets the log begin at a checkpoint, unless the blocks lack something that its entries have.
pub(super) fn purge_sealed<'a>(
    state: &'a mut PartitionState,
    index: u64,
    applied: &mut Applied,
) -> Option<&'a mut Sealed> {
    let sealed = state.sealed.as_ref()?;
    if index > sealed.purge_index {
        let checkpoint = state.checkpoint_list.find(index)?;
        // Pointers that were added later are in no snapshot until a pass has copied them.
        let has_keys = state.disk.is_some_and(|tables| tables.key_count > 0);
        let is_unsealed = checkpoint.next_offset > sealed.offsets.end;
        if (is_unsealed && !zoo::is(Bug::PurgeBeforeSealed)) || (has_keys && sealed.lacks_pointers)
        {
            return None;
        }
        state.move_start(checkpoint, applied);
    }
    let sealed = Arc::make_mut(state.sealed.as_mut()?);
    sealed.purge_index = sealed.purge_index.max(index);
    Some(sealed)
}

impl Sealed {
    /// The first sealed offset that is not known to be in a remote segment of `cluster`.
    #[must_use]
    pub fn own_end(&self, cluster: ClusterId) -> u64 {
        let own = self.remote.filter(|remote| remote.cluster == cluster);
        own.map_or(0, |remote| remote.own_end).max(self.offsets.start)
    }

    fn adjoins(&self, offsets: &Range<u64>, next_offset: u64) -> bool {
        (self.offsets.start..=self.offsets.end).contains(&offsets.start)
            && offsets.end <= next_offset
    }

    /// Notes that the entry at `index` has put blocks in place up to `end`.
    fn cover(&mut self, end: u64, has_pointers: bool, frontier: Option<&Frontier>) {
        self.generation = self.index;
        self.offsets.end = self.offsets.end.max(end);
        self.lacks_pointers |= !has_pointers;
        if frontier.map(Frontier::size) > self.frontier.as_ref().map(Frontier::size) {
            self.frontier = frontier.cloned();
        }
    }

    fn recall(&mut self, offsets: &Range<u64>) -> bool {
        let is_sealed = self.offsets.start <= offsets.start && offsets.end <= self.offsets.end;
        let Some(remote) = self.remote.as_mut().filter(|_| is_sealed) else { return false };
        (remote.own_end, self.generation) = (remote.own_end.min(offsets.start), self.index);
        true
    }

    /// Refused if the log, which begins at `stored_from`, lacks a record of the forgotten blocks.
    fn localize(&mut self, end: u64, bytes: u64, stored_from: u64) -> bool {
        let Some(remote) = self.remote else { return false };
        let is_in_log = end >= remote.log_from.max(stored_from) && self.frontier.is_none();
        if !(self.offsets.start..=self.offsets.end).contains(&end)
            || (end < self.offsets.end && !is_in_log)
        {
            return false;
        }
        (self.offsets.end, self.bytes, self.remote, self.generation) =
            (end, bytes, None, self.index);
        if bytes == 0 {
            (self.offsets.start, self.log_start) = (end, self.log_start.max(end));
        }
        self.lacks_pointers &= !self.offsets.is_empty();
        // The log has the recalled blocks too, until a pass purges it.
        self.last_pass.copied_bytes = bytes;
        true
    }

    /// Call it BEFORE the offsets grow.
    fn note_remote(&mut self, segment: &RemoteSegment, is_copy: bool) {
        let (cluster, Range { start, end }) = (segment.name.cluster, segment.offsets.clone());
        let (own_end, log_from) =
            (self.own_end(cluster), self.remote.map_or(self.offsets.end, |it| it.log_from));
        self.remote = Some(Remote {
            log_from: if is_copy { log_from } else { log_from.max(end) },
            cluster,
            own_end: if start <= own_end { own_end.max(end) } else { own_end },
        });
    }

    #[must_use]
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        let is_remote = self.remote.is_some() || self.erased.has_inherited();
        writer.u8(if is_remote { VERSION_REMOTE } else { VERSION });
        let Self { index, generation, log_start, bytes, purge_index, .. } = *self;
        let Range { start, end } = self.offsets;
        for number in [index, generation, log_start, start, end, bytes, purge_index] {
            writer.u64(number);
        }
        writer.bool(self.lacks_pointers);
        writer.option(self.frontier.as_ref(), write_frontier);
        self.last_pass.write(&mut writer);
        self.erased.write(&mut writer);
        if is_remote {
            writer.option(self.remote, |writer, remote| {
                writer.u64(remote.log_from);
                remote.cluster.write(writer);
                writer.u64(remote.own_end);
            });
            self.erased.write_inherited(&mut writer);
        }
        writer.finish()
    }

    /// Reads what [`Sealed::encode`] wrote.
    pub fn decode(bytes: Bytes) -> Result<Sealed, DecodeError> {
        let mut reader = Reader::new("sealed state", bytes);
        let version = reader.version_up_to(VERSION_REMOTE)?;
        let mut sealed = Sealed {
            index: reader.u64()?,
            generation: reader.u64()?,
            log_start: reader.u64()?,
            offsets: reader.u64()?..reader.u64()?,
            bytes: reader.u64()?,
            purge_index: reader.u64()?,
            lacks_pointers: reader.bool()?,
            frontier: reader.option(read_frontier)?,
            last_pass: PassResult::read(&mut reader)?,
            erased: Arc::new(ErasedKeys::read(&mut reader)?),
            remote: None,
        };
        if version == VERSION_REMOTE {
            sealed.remote = reader.option(|reader| {
                let (log_from, cluster) = (reader.u64()?, ClusterId::read(reader)?);
                Ok(Remote { log_from, cluster, own_end: reader.u64()? })
            })?;
            Arc::make_mut(&mut sealed.erased).read_inherited(&mut reader)?;
        }
        reader.finish().map(|()| sealed)
    }

    /// The snapshot that has this state and `checkpoint`.
    #[must_use]
    pub fn snapshot(&self, checkpoint: &[u8]) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(SNAPSHOT_VERSION);
        writer.bytes(checkpoint);
        writer.bytes(&self.encode());
        writer.finish_with_checksum()
    }

    /// Splits any snapshot of a partition into its checkpoint and its sealed state.
    pub fn split(snapshot: Bytes) -> Result<(Bytes, Option<Sealed>), DecodeError> {
        if snapshot.first() != Some(&SNAPSHOT_VERSION) {
            return Ok((snapshot, None));
        }
        let mut reader = Reader::with_checksum("snapshot", SNAPSHOT_VERSION, snapshot)?;
        let checkpoint = reader.bytes(CHECKPOINT_BYTES_MAX)?;
        let sealed = Sealed::decode(reader.bytes(CHECKPOINT_BYTES_MAX)?)?;
        reader.finish().map(|()| (checkpoint, Some(sealed)))
    }
}

impl PassResult {
    pub(super) fn write(&self, writer: &mut Writer) {
        writer.u64(self.compacted_end);
        writer.u64(self.compacted_bytes);
        writer.option(self.tombstone_ms, Writer::u64);
        writer.u64(self.erased_id_last);
        writer.u64(self.copied_bytes);
        writer.bool(self.was_full);
        writer.bool(self.has_pointers);
    }

    pub(super) fn read(reader: &mut Reader) -> Result<PassResult, DecodeError> {
        Ok(PassResult {
            compacted_end: reader.u64()?,
            compacted_bytes: reader.u64()?,
            tombstone_ms: reader.option(Reader::u64)?,
            erased_id_last: reader.u64()?,
            copied_bytes: reader.u64()?,
            was_full: reader.bool()?,
            has_pointers: reader.bool()?,
        })
    }
}
