//! Kafka clients among the members of a group: what they leave out, and what differs for them.

use node_core::groups::assignor::Assignor;
use node_core::groups::{GroupOutcome, GroupTable, TopicPartitions};
use node_core::ids::Generation;

use super::desk::{Desk, KafkaSaid, partitions, profile, topic, with_instance};

fn says(id: &str, generation: Generation) -> KafkaSaid {
    KafkaSaid { id: id.to_owned(), generation, profile: None, owned: None }
}

fn joins(id: &str, instance: Option<&str>) -> KafkaSaid {
    let profile = match instance {
        Some(instance) => with_instance(instance, &["orders"]),
        None => profile(&["orders"]),
    };
    KafkaSaid {
        profile: Some(profile),
        owned: Some(TopicPartitions::new()),
        ..says(id, Generation(0))
    }
}

fn has(said: KafkaSaid, numbers: &[u32]) -> KafkaSaid {
    KafkaSaid { owned: Some(partitions("orders", numbers)), ..said }
}

#[test]
fn a_kafka_client_and_a_member_of_our_own_share_a_topic() {
    let mut desk = Desk::with_topics(&[("orders", 2)]);
    let (first, all) = desk.join("ours", profile(&["orders"]));
    let (_, none) = desk.beat_kafka(&joins("theirs", None)).unwrap();
    assert_eq!(none, TopicPartitions::new(), "it waits for the first to give one up");
    let (second, half) =
        desk.beat(&desk.heartbeat("ours", first, profile(&["orders"]), all)).unwrap();
    desk.beat(&desk.heartbeat("ours", second, profile(&["orders"]), half.clone())).unwrap();
    let (told, other_half) = desk.told("theirs");
    assert!(half[&topic("orders")].is_disjoint(&other_half[&topic("orders")]));
    let theirs = *other_half[&topic("orders")].first().unwrap();
    let commit = [("orders", theirs, 7)];
    assert!(matches!(desk.commit(Some(("ours", second)), &commit), GroupOutcome::NotOwner { .. }));
    assert_eq!(desk.commit(Some(("theirs", told)), &commit), GroupOutcome::Committed);
}

#[test]
fn what_is_left_out_is_as_before_and_never_given_up() {
    let mut desk = Desk::with_topics(&[("orders", 2)]);
    let (first, _) = desk.beat_kafka(&joins("a", None)).unwrap();
    desk.beat_kafka(&has(says("a", first), &[0, 1])).unwrap();
    desk.beat_kafka(&joins("b", None)).unwrap();
    let (second, kept) = desk.beat_kafka(&says("a", first)).unwrap();
    assert_eq!(kept.values().next().unwrap().len(), 1);
    let entries = desk.entries;
    assert_eq!(desk.beat_kafka(&says("a", second)).unwrap(), (second, kept.clone()));
    assert_eq!(desk.entries, entries, "nothing changed, so nothing is logged");
    assert_eq!(desk.told("b").1, TopicPartitions::new());
    let numbers: Vec<u32> = kept[&topic("orders")].iter().copied().collect();
    desk.beat_kafka(&has(says("a", second), &numbers)).unwrap();
    assert_eq!(desk.told("b").1.values().next().unwrap().len(), 1);
}

#[test]
fn a_partition_that_the_member_never_heard_of_is_free_with_its_next_word() {
    let mut desk = Desk::with_topics(&[("orders", 2)]);
    let (first, _) = desk.beat_kafka(&joins("a", None)).unwrap();
    desk.beat_kafka(&joins("b", None)).unwrap();
    let (second, _) = desk.beat_kafka(&has(says("a", first), &[0])).unwrap();
    desk.beat_kafka(&has(says("a", second), &[0])).unwrap();
    // The second leaves, so the first gets all; a third comes before the first is told.
    desk.leave("b", false);
    let (third, all) = desk.told("a");
    assert_eq!((third > second, all), (true, partitions("orders", &[0, 1])));
    desk.beat_kafka(&joins("c", None)).unwrap();
    assert_eq!(desk.told("c").1, TopicPartitions::new());
    desk.beat_kafka(&says("a", second)).unwrap();
    assert_eq!(desk.told("c").1, partitions("orders", &[1]));
}

#[test]
fn a_subscription_counts_though_the_member_has_not_heard_of_the_latest_generation() {
    let mut desk = Desk::with_topics(&[("orders", 2), ("parcels", 1)]);
    let (first, _) = desk.beat_kafka(&joins("a", None)).unwrap();
    desk.beat_kafka(&joins("b", None)).unwrap();
    assert!(desk.told("a").0 > first);
    let topics = Some(profile(&["orders", "parcels"]));
    let changed = KafkaSaid { profile: topics, ..says("a", first) };
    let (second, assigned) = desk.beat_kafka(&changed).unwrap();
    assert!(assigned.contains_key(&topic("parcels")));
    // A heartbeat from before that comes late does not take it back.
    let late = KafkaSaid { profile: Some(profile(&["orders"])), ..says("a", first) };
    let fenced = GroupOutcome::MemberFenced { current: second };
    assert_eq!(desk.beat_kafka(&late), Err(fenced.clone()));
    desk.beat_kafka(&says("a", second)).unwrap();
    assert_eq!(desk.beat_kafka(&says("a", first)), Err(fenced), "it was overtaken");
}

#[test]
fn an_instance_id_is_free_when_its_process_has_left_and_not_before() {
    let mut desk = Desk::with_topics(&[("orders", 2)]);
    let (_, all) = desk.beat_kafka(&joins("a", Some("pod"))).unwrap();
    assert_eq!(desk.beat_kafka(&joins("b", Some("pod"))), Err(GroupOutcome::InstanceFenced));
    desk.leave("a", true);
    let (generation, same) = desk.beat_kafka(&joins("b", Some("pod"))).unwrap();
    assert_eq!(same, all, "it goes on with what the other had");
    assert_eq!(desk.beat_kafka(&says("a", generation)), Err(GroupOutcome::UnknownMember));
}

#[test]
fn who_joins_again_under_its_id_can_not_commit_what_it_did_before() {
    let mut desk = Desk::with_topics(&[("orders", 2)]);
    let (first, _) = desk.beat_kafka(&joins("a", None)).unwrap();
    desk.beat_kafka(&joins("b", None)).unwrap();
    let (again, _) = desk.beat_kafka(&joins("a", None)).unwrap();
    assert_eq!(desk.told("b").1.values().next().unwrap().len(), 1, "what it had is free at once");
    let offset = [("orders", 0, 5)];
    let fenced = GroupOutcome::MemberFenced { current: again };
    assert_eq!(desk.commit(Some(("a", first)), &offset), fenced);
    let entries = desk.entries;
    assert_eq!(desk.beat_kafka(&joins("a", None)).unwrap().0, again, "a copy changes nothing");
    assert_eq!(desk.entries, entries);
}

/// The instance id of each partition's target, as one text for each topic.
fn targets(desk: &Desk) -> Vec<String> {
    let consumer_group = desk.consumer_group();
    let instance =
        |joined| consumer_group.members()[&joined].profile.instance.clone().unwrap().to_string();
    let topics = consumer_group.seats().values();
    topics.map(|seats| seats.iter().map(|seat| instance(seat.target.unwrap())).collect()).collect()
}

#[test]
fn the_range_assignor_gives_a_member_the_same_partitions_of_equally_large_topics() {
    let mut desk = Desk::with_topics(&[("left", 5), ("right", 5), ("small", 2)]);
    desk.assignor = Assignor::Range;
    let all = ["left", "right", "small"];
    let joins = |id, instance| KafkaSaid {
        profile: Some(with_instance(instance, &all)),
        ..joins(id, None)
    };
    desk.beat_kafka(&joins("1", "c")).unwrap();
    desk.beat_kafka(&joins("2", "a")).unwrap();
    assert_eq!(targets(&desk), ["aaacc", "aaacc", "ac"]);
    desk.join("ours", with_instance("b", &all));
    assert_eq!(targets(&desk), ["aabbc", "aabbc", "ab"], "one request for it is enough");
    desk.leave("2", true);
    desk.beat_kafka(&joins("3", "a")).unwrap();
    assert_eq!(targets(&desk), ["aabbc", "aabbc", "ab"], "a restart moves nothing");
    assert_eq!(GroupTable::decode_snapshot(desk.table.encode_snapshot()).as_ref(), Ok(&desk.table));
    for id in ["1", "3"] {
        desk.leave(id, false);
    }
    assert_eq!(desk.consumer_group().assignor(), Assignor::Uniform);
}
