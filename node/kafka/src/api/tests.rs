//! Tests the table of supported APIs and the encoding of responses.

use std::collections::BTreeSet;

use kafka_protocol::messages::*;
use kafka_protocol::protocol::Message as _;

use super::*;

/// Decodes a request and ignores the result.
pub(crate) fn decode(key: ApiKey, version: i16, body: Bytes) {
    fn one<T: Decodable>(version: i16, mut body: Bytes) {
        drop(T::decode(&mut body, version));
    }
    match key {
        ApiKey::ApiVersions => one::<ApiVersionsRequest>(version, body),
        ApiKey::Produce => one::<ProduceRequest>(version, body),
        ApiKey::Fetch => one::<FetchRequest>(version, body),
        ApiKey::ListOffsets => one::<ListOffsetsRequest>(version, body),
        ApiKey::OffsetForLeaderEpoch => one::<OffsetForLeaderEpochRequest>(version, body),
        ApiKey::Metadata => one::<MetadataRequest>(version, body),
        ApiKey::InitProducerId => one::<InitProducerIdRequest>(version, body),
        ApiKey::CreateTopics => one::<CreateTopicsRequest>(version, body),
        ApiKey::DeleteTopics => one::<DeleteTopicsRequest>(version, body),
        ApiKey::FindCoordinator => one::<FindCoordinatorRequest>(version, body),
        ApiKey::JoinGroup => one::<JoinGroupRequest>(version, body),
        ApiKey::SyncGroup => one::<SyncGroupRequest>(version, body),
        ApiKey::Heartbeat => one::<HeartbeatRequest>(version, body),
        ApiKey::LeaveGroup => one::<LeaveGroupRequest>(version, body),
        ApiKey::OffsetCommit => one::<OffsetCommitRequest>(version, body),
        ApiKey::OffsetFetch => one::<OffsetFetchRequest>(version, body),
        ApiKey::DescribeGroups => one::<DescribeGroupsRequest>(version, body),
        ApiKey::ListGroups => one::<ListGroupsRequest>(version, body),
        ApiKey::DeleteGroups => one::<DeleteGroupsRequest>(version, body),
        ApiKey::CreatePartitions => one::<CreatePartitionsRequest>(version, body),
        ApiKey::DeleteRecords => one::<DeleteRecordsRequest>(version, body),
        ApiKey::OffsetDelete => one::<OffsetDeleteRequest>(version, body),
        ApiKey::DescribeConfigs => one::<DescribeConfigsRequest>(version, body),
        ApiKey::IncrementalAlterConfigs => one::<IncrementalAlterConfigsRequest>(version, body),
        ApiKey::AlterConfigs => one::<AlterConfigsRequest>(version, body),
        ApiKey::DescribeLogDirs => one::<DescribeLogDirsRequest>(version, body),
        ApiKey::DescribeCluster => one::<DescribeClusterRequest>(version, body),
        ApiKey::ConsumerGroupHeartbeat => one::<ConsumerGroupHeartbeatRequest>(version, body),
        ApiKey::ConsumerGroupDescribe => one::<ConsumerGroupDescribeRequest>(version, body),
        ApiKey::ShareGroupHeartbeat => one::<ShareGroupHeartbeatRequest>(version, body),
        ApiKey::SaslHandshake => one::<SaslHandshakeRequest>(version, body),
        ApiKey::SaslAuthenticate => one::<SaslAuthenticateRequest>(version, body),
        ApiKey::DescribeAcls => one::<DescribeAclsRequest>(version, body),
        ApiKey::CreateAcls => one::<CreateAclsRequest>(version, body),
        ApiKey::DeleteAcls => one::<DeleteAclsRequest>(version, body),
        ApiKey::DescribeUserScramCredentials => {
            one::<DescribeUserScramCredentialsRequest>(version, body)
        }
        ApiKey::AlterUserScramCredentials => one::<AlterUserScramCredentialsRequest>(version, body),
        ApiKey::DescribeClientQuotas => one::<DescribeClientQuotasRequest>(version, body),
        ApiKey::AlterClientQuotas => one::<AlterClientQuotasRequest>(version, body),
        ApiKey::ElectLeaders => one::<ElectLeadersRequest>(version, body),
        ApiKey::AlterPartitionReassignments => {
            one::<AlterPartitionReassignmentsRequest>(version, body)
        }
        ApiKey::ListPartitionReassignments => {
            one::<ListPartitionReassignmentsRequest>(version, body)
        }
        ApiKey::DescribeQuorum => one::<DescribeQuorumRequest>(version, body),
        ApiKey::DescribeProducers => one::<DescribeProducersRequest>(version, body),
        ApiKey::ListTransactions => one::<ListTransactionsRequest>(version, body),
        ApiKey::DescribeTopicPartitions => one::<DescribeTopicPartitionsRequest>(version, body),
        ApiKey::ListConfigResources => one::<ListConfigResourcesRequest>(version, body),
        ApiKey::AddPartitionsToTxn => one::<AddPartitionsToTxnRequest>(version, body),
        ApiKey::AddOffsetsToTxn => one::<AddOffsetsToTxnRequest>(version, body),
        ApiKey::TxnOffsetCommit => one::<TxnOffsetCommitRequest>(version, body),
        ApiKey::EndTxn => one::<EndTxnRequest>(version, body),
        ApiKey::DescribeTransactions => one::<DescribeTransactionsRequest>(version, body),
        ApiKey::WriteTxnMarkers => one::<WriteTxnMarkersRequest>(version, body),
        other => panic!("{other:?} is answered and not decoded here"),
    }
}

/// Parses the table in docs/kafka.md into entries such as `Fetch 4-13`.
fn page() -> BTreeSet<String> {
    let page = include_str!("../../../../docs/kafka.md");
    let (_, table) = page.split_once("| requests, each with its versions |").expect("the table");
    let rows = table.lines().skip(2).take_while(|line| line.starts_with('|'));
    let requests = rows.filter_map(|row| row.split('|').nth(2));
    requests.flat_map(|cell| cell.split(',')).map(|request| request.trim().to_owned()).collect()
}

#[test]
fn the_page_has_the_requests_that_are_answered() {
    let answered = APIS.iter().map(|api| format!("{:?} {}-{}", api.key, api.min, api.max));
    assert_eq!(page(), answered.collect());
}

#[test]
fn versions_are_those_that_the_crate_reads() {
    for api in APIS {
        let known = api.key.valid_versions();
        assert!(known.min <= api.min && api.max <= known.max, "{:?}: {known}", api.key);
    }
    const { assert!(ApiVersionsResponse::VERSIONS.max >= 3) };
}

#[test]
fn a_client_with_a_newer_apiversions_is_answered_in_the_first_version_with_the_list() {
    let frame = encode(7, 0, &api_versions(ResponseError::UnsupportedVersion.code())).unwrap();
    assert_eq!(&frame[4..10], [0, 0, 0, 7, 0, 35]);
    let mut body = frame.freeze().slice(8..);
    let response = ApiVersionsResponse::decode(&mut body, 0).unwrap();
    let produce = response.api_keys.iter().find(|api| api.api_key == 0).unwrap();
    assert_eq!((produce.min_version, produce.max_version), (0, 12));
}

#[test]
fn an_answer_over_the_limit_is_not_encoded() {
    let megabyte = SaslAuthenticateResponse::default().with_auth_bytes(vec![0; 1 << 20].into());
    assert!(encode(7, 1, &megabyte).unwrap().len() > 1 << 20);
    let member = join_group_response::JoinGroupResponseMember::default();
    let members = vec![member.with_metadata(megabyte.auth_bytes); limits::ANSWER_BYTES_MAX >> 20];
    let response = JoinGroupResponse::default().with_members(members);
    assert_eq!(encode(7, 1, &response), Some(hang_up()));
}
