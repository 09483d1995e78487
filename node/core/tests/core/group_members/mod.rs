//! Group membership: one test for each rule of `docs/consumer-groups.md`. Random schedules are in
//! `schedules`, timeouts in `sessions`, and KIP-848 consumers in `kafka`.

mod coordinator;
mod deletion;
mod expiry;
mod growth;
mod incarnations;
mod kafka;
mod limits;
mod schedules;
mod sessions;
mod steps;

use node_core::groups::{
    GroupCommand, GroupOutcome, GroupTable, Heartbeat, HeartbeatResult, MemberProfile,
    TopicPartitions,
};
use node_core::ids::{Generation, GroupName};
use node_core::limits::GROUP_MEMBERS_MAX;
use node_core::position::RaftPosition;
use node_core::time::EntryTime;

use self::coordinator::{
    Coordinator, commit, group, member, partitions, profile, topic, with_instance,
};

/// Two members that split four partitions, and have both received their assignment.
fn two_members() -> Coordinator {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4)]);
    let (first, all) = coordinator.join("a", profile(&["orders"]));
    assert_eq!(all, partitions("orders", &[0, 1, 2, 3]));
    coordinator.join("b", profile(&["orders"]));
    assert!(!coordinator.consumer_group().is_settled());
    give_up(&mut coordinator, "a", first, &["orders"]);
    assert!(coordinator.consumer_group().is_settled());
    coordinator
}

/// A member receives its assignment, and releases the other partitions at once.
fn give_up(
    coordinator: &mut Coordinator,
    id: &str,
    generation: Generation,
    topics: &[&str],
) -> Generation {
    let owned = coordinator
        .consumer_group()
        .assigned(coordinator.consumer_group().member(&member(id)).unwrap().0);
    let response = coordinator.heartbeat(id, generation, profile(topics), owned);
    let (generation, assigned) = coordinator.send_heartbeat(&response).unwrap();
    let reported = coordinator.heartbeat(id, generation, profile(topics), assigned);
    coordinator.send_heartbeat(&reported).unwrap().0
}

#[test]
fn the_first_member_gets_all_and_the_second_half_of_it_after_the_first_gave_it_up() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4)]);
    let (first, all) = coordinator.join("a", profile(&["orders"]));
    assert_eq!(all, partitions("orders", &[0, 1, 2, 3]));
    let (_, none) = coordinator.join("b", profile(&["orders"]));
    assert_eq!(none, TopicPartitions::new(), "they are still the first one's");
    // The first member receives the revocation, but has not released the partitions yet.
    let (second, half) = coordinator
        .send_heartbeat(&coordinator.heartbeat("a", first, profile(&["orders"]), all.clone()))
        .unwrap();
    assert_eq!(half.values().next().unwrap().len(), 2);
    assert!(second > first);
    let entries = coordinator.entries;
    coordinator
        .send_heartbeat(&coordinator.heartbeat("a", second, profile(&["orders"]), all))
        .unwrap();
    assert_eq!(coordinator.entries, entries, "nothing changed, so nothing is logged");
    assert_eq!(coordinator.response("b").1, TopicPartitions::new());
    coordinator
        .send_heartbeat(&coordinator.heartbeat("a", second, profile(&["orders"]), half.clone()))
        .unwrap();
    assert_eq!(coordinator.entries, entries + 1);
    let other_half = coordinator.response("b").1;
    assert_eq!(other_half.values().next().unwrap().len(), 2);
    assert!(half[&topic("orders")].is_disjoint(&other_half[&topic("orders")]));
}

#[test]
fn an_owner_can_commit_until_it_has_released_the_partition() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (first, _) = coordinator.join("a", profile(&["orders"]));
    coordinator.join("b", profile(&["orders"]));
    let mine = coordinator.response("a").1;
    let kept = *mine[&topic("orders")].first().unwrap();
    let leaving = 1 - kept;
    // The first member does not know of the second yet, and all its commits succeed.
    let by = Some(("a", first));
    let both = [("orders", kept, 5), ("orders", leaving, 7)];
    assert_eq!(coordinator.commit(by, &both), GroupOutcome::Committed);
    let generation = give_up(&mut coordinator, "a", first, &["orders"]);
    let lost = GroupOutcome::NotOwner { topic: topic("orders"), partition: leaving };
    for generation in [first, generation] {
        let by = Some(("a", generation));
        assert_eq!(coordinator.commit(by, &[("orders", kept, 8)]), GroupOutcome::Committed);
        assert_eq!(coordinator.commit(by, &[("orders", kept, 9), ("orders", leaving, 9)]), lost);
    }
    assert_eq!(
        (coordinator.offset("orders", kept), coordinator.offset("orders", leaving)),
        (Some(8), Some(7))
    );
}

#[test]
fn a_commit_from_before_a_partition_went_away_and_came_back_is_refused() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 1)]);
    let (first, _) = coordinator.join("a", profile(&["orders", "more"]));
    // The partition goes to another member and comes back.
    let (second, _) = coordinator
        .send_heartbeat(&coordinator.heartbeat(
            "a",
            first,
            profile(&["more"]),
            partitions("orders", &[0]),
        ))
        .unwrap();
    coordinator.join("b", profile(&["orders"]));
    coordinator
        .send_heartbeat(&coordinator.heartbeat(
            "a",
            second,
            profile(&["more"]),
            TopicPartitions::new(),
        ))
        .unwrap();
    assert_eq!(coordinator.response("b").1, partitions("orders", &[0]));
    let (third, _) = coordinator
        .send_heartbeat(&coordinator.heartbeat(
            "a",
            second,
            profile(&["orders"]),
            TopicPartitions::new(),
        ))
        .unwrap();
    assert_eq!(coordinator.leave("b", false), GroupOutcome::Left);
    let (fourth, mine) = coordinator.response("a");
    assert_eq!(mine, partitions("orders", &[0]));
    let lost = GroupOutcome::NotOwner { topic: topic("orders"), partition: 0 };
    for old in [first, second, third] {
        assert_eq!(coordinator.commit(Some(("a", old)), &[("orders", 0, 9)]), lost);
    }
    assert_eq!(
        coordinator.commit(Some(("a", fourth)), &[("orders", 0, 9)]),
        GroupOutcome::Committed
    );
}

#[test]
fn only_the_current_generation_changes_anything() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4)]);
    let (first, _) = coordinator.join("a", profile(&["orders"]));
    coordinator.join("b", profile(&["orders"]));
    // Delayed duplicates: the join, and a heartbeat from before the revocation.
    let entries = coordinator.entries;
    for old in [Generation(0), first] {
        let late = coordinator.heartbeat("a", old, profile(&["other"]), TopicPartitions::new());
        let (now, _) = coordinator.send_heartbeat(&late).unwrap();
        assert!(now > first);
    }
    assert_eq!(coordinator.entries, entries);
    assert_eq!(coordinator.response("b").1, TopicPartitions::new(), "nothing was freed");
}

#[test]
fn a_late_copy_does_not_bring_an_older_subscription_back() {
    let mut coordinator = Coordinator::with_topics(&[]);
    let (first, none) = coordinator.join("a", profile(&["orders"]));
    let before = coordinator.heartbeat("a", first, profile(&["orders"]), none.clone());
    coordinator
        .send_heartbeat(&coordinator.heartbeat("a", first, profile(&["payments"]), none))
        .unwrap();
    coordinator.send_heartbeat(&before).unwrap();
    let (_, found) = coordinator.consumer_group().member(&member("a")).unwrap();
    assert_eq!(found.profile, profile(&["payments"]));
}

#[test]
fn a_generation_that_the_member_cannot_have_is_refused() {
    let mut coordinator = two_members();
    let (current, assigned) = coordinator.response("b");
    let fenced = GroupOutcome::MemberFenced { current };
    for generation in [Generation(1), Generation(current.0 + 1)] {
        let send_heartbeat =
            coordinator.heartbeat("b", generation, profile(&["orders"]), assigned.clone());
        assert_eq!(coordinator.send_heartbeat(&send_heartbeat), Err(fenced.clone()));
        assert_eq!(coordinator.commit(Some(("b", generation)), &[("orders", 0, 1)]), fenced);
    }
}

#[test]
fn an_unknown_group_is_distinguished_from_an_unknown_member() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4)]);
    let send_heartbeat = |coordinator: &Coordinator, id| {
        coordinator.heartbeat(id, Generation(7), profile(&["orders"]), TopicPartitions::new())
    };
    assert_eq!(
        coordinator.send_heartbeat(&send_heartbeat(&coordinator, "a")),
        Err(GroupOutcome::UnknownGroup)
    );
    assert_eq!(coordinator.leave("a", false), GroupOutcome::UnknownGroup);
    assert_eq!(coordinator.commit(Some(("a", Generation(7))), &[]), GroupOutcome::UnknownGroup);
    coordinator.join("b", profile(&["orders"]));
    assert_eq!(
        coordinator.send_heartbeat(&send_heartbeat(&coordinator, "a")),
        Err(GroupOutcome::UnknownMember)
    );
    assert_eq!(coordinator.leave("a", false), GroupOutcome::UnknownMember);
    assert_eq!(coordinator.commit(Some(("a", Generation(7))), &[]), GroupOutcome::UnknownMember);
    assert_eq!(coordinator.expire("a"), GroupOutcome::Expired { members: 0 });
}

#[test]
fn the_partitions_of_a_member_that_leaves_or_expires_are_reassigned_at_once() {
    for expires in [false, true] {
        let mut coordinator = two_members();
        let (generation, assigned) = coordinator.response("b");
        let outcome = if expires { coordinator.expire("b") } else { coordinator.leave("b", false) };
        let wanted =
            if expires { GroupOutcome::Expired { members: 1 } } else { GroupOutcome::Left };
        assert_eq!(outcome, wanted);
        assert_eq!(coordinator.response("a").1, partitions("orders", &[0, 1, 2, 3]));
        // Further requests of the removed member are rejected.
        let send_heartbeat = coordinator.heartbeat("b", generation, profile(&["orders"]), assigned);
        assert_eq!(coordinator.send_heartbeat(&send_heartbeat), Err(GroupOutcome::UnknownMember));
        let commit = coordinator.commit(Some(("b", generation)), &[("orders", 0, 1)]);
        assert_eq!(commit, GroupOutcome::UnknownMember);
        // Rejoining under its old id makes a new member, for which the old generation is invalid.
        coordinator.join("b", profile(&["orders"]));
        let commit = coordinator.commit(Some(("b", generation)), &[("orders", 0, 1)]);
        assert!(matches!(commit, GroupOutcome::MemberFenced { .. }), "{commit:?}");
    }
}

#[test]
fn an_expiry_does_not_remove_a_member_that_rejoined() {
    let mut coordinator = two_members();
    let joined = coordinator.consumer_group().member(&member("b")).unwrap().0;
    coordinator.leave("b", false);
    coordinator.join("b", profile(&["orders"]));
    let members = vec![(member("b"), joined)];
    let time = EntryTime::default();
    let late = node_core::groups::ExpireMembers { group: group(), members, time };
    assert_eq!(coordinator.apply(GroupCommand::Expire(late)), GroupOutcome::Expired { members: 0 });
    assert!(coordinator.consumer_group().member(&member("b")).is_some());
}

#[test]
fn a_restart_with_an_instance_id_moves_nothing() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4)]);
    let (first, _) = coordinator.join("a", profile(&["orders"]));
    coordinator.join("b1", with_instance("b", &["orders"]));
    let before_a = give_up(&mut coordinator, "a", first, &["orders"]);
    let before = coordinator.response("b1").1;
    assert_eq!(coordinator.leave("b1", true), GroupOutcome::Left);
    assert!(coordinator.consumer_group().member(&member("b1")).unwrap().1.away);
    let (_, after) = coordinator.join("b2", with_instance("b", &["orders"]));
    assert_eq!(after, before);
    assert_eq!(coordinator.response("a").0, before_a, "the other member has nothing to do with it");
    assert_eq!(coordinator.consumer_group().members().len(), 2);
}

#[test]
fn of_two_members_with_one_instance_id_the_older_is_fenced() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (old, all) = coordinator.join("b1", with_instance("b", &["orders"]));
    let (new, same) = coordinator.join("b2", with_instance("b", &["orders"]));
    assert_eq!(all, same);
    let send_heartbeat = coordinator.heartbeat("b1", old, with_instance("b", &["orders"]), all);
    assert_eq!(coordinator.send_heartbeat(&send_heartbeat), Err(GroupOutcome::InstanceFenced));
    let commit = [("orders", 0, 3)];
    assert_eq!(coordinator.commit(Some(("b1", old)), &commit), GroupOutcome::UnknownMember);
    assert_eq!(coordinator.commit(Some(("b2", new)), &commit), GroupOutcome::Committed);
}

#[test]
fn what_the_old_process_was_giving_up_is_free_when_the_new_one_takes_over() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4)]);
    coordinator.join("b1", with_instance("b", &["orders"]));
    coordinator.join("a", profile(&["orders"]));
    assert_eq!(coordinator.response("a").1, TopicPartitions::new());
    coordinator.join("b2", with_instance("b", &["orders"]));
    assert!(coordinator.consumer_group().is_settled());
    assert_eq!(coordinator.response("a").1.values().next().unwrap().len(), 2);
}

#[test]
fn each_member_gets_of_what_it_subscribes_to() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2), ("payments", 2)]);
    coordinator.join("a", profile(&["orders"]));
    coordinator.join("b", profile(&["payments", "orders"]));
    assert_eq!(coordinator.response("a").1, partitions("orders", &[0, 1]));
    assert_eq!(coordinator.response("b").1, partitions("payments", &[0, 1]));
    // The topic has no subscriber left: its partitions are released and stay unowned.
    let (generation, owned) = coordinator.response("b");
    let (generation, none) = coordinator
        .send_heartbeat(&coordinator.heartbeat("b", generation, profile(&["later"]), owned))
        .unwrap();
    assert_eq!(none, TopicPartitions::new());
    coordinator
        .send_heartbeat(&coordinator.heartbeat("b", generation, profile(&["later"]), none))
        .unwrap();
    assert_eq!(
        coordinator.consumer_group().assignments().keys().collect::<Vec<_>>(),
        [&topic("orders")]
    );
}

#[test]
fn new_topics_and_partitions_are_found() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 1)]);
    coordinator.join("a", profile(&["orders", "later"]));
    coordinator.make_topic("orders", 3);
    coordinator.make_topic("later", 1);
    assert_eq!(coordinator.update_topics(), GroupOutcome::TopicsLearned { groups: 1 });
    let mut all = partitions("orders", &[0, 1, 2]);
    all.extend(partitions("later", &[0]));
    assert_eq!(coordinator.response("a").1, all);
    assert_eq!(coordinator.update_topics(), GroupOutcome::TopicsLearned { groups: 0 });
}

#[test]
fn a_stale_topic_update_changes_nothing() {
    let mut coordinator = Coordinator::with_topics(&[]);
    let old = coordinator.topic_update([topic("orders")]);
    coordinator.make_topic("orders", 2);
    coordinator.join("a", profile(&["orders"]));
    let topic_update =
        GroupCommand::TopicsChanged { topic_update: old, time: EntryTime::default() };
    assert_eq!(coordinator.apply(topic_update), GroupOutcome::TopicsLearned { groups: 0 });
    assert_eq!(coordinator.response("a").1, partitions("orders", &[0, 1]));
}

#[test]
fn a_topic_that_was_made_again_is_another_one() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (first, _) = coordinator.join("a", profile(&["orders"]));
    assert_eq!(
        coordinator.commit(Some(("a", first)), &[("orders", 0, 9)]),
        GroupOutcome::Committed
    );
    coordinator.delete_topic("orders");
    coordinator.make_topic("orders", 1);
    coordinator.update_topics();
    assert_eq!(coordinator.offset("orders", 0), None);
    let (second, assigned) = coordinator.response("a");
    assert_eq!(assigned, partitions("orders", &[0]));
    let lost = GroupOutcome::NotOwner { topic: topic("orders"), partition: 0 };
    assert_eq!(coordinator.commit(Some(("a", first)), &[("orders", 0, 9)]), lost);
    assert_eq!(
        coordinator.commit(Some(("a", second)), &[("orders", 0, 1)]),
        GroupOutcome::Committed
    );

    coordinator.delete_topic("orders");
    coordinator.update_topics();
    assert_eq!(coordinator.response("a").1, TopicPartitions::new());
    let forget = GroupCommand::ForgetTopic { topic: topic("orders") };
    assert_eq!(coordinator.apply(forget), GroupOutcome::TopicForgotten { offsets: 1 });
}

#[test]
fn a_topic_made_again_while_a_member_gives_up_the_one_before_is_another_one() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4), ("payments", 1)]);
    let (first, owned) = coordinator.join("a", profile(&["orders"]));
    let resubscribes = coordinator.heartbeat("a", first, profile(&["payments"]), owned);
    coordinator.send_heartbeat(&resubscribes).unwrap();
    coordinator.update_topics();
    coordinator.delete_topic("orders");
    coordinator.make_topic("orders", 2);
    coordinator.join("b", profile(&["orders"]));
    assert_eq!(coordinator.response("b").1, partitions("orders", &[0, 1]));
}

#[test]
fn forgetting_a_topic_takes_its_partitions_too() {
    let mut coordinator = two_members();
    let forget = GroupCommand::ForgetTopic { topic: topic("orders") };
    coordinator.apply(forget);
    assert_eq!((coordinator.response("a").1, coordinator.response("b").1), Default::default());
    assert!(coordinator.table.topics().is_empty());
}

#[test]
fn a_group_with_members_takes_no_commit_or_deletion_from_outside() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    assert_eq!(coordinator.commit(None, &[("orders", 0, 5)]), GroupOutcome::Committed);
    coordinator.join("a", profile(&["orders"]));
    let busy = GroupOutcome::NotEmpty { members: 1 };
    assert_eq!(coordinator.commit(None, &[("orders", 0, 6)]), busy);
    let delete = GroupCommand::Delete { group: group() };
    assert_eq!(coordinator.apply(delete.clone()), busy);
    assert_eq!(coordinator.offset("orders", 0), Some(5), "members begin where the group was");
    coordinator.leave("a", false);
    assert_eq!(coordinator.commit(None, &[("orders", 0, 6)]), GroupOutcome::Committed);
    assert_eq!(coordinator.apply(delete), GroupOutcome::Deleted);
}

#[test]
fn an_owner_goes_back_only_by_a_reset() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (generation, _) = coordinator.join("a", profile(&["orders"]));
    let by = Some(("a", generation));
    coordinator.commit(by, &[("orders", 0, 5)]);
    let topic = topic("orders");
    let partition = 0;
    let committed = 5;
    let regression = GroupOutcome::Regression { topic, partition, committed };
    assert_eq!(coordinator.commit(by, &[("orders", 0, 4)]), regression);
    let mut reset = commit(by, &[("orders", 0, 4)]);
    reset.reset = true;
    assert_eq!(coordinator.apply(GroupCommand::Commit(reset)), GroupOutcome::Committed);
    assert_eq!(coordinator.offset("orders", 0), Some(4));
}

#[test]
fn generations_go_on_after_a_group_is_gone() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (before, _) = coordinator.join("a", profile(&["orders"]));
    coordinator.leave("a", false);
    assert!(coordinator.table.group_names().next().is_none());
    let (after, _) = coordinator.join("a", profile(&["orders"]));
    assert!(after > before);
}

#[test]
fn a_heartbeat_without_changes_needs_no_entry() {
    let mut coordinator = two_members();
    let (generation, owned) = coordinator.response("a");
    let send_heartbeat = coordinator.heartbeat("a", generation, profile(&["orders"]), owned);
    let joined = coordinator.consumer_group().member(&member("a")).unwrap().0;
    assert_eq!(
        coordinator.table.check_heartbeat(&send_heartbeat),
        HeartbeatResult::Unchanged { joined, generation }
    );
    let entries = coordinator.entries;
    coordinator.send_heartbeat(&send_heartbeat).unwrap();
    assert_eq!(coordinator.entries, entries);
}

#[test]
fn a_table_that_never_had_members_is_written_for_older_builds() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 1)]);
    coordinator.commit(None, &[("orders", 0, 5)]);
    assert_eq!(coordinator.table.encode_snapshot()[0], 1);
    coordinator.join("a", profile(&["orders"]));
    assert_eq!(coordinator.table.encode_snapshot()[0], 2);
}

#[test]
fn the_raft_membership_is_part_of_the_snapshot() {
    let mut table = GroupTable::default();
    table.apply_membership(RaftPosition { term: 1, index: 0 }, "voters".into());
    let restored = GroupTable::decode_snapshot(table.encode_snapshot()).unwrap();
    assert_eq!(restored.membership().unwrap().bytes, "voters");
    assert_eq!(restored.applied(), Some(RaftPosition { term: 1, index: 0 }));
}
