//! Offsets of unused groups expire, and an empty group keeps its type.

use node_core::groups::{CommitOffsets, ExpireOffsets, GroupType};

use super::*;

const RETENTION_MS: u64 = 1_000;

/// Applies the expiry at a time, and says whether the group is still there.
fn survives(desk: &mut Desk, ms: u64, retention_ms: Option<u64>) -> bool {
    let expire = ExpireOffsets { time: EntryTime::from_ms(ms), retention_ms };
    let state = |table: &GroupTable| (table.group_type(&group()), table.bytes());
    let (before, is_needed) = (state(&desk.table), desk.table.is_changed_by(&expire));
    desk.apply(GroupCommand::ExpireOffsets(expire));
    assert!(is_needed || state(&desk.table) == before, "the leader would have skipped it");
    assert!(!desk.table.is_changed_by(&expire), "the leader would repeat it");
    assert_eq!(GroupTable::decode_snapshot(desk.table.encode_snapshot()).as_ref(), Ok(&desk.table));
    desk.offset("orders", 0).is_some()
}

fn commit_at(desk: &mut Desk, ms: u64, partition: u32) {
    let time = EntryTime::from_ms(ms);
    let commit = CommitOffsets { time, ..commit(None, &[("orders", partition, 7)]) };
    assert_eq!(desk.apply(GroupCommand::Commit(commit)), GroupOutcome::Committed);
}

#[test]
fn a_group_that_only_commits_expires_after_its_last_commit() {
    let mut desk = Desk::with_topics(&[("orders", 2)]);
    survives(&mut desk, 0, None);
    commit_at(&mut desk, 100, 0);
    commit_at(&mut desk, 900, 1);
    assert_eq!(desk.table.group_type(&group()), Some(GroupType::Simple));
    assert!(survives(&mut desk, 1_900, Some(RETENTION_MS)));
    assert!(survives(&mut desk, 9_000, None), "without the setting it stays");
    assert!(!survives(&mut desk, 9_000, Some(RETENTION_MS)));
    assert_eq!(desk.table.bytes(), 0);
}

#[test]
fn the_retention_begins_when_the_last_member_is_gone() {
    let mut desk = Desk::with_topics(&[("orders", 2)]);
    commit_at(&mut desk, 100, 0);
    desk.join("a", profile(&["orders"]));
    assert!(survives(&mut desk, 5_000, Some(RETENTION_MS)), "its member has nothing to commit");
    desk.leave("a", false);
    assert!(survives(&mut desk, 7_000, Some(RETENTION_MS)));
    assert_eq!(desk.table.group_type(&group()), Some(GroupType::Consumer));
    desk.join("b", profile(&["orders"]));
    desk.leave("b", false);
    assert!(survives(&mut desk, 8_500, Some(RETENTION_MS)), "a member was there in between");
    assert!(survives(&mut desk, 9_500, Some(RETENTION_MS)));
    assert!(!survives(&mut desk, 9_501, Some(RETENTION_MS)));
}

#[test]
fn a_group_from_before_the_upgrade_gets_the_whole_retention() {
    let mut desk = Desk::with_topics(&[("orders", 2)]);
    commit_at(&mut desk, 100, 0);
    assert!(survives(&mut desk, 5_000, Some(RETENTION_MS)), "it may have had members until now");
    assert!(!survives(&mut desk, 6_001, Some(RETENTION_MS)));
}
