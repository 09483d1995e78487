//! Decides what the cleaner does next for a partition, and how much of its log may go. Pure.

use node_core::partition::retention::Retention;
use node_core::partition::{CheckpointSummary, Sealed};
use node_core::topic_config::Compaction;
use node_core::zoo::{self, Bug};

use super::{CleanPolicy, PassKind};
use crate::PartitionView;
use node_runtime::limits;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum NextStep {
    Wait,
    /// Bring the remote blocks back to the replicas.
    Recall,
    /// Move the end of the log into blocks, which are uploaded if the policy says so.
    Seal,
    /// Seal if the record at `offset` has this age.
    SealOnceOld {
        offset: u64,
        age_ms: u64,
    },
    /// Visit all blocks: for an erasure, for expired tombstones, or to add pointers or proofs.
    Rewrite,
    /// Rewrite if enough records have come since the last compaction.
    CompactOnceDirty(Compaction),
}

/// What a pass does, once it has its checkpoint.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum PassState {
    /// Copies the end of the log into remote segments. The entries stay, as the local copy.
    Uploading,
    /// Moves the end of the log into local blocks.
    Sealing,
    /// Also rewrites all blocks, without compaction.
    Rewriting,
    /// Also leaves out superseded records. Those that are too new stay in the log.
    Compacting(Compaction),
    /// The same, but an erasure needs all records up to the checkpoint in blocks.
    CompactingAndErasing(Compaction),
}

/// What retention proposes.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) enum RetentionStep {
    Wait,
    /// Hides the records of a partition with blocks. The cleaner then frees them.
    Trim {
        before: u64,
    },
    /// Purges the log through that checkpoint. With 0, it may only make a new checkpoint.
    Purge {
        checkpoint_index: u64,
    },
}

/// The entries that others still need.
#[derive(Debug, Clone, Copy)]
pub(crate) struct NeededEntries {
    /// A replica that is being copied needs those after this index.
    pub(crate) transfer_last: u64,
    /// The backup lacks those from this index on.
    pub(crate) backup_end: u64,
}

/// What keeps sealed entries in the log.
#[derive(Debug, Clone, Copy)]
pub(super) struct PurgeBounds {
    /// How long the entries of remote segments stay.
    pub(super) local_retention: Retention,
    /// A disk is nearly full, and the store may have the only copy.
    pub(super) needs_space: bool,
    pub(super) keys_indexed: bool,
    /// A live follower or the backup still needs the entries from this index on.
    pub(super) index_end: u64,
    pub(super) now_ms: u64,
}

/// The next step of the job that runs passes of this `kind`. A proof or a first base waits for
/// the records below `wanted_end`.
pub(super) fn next_step(
    kind: PassKind,
    view: &PartitionView,
    policy: &CleanPolicy,
    wanted_end: u64,
    now_ms: u64,
) -> NextStep {
    let sealed = view.sealed.clone().unwrap_or_default();
    match kind {
        PassKind::Full if policy.recalls => NextStep::Recall,
        PassKind::Full => next_rewrite(&sealed, policy, now_ms),
        // The existing blocks come first.
        PassKind::Seal if policy.recalls || policy.outdates(&sealed) => NextStep::Wait,
        PassKind::Seal => next_seal(view, &sealed, policy, wanted_end),
    }
}

fn next_rewrite(sealed: &Sealed, policy: &CleanPolicy, now_ms: u64) -> NextStep {
    let erased = &sealed.erased;
    let must_erase = sealed.last_pass.erased_id_last < policy.erasure_id_due.min(erased.id_last)
        || erased.has_inherited()
        || erased.ends().count() >= limits::ERASED_KEYS_MAX;
    if must_erase || policy.outdates(sealed) {
        return NextStep::Rewrite;
    }
    let Some(compaction) = policy.compaction else { return NextStep::Wait };
    let expired_ms = now_ms.saturating_sub(compaction.delete_retention_ms);
    match sealed.last_pass.tombstone_ms {
        Some(oldest_ms) if oldest_ms < expired_ms => NextStep::Rewrite,
        _ => NextStep::CompactOnceDirty(compaction),
    }
}

fn next_seal(
    view: &PartitionView,
    sealed: &Sealed,
    policy: &CleanPolicy,
    wanted_end: u64,
) -> NextStep {
    let CleanPolicy { config, compaction, uploads, .. } = policy;
    // A pass leaves its blocks in the log too. They stay there only if sealing what has come since
    // would cost about as much as it frees, and the next compaction purges them in time.
    let log_bytes = view.unsealed_bytes();
    let copied_bytes = sealed.last_pass.copied_bytes;
    let may_stay = compaction.is_some() && config.retention_in_force() == Retention::default();
    let frees_copy = copied_bytes > 2 * log_bytes
        || (copied_bytes > 0 && sealed.last_pass.was_full && !may_stay);
    if frees_copy && !uploads {
        return NextStep::Seal;
    }
    let offset = sealed.offsets.end.max(view.log_start);
    if !(config.has_proofs() || *uploads) || offset >= view.stable_offset {
        return NextStep::Wait;
    }
    if offset < wanted_end || log_bytes >= config.checkpoint_list.bytes {
        return NextStep::Seal;
    }
    let local_ms =
        policy.local_retention.ms.map_or(u64::MAX, |ms| ms.max(policy.backup_interval_ms));
    NextStep::SealOnceOld { offset, age_ms: config.checkpoint_list.ms.min(local_ms) }
}

impl PassState {
    pub(super) fn of(kind: PassKind, policy: &CleanPolicy, is_erasing: bool) -> Self {
        match (kind, policy.compaction) {
            (PassKind::Seal, _) if policy.uploads => Self::Uploading,
            (PassKind::Seal, _) => Self::Sealing,
            (PassKind::Full, None) => Self::Rewriting,
            (PassKind::Full, Some(settings)) if is_erasing => Self::CompactingAndErasing(settings),
            (PassKind::Full, Some(settings)) => Self::Compacting(settings),
        }
    }

    /// An earlier checkpoint at which the pass ends, if it need not reach its own at `end`.
    pub(super) fn early_end(
        self,
        view: &PartitionView,
        policy: &CleanPolicy,
        compacted_end: u64,
        end: u64,
    ) -> Option<CheckpointSummary> {
        let sealed_end = view.block_offsets().end;
        let mut checkpoints = view.checkpoints.iter().copied();
        let enough = match self {
            Self::Compacting(_) => {
                checkpoints.find(|next| next.next_offset >= compacted_end.max(sealed_end))
            }
            Self::Uploading => {
                let step_bytes = (policy.config.checkpoint_list.bytes)
                    .clamp(limits::REMOTE_SEGMENT_BYTES, u32::MAX.into());
                let bytes = view.bytes_total - view.unsealed_bytes()
                    + limits::CHECKPOINTS_UPLOADED_AT_ONCE * step_bytes;
                checkpoints.find(|next| next.bytes_total >= bytes && next.next_offset > sealed_end)
            }
            Self::Sealing | Self::Rewriting | Self::CompactingAndErasing(_) => None,
        };
        enough.filter(|checkpoint| checkpoint.next_offset < end)
    }
}

/// What to propose if the records before the checkpoint at `expired_index` are past the retention.
pub(crate) fn retention_step(
    view: &PartitionView,
    expired_index: u64,
    needed: NeededEntries,
) -> RetentionStep {
    let has_blocks = view.sealed.is_some();
    let is_free = |checkpoint: &&CheckpointSummary| {
        let index = checkpoint.position.index;
        checkpoint.next_offset <= view.stable_offset
            && index <= needed.transfer_last
            && (has_blocks || index < needed.backup_end)
    };
    let last = view.checkpoints.iter().take_while(is_free).last();
    let checkpoint_index = expired_index.min(last.map_or(0, |last| last.position.index));
    let target = view.checkpoints.iter().find(|next| next.position.index == checkpoint_index);
    match target.filter(|_| has_blocks) {
        Some(target) if target.next_offset <= view.log_start => RetentionStep::Wait,
        Some(target) => RetentionStep::Trim { before: target.next_offset },
        None => RetentionStep::Purge { checkpoint_index },
    }
}

/// The checkpoint up to which the log may be purged, because blocks have its records.
pub(super) fn purge_target(view: &PartitionView, bounds: PurgeBounds) -> Option<CheckpointSummary> {
    let PurgeBounds { local_retention, needs_space, keys_indexed, index_end, now_ms } = bounds;
    // Reads by key need the entries until the blocks have back pointers.
    let sealed = view.sealed.as_ref().filter(|sealed| !(sealed.lacks_pointers && keys_indexed))?;
    let sealed_end = if zoo::is(Bug::PurgeBeforeSealed) { u64::MAX } else { sealed.offsets.end };
    let old_ms = local_retention.ms.map(|ms| now_ms.saturating_sub(ms));
    let is_unread =
        |checkpoint: &CheckpointSummary| checkpoint.next_offset <= view.log_read_start();
    let is_spare = |checkpoint: &CheckpointSummary| {
        let bytes_after = view.bytes_total - checkpoint.bytes_total;
        is_unread(checkpoint)
            || !view.is_remote()
            || needs_space
            || Some(checkpoint.time.ms()) <= old_ms
            || local_retention.bytes.is_some_and(|bytes| bytes_after >= bytes)
    };
    // Purging a checkpoint of `uploaded` leaves its records in the store alone.
    let (unread, uploaded): (Vec<_>, Vec<_>) = view
        .checkpoints
        .iter()
        .copied()
        .take_while(|checkpoint| checkpoint.next_offset <= sealed_end && is_spare(checkpoint))
        .filter(|checkpoint| checkpoint.next_offset > view.stored_from)
        .take_while(|checkpoint| checkpoint.position.index < index_end)
        .partition(is_unread);
    // Each of their segments is read back first, so one step takes only a few.
    let step_bytes = limits::CHECKPOINTS_UPLOADED_AT_ONCE * limits::REMOTE_SEGMENT_BYTES;
    let bytes_max = uploaded.first().map_or(0, |first| first.bytes_total + step_bytes);
    let last = uploaded.iter().rfind(|checkpoint| checkpoint.bytes_total <= bytes_max);
    last.or(unread.last()).copied()
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use node_core::ids::ClusterId;
    use node_core::partition::{CheckpointLimits, PartitionState, Remote};
    use node_core::position::RaftPosition;
    use node_core::time::EntryTime;
    use node_core::topic_config::TopicConfig;

    use super::NextStep::{CompactOnceDirty, Recall, Rewrite, Seal, SealOnceOld, Wait};
    use super::*;
    use crate::machine::view_of;

    const NOW_MS: u64 = 10_000;
    const COMPACTION: Compaction = Compaction {
        dirty_ratio_min: 0.5,
        lag_ms_min: 0,
        lag_ms_max: u64::MAX,
        delete_retention_ms: 1_000,
        segment_bytes: 5_000,
        segment_ms: 2_000,
    };

    /// A partition of 40 records with a checkpoint after every ten. The first 30 are sealed.
    struct Case {
        view: PartitionView,
        sealed: Sealed,
        policy: CleanPolicy,
        wanted_end: u64,
        bounds: PurgeBounds,
    }

    type Change = fn(&mut Case);

    fn case(changes: &[Change]) -> Case {
        let checkpoint = |number: u64| CheckpointSummary {
            number,
            position: RaftPosition { term: 1, index: 100 * number },
            next_offset: 10 * number,
            bytes_total: 1_000 * number,
            time: EntryTime::from_ms(1_000 * number),
        };
        let view = PartitionView {
            high_watermark: 40,
            stable_offset: 40,
            bytes_kept: 4_000,
            bytes_total: 4_000,
            checkpoints: Arc::new((1..=4).map(checkpoint).collect()),
            ..view_of(&PartitionState::new(CheckpointLimits::default()))
        };
        let mut config = TopicConfig::default();
        (config.checkpoint_list.bytes, config.checkpoint_list.ms) = (2_000, 60_000);
        let policy = CleanPolicy {
            config,
            compaction: None,
            erasure_id_due: 0,
            uploads: false,
            recalls: false,
            local_retention: Retention::default(),
            backup_interval_ms: 5_000,
        };
        let bounds = PurgeBounds {
            local_retention: Retention::default(),
            needs_space: false,
            keys_indexed: false,
            index_end: u64::MAX,
            now_ms: NOW_MS,
        };
        let sealed = Sealed { offsets: 0..30, bytes: 3_000, ..Sealed::default() };
        let mut case = Case { view, sealed, policy, wanted_end: 0, bounds };
        changes.iter().for_each(|change| change(&mut case));
        case.view.sealed = Some(Arc::new(case.sealed.clone()));
        case
    }

    const UPLOADS: Change = |case| case.policy.uploads = true;
    const COMPACTS: Change = |case| case.policy.compaction = Some(COMPACTION);
    const HIDES_A_KEY: Change = |case| Arc::make_mut(&mut case.sealed.erased).id_last = 1;
    const ERASURE_IS_DUE: Change = |case| case.policy.erasure_id_due = 1;
    const LACKS_POINTERS: Change = |case| {
        case.sealed.lacks_pointers = true;
        case.policy.config.keys_indexed = true;
        case.bounds.keys_indexed = true;
    };
    const IS_REMOTE: Change = |case| {
        let cluster = ClusterId(uuid::Uuid::nil());
        case.sealed.remote = Some(Remote { log_from: 0, cluster, own_end: 30 });
    };

    #[test]
    fn each_state_of_a_partition_has_its_next_steps() {
        let once_old = |age_ms| SealOnceOld { offset: 30, age_ms };
        let dirty = CompactOnceDirty(COMPACTION);
        let table: &[(&str, &[Change], NextStep, NextStep)] = &[
            ("nothing asked", &[], Wait, Wait),
            ("few new records", &[UPLOADS], once_old(60_000), Wait),
            ("many new records", &[UPLOADS, |case| case.view.bytes_kept = 5_000], Seal, Wait),
            ("a proof waits", &[UPLOADS, |case| case.wanted_end = 31], Seal, Wait),
            ("an open transaction", &[UPLOADS, |case| case.view.stable_offset = 30], Wait, Wait),
            (
                "a short local retention",
                &[UPLOADS, |case| case.policy.local_retention.ms = Some(1)],
                once_old(5_000),
                Wait,
            ),
            ("a copy in the log", &[|case| case.sealed.last_pass.copied_bytes = 2_001], Seal, Wait),
            ("compaction", &[COMPACTS], Wait, dirty),
            (
                "a young tombstone",
                &[COMPACTS, |case| case.sealed.last_pass.tombstone_ms = Some(9_000)],
                Wait,
                dirty,
            ),
            (
                "an expired tombstone",
                &[COMPACTS, |case| case.sealed.last_pass.tombstone_ms = Some(8_999)],
                Wait,
                Rewrite,
            ),
            ("an erasure has time", &[HIDES_A_KEY], Wait, Wait),
            ("an erasure is not hidden yet", &[ERASURE_IS_DUE], Wait, Wait),
            ("an erasure is due", &[HIDES_A_KEY, ERASURE_IS_DUE], Wait, Rewrite),
            ("a late key index", &[UPLOADS, LACKS_POINTERS], Wait, Rewrite),
            (
                "the tier was turned off",
                &[HIDES_A_KEY, ERASURE_IS_DUE, |case| case.policy.recalls = true],
                Wait,
                Recall,
            ),
        ];
        for (name, changes, of_seal, of_full) in table {
            let Case { view, policy, wanted_end, .. } = case(changes);
            let step = |kind| next_step(kind, &view, &policy, wanted_end, NOW_MS);
            assert_eq!([PassKind::Seal, PassKind::Full].map(step), [*of_seal, *of_full], "{name}");
        }
    }

    #[test]
    fn the_log_is_purged_only_as_far_as_nobody_needs_it() {
        let table: &[(&str, &[Change], Option<u64>)] = &[
            ("local blocks", &[], Some(30)),
            ("purged already", &[|case| case.view.stored_from = 30], None),
            ("a follower or the backup lags", &[|case| case.bounds.index_end = 300], Some(20)),
            ("a late key index", &[LACKS_POINTERS], None),
            ("a copy for the backup", &[IS_REMOTE], None),
            ("trimmed", &[IS_REMOTE, |case| case.view.log_start = 15], Some(10)),
            ("old", &[IS_REMOTE, |case| case.bounds.local_retention.ms = Some(8_000)], Some(20)),
            (
                "large",
                &[IS_REMOTE, |case| case.bounds.local_retention.bytes = Some(3_000)],
                Some(10),
            ),
            ("a full disk", &[IS_REMOTE, |case| case.bounds.needs_space = true], Some(30)),
        ];
        for (name, changes, end) in table {
            let Case { view, bounds, .. } = case(changes);
            assert_eq!(purge_target(&view, bounds).map(|last| last.next_offset), *end, "{name}");
        }
    }

    #[test]
    fn a_pass_ends_early_only_if_no_erasure_needs_its_records() {
        use PassState::{Compacting, CompactingAndErasing, Rewriting, Sealing, Uploading};
        let [seal, full] = [PassKind::Seal, PassKind::Full];
        let large: Change = |case| {
            for checkpoint in Arc::make_mut(&mut case.view.checkpoints) {
                checkpoint.bytes_total <<= 30;
            }
            case.sealed.offsets.end = 10;
        };
        let table: &[(_, &[Change], _, _, _)] = &[
            (seal, &[COMPACTS], true, Sealing, None),
            (seal, &[UPLOADS], false, Uploading, None),
            (seal, &[UPLOADS, large], false, Uploading, Some(20)),
            (full, &[UPLOADS], true, Rewriting, None),
            (full, &[COMPACTS], false, Compacting(COMPACTION), Some(30)),
            (full, &[COMPACTS], true, CompactingAndErasing(COMPACTION), None),
        ];
        for (kind, changes, is_erasing, state, end) in table {
            let Case { view, policy, .. } = case(changes);
            assert_eq!(PassState::of(*kind, &policy, *is_erasing), *state);
            let early = state.early_end(&view, &policy, 15, 40);
            assert_eq!(early.map(|checkpoint| checkpoint.next_offset), *end, "{state:?}");
        }
    }

    #[test]
    fn retention_spares_what_a_transaction_a_transfer_or_the_backup_needs() {
        let purge = |checkpoint_index| RetentionStep::Purge { checkpoint_index };
        let none = u64::MAX;
        let table: &[(_, &[Change], _, _, _)] = &[
            ("expired", &[], false, [none, none], purge(300)),
            (
                "a transaction",
                &[|case| case.view.stable_offset = 29],
                false,
                [none, none],
                purge(200),
            ),
            ("a transfer", &[], false, [200, none], purge(200)),
            ("the backup", &[], false, [none, 200], purge(100)),
            ("no backup yet", &[], false, [none, 0], purge(0)),
            ("blocks", &[], true, [none, 0], RetentionStep::Trim { before: 30 }),
            (
                "trimmed",
                &[|case| case.view.log_start = 30],
                true,
                [none, none],
                RetentionStep::Wait,
            ),
        ];
        for (name, changes, has_blocks, [transfer_last, backup_end], step) in table.iter().copied()
        {
            let Case { mut view, .. } = case(changes);
            view.sealed = view.sealed.filter(|_| has_blocks);
            let needed = NeededEntries { transfer_last, backup_end };
            assert_eq!(retention_step(&view, 300, needed), step, "{name}");
        }
    }
}
