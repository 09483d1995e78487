//! A node's lifecycle in the metadata: draining, removal and cancellation, and their invariants.

use std::collections::BTreeSet;

use node_core::features::FeatureLevel;
use node_core::ids::{
    ClusterId, GroupId, NodeAddress, NodeLabel, NodeUuid, NodeVersion, RackName, ReplicaId,
    TopicId, TopicName,
};
use node_core::limits::{GROUPS_MAX, TOPIC_PARTITIONS_MAX};
use node_core::metadata::{
    Assignment, Bootstrap, CreateTopic, MetadataCommand, MetadataOutcome, MetadataState, NodeSpec,
    NodeState, PlaceGroup, PlacementError, RegisterNode,
};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use node_core::topic_config::TopicConfig;
use proptest::prelude::*;
use uuid::Uuid;

fn uuid(number: u64) -> NodeUuid {
    NodeUuid(Uuid::from_u64_pair(0xaaaa, number))
}

fn node(number: u64) -> NodeSpec {
    NodeSpec {
        uuid: uuid(number),
        label: NodeLabel(number),
        address: NodeAddress::new(format!("127.0.0.1:{}", 9_000 + number)).unwrap(),
        version: NodeVersion::new("0.2.0+levels.1-2").unwrap(),
    }
}

fn apply(state: &mut MetadataState, command: &MetadataCommand) -> MetadataOutcome {
    let index = state.applied().map_or(0, |applied| applied.index + 1);
    let command = MetadataCommand::decode(command.encode()).unwrap();
    let outcome = state.apply(RaftPosition { term: 1, index }, &command);
    assert_eq!(MetadataOutcome::decode(outcome.encode()), Ok(outcome));
    let snapshot = state.encode_snapshot();
    assert_eq!(MetadataState::decode_snapshot(snapshot).as_ref(), Ok(&*state));
    outcome
}

/// A cluster with a topic of `partitions` partitions and `factor` replicas each.
fn cluster(nodes: u64, partitions: u32, factor: u32) -> MetadataState {
    let mut state = MetadataState::default();
    let bootstrap = Bootstrap {
        cluster_id: ClusterId(Uuid::from_u128(7)),
        members: (1..=nodes.min(5)).map(node).collect(),
        coordinators: 4,
    };
    apply(&mut state, &MetadataCommand::Bootstrap(bootstrap));
    for number in 6..=nodes {
        let register = RegisterNode { node: node(number), replaces_dead: false };
        apply(&mut state, &MetadataCommand::RegisterNode(register));
    }
    if partitions > 0 {
        assert_eq!(create(&mut state, "t", partitions, factor), MetadataOutcome::TopicCreated);
    }
    state
}

fn topic(name: &str, partitions: u32, factor: u32) -> CreateTopic {
    CreateTopic {
        name: TopicName::new(name).unwrap(),
        id: TopicId(Uuid::from_u128(u128::from(partitions) + 1)),
        partitions,
        replication_factor: factor,
        config: TopicConfig::default(),
        time: EntryTime::from_ms(1),
    }
}

fn create(state: &mut MetadataState, name: &str, partitions: u32, factor: u32) -> MetadataOutcome {
    apply(state, &MetadataCommand::CreateTopic(topic(name, partitions, factor)))
}

fn set_state(state: &mut MetadataState, number: u64, node_state: NodeState) -> MetadataOutcome {
    apply(state, &MetadataCommand::SetNodeState { node: uuid(number), node_state })
}

fn place(state: &mut MetadataState, group: GroupId, nodes: &[u64]) -> MetadataOutcome {
    let expected = nodes_of(state, group);
    let nodes = nodes.iter().copied().map(uuid).collect();
    apply(
        state,
        &MetadataCommand::PlaceGroup(PlaceGroup { group, expected, nodes, removal_of: None }),
    )
}

fn nodes_of(state: &MetadataState, group: GroupId) -> Vec<NodeUuid> {
    state.groups()[&group].replicas.iter().map(|replica| replica.node).collect()
}

/// Confirms that the group's retiring replicas have left.
fn settle(state: &mut MetadataState, group: GroupId) {
    let gone: Vec<ReplicaId> =
        state.groups()[&group].retiring.iter().map(|replica| replica.id).collect();
    if !gone.is_empty() {
        apply(state, &MetadataCommand::ReplicasSettled { group, gone });
    }
}

/// Acts as the metadata leader and the group leaders until a removal is complete.
fn remove_to_the_end(state: &mut MetadataState, number: u64) {
    for _ in 0..1_000 {
        for next in state.next_moves(3, |_| true) {
            assert_eq!(
                apply(state, &MetadataCommand::PlaceGroup(next.placement.clone())),
                MetadataOutcome::Placed
            );
            settle(state, next.placement.group);
        }
        let left = apply(state, &MetadataCommand::RemoveNode { node: uuid(number) });
        if left == MetadataOutcome::NodeRemoved {
            settle(state, GroupId::METADATA);
            return;
        }
    }
    panic!("the removal does not end");
}

const GROUP: GroupId = GroupId(1_000);

#[test]
fn a_drained_node_keeps_its_replicas_and_leads_no_new_topic() {
    let mut state = cluster(3, 0, 0);
    assert_eq!(set_state(&mut state, 2, NodeState::Drained), MetadataOutcome::NodeStateSet);
    create(&mut state, "t", 6, 3);
    let groups = state.groups();
    for number in 0..6 {
        let group = &groups[&GroupId(1_000 + number)];
        assert_ne!(group.preferred_leader().unwrap().node, uuid(2));
        assert_eq!(group.replicas.len(), 3);
    }
    let address = NodeAddress::new("127.0.0.1:7").unwrap();
    let register = RegisterNode { node: NodeSpec { address, ..node(2) }, replaces_dead: false };
    apply(&mut state, &MetadataCommand::RegisterNode(register));
    assert_eq!(state.nodes()[&uuid(2)].node_state, NodeState::Drained, "also after a restart");
    assert_eq!(set_state(&mut state, 2, NodeState::Active), MetadataOutcome::NodeStateSet);
    assert_eq!(state.nodes()[&uuid(2)].node_state, NodeState::Active);
    assert_eq!(set_state(&mut state, 9, NodeState::Drained), MetadataOutcome::UnknownNode);
}

#[test]
fn a_removal_that_would_cost_replicas_is_refused_and_names_a_group() {
    let mut state = cluster(3, 1, 3);
    let refused = set_state(&mut state, 3, NodeState::Removing);
    assert!(matches!(refused, MetadataOutcome::ReplicationNotKept { .. }), "{refused:?}");
    assert_eq!(state.nodes()[&uuid(3)].node_state, NodeState::Active);
    let mut one = cluster(1, 0, 0);
    let refused = set_state(&mut one, 1, NodeState::Removing);
    assert_eq!(refused, MetadataOutcome::ReplicationNotKept { group: GroupId::METADATA });

    // A second removal counts the first one's node as gone.
    let mut state = cluster(4, 3, 3);
    assert_eq!(set_state(&mut state, 4, NodeState::Removing), MetadataOutcome::NodeStateSet);
    let refused = set_state(&mut state, 3, NodeState::Removing);
    assert!(matches!(refused, MetadataOutcome::ReplicationNotKept { .. }), "{refused:?}");
}

#[test]
fn the_only_destination_of_another_removal_is_not_removed() {
    let mut state = cluster(6, 1, 5);
    place(&mut state, GROUP, &[1, 2, 3, 4, 5]);
    set_state(&mut state, 1, NodeState::Removing);
    assert_eq!(state.would_lack_a_node(uuid(6)), Some(GROUP));
    let as_released = set_state(&mut state.clone(), 6, NodeState::Removing);
    assert_eq!(as_released, MetadataOutcome::NodeStateSet);
    for number in 1..=6 {
        let node = NodeSpec { version: NodeVersion::new("0+levels.1-6").unwrap(), ..node(number) };
        let register = RegisterNode { node, replaces_dead: false };
        apply(&mut state, &MetadataCommand::RegisterNode(register));
    }
    apply(&mut state, &MetadataCommand::FinalizeLevel { level: FeatureLevel(6) });
    let refused = set_state(&mut state, 6, NodeState::Removing);
    assert_eq!(refused, MetadataOutcome::ReplicationNotKept { group: GROUP });
}

#[test]
fn a_removed_node_has_nothing_left_and_never_comes_back() {
    let mut state = cluster(4, 5, 3);
    assert_eq!(
        apply(&mut state, &MetadataCommand::RemoveNode { node: uuid(2) }),
        MetadataOutcome::NodeHoldsReplicas { groups: 0 },
        "nobody asked for it"
    );
    set_state(&mut state, 2, NodeState::Removing);
    let early = apply(&mut state, &MetadataCommand::RemoveNode { node: uuid(2) });
    assert!(matches!(early, MetadataOutcome::NodeHoldsReplicas { groups: 1.. }), "{early:?}");
    remove_to_the_end(&mut state, 2);

    assert!(!state.nodes().contains_key(&uuid(2)));
    assert_eq!(state.removed_nodes(), [uuid(2)]);
    for (id, group) in state.groups() {
        let count = if *id == GroupId::METADATA { 3 } else { 3.min(group.replicas.len()) };
        assert_eq!(group.replicas.len(), count, "{id}");
        assert!(group.replicas.iter().all(|replica| replica.node != uuid(2)));
    }
    let register = RegisterNode { node: node(2), replaces_dead: true };
    let back = apply(&mut state, &MetadataCommand::RegisterNode(register));
    assert_eq!(back, MetadataOutcome::NodeWasRemoved);
    let again = apply(&mut state, &MetadataCommand::RemoveNode { node: uuid(2) });
    assert_eq!(again, MetadataOutcome::NodeRemoved, "asked again");
    // The label is free for a fresh disk.
    let fresh = RegisterNode { node: NodeSpec { uuid: uuid(20), ..node(2) }, replaces_dead: false };
    let joined = apply(&mut state, &MetadataCommand::RegisterNode(fresh));
    assert_eq!(joined, MetadataOutcome::NodeAdded);
}

#[test]
fn a_learner_of_the_metadata_votes_in_the_place_of_a_removed_voter() {
    let mut state = cluster(7, 0, 0);
    set_state(&mut state, 1, NodeState::Removing);
    set_state(&mut state, 6, NodeState::Removing);
    remove_to_the_end(&mut state, 1);
    let metadata = &state.groups()[&GroupId::METADATA];
    let voters: Vec<NodeUuid> = metadata
        .replicas
        .iter()
        .filter(|replica| replica.voter)
        .map(|replica| replica.node)
        .collect();
    assert_eq!(voters, [2, 3, 4, 5, 7].map(uuid), "6 is on its way out");
}

#[test]
fn a_cancelled_removal_undoes_the_moves_in_progress() {
    let mut state = cluster(4, 8, 3);
    let before = state.groups().clone();
    set_state(&mut state, 1, NodeState::Removing);
    let moves = state.next_moves(5, |_| true);
    assert_eq!(moves.len(), 5);
    for next in &moves {
        apply(&mut state, &MetadataCommand::PlaceGroup(next.placement.clone()));
    }
    assert_eq!(state.moves_under_way(), 5);
    let settled = moves[0].placement.group;
    settle(&mut state, settled);
    assert_eq!(set_state(&mut state, 1, NodeState::Active), MetadataOutcome::NodeStateSet);
    for next in &moves[1..] {
        let group = &state.groups()[&next.placement.group];
        let ids = |replicas: &[node_core::metadata::Replica]| {
            replicas.iter().map(|replica| replica.id).collect::<BTreeSet<_>>()
        };
        assert_eq!(ids(&group.replicas), ids(&before[&next.placement.group].replicas));
        assert_eq!(group.retiring.len(), 1);
        assert_eq!(group.retiring[0].node, next.to);
    }
    assert!(!nodes_of(&state, settled).contains(&uuid(1)), "what is over stays");
    assert!(state.next_moves(99, |_| true).is_empty());
}

#[test]
fn a_move_goes_by_the_newest_placement_and_keeps_the_number_of_replicas() {
    let mut state = cluster(5, 1, 3);
    let now: Vec<u64> =
        (1..=5).filter(|number| nodes_of(&state, GROUP).contains(&uuid(*number))).collect();
    let free: Vec<u64> = (1..=5).filter(|number| !now.contains(number)).collect();
    let refused = |fault| MetadataOutcome::NotPlaced { fault };
    let stale = PlaceGroup {
        group: GROUP,
        expected: vec![uuid(9)],
        nodes: vec![uuid(1)],
        removal_of: None,
    };
    let outcome = apply(&mut state, &MetadataCommand::PlaceGroup(stale));
    assert_eq!(outcome, refused(PlacementError::Changed));
    assert_eq!(place(&mut state, GROUP, &now[..1]), refused(PlacementError::Count));
    let four = [&now[..], &free[..1]].concat();
    assert_eq!(place(&mut state, GROUP, &four), refused(PlacementError::Count));
    assert_eq!(place(&mut state, GROUP, &[now[0], now[0], now[1]]), refused(PlacementError::Node));
    assert_eq!(place(&mut state, GROUP, &[now[0], now[1], 77]), refused(PlacementError::Node));
    assert_eq!(place(&mut state, GroupId::METADATA, &now), refused(PlacementError::Metadata));

    let to = [now[0], free[0], now[2]];
    assert_eq!(place(&mut state, GROUP, &to), MetadataOutcome::Placed);
    assert_eq!(nodes_of(&state, GROUP), to.map(uuid));
    assert_eq!(state.groups()[&GROUP].retiring[0].node, uuid(now[1]));
    let next = [now[0], free[1], now[2]];
    assert_eq!(place(&mut state, GROUP, &next), refused(PlacementError::Busy));
    settle(&mut state, GROUP);
    let all = [now[0], now[1], now[2], free[0], free[1]];
    assert_eq!(place(&mut state, GROUP, &all), MetadataOutcome::Placed, "more replicas");
    assert_eq!(place(&mut state, GROUP, &all), MetadataOutcome::Placed, "asked again");
    assert_eq!(state.topics()[&TopicName::new("t").unwrap()].replication_factor, 5);
}

#[test]
fn a_move_that_arrives_after_its_removal_was_cancelled_is_refused() {
    let mut state = cluster(5, 1, 3);
    let leaves = state.groups()[&GROUP].replicas[0].node;
    let node_state = |node, node_state| MetadataCommand::SetNodeState { node, node_state };
    apply(&mut state, &node_state(leaves, NodeState::Removing));
    let moves = state.next_moves(99, |_| true);
    let late = moves
        .iter()
        .find(|planned| planned.placement.group == GROUP)
        .expect("it has a replica there");
    let before = nodes_of(&state, GROUP);
    apply(&mut state, &node_state(leaves, NodeState::Active));
    let outcome = apply(&mut state, &MetadataCommand::PlaceGroup(late.placement.clone()));
    assert_eq!(outcome, MetadataOutcome::NotPlaced { fault: PlacementError::Changed });
    assert_eq!(nodes_of(&state, GROUP), before);
}

#[test]
fn a_replica_goes_to_a_rack_that_its_group_is_not_in() {
    let mut state = cluster(5, 0, 0);
    for (number, rack) in [(1, "a"), (2, "b"), (3, "c"), (4, "a"), (5, "c")] {
        let rack = Some(RackName::new(rack).unwrap());
        let set = apply(&mut state, &MetadataCommand::SetRack { node: uuid(number), rack });
        assert_eq!(set, MetadataOutcome::NodeUpdated);
    }
    let restart = RegisterNode { node: node(4), replaces_dead: false };
    apply(&mut state, &MetadataCommand::RegisterNode(restart));
    assert_eq!(state.nodes()[&uuid(4)].rack, RackName::new("a").ok());
    create(&mut state, "t", 1, 3);
    place(&mut state, GROUP, &[1, 2, 3]);
    settle(&mut state, GROUP);
    set_state(&mut state, 3, NodeState::Removing);
    let moves = state.next_moves(99, |_| true);
    let next = moves.iter().find(|next| next.placement.group == GROUP).unwrap();
    assert_eq!((next.from, next.to), (uuid(3), uuid(5)), "racks a and b are taken");
    let moves = state.next_moves(99, |node| node != uuid(5));
    let next = moves.iter().find(|next| next.placement.group == GROUP).unwrap();
    assert_eq!(next.to, uuid(4), "better in a taken rack than nowhere");
}

#[test]
fn a_removed_learner_of_the_metadata_makes_no_sixth_voter() {
    let mut state = cluster(7, 7, 1);
    set_state(&mut state, 6, NodeState::Removing);
    remove_to_the_end(&mut state, 6);
    let replicas = &state.groups()[&GroupId::METADATA].replicas;
    assert_eq!(replicas.iter().filter(|replica| replica.voter).count(), 5);
}

#[test]
fn a_node_that_is_being_removed_takes_no_replicas_and_no_other_state() {
    let mut state = cluster(4, 1, 3);
    place(&mut state, GROUP, &[1, 2, 3]);
    settle(&mut state, GROUP);
    set_state(&mut state, 4, NodeState::Removing);
    assert_eq!(set_state(&mut state, 4, NodeState::Drained), MetadataOutcome::NodeIsRemoving);
    assert_eq!(set_state(&mut state, 4, NodeState::Removed), MetadataOutcome::UnknownNode);
    let fault = PlacementError::Node;
    assert_eq!(place(&mut state, GROUP, &[1, 2, 4]), MetadataOutcome::NotPlaced { fault });
}

#[test]
fn a_clients_assignment_names_distinct_usable_nodes_for_each_partition() {
    let mut state = cluster(5, 0, 0);
    set_state(&mut state, 5, NodeState::Removing);
    let check = |lists: &[&[u64]]| {
        let lists = lists.iter().map(|nodes| nodes.iter().copied().map(uuid).collect());
        state.may_create_topic(&topic("t", 2, 3), Some(&Assignment(lists.collect())))
    };
    let refused = |fault| Err(MetadataOutcome::NotPlaced { fault });
    assert_eq!(check(&[&[1], &[2, 3, 4]]), Ok(3));
    assert_eq!(check(&[&[1]]), refused(PlacementError::Count));
    assert_eq!(check(&[&[1], &[]]), refused(PlacementError::Count));
    assert_eq!(check(&[&[1], &[1, 2, 3, 4]]), refused(PlacementError::Count));
    for node in [2, 5, 9] {
        assert_eq!(check(&[&[1], &[2, node]]), refused(PlacementError::Node), "{node}");
    }
}

#[test]
fn moves_spread_over_nodes_that_are_not_drained_and_no_new_replica_is_preferred_leader() {
    let mut state = cluster(6, 12, 3);
    for group in state.topics()[&TopicName::new("t").unwrap()].partitions.clone() {
        place(&mut state, group, &[1, 2, 3]);
        settle(&mut state, group);
    }
    set_state(&mut state, 4, NodeState::Drained);
    for (leaves, leads) in [(1, 2), (3, 1)] {
        let mut moves = state.moves_of_removal(uuid(leaves), |_| true);
        moves.retain(|planned| planned.placement.group >= GROUP);
        assert!(moves.iter().all(|planned| planned.placement.nodes[0] == uuid(leads)));
        let count = |node| moves.iter().filter(|planned| planned.to == uuid(node)).count();
        assert!(matches!([4, 5, 6].map(count), [0, 4..=8, 4..=8]), "{moves:?}");
    }
}

#[test]
fn a_replaced_node_is_told_from_a_removed_or_new_one_after_its_record_is_gone() {
    let mut state = cluster(4, 0, 0);
    set_state(&mut state, 3, NodeState::Removing);
    remove_to_the_end(&mut state, 3);
    let fresh = RegisterNode { node: NodeSpec { uuid: uuid(20), ..node(2) }, replaces_dead: true };
    apply(&mut state, &MetadataCommand::RegisterNode(fresh));
    let replaced = |state: &MetadataState| {
        [1, 2, 3].map(|number| state.was_replaced(uuid(number), Some(ReplicaId(number))))
    };
    assert_eq!(replaced(&state), [false, true, false]);
    let old = state.groups()[&GroupId::METADATA].replica(ReplicaId(2));
    assert_eq!(old.unwrap().node, uuid(2));
    for group in Vec::from_iter(state.groups().keys().copied()) {
        settle(&mut state, group);
    }
    assert!(!state.nodes().contains_key(&uuid(2)));
    assert_eq!(replaced(&state), [false, true, false]);

    let stale = state.clone();
    let register = RegisterNode { node: node(9), replaces_dead: false };
    apply(&mut state, &MetadataCommand::RegisterNode(register));
    let (_, _, replica) = state.replicas_on(uuid(9)).next().unwrap();
    assert!(!stale.was_replaced(uuid(9), Some(replica.id)));
}

#[test]
fn the_raft_membership_and_the_cluster_id_are_part_of_the_snapshot() {
    let mut state = cluster(1, 0, 0);
    state.apply_membership(RaftPosition { term: 1, index: 1 }, "voters".into());
    let restored = MetadataState::decode_snapshot(state.encode_snapshot()).unwrap();
    assert_eq!(restored.membership().unwrap().bytes, "voters");
    assert_eq!(restored.cluster_id(), Some(ClusterId(Uuid::from_u128(7))));
}

#[test]
fn a_new_topic_goes_to_the_nodes_with_the_fewest_replicas() {
    let mut state = cluster(8, 0, 0);
    create(&mut state, "t", 1, 3);
    assert_eq!(BTreeSet::from_iter(nodes_of(&state, GROUP)), [6, 7, 8].map(uuid).into());
}

#[test]
fn topics_may_reach_the_limit_of_groups_but_not_exceed_it() {
    let mut state = cluster(1, 0, 0);
    let limit = u32::try_from(GROUPS_MAX).unwrap();
    let mut left = limit - u32::try_from(state.groups().len()).unwrap();
    while left > 0 {
        let partitions = left.min(TOPIC_PARTITIONS_MAX);
        let create = MetadataCommand::CreateTopic(topic(&format!("t{left}"), partitions, 1));
        let at = RaftPosition { term: 1, index: state.applied().unwrap().index + 1 };
        assert_eq!(state.apply(at, &create), MetadataOutcome::TopicCreated);
        left -= partitions;
    }
    let refused = state.may_create_topic(&topic("more", 1, 1), None);
    assert_eq!(refused, Err(MetadataOutcome::TooManyGroups { limit }));
}

#[test]
fn a_cluster_without_any_of_this_is_stored_as_before() {
    let mut state = cluster(3, 1, 3);
    let first = state.encode_snapshot()[0];
    set_state(&mut state, 1, NodeState::Drained);
    set_state(&mut state, 1, NodeState::Active);
    assert_eq!(state.encode_snapshot()[0], first);
}

proptest! {
    #[test]
    fn removals_and_cancels_never_cost_a_replica(
        nodes in 4_u64..8,
        partitions in 1_u32..6,
        steps in proptest::collection::vec((0_u8..6, 1_u64..8, 0_usize..8), 1..40),
    ) {
        let mut state = cluster(nodes, partitions, 3);
        let wanted: Vec<(GroupId, usize)> =
            state.groups().iter().map(|(id, group)| (*id, group.replicas.len())).collect();
        for (step, number, pick) in steps {
            match step {
                0 => drop(set_state(&mut state, number, NodeState::Removing)),
                1 => drop(set_state(&mut state, number, NodeState::Active)),
                2 => drop(set_state(&mut state, number, NodeState::Drained)),
                3 => {
                    let moves = state.next_moves(2, |_| true);
                    for next in moves {
                        let command = MetadataCommand::PlaceGroup(next.placement);
                        let outcome = apply(&mut state, &command);
                        prop_assert_eq!(outcome, MetadataOutcome::Placed);
                    }
                }
                4 => {
                    let ids: Vec<GroupId> = state.groups().keys().copied().collect();
                    settle(&mut state, ids[pick % ids.len()]);
                }
                _ => drop(apply(&mut state, &MetadataCommand::RemoveNode { node: uuid(number) })),
            }
            for (id, count) in &wanted {
                let group = &state.groups()[id];
                let on: BTreeSet<NodeUuid> =
                    group.replicas.iter().map(|replica| replica.node).collect();
                prop_assert_eq!(on.len(), group.replicas.len());
                let expected =
                    if *id == GroupId::METADATA { state.members().count() } else { *count };
                prop_assert_eq!(on.len(), expected, "group {}", id);
                prop_assert!(on.iter().all(|node| state.nodes()[node].is_member()));
            }
        }
    }
}
