//! The limits on the size of a group, of the table, and of a heartbeat.

use node_core::groups::kafka::{KafkaHeartbeat, TopicPattern};
use node_core::limits::{
    GROUP_MEMBER_NAME_BYTES_MAX, SUBSCRIPTION_TOPICS_MAX, TOPIC_PATTERN_BYTES_MAX,
};

use super::coordinator::KafkaRequest;
use super::*;

fn kafka_join() -> KafkaRequest {
    KafkaRequest { id: "kafka".to_owned(), generation: Generation(0), profile: None, owned: None }
}

#[test]
fn a_group_takes_so_many_members_and_no_more() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 64)]);
    for number in 0..GROUP_MEMBERS_MAX {
        coordinator.join(&format!("m{number}"), profile(&["orders"]));
    }
    let one_more =
        coordinator.heartbeat("more", Generation(0), profile(&["orders"]), TopicPartitions::new());
    let full = GroupOutcome::GroupFull { limit: GROUP_MEMBERS_MAX };
    assert_eq!(coordinator.send_heartbeat(&one_more), Err(full.clone()));
    assert_eq!(coordinator.send_kafka_heartbeat(&kafka_join()), Err(full));
    assert!(coordinator.table.has_spare_capacity());
    let snapshot = coordinator.table.encode_snapshot();
    assert_eq!(GroupTable::decode_snapshot(snapshot), Ok(coordinator.table));
}

#[test]
fn a_join_that_exceeds_the_table_limit_changes_nothing() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 4_096)]);
    let refused = loop {
        let mut send_heartbeat =
            coordinator.heartbeat("a", Generation(0), profile(&["orders"]), TopicPartitions::new());
        send_heartbeat.group = GroupName::new(format!("group-{}", coordinator.entries)).unwrap();
        let before = coordinator.table.clone();
        let outcome = coordinator.apply(GroupCommand::Heartbeat(send_heartbeat.clone()));
        if !matches!(outcome, GroupOutcome::HeartbeatAccepted { .. }) {
            assert!(coordinator.table.consumer_groups().eq(before.consumer_groups()));
            break outcome;
        }
    };
    assert!(matches!(refused, GroupOutcome::TableFull { .. }), "{refused:?}");
    let snapshot = coordinator.table.encode_snapshot();
    assert_eq!(GroupTable::decode_snapshot(snapshot), Ok(coordinator.table));
}

#[test]
fn a_heartbeat_over_a_limit_is_rejected_with_that_limit() {
    let coordinator = Coordinator::default();
    let check = |profile: MemberProfile, owned| {
        let send_heartbeat = coordinator.heartbeat("a", Generation(0), profile, owned);
        Heartbeat::check(&send_heartbeat).map_err(|error| error.to_string())
    };
    let none = TopicPartitions::new;
    let text = "the subscription is empty; name at least one topic";
    assert_eq!(check(profile(&[]), none()), Err(text.to_owned()));
    let names: Vec<String> = (0..1_001).map(|number| format!("t{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let text = "a subscription has at most 1000 topics, this one has 1001";
    assert_eq!(check(profile(&names), none()), Err(text.to_owned()));
    assert_eq!(check(profile(&names[1..]), none()), Ok(()));
    let short = MemberProfile { session_ms: 999, ..profile(&["t"]) };
    let text = "a session time-out is 1000 to 1800000 ms, not 999";
    assert_eq!(check(short, none()), Err(text.to_owned()));
    let long = MemberProfile { client: "x".repeat(256), ..profile(&["t"]) };
    let text = "a client's name has at most 255 bytes, not 256";
    assert_eq!(check(long, none()), Err(text.to_owned()));
    let owned = names.iter().flat_map(|name| [format!("{name}a"), format!("{name}b")]);
    let owned = owned.map(|name| (topic(&name), [0].into())).collect();
    let text = "2002 topics with 2002 partitions are more than a member can own";
    assert_eq!(check(profile(&["t"]), owned), Err(text.to_owned()));
}

#[test]
fn a_kafka_heartbeat_may_reach_each_limit_but_not_exceed_it() {
    let passes = |[host, text, named]: [usize; 3]| {
        let named = (0..SUBSCRIPTION_TOPICS_MAX + named).map(|number| topic(&format!("t{number}")));
        let text = "x".repeat(TOPIC_PATTERN_BYTES_MAX + text);
        let heartbeat = KafkaHeartbeat {
            host: "x".repeat(GROUP_MEMBER_NAME_BYTES_MAX + host),
            pattern: Some(TopicPattern { text, named: named.collect() }),
            ..Coordinator::default().fill_in(&kafka_join())
        };
        heartbeat.check().is_ok()
    };
    let excesses = [[0, 0, 0], [1, 0, 0], [0, 1, 0], [0, 0, 1]];
    assert_eq!(excesses.map(passes), [true, false, false, false]);
}
