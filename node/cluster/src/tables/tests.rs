//! Tests that an unreadable command or snapshot stops a table's replica without changing its state.

use node_core::ids::{ClusterId, NodeUuid};
use node_core::metadata::{Bootstrap, NodeSpec, NodeState, RegisterNode};
use uuid::Uuid;

use super::*;
use node_storage::memory::MemoryEngine;
use node_storage::{Durability, Space};

const GROUP: GroupId = GroupId::METADATA;

fn at(index: u64) -> RaftPosition {
    RaftPosition { term: 1, index }
}

fn node(version: &str) -> NodeSpec {
    NodeSpec {
        uuid: NodeUuid(Uuid::from_u128(1)),
        label: node_core::ids::NodeLabel(1),
        address: "127.0.0.1:9400".parse().expect("an address"),
        version: version.parse().expect("a version"),
    }
}

fn bootstrap(version: &str) -> Bytes {
    let cluster_id = ClusterId(Uuid::from_u128(2));
    let bootstrap = Bootstrap { cluster_id, members: vec![node(version)], coordinators: 1 };
    MetadataCommand::Bootstrap(bootstrap).encode()
}

fn open(engine: &Arc<dyn Engine>, supported: FeatureRange) -> TableMachine<MetadataState> {
    let rules = TableRules { supported, ..TableRules::default() };
    let opened = TableMachine::open_with_rules(
        rules,
        GROUP,
        engine.clone(),
        Box::new(|_: &MetadataState| {}),
    );
    opened.expect("it opens").0
}

#[test]
fn an_unknown_command_stops_the_replica_with_its_reason_and_changes_nothing() {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let mut machine = open(&engine, SUPPORTED);
    machine.apply_command(at(0), bootstrap("0.1.0")).expect("known");
    let before = machine.shared.read().clone();
    let refused = machine.apply_command(at(1), Bytes::from_static(&[1, 250, 7, 7, 7]));
    let reason = refused.expect_err("unknown").to_string();
    assert!(reason.contains("250"), "{reason}");
    assert_eq!(*machine.shared.read(), before);
    assert_eq!(machine.applied(), Some(at(0)), "a newer build goes on from here");
}

#[test]
fn a_command_of_an_unsupported_level_stops_the_replica() {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let mut machine = open(&engine, FeatureRange::FIRST);
    machine.apply_command(at(0), bootstrap("0.2.0+levels.1-2")).expect("known");
    let node = NodeUuid(Uuid::from_u128(1));
    let drained = MetadataCommand::SetNodeState { node, node_state: NodeState::Drained }.encode();
    let reason = machine.apply_command(at(1), drained).expect_err("too new").to_string();
    assert!(reason.contains("needs feature level 2, and this build speaks 1"), "{reason}");
    assert_eq!(machine.applied(), Some(at(0)));
    assert_eq!(*machine.rules.unsupported_level.borrow(), None, "the cluster has not finalized it");
}

#[test]
fn an_unsupported_finalized_level_stops_the_replica_and_is_published() {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let mut machine = open(&engine, SUPPORTED);
    machine.apply_command(at(0), bootstrap("0.2.0+levels.1-2")).expect("known");
    let next = FeatureLevel(SUPPORTED.max.0 + 1);
    let finalize = MetadataCommand::FinalizeLevel { level: next }.encode();
    let refused = machine.apply_command(at(1), finalize.clone()).expect("known, and refused");
    assert!(refused.to_string().contains("LevelRefused"), "{refused}");
    assert_eq!(*machine.rules.unsupported_level.borrow(), None);

    let upgraded =
        RegisterNode { node: node(&format!("9.0.0+levels.1-{next}")), replaces_dead: false };
    let upgraded = MetadataCommand::RegisterNode(upgraded).encode();
    machine.apply_command(at(2), upgraded).expect("known");
    let reason = machine.apply_command(at(3), finalize).expect_err("too new").to_string();
    let words = format!("level {next} is finalized, and this build speaks {SUPPORTED}");
    assert!(reason.contains(&words), "{reason}");
    assert_eq!(*machine.rules.unsupported_level.borrow(), Some(next));
    assert_eq!(machine.applied(), Some(at(2)));
}

#[test]
fn a_snapshot_of_a_newer_level_is_not_installed_and_not_opened() {
    let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
    let mut newer = open(&engine, SUPPORTED);
    newer.apply_command(at(0), bootstrap("0.2.0+levels.1-2")).expect("known");
    let (snapshot, kept) = newer.snapshot().expect("encoded").expect("a table has one");

    let mut old = open(&engine, FeatureRange::FIRST);
    assert!(old.install(snapshot.data).is_err());
    assert_eq!(old.applied(), None);
    let stored = engine.get(Space::State, &keys::snapshot(GROUP)).expect("memory");
    assert_eq!(stored, None);

    engine.write(kept, Durability::Synced).expect("memory");
    let published = Box::new(|_: &MetadataState| {});
    let rules = TableRules { supported: FeatureRange::FIRST, ..TableRules::default() };
    let refused = TableMachine::open_with_rules(rules.clone(), GROUP, engine.clone(), published);
    let reason = refused.err().expect("too new").to_string();
    assert!(reason.contains("level 2 is finalized"), "{reason}");
    assert_eq!(*rules.unsupported_level.borrow(), Some(FeatureLevel(2)));
}
