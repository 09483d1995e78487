//! Deletes the objects that neither a kept manifest nor a running node can need.
//!
//! No clock decides that, because an upload or a proposal can be late by any time. Each object's
//! name has a number that only grows: its round, its base's, or its blocks' generation. Once the
//! oldest kept manifest is past that number and does not name the object, nothing ever will.
//! Only a restore names old objects again, so its plan counts like that manifest.

use std::collections::{BTreeMap, BTreeSet};

use futures::{StreamExt as _, TryStreamExt as _, stream};
use node_core::blocks::SegmentName;
use node_core::zoo::{self, Bug};
use quipu_proto::peer::v1::{Chain, Manifest};

use crate::{Backup, BackupResult, REQUESTS_AT_ONCE, group_in, through_ms};

/// Remembers the segments of each base, so that idle partitions cost no requests.
#[derive(Default)]
pub struct Collector {
    /// By the base's first object.
    segments: BTreeMap<String, Vec<SegmentName>>,
}

/// What must stay.
struct Roots<'a> {
    oldest: &'a Manifest,
    /// Names in the store.
    named: BTreeSet<String>,
    /// For each group that a plan reads, the generation of its base.
    restored: BTreeMap<u32, u64>,
}

impl Collector {
    /// Returns the number of deleted objects. A published manifest must name `oldest` as such.
    pub async fn collect(&mut self, backup: &Backup, oldest: &Manifest) -> BackupResult<usize> {
        let mut roots = Roots { oldest, named: BTreeSet::new(), restored: BTreeMap::new() };
        let mut chains = Vec::from_iter(oldest.groups.iter().filter_map(|it| it.chain.clone()));
        let mut garbage = Vec::new();
        for name in backup.store.list(&backup.name("restores"), Some).await? {
            let plan = backup.load_plan(name.rsplit('/').next().unwrap_or_default()).await?;
            // By then the restored partitions have chains of their own.
            if through_ms(oldest) > Some(plan.created_ms.saturating_add(PLAN_KEPT_MS)) {
                garbage.push(name);
                continue;
            }
            for partition in plan.topics.into_iter().flat_map(|topic| topic.partitions) {
                let chain = partition.chain.unwrap_or_default();
                let generation = roots.restored.entry(partition.group).or_insert(u64::MAX);
                *generation = chain.generation.min(*generation);
                chains.push(chain);
            }
        }
        self.read_segments(backup, &chains).await?;
        roots.named.extend(self.segments.values().flatten().map(SegmentName::to_string));
        for chain in &chains {
            let objects = chain.pages.iter().chain(chain.chunks.iter().map(|chunk| &chunk.object));
            roots.named.extend(objects.map(|object| backup.name(object)));
        }
        let folder = backup.cluster.0.to_string();
        let unneeded = |name: String| roots.is_garbage(&name).unwrap_or(false).then_some(name);
        garbage.extend(backup.store.list(&folder, unneeded).await?);
        backup.store.delete(&garbage).await?;
        Ok(garbage.len())
    }

    async fn read_segments(&mut self, backup: &Backup, chains: &[Chain]) -> BackupResult<()> {
        let bases = chains.iter().filter_map(|chain| Some((chain.pages.first()?, chain)));
        let bases = BTreeMap::from_iter(bases);
        self.segments.retain(|object, _| bases.contains_key(object));
        let mut reads = Vec::new();
        for (object, chain) in bases.into_iter().filter(|it| !self.segments.contains_key(it.0)) {
            reads.push(async move { backup.base_segments(chain).await.map(|it| (object, it)) });
        }
        let mut bases = stream::iter(reads).buffered(REQUESTS_AT_ONCE);
        while let Some((object, segments)) = bases.try_next().await? {
            self.segments.insert(object.clone(), segments.iter().map(|it| it.name).collect());
        }
        Ok(())
    }
}

/// A restore that is interrupted can be resumed for this long after the backup's window.
const PLAN_KEPT_MS: u64 = 24 * 60 * 60 * 1_000;

impl Roots<'_> {
    /// `None` for an object that no node has written.
    fn is_garbage(&self, name: &str) -> Option<bool> {
        if self.named.contains(name) {
            return Some(false);
        }
        let parts = Vec::from_iter(name.split('/').skip(1));
        let number: u64 = parts.last()?.split('-').next()?.parse().ok()?;
        let (kind, group) = match parts[..] {
            ["manifests", _] => return Some(number < self.oldest.sequence),
            ["entries", _] => return Some(number <= self.oldest.sequence),
            [kind @ ("bases" | "segments"), group, _] => (kind, group.parse().ok()?),
            _ => return None,
        };
        if kind == "segments" && self.restored.get(&group).is_some_and(|first| number >= *first) {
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
