//! Makes the manifest of a round from the one before it: its groups, its window, and the gaps in
//! that window. Pure; the uploads in between are in `node-archive`.

use std::collections::{BTreeMap, BTreeSet};

use node_core::ids::GroupId;
use node_core::metadata::MetadataState;
use quipu_proto::peer::v1::gap::Kind;
use quipu_proto::peer::v1::{Gap, GroupBackup, Manifest};
use quipu_proto::v1::{BackupGap, DeletedTopic};

use crate::{erasures, group_in, is_past_gaps, restorable_ms, through_ms};

/// The kinds of gaps that lost objects cause.
pub(crate) const LOSSES: [Kind; 2] = [Kind::Missing, Kind::Damaged];

/// What the leader knows when the uploads of a round have ended.
pub struct Ended<'a> {
    /// Read AFTER the uploads: no pass removes an erasure's records before a manifest has it.
    pub metadata: &'a MetadataState,
    /// The sequence of the oldest manifest to keep, and the start of the window that it allows.
    pub oldest: (u64, u64),
    /// The deletions of topics among the metadata's entries of this round.
    pub deletions: Vec<Deletion>,
    pub finished_ms: u64,
}

pub struct Deletion {
    pub topic: String,
    pub time_ms: u64,
}

/// Whether the round after `latest` must find the deletions of topics. A backup without a window
/// needs them too: that round may open one, which begins where `latest` has finished.
#[must_use]
pub fn needs_deletions(latest: &Manifest) -> bool {
    latest.finished_ms > 0
}

/// Begins the next manifest: it lists all groups that serve, each with its state in `latest`.
#[must_use]
pub fn begin_round(latest: &Manifest, metadata: &MetadataState, started_ms: u64) -> Manifest {
    let tables = metadata.groups().range(..GroupId::PARTITION_FIRST).map(|(group, _)| (group, ""));
    let partitions = metadata
        .topics()
        .iter()
        .flat_map(|(name, topic)| topic.partitions.iter().map(move |group| (group, name.as_str())));
    let groups = BTreeMap::from_iter(tables.chain(partitions)).into_iter().map(|(group, topic)| {
        // A new group had no entries when the last round began.
        let group = group.0;
        let topic = topic.to_owned();
        let through_ms = latest.started_ms;
        let new = GroupBackup { group, topic, through_ms, ..GroupBackup::default() };
        group_in(latest, group).cloned().unwrap_or(new)
    });
    // The objects of a hidden partition must not be taken for those of a deleted one.
    let hidden = metadata.hidden_topics().values().flat_map(|topic| &topic.partitions);
    let sources = metadata.backup().sources.iter().filter(|(_, source)| !source.url.is_empty());
    Manifest {
        sequence: latest.sequence + 1,
        started_ms,
        oldest: latest.oldest.max(1),
        group_next: hidden.copied().fold(metadata.group_next(), GroupId::min).0,
        groups: groups.collect(),
        cluster_id: metadata.cluster_id().map(Into::into).unwrap_or_default(),
        sources: sources.map(|(folder, source)| (folder.to_string(), source.url.clone())).collect(),
        is_restoring: metadata.restores().running.is_some(),
        ..latest.clone()
    }
}

/// Sets the window, its gaps, the deleted topics and the erasures.
pub fn end_round(next: &mut Manifest, latest: &Manifest, ended: Ended<'_>) {
    next.finished_ms = ended.finished_ms.max(next.started_ms + 1);
    next.through_ms = restorable_ms(next, latest);
    if next.since_ms == 0 && through_ms(next).is_some_and(|ms| ms >= latest.finished_ms) {
        next.since_ms = latest.finished_ms;
    }
    if ended.oldest.0 > next.oldest {
        (next.oldest, next.since_ms) = (ended.oldest.0, next.since_ms.max(ended.oldest.1));
    }
    let mut deleted = BTreeMap::new();
    for group in latest.groups.iter().filter(|group| group_in(next, group.group).is_none()) {
        let through_ms = deleted.entry(group.topic.clone()).or_insert(u64::MAX);
        *through_ms = group.through_ms.min(*through_ms);
    }
    let mut gaps = std::mem::take(&mut next.gaps);
    gaps.extend(ended.deletions.into_iter().map(|deletion| deletion_gap(deletion, latest)));
    for (topic, through_ms) in deleted {
        // The metadata's upload may lag, or its entry be purged. The gap is there all the same.
        if !deletion_gaps(&gaps, &topic).any(|gap| gap.before_ms >= Some(latest.started_ms)) {
            let deletion = Deletion { topic: topic.clone(), time_ms: next.started_ms };
            gaps.push(deletion_gap(deletion, latest));
        }
        next.deleted.push(DeletedTopic { topic, through_ms });
    }
    let since_ms = next.since_ms;
    next.deleted.retain(|deleted| deleted.through_ms >= since_ms.max(1));
    note_broken(&mut gaps, next, latest);
    close_repaired(&mut gaps, next);
    note_lost_with_source(&mut gaps, next);
    gaps.retain(|gap| {
        gap.moments.iter().any(|moments| moments.before_ms.is_none_or(|ms| ms > since_ms))
    });
    next.gaps = gaps;
    erasures::carry(next, ended.metadata);
}

/// Whether more than the time has changed. `own_entries` of the metadata only record rounds.
#[must_use]
pub fn has_news(next: &Manifest, latest: &Manifest, own_entries: u64) -> bool {
    let is_same = |(next, latest): (&GroupBackup, &GroupBackup)| {
        let own = if next.group == GroupId::METADATA.0 { own_entries } else { 0 };
        let (after, before) = (next.chain.as_ref(), latest.chain.as_ref());
        after.map(|chain| (chain.number, chain.end))
            == before.map(|chain| (chain.number, chain.end + own))
            && (next.group, next.damaged_number) == (latest.group, latest.damaged_number)
            && next.lost == latest.lost
    };
    next.oldest != latest.oldest
        || next.erasure_id_last > latest.erasure_id_last
        || next.gaps != latest.gaps
        || (next.through_ms > latest.through_ms && is_in_gap(latest) && !is_in_gap(next))
        || next.is_restoring != latest.is_restoring
        || (is_past_gaps(next) && !is_past_gaps(latest))
        || next.groups.len() != latest.groups.len()
        || !next.groups.iter().zip(&latest.groups).all(is_same)
}

/// Whether the newest moment of a manifest can't be restored.
#[must_use]
pub fn is_in_gap(manifest: &Manifest) -> bool {
    let gaps = manifest.gaps.iter().filter(|gap| gap.kind() != Kind::Deleted);
    gaps.flat_map(|gap| &gap.moments).any(|gap| covers(gap, manifest.through_ms))
}

pub(crate) fn covers(gap: &BackupGap, ms: u64) -> bool {
    gap.after_ms < ms && gap.before_ms.is_none_or(|before_ms| ms < before_ms)
}

/// Whether the store has lost something that the group's newest moment needs.
#[must_use]
pub fn is_damaged(group: &GroupBackup) -> bool {
    !group.lost.is_empty() || group.chain.iter().any(|chain| chain.number < group.damaged_number)
}

/// Returns the gaps as clients get them, the earliest first.
#[must_use]
pub fn public_gaps(gaps: &[Gap]) -> Vec<BackupGap> {
    let mut gaps = Vec::from_iter(gaps.iter().filter_map(|gap| gap.moments.clone()));
    gaps.retain(|gap| gap.before_ms.is_none_or(|ms| ms > gap.after_ms + 1));
    gaps.sort_by_key(|gap| gap.after_ms);
    gaps
}

pub(crate) fn gap(kind: Kind, topic: &str, after_ms: u64, cause: String) -> Gap {
    let moments = BackupGap { topic: topic.to_owned(), after_ms, before_ms: None, cause };
    Gap { kind: kind.into(), moments: Some(moments) }
}

/// The gaps of these kinds that have no end yet.
pub(crate) fn open_gaps<'a>(
    gaps: &'a mut [Gap],
    kinds: &'a [Kind],
) -> impl Iterator<Item = &'a mut BackupGap> {
    let gaps = gaps.iter_mut().filter(|gap| kinds.contains(&gap.kind()));
    gaps.filter_map(|gap| gap.moments.as_mut()).filter(|moments| moments.before_ms.is_none())
}

/// Ends the gaps that the newest moment has passed, and begins one for each topic that has a chain
/// which does not follow the one before.
pub(crate) fn note_broken(gaps: &mut Vec<Gap>, next: &Manifest, latest: &Manifest) {
    let gap_ms = next.groups.iter().map(|group| group.gap_ms).max().unwrap_or(0);
    if next.through_ms > gap_ms {
        open_gaps(gaps, &[Kind::Broken]).for_each(|gap| gap.before_ms = Some(latest.finished_ms));
    }
    let mut open =
        BTreeSet::from_iter(open_gaps(gaps, &[Kind::Broken]).map(|gap| gap.topic.clone()));
    let broken =
        next.groups.iter().filter(|group| group.gap_ms == next.started_ms && latest.since_ms > 0);
    for group in broken.filter(|group| open.insert(group.topic.clone())) {
        let cause = Some(group.gap_cause.as_str()).filter(|cause| !cause.is_empty());
        let cause = cause.unwrap_or("its entries were purged before their upload").to_owned();
        gaps.push(gap(Kind::Broken, &group.topic, latest.through_ms, cause));
    }
}

/// The records that came after a topic's last upload are in no backup. A topic that no round has
/// listed may be as old as the metadata's last upload.
fn deletion_gap(Deletion { topic, time_ms }: Deletion, latest: &Manifest) -> Gap {
    let own = latest.groups.iter().filter(|group| group.topic == topic);
    let groups = own.chain(group_in(latest, GroupId::METADATA.0));
    let after_ms = groups.map(|group| group.through_ms).fold(latest.started_ms, u64::min);
    let mut gap = gap(Kind::Deleted, &topic, after_ms, "it was deleted before its upload".into());
    gap.moments.iter_mut().for_each(|moments| moments.before_ms = Some(time_ms));
    gap
}

pub(crate) fn deletion_gaps<'a>(
    gaps: &'a [Gap],
    topic: &'a str,
) -> impl Iterator<Item = &'a BackupGap> {
    let gaps = gaps.iter().filter(|gap| gap.kind() == Kind::Deleted);
    gaps.flat_map(|gap| &gap.moments).filter(move |moments| moments.topic == topic)
}

fn close_repaired(gaps: &mut [Gap], next: &Manifest) {
    let damaged = next.groups.iter().filter(|group| is_damaged(group));
    let damaged = BTreeSet::from_iter(damaged.map(|group| &group.topic));
    for gap in open_gaps(gaps, &LOSSES) {
        gap.before_ms = (!damaged.contains(&gap.topic)).then_some(next.finished_ms);
    }
}

/// Begins a gap for each topic that was still being copied from another folder when that lost its
/// records. This backup never had them, so the gap has all its moments.
fn note_lost_with_source(gaps: &mut Vec<Gap>, next: &Manifest) {
    let mut open = BTreeSet::from_iter(open_gaps(gaps, &LOSSES).map(|gap| gap.topic.clone()));
    let lost = next.groups.iter().filter(|group| group.is_copying && !group.lost.is_empty());
    for group in lost.filter(|group| open.insert(group.topic.clone())) {
        let cause = "the store of an earlier backup has lost some of its records".to_owned();
        gaps.push(gap(Kind::Missing, &group.topic, next.since_ms.saturating_sub(1), cause));
    }
}
