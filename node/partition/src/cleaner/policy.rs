//! Derives from the metadata what the cleaner must do for a partition, and where its blocks belong.
//! Pure.
//!
//! Invariant: without the tier, the nodes have all records. Such a partition has remote segments
//! only as copies of its log, which shorten the backup's chains.

use node_core::features::FeatureLevel;
use node_core::metadata::{MetadataState, TopicRecord};
use node_core::partition::Sealed;
use node_core::partition::retention::Retention;
use node_core::topic_config::{Compaction, TopicConfig};
use node_core::zoo::{self, Bug};

use crate::PartitionView;
use node_runtime::limits;

/// What the metadata asks of a partition's cleaner.
#[derive(Debug, Clone)]
pub struct CleanPolicy {
    pub config: TopicConfig,
    pub compaction: Option<Compaction>,
    /// The last erasure that should wait no longer.
    pub erasure_id_due: u64,
    /// New blocks go to the object store.
    pub uploads: bool,
    /// The remote blocks must become local BEFORE any pass.
    pub recalls: bool,
    /// The retention of the log entries whose records the object store has too.
    pub local_retention: Retention,
    pub backup_interval_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Placement {
    /// New blocks go to the object store.
    uploads: bool,
    /// The remote blocks must become local first.
    recalls: bool,
    /// Its blocks take the place of the log, so they go to the store only with the tier.
    stays_local: bool,
}

/// What the placement depends on.
#[derive(Debug, Clone, Copy, Default)]
struct Facts {
    has_store: bool,
    is_tiered: bool,
    /// Compaction, proofs or an erasure need passes that replace the log.
    needs_passes: bool,
    has_blocks: bool,
    has_segments: bool,
    /// Some of its records are in blocks alone.
    lacks_entries: bool,
    can_recall: bool,
}

impl CleanPolicy {
    /// `None` if the partition has nothing to do with the cleaner.
    pub fn of(
        metadata: &MetadataState,
        topic: &TopicRecord,
        view: &PartitionView,
        now_ms: u64,
    ) -> Option<Self> {
        let config = &topic.config;
        let Placement { uploads, recalls, stays_local } = Placement::of(metadata, config, view);
        if !stays_local && !uploads && view.sealed.is_none() {
            return None;
        }
        // The erasures whose records are hidden, and not removed yet.
        let hidden = view.cleaned_erasure_id() + 1..view.erasure_id() + 1;
        let due = metadata.erasures().range(hidden).rfind(|(_, erasure)| {
            erasure.request.topic_id == topic.id
                && erasure.request.has_used(limits::ERASURE_PASS_DIVISOR, now_ms)
        });
        Some(CleanPolicy {
            config: config.clone(),
            compaction: config.compaction(metadata.settings()),
            erasure_id_due: due.map_or(0, |(id, _)| *id),
            uploads,
            recalls,
            local_retention: match uploads {
                true => config.local_retention(metadata.settings()),
                false => Retention::default(),
            },
            backup_interval_ms: metadata.settings().backup_interval_ms(),
        })
    }

    /// Whether the topic has got its key index or its proofs after some block was made.
    pub(super) fn outdates(&self, sealed: &Sealed) -> bool {
        let tree_end = sealed.frontier.as_ref().map_or(0, |frontier| frontier.size());
        let lacks_tree = tree_end.max(sealed.offsets.start) < sealed.offsets.end;
        (self.config.keys_indexed && sealed.lacks_pointers)
            || (self.config.has_proofs() && lacks_tree)
    }
}

impl Placement {
    fn of(metadata: &MetadataState, config: &TopicConfig, view: &PartitionView) -> Self {
        let can_recall =
            metadata.level() >= FeatureLevel::BACKUP_RECORD && !zoo::is(Bug::UntieredStaysRemote);
        let needs_full_pass = view.sealed.as_ref().is_some_and(|sealed| {
            sealed.last_pass.erased_id_last < sealed.erased.id_last
                || sealed.erased.has_inherited()
                || (config.keys_indexed && sealed.lacks_pointers)
        });
        Self::decide(Facts {
            has_store: metadata.settings().object_store().is_some(),
            is_tiered: config.is_tiered(),
            needs_passes: config.compacts()
                || config.has_proofs()
                || (can_recall && needs_full_pass),
            has_blocks: !view.block_offsets().is_empty(),
            has_segments: view.is_remote(),
            lacks_entries: !view.log_has_from(view.log_start),
            can_recall,
        })
    }

    fn decide(facts: Facts) -> Self {
        let is_tiered = facts.has_store && facts.is_tiered;
        let are_copies = facts.has_store && !facts.needs_passes && !facts.lacks_entries;
        let recalls = facts.can_recall && facts.has_segments && !is_tiered && !are_copies;
        let stays_local = facts.needs_passes || facts.has_blocks;
        let uploads = facts.has_segments || is_tiered || (facts.has_store && !stays_local);
        Self { uploads: uploads && !recalls, recalls, stays_local }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_tiered_partition_leaves_records_in_the_store_alone() {
        let plain = Facts { has_store: true, can_recall: true, ..Facts::default() };
        let copied = Facts { has_blocks: true, has_segments: true, ..plain };
        let freed = Facts { lacks_entries: true, ..copied };
        for (facts, uploads, recalls) in [
            (plain, true, false),
            (Facts { needs_passes: true, ..plain }, false, false),
            (copied, true, false),
            (Facts { needs_passes: true, ..copied }, false, true),
            (Facts { has_store: false, ..copied }, false, true),
            (freed, false, true),
            (Facts { is_tiered: true, needs_passes: true, ..freed }, true, false),
            (Facts { is_tiered: true, has_store: false, ..freed }, false, true),
            (Facts { can_recall: false, ..freed }, true, false),
            (Facts { has_segments: false, ..freed }, false, false),
        ] {
            let placement = Placement::decide(facts);
            assert_eq!((placement.uploads, placement.recalls), (uploads, recalls), "{facts:?}");
        }
    }
}
