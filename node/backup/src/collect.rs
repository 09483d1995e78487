//! Deletes the objects that neither a kept manifest nor a running node can need.
//!
//! No clock decides that, because an upload or a proposal can be late by any time. Each object's
//! name has a number that only grows: its round, its base's, or its blocks' generation. Once the
//! oldest kept manifest is past that number and does not name the object, nothing ever will.
//! Only a restore names old objects again, so its plan counts like that manifest.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, stream};
use node_core::blocks::SegmentName;
use node_core::ids::GroupId;
use node_core::zoo::{self, Bug};
use quipu_proto::peer::v1::{Chain, Manifest, RestorePlan};

use crate::check::Followed;
use crate::erasures::erased_id_last;
use crate::{Backup, BackupResult, REQUESTS_AT_ONCE, group_in, through_ms};

/// Remembers the segments of each base, so that idle partitions cost no requests.
#[derive(Default)]
pub struct Collector {
    /// The segments of each base, by the name of the base's first object.
    segments: BTreeMap<String, Vec<SegmentName>>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Collected {
    pub deleted: usize,
    /// The folder has no record of the erasures through this id any more.
    pub erased_id_last: u64,
}

/// What must stay.
struct Roots<'a> {
    oldest: &'a Manifest,
    /// Names in the store.
    named: BTreeSet<String>,
    /// For each group that a plan reads, the generation of its base.
    restored: BTreeMap<u32, u64>,
    /// A base is lost, so any segment may be needed.
    keeps_segments: bool,
}

impl Collector {
    /// `latest` must be published, and name `oldest` as such.
    pub async fn collect(
        &mut self,
        backup: &Backup,
        oldest: &Manifest,
        latest: &Manifest,
    ) -> BackupResult<Collected> {
        let chains_of = |manifest: &Manifest| {
            Vec::from_iter(manifest.groups.iter().flat_map(|group| group.chain.clone()))
        };
        let mut chains = chains_of(oldest);
        let mut restored = BTreeMap::new();
        let mut garbage = Vec::new();
        let mut erased_id_last = erased_id_last(oldest, latest);
        for name in backup.store.list(&backup.name("restores"), Some).await? {
            let plan = match backup.load_plan(name.rsplit('/').next().unwrap_or_default()).await {
                Err(error) if error.is_loss() => None,
                plan => Some(plan?),
            };
            let Some(plan) = plan.filter(|plan| !has_ended(plan, oldest)) else {
                garbage.push(name);
                continue;
            };
            if !plan.folder.is_empty() && plan.folder != backup.folder.0.as_bytes()[..] {
                continue;
            }
            erased_id_last = erased_id_last.min(plan.erased_id_last);
            for partition in plan.topics.into_iter().flat_map(|topic| topic.partitions) {
                let chain = partition.chain.unwrap_or_default();
                let generation = restored.entry(partition.group).or_insert(u64::MAX);
                *generation = chain.generation.min(*generation);
                chains.push(chain);
            }
        }
        // The latest chains keep the records of a restored topic whose plan the store has lost.
        chains.extend(chains_of(latest));
        let keeps_segments = !self.read_segments(backup, &chains).await?
            || latest.groups.iter().any(|group| group.chain.is_none())
            || latest.is_restoring;
        let mut roots = Roots { oldest, named: BTreeSet::new(), restored, keeps_segments };
        roots.named.extend(self.segments.values().flatten().map(SegmentName::to_string));
        for chain in &chains {
            let objects = chain.pages.iter().chain(chain.chunks.iter().map(|chunk| &chunk.object));
            roots.named.extend(objects.map(|object| backup.name(object)));
        }
        let unneeded = |name: String| roots.is_garbage(&name).unwrap_or(false).then_some(name);
        garbage.extend(backup.store.list(&backup.folder.to_string(), unneeded).await?);
        backup.store.delete(&garbage).await?;
        let erased_id_last = if keeps_segments { 0 } else { erased_id_last };
        Ok(Collected { deleted: garbage.len(), erased_id_last })
    }

    /// Returns whether the store had all bases.
    async fn read_segments(&mut self, backup: &Backup, chains: &[Chain]) -> BackupResult<bool> {
        let bases = chains.iter().filter(|chain| chain.is_remote);
        let bases =
            BTreeMap::from_iter(bases.filter_map(|chain| Some((chain.pages.first()?, chain))));
        self.segments.retain(|object, _| bases.contains_key(object));
        let mut reads = Vec::new();
        for (object, chain) in
            bases.into_iter().filter(|(object, _)| !self.segments.contains_key(*object))
        {
            reads.push(async move {
                let mut base = Followed::default();
                let read = base.read_base(backup, GroupId::PARTITION_FIRST, chain, false).await;
                read.map(|()| {
                    (object.clone(), base.segments.values().map(|segment| segment.name).collect())
                })
            });
        }
        let mut bases = stream::iter(reads).buffered(REQUESTS_AT_ONCE);
        let mut has_all = true;
        while let Some(base) = bases.next().await {
            match base {
                Err(error) if error.is_loss() => has_all = false,
                base => self.segments.extend([base?]),
            }
        }
        Ok(has_all)
    }
}

/// Whether the restored partitions have chains of their own in the oldest manifest.
fn has_ended(plan: &RestorePlan, oldest: &Manifest) -> bool {
    let is_past = plan.created_ms < oldest.started_ms
        && !oldest.is_restoring
        && oldest.groups.iter().all(|group| group.chain.is_some());
    match plan.is_tracked {
        true => is_past,
        false => through_ms(oldest) > Some(plan.created_ms.saturating_add(PLAN_KEPT_MS)),
    }
}

/// Below level 10, an interrupted restore can be resumed for this long after the backup's window.
const PLAN_KEPT_MS: u64 = 24 * 60 * 60 * 1_000;

impl Roots<'_> {
    /// `None` for an object that no node has written.
    fn is_garbage(&self, name: &str) -> Option<bool> {
        if self.named.contains(name) {
            return Some(false);
        }
        let parts = Vec::from_iter(name.split('/').skip(1));
        // An upload to a directory that was killed leaves `NAME#…`.
        let number: u64 = parts.last()?.split(['-', '#']).next()?.parse().ok()?;
        let (kind, group) = match parts[..] {
            ["manifests", _] => return Some(number < self.oldest.sequence),
            ["entries", _] => return Some(number <= self.oldest.sequence),
            [kind @ ("bases" | "segments"), group, _] => (kind, group.parse().ok()?),
            _ => return None,
        };
        let is_restored = self.restored.get(&group).is_some_and(|first| number >= *first);
        if kind == "segments" && (is_restored || self.keeps_segments) {
            return Some(false);
        }
        let Some(found) = group_in(self.oldest, group) else {
            return Some(group < self.oldest.group_next);
        };
        let chain = found.chain.as_ref()?;
        Some(match kind {
            "bases" => number <= chain.number,
            _ => number < chain.generation + u64::from(zoo::is(Bug::OrphanDeletedEarly)),
        })
    }
}
