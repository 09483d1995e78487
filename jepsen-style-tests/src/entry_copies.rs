//! Decides which stored log entries the nemesis may corrupt while keeping them recoverable.
//!
//! Random corruption soon hits every copy of some entry, and a failed run then proves nothing. This
//! module tracks which nodes have an intact copy of each entry. In a group of 2f + 1 replicas at
//! most f copies of an entry may be corrupted, and only if a majority holds the entry. One intact
//! copy must remain on a node that is up after the faults end. Within these bounds the cluster must
//! repair the damage without clients noticing. Beyond them a read must fail rather than skip data.

use std::collections::{BTreeMap, BTreeSet};

use node::storage::memory::MemoryEngine;
use node::storage::{Space, entry, keys};
use node_core::ids::GroupId;

/// A Raft group and a log index.
pub type EntryId = (GroupId, u64);

/// A snapshot of which nodes hold which log entries.
#[derive(Debug, Clone, Default)]
pub struct EntryCopies {
    /// For each group, the ids of the nodes with a replica.
    replicas: BTreeMap<GroupId, BTreeSet<u64>>,
    /// For each entry and node, the term of the copy, or `None` if the copy is corrupt.
    copies: BTreeMap<EntryId, BTreeMap<u64, Option<u64>>>,
    /// Nodes that stay down after the faults, so their copies can't be used for repair.
    stay_dead: BTreeSet<u64>,
}

impl EntryCopies {
    /// Scans the disks, given as (node id, disk).
    pub fn scan<'a>(disks: impl IntoIterator<Item = (u64, &'a MemoryEngine)>) -> Self {
        let mut copies = Self::default();
        for (node, disk) in disks {
            let corrupted = disk.damaged_keys();
            disk.for_each_row(|space, key, value| match space {
                Space::Log if keys::BlockTable::of_data(key).is_some() => {}
                Space::Log => {
                    let Some((group, index)) = keys::parse_log_entry(key) else { return };
                    let whole = !corrupted.contains(&(space, key.clone()));
                    let stored = entry::decode(group, index, value.clone()).ok();
                    let term = stored.filter(|_| whole).map(|stored| stored.term);
                    copies.add_copy(node, (group, index), term);
                }
                Space::State => {
                    let parsed = keys::parse_state(key);
                    let replica_key = parsed.filter(|parsed| parsed.kind == keys::KeyKind::Replica);
                    if let Some(group) = replica_key.and_then(|replica_key| replica_key.group) {
                        copies.add_replica(node, group);
                    }
                }
            });
        }
        copies
    }

    /// Keeps only the replicas in `voters` (node ids by group), because other replicas may be in
    /// the middle of a move. Groups that are not listed are never corrupted.
    pub fn keep_voters(&mut self, voters: &BTreeMap<GroupId, BTreeSet<u64>>) {
        let votes = |group: &GroupId, node: &u64| {
            voters.get(group).is_some_and(|nodes| nodes.contains(node))
        };
        for (group, nodes) in &mut self.replicas {
            nodes.retain(|node| votes(group, node));
        }
        for ((group, _), copies) in &mut self.copies {
            copies.retain(|node, _| votes(group, node));
        }
    }

    /// Marks the nodes that stay down, so that none of them is left with an entry's only copy.
    pub fn set_stay_dead(&mut self, stay_dead: &BTreeSet<u64>) {
        self.stay_dead.clone_from(stay_dead);
    }

    pub fn add_replica(&mut self, node: u64, group: GroupId) {
        self.replicas.entry(group).or_default().insert(node);
    }

    /// Records a copy of an entry. `term` is `None` if the copy is corrupt.
    pub fn add_copy(&mut self, node: u64, entry_id: EntryId, term: Option<u64>) {
        self.copies.entry(entry_id).or_default().insert(node, term);
    }

    /// Whether the entry stays recoverable if this copy is corrupted.
    pub fn may_corrupt(&self, node: u64, entry_id: EntryId) -> bool {
        let Some(copies) = self.copies.get(&entry_id) else { return false };
        let Some(Some(term)) = copies.get(&node).copied() else { return false };
        let replicas = self.replicas.get(&entry_id.0).map_or(0, BTreeSet::len);
        let tolerated = replicas.saturating_sub(1) / 2;
        let corrupted = copies.values().filter(|term| term.is_none()).count();
        let same = |copy: &&Option<u64>| **copy == Some(term);
        let whole = copies.values().filter(same).count();
        // Corrupt copies count toward the majority, because their nodes acknowledged them.
        let is_held = 2 * (whole + corrupted) > replicas;
        let is_left = copies.iter().any(|(other, copy)| {
            *other != node && *copy == Some(term) && !self.stay_dead.contains(other)
        });
        is_held && corrupted < tolerated && is_left
    }

    /// Whether the node's replica has a corrupt entry that the surviving nodes can't repair. They
    /// need that entry and also the replica's last intact entry before it, which the replica uses
    /// to verify that their log matches its own.
    pub fn is_lost(&self, node: u64, group: GroupId) -> bool {
        let is_left = |(other, copy): (&u64, &Option<u64>)| {
            *other != node && copy.is_some() && !self.stay_dead.contains(other)
        };
        let mut can_compare = true;
        for (_, copies) in self.copies.range((group, 0)..=(group, u64::MAX)) {
            let others_have_it = copies.iter().any(is_left);
            match copies.get(&node) {
                Some(Some(_)) => can_compare = others_have_it,
                Some(None) if !(others_have_it && can_compare) => return true,
                Some(None) | None => {}
            }
        }
        false
    }

    /// Records that a copy was corrupted.
    pub fn mark_corrupt(&mut self, node: u64, entry_id: EntryId) {
        self.add_copy(node, entry_id, None);
    }

    /// The entries of `node` that may be corrupted, in order. Each is evaluated independently.
    pub fn targets(&self, node: u64) -> Vec<EntryId> {
        let entry_ids = self.copies.keys().filter(|entry_id| self.may_corrupt(node, **entry_id));
        entry_ids.copied().collect()
    }

    /// All entries of a group that any replica holds, intact or not. Used for corruption that
    /// exceeds the bounds on purpose.
    pub fn entry_ids(&self, group: GroupId) -> Vec<EntryId> {
        self.copies.keys().filter(|(of, _)| *of == group).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GROUP: GroupId = GroupId(1_000);

    /// Builds replicas 1 to `replicas`, whose copies of entry 5 have `terms`, starting at node 1.
    fn copies(replicas: u64, terms: &[Option<u64>]) -> EntryCopies {
        let mut copies = EntryCopies::default();
        (1..=replicas).for_each(|node| copies.add_replica(node, GROUP));
        for (node, term) in (1..).zip(terms) {
            copies.add_copy(node, (GROUP, 5), *term);
        }
        copies
    }

    fn max_corrupted(mut copies: EntryCopies, replicas: u64) -> usize {
        let mut corrupted = 0;
        for node in 1..=replicas {
            if copies.may_corrupt(node, (GROUP, 5)) {
                copies.mark_corrupt(node, (GROUP, 5));
                corrupted += 1;
            }
        }
        corrupted
    }

    #[test]
    fn a_minority_of_an_entrys_copies_may_be_corrupted() {
        for (replicas, tolerated) in [(1, 0), (2, 0), (3, 1), (4, 1), (5, 2), (7, 3)] {
            let terms = vec![Some(2); usize::try_from(replicas).expect("small")];
            assert_eq!(max_corrupted(copies(replicas, &terms), replicas), tolerated);
        }
    }

    #[test]
    fn one_intact_copy_always_remains() {
        // Three of five hold the entry: two copies may be corrupted, and the third remains.
        assert_eq!(max_corrupted(copies(5, &[Some(2), Some(2), Some(2)]), 5), 2);
        assert_eq!(max_corrupted(copies(3, &[Some(2), None, Some(2)]), 3), 0);
    }

    #[test]
    fn the_last_intact_copy_is_not_on_a_node_that_stays_down() {
        let mut copies = copies(3, &[None, Some(2), Some(2)]);
        copies
            .copies
            .insert((GROUP, 6), BTreeMap::from([(1, Some(2)), (2, Some(2)), (3, Some(2))]));
        copies.copies.insert((GROUP, 7), BTreeMap::from([(1, Some(2)), (2, Some(2))]));
        copies.set_stay_dead(&BTreeSet::from([2]));
        assert_eq!(copies.targets(1), [(GROUP, 6)], "of 7 only node 2 would have a whole one");
        assert_eq!(copies.targets(2), [(GROUP, 6), (GROUP, 7)]);
    }

    #[test]
    fn a_replica_is_lost_when_no_live_node_has_its_corrupt_entry() {
        let mut copies = copies(3, &[None, Some(2)]);
        let lost = |copies: &EntryCopies| [1, 2, 3].map(|node| copies.is_lost(node, GROUP));
        assert_eq!(lost(&copies), [false; 3]);
        copies.set_stay_dead(&BTreeSet::from([2]));
        assert_eq!(lost(&copies), [true, false, false]);
    }

    #[test]
    fn a_replica_is_lost_when_the_other_logs_begin_at_its_corrupt_entry() {
        let mut copies = copies(3, &[None, Some(2), Some(2)]);
        copies.add_copy(1, (GROUP, 3), Some(2));
        copies.add_copy(1, (GROUP, 4), Some(2));
        assert!(copies.is_lost(1, GROUP));
        copies.add_copy(2, (GROUP, 4), Some(2));
        assert!(!copies.is_lost(1, GROUP), "one entry in common is enough");
    }

    #[test]
    fn an_entry_that_no_majority_holds_is_left_alone() {
        assert_eq!(max_corrupted(copies(5, &[Some(2), Some(2)]), 5), 0);
        // Copies with different terms form no majority: one of them is from a deposed leader.
        assert_eq!(max_corrupted(copies(3, &[Some(1), Some(2)]), 3), 0);
    }

    #[test]
    fn a_non_voter_does_not_count_as_an_intact_copy() {
        let mut copies = copies(5, &[Some(2), Some(2), None, Some(2)]);
        assert!(copies.may_corrupt(1, (GROUP, 5)));
        copies.keep_voters(&BTreeMap::from([(GROUP, BTreeSet::from([1, 2, 3]))]));
        assert!(!copies.may_corrupt(1, (GROUP, 5)), "one of three is harmed already");
        copies.keep_voters(&BTreeMap::new());
        assert_eq!(copies.targets(1), []);
    }

    #[test]
    fn a_missing_copy_can_not_be_corrupted() {
        let copies = copies(3, &[Some(2), Some(2), Some(2)]);
        assert!(!copies.may_corrupt(4, (GROUP, 5)) && !copies.may_corrupt(1, (GROUP, 6)));
        assert_eq!(copies.targets(1), [(GROUP, 5)]);
    }
}
