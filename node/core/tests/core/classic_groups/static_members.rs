//! Static members of classic groups: restarts, fencing, absence, and removal by instance id.

use super::*;

#[test]
fn a_restart_with_an_instance_id_keeps_the_assignment_and_fences_the_old_process() {
    let mut coordinator = Coordinator::new();
    let generation =
        coordinator.stable_of(vec![with_instance("pod-a", join("a", None)), join("b", None)]);
    let old = Caller { instance: instance("pod-a"), ..caller("a", generation) };
    let ticket = coordinator.join(with_instance("pod-a", join("a2", None)));
    let joined = coordinator.joined(ticket);
    assert_eq!((joined.generation, &joined.member), (generation, &member("a2")));
    // The new process leads, and must skip the assignment.
    assert_eq!((joined.leader, joined.skip_assignment), (member("a2"), true));
    assert_eq!(joined.members.len(), 2);
    let new = Caller { instance: instance("pod-a"), ..caller("a2", generation) };
    let ticket = coordinator.handle_request(Request::Sync(coordinator::sync_of(new.clone())));
    assert_eq!(coordinator.assignment(ticket), "a");
    assert_eq!(coordinator.heartbeat("b", generation), Ok(()), "nobody else hears of it");

    let fenced = Err(JoinRoundError::InstanceFenced);
    assert_eq!(coordinator.join_rounds.heartbeat(&group(), &old, coordinator.now_ms), fenced);
    assert_eq!(coordinator.join_rounds.may_commit(&group(), &old), fenced);
    assert_eq!(coordinator.commits(&old, 5), GroupOutcome::InstanceFenced);
    assert_eq!(coordinator.commits(&new, 5), GroupOutcome::Committed);
    let stored = coordinator.table.offset(&group(), &TopicName::new("orders").unwrap(), 0);
    assert_eq!(stored.unwrap().committed_at, commit_of(5).time);
    let late = coordinator.join(with_instance("pod-a", join("x", Some("a"))));
    assert_eq!(coordinator.error(late), JoinRoundError::InstanceFenced);
    coordinator.fail_over();
    assert_eq!(coordinator.join_rounds.heartbeat(&group(), &old, coordinator.now_ms), fenced);
    assert_eq!(coordinator.join_rounds.heartbeat(&group(), &new, coordinator.now_ms), Ok(()));
}

#[test]
fn an_older_client_that_takes_over_from_the_leader_takes_itself_for_a_follower() {
    let mut coordinator = Coordinator::new();
    coordinator.stable_of(vec![with_instance("pod-a", join("a", None)), join("b", None)]);
    let mut again = with_instance("pod-a", join("a2", None));
    again.can_skip = false;
    let ticket = coordinator.join(again);
    let joined = coordinator.joined(ticket);
    assert_eq!((joined.leader, joined.members.len()), (member("a"), 0));
}

#[test]
fn a_member_with_an_instance_id_belongs_to_join_rounds_while_it_is_away() {
    let mut coordinator = Coordinator::new();
    let mut away = with_instance("pod-a", join("a", None));
    away.member.session_ms = 10 * REBALANCE_MS;
    let generation = coordinator.stable_of(vec![join("b", None), away]);
    let c = coordinator.join(join("c", None));
    let b = coordinator.join(join("x", Some("b")));
    coordinator.pass(rebalance_ms() + 500, &[]);
    let joined = coordinator.joined(b);
    assert!(joined.generation > generation);
    assert_eq!(joined.members.len(), 3, "the leader keeps a share for it");
    let _c = coordinator.joined(c);
    let assignments = [("a", "0"), ("b", "1"), ("c", "2")];
    let c = coordinator.sync(caller("c", joined.generation), &[]);
    let b = coordinator.sync(caller("b", joined.generation), &assignments);
    assert_eq!(
        (coordinator.assignment(b), coordinator.assignment(c)),
        (Bytes::from_static(b"1"), Bytes::from_static(b"2"))
    );
    coordinator.pass(2 * rebalance_ms(), &[("b", joined.generation), ("c", joined.generation)]);
    let back = coordinator.join(with_instance("pod-a", join("a2", None)));
    assert_eq!(coordinator.joined(back).generation, joined.generation);
    let back = coordinator.sync(caller("a2", joined.generation), &[]);
    assert_eq!(coordinator.assignment(back), "0");
}

#[test]
fn an_operator_removes_a_member_by_its_instance_id_alone() {
    let mut coordinator = Coordinator::new();
    let generation =
        coordinator.stable_of(vec![with_instance("pod-a", join("a", None)), join("b", None)]);
    let leavers = vec![
        Leaver { member: None, instance: instance("pod-a") },
        Leaver { member: None, instance: instance("pod-b") },
        Leaver { member: Some(member("b")), instance: instance("pod-c") },
    ];
    let ticket = coordinator.handle_request(Request::Leave(leavers));
    let unknown = || Err(JoinRoundError::UnknownMember);
    assert_eq!(coordinator.reply(ticket), Some(Reply::Left(vec![Ok(()), unknown(), unknown()])));
    assert_eq!(coordinator.heartbeat("b", generation), Err(JoinRoundError::Rebalancing));
}

#[test]
fn a_restart_that_changes_the_groups_protocol_starts_a_new_generation() {
    let mut coordinator = Coordinator::new();
    let before = coordinator.stable_of(vec![with_instance("pod-a", join("a", None))]);
    let mut again = with_instance("pod-a", join("a2", None));
    again.member.protocols = protocols(&["sticky"]);
    let ticket = coordinator.join(again);
    let joined = coordinator.joined(ticket);
    assert_eq!((joined.generation > before, joined.protocol.as_str()), (true, "sticky"));
}
