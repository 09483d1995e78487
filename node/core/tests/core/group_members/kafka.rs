//! KIP-848 consumers as group members: omitted fields, and the rules that differ for them.

use node_core::groups::assignor::Assignor;
use node_core::groups::{GroupOutcome, GroupTable, TopicPartitions};
use node_core::ids::Generation;

use super::coordinator::{Coordinator, KafkaRequest, partitions, profile, topic, with_instance};

fn kafka_request(id: &str, generation: Generation) -> KafkaRequest {
    KafkaRequest { id: id.to_owned(), generation, profile: None, owned: None }
}

fn joins(id: &str, instance: Option<&str>) -> KafkaRequest {
    let profile = match instance {
        Some(instance) => with_instance(instance, &["orders"]),
        None => profile(&["orders"]),
    };
    KafkaRequest {
        profile: Some(profile),
        owned: Some(TopicPartitions::new()),
        ..kafka_request(id, Generation(0))
    }
}

fn has(request: KafkaRequest, numbers: &[u32]) -> KafkaRequest {
    KafkaRequest { owned: Some(partitions("orders", numbers)), ..request }
}

#[test]
fn a_kafka_client_and_a_member_of_our_own_share_a_topic() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (first, all) = coordinator.join("ours", profile(&["orders"]));
    let (_, none) = coordinator.send_kafka_heartbeat(&joins("theirs", None)).unwrap();
    assert_eq!(none, TopicPartitions::new(), "it waits for the first to give one up");
    let (second, half) = coordinator
        .send_heartbeat(&coordinator.heartbeat("ours", first, profile(&["orders"]), all))
        .unwrap();
    coordinator
        .send_heartbeat(&coordinator.heartbeat("ours", second, profile(&["orders"]), half.clone()))
        .unwrap();
    let (response, other_half) = coordinator.response("theirs");
    assert!(half[&topic("orders")].is_disjoint(&other_half[&topic("orders")]));
    let theirs = *other_half[&topic("orders")].first().unwrap();
    let commit = [("orders", theirs, 7)];
    assert!(matches!(
        coordinator.commit(Some(("ours", second)), &commit),
        GroupOutcome::NotOwner { .. }
    ));
    assert_eq!(coordinator.commit(Some(("theirs", response)), &commit), GroupOutcome::Committed);
}

#[test]
fn what_is_left_out_is_as_before_and_never_given_up() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (first, _) = coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap();
    coordinator.send_kafka_heartbeat(&has(kafka_request("a", first), &[0, 1])).unwrap();
    coordinator.send_kafka_heartbeat(&joins("b", None)).unwrap();
    let (second, kept) = coordinator.send_kafka_heartbeat(&kafka_request("a", first)).unwrap();
    assert_eq!(kept.values().next().unwrap().len(), 1);
    let entries = coordinator.entries;
    assert_eq!(
        coordinator.send_kafka_heartbeat(&kafka_request("a", second)).unwrap(),
        (second, kept.clone())
    );
    assert_eq!(coordinator.entries, entries, "nothing changed, so nothing is logged");
    assert_eq!(coordinator.response("b").1, TopicPartitions::new());
    let numbers: Vec<u32> = kept[&topic("orders")].iter().copied().collect();
    coordinator.send_kafka_heartbeat(&has(kafka_request("a", second), &numbers)).unwrap();
    assert_eq!(coordinator.response("b").1.values().next().unwrap().len(), 1);
}

#[test]
fn a_partition_that_the_member_never_received_is_freed_by_its_next_heartbeat() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (first, _) = coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap();
    coordinator.send_kafka_heartbeat(&joins("b", None)).unwrap();
    let (second, _) =
        coordinator.send_kafka_heartbeat(&has(kafka_request("a", first), &[0])).unwrap();
    coordinator.send_kafka_heartbeat(&has(kafka_request("a", second), &[0])).unwrap();
    // The second member leaves, so the first gets all. A third joins before the first learns that.
    coordinator.leave("b", false);
    let (third, all) = coordinator.response("a");
    assert_eq!((third > second, all), (true, partitions("orders", &[0, 1])));
    coordinator.send_kafka_heartbeat(&joins("c", None)).unwrap();
    assert_eq!(coordinator.response("c").1, TopicPartitions::new());
    coordinator.send_kafka_heartbeat(&kafka_request("a", second)).unwrap();
    assert_eq!(coordinator.response("c").1, partitions("orders", &[1]));
}

#[test]
fn a_release_counts_though_the_partition_was_granted_and_revoked_again_meanwhile() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (first, _) = coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap();
    coordinator.send_kafka_heartbeat(&joins("b", None)).unwrap();
    let (second, _) =
        coordinator.send_kafka_heartbeat(&has(kafka_request("a", first), &[0, 1])).unwrap();
    coordinator.leave("b", false);
    coordinator.send_kafka_heartbeat(&joins("c", None)).unwrap();
    let (third, kept) =
        coordinator.send_kafka_heartbeat(&has(kafka_request("a", second), &[0])).unwrap();
    assert_eq!(kept, partitions("orders", &[0]));
    assert_eq!(coordinator.response("c").1, TopicPartitions::new());
    coordinator.send_kafka_heartbeat(&kafka_request("a", third)).unwrap();
    assert_eq!(coordinator.response("c").1, partitions("orders", &[1]));
}

#[test]
fn a_subscription_counts_though_the_member_missed_the_latest_generation() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2), ("parcels", 1)]);
    let (first, _) = coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap();
    coordinator.send_kafka_heartbeat(&joins("b", None)).unwrap();
    assert!(coordinator.response("a").0 > first);
    let topics = Some(profile(&["orders", "parcels"]));
    let changed = KafkaRequest { profile: topics, ..kafka_request("a", first) };
    let (second, assigned) = coordinator.send_kafka_heartbeat(&changed).unwrap();
    assert!(assigned.contains_key(&topic("parcels")));
    // A delayed older heartbeat does not undo the change.
    let late = KafkaRequest { profile: Some(profile(&["orders"])), ..kafka_request("a", first) };
    let fenced = GroupOutcome::MemberFenced { current: second };
    assert_eq!(coordinator.send_kafka_heartbeat(&late), Err(fenced.clone()));
    coordinator.send_kafka_heartbeat(&kafka_request("a", second)).unwrap();
    assert_eq!(
        coordinator.send_kafka_heartbeat(&kafka_request("a", first)),
        Err(fenced),
        "it was overtaken"
    );
}

#[test]
fn an_instance_id_is_free_when_its_process_has_left_and_not_before() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (_, all) = coordinator.send_kafka_heartbeat(&joins("a", Some("pod"))).unwrap();
    assert_eq!(
        coordinator.send_kafka_heartbeat(&joins("b", Some("pod"))),
        Err(GroupOutcome::InstanceFenced)
    );
    coordinator.leave("a", true);
    let (generation, same) = coordinator.send_kafka_heartbeat(&joins("b", Some("pod"))).unwrap();
    assert_eq!(same, all, "it goes on with what the other had");
    assert_eq!(
        coordinator.send_kafka_heartbeat(&kafka_request("a", generation)),
        Err(GroupOutcome::UnknownMember)
    );
}

#[test]
fn a_member_that_rejoins_under_its_id_cannot_commit_with_its_old_generation() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (first, _) = coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap();
    coordinator.send_kafka_heartbeat(&joins("b", None)).unwrap();
    let (again, _) = coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap();
    assert_eq!(
        coordinator.response("b").1.values().next().unwrap().len(),
        1,
        "what it had is free at once"
    );
    let offset = [("orders", 0, 5)];
    let fenced = GroupOutcome::MemberFenced { current: again };
    assert_eq!(coordinator.commit(Some(("a", first)), &offset), fenced);
    let entries = coordinator.entries;
    assert_eq!(
        coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap().0,
        again,
        "a copy changes nothing"
    );
    assert_eq!(coordinator.entries, entries);
}

#[test]
fn a_member_of_either_protocol_keeps_its_instance_id_and_cannot_take_that_of_another() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    coordinator.join("other", with_instance("taken", &["orders"]));
    let (ours, _) = coordinator.join("ours", with_instance("pod-a", &["orders"]));
    let (theirs, _) = coordinator.send_kafka_heartbeat(&joins("theirs", Some("pod-b"))).unwrap();
    let fenced = Err(GroupOutcome::InstanceFenced);
    for (ours, theirs, instance) in
        [(ours, theirs, "free"), (Generation(0), Generation(0), "taken")]
    {
        let profile = with_instance(instance, &["orders"]);
        let heartbeat = coordinator.heartbeat("ours", ours, profile, TopicPartitions::new());
        assert_eq!(coordinator.send_heartbeat(&heartbeat), fenced);
        let request = KafkaRequest { generation: theirs, ..joins("theirs", Some(instance)) };
        assert_eq!(coordinator.send_kafka_heartbeat(&request), fenced);
    }
}

#[test]
fn a_member_changes_its_assignor_in_one_generation_after_another() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (mut generation, _) = coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap();
    for assignor in [Assignor::Range, Assignor::Uniform] {
        coordinator.assignor = assignor;
        generation = coordinator.send_kafka_heartbeat(&kafka_request("a", generation)).unwrap().0;
        assert_eq!(coordinator.consumer_group().assignor(), assignor);
    }
    coordinator.assignor = Assignor::Range;
    let (current, _) = coordinator.send_kafka_heartbeat(&joins("a", None)).unwrap();
    let late = coordinator.commit(Some(("a", generation)), &[("orders", 0, 5)]);
    assert_eq!(late, GroupOutcome::MemberFenced { current }, "a join with other settings is new");
}

/// The instance id of each partition's target, as one text for each topic.
fn targets(coordinator: &Coordinator) -> Vec<String> {
    let consumer_group = coordinator.consumer_group();
    let instance =
        |joined| consumer_group.members()[&joined].profile.instance.clone().unwrap().to_string();
    let topics = consumer_group.assignments().values();
    topics
        .map(|assignments| {
            assignments.iter().map(|assignment| instance(assignment.target.unwrap())).collect()
        })
        .collect()
}

#[test]
fn the_range_assignor_gives_a_member_the_same_partitions_of_equally_large_topics() {
    let mut coordinator = Coordinator::with_topics(&[("left", 5), ("right", 5), ("small", 2)]);
    coordinator.assignor = Assignor::Range;
    let all = ["left", "right", "small"];
    let joins = |id, instance| KafkaRequest {
        profile: Some(with_instance(instance, &all)),
        ..joins(id, None)
    };
    coordinator.send_kafka_heartbeat(&joins("1", "c")).unwrap();
    coordinator.send_kafka_heartbeat(&joins("2", "a")).unwrap();
    assert_eq!(targets(&coordinator), ["aaacc", "aaacc", "ac"]);
    coordinator.join("ours", with_instance("b", &all));
    assert_eq!(targets(&coordinator), ["aabbc", "aabbc", "ab"], "one request for it is enough");
    coordinator.leave("2", true);
    coordinator.send_kafka_heartbeat(&joins("3", "a")).unwrap();
    assert_eq!(targets(&coordinator), ["aabbc", "aabbc", "ab"], "a restart moves nothing");
    assert_eq!(
        GroupTable::decode_snapshot(coordinator.table.encode_snapshot()).as_ref(),
        Ok(&coordinator.table)
    );
    for id in ["1", "3"] {
        coordinator.leave(id, false);
    }
    assert_eq!(coordinator.consumer_group().assignor(), Assignor::Uniform);
}
