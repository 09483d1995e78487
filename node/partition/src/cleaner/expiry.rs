//! Frees the space of a partition with blocks: drops those that are trimmed or past the retention,
//! and purges the entries that are sealed.

use node_core::partition::retention::Retention;
use node_core::partition::{AdvanceStart, CheckpointSummary, CleanStep};
use node_core::zoo::{self, Bug};
use tokio::time::Instant;

use super::{CleanError, CleanPolicy};
use crate::blocks::BlockStore;
use crate::{BatchReadError, Partition};
use node_runtime::limits;

impl Partition {
    /// Does nothing while a pass runs.
    pub async fn expire_blocks(&self, policy: &CleanPolicy) -> Result<(), CleanError> {
        let retention = policy.config.retention_in_force();
        let Ok(mut begun) = self.cleaner.begun.try_lock() else { return Ok(()) };
        let view = self.view();
        let Some(sealed) = view.sealed.filter(|_| !view.awaits_entries) else { return Ok(()) };
        self.yield_to_transfer()?;
        let (offsets, log_start) = (sealed.offsets.clone(), sealed.log_start);
        if retention != Retention::default() || log_start > offsets.start {
            let old_ms = retention.ms.map(|ms| self.context.clock.now_ms().saturating_sub(ms));
            let excess = retention.bytes.map_or(0, |bytes| view.bytes_kept.saturating_sub(bytes));
            let find = move |store: &BlockStore| -> Result<_, BatchReadError> {
                let (mut end, mut bytes) = (offsets.start, 0);
                for _ in 0..limits::BLOCKS_DROPPED_MAX {
                    if end == offsets.end {
                        return Ok((end.max(log_start), bytes));
                    }
                    let placed = store.placed_at(end)?;
                    let is_old = placed.stamp_last().map(|last| last.time_ms) < old_ms;
                    let next = (placed.offsets().end, bytes + placed.bytes());
                    if !is_old && next.0 > log_start && next.1 > excess {
                        break;
                    }
                    (end, bytes) = next;
                }
                Ok((end, bytes))
            };
            let (end, dropped_bytes) = self.reader.with_blocks(find).await?;
            if end > sealed.offsets.start {
                let step = CleanStep::Drop { end, dropped_bytes };
                let generation = self.propose_clean(sealed.generation, step).await?;
                // That entry has no records, so a waiting pass may keep its checkpoint.
                let waiting = begun.iter_mut().filter(|it| it.generation == sealed.generation);
                waiting.for_each(|begun| begun.generation = generation);
            }
        }
        self.purge_sealed(policy.local_retention).await
    }

    /// Purges the log up to the last checkpoint whose records are all sealed. The entries of remote
    /// segments stay for their `local` retention, or until the disk runs low, and until the store
    /// has shown those segments whole.
    pub(super) async fn purge_sealed(&self, local: Retention) -> Result<(), CleanError> {
        let view = self.view();
        let Some(sealed) = &view.sealed else { return Ok(()) };
        let lacks_pointers = sealed.lacks_pointers;
        let end = if zoo::is(Bug::PurgeBeforeSealed) { u64::MAX } else { sealed.offsets.end };
        let old_ms = local.ms.map(|ms| self.context.clock.now_ms().saturating_sub(ms));
        let needs_space =
            self.config.borrow().is_tiered() && self.context.linearizer.liveness.any_disk_low();
        let is_spare = |it: &&CheckpointSummary| {
            it.next_offset <= view.sealed_end().max(view.log_start)
                || !view.is_remote()
                || needs_space
                || Some(it.time.ms()) <= old_ms
                || local.bytes.is_some_and(|bytes| view.bytes_total - it.bytes_total >= bytes)
        };
        let spare =
            view.checkpoints.iter().take_while(|it| it.next_offset <= end).take_while(is_spare);
        let (replicated, purgeable_end) = (self.replicated_index(), self.purgeable_end());
        let purgeable = spare
            .filter(|it| it.next_offset > view.stored_from)
            .take_while(|it| it.position.index <= replicated && it.position.index < purgeable_end);
        // The records from here on would be in the store alone.
        let local_start = view.sealed_end().max(view.log_start);
        let (kept, freed): (Vec<&CheckpointSummary>, Vec<&CheckpointSummary>) =
            purgeable.partition(|it| it.next_offset <= local_start);
        let step = limits::CHECKPOINTS_UPLOADED_AT_ONCE * limits::REMOTE_SEGMENT_BYTES;
        let bytes_max = freed.first().map_or(0, |first| first.bytes_total + step);
        let last = freed.iter().rfind(|it| it.bytes_total <= bytes_max).or(kept.last());
        if let Some(checkpoint) = last.filter(|_| !(lacks_pointers && self.config().keys_indexed)) {
            self.confirm_offsets(local_start..checkpoint.next_offset.min(sealed.offsets.end))
                .await?;
            let checkpoint_index = checkpoint.position.index;
            let command =
                AdvanceStart { time: self.stamp(self.context.clock.now_ms()), checkpoint_index };
            self.activity.touch();
            self.raft.execute(command.encode(), Instant::now() + limits::PROPOSAL_TIMEOUT).await?;
        }
        Ok(())
    }
}
