//! Tells whether a partition's next step is due. That may take a lookup of its records' ages.

use std::sync::atomic::Ordering;

use node_core::partition::Sealed;
use node_core::topic_config::Compaction;

use super::next_step::{NextStep, next_step};
use super::{CleanPolicy, PassKind};
use crate::Cleaner;
use crate::{BatchReadError, PartitionView};
use node_runtime::limits;

/// The records that no pass has compacted yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewRecords {
    /// The records from here on wait, as in Kafka's active segment, also during a pass that runs
    /// for tombstones or an erasure.
    pub(super) closed_end: u64,
    /// The records before `closed_end` are worth a pass.
    is_due: bool,
}

impl Cleaner<'_> {
    /// Whether this leader should run a pass of that kind now, or recall its blocks.
    pub async fn needs_pass(
        self,
        kind: PassKind,
        policy: &CleanPolicy,
    ) -> Result<bool, BatchReadError> {
        if self.is_pausing() {
            return Ok(false);
        }
        let view = self.partition.view();
        let wanted_end = self.partition.cleaner.wanted_end.load(Ordering::Relaxed);
        let now_ms = self.partition.context.clock.now_ms();
        Ok(match next_step(kind, &view, policy, wanted_end, now_ms) {
            NextStep::Wait => false,
            NextStep::Recall | NextStep::Rewrite | NextStep::Seal => true,
            NextStep::SealOnceOld { offset, age_ms } => self.age_ms(offset).await? >= age_ms,
            NextStep::CompactOnceDirty(compaction) => {
                let sealed = view.sealed.clone().unwrap_or_default();
                self.new_records(&view, &sealed, compaction).await?.is_due
            }
        })
    }

    /// Whether passes are about to upload much of the log, which a base would upload again.
    pub async fn has_upload_backlog(self, policy: &CleanPolicy) -> bool {
        let bytes = policy.config.checkpoint_list.bytes.max(limits::REMOTE_SEGMENT_BYTES);
        policy.uploads
            && self.partition.view().unsealed_bytes() / limits::CHECKPOINTS_UPLOADED_AT_ONCE > bytes
            && self.needs_pass(PassKind::Seal, policy).await.unwrap_or(false)
    }

    /// Decides how much of the records after the last compaction a pass may compact.
    pub(super) async fn new_records(
        self,
        view: &PartitionView,
        Sealed { last_pass: last, .. }: &Sealed,
        compaction: Compaction,
    ) -> Result<NewRecords, BatchReadError> {
        let start = last.compacted_end.max(view.log_start);
        let waiting = NewRecords { closed_end: start, is_due: false };
        if start >= view.stable_offset {
            return Ok(waiting);
        }
        let age_ms = self.age_ms(start).await?;
        let end = self.old_end(view, compaction.lag_ms_min).await?;
        // An estimate, for which all new records have one size.
        let part = end.saturating_sub(start) as f64 / (view.high_watermark - start) as f64;
        let dirty = part * view.bytes_kept.saturating_sub(last.compacted_bytes) as f64;
        let is_late = age_ms >= compaction.lag_ms_max;
        let is_closed = dirty >= compaction.segment_bytes as f64 || age_ms >= compaction.segment_ms;
        let is_dirty = dirty >= compaction.dirty_ratio_min * (dirty + last.compacted_bytes as f64);
        if end <= start || !(is_late || is_closed) {
            return Ok(waiting);
        }
        Ok(NewRecords { closed_end: end, is_due: is_late || is_dirty })
    }

    /// The end of the records that are at least this old.
    async fn old_end(self, view: &PartitionView, age_ms: u64) -> Result<u64, BatchReadError> {
        if age_ms == 0 {
            return Ok(view.stable_offset);
        }
        let old_ms = self.partition.context.clock.now_ms().saturating_sub(age_ms);
        self.partition
            .reader
            .first_entry_where(view.log_start, view.stable_offset, move |entry| {
                entry.time_ms > old_ms
            })
            .await
    }

    async fn age_ms(self, offset: u64) -> Result<u64, BatchReadError> {
        let stamp = self.partition.reader.stamp_at(offset).await?;
        Ok(stamp
            .map_or(0, |stamp| self.partition.context.clock.now_ms().saturating_sub(stamp.time_ms)))
    }
}
