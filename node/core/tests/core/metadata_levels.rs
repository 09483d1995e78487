//! The finalized feature level: when it can be raised, which commands it admits, and that lower
//! levels keep the encoding of older builds.

use node_core::features::{FeatureLevel, FeatureRange};
use node_core::ids::{
    ClusterId, GroupId, NodeAddress, NodeLabel, NodeUuid, NodeVersion, RackName, ReplicaId,
    TopicId, TopicName,
};
use node_core::metadata::{
    Bootstrap, CreateTopic, InvalidBootstrapError, MetadataCommand, MetadataOutcome, MetadataState,
    MoreAddresses, NodeSpec, NodeState, PlaceGroup, RegisterNode,
};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use node_core::topic_config::{CleanupPolicy, TopicConfig, parse_changes};
use uuid::Uuid;

fn node(number: u64, min: u16, max: u16) -> NodeSpec {
    let levels = FeatureRange { min: FeatureLevel(min), max: FeatureLevel(max) };
    NodeSpec {
        uuid: NodeUuid(Uuid::from_u64_pair(0xaaaa, number)),
        label: NodeLabel(number),
        address: NodeAddress::new(format!("127.0.0.1:{}", 9_000 + number)).unwrap(),
        version: NodeVersion::announced("0.9.0", levels).unwrap(),
    }
}

fn apply(state: &mut MetadataState, command: &MetadataCommand) -> MetadataOutcome {
    let index = state.applied().map_or(0, |applied| applied.index + 1);
    state.apply(RaftPosition { term: 1, index }, command)
}

fn bootstrap(state: &mut MetadataState, members: Vec<NodeSpec>) -> MetadataOutcome {
    let cluster_id = ClusterId(Uuid::from_u128(7));
    let bootstrap = Bootstrap { cluster_id, members, coordinators: 1 };
    apply(state, &MetadataCommand::Bootstrap(bootstrap))
}

fn register(state: &mut MetadataState, node: NodeSpec) -> MetadataOutcome {
    let register = RegisterNode { node, replaces_dead: false };
    apply(state, &MetadataCommand::RegisterNode(register))
}

fn finalize(state: &mut MetadataState, level: u16) -> MetadataOutcome {
    apply(state, &MetadataCommand::FinalizeLevel { level: FeatureLevel(level) })
}

fn finalized(level: u16) -> MetadataOutcome {
    MetadataOutcome::LevelFinalized { level: FeatureLevel(level) }
}

#[test]
fn a_level_is_finalized_only_when_all_members_support_it_and_never_decreases() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, vec![node(1, 1, 1), node(2, 1, 1)]);
    assert_eq!(state.level(), FeatureLevel::FIRST);
    assert_eq!(register(&mut state, node(1, 1, 2)), MetadataOutcome::NodeUpdated);
    let old = MetadataOutcome::LevelRefused { node: node(2, 1, 1).uuid };
    assert_eq!(finalize(&mut state, 2), old);
    assert_eq!(register(&mut state, node(2, 1, 3)), MetadataOutcome::NodeUpdated);
    assert_eq!(finalize(&mut state, 2), finalized(2));
    assert_eq!(finalize(&mut state, 1), finalized(2));
    let behind = MetadataOutcome::LevelRefused { node: node(1, 1, 2).uuid };
    assert_eq!(finalize(&mut state, 3), behind);
    assert_eq!(state.level(), FeatureLevel(2));
}

#[test]
fn a_node_that_does_not_support_the_finalized_level_is_rejected() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, vec![node(1, 1, 2)]);
    let refused = MetadataOutcome::LevelNotSupported { level: FeatureLevel(2) };
    for stranger in [node(2, 1, 1), node(2, 3, 4), node(1, 1, 1)] {
        assert_eq!(register(&mut state, stranger), refused);
    }
    assert_eq!(state.nodes().len(), 1);
    assert_eq!(register(&mut state, node(2, 2, 5)), MetadataOutcome::NodeAdded);
}

#[test]
fn a_new_cluster_begins_with_what_its_members_have_in_common() {
    for (members, level) in [
        (vec![node(1, 1, 2), node(2, 1, 2)], 2),
        (vec![node(1, 1, 2), node(2, 1, 1)], 1),
        (vec![node(1, 2, 4), node(2, 1, 3)], 3),
    ] {
        let mut state = MetadataState::default();
        assert_eq!(bootstrap(&mut state, members), MetadataOutcome::Bootstrapped);
        assert_eq!(state.level(), FeatureLevel(level));
    }
    let mut state = MetadataState::default();
    let refused = MetadataOutcome::InvalidBootstrap { fault: InvalidBootstrapError::Levels };
    assert_eq!(bootstrap(&mut state, vec![node(1, 1, 1), node(2, 2, 2)]), refused);
    assert_eq!(state.cluster_id(), None);
}

#[test]
fn the_snapshot_has_the_first_releases_bytes_until_a_level_is_finalized() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, vec![node(1, 1, 1)]);
    register(&mut state, node(1, 1, 2));
    let before = state.encode_snapshot();
    assert_eq!(before[0], 1, "the version that quipu 0.1 reads");
    assert_eq!(MetadataState::decode_snapshot(before), Ok(state.clone()));
    finalize(&mut state, 2);
    let after = state.encode_snapshot();
    assert_eq!(after[0], 2);
    assert_eq!(MetadataState::decode_snapshot(after), Ok(state));
}

/// The commands of a node's lifecycle.
fn life(first: NodeUuid) -> [MetadataCommand; 4] {
    let placement = PlaceGroup {
        group: GroupId::COORDINATOR_FIRST,
        expected: vec![first],
        nodes: vec![node(2, 1, 2).uuid],
        removal_of: None,
    };
    [
        MetadataCommand::SetNodeState { node: first, node_state: NodeState::Removing },
        MetadataCommand::PlaceGroup(placement),
        MetadataCommand::RemoveNode { node: first },
        MetadataCommand::SetRack { node: first, rack: Some(RackName::new("a").unwrap()) },
    ]
}

#[test]
fn nodes_are_drained_moved_and_removed_only_once_the_level_is_finalized() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, vec![node(1, 1, 1), node(2, 1, 2)]);
    let too_low = MetadataOutcome::LevelTooLow { needed: FeatureLevel::MEMBERSHIP };
    for command in life(node(1, 1, 1).uuid) {
        assert_eq!(state.admits(&command), Err(too_low));
        let mut expected = state.clone();
        assert_eq!(apply(&mut state, &command), too_low);
        expected.apply_blank(state.applied().unwrap());
        assert_eq!(state, expected);
    }
    register(&mut state, node(1, 1, 2));
    assert_eq!(finalize(&mut state, 2), finalized(2));
    for command in life(node(1, 1, 2).uuid) {
        assert_eq!(state.admits(&command), Ok(()));
    }
}

#[test]
fn a_node_is_found_by_kafka_clients_only_once_the_level_is_finalized() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, vec![node(1, 1, 2)]);
    let member = node(1, 1, 3);
    let address = NodeAddress::new("127.0.0.1:9092").unwrap();
    let node = member.uuid;
    let set = MetadataCommand::SetKafkaAddress { node, address: Some(address.clone()) };
    let too_low = MetadataOutcome::LevelTooLow { needed: FeatureLevel::KAFKA };
    assert_eq!(apply(&mut state, &set), too_low);
    register(&mut state, member.clone());
    assert_eq!(state.encode_snapshot()[0], 2, "the version that quipu 0.2 reads");
    finalize(&mut state, 3);
    assert_eq!(apply(&mut state, &set), MetadataOutcome::NodeUpdated);
    register(&mut state, member);
    assert_eq!(state.nodes()[&node].kafka_address, Some(address), "a start does not forget it");
    assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()), Ok(state));
}

#[test]
fn a_node_has_more_listeners_only_once_the_level_is_finalized() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, vec![node(1, 1, 4)]);
    let member = node(1, 1, 5);
    let address = NodeAddress::new("localhost:19400").unwrap();
    let node = member.uuid;
    let addresses = MoreAddresses { grpc: vec![address], kafka: Vec::new() };
    let set = MetadataCommand::SetMoreAddresses { node, addresses: addresses.clone() };
    assert_eq!(MetadataCommand::decode(set.encode()).as_ref(), Ok(&set));
    let too_low = MetadataOutcome::LevelTooLow { needed: FeatureLevel::LISTENERS };
    assert_eq!(apply(&mut state, &set), too_low);
    register(&mut state, member.clone());
    finalize(&mut state, 5);
    assert_eq!(apply(&mut state, &set), MetadataOutcome::NodeUpdated);
    register(&mut state, member);
    assert_eq!(state.nodes()[&node].more_addresses, addresses, "a start does not forget them");
    assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()), Ok(state));
}

#[test]
fn a_topic_indexes_its_keys_only_once_the_level_is_finalized_and_the_snapshot_has_it() {
    let create = |name: &str, settings: &[(&str, &str)]| {
        MetadataCommand::CreateTopic(CreateTopic {
            name: TopicName::new(name).unwrap(),
            id: TopicId(Uuid::from_u128(9)),
            partitions: 1,
            replication_factor: 1,
            config: TopicConfig::from_pairs(settings.iter().copied()).unwrap(),
            time: EntryTime(1),
        })
    };
    let keyed = create("keyed", &[("keys", "indexed")]);
    let changes = parse_changes([("keys", "none")]).unwrap();
    let name = TopicName::new("plain").unwrap();
    let alter = MetadataCommand::AlterTopic { name, changes };
    let mut state = MetadataState::default();
    bootstrap(&mut state, vec![node(1, 1, 1)]);
    let too_low = MetadataOutcome::LevelTooLow { needed: FeatureLevel::KEY_INDEX };
    assert_eq!(apply(&mut state, &create("plain", &[])), MetadataOutcome::TopicCreated);
    assert_eq!(apply(&mut state, &keyed), too_low);
    assert_eq!(state.admits(&alter), Err(too_low), "the first release can't read the setting");

    register(&mut state, node(1, 1, 2));
    finalize(&mut state, 2);
    assert_eq!(apply(&mut state, &keyed), MetadataOutcome::TopicCreated);
    assert_eq!(apply(&mut state, &alter), MetadataOutcome::SettingFixed);
    let again = MetadataState::decode_snapshot(state.encode_snapshot()).unwrap();
    let indexed = again.topics().values().map(|topic| topic.config.keys_indexed);
    assert_eq!(indexed.collect::<Vec<_>>(), [true, false]);
    assert_eq!(again, state);
}

#[test]
fn a_topic_remembers_its_cleanup_policy_only_once_the_level_is_finalized() {
    let name = TopicName::new("orders").unwrap();
    let changes = parse_changes([("cleanup.policy", "compact")]).unwrap();
    let alter = MetadataCommand::AlterTopic { name: name.clone(), changes };
    let mut state = MetadataState::default();
    bootstrap(&mut state, vec![node(1, 1, 2)]);
    assert_eq!(create(&mut state, 1, 1), MetadataOutcome::TopicCreated);
    let too_low = MetadataOutcome::LevelTooLow { needed: FeatureLevel::KAFKA };
    assert_eq!(apply(&mut state, &alter), too_low);
    register(&mut state, node(1, 1, 3));
    finalize(&mut state, 3);
    assert_eq!(apply(&mut state, &alter), MetadataOutcome::TopicAltered);
    let again = MetadataState::decode_snapshot(state.encode_snapshot()).unwrap();
    assert_eq!(again.topics()[&name].config.cleanup, CleanupPolicy::Compact);
    assert_eq!(again, state);
}

#[test]
fn a_snapshot_of_level_two_has_the_node_states_racks_and_removed_nodes() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, (1..=4).map(|number| node(number, 1, 2)).collect());
    let leaves = state.nodes().keys().copied().find(|node| {
        let replicas = &state.groups()[&GroupId::COORDINATOR_FIRST].replicas;
        replicas.iter().all(|replica| replica.node != *node)
    });
    let leaves = leaves.expect("one node has no coordinator");
    let mut others = state.nodes().keys().copied().filter(|node| *node != leaves);
    let [drained, racked, _] = std::array::from_fn(|_| others.next().unwrap());
    drop(others);
    for (command, outcome) in [
        (
            MetadataCommand::SetNodeState { node: drained, node_state: NodeState::Drained },
            MetadataOutcome::NodeStateSet,
        ),
        (
            MetadataCommand::SetRack { node: racked, rack: Some(RackName::new("a").unwrap()) },
            MetadataOutcome::NodeUpdated,
        ),
        (
            MetadataCommand::SetNodeState { node: leaves, node_state: NodeState::Removing },
            MetadataOutcome::NodeStateSet,
        ),
        (MetadataCommand::RemoveNode { node: leaves }, MetadataOutcome::NodeRemoved),
    ] {
        assert_eq!(apply(&mut state, &command), outcome);
        assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()), Ok(state.clone()));
    }
    let node_state = |node| state.nodes()[&node].node_state;
    assert_eq!([drained, leaves].map(node_state), [NodeState::Drained, NodeState::Removed]);
    assert_eq!(state.removed_nodes(), [leaves]);
}

/// The `number`th topic of this name, of one partition.
fn create(state: &mut MetadataState, number: u128, replication_factor: u32) -> MetadataOutcome {
    let create = CreateTopic {
        name: TopicName::new("orders").unwrap(),
        id: TopicId(Uuid::from_u128(number)),
        partitions: 1,
        replication_factor,
        config: TopicConfig::default(),
        time: EntryTime::from_ms(1),
    };
    apply(state, &MetadataCommand::CreateTopic(create))
}

fn delete(state: &mut MetadataState, number: u128) -> GroupId {
    let name = TopicName::new("orders").unwrap();
    let group = state.partition_group(&name, 0).unwrap();
    let delete = MetadataCommand::DeleteTopic { name, id: TopicId(Uuid::from_u128(number)) };
    assert_eq!(apply(state, &delete), MetadataOutcome::TopicDeleted);
    group
}

/// Confirms that one of the group's retiring replicas was deleted.
fn drop_one(state: &mut MetadataState, group: GroupId) {
    let gone: Vec<ReplicaId> = vec![state.groups()[&group].retiring[0].id];
    apply(state, &MetadataCommand::ReplicasSettled { group, gone });
}

#[test]
fn a_deleted_topics_name_is_free_when_its_replicas_left_are_no_majority() {
    for (replicas, needed) in [(1, 1), (3, 2), (5, 3)] {
        let mut state = MetadataState::default();
        bootstrap(&mut state, (1..=5).map(|number| node(number, 1, 2)).collect());
        create(&mut state, 1, replicas);
        let group = delete(&mut state, 1);
        for _ in 0..needed {
            assert!(state.groups()[&group].may_commit());
            // A metadata replica that started from a snapshot agrees.
            let mut other = MetadataState::decode_snapshot(state.encode_snapshot()).unwrap();
            assert_eq!(other, state);
            assert_eq!(create(&mut other, 2, replicas), MetadataOutcome::TopicNotGone);
            drop_one(&mut state, group);
        }
        assert!(state.groups().get(&group).is_none_or(|group| !group.may_commit()));
        assert_eq!(create(&mut state, 2, replicas), MetadataOutcome::TopicCreated);
    }
}

#[test]
fn a_topic_that_was_given_more_replicas_is_gone_when_its_founders_would_be_no_majority() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, (1..=3).map(|number| node(number, 1, 2)).collect());
    create(&mut state, 1, 1);
    let group = state.partition_group(&TopicName::new("orders").unwrap(), 0).unwrap();
    let first = state.groups()[&group].replicas[0].node;
    let others = state.nodes().keys().copied().filter(|node| *node != first);
    let nodes = std::iter::once(first).chain(others).collect();
    let placement = PlaceGroup { group, expected: vec![first], nodes, removal_of: None };
    let placed = apply(&mut state, &MetadataCommand::PlaceGroup(placement));
    assert_eq!(placed, MetadataOutcome::Placed);
    delete(&mut state, 1);
    // The two added replicas may never have joined the Raft group.
    for _ in 0..3 {
        assert!(state.groups()[&group].may_commit());
        drop_one(&mut state, group);
    }
    assert!(!state.groups().contains_key(&group));
}

#[test]
fn below_the_level_a_deleted_topics_name_is_free_at_once() {
    let mut state = MetadataState::default();
    bootstrap(&mut state, (1..=3).map(|number| node(number, 1, 1)).collect());
    create(&mut state, 1, 3);
    let group = delete(&mut state, 1);
    assert!(state.groups()[&group].may_commit());
    assert_eq!(create(&mut state, 2, 3), MetadataOutcome::TopicCreated);
    assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()), Ok(state));
}
