//! Compares the length checks with what `kafka-protocol` encodes, in every supported version.

mod access;
mod admin;
mod tools;

use bytes::{Bytes, BytesMut};
use kafka_protocol::messages::consumer_group_heartbeat_request::TopicPartitions;
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::delete_records_request::{
    DeleteRecordsPartition, DeleteRecordsTopic,
};
use kafka_protocol::messages::delete_topics_request::DeleteTopicState;
use kafka_protocol::messages::fetch_request::{FetchPartition, FetchTopic, ForgottenTopic};
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::list_offsets_request::{ListOffsetsPartition, ListOffsetsTopic};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_delete_request::{
    OffsetDeleteRequestPartition, OffsetDeleteRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::offset_for_leader_epoch_request::{
    OffsetForLeaderPartition, OffsetForLeaderTopic,
};
use kafka_protocol::messages::produce_request::{PartitionProduceData, TopicProduceData};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ApiVersionsRequest, BrokerId, ConsumerGroupDescribeRequest, ConsumerGroupHeartbeatRequest,
    CreatePartitionsRequest, CreateTopicsRequest, DeleteGroupsRequest, DeleteRecordsRequest,
    DeleteTopicsRequest, DescribeGroupsRequest, FetchRequest, FindCoordinatorRequest, GroupId,
    HeartbeatRequest, InitProducerIdRequest, JoinGroupRequest, LeaveGroupRequest,
    ListGroupsRequest, ListOffsetsRequest, MetadataRequest, OffsetCommitRequest,
    OffsetDeleteRequest, OffsetFetchRequest, OffsetForLeaderEpochRequest, ProduceRequest,
    RequestHeader, SyncGroupRequest, TopicName, TransactionalId,
};
use kafka_protocol::protocol::{Encodable, StrBytes};
use proptest::prelude::*;
use uuid::Uuid;

use super::*;
use crate::api::APIS;

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

fn name() -> TopicName {
    TopicName(text("orders"))
}

fn encoded(message: &impl Encodable, version: i16) -> Bytes {
    let mut bytes = BytesMut::new();
    message.encode(&mut bytes, version).expect("it has this version");
    bytes.freeze()
}

/// Encodes a request with two elements in each array.
fn example(key: ApiKey, version: i16) -> Bytes {
    match key {
        ApiKey::ApiVersions => {
            let request = ApiVersionsRequest::default();
            let named = request.with_client_software_name(text("a"));
            let named = named.with_client_software_version(text("1.2"));
            encoded(&if version >= 3 { named } else { ApiVersionsRequest::default() }, version)
        }
        ApiKey::Produce => {
            let records = Some(Bytes::from_static(b"twelve bytes"));
            let partitions =
                vec![PartitionProduceData::default().with_records(records), Default::default()];
            let topic = TopicProduceData::default().with_name(name());
            let topics = vec![topic.with_partition_data(partitions), Default::default()];
            let id = Some(TransactionalId(text("tx")));
            let request = ProduceRequest::default().with_topic_data(topics);
            encoded(&request.with_transactional_id(id), version)
        }
        ApiKey::Fetch => fetch_example(version),
        ApiKey::ListOffsets => {
            let partitions = vec![ListOffsetsPartition::default(); 2];
            let topic = ListOffsetsTopic::default().with_name(name()).with_partitions(partitions);
            encoded(&ListOffsetsRequest::default().with_topics(vec![topic; 2]), version)
        }
        ApiKey::OffsetForLeaderEpoch => {
            let partitions = vec![OffsetForLeaderPartition::default(); 2];
            let topic =
                OffsetForLeaderTopic::default().with_topic(name()).with_partitions(partitions);
            encoded(&OffsetForLeaderEpochRequest::default().with_topics(vec![topic; 2]), version)
        }
        ApiKey::Metadata => {
            let topic = MetadataRequestTopic::default().with_name(Some(name()));
            encoded(&MetadataRequest::default().with_topics(Some(vec![topic; 2])), version)
        }
        ApiKey::InitProducerId => encoded(&InitProducerIdRequest::default(), version),
        ApiKey::CreateTopics => {
            let nodes = vec![BrokerId(1), BrokerId(2)];
            let assignment = CreatableReplicaAssignment::default().with_broker_ids(nodes);
            let setting = CreatableTopicConfig::default().with_name(text("retention.ms"));
            let topic = CreatableTopic::default()
                .with_name(name())
                .with_assignments(vec![assignment; 2])
                .with_configs(vec![setting.with_value(Some(text("1"))), Default::default()]);
            encoded(&CreateTopicsRequest::default().with_topics(vec![topic; 2]), version)
        }
        ApiKey::DeleteTopics if version >= 6 => {
            let topic = DeleteTopicState::default().with_name(Some(name()));
            let topics = vec![topic, Default::default()];
            encoded(&DeleteTopicsRequest::default().with_topics(topics), version)
        }
        ApiKey::DeleteTopics => {
            let names = vec![name(); 2];
            encoded(&DeleteTopicsRequest::default().with_topic_names(names), version)
        }
        ApiKey::CreatePartitions => {
            let nodes = vec![BrokerId(1), BrokerId(2)];
            let assignment = CreatePartitionsAssignment::default().with_broker_ids(nodes);
            let topic = CreatePartitionsTopic::default().with_name(name());
            let topics =
                vec![topic.with_assignments(Some(vec![assignment; 2])), Default::default()];
            encoded(&CreatePartitionsRequest::default().with_topics(topics), version)
        }
        ApiKey::DeleteRecords => {
            let topic = DeleteRecordsTopic::default().with_name(name());
            let topic = topic.with_partitions(vec![DeleteRecordsPartition::default(); 2]);
            encoded(&DeleteRecordsRequest::default().with_topics(vec![topic; 2]), version)
        }
        key => group_example(key, version),
    }
}

/// Like [`example`], for the classic group protocol.
fn group_example(key: ApiKey, version: i16) -> Bytes {
    let group = GroupId(text("billing"));
    let member = text("m-1");
    let instance = |since| (version >= since).then(|| text("pod-a"));
    match key {
        ApiKey::JoinGroup => {
            let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
            let protocol = protocol.with_metadata(Bytes::from_static(b"topics"));
            let request = JoinGroupRequest::default().with_group_id(group).with_member_id(member);
            let request = request.with_group_instance_id(instance(5));
            let request = request.with_protocol_type(text("consumer"));
            encoded(&request.with_protocols(vec![protocol; 2]), version)
        }
        ApiKey::SyncGroup => {
            let assignment = SyncGroupRequestAssignment::default().with_member_id(member.clone());
            let assignment = assignment.with_assignment(Bytes::from_static(b"partitions"));
            let request = SyncGroupRequest::default().with_group_id(group).with_member_id(member);
            let request = request.with_group_instance_id(instance(3));
            encoded(&request.with_assignments(vec![assignment; 2]), version)
        }
        ApiKey::Heartbeat => {
            let request = HeartbeatRequest::default().with_group_id(group).with_member_id(member);
            encoded(&request.with_group_instance_id(instance(3)), version)
        }
        ApiKey::LeaveGroup if version >= 3 => {
            let member = MemberIdentity::default().with_member_id(member);
            let members = vec![member.with_group_instance_id(instance(3)); 2];
            encoded(
                &LeaveGroupRequest::default().with_group_id(group).with_members(members),
                version,
            )
        }
        ApiKey::LeaveGroup => {
            let request = LeaveGroupRequest::default().with_group_id(group);
            encoded(&request.with_member_id(member), version)
        }
        key => offsets_example(key, version),
    }
}

/// Like [`example`], for committed offsets and the administration of groups.
fn offsets_example(key: ApiKey, version: i16) -> Bytes {
    let group = GroupId(text("billing"));
    let member = text("m-1");
    let instance = (version >= 7).then(|| text("pod-a"));
    match key {
        ApiKey::OffsetCommit => {
            let partition = OffsetCommitRequestPartition::default();
            let partition = partition.with_committed_metadata(Some(text("a note")));
            let topic = OffsetCommitRequestTopic::default().with_name(name());
            let topic = topic.with_partitions(vec![partition; 2]);
            let request = OffsetCommitRequest::default().with_group_id(group);
            let request = request.with_member_id(member).with_group_instance_id(instance);
            encoded(&request.with_topics(vec![topic; 2]), version)
        }
        ApiKey::OffsetFetch if version >= 8 => {
            let topic = OffsetFetchRequestTopics::default().with_name(name());
            let topic = topic.with_partition_indexes(vec![0, 1]);
            let wanted = OffsetFetchRequestGroup::default().with_group_id(group);
            let wanted = wanted.with_topics(Some(vec![topic; 2]));
            let wanted = if version >= 9 {
                wanted.with_member_id(Some(member)).with_member_epoch(3)
            } else {
                wanted
            };
            encoded(&OffsetFetchRequest::default().with_groups(vec![wanted; 2]), version)
        }
        ApiKey::OffsetFetch => {
            let topic = OffsetFetchRequestTopic::default().with_name(name());
            let topics = Some(vec![topic.with_partition_indexes(vec![0, 1]); 2]);
            let request = OffsetFetchRequest::default().with_group_id(group).with_topics(topics);
            encoded(&request, version)
        }
        ApiKey::FindCoordinator => {
            let request = FindCoordinatorRequest::default();
            let request = if version >= 4 {
                request.with_coordinator_keys(vec![text("billing"); 2])
            } else {
                request.with_key(text("billing"))
            };
            encoded(&request, version)
        }
        ApiKey::DescribeGroups => {
            encoded(&DescribeGroupsRequest::default().with_groups(vec![group; 2]), version)
        }
        ApiKey::ListGroups => {
            let request = ListGroupsRequest::default();
            let states = if version >= 4 { vec![text("Stable"); 2] } else { Vec::new() };
            let types = if version >= 5 { vec![text("classic"); 2] } else { Vec::new() };
            encoded(&request.with_states_filter(states).with_types_filter(types), version)
        }
        ApiKey::DeleteGroups => {
            encoded(&DeleteGroupsRequest::default().with_groups_names(vec![group; 2]), version)
        }
        ApiKey::OffsetDelete => {
            let partitions = vec![OffsetDeleteRequestPartition::default(); 2];
            let topic = OffsetDeleteRequestTopic::default().with_name(name());
            let topics = vec![topic.with_partitions(partitions); 2];
            let request = OffsetDeleteRequest::default().with_group_id(group).with_topics(topics);
            encoded(&request, version)
        }
        key => consumer_protocol_example(key, version),
    }
}

/// Like [`example`], for KIP-848 consumer groups.
fn consumer_protocol_example(key: ApiKey, version: i16) -> Bytes {
    let group = GroupId(text("billing"));
    let member = text("m-1");
    match key {
        ApiKey::ConsumerGroupHeartbeat => {
            let owned = TopicPartitions::default().with_partitions(vec![0, 1]);
            let request = ConsumerGroupHeartbeatRequest::default()
                .with_group_id(group)
                .with_member_id(member)
                .with_instance_id(Some(text("pod-a")))
                .with_rack_id(Some(text("a")))
                .with_subscribed_topic_names(Some(vec![name(); 2]))
                .with_subscribed_topic_regex((version >= 1).then(|| text("ord.*")))
                .with_server_assignor(Some(text("uniform")))
                .with_topic_partitions(Some(vec![owned; 2]));
            encoded(&request, version)
        }
        ApiKey::ConsumerGroupDescribe => encoded(
            &ConsumerGroupDescribeRequest::default().with_group_ids(vec![group; 2]),
            version,
        ),
        key => admin::example(key, version),
    }
}

fn fetch_example(version: i16) -> Bytes {
    let partitions = vec![FetchPartition::default(); 2];
    let topic = FetchTopic::default().with_partitions(partitions);
    let forgotten = ForgottenTopic::default().with_partitions(vec![1, 2]);
    let (topic, forgotten) = if version >= 13 {
        let id = Uuid::from_u128(7);
        (topic.with_topic_id(id), forgotten.with_topic_id(id))
    } else {
        (topic.with_topic(name()), forgotten.with_topic(name()))
    };
    let request = FetchRequest::default().with_topics(vec![topic; 2]);
    let request =
        if version >= 7 { request.with_forgotten_topics_data(vec![forgotten; 2]) } else { request };
    let rack = if version >= 11 { text("a") } else { StrBytes::new() };
    encoded(&request.with_rack_id(rack), version)
}

/// Every request in every version.
fn examples() -> Vec<(ApiKey, i16, Bytes)> {
    let each = APIS.iter().flat_map(|api| (api.min..=api.max).map(|version| (api.key, version)));
    each.map(|(key, version)| (key, version, example(key, version))).collect()
}

#[test]
fn every_request_is_walked_to_its_end_and_no_further() {
    for (key, version, body) in examples() {
        let what = format!("{key:?} version {version}");
        assert_eq!(check(key, version, &body).map(drop), Ok(()), "{what}");
        for end in 0..body.len() {
            assert_eq!(check(key, version, &body[..end]), Err(MalformedError::CutShort), "{what}");
        }
        let header = RequestHeader::default()
            .with_request_api_key(key as i16)
            .with_request_api_version(version)
            .with_correlation_id(7)
            .with_client_id(Some(text("me")));
        let header = encoded(&header, key.request_header_version(version));
        let bytes = header.len();
        let read = super::header(&[header, body].concat());
        let key = key as i16;
        let client_bytes = 2;
        let expected = Header { key, version, correlation_id: 7, client_bytes, bytes };
        assert_eq!(read, Ok(expected), "{what}");
    }
}

#[test]
fn a_count_costs_nothing_before_its_elements_are_found() {
    // A topic count of 2^31-1.
    let many = i32::MAX.to_be_bytes();
    assert_eq!(check(ApiKey::Metadata, 1, &many), Err(MalformedError::TooMany));
    let compact = [0xff, 0xff, 0xff, 0xff, 0x0f];
    assert_eq!(check(ApiKey::Metadata, 9, &compact), Err(MalformedError::TooMany));
    let some = 1_000_i32.to_be_bytes();
    assert_eq!(check(ApiKey::Metadata, 1, &some), Err(MalformedError::CutShort));
    assert_eq!(check(ApiKey::Metadata, 1, &(-2_i32).to_be_bytes()), Err(MalformedError::Length));
}

proptest! {
    #[test]
    fn a_message_that_passes_never_makes_the_decoder_panic(
        which in any::<prop::sample::Index>(),
        damage in prop::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
    ) {
        let examples = examples();
        let (key, version, body) = &examples[which.index(examples.len())];
        let mut body = body.to_vec();
        for (at, byte) in damage.iter().filter(|_| !body.is_empty()).collect::<Vec<_>>() {
            let at = at.index(body.len());
            body[at] = *byte;
        }
        if check(*key, *version, &body).is_ok() {
            crate::api::tests::decode(*key, *version, body.into());
        }
    }
}
