//! The balancer's plans, carried out on the metadata: they repair what they should, wait when they
//! should, and end.

use std::collections::{BTreeMap, BTreeSet};

use node_core::cluster_report::{
    ClusterReport, LeaderReport, NodeReport, ReplicaProgress, ReplicaReport, findings,
};
use node_core::ids::{
    ClusterId, GroupId, NodeAddress, NodeLabel, NodeUuid, NodeVersion, RackName, TopicId, TopicName,
};
use node_core::metadata::balancer::{BalancePlan, Balancer, NodeHistory, Task, Wait};
use node_core::metadata::{
    Bootstrap, CreateTopic, MetadataCommand, MetadataOutcome, MetadataState, NodeSpec, NodeState,
    PlaceGroup, PlacementError, RegisterNode,
};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use node_core::topic_config::TopicConfig;
use proptest::prelude::*;
use uuid::Uuid;

use crate::formats::files::golden;

const GIB: u64 = 1 << 30;
const THIS: &str = "0.5.0+levels.1-11";
const FIRST: GroupId = GroupId::PARTITION_FIRST;

/// Each partition has 1 GiB, and each disk 100 GiB.
#[derive(Default)]
struct Cluster {
    metadata: MetadataState,
    history: NodeHistory,
    down: BTreeSet<NodeUuid>,
    /// What a disk has besides replicas, in GiB.
    other_files: BTreeMap<NodeUuid, u64>,
}

fn uuid(number: u64) -> NodeUuid {
    NodeUuid(Uuid::from_u64_pair(0xbbbb, number))
}

fn spec(number: u64, version: &str) -> NodeSpec {
    NodeSpec {
        uuid: uuid(number),
        label: NodeLabel(number),
        address: NodeAddress::new(format!("host-{number}:9400")).unwrap(),
        version: NodeVersion::new(version).unwrap(),
    }
}

impl Cluster {
    /// A node for each letter, which is its rack; `-` is none.
    fn new(racks: &str) -> Cluster {
        Cluster::of_version(racks, THIS)
    }

    fn of_version(racks: &str, version: &str) -> Cluster {
        let members = (1..).zip(racks.chars()).map(|(number, _)| spec(number, version)).collect();
        let cluster_id = ClusterId(Uuid::from_u128(7));
        let mut cluster = Cluster::default();
        cluster.apply(&MetadataCommand::Bootstrap(Bootstrap {
            cluster_id,
            members,
            coordinators: 4,
        }));
        (1..).zip(racks.chars()).for_each(|(number, rack)| cluster.set_rack(number, rack));
        cluster
    }

    fn with_topic(mut self, partitions: u32, replication_factor: u32) -> Cluster {
        let created = self.apply(&MetadataCommand::CreateTopic(CreateTopic {
            name: TopicName::new("t").unwrap(),
            id: TopicId(Uuid::from_u128(1)),
            partitions,
            replication_factor,
            config: TopicConfig::default(),
            time: EntryTime::from_ms(1),
        }));
        assert_eq!(created, MetadataOutcome::TopicCreated);
        self
    }

    fn apply(&mut self, command: &MetadataCommand) -> MetadataOutcome {
        let index = self.metadata.applied().map_or(0, |applied| applied.index + 1);
        self.metadata.apply(RaftPosition { term: 1, index }, command)
    }

    fn set_rack(&mut self, number: u64, rack: char) {
        let rack = (rack != '-').then(|| RackName::new(rack.to_string()).unwrap());
        self.apply(&MetadataCommand::SetRack { node: uuid(number), rack });
    }

    fn register(&mut self, number: u64, version: &str) {
        let register = RegisterNode { node: spec(number, version), replaces_dead: false };
        self.apply(&MetadataCommand::RegisterNode(register));
    }

    fn kill(&mut self, numbers: &[u64]) {
        self.down.extend(numbers.iter().copied().map(uuid));
        self.history.dead.clone_from(&self.down);
    }

    fn nodes_of(&self, group: GroupId) -> Vec<NodeUuid> {
        self.metadata.groups()[&group].replicas.iter().map(|replica| replica.node).collect()
    }

    /// Without the metadata's.
    fn replicas_on(&self, number: u64) -> usize {
        self.metadata.replicas_on(uuid(number)).count() - 1
    }

    /// Moves the last replica of the first partition.
    fn begin_move(&mut self, to: u64) {
        let expected = self.nodes_of(FIRST);
        let nodes = vec![expected[0], expected[1], uuid(to)];
        let placement = PlaceGroup { group: FIRST, expected, nodes, removal_of: None };
        assert_eq!(self.apply(&MetadataCommand::PlaceGroup(placement)), MetadataOutcome::Placed);
    }

    /// The first replica that is up leads. A group's newest replica does not vote while another
    /// one retires.
    fn report(&self) -> ClusterReport {
        let mut nodes = BTreeMap::new();
        for (node, _) in self.metadata.members().filter(|(node, _)| !self.down.contains(node)) {
            let mut report = NodeReport::default();
            for (id, group, own) in self.metadata.replicas_on(node) {
                let newest = group.replicas.iter().map(|it| it.id).max();
                let members = group.replicas.iter().map(|it| {
                    let voter = it.voter && (group.retiring.is_empty() || Some(it.id) != newest);
                    let (node, matched) = (it.node, Some(1));
                    (it.id, ReplicaProgress { node, voter, matched, snapshot_percent: None })
                });
                let leader = group.replicas.iter().find(|it| !self.down.contains(&it.node));
                let lead = LeaderReport { term: 1, last_index: 1, members: members.collect() };
                let leads = (leader == Some(&own)).then_some(lead);
                let (replica, bytes) = (own.id, u64::from(id >= FIRST) * GIB);
                let held = ReplicaReport { replica, runs: true, bytes, time_ahead_ms: 0, leads };
                report.replicas.insert(id, held);
            }
            let used = report.replicas.values().map(|replica| replica.bytes).sum::<u64>()
                + self.other_files.get(&node).unwrap_or(&0) * GIB;
            report.disk_total_bytes = Some(100 * GIB);
            report.disk_free_bytes = Some((100 * GIB).saturating_sub(used));
            nodes.insert(node, report);
        }
        ClusterReport { nodes, ..ClusterReport::default() }
    }

    fn plan(&self) -> BalancePlan {
        let (metadata, history) = (&self.metadata, &self.history);
        Balancer { metadata, cluster_report: &self.report(), history }.plan(4)
    }

    /// Carries out plans until there is nothing to do, and returns their tasks.
    fn balance(&mut self) -> Vec<Task> {
        let mut tasks = Vec::new();
        while let Some((task, commands)) = self.plan().next {
            assert!(tasks.len() < 200, "the moves don't end: {task:?}");
            tasks.push(task);
            for command in &commands {
                assert_eq!(self.apply(command), MetadataOutcome::Placed, "{command:?}");
            }
            for (group, record) in self.metadata.groups().clone() {
                let gone = Vec::from_iter(record.retiring.iter().map(|replica| replica.id));
                self.apply(&MetadataCommand::ReplicasSettled { group, gone });
            }
        }
        tasks.dedup();
        tasks
    }

    fn rack_risks(&self) -> Vec<String> {
        let found = findings(&self.metadata, &self.report()).into_iter();
        found.filter(|it| it.kind.code() == "rack_risk").map(|it| it.what).collect()
    }

    fn partitions_at_risk(&self) -> usize {
        let groups = self.metadata.groups().range(FIRST..);
        groups.filter(|(id, _)| self.metadata.critical_rack(&self.nodes_of(**id)).is_some()).count()
    }
}

#[test]
fn only_a_cluster_that_is_formed_at_level_11_moves_replicas_and_places_them_by_racks() {
    let new = Cluster::new("aabbcc").with_topic(12, 3);
    assert!(new.metadata.settings().balances_replicas());
    assert_eq!(new.partitions_at_risk(), 0);
    assert_eq!(Cluster::new("aaabbcc").with_topic(12, 5).partitions_at_risk(), 0);
    let old = Cluster::of_version("aabbcc", "0.4.0+levels.1-10").with_topic(12, 3);
    let settings = old.metadata.settings();
    assert!(settings.balances_leaders() && !settings.balances_replicas());
    assert_eq!(old.partitions_at_risk(), 12);
}

#[test]
fn health_names_the_groups_of_a_rack_until_the_balancer_has_spread_them() {
    let mut cluster = Cluster::new("abcaabc");
    let risks = cluster.rack_risks();
    assert!(risks[0].contains("rack a (") && risks[0].contains("metadata"), "{risks:?}");
    assert!(cluster.plan().is_urgent);
    assert_eq!(cluster.balance()[..2], [Task::ChooseVoters, Task::SpreadOverRacks]);
    assert_eq!(cluster.rack_risks(), [""; 0]);
    assert_eq!(cluster.metadata.metadata_voters().len(), 5);
}

#[test]
fn the_metadata_has_three_voters_if_more_would_not_survive_a_rack() {
    for (racks, voters) in [("aabc", 3), ("aaaabc", 3), ("aabb", 4), ("----", 4), ("aaaaaa", 5)] {
        let mut cluster = Cluster::new(racks);
        cluster.balance();
        assert_eq!(cluster.metadata.metadata_voters().len(), voters, "{racks}");
    }
}

#[test]
fn voters_that_are_stale_too_few_or_too_early_are_refused() {
    let refusal = |mut cluster: Cluster, expected: &[u64], nodes: &[u64]| {
        let [expected, nodes] = [expected, nodes].map(|it| it.iter().copied().map(uuid).collect());
        let placement = PlaceGroup { group: GroupId::METADATA, expected, nodes, removal_of: None };
        match cluster.apply(&MetadataCommand::PlaceGroup(placement)) {
            MetadataOutcome::NotPlaced { fault } => Some(fault),
            _ => None,
        }
    };
    let (new, all) = (|| Cluster::new("----"), [1, 2, 3, 4]);
    assert_eq!(refusal(new(), &all, &[4, 2, 1]), None);
    assert_eq!(refusal(new(), &[1, 2, 3], &[1, 2, 4]), Some(PlacementError::Changed));
    assert_eq!(refusal(new(), &all, &[1, 2]), Some(PlacementError::Count));
    assert_eq!(refusal(new(), &all, &[1, 2, 9]), Some(PlacementError::Node));
    let old = Cluster::of_version("----", "0.4.0+levels.1-10");
    assert_eq!(refusal(old, &all, &[1, 2, 3]), Some(PlacementError::Metadata));
}

#[test]
fn a_lost_rack_is_replaced_after_its_time_and_used_again_when_it_returns() {
    let mut cluster = Cluster::new("aabbcc").with_topic(12, 3);
    cluster.balance();
    cluster.down = [1, 2].map(uuid).into();
    let waits = Some((Task::ReplaceDead, Wait::Unsteady(NodeLabel(1))));
    assert_eq!(cluster.plan(), BalancePlan { waits, ..BalancePlan::default() });
    cluster.kill(&[1, 2]);
    assert_eq!(cluster.balance()[..2], [Task::ChooseVoters, Task::ReplaceDead]);
    assert_eq!([1, 2, 3, 4, 5, 6].map(|it| cluster.replicas_on(it)), [0, 0, 12, 12, 11, 13]);
    assert_eq!(cluster.rack_risks().len(), 2);

    cluster.history.recently_down = std::mem::take(&mut cluster.down);
    assert_eq!(cluster.balance(), []);
    cluster.history = NodeHistory::default();
    assert_eq!(cluster.balance()[0], Task::SpreadOverRacks);
    assert_eq!(cluster.rack_risks(), [""; 0]);
}

#[test]
fn nothing_is_replaced_while_two_racks_have_nodes_down_or_in_a_cluster_without_a_spare() {
    let mut cluster = Cluster::new("aaabbbccc").with_topic(9, 3);
    cluster.balance();
    cluster.kill(&[1, 4]);
    assert_eq!(cluster.balance(), []);
    assert_eq!(cluster.plan().waits.map(|(_, wait)| wait), Some(Wait::TooManyDown));

    let mut three = Cluster::new("---").with_topic(9, 3);
    three.down.insert(uuid(3));
    assert_eq!(three.plan(), BalancePlan::default());
}

#[test]
fn a_drained_node_keeps_its_replicas_however_long_it_is_down() {
    let mut cluster = Cluster::new("----").with_topic(8, 3);
    cluster.apply(&MetadataCommand::SetNodeState { node: uuid(2), node_state: NodeState::Drained });
    cluster.kill(&[2]);
    assert_eq!(cluster.balance(), []);
}

#[test]
fn a_new_node_is_filled_unless_versions_are_mixed_or_its_memory_is_full() {
    let mut cluster = Cluster::new("---").with_topic(36, 3);
    cluster.register(4, "0.5.1+levels.1-11");
    assert_eq!(cluster.balance(), []);
    assert_eq!(cluster.plan().waits, Some((Task::EvenReplicas, Wait::MixedVersions)));
    cluster.register(4, THIS);
    assert!(!cluster.plan().is_urgent);
    cluster.history.replicas_max.insert(uuid(4), 10);
    cluster.balance();
    assert_eq!(cluster.replicas_on(4), 10);
    assert_eq!(cluster.plan().waits, Some((Task::EvenReplicas, Wait::NoRoom)));
    cluster.history.replicas_max.clear();
    cluster.balance();
    assert_eq!(cluster.replicas_on(4), 28, "within a tenth of the others' 31");
}

#[test]
fn replicas_leave_a_full_disk_and_do_not_return() {
    let mut cluster = Cluster::new("----").with_topic(20, 3);
    cluster.other_files.insert(uuid(1), 70);
    assert_eq!(cluster.balance()[0], Task::RelieveDisks);
    assert_eq!(cluster.report().nodes[&uuid(1)].disk_free_bytes, Some(21 * GIB));

    cluster.other_files = (1..=4).map(|number| (uuid(number), 75)).collect();
    assert_eq!(cluster.plan().waits, Some((Task::RelieveDisks, Wait::NoRoom)));
}

#[test]
fn a_move_to_a_dead_node_is_cancelled_once() {
    let mut cluster = Cluster::new("---").with_topic(1, 3);
    let before = cluster.metadata.groups()[&FIRST].replicas.clone();
    cluster.register(4, THIS);
    cluster.begin_move(4);
    cluster.kill(&[4]);
    let cancel = MetadataCommand::CancelMove { group: FIRST };
    assert_eq!(cancel.encode(), golden("cancel-move"));
    assert_eq!(cluster.plan().next, Some((Task::CancelMoves, vec![cancel.clone()])));
    for _ in 0..2 {
        cluster.apply(&cancel);
        assert_eq!(cluster.metadata.groups()[&FIRST].replicas, before);
        assert!(!cluster.metadata.can_cancel_move(FIRST));
    }
}

#[test]
fn a_cancellation_brings_no_damaged_replica_back() {
    for damaged in 0..3 {
        let mut cluster = Cluster::new("---").with_topic(1, 3);
        let before = cluster.nodes_of(FIRST);
        cluster.register(4, THIS);
        cluster.begin_move(4);
        let lost = cluster.metadata.groups()[&FIRST].replicas[damaged];
        let (group, node) = (FIRST, lost.node);
        cluster.apply(&MetadataCommand::ReplaceReplica { group, lost: lost.id, node });
        cluster.apply(&MetadataCommand::CancelMove { group });
        assert_eq!(cluster.nodes_of(FIRST), before);
        assert!(!cluster.metadata.groups()[&FIRST].replicas.contains(&lost));
        assert!(!cluster.metadata.can_cancel_move(FIRST));
    }
}

proptest! {
    #[test]
    fn moves_end_whatever_the_racks_and_disks_and_three_racks_are_then_enough(
        racks in "abc[abcd-]{0,5}",
        partitions in 1_u32..25,
        other_files in proptest::collection::vec(0_u64..72, 8),
    ) {
        let mut cluster = Cluster::new("---").with_topic(partitions, 3);
        for (number, rack) in (1..).zip(racks.chars()) {
            cluster.register(number, THIS);
            cluster.set_rack(number, rack);
        }
        cluster.other_files = (1..).map(uuid).zip(other_files).collect();
        cluster.balance();
        prop_assert_eq!(cluster.rack_risks(), [""; 0]);
        cluster.kill(&[1]);
        cluster.balance();
        (cluster.down, cluster.history) = Default::default();
        cluster.balance();
        prop_assert_eq!(cluster.rack_risks(), [""; 0]);
    }
}
