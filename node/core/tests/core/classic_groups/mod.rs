//! Kafka's classic group protocol: one test for each rule that real clients rely on, and random
//! schedules of many clients under faults (`schedules`).

mod commands;
mod coordinator;
mod schedules;
mod static_members;

use bytes::Bytes;
use node_core::groups::classic::ClassicOutcome;
use node_core::groups::classic::join_rounds::{
    Caller, JoinRoundError, JoinRoundState, Leaver, Reply, Request,
};
use node_core::groups::{
    GroupCommand, GroupOutcome, Heartbeat, MemberProfile, TopicPartitions, TopicUpdate,
};
use node_core::ids::{Generation, InstanceId, TopicName};
use node_core::time::EntryTime;

use self::coordinator::{
    Coordinator, REBALANCE_MS, SESSION_MS, caller, commit_of, group, join, member, protocols,
    with_instance,
};

fn session_ms() -> u64 {
    u64::from(SESSION_MS)
}

fn rebalance_ms() -> u64 {
    u64::from(REBALANCE_MS)
}

fn instance(name: &str) -> Option<InstanceId> {
    Some(InstanceId::new(name).unwrap())
}

#[test]
fn a_client_that_can_is_given_an_id_before_it_joins() {
    let mut coordinator = Coordinator::new();
    let mut first = join("a", None);
    first.learns_id_first = true;
    let ticket = coordinator.join(first.clone());
    assert_eq!(coordinator.error(ticket), JoinRoundError::MemberIdRequired(member("a")));
    first.known_as = Some(member("a"));
    first.member.id = member("never-used");
    let ticket = coordinator.join(first);
    coordinator.pass(2_000, &[]);
    assert_eq!(coordinator.joined(ticket).member, member("a"));
    assert_eq!(coordinator.table.classic(&group()).unwrap().members.len(), 1);
}

#[test]
fn a_member_that_was_given_an_id_is_waited_for_and_forgotten_if_it_does_not_come() {
    let mut coordinator = Coordinator::new();
    let generation = coordinator.stable(&["a"]);
    let mut second = join("b", None);
    second.learns_id_first = true;
    let _promised = coordinator.join(second);
    let again = coordinator.join(join("x", Some("a")));
    coordinator.pass(session_ms() / 2, &[]);
    assert_eq!(coordinator.reply(again), None);
    coordinator.pass(session_ms(), &[]);
    assert!(coordinator.joined(again).generation > generation);
}

#[test]
fn the_first_members_of_a_group_wait_for_each_other() {
    let mut coordinator = Coordinator::new();
    let a = coordinator.join(join("a", None));
    coordinator.pass(750, &[]);
    let b = coordinator.join(join("b", None));
    coordinator.pass(750, &[]);
    let c = coordinator.join(join("c", None));
    assert_eq!((coordinator.reply(a), coordinator.reply(b)), (None, None));
    coordinator.pass(2_000, &[]);
    let a = coordinator.joined(a);
    let b = coordinator.joined(b);
    let c = coordinator.joined(c);
    assert_eq!((a.generation, &a.leader), (b.generation, &b.leader));
    assert_eq!((a.members.len(), b.members.len(), c.members.len()), (3, 0, 0));
    assert_eq!(a.members[1], (member("b"), None, Bytes::from_static(b"range of orders")));
}

#[test]
fn members_choose_the_protocol_that_all_know_and_most_prefer() {
    let mut coordinator = Coordinator::new();
    let with = |id: &str, names: &[&str]| {
        let mut join = join(id, None);
        join.member.protocols = protocols(names);
        join
    };
    let a = coordinator.join(with("a", &["sticky", "range", "sticky"]));
    let b = coordinator.join(with("b", &["range", "round-robin", "sticky"]));
    let c = coordinator.join(with("c", &["range", "sticky"]));
    let stranger = coordinator.join(with("d", &["round-robin"]));
    assert_eq!(coordinator.error(stranger), JoinRoundError::InconsistentProtocol);
    let mut worker = with("e", &["range"]);
    worker.protocol_type = "connect".to_owned();
    let worker = coordinator.join(worker);
    assert_eq!(coordinator.error(worker), JoinRoundError::InconsistentProtocol);
    coordinator.pass(3_000, &[]);
    for ticket in [a, b, c] {
        assert_eq!(coordinator.joined(ticket).protocol, "range");
    }
}

#[test]
fn a_new_member_triggers_a_rebalance_and_late_members_are_removed() {
    let mut coordinator = Coordinator::new();
    let generation = coordinator.stable(&["a", "b", "c"]);
    let newcomer = coordinator.join(join("d", None));
    assert_eq!(coordinator.join_rounds.state(&group()), JoinRoundState::PreparingRebalance);
    assert_eq!(coordinator.heartbeat("a", generation), Err(JoinRoundError::Rebalancing));
    let a = coordinator.join(join("x", Some("a")));
    // `b` is busy: it sends heartbeats, but does not rejoin.
    coordinator.pass(rebalance_ms() - 500, &[("b", generation), ("c", generation)]);
    let c = coordinator.join(join("x", Some("c")));
    assert_eq!(coordinator.reply(newcomer), None);
    coordinator.pass(1_000, &[("b", generation)]);
    let next = coordinator.joined(newcomer).generation;
    assert!(next > generation);
    assert_eq!(coordinator.joined(a).members.len(), 3);
    assert_eq!(coordinator.joined(c).generation, next);
    assert_eq!(coordinator.heartbeat("b", generation), Err(JoinRoundError::UnknownMember));
    let b = coordinator.join(join("x", Some("b")));
    assert_eq!(coordinator.error(b), JoinRoundError::UnknownMember);
}

#[test]
fn a_member_that_lost_its_response_retries_without_a_new_join_round() {
    let mut coordinator = Coordinator::new();
    let a = coordinator.join(join("a", None));
    let b = coordinator.join(join("b", None));
    coordinator.pass(2_500, &[]);
    let first = coordinator.joined(a);
    let _lost = coordinator.joined(b);
    let b = coordinator.join(join("x", Some("b")));
    assert_eq!(coordinator.joined(b).generation, first.generation);
    let a = coordinator.join(join("x", Some("a")));
    assert_eq!(coordinator.joined(a), first);
    let b = coordinator.sync(caller("b", first.generation), &[]);
    let a =
        coordinator.sync(caller("a", first.generation), &[("a", "0"), ("b", "1"), ("gone", "2")]);
    assert_eq!(
        (coordinator.assignment(a), coordinator.assignment(b)),
        (Bytes::from_static(b"0"), Bytes::from_static(b"1"))
    );
    let again = coordinator.sync(caller("b", first.generation), &[]);
    assert_eq!(coordinator.assignment(again), "1");
    // Only the leader triggers a rebalance by rejoining, as it does when topics change.
    let b = coordinator.join(join("x", Some("b")));
    assert_eq!(coordinator.joined(b).generation, first.generation);
    let _a = coordinator.join(join("x", Some("a")));
    assert_eq!(coordinator.join_rounds.state(&group()), JoinRoundState::PreparingRebalance);
}

#[test]
fn a_leader_that_never_sends_the_assignment_is_removed() {
    let mut coordinator = Coordinator::new();
    let a = coordinator.join(join("a", None));
    let b = coordinator.join(join("b", None));
    coordinator.pass(2_500, &[]);
    let first = coordinator.joined(a);
    let _ = coordinator.joined(b);
    let waiting = coordinator.sync(caller("b", first.generation), &[]);
    // The leader keeps sending heartbeats, but never syncs.
    coordinator.pass(rebalance_ms() - 1_000, &[("a", first.generation)]);
    assert_eq!(coordinator.reply(waiting), None);
    coordinator.pass(2_000, &[("a", first.generation)]);
    assert_eq!(coordinator.error(waiting), JoinRoundError::Rebalancing);
    let b = coordinator.join(join("x", Some("b")));
    let joined = coordinator.joined(b);
    assert_eq!((joined.leader, joined.members.len()), (member("b"), 1));
    assert!(joined.generation > first.generation);
}

#[test]
fn a_silent_member_is_removed_when_its_session_ends() {
    let mut coordinator = Coordinator::new();
    let generation = coordinator.stable(&["a", "b"]);
    coordinator.pass(session_ms() - 500, &[("a", generation)]);
    assert_eq!(coordinator.heartbeat("a", generation), Ok(()));
    coordinator.pass(1_000, &[("a", generation)]);
    assert_eq!(coordinator.heartbeat("a", generation), Err(JoinRoundError::Rebalancing));
    let a = coordinator.join(join("x", Some("a")));
    assert_eq!(coordinator.joined(a).members.len(), 1);
}

#[test]
fn commits_are_accepted_while_members_join_and_rejected_until_the_leader_has_assigned() {
    let mut coordinator = Coordinator::new();
    let generation = coordinator.stable(&["a", "b"]);
    let a = caller("a", generation);
    assert_eq!(coordinator.commits(&a, 10), GroupOutcome::Committed);
    assert_eq!(
        coordinator.commits(&a, 7),
        GroupOutcome::Committed,
        "an explicit seek back is committed"
    );
    let topic = TopicName::new("orders").unwrap();
    let stored = coordinator.table.offset(&group(), &topic, 0).unwrap();
    assert_eq!((stored.offset, stored.metadata.as_deref()), (7, Some("a note")));

    let newcomer = coordinator.join(join("c", None));
    assert_eq!(coordinator.heartbeat("a", generation), Err(JoinRoundError::Rebalancing));
    assert_eq!(coordinator.commits(&a, 11), GroupOutcome::Committed, "it commits what it gives up");
    let ticket = coordinator.join(join("x", Some("a")));
    let _b = coordinator.join(join("x", Some("b")));
    let next = coordinator.joined(ticket).generation;
    assert_eq!(
        coordinator.commits(&a, 12),
        GroupOutcome::Classic(ClassicOutcome::IllegalGeneration)
    );
    let now = caller("a", next);
    assert_eq!(coordinator.commits(&now, 12), GroupOutcome::Classic(ClassicOutcome::Rebalancing));
    let ticket = coordinator.sync(now.clone(), &[("a", "0")]);
    assert_eq!(coordinator.assignment(ticket), "0");
    assert_eq!(coordinator.commits(&now, 12), GroupOutcome::Committed);
    assert_eq!(coordinator.commits(&caller("z", next), 12), GroupOutcome::UnknownMember);
    let _c = coordinator.joined(newcomer);
}

#[test]
fn without_members_anybody_commits_and_with_them_nobody_else() {
    let mut coordinator = Coordinator::new();
    let from_outside = GroupCommand::Commit(commit_of(3));
    assert_eq!(coordinator.apply(&from_outside), GroupOutcome::Committed);
    let generation = coordinator.stable(&["a"]);
    assert_eq!(coordinator.apply(&from_outside), GroupOutcome::NotEmpty { members: 1 });
    let delete = GroupCommand::Delete { group: group() };
    assert_eq!(coordinator.apply(&delete), GroupOutcome::NotEmpty { members: 1 });
    coordinator.commit_ms = 100;
    let ticket = coordinator
        .handle_request(Request::Leave(vec![Leaver { member: Some(member("a")), instance: None }]));
    assert_eq!(
        coordinator.reply(ticket),
        None,
        "it has left once the group is empty for everybody"
    );
    coordinator.tick();
    assert_eq!(coordinator.reply(ticket), Some(Reply::Left(vec![Ok(())])));
    assert_eq!(coordinator.heartbeat("a", generation), Err(JoinRoundError::UnknownMember));
    assert!(coordinator.table.offsets(&group()).is_some(), "the offsets stay");
    assert_eq!(coordinator.apply(&from_outside), GroupOutcome::Committed);
    assert_eq!(coordinator.apply(&delete), GroupOutcome::Deleted);
}

#[test]
fn the_generation_never_falls_though_the_group_is_emptied_or_deleted() {
    let mut coordinator = Coordinator::new();
    let mut last = coordinator.stable(&["a"]);
    for deleted in [false, true, false] {
        coordinator.pass(2 * session_ms(), &[]);
        assert_eq!(coordinator.join_rounds.state(&group()), JoinRoundState::Empty);
        assert!(coordinator.table.classic(&group()).is_none());
        if deleted {
            let _maybe_there = coordinator.apply(&GroupCommand::Delete { group: group() });
        }
        coordinator.fail_over();
        let next = coordinator.stable(&["a"]);
        assert!(next > last, "{next:?} after {last:?}");
        last = next;
    }
}

#[test]
fn after_a_failover_members_go_on_in_their_generation_with_full_sessions() {
    let mut coordinator = Coordinator::new();
    let generation = coordinator.stable(&["a", "b"]);
    coordinator.pass(session_ms() - 1_000, &[]);
    coordinator.fail_over();
    coordinator.pass(session_ms() - 1_000, &[]);
    assert_eq!(
        (coordinator.heartbeat("a", generation), coordinator.heartbeat("b", generation)),
        (Ok(()), Ok(()))
    );
    let ticket = coordinator.sync(caller("b", generation), &[]);
    assert_eq!(coordinator.assignment(ticket), "b");
}

#[test]
fn a_failover_between_join_round_and_assignment_keeps_the_generation() {
    let mut coordinator = Coordinator::new();
    let a = coordinator.join(join("a", None));
    let b = coordinator.join(join("b", None));
    coordinator.pass(2_500, &[]);
    let joined = coordinator.joined(a);
    let _ = coordinator.joined(b);
    coordinator.fail_over();
    let b = coordinator.sync(caller("b", joined.generation), &[]);
    let a = coordinator.sync(caller("a", joined.generation), &[("a", "0"), ("b", "1")]);
    assert_eq!(
        (coordinator.assignment(a), coordinator.assignment(b)),
        (Bytes::from_static(b"0"), Bytes::from_static(b"1"))
    );
}

#[test]
fn one_group_has_members_of_one_protocol_only() {
    let mut coordinator = Coordinator::new();
    let own = |generation| {
        let topics = [TopicName::new("orders").unwrap()].into();
        GroupCommand::Heartbeat(Heartbeat {
            group: group(),
            member: member("m"),
            generation: Generation(generation),
            profile: MemberProfile {
                instance: None,
                client: String::new(),
                session_ms: SESSION_MS,
                rebalance_ms: REBALANCE_MS,
                topics,
            },
            owned: TopicPartitions::new(),
            topics: TopicUpdate::default(),
            time: EntryTime::from_ms(1),
        })
    };
    coordinator.stable(&["a"]);
    assert_eq!(coordinator.apply(&own(0)), GroupOutcome::NotEmpty { members: 1 });
    coordinator.pass(2 * session_ms(), &[]);

    // A native member joins before the first join round completes.
    let late = coordinator.join(join("a", None));
    assert!(matches!(coordinator.apply(&own(0)), GroupOutcome::HeartbeatAccepted { .. }));
    coordinator.pass(2_000, &[]);
    assert_eq!(coordinator.error(late), JoinRoundError::InconsistentProtocol);
    let ticket = coordinator.join(join("a", None));
    assert_eq!(coordinator.error(ticket), JoinRoundError::InconsistentProtocol);
}

#[test]
fn topics_and_partitions_of_consumers_are_seen_by_people() {
    let mut coordinator = Coordinator::new();
    let topic = TopicName::new("a").unwrap();
    let mut consumer = join("a", None);
    consumer.member.protocols[0].metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01a\0\0\0\0");
    let ticket = coordinator.join(consumer);
    coordinator.pass(2_000, &[]);
    let generation = coordinator.joined(ticket).generation;
    assert!(coordinator.table.reads_topic(&group(), &topic));
    let assignment = "\0\0\0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\x07\0\0\0\0";
    let ticket = coordinator.sync(caller("a", generation), &[("a", assignment)]);
    assert_eq!(coordinator.assignment(ticket), assignment);
    let classic = coordinator.table.classic(&group()).unwrap();
    assert_eq!(classic.assigned(&classic.members[0]), [(topic.clone(), [7].into())].into());
    coordinator.pass(2 * session_ms(), &[]);
    assert!(!coordinator.table.reads_topic(&group(), &topic));
}

#[test]
fn what_the_log_could_not_take_is_refused_before_it_is_proposed() {
    let mut coordinator = Coordinator::new();
    let mut large = join("a", None);
    large.member.protocols[0].metadata = Bytes::from(vec![0; 9 << 20]);
    let ticket = coordinator.join(large);
    assert_eq!(coordinator.error(ticket), JoinRoundError::TooLarge);
    let mut many = join("a", None);
    many.member.protocols = protocols(&["range"; 101]);
    let ticket = coordinator.join(many);
    assert_eq!(coordinator.error(ticket), JoinRoundError::TooLarge);
    for long in ["client", "protocol", "type"] {
        let mut join = join("a", None);
        let text = "x".repeat(256);
        match long {
            "client" => join.member.client = text,
            "protocol" => join.member.protocols[0].name = text,
            _ => join.protocol_type = text,
        }
        let ticket = coordinator.join(join);
        assert_eq!(coordinator.error(ticket), JoinRoundError::TooLarge, "{long}");
    }
    let mut hasty = join("a", None);
    hasty.member.session_ms = 999;
    let ticket = coordinator.join(hasty);
    assert_eq!(coordinator.error(ticket), JoinRoundError::InvalidSession);

    let ticket = coordinator.join(join("a", None));
    coordinator.pass(2_000, &[]);
    let generation = coordinator.joined(ticket).generation;
    let mut sync = coordinator::sync_of(caller("a", generation));
    sync.assignments = vec![(member("a"), Bytes::from(vec![0; 9 << 20]))];
    let ticket = coordinator.handle_request(Request::Sync(sync));
    assert_eq!(coordinator.error(ticket), JoinRoundError::TooLarge);

    let again = coordinator.join(join("x", Some("a")));
    let generation = coordinator.joined(again).generation;
    let mut sync = coordinator::sync_of(caller("a", generation));
    sync.assignments = vec![(member("a"), Bytes::from_static(b"0")); 2_000];
    let ticket = coordinator.handle_request(Request::Sync(sync));
    assert_eq!(coordinator.assignment(ticket), "0", "a member that is named twice has one share");
}

/// A coordinator that has lost the in-memory join round of `a` and `b`, while its command is still
/// in flight.
fn forgotten_join_round() -> Coordinator {
    let mut coordinator = Coordinator::new();
    coordinator.stable(&["a"]);
    coordinator.commit_ms = 60_000;
    coordinator.join(join("b", None));
    coordinator.join(join("x", Some("a")));
    let under_way = std::mem::take(&mut coordinator.proposals);
    assert_eq!(under_way.len(), 1);
    coordinator.fail_over();
    coordinator.proposals = under_way;
    coordinator
}

#[test]
fn a_command_that_outlives_the_memory_of_its_join_round_is_followed() {
    let mut coordinator = forgotten_join_round();
    coordinator.pass(60_000, &[]);
    let generation = coordinator.table.classic(&group()).unwrap().generation;
    assert_eq!(coordinator.heartbeat("b", generation), Ok(()));
}

#[test]
fn a_join_round_that_another_one_has_overtaken_begins_again() {
    let mut coordinator = forgotten_join_round();
    coordinator.commit_ms = 90_000;
    let newcomer = coordinator.join(join("c", None));
    let before = coordinator.join(join("x", Some("a")));
    assert_eq!(coordinator.proposals.len(), 2);
    let queued = coordinator.handle_request(Request::Leave(Vec::new()));
    coordinator.pass(60_000, &[]);
    assert_eq!(coordinator.reply(queued), Some(Reply::Left(Vec::new())));
    let generation = coordinator.table.classic(&group()).unwrap().generation;
    assert_eq!(coordinator.error(newcomer), JoinRoundError::Rebalancing);
    assert_eq!(coordinator.error(before), JoinRoundError::Rebalancing);
    assert_eq!(coordinator.heartbeat("b", generation), Ok(()));
    assert_eq!(coordinator.heartbeat("c", generation), Err(JoinRoundError::UnknownMember));
}
