//! Classic consumer groups through the Kafka protocol. The rules of join rounds are tested in
//! `node/core/tests/core/classic_groups`.

use bytes::Bytes;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::{
    OffsetFetchRequestGroup, OffsetFetchRequestTopic, OffsetFetchRequestTopics,
};
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use quipu_proto::v1;

use crate::kit::TOPIC;
use crate::kit::kafka::{Client, node_with_topic, single_node, topic_name};

pub(crate) const GROUP: &str = "billing";
/// An assignment of partition 0 of the topic, in the consumer protocol's encoding.
const ASSIGNMENT: &[u8] = b"\0\0\0\0\0\x01\0\x06orders\0\0\0\x01\0\0\0\0\xff\xff\xff\xff";

pub(crate) fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

pub(crate) fn group() -> GroupId {
    GroupId(text(GROUP))
}

pub(crate) fn join(member: StrBytes) -> JoinGroupRequest {
    let metadata = Bytes::from_static(b"\0\0\0\0\0\x01\0\x06orders\xff\xff\xff\xff");
    let protocol = JoinGroupRequestProtocol::default().with_name(text("range"));
    JoinGroupRequest::default()
        .with_group_id(group())
        .with_member_id(member)
        .with_session_timeout_ms(6_000)
        .with_protocol_type(text("consumer"))
        .with_protocols(vec![protocol.with_metadata(metadata)])
}

/// Joins the group, with a second request if the coordinator first assigns a member id.
pub(crate) async fn join_as(
    client: &mut Client,
    version: i16,
    member: StrBytes,
) -> JoinGroupResponse {
    let timed = |join: JoinGroupRequest| match version {
        0 => join,
        _ => join.with_rebalance_timeout_ms(20_000),
    };
    let mut joined = client.call(version, &timed(join(member))).await;
    if joined.error_code == ResponseError::MemberIdRequired.code() {
        assert!(version >= 4, "older clients do not know it");
        joined = client.call(version, &timed(join(joined.member_id))).await;
    }
    assert_eq!(joined.error_code, 0, "{joined:?}");
    joined
}

async fn sync(client: &mut Client, version: i16, joined: &JoinGroupResponse) -> Bytes {
    let assign = |member: StrBytes| {
        SyncGroupRequestAssignment::default()
            .with_member_id(member)
            .with_assignment(Bytes::from_static(ASSIGNMENT))
    };
    let assignments = joined.members.iter().map(|member| assign(member.member_id.clone()));
    let request = SyncGroupRequest::default()
        .with_group_id(group())
        .with_generation_id(joined.generation_id)
        .with_member_id(joined.member_id.clone())
        .with_assignments(assignments.collect());
    let synced = client.call(version, &request).await;
    assert_eq!(synced.error_code, 0, "{synced:?}");
    synced.assignment
}

fn commit(joined: Option<&JoinGroupResponse>, offset: i64) -> OffsetCommitRequest {
    let partition = OffsetCommitRequestPartition::default()
        .with_committed_offset(offset)
        .with_committed_metadata(Some(text("a note")));
    let topic = OffsetCommitRequestTopic::default().with_name(topic_name());
    let request = OffsetCommitRequest::default()
        .with_group_id(group())
        .with_generation_id_or_member_epoch(-1)
        .with_topics(vec![topic.with_partitions(vec![partition])]);
    match joined {
        None => request,
        Some(joined) => request
            .with_generation_id_or_member_epoch(joined.generation_id)
            .with_member_id(joined.member_id.clone()),
    }
}

pub(crate) async fn committed(client: &mut Client) -> (i64, Option<StrBytes>) {
    let topic = OffsetFetchRequestTopic::default().with_name(topic_name());
    let topics = Some(vec![topic.with_partition_indexes(vec![0])]);
    let request = OffsetFetchRequest::default().with_group_id(group()).with_topics(topics);
    let fetched = client.call(5, &request).await;
    let partition = &fetched.topics[0].partitions[0];
    assert_eq!((fetched.error_code, partition.error_code), (0, 0));
    (partition.committed_offset, partition.metadata.clone())
}

/// Joins the group alone, and commits an offset of the topic.
pub(crate) async fn consume(client: &mut Client, offset: i64) -> JoinGroupResponse {
    let joined = join_as(client, 9, StrBytes::default()).await;
    sync(client, 5, &joined).await;
    let committed = client.call(8, &commit(Some(&joined), offset)).await;
    assert_eq!(committed.topics[0].partitions[0].error_code, 0);
    joined
}

pub(crate) async fn leave(client: &mut Client, joined: JoinGroupResponse) {
    let leave = LeaveGroupRequest::default().with_group_id(group());
    let left = client.call(0, &leave.with_member_id(joined.member_id)).await;
    assert_eq!(left.error_code, 0);
}

/// Sends one group API in one version. The test client rejects a response of another version.
pub(crate) async fn check_api(client: &mut Client, key: ApiKey, version: i16) {
    let unknown = ResponseError::UnknownMemberId.code();
    let unknown_member = || text("stranger");
    match key {
        ApiKey::FindCoordinator => {
            let request = FindCoordinatorRequest::default();
            let request = if version >= 4 {
                request.with_coordinator_keys(vec![text(GROUP)])
            } else {
                request.with_key(text(GROUP))
            };
            let found = client.call(version, &request).await;
            let node =
                found.coordinators.first().map_or(found.node_id, |coordinator| coordinator.node_id);
            assert_eq!((found.error_code, node), (0, BrokerId(1)));
        }
        ApiKey::JoinGroup => {
            let joined = join_as(client, version, StrBytes::default()).await;
            assert_eq!((joined.members.len(), joined.leader), (1, joined.member_id.clone()));
            let leave = LeaveGroupRequest::default().with_group_id(group());
            let left = client.call(0, &leave.with_member_id(joined.member_id)).await;
            assert_eq!(left.error_code, 0);
        }
        ApiKey::SyncGroup => {
            let request = SyncGroupRequest::default().with_group_id(group());
            let synced = client.call(version, &request.with_member_id(unknown_member())).await;
            assert_eq!(synced.error_code, unknown);
        }
        ApiKey::Heartbeat => {
            let request = HeartbeatRequest::default().with_group_id(group());
            let response = client.call(version, &request.with_member_id(unknown_member())).await;
            assert_eq!(response.error_code, unknown);
        }
        ApiKey::LeaveGroup => {
            let request = LeaveGroupRequest::default().with_group_id(group());
            let member = MemberIdentity::default().with_member_id(unknown_member());
            let left = if version >= 3 {
                client.call(version, &request.with_members(vec![member])).await
            } else {
                client.call(version, &request.with_member_id(unknown_member())).await
            };
            assert_eq!(
                left.members.first().map_or(left.error_code, |member| member.error_code),
                unknown
            );
        }
        key => check_group_api(client, key, version).await,
    }
}

/// Like [`check_api`], for the APIs that address the group as a whole, which is empty by then.
async fn check_group_api(client: &mut Client, key: ApiKey, version: i16) {
    match key {
        ApiKey::OffsetCommit => {
            let response = client.call(version, &commit(None, 0)).await;
            assert_eq!(response.topics[0].partitions[0].error_code, 0);
        }
        ApiKey::OffsetFetch if version >= 8 => {
            let topic = OffsetFetchRequestTopics::default().with_name(topic_name());
            let topics = Some(vec![topic.with_partition_indexes(vec![0])]);
            let wanted = OffsetFetchRequestGroup::default().with_group_id(group());
            let request =
                OffsetFetchRequest::default().with_groups(vec![wanted.with_topics(topics)]);
            let fetched = client.call(version, &request).await;
            assert_eq!(fetched.groups[0].topics[0].partitions[0].committed_offset, 0);
        }
        ApiKey::OffsetFetch => {
            let topic = OffsetFetchRequestTopic::default().with_name(topic_name());
            let topics = Some(vec![topic.with_partition_indexes(vec![0])]);
            let request = OffsetFetchRequest::default().with_group_id(group()).with_topics(topics);
            let fetched = client.call(version, &request).await;
            assert_eq!(fetched.topics[0].partitions[0].committed_offset, 0);
        }
        ApiKey::DescribeGroups => {
            let request = DescribeGroupsRequest::default().with_groups(vec![group()]);
            let described = client.call(version, &request).await;
            assert_eq!(described.groups[0].group_state, text("Empty"));
        }
        ApiKey::ListGroups => {
            let listed = client.call(version, &ListGroupsRequest::default()).await;
            assert_eq!(listed.groups[0].group_id, group());
        }
        ApiKey::DeleteGroups => {
            // This runs once for each version, and only the first run finds the group.
            let request = DeleteGroupsRequest::default().with_groups_names(vec![group()]);
            let deleted = client.call(version, &request).await;
            let gone = ResponseError::GroupIdNotFound.code();
            assert!([0, gone].contains(&deleted.results[0].error_code), "{deleted:?}");
        }
        key => crate::kafka::consumer_protocol::check_api(client, key, version).await,
    }
}

#[tokio::test]
async fn members_share_a_topic_and_the_lag_is_right_when_they_are_gone() {
    let (node, mut client) = node_with_topic().await;
    for _ in 0..3 {
        client.produce(crate::kafka::protocol::batch()).await;
    }
    let mut other = node.client().await;
    let (a, b) = tokio::join!(
        join_as(&mut client, 9, StrBytes::default()),
        join_as(&mut other, 2, StrBytes::default()),
    );
    assert_eq!((a.generation_id, &a.leader), (b.generation_id, &b.leader));
    assert_eq!(a.members.len() + b.members.len(), 2, "the leader is told of both");
    let assignments = tokio::join!(sync(&mut client, 5, &a), sync(&mut other, 1, &b));
    assert_eq!(assignments, (Bytes::from_static(ASSIGNMENT), Bytes::from_static(ASSIGNMENT)));

    let error = async |client: &mut Client, commit: OffsetCommitRequest| {
        client.call(8, &commit).await.topics[0].partitions[0].error_code
    };
    assert_eq!(error(&mut client, commit(Some(&a), 2)).await, 0);
    assert_eq!(error(&mut client, commit(Some(&a), 1)).await, 0, "it may go back");
    assert_eq!(committed(&mut client).await, (1, Some(text("a note"))));
    let from_outside = error(&mut client, commit(None, 0)).await;
    assert_eq!(from_outside, ResponseError::UnknownMemberId.code());

    let describe = DescribeGroupsRequest::default().with_groups(vec![group()]);
    let described = client.call(5, &describe).await.groups.remove(0);
    assert_eq!((described.group_state, described.protocol_data), (text("Stable"), text("range")));
    assert_eq!(described.members.len(), 2);
    assert!(described.members.iter().all(|member| member.member_assignment == ASSIGNMENT));
    let own = node.describe_group(GROUP).await;
    assert_eq!((own.members.len(), own.settled), (2, true));
    assert_eq!(own.members[0].topics, [TOPIC]);
    assert_eq!(own.lags[0].lag, Some(2));

    for (client, joined) in [(&mut client, &a), (&mut other, &b)] {
        let leave = LeaveGroupRequest::default().with_group_id(group());
        let left = client.call(0, &leave.with_member_id(joined.member_id.clone())).await;
        assert_eq!(left.error_code, 0);
    }
    let own = node.describe_group(GROUP).await;
    assert_eq!((own.members.len(), own.lags[0].lag), (0, Some(2)));
    let found = client.call(5, &ListGroupsRequest::default()).await.groups.remove(0);
    assert_eq!((found.group_id, found.group_state), (group(), text("Empty")));
    let seek = v1::CommitOffsetsRequest {
        group: GROUP.to_owned(),
        offsets: vec![v1::GroupOffset { topic: TOPIC.to_owned(), ..v1::GroupOffset::default() }],
        reset: true,
        ..v1::CommitOffsetsRequest::default()
    };
    node.groups().commit_offsets(seek).await.unwrap();
    assert_eq!(committed(&mut client).await.0, 0);
    node.stop_and_close().await;
}

/// The error code of a commit's first partition.
async fn error_of(client: &mut Client, commit: &OffsetCommitRequest) -> i16 {
    client.call(9, commit).await.topics[0].partitions[0].error_code
}

/// Commits as a non-member, once the group's coordinator has a leader.
async fn commit_outside(client: &mut Client, commit: &OffsetCommitRequest) -> i16 {
    client.call(3, &FindCoordinatorRequest::default().with_key(commit.group_id.0.clone())).await;
    error_of(client, commit).await
}

fn all_of(group: GroupId) -> OffsetFetchRequestGroup {
    OffsetFetchRequestGroup::default().with_group_id(group).with_topics(None)
}

#[tokio::test]
async fn offsets_and_leader_epochs_come_back_as_they_were_committed() {
    let (node, mut client) = node_with_topic().await;
    for (offset, epoch) in [(500, 7), (3, -1), (-1, -1), (-2, 0)] {
        // librdkafka commits like this after `assign` with `group.protocol=consumer`.
        let mut request = commit(None, offset).with_member_id(text("made-up"));
        request.topics[0].partitions[0].committed_leader_epoch = epoch;
        assert_eq!(commit_outside(&mut client, &request).await, 0);
        let fetch = OffsetFetchRequest::default().with_groups(vec![all_of(group())]);
        let fetched = client.call(8, &fetch).await.groups.remove(0).topics.remove(0).partitions;
        assert_eq!(
            (fetched[0].committed_offset, fetched[0].committed_leader_epoch),
            (offset, epoch)
        );
        assert_eq!(committed(&mut client).await, (offset, Some(text("a note"))));
        let own = node.describe_group(GROUP).await;
        let expected = u64::try_from(offset).ok();
        assert_eq!(own.offsets.first().map(|committed| committed.offset), expected);
        assert_eq!(own.lags[0].group_offset, expected);
    }
    let listed = client.call(5, &ListGroupsRequest::default()).await.groups.remove(0);
    assert_eq!((&*listed.group_type, &*listed.protocol_type), ("classic", ""), "a simple group");
    let joined = consume(&mut client, 1).await;
    let assigned = commit(None, 0).with_member_id(text("made-up"));
    assert_eq!(error_of(&mut client, &assigned).await, ResponseError::UnknownMemberId.code());
    leave(&mut client, joined).await;
    let listed = client.call(5, &ListGroupsRequest::default()).await.groups.remove(0);
    assert_eq!((&*listed.group_type, &*listed.protocol_type), ("classic", "consumer"));
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_repeated_group_is_answered_once() {
    let (node, mut client) = node_with_topic().await;
    assert_eq!(commit_outside(&mut client, &commit(None, 4)).await, 0);
    let named = |numbers: Vec<i32>| {
        let topic = OffsetFetchRequestTopics::default().with_name(topic_name());
        all_of(group()).with_topics(Some(vec![topic.with_partition_indexes(numbers); 2]))
    };
    let groups = [vec![named(vec![0, 0]); 50], vec![named(vec![0, 1])], vec![all_of(group()); 50]];
    let fetched = client.call(8, &OffsetFetchRequest::default().with_groups(groups.concat())).await;
    let partitions =
        fetched.groups.iter().flat_map(|group| &group.topics).flat_map(|topic| &topic.partitions);
    let offsets: Vec<_> = partitions
        .map(|partition| (partition.partition_index, partition.committed_offset))
        .collect();
    assert_eq!((fetched.groups.len(), offsets), (3, vec![(0, 4), (1, -1), (0, 4)]));

    let repeated = vec![group(); 50];
    let describe = DescribeGroupsRequest::default().with_groups(repeated.clone());
    let described = client.call(5, &describe).await.groups;
    assert_eq!((described.len(), described[0].authorized_operations), (1, i32::MIN));
    let described = client.call(5, &describe.with_include_authorized_operations(true)).await;
    // Read, delete, describe, describe-configs and alter-configs.
    assert_eq!(described.groups[0].authorized_operations, 0b1101_0100_1000);
    let describe = ConsumerGroupDescribeRequest::default().with_group_ids(repeated.clone());
    assert_eq!(client.call(1, &describe).await.groups.len(), 1);
    let deleted = client.call(2, &DeleteGroupsRequest::default().with_groups_names(repeated)).await;
    assert_eq!((deleted.results.len(), deleted.results[0].error_code), (1, 0));
    let leavers = vec![MemberIdentity::default(); 1_001];
    let leave = LeaveGroupRequest::default().with_group_id(group()).with_members(leavers);
    assert_eq!(client.call(4, &leave).await.error_code, ResponseError::InvalidRequest.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_full_table_is_reported_and_refuses_without_a_retry() {
    const PARTITIONS: i32 = 32;
    let node = single_node(Default::default()).await;
    let mut client = node.client().await;
    crate::kafka::consumer_protocol::create_topic(&mut client, TOPIC, PARTITIONS).await;
    let mut request = commit(None, 0);
    let large = OffsetCommitRequestPartition::default()
        .with_committed_metadata(Some("x".repeat(4_000).into()));
    request.topics[0].partitions =
        (0..PARTITIONS).map(|index| large.clone().with_partition_index(index)).collect();
    let coordinator = |name: &str| node_core::groups::coordinator_of(&name.parse().unwrap(), 4);
    let names = (0..2_000).map(|number| format!("old-{number}"));
    let mut groups = Vec::new();
    let mut error = 0;
    for name in names.filter(|name| coordinator(name) == coordinator(GROUP)) {
        request.group_id = GroupId(name.into());
        error = commit_outside(&mut client, &request).await;
        if error != 0 {
            break;
        }
        groups.push(request.group_id.clone());
    }
    assert_eq!(error, ResponseError::InvalidCommitOffsetSize.code());
    let offset = |partition| v1::GroupOffset {
        topic: TOPIC.to_owned(),
        partition,
        metadata: Some("x".repeat(4_000)),
        ..v1::GroupOffset::default()
    };
    let offsets = (0..PARTITIONS.unsigned_abs()).map(offset).collect();
    let own = v1::CommitOffsetsRequest {
        group: request.group_id.to_string(),
        offsets,
        ..Default::default()
    };
    let status = node.groups().commit_offsets(own).await.unwrap_err();
    let refused = quipu_proto::error_of_status(&status).unwrap();
    assert_eq!((refused.code(), refused.retriable), (v1::ErrorCode::GroupFull, false));
    let health =
        node.admin().health(v1::HealthRequest { all_nodes: true }).await.unwrap().into_inner();
    assert!(!health.healthy && health.findings[0].trouble == "table_full", "{health:?}");

    // Groups that don't fit into one response get a retriable error.
    let fetch =
        OffsetFetchRequest::default().with_groups(groups.iter().cloned().map(all_of).collect());
    let fetched = client.call(8, &fetch).await.groups;
    let ends = [fetched[0].error_code, fetched[groups.len() - 1].error_code];
    assert_eq!(ends, [0, ResponseError::CoordinatorLoadInProgress.code()]);

    groups.truncate(1);
    client.call(2, &DeleteGroupsRequest::default().with_groups_names(groups)).await;
    assert_eq!(error_of(&mut client, &request).await, 0);
    node.stop_and_close().await;
}
