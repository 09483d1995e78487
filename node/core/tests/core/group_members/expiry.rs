//! Offsets of unused groups expire, and an empty group keeps its type.

use node_core::groups::{CommitOffsets, ExpireOffsets, GroupType};

use super::*;

const RETENTION_MS: u64 = 1_000;

/// Applies an expiry at time `ms`, and returns whether the group still exists.
fn survives(coordinator: &mut Coordinator, ms: u64, retention_ms: Option<u64>) -> bool {
    let expire = ExpireOffsets { time: EntryTime::from_ms(ms), retention_ms };
    let state = |table: &GroupTable| (table.group_type(&group()), table.bytes());
    let before = state(&coordinator.table);
    let is_needed = coordinator.table.is_changed_by(&expire);
    let count_before = coordinator.table.group_names().count();
    let outcome = coordinator.apply(GroupCommand::ExpireOffsets(expire));
    let groups = count_before - coordinator.table.group_names().count();
    assert_eq!(outcome, GroupOutcome::OffsetsExpired { groups });
    assert!(is_needed || state(&coordinator.table) == before, "the leader would have skipped it");
    assert!(!coordinator.table.is_changed_by(&expire), "the leader would repeat it");
    assert_eq!(
        GroupTable::decode_snapshot(coordinator.table.encode_snapshot()).as_ref(),
        Ok(&coordinator.table)
    );
    coordinator.offset("orders", 0).is_some()
}

fn commit_at(coordinator: &mut Coordinator, ms: u64, partition: u32) {
    let time = EntryTime::from_ms(ms);
    let commit = CommitOffsets { time, ..commit(None, &[("orders", partition, 7)]) };
    assert_eq!(coordinator.apply(GroupCommand::Commit(commit)), GroupOutcome::Committed);
}

#[test]
fn a_group_that_only_commits_expires_after_its_last_commit() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    survives(&mut coordinator, 0, None);
    commit_at(&mut coordinator, 100, 0);
    commit_at(&mut coordinator, 900, 1);
    assert_eq!(coordinator.table.group_type(&group()), Some(GroupType::Simple));
    assert!(survives(&mut coordinator, 1_900, Some(RETENTION_MS)));
    assert!(survives(&mut coordinator, 9_000, None), "without the setting it stays");
    assert!(!survives(&mut coordinator, 9_000, Some(RETENTION_MS)));
    assert_eq!(coordinator.table.bytes(), 0);
}

#[test]
fn the_retention_begins_when_the_last_member_is_gone() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    commit_at(&mut coordinator, 100, 0);
    coordinator.join("a", profile(&["orders"]));
    assert!(
        survives(&mut coordinator, 5_000, Some(RETENTION_MS)),
        "its member has nothing to commit"
    );
    coordinator.leave("a", false);
    assert!(survives(&mut coordinator, 7_000, Some(RETENTION_MS)));
    assert_eq!(coordinator.table.group_type(&group()), Some(GroupType::Consumer));
    coordinator.join("b", profile(&["orders"]));
    coordinator.leave("b", false);
    assert!(survives(&mut coordinator, 8_500, Some(RETENTION_MS)), "a member was there in between");
    assert!(survives(&mut coordinator, 9_500, Some(RETENTION_MS)));
    assert!(!survives(&mut coordinator, 9_501, Some(RETENTION_MS)));
}

#[test]
fn a_group_from_before_the_upgrade_gets_the_whole_retention() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    commit_at(&mut coordinator, 100, 0);
    assert!(
        survives(&mut coordinator, 5_000, Some(RETENTION_MS)),
        "it may have had members until now"
    );
    assert!(!survives(&mut coordinator, 6_001, Some(RETENTION_MS)));
}
