//! Keeps a partition's remote segments whole: reads one back before its records leave the nodes,
//! and uploads one again from the log if the store has lost it.

use std::ops::Range;

use node_backup::{BackupError, check_segment};
use node_core::blocks::{Placed, RemoteSegment};
use parking_lot::MutexGuard;

use super::{CleanError, CleanPolicy, pass};
use crate::Cleaner;
use crate::PartitionView;
use crate::blocks::LostSegments;
use node_runtime::limits;

impl<'a> Cleaner<'a> {
    pub fn lost_segments(self) -> MutexGuard<'a, LostSegments> {
        self.partition.shared.blocks.lost.lock()
    }

    /// Checks the suspected segments. Uploads a few again that are lost, or in another backup's
    /// folder, if the log has their records. Does nothing while a pass runs.
    pub async fn mend_segments(self, policy: &CleanPolicy) -> Result<(), CleanError> {
        let Ok(_begun) = self.partition.cleaner.begun.try_lock() else { return Ok(()) };
        let suspects = Vec::from_iter(self.lost_segments().all().cloned());
        for segment in suspects {
            if !self.has_segment(&segment).await? {
                self.lost_segments().forget(&segment);
            }
        }
        for _ in 0..limits::CHECKPOINTS_UPLOADED_AT_ONCE {
            let due = self.lost_segments().next_due();
            if let Some(segment) = due {
                match self.confirm(&segment).await {
                    Err(_)
                        if self.is_in_log(&self.partition.view(), &segment) && policy.uploads =>
                    {
                        Box::pin(pass::seal_again(self.partition, policy, &segment)).await?;
                    }
                    Err(_) => continue,
                    Ok(()) => {}
                }
                self.lost_segments().forget(&segment);
            } else if let Some(segment) = self.foreign_in_log().await?.filter(|_| policy.uploads) {
                Box::pin(pass::seal_again(self.partition, policy, &segment)).await?;
            }
        }
        Ok(())
    }

    /// Whether a base would name segments that are about to be uploaded again.
    pub async fn is_mending(self) -> bool {
        let view = self.partition.view();
        let has_lost = self.lost_segments().all().any(|segment| self.is_in_log(&view, segment));
        has_lost || matches!(self.foreign_in_log().await, Ok(Some(_)))
    }

    /// Looks for the first segment that another backup has, whose store may be gone.
    pub async fn probe_foreign(self) {
        let Some(sealed) = self.partition.view().sealed.filter(|sealed| sealed.remote.is_some())
        else {
            return;
        };
        let start = sealed.own_end(self.partition.context.archive.folder());
        if start < sealed.offsets.end
            && let Ok(Placed::Remote(segment)) = self.partition.reader.placed_at(start).await
        {
            drop(self.confirm(&segment).await);
        }
    }

    /// Fails unless the store has all segments of these offsets whole.
    pub(super) async fn confirm_offsets(self, mut offsets: Range<u64>) -> Result<(), CleanError> {
        while !offsets.is_empty() {
            let placed = self.partition.reader.placed_at(offsets.start).await?;
            offsets.start = placed.offsets().end;
            if let Placed::Remote(segment) = placed {
                self.confirm(&segment).await?;
            }
        }
        Ok(())
    }

    /// Reads a segment of this partition back. One that fails becomes a suspect.
    async fn confirm(self, segment: &RemoteSegment) -> Result<(), CleanError> {
        let is_foreign = segment.name.cluster != self.partition.context.archive.folder();
        let read = self.read_back(segment).await;
        if read.as_ref().is_err_and(|error| error.is_loss() || is_foreign) {
            self.lost_segments().suspect(segment);
        }
        Ok(read?)
    }

    /// Proves the store BEFORE the read, so that one which has taken the upload in its place fails.
    pub(super) async fn read_back(self, segment: &RemoteSegment) -> Result<(), BackupError> {
        let archive = &self.partition.context.archive;
        let folder = segment.name.cluster;
        let store = match folder == archive.folder() {
            true => archive.proven().await?.store,
            false => archive.store_of(folder).await?,
        };
        check_segment(&store, segment).await
    }

    async fn has_segment(self, segment: &RemoteSegment) -> Result<bool, CleanError> {
        let last = segment.offsets.end - 1;
        let is_sealed = self.partition.view().block_offsets().contains(&last);
        Ok(is_sealed
            && self.partition.reader.placed_at(last).await? == Placed::Remote(segment.clone()))
    }

    async fn foreign_in_log(self) -> Result<Option<RemoteSegment>, CleanError> {
        let view = self.partition.view();
        let folder = self.partition.context.archive.folder();
        let Some(sealed) = view.sealed.as_ref().filter(|_| view.is_remote()) else {
            return Ok(None);
        };
        let mut offset = sealed.own_end(folder).max(view.sealed_end());
        while offset < sealed.offsets.end {
            let placed = self.partition.reader.placed_at(offset).await?;
            offset = placed.offsets().end;
            if let Placed::Remote(segment) = placed
                && segment.name.cluster != folder
                && self.is_in_log(&view, &segment)
            {
                return Ok(Some(segment));
            }
        }
        Ok(None)
    }

    /// The log lacks the salts of a Merkle tree, and new ones would void every head.
    fn is_in_log(self, view: &PartitionView, segment: &RemoteSegment) -> bool {
        let config = self.partition.config.borrow();
        view.log_has_from(segment.offsets.start)
            && view.sealed.as_ref().is_some_and(|sealed| sealed.frontier.is_none())
            && !config.has_proofs()
            && (!config.keys_indexed || view.keys_end >= segment.offsets.end)
    }
}
