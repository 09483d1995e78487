//! Frees the space of a partition with blocks: drops those that are trimmed or past the retention,
//! and purges the entries that are sealed.

use node_core::partition::retention::Retention;
use node_core::partition::{AdvanceStart, CleanStep};
use tokio::time::Instant;

use super::next_step::{PurgeBounds, purge_target};
use super::{CleanError, CleanPolicy};
use crate::BatchReadError;
use crate::Cleaner;
use crate::blocks::BlockStore;
use node_runtime::limits;

impl Cleaner<'_> {
    /// Does nothing while a pass runs.
    pub async fn expire_blocks(self, policy: &CleanPolicy) -> Result<(), CleanError> {
        let retention = policy.config.retention_in_force();
        let Ok(mut begun) = self.partition.cleaner.begun.try_lock() else { return Ok(()) };
        let view = self.partition.view();
        let Some(sealed) = view.sealed.filter(|_| !view.awaits_entries) else { return Ok(()) };
        self.yield_to_transfer()?;
        let offsets = sealed.offsets.clone();
        let log_start = sealed.log_start;
        if retention != Retention::default() || log_start > offsets.start {
            let old_ms =
                retention.ms.map(|ms| self.partition.context.clock.now_ms().saturating_sub(ms));
            let excess = retention.bytes.map_or(0, |bytes| view.bytes_kept.saturating_sub(bytes));
            let find = move |store: &BlockStore| -> Result<_, BatchReadError> {
                let mut end = offsets.start;
                let mut bytes = 0;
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
            let (end, dropped_bytes) = self.partition.reader.with_blocks(find).await?;
            if end > sealed.offsets.start {
                let step = CleanStep::Drop { end, dropped_bytes };
                let generation = self.propose_clean(sealed.generation, step).await?;
                // That entry has no records, so a waiting pass may keep its checkpoint.
                let waiting =
                    begun.iter_mut().filter(|begun| begun.generation == sealed.generation);
                waiting.for_each(|begun| begun.generation = generation);
            }
        }
        self.purge_sealed(policy.local_retention).await
    }

    /// Purges the entries that are sealed. Those of remote segments stay until the store has shown
    /// the segments whole.
    pub(super) async fn purge_sealed(self, local_retention: Retention) -> Result<(), CleanError> {
        let view = self.partition.view();
        let Some(sealed) = &view.sealed else { return Ok(()) };
        let is_disk_low = self.partition.context.linearizer.liveness.any_disk_low();
        let is_tiered = self.partition.config.borrow().is_tiered();
        let keys_indexed = self.partition.config.borrow().keys_indexed;
        let bounds = PurgeBounds {
            local_retention,
            needs_space: is_disk_low && is_tiered,
            keys_indexed,
            index_end: self
                .replicated_index()
                .saturating_add(1)
                .min(self.partition.purgeable_end()),
            now_ms: self.partition.context.clock.now_ms(),
        };
        if let Some(checkpoint) = purge_target(&view, bounds) {
            let leaving = view.log_read_start()..checkpoint.next_offset.min(sealed.offsets.end);
            self.confirm_offsets(leaving).await?;
            let checkpoint_index = checkpoint.position.index;
            let command = AdvanceStart {
                time: self.partition.stamp(self.partition.context.clock.now_ms()),
                checkpoint_index,
            };
            self.partition.activity.touch();
            self.partition
                .raft
                .execute(command.encode(), Instant::now() + limits::PROPOSAL_TIMEOUT)
                .await?;
        }
        Ok(())
    }
}
