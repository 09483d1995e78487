//! Adding partitions to topics: when it is allowed, where they are placed, and that they match
//! those of a new topic. A model that only counts partitions predicts each outcome.

use std::collections::{BTreeMap, BTreeSet};

use node_core::features::{FeatureLevel, FeatureRange};
use node_core::ids::{
    ClusterId, GroupId, NodeAddress, NodeLabel, NodeUuid, NodeVersion, TopicId, TopicName,
};
use node_core::limits::TOPIC_PARTITIONS_MAX;
use node_core::metadata::{
    AddPartitions, Bootstrap, CreateTopic, GroupKind, MetadataCommand, MetadataOutcome,
    MetadataState, NodeSpec, NodeState, RegisterNode, rebalance,
};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use node_core::topic_config::TopicConfig;
use proptest::prelude::*;
use uuid::Uuid;

fn apply(state: &mut MetadataState, command: &MetadataCommand) -> MetadataOutcome {
    let index = state.applied().map_or(0, |applied| applied.index + 1);
    state.apply(RaftPosition { term: 1, index }, command)
}

fn cluster_of(nodes: u64, level: u16) -> MetadataState {
    let levels = FeatureRange { min: FeatureLevel(1), max: FeatureLevel(level) };
    let node = |number| NodeSpec {
        uuid: NodeUuid(Uuid::from_u64_pair(0xaaaa, number)),
        label: NodeLabel(number),
        address: NodeAddress::new(format!("127.0.0.1:{}", 9_000 + number)).unwrap(),
        version: NodeVersion::announced("0.9.0", levels).unwrap(),
    };
    let cluster_id = ClusterId(Uuid::from_u128(7));
    let members = (1..=nodes).map(node).collect();
    let bootstrap = Bootstrap { cluster_id, members, coordinators: 1 };
    let mut state = MetadataState::default();
    let made = apply(&mut state, &MetadataCommand::Bootstrap(bootstrap));
    assert_eq!(made, MetadataOutcome::Bootstrapped);
    state
}

fn name(name: &str) -> TopicName {
    TopicName::new(name).unwrap()
}

fn create(topic: &str, id: u128, partitions: u32, settings: &[(&str, &str)]) -> MetadataCommand {
    MetadataCommand::CreateTopic(CreateTopic {
        name: name(topic),
        id: TopicId(Uuid::from_u128(id)),
        partitions,
        replication_factor: 0,
        config: TopicConfig::from_pairs(settings.iter().copied()).unwrap(),
        time: EntryTime::from_ms(1),
    })
}

fn add(topic: &str, id: u128, partitions: u32) -> MetadataCommand {
    let id = TopicId(Uuid::from_u128(id));
    MetadataCommand::AddPartitions(AddPartitions { name: name(topic), id, partitions })
}

#[test]
fn new_partitions_follow_the_others_and_are_placed_like_those_of_a_new_topic() {
    let mut state = cluster_of(3, 3);
    apply(&mut state, &create("orders", 1, 3, &[]));
    apply(&mut state, &create("payments", 2, 1, &[]));
    let before = state.topics()["orders"].partitions.clone();
    assert_eq!(apply(&mut state, &add("orders", 1, 9)), MetadataOutcome::PartitionsAdded);
    let topic = state.topics()["orders"].clone();
    assert_eq!((topic.partitions.len(), &topic.partitions[..3]), (9, &before[..]));
    let mut leaders = BTreeMap::new();
    for (index, group) in (0..).zip(&topic.partitions) {
        let group = &state.groups()[group];
        assert_eq!(group.kind, GroupKind::Partition { topic: topic.id, index });
        assert_eq!((group.replicas.len(), group.founders.len()), (3, 3));
        *leaders.entry(group.replicas[0].node).or_insert(0) += 1;
    }
    assert_eq!(leaders.into_values().collect::<Vec<_>>(), [3, 3, 3]);
    assert_eq!(rebalance(&state, 0, |_| true, |_| 0), [], "nothing is left to be evened out");
    assert_eq!(MetadataState::decode_snapshot(state.encode_snapshot()), Ok(state));
}

#[test]
fn a_retry_changes_nothing_and_fewer_or_too_many_partitions_are_rejected() {
    let mut state = cluster_of(3, 3);
    apply(&mut state, &create("orders", 1, 3, &[]));
    apply(&mut state, &add("orders", 1, 5));
    let groups = state.groups().clone();
    assert_eq!(apply(&mut state, &add("orders", 1, 5)), MetadataOutcome::PartitionsAdded);
    let fewer = MetadataOutcome::FewerPartitions { has: 5 };
    assert_eq!(apply(&mut state, &add("orders", 1, 4)), fewer);
    let wanted = TOPIC_PARTITIONS_MAX + 1;
    let limit = TOPIC_PARTITIONS_MAX;
    let many = MetadataOutcome::InvalidPartitions { wanted, limit };
    assert_eq!(apply(&mut state, &add("orders", 1, wanted)), many);
    let other = apply(&mut state, &add("orders", 2, 9));
    assert_eq!(other, MetadataOutcome::UnknownTopic, "a later topic of the name is another");
    assert_eq!(state.groups(), &groups);
}

#[test]
fn a_topic_of_two_replicas_grows_also_when_a_third_node_is_there() {
    let mut state = cluster_of(2, 3);
    let MetadataCommand::CreateTopic(two) = create("orders", 1, 1, &[]) else { panic!("it is") };
    let two = MetadataCommand::CreateTopic(CreateTopic { replication_factor: 2, ..two });
    assert_eq!(apply(&mut state, &two), MetadataOutcome::TopicCreated);
    let third = cluster_of(3, 3).nodes().iter().find_map(|(uuid, node)| {
        let spec = NodeSpec {
            uuid: *uuid,
            label: node.label,
            address: node.address.clone(),
            version: node.version.clone(),
        };
        (node.label == NodeLabel(3)).then_some(spec)
    });
    let register = RegisterNode { node: third.unwrap(), replaces_dead: false };
    let added = apply(&mut state, &MetadataCommand::RegisterNode(register));
    assert_eq!(added, MetadataOutcome::NodeAdded);
    assert_eq!(apply(&mut state, &add("orders", 1, 2)), MetadataOutcome::PartitionsAdded);
    let replicas = state.topics()["orders"]
        .partitions
        .iter()
        .map(|group| state.groups()[group].replicas.len());
    assert_eq!(replicas.collect::<Vec<_>>(), [2, 2]);
}

#[test]
fn a_topic_that_indexes_its_keys_keeps_its_partitions() {
    let mut state = cluster_of(1, 3);
    apply(&mut state, &create("orders", 1, 3, &[("keys", "indexed")]));
    assert_eq!(apply(&mut state, &add("orders", 1, 4)), MetadataOutcome::KeysStay);
    assert_eq!(apply(&mut state, &add("orders", 1, 3)), MetadataOutcome::PartitionsAdded);
    assert_eq!(state.topics()["orders"].partitions.len(), 3);
}

#[test]
fn below_the_level_no_topic_grows() {
    let mut state = cluster_of(1, 2);
    apply(&mut state, &create("orders", 1, 1, &[]));
    let too_low = MetadataOutcome::LevelTooLow { needed: FeatureLevel(3) };
    assert_eq!(state.admits(&add("orders", 1, 2)), Err(too_low));
    assert_eq!(apply(&mut state, &add("orders", 1, 2)), too_low);
}

#[test]
fn a_node_that_leaves_gets_none_and_one_that_is_drained_leads_none() {
    let mut state = cluster_of(5, 3);
    apply(&mut state, &create("orders", 1, 1, &[]));
    let nodes: Vec<NodeUuid> = state.nodes().keys().copied().collect();
    for (node, node_state) in [(nodes[0], NodeState::Removing), (nodes[1], NodeState::Drained)] {
        apply(&mut state, &MetadataCommand::SetNodeState { node, node_state });
    }
    assert_eq!(apply(&mut state, &add("orders", 1, 21)), MetadataOutcome::PartitionsAdded);
    for group in &state.topics()["orders"].partitions[1..] {
        let replicas = &state.groups()[group].replicas;
        assert!(replicas.iter().all(|replica| replica.node != nodes[0]), "{replicas:?}");
        assert_ne!(replicas[0].node, nodes[1]);
    }
}

#[derive(Debug, Clone)]
enum Step {
    Create(u32),
    Add(u32),
    Delete,
}

fn step() -> impl Strategy<Value = (usize, Step)> {
    let step = prop_oneof![
        2 => (0_u32..9).prop_map(Step::Create),
        6 => (0_u32..30).prop_map(Step::Add),
        1 => Just(Step::Delete),
    ];
    (0_usize..3, step)
}

proptest! {
    #[test]
    fn topics_have_as_many_partitions_as_a_model_that_counts(
        steps in proptest::collection::vec(step(), 1..60),
    ) {
        let mut state = cluster_of(3, 3);
        let mut counts: BTreeMap<String, (u128, u32)> = BTreeMap::new();
        let mut used: BTreeSet<GroupId> = BTreeSet::new();
        for (id, (topic, step)) in (1_u128..).zip(steps) {
            // A name can't be reused while the deleted topic still has replicas.
            let topic = match step {
                Step::Create(_) => format!("t{topic}-{id}"),
                _ => counts.keys().nth(topic).cloned().unwrap_or_else(|| "none".to_owned()),
            };
            let known = counts.get(&topic).copied();
            let (command, expected) = match step {
                Step::Create(count) => {
                    let is_valid = count > 0;
                    if is_valid {
                        counts.insert(topic.clone(), (id, count));
                    }
                    let limit = TOPIC_PARTITIONS_MAX;
                    let refused = MetadataOutcome::InvalidPartitions { wanted: count, limit };
                    let created = MetadataOutcome::TopicCreated;
                    (create(&topic, id, count, &[]), if is_valid { created } else { refused })
                }
                Step::Add(count) => {
                    let expected = match known {
                        None => MetadataOutcome::UnknownTopic,
                        Some((_, has)) if has > count => MetadataOutcome::FewerPartitions { has },
                        Some((id, _)) => {
                            counts.insert(topic.clone(), (id, count));
                            MetadataOutcome::PartitionsAdded
                        }
                    };
                    (add(&topic, known.map_or(0, |(id, _)| id), count), expected)
                }
                Step::Delete => {
                    counts.remove(&topic);
                    let id = TopicId(Uuid::from_u128(known.map_or(0, |(id, _)| id)));
                    let deleted = MetadataOutcome::TopicDeleted;
                    let expected = known.map_or(MetadataOutcome::UnknownTopic, |_| deleted);
                    (MetadataCommand::DeleteTopic { name: name(&topic), id }, expected)
                }
            };
            let decoded = MetadataCommand::decode(command.encode());
            prop_assert_eq!(decoded.as_ref(), Ok(&command));
            prop_assert_eq!(apply(&mut state, &command), expected);
            let has = state.topics().iter();
            let has: BTreeMap<String, usize> =
                has.map(|(name, topic)| (name.to_string(), topic.partitions.len())).collect();
            let counted = counts.iter().map(|(name, (_, count))| (name.clone(), *count as usize));
            prop_assert_eq!(has, counted.collect());
            let groups = state.topics().values().flat_map(|topic| &topic.partitions);
            let groups: Vec<GroupId> = groups.copied().collect();
            let distinct: BTreeSet<GroupId> = groups.iter().copied().collect();
            prop_assert_eq!(distinct.len(), groups.len(), "no two partitions share a group");
            used.extend(distinct);
            let again = MetadataState::decode_snapshot(state.encode_snapshot());
            prop_assert_eq!(again.as_ref(), Ok(&state));
        }
        prop_assert!(used.iter().all(|group| state.groups().contains_key(group)), "none is lost");
    }
}
