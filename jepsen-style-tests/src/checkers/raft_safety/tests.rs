//! Tests each Raft safety property with a violating and a valid sequence of probes.

use std::collections::BTreeSet;

use super::*;

const GROUP: u32 = 7;

fn id(term: u64, index: u64) -> LogId {
    LogId { term, index }
}

/// Probes of three replicas, which a test modifies.
struct Fixture {
    safety: RaftSafety,
    probes: Vec<RaftProbe>,
}

impl Fixture {
    /// Replica 1 leads in term 1; its first two entries are on all disks and committed.
    fn new() -> Self {
        let vote = Vote { term: 1, replica: 1, committed: true };
        let entries: Vec<EntryDigest> =
            (0..2).map(|index| EntryDigest { id: id(1, index), hash: 10 + index }).collect();
        let voters = Voters { sets: vec![BTreeSet::from([1, 2, 3])], since: 0 };
        let probe = |replica| RaftProbe {
            replica,
            node: replica,
            live: Some(LiveReplica {
                run: 1,
                instance: 0,
                role: if replica == 1 { RaftRole::Leader } else { RaftRole::Other },
                term: 1,
                last_index: Some(1),
                committed: Some(id(1, 1)),
                voters: voters.clone(),
                disk_is_behind: false,
            }),
            vote: Some(vote),
            log_start: 0,
            entries_start: 0,
            entries: entries.clone(),
            log_end: 2,
            vote_damaged: false,
        };
        let mut fixture =
            Self { safety: RaftSafety::default(), probes: (1..=3).map(probe).collect() };
        assert_eq!(fixture.observe(), Ok(()));
        fixture
    }

    fn probe(&mut self, replica: usize) -> &mut RaftProbe {
        &mut self.probes[replica - 1]
    }

    fn live(&mut self, replica: usize) -> &mut LiveReplica {
        self.probe(replica).live.as_mut().expect("it runs")
    }

    /// Writes an entry to a replica's log and disk.
    fn write(&mut self, replica: usize, id: LogId, hash: u64) {
        let probe = self.probe(replica);
        probe.entries.retain(|digest| digest.id.index < id.index);
        probe.entries_start = probe.entries_start.min(id.index);
        probe.entries.push(EntryDigest { id, hash });
        probe.log_end = id.index + 1;
        self.live(replica).last_index = Some(id.index);
    }

    /// Makes `leader` the leader of `term`, with persisted votes from `voters`.
    fn elect(&mut self, leader: usize, term: u64, voters: &[usize]) {
        let replica = u64::try_from(leader).expect("small");
        for voter in voters {
            self.probe(*voter).vote = Some(Vote { term, replica, committed: false });
            let live = self.live(*voter);
            (live.term, live.role) = (term, RaftRole::Other);
        }
        self.live(leader).role = RaftRole::Leader;
        self.live(leader).term = term;
    }

    fn observe(&mut self) -> Result<(), RaftViolation> {
        let result = self.safety.observe(GROUP, &self.probes);
        for probe in &mut self.probes {
            probe.entries_start = probe.entries.last().map_or(0, |last| last.id.index + 1);
            probe.entries_start = probe.entries_start.max(probe.log_start);
            probe.entries.clear();
        }
        result
    }

    fn kind(&mut self) -> &'static str {
        let found = self.observe().expect_err("a violation");
        assert!(!found.to_string().is_empty());
        found.kind()
    }
}

#[test]
fn a_leader_that_is_followed_by_another_in_a_later_term_is_in_order() {
    let mut fixture = Fixture::new();
    fixture.elect(2, 2, &[2, 3]);
    assert_eq!(fixture.observe(), Ok(()));
    // The isolated old leader appends an entry that is never committed.
    fixture.write(1, id(1, 2), 99);
    for replica in [2, 3] {
        fixture.write(replica, id(2, 2), 12);
        fixture.live(replica).committed = Some(id(2, 2));
    }
    assert_eq!(fixture.observe(), Ok(()));
    // The old leader learns of the new term, and its suffix is replaced.
    fixture.probe(1).vote = Some(Vote { term: 2, replica: 2, committed: true });
    fixture.live(1).role = RaftRole::Other;
    fixture.live(1).term = 2;
    fixture.write(1, id(2, 2), 12);
    fixture.live(1).committed = Some(id(2, 2));
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn two_leaders_of_one_term_are_a_violation() {
    let mut fixture = Fixture::new();
    fixture.live(2).role = RaftRole::Leader;
    assert_eq!(fixture.kind(), "two-leaders");
}

#[test]
fn a_leader_whose_votes_are_not_on_disk_is_a_violation() {
    let mut fixture = Fixture::new();
    fixture.elect(2, 2, &[2]);
    assert_eq!(fixture.kind(), "elected-without-majority");
    let mut fixture = Fixture::new();
    fixture.elect(2, 2, &[2, 3]);
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn a_vote_that_goes_back_or_changes_within_a_term_is_a_violation() {
    let other = |term, replica| Some(Vote { term, replica, committed: true });
    for vote in [None, other(0, 3), other(1, 3)] {
        let mut fixture = Fixture::new();
        fixture.probe(2).vote = vote;
        assert_eq!(fixture.kind(), "vote-fell");
    }
    let mut fixture = Fixture::new();
    fixture.probe(2).vote = other(2, 3);
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn a_losing_candidate_may_change_its_vote_only_to_the_winner() {
    let vote = |replica, committed| Some(Vote { term: 2, replica, committed });
    for (next, allowed) in [(vote(3, true), true), (vote(3, false), false)] {
        let mut fixture = Fixture::new();
        fixture.probe(2).vote = vote(2, false);
        assert_eq!(fixture.observe(), Ok(()));
        fixture.probe(2).vote = next;
        assert_eq!(fixture.observe().is_ok(), allowed);
    }
}

#[test]
fn what_a_running_replica_knows_never_goes_back_and_a_restart_may_forget_it() {
    let mut fixture = Fixture::new();
    fixture.live(3).committed = Some(id(1, 0));
    assert_eq!(fixture.kind(), "raft-went-back");
    let mut fixture = Fixture::new();
    fixture.live(3).committed = None;
    fixture.live(3).run = 2;
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn a_replica_that_is_opened_again_between_two_probes_may_forget_its_commit_index_once() {
    let mut fixture = Fixture::new();
    fixture.live(3).committed = Some(id(1, 0));
    fixture.live(3).instance = 1;
    assert_eq!(fixture.observe(), Ok(()));
    fixture.live(3).committed = None;
    assert_eq!(fixture.kind(), "raft-went-back");
}

#[test]
fn two_entries_of_one_index_and_term_are_a_violation() {
    let mut fixture = Fixture::new();
    fixture.write(1, id(1, 2), 12);
    fixture.write(2, id(1, 2), 13);
    assert_eq!(fixture.kind(), "logs-differ");
}

#[test]
fn one_entry_behind_two_different_ones_is_a_violation() {
    let mut fixture = Fixture::new();
    fixture.write(1, id(1, 2), 12);
    fixture.write(1, id(3, 3), 13);
    fixture.write(2, id(2, 2), 22);
    fixture.write(2, id(3, 3), 13);
    // Both probes must contain both entries.
    fixture.probes[0].entries =
        vec![EntryDigest { id: id(1, 2), hash: 12 }, EntryDigest { id: id(3, 3), hash: 13 }];
    fixture.probes[1].entries =
        vec![EntryDigest { id: id(2, 2), hash: 22 }, EntryDigest { id: id(3, 3), hash: 13 }];
    assert_eq!(fixture.kind(), "logs-differ");
}

#[test]
fn a_commit_that_is_on_the_disk_of_the_leader_alone_is_a_violation() {
    let mut fixture = Fixture::new();
    fixture.write(1, id(1, 2), 12);
    fixture.live(1).committed = Some(id(1, 2));
    let found = fixture.observe().expect_err("a violation");
    let expected = RaftViolation::CommitNotDurable {
        group: GROUP,
        leader: 1,
        committed: id(1, 2),
        missing: vec![2, 3],
    };
    assert_eq!(found, expected);
    let mut fixture = Fixture::new();
    fixture.write(1, id(1, 2), 12);
    fixture.write(3, id(1, 2), 12);
    fixture.live(1).committed = Some(id(1, 2));
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn the_disk_of_the_leader_counts_like_any_other() {
    let mut fixture = Fixture::new();
    for replica in [2, 3] {
        fixture.write(replica, id(1, 2), 12);
    }
    fixture.live(1).last_index = Some(2);
    fixture.live(1).committed = Some(id(1, 2));
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn a_joint_configuration_needs_a_majority_of_both_sets() {
    for (holders, holds) in [(&[1, 2][..], false), (&[1, 2, 3][..], true)] {
        let mut fixture = Fixture::new();
        let sets = vec![BTreeSet::from([1, 2]), BTreeSet::from([3])];
        fixture.live(1).voters = Voters { sets, since: 2 };
        for replica in holders {
            fixture.write(*replica, id(1, 2), 12);
        }
        fixture.live(1).committed = Some(id(1, 2));
        assert_eq!(fixture.observe().is_ok(), holds);
    }
}

#[test]
fn an_entry_needs_a_majority_of_the_previous_voters_only_before_the_membership_entry() {
    let is_durable = |[previous, next]: [&[u64]; 2], since, holders: &[usize]| {
        let mut fixture = Fixture::new();
        let voters =
            |set: &[u64], since| Voters { sets: vec![set.iter().copied().collect()], since };
        fixture.live(1).voters = voters(previous, 1);
        assert_eq!(fixture.observe(), Ok(()));
        fixture.live(1).voters = voters(next, since);
        holders.iter().for_each(|replica| fixture.write(*replica, id(1, 2), 12));
        fixture.live(1).committed = Some(id(1, 2));
        fixture.observe().is_ok()
    };
    let (two, three) = (&[1, 2][..], &[1, 2, 3][..]);
    assert!(is_durable([three, two], 3, &[1, 3]));
    assert!(!is_durable([three, two], 2, &[1, 3]));
    assert!(!is_durable([three, two], 3, &[1]), "half of the new voters is not enough");
    assert!(!is_durable([two, three], 3, &[1]));
}

#[test]
fn half_of_the_voters_elect_no_leader_unless_it_has_changed_the_voters_since() {
    let is_elected = |is_changed_before| {
        let mut fixture = Fixture::new();
        fixture.live(2).voters = Voters { sets: vec![BTreeSet::from([1, 2])], since: 1 };
        if is_changed_before {
            assert_eq!(fixture.observe(), Ok(()));
        }
        fixture.elect(2, 2, &[2, 3]);
        fixture.observe().is_ok()
    };
    assert_eq!([true, false].map(is_elected), [false, true]);
}

#[test]
fn two_committed_entries_at_one_index_are_a_violation() {
    let mut fixture = Fixture::new();
    fixture.elect(2, 2, &[2, 3]);
    for replica in [2, 3] {
        fixture.write(replica, id(2, 2), 12);
        fixture.live(replica).committed = Some(id(2, 2));
    }
    assert_eq!(fixture.observe(), Ok(()));
    fixture.write(1, id(1, 2), 99);
    fixture.live(1).committed = Some(id(1, 2));
    assert_eq!(fixture.kind(), "committed-changed");
}

#[test]
fn a_disk_may_lag_behind_what_its_replica_knows_to_be_committed_only_while_it_has_writes_to_do() {
    let mut fixture = Fixture::new();
    fixture.elect(2, 2, &[1, 2, 3]);
    fixture.write(1, id(1, 2), 99);
    for replica in [2, 3] {
        fixture.write(replica, id(2, 2), 12);
    }
    for replica in [1, 2, 3] {
        fixture.live(replica).committed = Some(id(2, 2));
    }
    fixture.live(1).disk_is_behind = true;
    assert_eq!(fixture.observe(), Ok(()));
    // Everything is written and synced, and the overruled entry is still there.
    fixture.live(1).disk_is_behind = false;
    assert_eq!(fixture.kind(), "committed-changed");
}

#[test]
fn a_lagging_disk_may_hold_an_entry_of_any_term_before_the_commit() {
    let mut fixture = Fixture::new();
    fixture.write(1, id(1, 2), 12);
    fixture.elect(3, 2, &[2, 3]);
    fixture.write(3, id(2, 2), 99);
    assert_eq!(fixture.observe(), Ok(()));
    // Term 3 commits the entry of term 1, and so overrules that of term 2.
    fixture.elect(1, 3, &[1, 2, 3]);
    fixture.write(2, id(1, 2), 12);
    for replica in [1, 2] {
        fixture.write(replica, id(3, 3), 13);
    }
    for replica in [1, 2, 3] {
        fixture.live(replica).committed = Some(id(3, 3));
    }
    fixture.live(3).disk_is_behind = true;
    assert_eq!(fixture.observe(), Ok(()));
    fixture.write(3, id(3, 2), 77);
    assert_eq!(fixture.kind(), "committed-changed");
}

#[test]
fn a_committed_entry_that_is_overwritten_is_a_violation() {
    let mut fixture = Fixture::new();
    fixture.elect(2, 2, &[2, 3]);
    fixture.write(3, id(2, 1), 77);
    assert_eq!(fixture.kind(), "committed-changed");
}

#[test]
fn a_log_that_ends_before_a_committed_entry_that_it_had_is_a_violation() {
    let mut fixture = Fixture::new();
    fixture.write(3, id(1, 2), 12);
    assert_eq!(fixture.observe(), Ok(()));
    let cut = |fixture: &mut Fixture, end: u64| {
        let probe = fixture.probe(3);
        (probe.entries_start, probe.log_end) = (end, end);
        probe.entries.clear();
    };
    // The last entry is not known to be committed, so it may be truncated.
    cut(&mut fixture, 2);
    assert_eq!(fixture.observe(), Ok(()));
    cut(&mut fixture, 1);
    assert_eq!(fixture.kind(), "committed-cut-off");
}

#[test]
fn a_log_that_conflicts_with_a_later_commit_may_lose_what_its_replica_did_not_know_committed() {
    let mut fixture = Fixture::new();
    (1..=3).for_each(|replica| fixture.write(replica, id(1, 2), 12));
    fixture.write(1, id(1, 3), 13);
    assert_eq!(fixture.observe(), Ok(()));
    fixture.elect(2, 2, &[2, 3]);
    (2..=3).for_each(|replica| fixture.write(replica, id(2, 3), 23));
    fixture.live(2).committed = Some(id(2, 3));
    assert_eq!(fixture.observe(), Ok(()));
    (fixture.probe(1).entries_start, fixture.probe(1).log_end) = (2, 2);
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn a_leader_that_lacks_what_was_committed_before_its_term_is_a_violation() {
    let mut fixture = Fixture::new();
    for replica in [1, 2] {
        fixture.write(replica, id(1, 2), 12);
        fixture.live(replica).committed = Some(id(1, 2));
    }
    assert_eq!(fixture.observe(), Ok(()));
    fixture.elect(3, 2, &[2, 3]);
    let found = fixture.observe().expect_err("a violation");
    let leader = 3;
    let committed = id(1, 2);
    let expected = RaftViolation::LeaderIncomplete { group: GROUP, leader, term: 2, committed };
    assert_eq!(found, expected);
}

#[test]
fn a_wiped_disk_raises_no_alarm() {
    let mut fixture = Fixture::new();
    fixture.safety.disk_lost(3);
    fixture.probes.pop();
    fixture.write(1, id(1, 2), 12);
    fixture.live(1).committed = Some(id(1, 2));
    // The lost disk may have held the entry.
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn a_replica_that_was_deleted_since_may_have_voted_and_held_what_was_committed() {
    let mut fixture = Fixture::new();
    fixture.elect(2, 2, &[2]);
    fixture.write(2, id(2, 2), 12);
    fixture.live(2).committed = Some(id(2, 2));
    // Replica 3 voted and acknowledged, and was deleted before the next probe.
    fixture.probes.pop();
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn a_purged_entry_counts_as_durable() {
    let mut fixture = Fixture::new();
    fixture.write(1, id(1, 2), 12);
    fixture.write(2, id(1, 2), 12);
    assert_eq!(fixture.observe(), Ok(()));
    fixture.probe(2).log_start = 3;
    fixture.live(1).committed = Some(id(1, 2));
    assert_eq!(fixture.observe(), Ok(()));
}

#[test]
fn unreadable_data_raises_no_alarm() {
    let mut fixture = Fixture::new();
    fixture.write(1, id(1, 2), 12);
    fixture.write(2, id(1, 2), 12);
    fixture.probe(2).entries.clear();
    fixture.live(1).committed = Some(id(1, 2));
    fixture.probe(3).vote = None;
    fixture.probe(3).vote_damaged = true;
    assert_eq!(fixture.observe(), Ok(()));
}
