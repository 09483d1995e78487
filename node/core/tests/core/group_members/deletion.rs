//! Deleting offsets of single partitions succeeds only if the membership has not changed.

use node_core::groups::{DeleteOffsets, GroupCommand, GroupOutcome, GroupTable};

use super::coordinator::{Coordinator, group, profile, topic};

fn delete(coordinator: &mut Coordinator, partitions: &[(&str, u32)]) -> GroupCommand {
    let partitions = partitions.iter().map(|(name, partition)| (topic(name), *partition));
    let seen = coordinator.table.members_seen(&group());
    let partitions = partitions.collect();
    GroupCommand::DeleteOffsets(DeleteOffsets { group: group(), seen, partitions })
}

#[test]
fn offsets_go_one_by_one_and_the_group_with_the_last() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    coordinator.commit(None, &[("orders", 0, 5), ("orders", 1, 7)]);
    let first = delete(&mut coordinator, &[("orders", 0), ("orders", 9), ("payments", 0)]);
    assert_eq!(coordinator.apply(first.clone()), GroupOutcome::OffsetsDeleted { offsets: 1 });
    assert_eq!(coordinator.apply(first), GroupOutcome::OffsetsDeleted { offsets: 0 });
    assert_eq!((coordinator.offset("orders", 0), coordinator.offset("orders", 1)), (None, Some(7)));
    let reads =
        ["archive", "orders"].map(|name| coordinator.table.reads_topic(&group(), &topic(name)));
    assert_eq!(reads, [false, true]);
    let snapshot = coordinator.table.encode_snapshot();
    assert_eq!(
        GroupTable::decode_snapshot(snapshot).as_ref(),
        Ok(&coordinator.table),
        "sizes add up"
    );
    let last = delete(&mut coordinator, &[("orders", 1)]);
    assert_eq!(coordinator.apply(last.clone()), GroupOutcome::OffsetsDeleted { offsets: 1 });
    assert_eq!(coordinator.apply(last), GroupOutcome::UnknownGroup);
}

#[test]
fn a_concurrent_join_prevents_the_deletion() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 1), ("payments", 1)]);
    coordinator.commit(None, &[("orders", 0, 5)]);
    let seen = delete(&mut coordinator, &[("orders", 0)]);
    coordinator.join("a", profile(&["orders"]));
    assert_eq!(coordinator.apply(seen), GroupOutcome::MembersChanged);
    assert_eq!(coordinator.offset("orders", 0), Some(5));
    let seen = delete(&mut coordinator, &[("orders", 0)]);
    coordinator.leave("a", false);
    assert_eq!(coordinator.apply(seen), GroupOutcome::MembersChanged);
}
