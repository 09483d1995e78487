//! Decides whether the planned nodes may stay down after the faults end.
//!
//! A group survives the loss of a minority. A replica with a corrupt entry that the others have
//! purged counts as lost until a replacement votes; together with a dead node, a group of three has
//! then lost two. This holds even while the replica is open, because it closes when it first reads
//! the corrupt entry, as a leader does to serve a follower.

use std::collections::{BTreeMap, BTreeSet};

use node::probe::{self, LiveReplica};
use node_core::ids::GroupId;

use crate::entry_copies::EntryCopies;
use crate::world::NodeHost;

/// Whether every group that has a majority without `dead` also has a majority of intact replicas.
pub(super) fn can_do_without(dead: &BTreeSet<u64>, nodes: &[NodeHost]) -> bool {
    let mut copies = EntryCopies::scan(nodes.iter().map(|host| (host.label(), host.disk())));
    copies.set_stay_dead(dead);
    let live: Vec<LiveReplica> = nodes.iter().flat_map(NodeHost::live).collect();
    let mut with_the_dead = BTreeSet::new();
    let mut whole = BTreeSet::new();
    for host in nodes.iter().filter(|host| !host.is_away()) {
        for held in probe::replicas(host.disk()).unwrap_or_default() {
            if dead.contains(&host.label()) {
                with_the_dead.insert((held.group, held.replica));
            } else if !copies.is_lost(host.label(), GroupId(held.group)) {
                whole.insert((held.group, held.replica));
            }
        }
    }
    let mut newest: BTreeMap<u32, &LiveReplica> = BTreeMap::new();
    for replica in &live {
        let known = newest.entry(replica.group).or_insert(replica);
        if known.voters_since < replica.voters_since {
            *known = replica;
        }
    }
    newest.into_iter().all(|(group, replica)| {
        replica.voters.iter().all(|voters| {
            let count_voters = |held: &BTreeSet<(u32, u64)>| {
                voters.iter().filter(|voter| held.contains(&(group, **voter))).count()
            };
            keeps_its_majority(voters.len(), count_voters(&with_the_dead), count_voters(&whole))
        })
    })
}

/// `dead` voters are on nodes that stay down, and `whole` ones are intact on other nodes. If the
/// dead ones alone break the majority, the group need not serve, so the result is true.
fn keeps_its_majority(voters: usize, dead: usize, whole: usize) -> bool {
    2 * whole > voters || 2 * (voters - dead) <= voters
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_replica_beside_a_dead_one_is_one_too_many_for_three() {
        assert!(keeps_its_majority(3, 1, 2));
        assert!(!keeps_its_majority(3, 1, 1));
        assert!(keeps_its_majority(3, 0, 2), "one lost, nobody dead");
        assert!(keeps_its_majority(5, 1, 3));
        assert!(!keeps_its_majority(5, 2, 2));
        assert!(keeps_its_majority(3, 2, 1), "lost with the dead, whatever else is");
    }
}
