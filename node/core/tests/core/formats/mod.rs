//! Checks that the golden files encode the values that their names suggest, and that the examples
//! in `docs/formats/` match the golden files.
//!
//! Each test builds a value, encodes it, and compares the bytes with those of a golden file. A page
//! explains some of these files: an example is a block that begins with `hex` and the name of the
//! file, and what follows `|` is a comment. `golden.rs` reads all the files.

mod access;
mod backup;
mod blocks;
mod events;
pub(crate) mod files;
mod groups;
mod keys;
mod order;
mod restores;
mod settings;
mod transactions;

use std::fs;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use node_core::features::FeatureLevel;
use node_core::groups::classic::{
    AssignMembers, ClassicCommand, ClassicCommitter, ClassicGeneration, ClassicMember,
    ClassicProtocol, CommitAsClassic, CompleteJoin, MarkGroupEmpty, ReplaceMember,
};
use node_core::groups::kafka::{KafkaHeartbeat, TopicPattern};
use node_core::groups::{
    CommitOffsets, Committer, DeleteOffsets, ExpireMembers, GroupCommand, GroupTable, Heartbeat,
    LeaveGroup, MemberProfile, MembersSeen, OffsetCommit, TopicFact, TopicUpdate,
};
use node_core::ids::{
    ClusterId, Generation, GroupId, GroupName, InstanceId, MemberId, NodeAddress, NodeLabel,
    NodeUuid, NodeVersion, RackName, ReplicaId, TopicId, TopicName,
};
use node_core::metadata::{
    AddPartitions, Bootstrap, CreateTopic, InvalidBootstrapError, MetadataCommand, MetadataOutcome,
    MetadataState, NodeSpec, NodeState, PlaceGroup, PlacementError, RegisterNode,
};
use node_core::partition::{
    AdvanceStart, Append, AppendBatch, Applied, BatchKeys, CheckpointLimits, ExpectedVersion,
    IndexRecord, KeyHash, KeyTable, LogCommand, PartitionState, Trim, checkpoint_with_keys,
};
use node_core::position::RaftPosition;
use node_core::time::EntryTime;
use node_core::topic_config::{CleanupPolicy, TopicConfig, parse_changes};
use quipu_batch::{BATCH_BYTES_MAX, BatchBuilder, Compression, ProducerIdentity, Record};
use uuid::Uuid;

use self::files::golden;

/// 2023-11-14T22:13:20Z, the third entry stamped in that millisecond.
const TIME: EntryTime = EntryTime(1_700_000_000_000 << 16 | 2);

fn topic() -> TopicName {
    TopicName::new("orders").unwrap()
}

fn topic_id() -> TopicId {
    TopicId(Uuid::from_u128(0x7777_7777_7777_4777_8777_7777_7777_7777))
}

fn node() -> NodeSpec {
    NodeSpec {
        uuid: NodeUuid(Uuid::from_u128(0x1111_1111_1111_4111_8111_1111_1111_1111)),
        label: NodeLabel(1),
        address: NodeAddress::new("127.0.0.1:7001").unwrap(),
        version: NodeVersion::new("0.1.0").unwrap(),
    }
}

fn cluster_id() -> ClusterId {
    ClusterId(Uuid::from_u128(0xcccc_cccc_cccc_4ccc_8ccc_cccc_cccc_cccc))
}

/// The smallest batch there is: one empty record.
fn batch(sequence_first: u32) -> Bytes {
    let mut builder = BatchBuilder::new(Compression::None, BATCH_BYTES_MAX);
    builder.push(&Record::default()).unwrap();
    builder.build(Some(ProducerIdentity { id: 7, epoch: 1, sequence_first })).unwrap()
}

fn append() -> Append {
    let batch = AppendBatch { expect_end_offset: Some(0), ..AppendBatch::plain(batch(0)) };
    Append { time: TIME, order: None, batches: vec![batch] }
}

/// An append to a topic that indexes its keys, with a key that has never been written.
fn append_keyed() -> Append {
    let key = KeyHash::of(b"apples");
    let expected = vec![ExpectedVersion { key, version: 0 }];
    let keys = Some(BatchKeys { expected, records: vec![Some(key)], conditions: Vec::new() });
    let batch = AppendBatch { keys, ..AppendBatch::plain(batch(0)) };
    Append { time: TIME, order: None, batches: vec![batch] }
}

#[test]
fn an_append_with_any_sequence_has_version_2() {
    let mut append = append();
    (append.batches[0].any_sequence, append.batches[0].validated) = (true, true);
    let bytes = golden("append-any-sequence");
    assert_eq!(append.encode(), bytes);
    assert!(LogCommand::decode([&[1], &bytes[1..]].concat().into()).is_err());
}

fn commit() -> CommitOffsets {
    let offset = OffsetCommit {
        topic: topic(),
        partition: 2,
        offset: 300,
        metadata: Some("eu".to_owned()),
        kafka: Default::default(),
    };
    let group = GroupName::new("billing").unwrap();
    CommitOffsets { group, offsets: vec![offset], committer: None, reset: false, time: TIME }
}

fn member() -> MemberId {
    MemberId::new("m-1").unwrap()
}

/// An update of the topic; `None` if it was deleted.
fn topic_update(fact: Option<TopicFact>) -> TopicUpdate {
    TopicUpdate { metadata_index: 7, topics: [(topic(), fact)].into() }
}

fn heartbeat(generation: u64) -> Heartbeat {
    let profile = MemberProfile {
        instance: Some(InstanceId::new("pod-a").unwrap()),
        client: "demo".to_owned(),
        session_ms: 10_000,
        rebalance_ms: 300_000,
        topics: [topic()].into(),
    };
    Heartbeat {
        group: GroupName::new("billing").unwrap(),
        member: member(),
        generation: Generation(generation),
        profile,
        owned: [(topic(), [0, 2].into())].into(),
        topics: topic_update(Some(TopicFact { id: topic_id(), partitions: 3 })),
        time: TIME,
    }
}

fn bootstrap() -> MetadataCommand {
    let cluster_id = cluster_id();
    let members = vec![node()];
    MetadataCommand::Bootstrap(Bootstrap { cluster_id, members, coordinators: 1 })
}

fn create_topic() -> MetadataCommand {
    create_topic_with(config())
}

/// The default settings of the first release.
fn config() -> TopicConfig {
    TopicConfig { max_batch_bytes: 1_048_588, ..TopicConfig::default() }
}

fn create_topic_with(config: TopicConfig) -> MetadataCommand {
    MetadataCommand::CreateTopic(CreateTopic {
        name: topic(),
        id: topic_id(),
        partitions: 1,
        replication_factor: 0,
        config,
        time: TIME,
    })
}

fn at(index: u64) -> RaftPosition {
    RaftPosition { term: 5, index }
}

/// A partition after one membership, and one append of one record that made a checkpoint.
fn partition() -> (PartitionState, Applied) {
    partition_after(&append())
}

fn partition_after(append: &Append) -> (PartitionState, Applied) {
    let mut state = PartitionState::new(CheckpointLimits { bytes: 64, ms: 600_000 });
    state.apply_membership(at(0), Bytes::from_static(b"mmmm"));
    let applied = state.apply_append(at(1), append);
    (state, applied)
}

fn check_log_command(name: &str, value: &LogCommand) {
    let bytes = golden(name);
    assert_eq!(bytes, value.encode(), "{name}");
    assert_eq!(LogCommand::decode(bytes).as_ref(), Ok(value), "{name}");
}

fn check_group_command(name: &str, value: &GroupCommand) {
    let bytes = golden(name);
    assert_eq!(bytes, value.encode(), "{name}");
    assert_eq!(GroupCommand::decode(bytes).as_ref(), Ok(value), "{name}");
}

fn check_metadata_command(name: &str, value: &MetadataCommand) {
    let bytes = golden(name);
    assert_eq!(bytes, value.encode(), "{name}");
    assert_eq!(MetadataCommand::decode(bytes).as_ref(), Ok(value), "{name}");
}

fn check_outcome(name: &str, value: MetadataOutcome) {
    let bytes = golden(name);
    assert_eq!(bytes, value.encode(), "{name}");
    assert_eq!(MetadataOutcome::decode(bytes), Ok(value), "{name}");
}

#[test]
fn log_commands_have_their_golden_bytes() {
    check_log_command("append", &LogCommand::Append(append()));
    let advance = AdvanceStart { time: TIME, checkpoint_index: 9 };
    check_log_command("advance-start", &LogCommand::AdvanceStart(advance));
    check_log_command("append-keyed", &LogCommand::Append(append_keyed()));
    check_log_command("trim", &LogCommand::Trim(Trim { time: TIME, before: 9 }));
}

#[test]
fn group_commands_have_their_golden_bytes() {
    check_group_command("commit-offsets", &GroupCommand::Commit(commit()));
    let group = GroupName::new("billing").unwrap();
    check_group_command("delete-group", &GroupCommand::Delete { group: group.clone() });
    let seen = MembersSeen { generation: Generation(3), classic: ClassicGeneration(0) };
    let delete = DeleteOffsets { group, seen, partitions: vec![(topic(), 2)] };
    check_group_command("delete-offsets", &GroupCommand::DeleteOffsets(delete));
    check_group_command("forget-topic", &GroupCommand::ForgetTopic { topic: topic() });
}

#[test]
fn commands_of_group_members_have_their_golden_bytes() {
    let committer = Some(Committer { member: member(), generation: Generation(3) });
    let by_member = CommitOffsets { committer, ..commit() };
    check_group_command("commit-by-member", &GroupCommand::Commit(by_member));
    check_group_command("group-heartbeat", &GroupCommand::Heartbeat(heartbeat(3)));
    let group = GroupName::new("billing").unwrap();
    let leave = LeaveGroup { group: group.clone(), member: member(), stays: true, time: TIME };
    check_group_command("leave-group", &GroupCommand::Leave(leave));
    let members = vec![(member(), Generation(3))];
    let expire = ExpireMembers { group, members, time: TIME };
    check_group_command("expire-members", &GroupCommand::Expire(expire));
    let changed = GroupCommand::TopicsChanged { topic_update: topic_update(None), time: TIME };
    check_group_command("topics-changed", &changed);
    let read = GroupCommand::TopicsRead { topic_update: topic_update(None), time: TIME };
    check_group_command("topics-read", &read);
}

fn classic_member(id: &str) -> ClassicMember {
    let metadata = Bytes::from_static(&[0, 1]);
    ClassicMember {
        id: MemberId::new(id).unwrap(),
        instance: Some(InstanceId::new("pod-a").unwrap()),
        client: "demo".to_owned(),
        host: "/10.0.0.7".to_owned(),
        session_ms: 10_000,
        rebalance_ms: 60_000,
        protocols: vec![ClassicProtocol { name: "range".to_owned(), metadata }],
        assignment: Bytes::new(),
    }
}

/// Completes a join round of a classic group, in a table whose last generation was 3.
fn complete_join(before: u32) -> ClassicCommand {
    ClassicCommand::CompleteJoin(CompleteJoin {
        group: GroupName::new("billing").unwrap(),
        before: ClassicGeneration(before),
        protocol_type: "consumer".to_owned(),
        protocol: "range".to_owned(),
        leader: member(),
        members: vec![classic_member("m-1")],
    })
}

fn assign(generation: u32) -> ClassicCommand {
    ClassicCommand::Assign(AssignMembers {
        group: GroupName::new("billing").unwrap(),
        generation: ClassicGeneration(generation),
        assignments: vec![(member(), Bytes::from_static(&[0, 7]))],
    })
}

#[test]
fn commands_of_classic_groups_have_their_golden_bytes() {
    let group = GroupName::new("billing").unwrap();
    let generation = ClassicGeneration(4);
    let check = |name, command| check_group_command(name, &GroupCommand::Classic(command));
    check("classic-meet", complete_join(3));
    check("classic-assign", assign(4));
    let old = member();
    let new = classic_member("m-2");
    let replace = ReplaceMember { group: group.clone(), generation, old, member: new };
    check("classic-replace", ClassicCommand::Replace(replace));
    check("classic-disband", ClassicCommand::MarkEmpty(MarkGroupEmpty { group, generation }));
    let instance = Some(InstanceId::new("pod-a").unwrap());
    let committer = ClassicCommitter { member: member(), instance, generation };
    let commit = CommitAsClassic { commit: commit(), committer };
    check("classic-commit", ClassicCommand::Commit(commit));
}

#[test]
fn a_snapshot_with_a_classic_group_has_its_golden_bytes() {
    let mut table = GroupTable::default();
    assert_eq!(table.level(), FeatureLevel::FIRST);
    for (index, command) in (0..).zip([complete_join(0), assign(1)]) {
        table.apply(RaftPosition { term: 5, index }, &GroupCommand::Classic(command));
    }
    assert_eq!(table.level(), FeatureLevel::KAFKA);
    let bytes = golden("group-snapshot-classic");
    assert_eq!(table.encode_snapshot(), bytes);
    assert_eq!(GroupTable::decode_snapshot(bytes), Ok(table));
}

/// A KIP-848 consumer joins a group that has a native member.
fn kafka_heartbeat() -> KafkaHeartbeat {
    let Heartbeat { group, topics, time, profile, .. } = heartbeat(0);
    KafkaHeartbeat {
        group,
        member: MemberId::new("k-1").unwrap(),
        generation: Generation(0),
        profile: MemberProfile { instance: None, ..profile },
        host: "/10.0.0.7".to_owned(),
        pattern: Some(TopicPattern { text: "ord.*".to_owned(), named: [].into() }),
        assignor: Default::default(),
        owned: Some([].into()),
        topics,
        time,
    }
}

#[test]
fn a_member_that_is_a_kafka_client_has_its_golden_bytes() {
    let command = GroupCommand::KafkaHeartbeat(kafka_heartbeat());
    check_group_command("kafka-heartbeat", &command);
    let mut table = GroupTable::default();
    table.apply(at(0), &GroupCommand::Heartbeat(heartbeat(0)));
    assert_eq!(table.level(), FeatureLevel::FIRST);
    table.apply(at(1), &command);
    assert_eq!(table.level(), FeatureLevel::KAFKA);
    let bytes = golden("group-snapshot-kafka");
    assert_eq!(table.encode_snapshot(), bytes);
    assert_eq!(GroupTable::decode_snapshot(bytes), Ok(table));
}

#[test]
fn metadata_commands_have_their_golden_bytes() {
    check_metadata_command("bootstrap", &bootstrap());
    let register = RegisterNode { node: node(), replaces_dead: true };
    check_metadata_command("register-node", &MetadataCommand::RegisterNode(register));
    check_metadata_command("create-topic", &create_topic());
    let config = TopicConfig { keys_indexed: true, ..config() };
    check_metadata_command("create-topic-keyed", &create_topic_with(config.clone()));
    let config = TopicConfig { cleanup: CleanupPolicy::Compact, ..config };
    check_metadata_command("create-topic-cleaned", &create_topic_with(config));
    let changes = parse_changes([("retention.ms", "7d")]).unwrap();
    let alter = MetadataCommand::AlterTopic { name: topic(), changes };
    check_metadata_command("alter-topic", &alter);
    let delete = MetadataCommand::DeleteTopic { name: topic(), id: topic_id() };
    check_metadata_command("delete-topic", &delete);
    let add = AddPartitions { name: topic(), id: topic_id(), partitions: 9 };
    check_metadata_command("add-partitions", &MetadataCommand::AddPartitions(add));
    let allocate = MetadataCommand::AllocateProducerIds { count: 1_000 };
    check_metadata_command("allocate-producer-ids", &allocate);
    let group = GroupId(1_000);
    let gone = vec![ReplicaId(12)];
    let settled = MetadataCommand::ReplicasSettled { group, gone };
    check_metadata_command("replicas-settled", &settled);
    let lost = ReplicaId(12);
    let node = node().uuid;
    let replace = MetadataCommand::ReplaceReplica { group, lost, node };
    check_metadata_command("replace-replica", &replace);
}

#[test]
fn commands_of_a_nodes_life_have_their_golden_bytes() {
    let node = node().uuid;
    let other = Uuid::from_u128(0x2222_2222_2222_4222_8222_2222_2222_2222);
    let node_state = NodeState::Removing;
    check_metadata_command("set-standing", &MetadataCommand::SetNodeState { node, node_state });
    let expected = vec![node];
    let nodes = vec![NodeUuid(other)];
    let placement = PlaceGroup { group: GroupId(1_000), expected, nodes, removal_of: Some(node) };
    check_metadata_command("place-group", &MetadataCommand::PlaceGroup(placement));
    check_metadata_command("remove-node", &MetadataCommand::RemoveNode { node });
    let rack = Some(RackName::new("a").unwrap());
    check_metadata_command("set-rack", &MetadataCommand::SetRack { node, rack });
    let fault = PlacementError::Busy;
    check_outcome("not-placed", MetadataOutcome::NotPlaced { fault });
    let finalize = MetadataCommand::FinalizeLevel { level: FeatureLevel(2) };
    check_metadata_command("finalize-level", &finalize);
}

#[test]
fn where_kafka_clients_are_served_has_its_golden_bytes() {
    let node = node();
    let address = Some(NodeAddress::new("127.0.0.1:9092").unwrap());
    let command = MetadataCommand::SetKafkaAddress { node: node.uuid, address };
    check_metadata_command("set-kafka-address", &command);
    let version = NodeVersion::new("0.3.0+levels.1-3").unwrap();
    let cluster_id = cluster_id();
    let members = vec![NodeSpec { version, ..node }];
    let mut state = MetadataState::default();
    let bootstrap = Bootstrap { cluster_id, members, coordinators: 1 };
    state.apply(at(0), &MetadataCommand::Bootstrap(bootstrap));
    assert_eq!(state.apply(at(1), &command), MetadataOutcome::NodeUpdated);
    assert_eq!(golden("metadata-snapshot-kafka"), state.encode_snapshot());
    assert_eq!(MetadataState::decode_snapshot(golden("metadata-snapshot-kafka")), Ok(state));
}

#[test]
fn metadata_outcomes_have_their_golden_bytes() {
    let producer_ids = MetadataOutcome::ProducerIds { first: 1, count: 1_000 };
    check_outcome("producer-ids", producer_ids);
    let fault = InvalidBootstrapError::LabelTwice { label: NodeLabel(1) };
    check_outcome("invalid-bootstrap", MetadataOutcome::InvalidBootstrap { fault });
    let new = ReplicaId(13);
    check_outcome("replica-replaced", MetadataOutcome::ReplicaReplaced { new });
    check_outcome("fewer-partitions", MetadataOutcome::FewerPartitions { has: 9 });
}

#[test]
fn rows_of_a_partition_have_their_golden_bytes() {
    let (state, applied) = partition();
    let index = applied.index.unwrap();
    assert_eq!(golden("index-record"), index.encode());
    assert_eq!(IndexRecord::decode(golden("index-record")), Ok(index));

    let [producer] = applied.producers_changed[..] else { panic!("one producer") };
    assert_eq!(golden("head"), state.encode_head());
    assert_eq!(golden("ladder"), state.encode_checkpoint_list());
    assert_eq!(golden("producer"), state.encode_producer(producer).unwrap());
    let head = golden("head");
    let checkpoint_list = golden("ladder");
    assert_eq!(PartitionState::restore(head, checkpoint_list, [golden("producer")]), Ok(state));
}

#[test]
fn the_head_of_a_trimmed_partition_has_its_golden_bytes() {
    let (mut state, _) = partition();
    state.apply_trim(at(2), &Trim { time: TIME, before: 1 });
    assert_eq!(golden("head-trimmed"), state.encode_head());
    let rows =
        (state.encode_checkpoint_list(), state.encode_producer(node_core::ids::ProducerId(7)));
    let again = PartitionState::restore(golden("head-trimmed"), rows.0, rows.1);
    assert_eq!((again.as_ref(), state.log_start()), (Ok(&state), 1));
}

#[test]
fn a_checkpoints_checkpoint_has_its_golden_bytes() {
    let (_, applied) = partition();
    assert_eq!(golden("checkpoint"), applied.checkpoint.unwrap().state_bytes);
    let state = PartitionState::from_checkpoint(golden("checkpoint")).unwrap();
    assert_eq!((state.log_start(), state.next_offset()), (1, 1));
    assert_eq!(state.applied(), Some(at(1)));
}

#[test]
fn what_is_kept_of_keys_has_its_golden_bytes() {
    let (state, applied) = partition_after(&append_keyed());
    let index = applied.index.unwrap();
    assert_eq!(golden("index-record-keyed"), index.encode());
    assert_eq!(IndexRecord::decode(golden("index-record-keyed")), Ok(index));

    let [key] = Vec::from_iter(applied.keys_changed.keys())[..] else { panic!("one key") };
    assert_eq!(golden("key-table"), state.encode_key(key).unwrap());
    assert_eq!(KeyTable::decode(golden("key-table")).as_ref(), Ok(state.keys()));

    let checkpoint = applied.checkpoint.unwrap();
    let bytes = checkpoint_with_keys(checkpoint.state_bytes, &checkpoint.keys_changed);
    assert_eq!(golden("checkpoint-keyed"), bytes);
    let begun = PartitionState::from_checkpoint(golden("checkpoint-keyed")).unwrap();
    assert_eq!(begun.keys(), state.keys());
}

#[test]
fn snapshots_of_tables_have_their_golden_bytes() {
    let mut table = GroupTable::default();
    table.apply(at(0), &GroupCommand::Commit(commit()));
    assert_eq!(golden("group-snapshot"), table.encode_snapshot());
    assert_eq!(GroupTable::decode_snapshot(golden("group-snapshot")), Ok(table.clone()));

    table.apply(at(1), &GroupCommand::Heartbeat(heartbeat(0)));
    assert_eq!(golden("group-snapshot-members"), table.encode_snapshot());
    let snapshot = golden("group-snapshot-members");
    assert_eq!(GroupTable::decode_snapshot(snapshot), Ok(table));

    let mut state = MetadataState::default();
    state.apply(at(0), &bootstrap());
    state.apply(at(1), &create_topic());
    assert_eq!(golden("metadata-snapshot"), state.encode_snapshot());
    assert_eq!(MetadataState::decode_snapshot(golden("metadata-snapshot")), Ok(state));
}
