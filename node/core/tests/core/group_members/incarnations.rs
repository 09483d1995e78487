//! Offsets that are bound to one incarnation of their topic.

use node_core::groups::{BoundCommit, Incarnation, StageOffsets};
use node_core::ids::GroupId;
use node_core::transactions::Decision;

use super::*;
use crate::transactions::attempt;

const NOTHING_FORGOTTEN: GroupOutcome = GroupOutcome::TopicForgotten { offsets: 0 };

/// The incarnation that `orders` has now. Later ones have higher Raft groups.
fn current(coordinator: &Coordinator) -> Incarnation {
    let id = coordinator.topics[&topic("orders")].id;
    Incarnation { first_group: GroupId(u32::try_from(id.0.as_u128()).unwrap()), id }
}

fn recreate(coordinator: &mut Coordinator) -> Incarnation {
    coordinator.delete_topic("orders");
    coordinator.make_topic("orders", 2);
    current(coordinator)
}

fn bound(incarnation: Incarnation, command: GroupCommand) -> GroupCommand {
    let topics = [(topic("orders"), incarnation)].into();
    GroupCommand::Bound(BoundCommit { topics, command: Box::new(command) })
}

fn commit_to(incarnation: Incarnation, partition: u32, offset: u64) -> GroupCommand {
    bound(incarnation, GroupCommand::Commit(commit(None, &[("orders", partition, offset)])))
}

fn forget(incarnation: Option<Incarnation>) -> GroupCommand {
    let first_group = incarnation.map(|incarnation| incarnation.first_group);
    GroupCommand::ForgetIncarnation { topic: topic("orders"), first_group }
}

fn offsets(coordinator: &Coordinator) -> [Option<u64>; 2] {
    let table = &coordinator.table;
    assert_eq!(GroupTable::decode_snapshot(table.encode_snapshot()).as_ref(), Ok(table));
    [0, 1].map(|partition| coordinator.offset("orders", partition))
}

#[test]
fn a_commit_to_the_new_topic_replaces_the_old_offsets_and_outlasts_their_deletion() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let old = current(&coordinator);
    coordinator.apply(commit_to(old, 0, 9));
    coordinator.apply(commit_to(old, 1, 9));
    let new = recreate(&mut coordinator);

    assert_eq!(coordinator.apply(commit_to(new, 0, 1)), GroupOutcome::Committed);
    assert_eq!(offsets(&coordinator), [Some(1), None]);
    assert_eq!(coordinator.apply(forget(Some(old))), NOTHING_FORGOTTEN);
    assert_eq!(coordinator.apply(forget(None)), NOTHING_FORGOTTEN);
    assert_eq!(offsets(&coordinator), [Some(1), None]);

    assert_eq!(coordinator.apply(forget(Some(new))), GroupOutcome::TopicForgotten { offsets: 1 });
    assert_eq!((coordinator.table.bytes(), coordinator.table.incarnations().len()), (0, 0));
}

#[test]
fn a_late_commit_to_the_old_topic_is_refused() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let old = current(&coordinator);
    let new = recreate(&mut coordinator);
    coordinator.apply(commit_to(new, 0, 1));

    let gone = GroupOutcome::TopicGone { topic: topic("orders") };
    assert_eq!(coordinator.apply(commit_to(old, 0, 9)), gone);
    assert_eq!(offsets(&coordinator), [Some(1), None]);
}

#[test]
fn a_transaction_does_not_give_its_offsets_to_the_new_topic() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let transaction = attempt(7, 0);
    let commit = commit(None, &[("orders", 1, 9)]);
    let stage = StageOffsets { transaction: transaction.clone(), commit, classic: None };
    let stage = bound(current(&coordinator), GroupCommand::Stage(stage));
    assert_eq!(coordinator.apply(stage), GroupOutcome::Committed);
    let new = recreate(&mut coordinator);
    coordinator.apply(commit_to(new, 0, 1));

    coordinator.table.apply_marker(&transaction, Decision::Commit);
    assert_eq!(offsets(&coordinator), [Some(1), None]);
}

#[test]
fn the_owner_of_an_old_partition_cannot_commit_for_the_new_topic() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let (first, _) = coordinator.join("a", profile(&["orders"]));
    let new = recreate(&mut coordinator);
    let by_member = |generation, offset| {
        bound(new, GroupCommand::Commit(commit(Some(("a", generation)), &[("orders", 0, offset)])))
    };

    let lost = GroupOutcome::NotOwner { topic: topic("orders"), partition: 0 };
    assert_eq!(coordinator.apply(by_member(first, 9)), lost);
    coordinator.update_topics();
    let (second, _) = coordinator.response("a");
    assert_eq!(coordinator.apply(by_member(second, 1)), GroupOutcome::Committed);
    assert_eq!(offsets(&coordinator), [Some(1), None]);
}

#[test]
fn a_topic_update_that_lags_deletes_no_offset_of_the_new_topic() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    let lagging = coordinator.heartbeat("a", Generation(0), profile(&["orders"]), [].into());
    let new = recreate(&mut coordinator);
    coordinator.apply(commit_to(new, 0, 1));

    coordinator.apply(GroupCommand::Heartbeat(lagging));
    coordinator.update_topics();
    assert_eq!(offsets(&coordinator), [Some(1), None]);
}

#[test]
fn offsets_of_an_earlier_level_are_bound_by_the_next_commit() {
    let mut coordinator = Coordinator::with_topics(&[("orders", 2)]);
    coordinator.commit(None, &[("orders", 1, 9)]);
    assert_eq!(coordinator.table.level().0, 1);

    coordinator.apply(commit_to(current(&coordinator), 0, 1));
    assert_eq!(offsets(&coordinator), [Some(1), Some(9)]);
    assert_eq!(coordinator.table.level().0, 10);
}

#[test]
fn only_an_unbound_commit_can_be_bound() {
    let incarnation = current(&Coordinator::with_topics(&[("orders", 2)]));
    for inner in [forget(None), commit_to(incarnation, 0, 1)] {
        assert!(GroupCommand::decode(bound(incarnation, inner).encode()).is_err());
    }
}
