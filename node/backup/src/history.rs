//! Joins the chains of several manifests into the history of each group up to a moment.
//!
//! The bases come from the last manifest that was finished at that moment, since a later one may be
//! compacted past it. The entries come from the manifests after that one, until every group has
//! reached the moment, and also the round in which the last one did: the causes of that one's
//! entries may be in any other. If a group has missed the rounds before the moment, the chains
//! begin with its last round, because the others may since have effects of entries that it lacks.

use std::collections::BTreeMap;

use quipu_proto::peer::v1::{Chain, GroupBackup, Manifest};

use crate::{Backup, BackupError, BackupResult, Moment, extend, group_in, uploaded_ms};

/// One group around the moment.
#[derive(Debug, Default)]
pub(crate) struct History {
    pub chain: Chain,
    /// The chain as of the last manifest before the moment. Its end is the *floor*: the entries
    /// below were committed before the moment, whatever their leaders' clocks say.
    pub before: Chain,
    /// Entries before this index depend only on entries that are below their own group's floor.
    pub settled_end: u64,
    /// Entries from this index on may depend on entries of other groups that the backup lacks.
    pub marked_end: u64,
    /// The time through which the chain is complete. It is before the moment only if the group was
    /// deleted.
    pub through_ms: u64,
}

/// The manifests from the one before a moment on.
pub(crate) struct Timeline<'a> {
    backup: &'a Backup,
    pub latest: Manifest,
    pub first: Manifest,
    pub at_ms: u64,
}

impl<'a> Timeline<'a> {
    pub(crate) async fn at(backup: &'a Backup, latest: Manifest, at_ms: u64) -> BackupResult<Self> {
        let first = backup.finished_by(latest.oldest..=latest.sequence, at_ms).await?;
        match first.filter(|_| at_ms >= latest.since_ms) {
            Some(first) => Ok(Self { backup, latest, first, at_ms }),
            None if at_ms >= latest.since_ms => Err(BackupError::Missing(format!(
                "the backup has a gap at {}: the store has lost the manifests before it",
                Moment(at_ms)
            ))),
            None => Err(BackupError::Missing(format!(
                "the backup begins at {}, after {}",
                Moment(latest.since_ms),
                Moment(at_ms)
            ))),
        }
    }

    /// A group that did not exist at the moment has an empty history.
    pub(crate) async fn histories(&self, groups: &[u32]) -> BackupResult<BTreeMap<u32, History>> {
        let needed = groups.iter().filter_map(|group| group_in(&self.first, *group));
        let settled = self.backup.settled(&self.first, needed, self.latest.oldest).await?;
        let begin = |group: &u32| {
            let found = group_in(&settled, *group).cloned().unwrap_or_default();
            let GroupBackup { chain, through_ms, marked_end, .. } = found;
            let before = group_in(&self.first, *group).and_then(|backup| backup.chain.clone());
            let chain = chain.unwrap_or_default();
            let before = before.unwrap_or_default();
            (*group, History { chain, before, settled_end: marked_end, marked_end, through_ms })
        };
        let mut open = BTreeMap::from_iter(groups.iter().map(begin));
        // The groups that have reached the moment, each with the time its chain has reached since.
        let mut done = BTreeMap::<u32, (History, u64)>::new();
        for sequence in settled.sequence + 1..=self.latest.sequence {
            // The next manifest has the same chunks, unless a chain has begun again.
            let Some(manifest) = self.backup.first_readable(sequence..=sequence).await? else {
                continue;
            };
            for (group, mut history) in std::mem::take(&mut open) {
                let is_done = match group_in(&manifest, group) {
                    Some(found) => {
                        self.follow(&mut history.chain, history.through_ms, found, &manifest)?;
                        history.through_ms = found.through_ms;
                        history.marked_end = found.marked_end;
                        found.through_ms >= self.at_ms
                    }
                    None => group < manifest.group_next || self.at_ms <= manifest.started_ms,
                };
                match is_done {
                    true => drop(done.insert(group, (history, 0))),
                    false => drop(open.insert(group, history)),
                }
            }
            let last_ms = done.values().map(|(history, _)| history.through_ms).max().unwrap_or(0);
            for (group, (history, reached_ms)) in &mut done {
                let Some(found) = group_in(&manifest, *group) else {
                    *reached_ms = u64::MAX;
                    continue;
                };
                match self.follow(&mut history.chain, history.through_ms, found, &manifest) {
                    Ok(()) => *reached_ms = found.through_ms,
                    Err(gap) if *reached_ms < last_ms => return Err(gap),
                    Err(_) => {}
                }
            }
            if open.is_empty() && done.values().all(|(_, reached_ms)| *reached_ms >= last_ms) {
                return Ok(done
                    .into_iter()
                    .map(|(group, (history, _))| (group, history))
                    .collect());
            }
        }
        let through_ms = open.values().map(|history| history.through_ms).filter(|ms| *ms > 0).min();
        Err(BackupError::Missing(format!(
            "the backup ends at {}, before {}; in a running cluster, run `quipu backup now`",
            Moment(through_ms.unwrap_or(self.latest.through_ms)),
            Moment(self.at_ms)
        )))
    }

    /// Extends a chain that is complete through `through_ms`, unless a gap follows it.
    fn follow(
        &self,
        chain: &mut Chain,
        through_ms: u64,
        found: &GroupBackup,
        manifest: &Manifest,
    ) -> BackupResult<()> {
        let Some(later) = &found.chain else { return Ok(()) };
        extend(chain, &later.chunks);
        if chain.end >= later.end {
            return Ok(());
        }
        Err(BackupError::Missing(format!(
            "the backup of {} has a gap at {}; choose a moment before {} or after {}",
            if found.topic.is_empty() { "the cluster's tables" } else { &found.topic },
            Moment(self.at_ms),
            Moment(through_ms.max(self.first.started_ms).min(self.at_ms)),
            Moment(manifest.finished_ms.max(self.at_ms))
        )))
    }
}

impl Backup {
    /// The last manifest from `oldest` to `last` since whose marks all these groups of `last` have
    /// been uploaded. That is `last` itself, unless one has missed its round.
    pub async fn settled<'a>(
        &self,
        last: &Manifest,
        groups: impl Iterator<Item = &'a GroupBackup>,
        oldest: u64,
    ) -> BackupResult<Manifest> {
        let Some(ms) = groups.map(uploaded_ms).min().filter(|ms| *ms < last.started_ms) else {
            return Ok(last.clone());
        };
        let earlier = self.finished_by(oldest..=last.sequence, ms).await?;
        let next = earlier.as_ref().map_or(oldest, |manifest| manifest.sequence + 1);
        match self.manifest(next).await {
            Err(error) if error.is_loss() => earlier.ok_or(error),
            read => read,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use node_core::ids::ClusterId;
    use node_objects::Store;
    use quipu_proto::peer::v1::Chunk;

    use super::*;
    use crate::restorable_ms;

    /// Round `sequence`, by which two groups were last uploaded in these rounds, an entry in each.
    fn manifest(sequence: u64, rounds: [u64; 2]) -> Manifest {
        let groups = [2, 1_000].into_iter().zip(rounds).map(|(group, end)| {
            let chunks = vec![Chunk { end, ..Chunk::default() }];
            let chain = Some(Chain { end, chunks, ..Chain::default() });
            GroupBackup {
                group,
                chain,
                through_ms: 100 * end,
                marked_end: end,
                ..Default::default()
            }
        });
        let started_ms = 100 * sequence;
        let groups = groups.collect();
        let finished_ms = started_ms + 1;
        Manifest { sequence, started_ms, finished_ms, oldest: 1, groups, ..Manifest::default() }
    }

    async fn published(folder: &Path, rounds: &[[u64; 2]]) -> (Backup, Vec<Manifest>) {
        let store = Store::new(node_objects::open(folder.to_str().unwrap()).unwrap());
        let backup = Backup::new(store, ClusterId(uuid::Uuid::nil()));
        let manifests =
            Vec::from_iter((1..).zip(rounds).map(|(sequence, rounds)| manifest(sequence, *rounds)));
        for manifest in &manifests {
            backup.publish(manifest).await.unwrap();
        }
        (backup, manifests)
    }

    #[tokio::test]
    async fn nothing_is_settled_since_a_group_has_missed_its_rounds() {
        let folder = tempfile::tempdir().unwrap();
        let rounds = [[1, 1], [2, 2], [2, 3], [2, 4], [5, 5], [6, 6]];
        let (backup, manifests) = published(folder.path(), &rounds).await;
        for (at_ms, settled_end, floor) in [(450, 2, 4), (550, 5, 5)] {
            let timeline = Timeline::at(&backup, manifests[5].clone(), at_ms).await.unwrap();
            let partition = &timeline.histories(&[2, 1_000]).await.unwrap()[&1_000];
            assert_eq!((partition.settled_end, partition.before.end), (settled_end, floor));
        }
    }

    #[test]
    fn no_moment_follows_a_gap_until_every_group_was_uploaded_since() {
        let rounds = [(3, [2, 3]), (4, [4, 4]), (5, [5, 5])];
        let [missed, next, last] = rounds.map(|(sequence, rounds)| {
            let mut manifest = manifest(sequence, rounds);
            manifest.groups[1].gap_ms = 300;
            manifest
        });
        assert_eq!((restorable_ms(&next, &missed), restorable_ms(&last, &next)), (0, 500));
    }

    #[tokio::test]
    async fn a_group_that_is_uploaded_late_gets_its_causes_from_the_others() {
        let folder = tempfile::tempdir().unwrap();
        let (backup, manifests) = published(folder.path(), &[[1, 1], [1, 2], [3, 2], [3, 4]]).await;
        let histories = async |latest: &Manifest| {
            Timeline::at(&backup, latest.clone(), 200).await?.histories(&[2, 1_000]).await
        };
        assert!(histories(&manifests[2]).await.is_err());
        assert_eq!(restorable_ms(&manifests[2], &manifests[1]), 100);
        assert_eq!(restorable_ms(&manifests[3], &manifests[2]), 200);
        let partition = &histories(&manifests[3]).await.unwrap()[&1_000];
        assert_eq!((partition.marked_end, partition.chain.end), (2, 4));
    }
}
