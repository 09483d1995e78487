//! Kafka's classic group protocol: each rule that a real client relies on, one by one, and many
//! clients under faults (`schedules`).

#![allow(clippy::unwrap_used, reason = "a test stops at the first surprise")]

mod coordinator;
mod schedules;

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
    Coordinator, REBALANCE_MS, SESSION_MS, caller, commit_of, fixed, group, join, member, protocols,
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
    let mut it = Coordinator::new();
    let mut first = join("a", None);
    first.learns_id_first = true;
    let ticket = it.join(first.clone());
    assert_eq!(it.refusal(ticket), JoinRoundError::MemberIdRequired(member("a")));
    first.known_as = Some(member("a"));
    first.member.id = member("never-used");
    let ticket = it.join(first);
    it.pass(2_000, &[]);
    assert_eq!(it.joined(ticket).member, member("a"));
    assert_eq!(it.table.classic(&group()).unwrap().members.len(), 1);
}

#[test]
fn a_member_that_was_given_an_id_is_waited_for_and_forgotten_if_it_does_not_come() {
    let mut it = Coordinator::new();
    let generation = it.stable(&["a"]);
    let mut second = join("b", None);
    second.learns_id_first = true;
    let _promised = it.join(second);
    let again = it.join(join("x", Some("a")));
    it.pass(session_ms() / 2, &[]);
    assert_eq!(it.reply(again), None);
    it.pass(session_ms(), &[]);
    assert!(it.joined(again).generation > generation);
}

#[test]
fn the_first_members_of_a_group_wait_for_each_other() {
    let mut it = Coordinator::new();
    let a = it.join(join("a", None));
    it.pass(750, &[]);
    let b = it.join(join("b", None));
    it.pass(750, &[]);
    let c = it.join(join("c", None));
    assert_eq!((it.reply(a), it.reply(b)), (None, None));
    it.pass(2_000, &[]);
    let (a, b, c) = (it.joined(a), it.joined(b), it.joined(c));
    assert_eq!((a.generation, &a.leader), (b.generation, &b.leader));
    assert_eq!((a.members.len(), b.members.len(), c.members.len()), (3, 0, 0));
    assert_eq!(a.members[1], (member("b"), None, Bytes::from_static(b"range of orders")));
}

#[test]
fn members_choose_the_protocol_that_all_know_and_most_prefer() {
    let mut it = Coordinator::new();
    let with = |id: &str, names: &[&str]| {
        let mut join = join(id, None);
        join.member.protocols = protocols(names);
        join
    };
    let a = it.join(with("a", &["sticky", "range", "sticky"]));
    let b = it.join(with("b", &["range", "round-robin", "sticky"]));
    let c = it.join(with("c", &["range", "sticky"]));
    let stranger = it.join(with("d", &["round-robin"]));
    assert_eq!(it.refusal(stranger), JoinRoundError::InconsistentProtocol);
    let mut worker = with("e", &["range"]);
    worker.protocol_type = "connect".to_owned();
    let worker = it.join(worker);
    assert_eq!(it.refusal(worker), JoinRoundError::InconsistentProtocol);
    it.pass(3_000, &[]);
    for ticket in [a, b, c] {
        assert_eq!(it.joined(ticket).protocol, "range");
    }
}

#[test]
fn a_newcomer_makes_all_meet_again_and_late_members_are_out() {
    let mut it = Coordinator::new();
    let generation = it.stable(&["a", "b", "c"]);
    let newcomer = it.join(join("d", None));
    assert_eq!(it.join_rounds.state(&group()), JoinRoundState::PreparingRebalance);
    assert_eq!(it.hear("a", generation), Err(JoinRoundError::Rebalancing));
    let a = it.join(join("x", Some("a")));
    // `b` is busy: it is heard, and does not come.
    it.pass(rebalance_ms() - 500, &[("b", generation), ("c", generation)]);
    let c = it.join(join("x", Some("c")));
    assert_eq!(it.reply(newcomer), None);
    it.pass(1_000, &[("b", generation)]);
    let next = it.joined(newcomer).generation;
    assert!(next > generation);
    assert_eq!(it.joined(a).members.len(), 3);
    assert_eq!(it.joined(c).generation, next);
    assert_eq!(it.hear("b", generation), Err(JoinRoundError::UnknownMember));
    let b = it.join(join("x", Some("b")));
    assert_eq!(it.refusal(b), JoinRoundError::UnknownMember);
}

#[test]
fn a_member_that_did_not_get_its_answer_asks_again_without_a_new_join_round() {
    let mut it = Coordinator::new();
    let a = it.join(join("a", None));
    let b = it.join(join("b", None));
    it.pass(2_500, &[]);
    let (first, _lost) = (it.joined(a), it.joined(b));
    let b = it.join(join("x", Some("b")));
    assert_eq!(it.joined(b).generation, first.generation);
    let a = it.join(join("x", Some("a")));
    assert_eq!(it.joined(a), first);
    let b = it.sync(caller("b", first.generation), &[]);
    let a = it.sync(caller("a", first.generation), &[("a", "0"), ("b", "1"), ("gone", "2")]);
    assert_eq!((it.share(a), it.share(b)), (Bytes::from_static(b"0"), Bytes::from_static(b"1")));
    let again = it.sync(caller("b", first.generation), &[]);
    assert_eq!(it.share(again), "1");
    // The leader asks for a new meeting by joining, as when topics have changed; others don't.
    let b = it.join(join("x", Some("b")));
    assert_eq!(it.joined(b).generation, first.generation);
    let _a = it.join(join("x", Some("a")));
    assert_eq!(it.join_rounds.state(&group()), JoinRoundState::PreparingRebalance);
}

#[test]
fn a_leader_that_never_says_who_gets_what_is_removed() {
    let mut it = Coordinator::new();
    let a = it.join(join("a", None));
    let b = it.join(join("b", None));
    it.pass(2_500, &[]);
    let (first, _) = (it.joined(a), it.joined(b));
    let waiting = it.sync(caller("b", first.generation), &[]);
    // Its heart beats, and it hangs all the same.
    it.pass(rebalance_ms() - 1_000, &[("a", first.generation)]);
    assert_eq!(it.reply(waiting), None);
    it.pass(2_000, &[("a", first.generation)]);
    assert_eq!(it.refusal(waiting), JoinRoundError::Rebalancing);
    let b = it.join(join("x", Some("b")));
    let joined = it.joined(b);
    assert_eq!((joined.leader, joined.members.len()), (member("b"), 1));
    assert!(joined.generation > first.generation);
}

#[test]
fn a_silent_member_is_removed_when_its_session_ends() {
    let mut it = Coordinator::new();
    let generation = it.stable(&["a", "b"]);
    it.pass(session_ms() - 500, &[("a", generation)]);
    assert_eq!(it.hear("a", generation), Ok(()));
    it.pass(1_000, &[("a", generation)]);
    assert_eq!(it.hear("a", generation), Err(JoinRoundError::Rebalancing));
    let a = it.join(join("x", Some("a")));
    assert_eq!(it.joined(a).members.len(), 1);
}

#[test]
fn a_restart_with_an_instance_id_keeps_the_share_and_fences_the_old_process() {
    let mut it = Coordinator::new();
    let generation = it.stable_of(vec![fixed("pod-a", join("a", None)), join("b", None)]);
    let old = Caller { instance: instance("pod-a"), ..caller("a", generation) };
    let ticket = it.join(fixed("pod-a", join("a2", None)));
    let joined = it.joined(ticket);
    assert_eq!((joined.generation, &joined.member), (generation, &member("a2")));
    // It leads, and learns that there is nothing to share anew.
    assert_eq!((joined.leader, joined.skip_assignment), (member("a2"), true));
    assert_eq!(joined.members.len(), 2);
    let new = Caller { instance: instance("pod-a"), ..caller("a2", generation) };
    let ticket = it.ask(Request::Sync(coordinator::sync_of(new.clone())));
    assert_eq!(it.share(ticket), "a");
    assert_eq!(it.hear("b", generation), Ok(()), "nobody else hears of it");

    let fenced = Err(JoinRoundError::InstanceFenced);
    assert_eq!(it.join_rounds.hear(&group(), &old, it.now_ms), fenced);
    assert_eq!(it.join_rounds.may_commit(&group(), &old), fenced);
    assert_eq!(it.commits(&old, 5), GroupOutcome::InstanceFenced);
    assert_eq!(it.commits(&new, 5), GroupOutcome::Committed);
    let late = it.join(fixed("pod-a", join("x", Some("a"))));
    assert_eq!(it.refusal(late), JoinRoundError::InstanceFenced);
    it.fail_over();
    assert_eq!(it.join_rounds.hear(&group(), &old, it.now_ms), fenced);
    assert_eq!(it.join_rounds.hear(&group(), &new, it.now_ms), Ok(()));
}

#[test]
fn an_older_client_that_takes_over_from_the_leader_takes_itself_for_a_follower() {
    let mut it = Coordinator::new();
    it.stable_of(vec![fixed("pod-a", join("a", None)), join("b", None)]);
    let mut again = fixed("pod-a", join("a2", None));
    again.can_skip = false;
    let ticket = it.join(again);
    let joined = it.joined(ticket);
    assert_eq!((joined.leader, joined.members.len()), (member("a"), 0));
}

#[test]
fn a_member_with_an_instance_id_belongs_to_join_rounds_while_it_is_away() {
    let mut it = Coordinator::new();
    let mut away = fixed("pod-a", join("a", None));
    away.member.session_ms = 10 * REBALANCE_MS;
    let generation = it.stable_of(vec![join("b", None), away]);
    let c = it.join(join("c", None));
    let b = it.join(join("x", Some("b")));
    it.pass(rebalance_ms() + 500, &[]);
    let joined = it.joined(b);
    assert!(joined.generation > generation);
    assert_eq!(joined.members.len(), 3, "the leader keeps a share for it");
    let _c = it.joined(c);
    let shares = [("a", "0"), ("b", "1"), ("c", "2")];
    let c = it.sync(caller("c", joined.generation), &[]);
    let b = it.sync(caller("b", joined.generation), &shares);
    assert_eq!((it.share(b), it.share(c)), (Bytes::from_static(b"1"), Bytes::from_static(b"2")));
    it.pass(2 * rebalance_ms(), &[("b", joined.generation), ("c", joined.generation)]);
    let back = it.join(fixed("pod-a", join("a2", None)));
    assert_eq!(it.joined(back).generation, joined.generation);
    let back = it.sync(caller("a2", joined.generation), &[]);
    assert_eq!(it.share(back), "0");
}

#[test]
fn an_operator_removes_a_member_by_its_instance_id_alone() {
    let mut it = Coordinator::new();
    let generation = it.stable_of(vec![fixed("pod-a", join("a", None)), join("b", None)]);
    let leavers = vec![
        Leaver { member: None, instance: instance("pod-a") },
        Leaver { member: None, instance: instance("pod-b") },
        Leaver { member: Some(member("b")), instance: instance("pod-c") },
    ];
    let ticket = it.ask(Request::Leave(leavers));
    let unknown = || Err(JoinRoundError::UnknownMember);
    assert_eq!(it.reply(ticket), Some(Reply::Left(vec![Ok(()), unknown(), unknown()])));
    assert_eq!(it.hear("b", generation), Err(JoinRoundError::Rebalancing));
}

#[test]
fn commits_are_taken_while_members_come_and_refused_until_the_leader_has_supported() {
    let mut it = Coordinator::new();
    let generation = it.stable(&["a", "b"]);
    let a = caller("a", generation);
    assert_eq!(it.commits(&a, 10), GroupOutcome::Committed);
    assert_eq!(it.commits(&a, 7), GroupOutcome::Committed, "an explicit seek back is committed");
    let topic = TopicName::new("orders").unwrap();
    let stored = it.table.offset(&group(), &topic, 0).unwrap();
    assert_eq!((stored.offset, stored.metadata.as_deref()), (7, Some("a note")));

    let newcomer = it.join(join("c", None));
    assert_eq!(it.hear("a", generation), Err(JoinRoundError::Rebalancing));
    assert_eq!(it.commits(&a, 11), GroupOutcome::Committed, "it commits what it gives up");
    let (ticket, _b) = (it.join(join("x", Some("a"))), it.join(join("x", Some("b"))));
    let next = it.joined(ticket).generation;
    assert_eq!(it.commits(&a, 12), GroupOutcome::Classic(ClassicOutcome::IllegalGeneration));
    let now = caller("a", next);
    assert_eq!(it.commits(&now, 12), GroupOutcome::Classic(ClassicOutcome::Rebalancing));
    let ticket = it.sync(now.clone(), &[("a", "0")]);
    assert_eq!(it.share(ticket), "0");
    assert_eq!(it.commits(&now, 12), GroupOutcome::Committed);
    assert_eq!(it.commits(&caller("z", next), 12), GroupOutcome::UnknownMember);
    let _c = it.joined(newcomer);
}

#[test]
fn without_members_anybody_commits_and_with_them_nobody_else() {
    let mut it = Coordinator::new();
    let from_outside = GroupCommand::Commit(commit_of(3));
    assert_eq!(it.apply(&from_outside), GroupOutcome::Committed);
    let generation = it.stable(&["a"]);
    assert_eq!(it.apply(&from_outside), GroupOutcome::NotEmpty { members: 1 });
    let delete = GroupCommand::Delete { group: group() };
    assert_eq!(it.apply(&delete), GroupOutcome::NotEmpty { members: 1 });
    it.commit_ms = 100;
    let ticket = it.ask(Request::Leave(vec![Leaver { member: Some(member("a")), instance: None }]));
    assert_eq!(it.reply(ticket), None, "it has left once the group is empty for everybody");
    it.look();
    assert_eq!(it.reply(ticket), Some(Reply::Left(vec![Ok(())])));
    assert_eq!(it.hear("a", generation), Err(JoinRoundError::UnknownMember));
    assert!(it.table.offsets(&group()).is_some(), "the offsets stay");
    assert_eq!(it.apply(&from_outside), GroupOutcome::Committed);
    assert_eq!(it.apply(&delete), GroupOutcome::Deleted);
}

#[test]
fn the_generation_never_falls_though_the_group_is_emptied_or_deleted() {
    let mut it = Coordinator::new();
    let mut last = it.stable(&["a"]);
    for deleted in [false, true, false] {
        it.pass(2 * session_ms(), &[]);
        assert_eq!(it.join_rounds.state(&group()), JoinRoundState::Empty);
        assert!(it.table.classic(&group()).is_none());
        if deleted {
            let _maybe_there = it.apply(&GroupCommand::Delete { group: group() });
        }
        it.fail_over();
        let next = it.stable(&["a"]);
        assert!(next > last, "{next:?} after {last:?}");
        last = next;
    }
}

#[test]
fn after_a_failover_members_go_on_in_their_generation_with_full_sessions() {
    let mut it = Coordinator::new();
    let generation = it.stable(&["a", "b"]);
    it.pass(session_ms() - 1_000, &[]);
    it.fail_over();
    it.pass(session_ms() - 1_000, &[]);
    assert_eq!((it.hear("a", generation), it.hear("b", generation)), (Ok(()), Ok(())));
    let ticket = it.sync(caller("b", generation), &[]);
    assert_eq!(it.share(ticket), "b");
}

#[test]
fn a_failover_between_join_round_and_sharing_takes_back_no_generation() {
    let mut it = Coordinator::new();
    let (a, b) = (it.join(join("a", None)), it.join(join("b", None)));
    it.pass(2_500, &[]);
    let (joined, _) = (it.joined(a), it.joined(b));
    it.fail_over();
    let b = it.sync(caller("b", joined.generation), &[]);
    let a = it.sync(caller("a", joined.generation), &[("a", "0"), ("b", "1")]);
    assert_eq!((it.share(a), it.share(b)), (Bytes::from_static(b"0"), Bytes::from_static(b"1")));
}

#[test]
fn one_group_has_members_of_one_protocol_only() {
    let mut it = Coordinator::new();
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
    it.stable(&["a"]);
    assert_eq!(it.apply(&own(0)), GroupOutcome::NotEmpty { members: 1 });
    it.pass(2 * session_ms(), &[]);

    // One of the other kind was faster than the first meeting.
    let late = it.join(join("a", None));
    assert!(matches!(it.apply(&own(0)), GroupOutcome::Heard { .. }));
    it.pass(2_000, &[]);
    assert_eq!(it.refusal(late), JoinRoundError::InconsistentProtocol);
    let ticket = it.join(join("a", None));
    assert_eq!(it.refusal(ticket), JoinRoundError::InconsistentProtocol);
}

#[test]
fn topics_and_partitions_of_consumers_are_seen_by_people() {
    let mut it = Coordinator::new();
    let topic = TopicName::new("a").unwrap();
    let mut consumer = join("a", None);
    consumer.member.protocols[0].metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x01a\0\0\0\0");
    let ticket = it.join(consumer);
    it.pass(2_000, &[]);
    let generation = it.joined(ticket).generation;
    assert!(it.table.reads_topic(&group(), &topic));
    let share = "\0\0\0\0\0\x01\0\x01a\0\0\0\x01\0\0\0\x07\0\0\0\0";
    let ticket = it.sync(caller("a", generation), &[("a", share)]);
    assert_eq!(it.share(ticket), share);
    let classic = it.table.classic(&group()).unwrap();
    assert_eq!(classic.assigned(&classic.members[0]), [(topic.clone(), [7].into())].into());
    it.pass(2 * session_ms(), &[]);
    assert!(!it.table.reads_topic(&group(), &topic));
}

#[test]
fn what_the_log_could_not_take_is_refused_before_it_is_proposed() {
    let mut it = Coordinator::new();
    let mut large = join("a", None);
    large.member.protocols[0].metadata = Bytes::from(vec![0; 9 << 20]);
    let ticket = it.join(large);
    assert_eq!(it.refusal(ticket), JoinRoundError::TooLarge);
    let mut many = join("a", None);
    many.member.protocols = protocols(&["range"; 101]);
    let ticket = it.join(many);
    assert_eq!(it.refusal(ticket), JoinRoundError::TooLarge);
    for long in ["client", "protocol", "type"] {
        let mut join = join("a", None);
        let text = "x".repeat(256);
        match long {
            "client" => join.member.client = text,
            "protocol" => join.member.protocols[0].name = text,
            _ => join.protocol_type = text,
        }
        let ticket = it.join(join);
        assert_eq!(it.refusal(ticket), JoinRoundError::TooLarge, "{long}");
    }
    let mut hasty = join("a", None);
    hasty.member.session_ms = 999;
    let ticket = it.join(hasty);
    assert_eq!(it.refusal(ticket), JoinRoundError::InvalidSession);

    let ticket = it.join(join("a", None));
    it.pass(2_000, &[]);
    let generation = it.joined(ticket).generation;
    let mut sync = coordinator::sync_of(caller("a", generation));
    sync.assignments = vec![(member("a"), Bytes::from(vec![0; 9 << 20]))];
    let ticket = it.ask(Request::Sync(sync));
    assert_eq!(it.refusal(ticket), JoinRoundError::TooLarge);

    let again = it.join(join("x", Some("a")));
    let generation = it.joined(again).generation;
    let mut sync = coordinator::sync_of(caller("a", generation));
    sync.assignments = vec![(member("a"), Bytes::from_static(b"0")); 2_000];
    let ticket = it.ask(Request::Sync(sync));
    assert_eq!(it.share(ticket), "0", "a member that is named twice has one share");
}

/// Members `a` and `b` have met, and the command that says so outlives the memory of the meeting.
fn forgotten_join_round() -> Coordinator {
    let mut it = Coordinator::new();
    it.stable(&["a"]);
    it.commit_ms = 60_000;
    it.join(join("b", None));
    it.join(join("x", Some("a")));
    let under_way = std::mem::take(&mut it.proposals);
    assert_eq!(under_way.len(), 1);
    it.fail_over();
    it.proposals = under_way;
    it
}

#[test]
fn a_command_that_outlives_the_memory_of_its_join_round_is_followed() {
    let mut it = forgotten_join_round();
    it.pass(60_000, &[]);
    let generation = it.table.classic(&group()).unwrap().generation;
    assert_eq!(it.hear("b", generation), Ok(()));
}

#[test]
fn a_join_round_that_another_one_has_overtaken_begins_again() {
    let mut it = forgotten_join_round();
    it.commit_ms = 90_000;
    let newcomer = it.join(join("c", None));
    let before = it.join(join("x", Some("a")));
    assert_eq!(it.proposals.len(), 2);
    it.pass(60_000, &[]);
    let generation = it.table.classic(&group()).unwrap().generation;
    assert_eq!(it.refusal(newcomer), JoinRoundError::Rebalancing);
    assert_eq!(it.refusal(before), JoinRoundError::Rebalancing);
    assert_eq!(it.hear("b", generation), Ok(()));
    assert_eq!(it.hear("c", generation), Err(JoinRoundError::UnknownMember));
}
