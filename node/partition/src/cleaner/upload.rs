//! Uploads blocks as remote segments: those of a pass, those that are still local or belong to
//! another cluster, and small segments that are merged.
//!
//! Invariant: a segment is in the store BEFORE a command names it, and it begins and ends where
//! the blocks or segments do that it replaces.

use std::ops::Range;

use node_core::blocks::{Block, Placed, RemoteSegment, SegmentName};
use node_core::partition::retention::Retention;
use node_core::partition::{CleanStep, Sealed};
use node_core::zoo::{self, Bug};
use node_objects::PutMode;
use quipu_proof::Frontier;

use super::CleanError;
use crate::BatchReader;
use crate::Cleaner;
use crate::archive::Access;
use node_runtime::admission::Work;
use node_runtime::env::{WorkClass, random_u64};
use node_runtime::limits;

/// Consecutive blocks for one segment.
#[derive(Default)]
pub(super) struct Upload {
    blocks: Vec<Block>,
    pub(super) bytes: u64,
    replaced_bytes: u64,
    frontier: Option<Frontier>,
}

/// Where the blocks of a segment come from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// The log keeps their records, and the segment is confirmed when those are purged.
    Log,
    /// Other blocks, which are the same.
    Blocks,
    /// A full pass, after which the log's records don't count.
    Pass,
}

impl Upload {
    pub(super) fn replacing(replaced_bytes: u64) -> Self {
        Self { replaced_bytes, ..Self::default() }
    }

    pub(super) fn push(&mut self, block: Block, replaced_bytes: u64, frontier: Option<Frontier>) {
        self.bytes += block.index.bytes();
        self.replaced_bytes += replaced_bytes;
        self.frontier = frontier.or(self.frontier.take());
        self.blocks.push(block);
    }

    pub(super) fn offsets(&self) -> Option<Range<u64>> {
        Some(self.blocks.first()?.index.offsets.start..self.blocks.last()?.index.offsets.end)
    }
}

impl Cleaner<'_> {
    /// Uploads one segment of the blocks that this cluster's store lacks. Does nothing while a pass
    /// runs.
    pub async fn adopt_blocks(self) -> Result<(), CleanError> {
        let Ok(_begun) = self.partition.cleaner.begun.try_lock() else { return Ok(()) };
        let Some(sealed) = self.partition.view().sealed else { return Ok(()) };
        let start = sealed.own_end(self.partition.context.archive.folder());
        self.copy(&sealed, start..sealed.offsets.end).await
    }

    /// Merges the last two segments while they are small and of a similar size. So a record is
    /// uploaded again only when the size of its segment grows by half.
    pub(super) async fn merge_segments(self, retention: Retention) -> Result<(), CleanError> {
        while let Some(sealed) =
            self.partition.view().sealed.filter(|sealed| !sealed.offsets.is_empty())
            && let Placed::Remote(last) =
                self.partition.reader.placed_at(sealed.offsets.end - 1).await?
            && last.offsets.start > sealed.offsets.start
            && let Placed::Remote(before) =
                self.partition.reader.placed_at(last.offsets.start - 1).await?
        {
            let bytes = before.data_bytes + last.data_bytes;
            let span_ms = before
                .stamps
                .zip(last.stamps)
                .map_or(0, |((first, _), (_, last))| last.time_ms.saturating_sub(first.time_ms));
            let exceeds = |size: u64, limit: Option<u64>| {
                limit.is_some_and(|limit| size > limit / limits::REMOTE_SEGMENT_RETENTION_DIVISOR)
            };
            if bytes > limits::REMOTE_SEGMENT_BYTES_MIN
                || before.data_bytes > 2 * last.data_bytes
                || exceeds(bytes, retention.bytes)
                || exceeds(span_ms, retention.ms)
            {
                break;
            }
            self.copy(&sealed, before.offsets.start..last.offsets.end).await?;
        }
        Ok(())
    }

    /// Uploads the blocks, and returns the command that puts them in place.
    pub(super) async fn upload(
        self,
        Upload { blocks, replaced_bytes, frontier, .. }: Upload,
        generation: u64,
        origin: Origin,
    ) -> Result<Option<CleanStep>, CleanError> {
        if blocks.is_empty() {
            return Ok(None);
        }
        let backup = self.partition.context.archive.proven().await?;
        let cluster = backup.folder;
        let group = self.partition.group();
        let is_copy = origin != Origin::Pass;
        let name = SegmentName { cluster, group, generation, random: random_u64() };
        let Some((segment, parts)) = RemoteSegment::build(name, &blocks) else { return Ok(None) };
        drop(blocks);
        let put = backup.store.put(&name.to_string(), parts, PutMode::Overwrite).await;
        if !zoo::is(Bug::StoreBeforeUpload) {
            put?;
            if origin != Origin::Log {
                self.read_back(&segment).await?;
            }
        }
        self.partition.context.metrics.object_store.segment_bytes.inc_by(segment.data_bytes);
        Ok(Some(CleanStep::Store { segment: Box::new(segment), replaced_bytes, frontier, is_copy }))
    }

    /// Copies the first blocks of `offsets` into one segment.
    async fn copy(self, sealed: &Sealed, mut offsets: Range<u64>) -> Result<(), CleanError> {
        if offsets.is_empty() {
            return Ok(());
        }
        self.partition.context.archive.check_up()?;
        self.yield_to_transfer()?;
        let reader = BatchReader { disk: WorkClass::Upkeep, ..self.partition.reader.clone() };
        let mut upload = Upload::default();
        while !offsets.is_empty() {
            let placed = reader.placed_at(offsets.start).await?;
            if upload.bytes > 0 && upload.bytes + placed.bytes() > limits::REMOTE_SEGMENT_BYTES {
                break;
            }
            while offsets.start < placed.offsets().end {
                let _permit = self.partition.admit(Work::Clean, limits::BLOCK_PLAIN_BYTES).await;
                let block = reader.block_at(offsets.start, Access::Scan).await?;
                if block.index.offsets.start != offsets.start {
                    return Err(CleanError::Overtaken);
                }
                let bytes = block.index.bytes();
                offsets.start = block.index.offsets.end;
                upload.push(block, bytes, None);
            }
        }
        let Some(step) = self.upload(upload, sealed.generation, Origin::Blocks).await? else {
            return Ok(());
        };
        self.yield_to_transfer()?;
        self.propose_clean(sealed.generation, step).await.map(drop)
    }
}
