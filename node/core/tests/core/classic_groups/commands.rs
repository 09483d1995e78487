//! Commands of classic groups that are slow, late, invalid, or rejected by a full table.

use node_core::groups::GroupTable;
use node_core::groups::classic::join_rounds::{Sync, Ticket};
use node_core::groups::classic::{
    ClassicCommand, ClassicGeneration, CompleteJoin, MarkGroupEmpty, ReplaceMember,
};
use node_core::ids::GroupName;
use node_core::limits::{CLASSIC_GROUPS_MAX, GROUP_TABLE_BYTES_MAX};
use node_core::position::RaftPosition;

use super::coordinator::sync_of;
use super::*;

const TABLE_FULL: GroupOutcome = GroupOutcome::TableFull { limit_bytes: GROUP_TABLE_BYTES_MAX };

/// Members `a` and `b` after their join round, before the leader `a` has assigned.
fn joined_group() -> (Coordinator, ClassicGeneration) {
    let mut coordinator = Coordinator::new();
    let ticket = coordinator.join(join("a", None));
    coordinator.join(join("b", None));
    coordinator.pass(2_000, &[]);
    let generation = coordinator.joined(ticket).generation;
    coordinator.commit_ms = 500;
    (coordinator, generation)
}

fn complete_join(leader: &str, ids: &[&str]) -> CompleteJoin {
    CompleteJoin {
        group: group(),
        before: ClassicGeneration(0),
        protocol_type: "consumer".to_owned(),
        protocol: "range".to_owned(),
        leader: member(leader),
        members: ids.iter().map(|id| join(id, None).member).collect(),
    }
}

fn reject_proposal(coordinator: &mut Coordinator) {
    let (_, command) = coordinator.proposals.remove(0);
    coordinator.settle(&command, &TABLE_FULL);
}

#[test]
fn a_request_waits_for_the_command_in_flight() {
    let (mut coordinator, generation) = joined_group();
    coordinator.sync(caller("a", generation), &[("a", "0"), ("b", "1")]);
    let ticket = coordinator.sync(caller("b", generation), &[]);
    coordinator.pass(500, &[]);
    assert_eq!(coordinator.assignment(ticket), "1");
}

#[test]
fn a_rejected_assignment_starts_a_rebalance() {
    let (mut coordinator, generation) = joined_group();
    let ticket = coordinator.sync(caller("a", generation), &[("a", "0"), ("b", "1")]);
    reject_proposal(&mut coordinator);
    assert_eq!(coordinator.error(ticket), JoinRoundError::GroupFull);
    assert_eq!(coordinator.heartbeat("b", generation), Err(JoinRoundError::Rebalancing));
}

#[test]
fn a_rejected_takeover_or_join_round_keeps_the_old_members_only() {
    let mut coordinator = Coordinator::new();
    let generation = coordinator.stable_of(vec![with_instance("pod-a", join("a", None))]);
    coordinator.commit_ms = 500;
    let takeover = coordinator.join(with_instance("pod-a", join("a2", None)));
    reject_proposal(&mut coordinator);
    assert_eq!(coordinator.error(takeover), JoinRoundError::GroupFull);
    assert_eq!(coordinator.heartbeat("a", generation), Ok(()));

    let newcomer = coordinator.join(join("b", None));
    coordinator.join(with_instance("pod-a", join("x", Some("a"))));
    reject_proposal(&mut coordinator);
    assert_eq!(coordinator.error(newcomer), JoinRoundError::GroupFull);
    assert_eq!(coordinator.heartbeat("a", generation), Err(JoinRoundError::Rebalancing));
    assert_eq!(coordinator.heartbeat("b", generation), Err(JoinRoundError::UnknownMember));
}

#[test]
fn a_command_for_another_generation_or_member_changes_nothing() {
    let mut coordinator = Coordinator::new();
    let current =
        coordinator.stable_of(vec![with_instance("pod-a", join("a", None)), join("b", None)]);
    let other = ClassicGeneration(current.0 + 1);
    let replace = |generation, old, new| {
        ClassicCommand::Replace(ReplaceMember {
            group: group(),
            generation,
            old: member(old),
            member: with_instance("pod-a", join(new, None)).member,
        })
    };
    let before = coordinator.table.classic(&group()).cloned();
    for command in [
        replace(other, "a", "a2"),
        replace(current, "a", "b"),
        replace(current, "b", "a2"),
        replace(current, "gone", "a2"),
        ClassicCommand::MarkEmpty(MarkGroupEmpty { group: group(), generation: other }),
        ClassicCommand::CompleteJoin(complete_join("c", &["c"])),
    ] {
        let outcome = coordinator.apply(&GroupCommand::Classic(command));
        assert_eq!(outcome, GroupOutcome::Classic(ClassicOutcome::Outdated));
        assert_eq!(coordinator.table.classic(&group()), before.as_ref());
    }
}

#[test]
fn a_generation_needs_its_leader_and_each_member_once() {
    let is_valid = |ids| ClassicCommand::CompleteJoin(complete_join("a", ids)).is_valid();
    assert!(is_valid(&["a", "b"]));
    assert!(!is_valid(&["b", "c"]));
    assert!(!is_valid(&["a", "b", "a"]));
}

#[test]
fn after_a_failover_the_protocol_holds_and_a_leader_that_never_assigns_is_removed() {
    let (mut coordinator, generation) = joined_group();
    coordinator.fail_over();
    let mut sync = |protocol: &str| {
        let sync = Sync { protocol: Some(protocol.to_owned()), ..sync_of(caller("b", generation)) };
        let ticket = coordinator.handle_request(Request::Sync(sync));
        coordinator.reply(ticket)
    };
    assert_eq!(sync("sticky"), Some(Reply::Refused(JoinRoundError::InconsistentProtocol)));
    assert_eq!(sync("range"), None, "it waits for the assignment");
    coordinator.pass(rebalance_ms() - 500, &[("a", generation)]);
    assert_eq!(coordinator.heartbeat("a", generation), Ok(()));
    coordinator.pass(1_000, &[("a", generation)]);
    assert_eq!(coordinator.heartbeat("a", generation), Err(JoinRoundError::UnknownMember));
}

#[test]
fn a_member_id_that_was_given_out_outlives_a_join_round() {
    let mut coordinator = Coordinator::new();
    let mut slow = join("b", None);
    slow.learns_id_first = true;
    coordinator.join(slow);
    coordinator.stable(&["a"]);
    let ticket = coordinator.join(join("x", Some("b")));
    coordinator.join(join("x", Some("a")));
    assert_eq!(coordinator.joined(ticket).member, member("b"));
}

#[test]
fn classic_groups_fill_the_table_up_to_its_limit() {
    const METADATA_BYTES: usize = 1 << 20;
    let mut table = GroupTable::default();
    let mut large = complete_join("a", &["a"]);
    large.members[0].protocols[0].metadata = Bytes::from(vec![0; METADATA_BYTES]);
    let outcomes = (0..).take(GROUP_TABLE_BYTES_MAX / METADATA_BYTES).map(|index| {
        let group = GroupName::new(format!("group-{index}")).unwrap();
        let command = ClassicCommand::CompleteJoin(CompleteJoin { group, ..large.clone() });
        table.apply(RaftPosition { term: 1, index }, &GroupCommand::Classic(command))
    });
    assert_eq!(outcomes.filter(|outcome| *outcome == TABLE_FULL).count(), 1);
    assert!(!table.has_spare_capacity());
}

#[test]
fn only_groups_in_use_count_towards_the_limit_of_groups() {
    let Coordinator { table, mut join_rounds, .. } = Coordinator::new();
    let mut is_refused = |number: usize, request| {
        let group = GroupName::new(format!("group-{number}")).unwrap();
        let effects = join_rounds.handle_request(&table, &group, Ticket(0), request, 0);
        effects.replies == [(Ticket(0), Reply::Refused(JoinRoundError::GroupFull))]
    };
    assert!(!is_refused(usize::MAX, Request::Leave(Vec::new())));
    for number in 0..=CLASSIC_GROUPS_MAX {
        let refused = is_refused(number, Request::Join(join("a", None)));
        assert_eq!(refused, number == CLASSIC_GROUPS_MAX);
    }
    assert!(!is_refused(0, Request::Join(join("b", None))));
}
