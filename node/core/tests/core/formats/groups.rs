//! The formats of groups from feature level 5 on.

use node_core::groups::assignor::Assignor;
use node_core::groups::{BoundCommit, ExpireOffsets, Incarnation, KafkaFields};

use super::events::is_golden;
use super::*;

#[test]
fn leader_epochs_assignors_and_expiry_have_their_golden_bytes() {
    let mut commit = commit();
    commit.offsets[0].offset = 0;
    commit.offsets[0].kafka = KafkaFields { leader_epoch: Some(9), negative_offset: Some(-2) };
    let heartbeat = KafkaHeartbeat { assignor: Assignor::Range, ..kafka_heartbeat() };
    let expire = ExpireOffsets { time: TIME, retention_ms: Some(60_000) };
    let mut table = GroupTable::default();
    let commands = [
        ("kafka-commit", GroupCommand::Commit(commit)),
        ("range-heartbeat", GroupCommand::KafkaHeartbeat(heartbeat)),
        ("expire-offsets", GroupCommand::ExpireOffsets(expire)),
    ];
    for (index, (name, command)) in (0..).zip(commands) {
        check_group_command(name, &command);
        assert_eq!(command.known_since(), FeatureLevel::KAFKA_OFFSETS, "{name}");
        table.apply(at(index), &command);
    }
    assert_eq!(table.level(), FeatureLevel::KAFKA_OFFSETS);
    let bytes = golden("group-snapshot-usage");
    assert_eq!(table.encode_snapshot(), bytes);
    assert_eq!(GroupTable::decode_snapshot(bytes), Ok(table));
}

#[test]
fn a_kafka_commit_wraps_only_commits_that_need_it() {
    for (name, fields) in [("commit-offsets", &[0, 0][..]), ("delete-group", &[])] {
        let wrapped = [&[1, 34][..], &golden(name)[1..], fields].concat();
        assert!(GroupCommand::decode(wrapped.into()).is_err(), "{name}");
    }
}

#[test]
fn bound_offsets_have_their_golden_bytes_and_need_level_10() {
    let incarnation = Incarnation { first_group: GroupId(1_000), id: topic_id() };
    let command = Box::new(GroupCommand::Commit(commit()));
    let bound =
        GroupCommand::Bound(BoundCommit { topics: [(topic(), incarnation)].into(), command });
    let first_group = Some(incarnation.first_group);
    let forget = GroupCommand::ForgetIncarnation { topic: topic(), first_group };
    for (name, command) in [("bound-commit", &bound), ("forget-incarnation", &forget)] {
        is_golden(name, &command.encode());
        assert_eq!(command.known_since(), FeatureLevel(10));
    }
    let mut table = GroupTable::default();
    table.apply(at(0), &bound);
    is_golden("groups-with-incarnations", &table.encode_snapshot());
}
