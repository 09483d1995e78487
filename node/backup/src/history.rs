//! Joins the chains of several manifests into the history of each group up to a moment.
//!
//! The bases come from the last manifest that was finished at that moment, since a later one may be
//! compacted past it. The entries come from the manifests after that one.

use std::collections::BTreeMap;

use quipu_proto::peer::v1::{Chain, GroupBackup, Manifest};

use crate::{Backup, BackupError, BackupResult, Moment, extend, group_in};

/// One group around the moment.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub chain: Chain,
    /// The entries below were committed before the moment, whatever their leaders' clocks say.
    pub floor: u64,
    /// Those below have no cause above any group's floor.
    pub settled_end: u64,
    /// Those from here on may have causes that the backup lacks.
    pub marked_end: u64,
    /// Below the moment only if the group was deleted.
    pub through_ms: u64,
}

/// The manifests from the one before a moment on.
pub(crate) struct Timeline<'a> {
    backup: &'a Backup,
    pub latest: Manifest,
    first: Manifest,
    pub at_ms: u64,
}

impl<'a> Timeline<'a> {
    pub(crate) async fn at(backup: &'a Backup, latest: Manifest, at_ms: u64) -> BackupResult<Self> {
        let first = backup.finished_by(latest.oldest..=latest.sequence, at_ms).await?;
        match first.filter(|_| at_ms >= latest.since_ms) {
            Some(first) => Ok(Self { backup, latest, first, at_ms }),
            None => Err(BackupError::Missing(format!(
                "the backup begins at {}, after {}",
                Moment(latest.since_ms),
                Moment(at_ms)
            ))),
        }
    }

    /// A group that did not exist at the moment has an empty history.
    pub(crate) async fn histories(&self, groups: &[u32]) -> BackupResult<BTreeMap<u32, History>> {
        let begin = |group: &u32| {
            let found = group_in(&self.first, *group).cloned().unwrap_or_default();
            let GroupBackup { chain, through_ms, marked_end, .. } = found;
            let chain = chain.unwrap_or_default();
            let floor = chain.end;
            (*group, History { chain, floor, settled_end: marked_end, marked_end, through_ms })
        };
        let mut open = BTreeMap::from_iter(groups.iter().map(begin));
        let mut done = BTreeMap::new();
        for sequence in self.first.sequence + 1..=self.latest.sequence {
            let manifest = self.backup.manifest(sequence).await?;
            for (group, mut history) in std::mem::take(&mut open) {
                let is_done = match group_in(&manifest, group) {
                    Some(found) => self.follow(&mut history, found, &manifest)?,
                    None => group < manifest.group_next || self.at_ms <= manifest.started_ms,
                };
                if is_done { &mut done } else { &mut open }.insert(group, history);
            }
            if open.is_empty() {
                return Ok(done);
            }
        }
        let through_ms = open.values().map(|history| history.through_ms).filter(|ms| *ms > 0).min();
        Err(BackupError::Missing(format!(
            "the backup ends at {}, before {}; in a running cluster, run `quipu backup now`",
            Moment(through_ms.unwrap_or(self.latest.started_ms)),
            Moment(self.at_ms)
        )))
    }

    /// Returns whether the history has reached the moment.
    fn follow(
        &self,
        history: &mut History,
        found: &GroupBackup,
        manifest: &Manifest,
    ) -> BackupResult<bool> {
        if let Some(chain) = &found.chain {
            extend(&mut history.chain, &chain.chunks);
            if history.chain.end < chain.end {
                return Err(BackupError::Missing(format!(
                    "the backup of {} has a gap at {}; choose a moment up to {} or from {} on",
                    if found.topic.is_empty() { "the cluster's tables" } else { &found.topic },
                    Moment(self.at_ms),
                    Moment(history.through_ms.max(self.first.started_ms).min(self.at_ms)),
                    Moment(manifest.finished_ms)
                )));
            }
        }
        (history.through_ms, history.marked_end) = (found.through_ms, found.marked_end);
        Ok(found.through_ms >= self.at_ms)
    }
}
