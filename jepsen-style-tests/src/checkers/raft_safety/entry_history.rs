//! Records every entry that a Raft group is known to have written or committed.

use std::collections::BTreeMap;

use super::probe::{EntryDigest, LogId};
use super::violation::RaftViolation;

/// An entry that some disk has held.
#[derive(Debug, Clone, Copy)]
struct Written {
    hash: u64,
    /// The preceding entry, if known.
    before: Option<LogId>,
    replica: u64,
}

/// A committed entry, with the replica that first reported it and that replica's term.
#[derive(Debug, Clone, Copy)]
struct Committed {
    id: LogId,
    reported_in_term: u64,
    reported_by: u64,
}

/// Written entries by (index, term), and committed entries by index.
#[derive(Debug, Default)]
pub(super) struct EntryHistory {
    written: BTreeMap<(u64, u64), Written>,
    committed: BTreeMap<u64, Committed>,
}

impl EntryHistory {
    /// Records that a disk holds an entry after `before`, and checks log matching.
    pub(super) fn record_entry(
        &mut self,
        group: u32,
        replica: u64,
        before: Option<LogId>,
        digest: EntryDigest,
    ) -> Result<(), RaftViolation> {
        let new = Written { hash: digest.hash, before, replica };
        let known = self.written.entry((digest.id.index, digest.id.term)).or_insert(new);
        known.before = known.before.or(before);
        let other_before = before.is_some() && known.before != before;
        if known.hash != digest.hash || other_before {
            let replicas = [known.replica, replica];
            return Err(RaftViolation::LogsDiffer { group, id: digest.id, replicas });
        }
        Ok(())
    }

    /// Records a replica's report that everything up to `committed` is committed. The earlier
    /// entries are taken from any log that holds `committed`.
    pub(super) fn committed<'a>(
        &mut self,
        group: u32,
        reported_by: u64,
        reported_in_term: u64,
        committed: LogId,
        mut logs: impl Iterator<Item = &'a BTreeMap<u64, EntryDigest>>,
    ) -> Result<(), RaftViolation> {
        let changed = |known: &Committed, other: LogId| RaftViolation::CommittedChanged {
            group,
            committed: known.id,
            other,
            replicas: [known.reported_by, reported_by],
        };
        if let Some(known) = self.committed.get(&committed.index) {
            return if known.id == committed { Ok(()) } else { Err(changed(known, committed)) };
        }
        self.committed
            .insert(committed.index, Committed { id: committed, reported_in_term, reported_by });
        let holds = |log: &&BTreeMap<u64, EntryDigest>| {
            log.get(&committed.index).is_some_and(|digest| digest.id == committed)
        };
        let Some(log) = logs.find(holds) else { return Ok(()) };
        for (index, digest) in log.range(..committed.index).rev() {
            match self.committed.get(index) {
                // The earlier entries were checked when this one was recorded.
                Some(known) if known.id == digest.id => break,
                Some(known) => return Err(changed(known, digest.id)),
                None => {
                    let id = digest.id;
                    self.committed.insert(*index, Committed { id, reported_in_term, reported_by });
                }
            }
        }
        Ok(())
    }

    /// Checks that a log holds only committed entries up to its replica's commit index `end`. By
    /// log matching, the last entry is enough. If `disk_is_behind`, the disk may still hold an
    /// entry from before the commit, because its truncation or the snapshot is not synced yet. That
    /// entry's term can be higher than the committed entry's (Ongaro, dissertation, figure 3.7).
    pub(super) fn still_holds(
        &self,
        group: u32,
        replica: u64,
        disk_is_behind: bool,
        log: &BTreeMap<u64, EntryDigest>,
        end: u64,
    ) -> Result<(), RaftViolation> {
        let Some((index, digest)) = log.range(..=end).next_back() else { return Ok(()) };
        match self.committed.get(index) {
            Some(known) if disk_is_behind && digest.id.term < known.reported_in_term => Ok(()),
            Some(known) if known.id != digest.id => Err(RaftViolation::CommittedChanged {
                group,
                committed: known.id,
                other: digest.id,
                replicas: [known.reported_by, replica],
            }),
            _ => Ok(()),
        }
    }

    /// Checks that no committed entry was truncated from a log that now ends at `end`.
    ///
    /// Before openraft installs a snapshot that conflicts with a log, it truncates all entries that
    /// the replica does not know to be committed. That is safe: a majority without this replica has
    /// the conflicting entry, and so all before it.
    pub(super) fn keeps(
        &self,
        group: u32,
        replica: u64,
        log: &BTreeMap<u64, EntryDigest>,
        end: u64,
    ) -> Result<(), RaftViolation> {
        let is_committed = |(index, digest): &(&u64, &EntryDigest)| {
            self.committed.get(index).is_some_and(|known| known.id == digest.id)
        };
        let conflicts = |(index, digest): (&u64, &EntryDigest)| {
            self.committed.get(index).is_some_and(|known| known.id != digest.id)
        };
        match log.range(end..).find(is_committed) {
            Some((_, digest)) if !log.range(end..).any(conflicts) => {
                Err(RaftViolation::CommittedCutOff { group, replica, committed: digest.id })
            }
            _ => Ok(()),
        }
    }

    /// Checks that a leader's log covers everything reported committed in earlier terms.
    pub(super) fn is_complete(
        &self,
        group: u32,
        leader: u64,
        term: u64,
        last_index: Option<u64>,
    ) -> Result<(), RaftViolation> {
        let end = last_index.map_or(0, |last| last + 1);
        let earlier = self.committed.range(end..).find(|(_, known)| known.reported_in_term < term);
        match earlier {
            Some((_, known)) => {
                let committed = known.id;
                Err(RaftViolation::LeaderIncomplete { group, leader, term, committed })
            }
            None => Ok(()),
        }
    }
}
