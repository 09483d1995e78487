//! Decides whether a partition needs a pass, from replicated state and two lookups.

use std::sync::atomic::Ordering;

use node_core::partition::Sealed;
use node_core::partition::retention::Retention;
use node_core::topic_config::Compaction;

use super::{CleanPolicy, PassKind};
use crate::{BatchReadError, Partition, PartitionView};
use node_runtime::limits;

/// The records that no pass has compacted yet.
#[derive(Debug, Clone, Copy)]
pub(super) struct NewRecords {
    /// The records from here on wait, as in Kafka's active segment, also during a pass that runs
    /// for tombstones or an erasure.
    pub(super) closed_end: u64,
    /// Those before it are worth a pass.
    is_due: bool,
}

impl Partition {
    /// Whether this leader should run a pass of that kind now.
    pub async fn needs_pass(
        &self,
        kind: PassKind,
        policy: &CleanPolicy,
    ) -> Result<bool, BatchReadError> {
        if self.is_pausing() {
            return Ok(false);
        }
        let view = self.view();
        let sealed = view.sealed.clone().unwrap_or_default();
        let is_outdated = policy.outdates(&sealed);
        if kind == PassKind::Seal {
            return Ok(!is_outdated && self.needs_sealing(&view, &sealed, policy).await?);
        }
        let must_erase = sealed.last_pass.erased_id_last
            < policy.erasure_id_due.min(view.erasure_id())
            || sealed.erased.has_inherited()
            || sealed.erased.ends().count() >= limits::ERASED_KEYS_MAX;
        match policy.compaction {
            _ if is_outdated || must_erase => Ok(true),
            Some(compaction) => self.needs_compaction(&view, &sealed, compaction).await,
            None => Ok(false),
        }
    }

    /// Decides how much of the records after the last compaction a pass may compact.
    pub(super) async fn new_records(
        &self,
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
    async fn old_end(&self, view: &PartitionView, age_ms: u64) -> Result<u64, BatchReadError> {
        if age_ms == 0 {
            return Ok(view.stable_offset);
        }
        let old_ms = self.context.clock.now_ms().saturating_sub(age_ms);
        self.reader
            .first_entry_where(view.log_start, view.stable_offset, move |it| it.time_ms > old_ms)
            .await
    }

    async fn needs_sealing(
        &self,
        view: &PartitionView,
        sealed: &Sealed,
        policy: &CleanPolicy,
    ) -> Result<bool, BatchReadError> {
        let CleanPolicy { config, compaction, uploads, .. } = policy;
        // A pass leaves its blocks in the log too. They stay there only if sealing what has come
        // since would cost about as much as it frees, and the next compaction purges them in time.
        let log_bytes = view.unsealed_bytes();
        let may_stay = compaction.is_some() && config.retention_in_force() == Retention::default();
        let last = sealed.last_pass;
        if !uploads
            && (last.copied_bytes > 2 * log_bytes
                || (last.copied_bytes > 0 && last.was_full && !may_stay))
        {
            return Ok(true);
        }
        let start = sealed.offsets.end.max(view.log_start);
        let local_ms =
            policy.local_retention.ms.map_or(u64::MAX, |ms| ms.max(policy.backup_interval_ms));
        Ok((config.has_proofs() || *uploads)
            && start < view.stable_offset
            && (start < self.cleaner.wanted_end.load(Ordering::Relaxed)
                || log_bytes >= config.checkpoint_list.bytes
                || self.age_ms(start).await? >= config.checkpoint_list.ms.min(local_ms)))
    }

    async fn needs_compaction(
        &self,
        view: &PartitionView,
        sealed: &Sealed,
        compaction: Compaction,
    ) -> Result<bool, BatchReadError> {
        let expired_ms = self.context.clock.now_ms().saturating_sub(compaction.delete_retention_ms);
        Ok(sealed.last_pass.tombstone_ms.is_some_and(|ms| ms < expired_ms)
            || self.new_records(view, sealed, compaction).await?.is_due)
    }

    async fn age_ms(&self, offset: u64) -> Result<u64, BatchReadError> {
        let stamp = self.reader.stamp_at(offset).await?;
        Ok(stamp.map_or(0, |stamp| self.context.clock.now_ms().saturating_sub(stamp.time_ms)))
    }
}

impl CleanPolicy {
    /// Whether the topic has got its key index or its proofs after some block was made.
    pub(super) fn outdates(&self, sealed: &Sealed) -> bool {
        let tree_end = sealed.frontier.as_ref().map_or(0, |frontier| frontier.size());
        let lacks_tree = tree_end.max(sealed.offsets.start) < sealed.offsets.end;
        (self.config.keys_indexed && sealed.lacks_pointers)
            || (self.config.has_proofs() && lacks_tree)
    }
}
