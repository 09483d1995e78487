//! When a topic gets more partitions, its existing readers consume them from the first record,
//! however late they notice.

use node_core::groups::{CommitOffsets, GroupCommand, GroupOutcome, GroupTable, TopicPartitions};
use node_core::ids::{Generation, GroupName, TopicName};
use node_core::time::EntryTime;

use super::coordinator::{Coordinator, commit, group, partitions, profile, topic};

/// Applies a topic update as the leader does from the feature level at which topics can grow.
fn update_read_topics(coordinator: &mut Coordinator) {
    let table = &coordinator.table;
    let known = table.topics_with_offsets().into_iter().chain(table.topics().keys());
    let known: Vec<TopicName> = known.cloned().collect();
    let topic_update = coordinator.topic_update(known);
    coordinator.apply(GroupCommand::TopicsRead { topic_update, time: EntryTime::from_ms(9) });
}

fn again(coordinator: &Coordinator) {
    let snapshot = coordinator.table.encode_snapshot();
    assert_eq!(GroupTable::decode_snapshot(snapshot).as_ref(), Ok(&coordinator.table));
}

#[test]
fn members_get_new_partitions_with_their_start_as_the_group_offset() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    coordinator.join("a", profile(&["orders"]));
    coordinator.make_topic("orders", 4);
    coordinator.update_topics();
    let (generation, all) = coordinator.response("a");
    assert_eq!(all, partitions("orders", &[0, 1, 2, 3]));
    let offsets = [0, 1, 2, 3].map(|partition| coordinator.offset("orders", partition));
    assert_eq!(offsets, [None, None, Some(0), Some(0)], "the others begin where the member says");
    coordinator.commit(Some(("a", generation)), &[("orders", 2, 7)]);
    coordinator.make_topic("orders", 5);
    // A heartbeat can carry the update too.
    let joining =
        coordinator.heartbeat("b", Generation(0), profile(&["orders"]), TopicPartitions::new());
    coordinator.send_heartbeat(&joining).unwrap();
    assert_eq!(
        (coordinator.offset("orders", 2), coordinator.offset("orders", 4)),
        (Some(7), Some(0))
    );
    again(&coordinator);
}

#[test]
fn a_group_that_was_away_begins_at_the_start_of_what_came_meanwhile() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2), ("payments", 1)]);
    coordinator.commit(None, &[("orders", 0, 5), ("orders", 1, 5)]);
    let other = GroupName::new("another").unwrap();
    let elsewhere = CommitOffsets { group: other.clone(), ..commit(None, &[("payments", 0, 1)]) };
    coordinator.apply(GroupCommand::Commit(elsewhere));
    update_read_topics(&mut coordinator);
    coordinator.make_topic("orders", 3);
    update_read_topics(&mut coordinator);
    assert_eq!(coordinator.offset("orders", 2), Some(0));
    assert_eq!(
        coordinator.table.offset(&other, &topic("orders"), 2),
        None,
        "it never read the topic"
    );
    again(&coordinator);
    // Once its last offset is gone, the table no longer tracks the topic.
    coordinator.apply(GroupCommand::Delete { group: other });
    update_read_topics(&mut coordinator);
    assert_eq!(coordinator.table.topics().keys().collect::<Vec<_>>(), [&topic("orders")]);
}

#[test]
fn a_topic_made_again_with_more_partitions_did_not_grow() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 1)]);
    coordinator.join("a", profile(&["orders"]));
    coordinator.delete_topic("orders");
    coordinator.make_topic("orders", 3);
    coordinator.update_topics();
    assert_eq!([0, 1, 2].map(|partition| coordinator.offset("orders", partition)), [None; 3]);
}

#[test]
fn a_topic_that_was_created_again_unnoticed_has_no_offsets_and_refuses_older_commits() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (before, _) = coordinator.join("a", profile(&["orders"]));
    coordinator.commit(Some(("a", before)), &[("orders", 0, 7)]);
    coordinator.delete_topic("orders");
    coordinator.make_topic("orders", 2);
    coordinator.join("b", profile(&["orders"]));
    assert_eq!(coordinator.table.metadata_index(), coordinator.metadata_index);
    let late = coordinator.commit(Some(("a", before)), &[("orders", 0, 8)]);
    assert_eq!(late, GroupOutcome::NotOwner { topic: topic("orders"), partition: 0 });
    assert_eq!(coordinator.offset("orders", 0), None);
    assert!(coordinator.table.reads_topic(&group(), &topic("orders")), "by its subscription");
    again(&coordinator);
}
