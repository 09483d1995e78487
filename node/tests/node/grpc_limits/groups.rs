//! Consumer groups over gRPC: committed offsets, members, lag, and rejected requests.

use futures::StreamExt as _;
use quipu_proto::v1;
use quipu_proto::v1::ErrorCode;

use crate::kit::grpc::{append, assert_rejected, batch, error_of, node_with_topic};
use crate::kit::{TOPIC, TestNode, until};

fn offset(partition: u32, offset: u64) -> v1::GroupOffset {
    let topic = TOPIC.to_owned();
    v1::GroupOffset { topic, partition, offset, ..v1::GroupOffset::default() }
}

fn commit(group: &str, offsets: Vec<v1::GroupOffset>) -> v1::CommitOffsetsRequest {
    let group = group.to_owned();
    v1::CommitOffsetsRequest {
        group,
        offsets,
        timeout_ms: 5_000,
        ..v1::CommitOffsetsRequest::default()
    }
}

async fn commit_with_retry(node: &TestNode, request: v1::CommitOffsetsRequest) {
    // Right after the bootstrap a coordinator may have no leader yet.
    until("a commit", async || match node.groups().commit_offsets(request.clone()).await {
        Ok(_) => Some(()),
        Err(status) if error_of(&status).retriable => None,
        Err(status) => panic!("{status}"),
    })
    .await;
}

async fn fetch_offsets(node: &TestNode, group: &str, partitions: &[u32]) -> Vec<(u32, u64)> {
    let partitions = partitions.iter();
    let partitions = partitions
        .map(|partition| v1::TopicPartition { topic: TOPIC.to_owned(), partition: *partition });
    let request =
        v1::FetchOffsetsRequest { group: group.to_owned(), partitions: partitions.collect() };
    let response = node.groups().fetch_offsets(request).await.unwrap().into_inner();
    response.offsets.iter().map(|offset| (offset.partition, offset.offset)).collect()
}

/// Starts a node with `count` records in each of the topic's two partitions.
async fn with_records(count: usize) -> TestNode {
    let node = node_with_topic().await;
    for partition in 0..2 {
        let records = append(TOPIC, partition, batch(&vec!["a"; count]));
        node.log().append(records).await.unwrap();
    }
    node
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[tokio::test]
async fn what_was_committed_is_found_listed_and_deleted() {
    let node = with_records(10).await;
    commit_with_retry(&node, commit("shipping", vec![offset(0, 5), offset(1, 7)])).await;
    commit_with_retry(&node, commit("billing", vec![offset(1, 2)])).await;
    assert_eq!(fetch_offsets(&node, "shipping", &[]).await, [(0, 5), (1, 7)]);
    assert_eq!(fetch_offsets(&node, "shipping", &[1, 9, 1]).await, [(1, 7)]);
    assert_eq!(fetch_offsets(&node, "nobody", &[]).await, []);
    let all = node.groups().list_groups(v1::ListGroupsRequest::default()).await.unwrap();
    assert_eq!(all.into_inner().groups, ["billing", "shipping"]);

    let describe =
        |group: &str| v1::DescribeGroupRequest { group: group.to_owned(), with_lag: false };
    let described = node.groups().describe_group(describe("billing")).await.unwrap().into_inner();
    assert_eq!((described.leader_node, described.offsets.len()), (1, 1));
    assert!(described.offsets[0].committed_at_ms > 0);
    let one = v1::ListGroupsRequest {
        coordinators: vec![described.coordinator],
        ..v1::ListGroupsRequest::default()
    };
    let one = node.groups().list_groups(one).await.unwrap().into_inner();
    assert!(one.groups.contains(&"billing".to_owned()), "{one:?}");
    for (topic, groups) in [(TOPIC, &["billing", "shipping"][..]), ("another", &[])] {
        let readers = v1::ListGroupsRequest { topic: topic.to_owned(), ..Default::default() };
        let readers = node.groups().list_groups(readers).await.unwrap().into_inner();
        assert_eq!((readers.groups, readers.of_topic), (names(groups), true), "{topic}");
    }

    let delete = |group: &str| v1::DeleteGroupRequest { group: group.to_owned() };
    node.groups().delete_group(delete("billing")).await.unwrap();
    let gone = ErrorCode::UnknownGroup;
    assert_rejected(node.groups().delete_group(delete("billing")).await, gone, "quipu group ls");
    assert_rejected(
        node.groups().describe_group(describe("billing")).await,
        gone,
        "quipu group ls",
    );
    assert_eq!(node.metrics.group_offset_commits.get(), 2);
    node.stop().await;
}

#[tokio::test]
async fn an_offset_goes_back_only_on_purpose() {
    let node = with_records(10).await;
    commit_with_retry(&node, commit("g", vec![offset(0, 5)])).await;
    let back = node.groups().commit_offsets(commit("g", vec![offset(1, 1), offset(0, 4)])).await;
    let error = assert_rejected(back, ErrorCode::OffsetRegression, "orders/0");
    assert_eq!(error.committed_offset, Some(5));
    assert_eq!(fetch_offsets(&node, "g", &[]).await, [(0, 5)], "all of a commit or nothing");
    let reset = v1::CommitOffsetsRequest { reset: true, ..commit("g", vec![offset(0, 4)]) };
    commit_with_retry(&node, reset).await;
    assert_eq!(fetch_offsets(&node, "g", &[]).await, [(0, 4)]);
    node.stop().await;
}

#[tokio::test]
async fn a_commit_for_what_is_not_there_is_refused_as_a_whole() {
    let node = with_records(10).await;
    let none = v1::GroupOffset { topic: "none".to_owned(), ..offset(0, 1) };
    let unknown = node.groups().commit_offsets(commit("g", vec![offset(0, 1), none])).await;
    assert_rejected(unknown, ErrorCode::UnknownTopic, "quipu topic");
    let beyond = node.groups().commit_offsets(commit("g", vec![offset(0, 1), offset(2, 1)])).await;
    assert_rejected(beyond, ErrorCode::UnknownPartition, "it has 2");
    commit_with_retry(&node, commit("g", vec![offset(1, 9)])).await;
    assert_eq!(fetch_offsets(&node, "g", &[]).await, [(1, 9)]);
    node.stop().await;
}

#[tokio::test]
async fn names_and_sizes_are_checked() {
    let node = node_with_topic().await;
    let invalid = ErrorCode::InvalidArgument;
    let send = async |request| node.groups().commit_offsets(request).await;
    assert_rejected(send(commit("", vec![offset(0, 1)])).await, invalid, "group: ");
    assert_rejected(send(commit("a\nb", vec![offset(0, 1)])).await, invalid, "group: ");
    assert_rejected(send(commit("g", vec![offset(0, 1); 10_001])).await, invalid, "at most 10000");
    send(commit("widest", vec![offset(0, 0); 4_096])).await.unwrap();
    let wrong = v1::GroupOffset { topic: "a b".to_owned(), ..offset(0, 1) };
    assert_rejected(send(commit("g", vec![wrong])).await, invalid, "topic: ");
    let long = v1::GroupOffset { metadata: Some("x".repeat(4_097)), ..offset(0, 1) };
    assert_rejected(send(commit("g", vec![long])).await, invalid, "metadata: ");
    let partition = v1::TopicPartition { topic: TOPIC.to_owned(), partition: 0 };
    let many =
        v1::FetchOffsetsRequest { group: "g".to_owned(), partitions: vec![partition; 10_001] };
    assert_rejected(node.groups().fetch_offsets(many).await, invalid, "partitions: ");
    node.stop().await;
}

fn join_request(group: &str, member_id: &str) -> v1::GroupHeartbeatRequest {
    v1::GroupHeartbeatRequest {
        group: group.to_owned(),
        member_id: member_id.to_owned(),
        topics: vec![TOPIC.to_owned()],
        ..v1::GroupHeartbeatRequest::default()
    }
}

async fn heartbeat(
    node: &TestNode,
    request: v1::GroupHeartbeatRequest,
) -> v1::GroupHeartbeatResponse {
    until("a heartbeat response", async || {
        match node.groups().group_heartbeat(request.clone()).await {
            Ok(response) => Some(response.into_inner()),
            Err(status) if error_of(&status).retriable => None,
            Err(status) => panic!("{status}"),
        }
    })
    .await
}

#[tokio::test]
async fn an_invalid_heartbeat_is_rejected_with_the_reason() {
    let node = node_with_topic().await;
    let invalid = ErrorCode::InvalidArgument;
    let send = async |request| node.groups().group_heartbeat(request).await;
    let fine = || join_request("g", "m");
    assert_rejected(send(join_request("", "m")).await, invalid, "group: ");
    assert_rejected(send(join_request("g", "")).await, invalid, "member_id: ");
    assert_rejected(send(join_request("g", "a b")).await, invalid, "member_id: ");
    let none = v1::GroupHeartbeatRequest { topics: Vec::new(), ..fine() };
    assert_rejected(send(none).await, invalid, "the subscription is empty");
    let wrong = v1::GroupHeartbeatRequest { topics: vec!["a b".to_owned()], ..fine() };
    assert_rejected(send(wrong).await, invalid, "topic: ");
    let many = (0..1_001).map(|number| format!("t{number}")).collect();
    let many = v1::GroupHeartbeatRequest { topics: many, ..fine() };
    assert_rejected(send(many).await, invalid, "at most 1000 topics");
    let short = v1::GroupHeartbeatRequest { session_timeout_ms: 10, ..fine() };
    assert_rejected(send(short).await, invalid, "session time-out");
    let long = v1::GroupHeartbeatRequest { rebalance_timeout_ms: u32::MAX, ..fine() };
    assert_rejected(send(long).await, invalid, "rebalance time-out");
    let strange = v1::GroupHeartbeatRequest { generation: -3, ..fine() };
    assert_rejected(send(strange).await, invalid, "generation: -3");
    let leaves = v1::GroupHeartbeatRequest { generation: -2, ..fine() };
    assert_rejected(send(leaves).await, invalid, "instance_id");
    let long = v1::GroupHeartbeatRequest { client: "x".repeat(256), ..fine() };
    assert_rejected(send(long).await, invalid, "client's name");
    node.stop().await;
}

#[tokio::test]
async fn a_member_is_described_and_a_non_member_is_rejected() {
    let node = with_records(10).await;
    let request = v1::GroupHeartbeatRequest {
        client: "a test".to_owned(),
        instance_id: "pod-1".to_owned(),
        ..join_request("g", "m")
    };
    let response = heartbeat(&node, request.clone()).await;
    assert!(response.generation > 0 && response.heartbeat_interval_ms == 3_000);
    let [assigned] = &response.assignment.expect("its first").partitions[..] else {
        panic!("one topic")
    };
    assert_eq!((assigned.topic.as_str(), &assigned.partitions[..]), (TOPIC, &[0, 1][..]));

    let describe = v1::DescribeGroupRequest { group: "g".to_owned(), with_lag: false };
    let described = node.groups().describe_group(describe).await.unwrap().into_inner();
    assert!(described.settled);
    let [member] = &described.members[..] else { panic!("one member") };
    assert_eq!((member.client.as_str(), member.instance_id.as_str()), ("a test", "pod-1"));
    assert_eq!(member.generation, response.generation);
    assert!(member.joined_at_ms > 0 && member.session_timeout_ms == 10_000);

    let send = async |request| node.groups().group_heartbeat(request).await;
    let unknown = v1::GroupHeartbeatRequest { generation: 1, ..join_request("g", "other") };
    assert_rejected(send(unknown).await, ErrorCode::UnknownMember, "new member id");
    let unknown = v1::GroupHeartbeatRequest { generation: -1, ..join_request("none", "m") };
    assert_rejected(send(unknown).await, ErrorCode::UnknownGroup, "quipu group ls");
    let future = v1::GroupHeartbeatRequest { generation: 99, ..request };
    let error = assert_rejected(send(future).await, ErrorCode::GroupMemberFenced, "new member id");
    assert_eq!(error.generation, Some(response.generation));
    let delete = v1::DeleteGroupRequest { group: "g".to_owned() };
    let busy = ErrorCode::GroupNotEmpty;
    assert_rejected(node.groups().delete_group(delete).await, busy, "1 members");
    assert_rejected(
        node.groups().commit_offsets(commit("g", vec![offset(0, 1)])).await,
        busy,
        "members",
    );
    let by_member = v1::CommitOffsetsRequest {
        member_id: "m".to_owned(),
        generation: response.generation,
        ..commit("g", vec![offset(0, 1)])
    };
    commit_with_retry(&node, by_member).await;
    assert_eq!(fetch_offsets(&node, "g", &[]).await, [(0, 1)]);
    node.stop().await;
}

#[tokio::test]
async fn a_commit_beyond_the_end_is_rejected_with_the_end_offset() {
    let node = with_records(3).await;
    commit_with_retry(&node, commit("g", vec![offset(0, 3)])).await;
    let both = commit("g", vec![offset(0, 3), offset(1, 4)]);
    let error = assert_rejected(
        node.groups().commit_offsets(both.clone()).await,
        ErrorCode::OffsetBeyondEnd,
        "offset 4 of orders/1",
    );
    assert_eq!(error.high_watermark, Some(3));
    let reset = v1::CommitOffsetsRequest { reset: true, ..both };
    assert_rejected(
        node.groups().commit_offsets(reset).await,
        ErrorCode::OffsetBeyondEnd,
        "its end, 3",
    );
    assert_eq!(fetch_offsets(&node, "g", &[]).await, [(0, 3)], "all of a commit or nothing");
    node.stop().await;
}

#[tokio::test]
async fn the_lag_is_measured_from_the_end_offsets_with_and_without_members() {
    let node = with_records(5).await;
    let describe = async |group: &str| {
        let request = v1::DescribeGroupRequest { group: group.to_owned(), with_lag: true };
        // On a busy machine the end offset may not be known in time.
        until("the lag", async || {
            let described = node.groups().describe_group(request.clone()).await.unwrap();
            let lags = described.into_inner().lags;
            lags.iter().all(|lag| lag.lag.is_some()).then_some(lags)
        })
        .await
    };
    commit_with_retry(&node, commit("dead", vec![offset(1, 2)])).await;
    let lags = describe("dead").await;
    let [lag] = &lags[..] else { panic!("{lags:?}") };
    assert_eq!((lag.partition, lag.group_offset, lag.high_watermark), (1, Some(2), Some(5)));
    assert_eq!((lag.lag, lag.log_start_offset, lag.member_id.as_str()), (Some(3), Some(0), ""));
    until("the time lag to grow", async || (describe("dead").await[0].lag_ms? > 20).then_some(()))
        .await;
    commit_with_retry(&node, commit("dead", vec![offset(1, 5)])).await;
    let lags = describe("dead").await;
    assert_eq!((lags[0].lag, lags[0].lag_ms), (Some(0), Some(0)));

    // A member's partitions have a lag even before it commits.
    heartbeat(&node, join_request("alive", "m")).await;
    let lags = describe("alive").await;
    let rows: Vec<_> =
        lags.iter().map(|lag| (lag.partition, lag.group_offset, lag.lag, &lag.member_id)).collect();
    let member = "m".to_owned();
    assert_eq!(rows, [(0, None, Some(5), &member), (1, None, Some(5), &member)]);
    node.stop().await;
}

#[tokio::test]
async fn groups_are_listed_in_pages() {
    let node = with_records(1).await;
    let names: Vec<String> = (0..7).map(|number| format!("group-{number}")).collect();
    for name in &names {
        commit_with_retry(&node, commit(name, vec![offset(0, 1)])).await;
    }
    let list = async |after: &str, limit| {
        let request =
            v1::ListGroupsRequest { after: after.to_owned(), limit, ..Default::default() };
        let page = node.groups().list_groups(request).await.unwrap().into_inner();
        (page.groups, page.more)
    };
    assert_eq!(list("", 0).await, (names.clone(), false));
    assert_eq!(list("", 3).await, (names[..3].to_vec(), true));
    assert_eq!(list("group-2", 3).await, (names[3..6].to_vec(), true));
    assert_eq!(list("group-5", 3).await, (names[6..].to_vec(), false));
    assert_eq!(list("group-3", 3).await, (names[4..].to_vec(), false));
    assert_eq!(list("zzz", 3).await, (Vec::new(), false));
    let wrong = v1::ListGroupsRequest { after: "a\nb".to_owned(), ..Default::default() };
    assert_rejected(node.groups().list_groups(wrong).await, ErrorCode::InvalidArgument, "group: ");
    node.stop().await;
}

#[tokio::test]
async fn a_member_that_lost_its_instance_or_partition_gets_a_specific_error() {
    let node = with_records(3).await;
    let named = |id: &str| v1::GroupHeartbeatRequest {
        instance_id: "pod-1".to_owned(),
        ..join_request("named", id)
    };
    let first = heartbeat(&node, named("a")).await;
    let second = heartbeat(&node, named("b")).await;
    let send = async |request| node.groups().group_heartbeat(request).await;
    let older = v1::GroupHeartbeatRequest { generation: first.generation, ..named("a") };
    assert_rejected(send(older).await, ErrorCode::GroupInstanceFenced, "another process");
    let by = |id: &str, generation| v1::CommitOffsetsRequest {
        member_id: id.to_owned(),
        generation,
        ..commit("named", vec![offset(0, 1)])
    };
    let commit_by = async |request| node.groups().commit_offsets(request).await;
    let fenced = commit_by(by("a", first.generation)).await;
    assert_rejected(fenced, ErrorCode::UnknownMember, "new member id");
    commit_by(by("b", second.generation)).await.unwrap();

    // The second member owns at most one of the two partitions.
    let one = heartbeat(&node, join_request("shared", "one")).await;
    let two = heartbeat(&node, join_request("shared", "two")).await;
    let not_its_own = v1::CommitOffsetsRequest {
        member_id: "two".to_owned(),
        generation: two.generation,
        ..commit("shared", vec![offset(0, 1), offset(1, 1)])
    };
    assert_rejected(commit_by(not_its_own).await, ErrorCode::PartitionNotOwned, "does not own");
    assert!(two.generation > one.generation);
    let non_member = v1::CommitOffsetsRequest {
        member_id: "nobody".to_owned(),
        generation: 1,
        ..commit("shared", vec![offset(0, 1)])
    };
    assert_rejected(commit_by(non_member).await, ErrorCode::UnknownMember, "no such member");
    assert_eq!(fetch_offsets(&node, "shared", &[]).await, []);
    node.stop().await;
}

#[tokio::test]
async fn a_group_of_ten_thousand_members_is_refused_and_goes_on() {
    const WANTED: usize = 1_020;
    let node = node_with_topic().await;
    let first = v1::GroupHeartbeatRequest {
        session_timeout_ms: 600_000,
        ..join_request("crowd", "member-0")
    };
    heartbeat(&node, first).await;
    let join = |number: usize| {
        let mut groups = node.groups();
        // No member may expire before all have joined.
        let request = v1::GroupHeartbeatRequest {
            session_timeout_ms: 600_000,
            ..join_request("crowd", &format!("member-{number}"))
        };
        async move { groups.group_heartbeat(request).await }
    };
    // 10,000 members would be rejected just like these twenty, but would take longer.
    let joined: Vec<_> =
        futures::stream::iter((1..WANTED).map(join)).buffer_unordered(64).collect().await;
    let (accepted, rejections): (Vec<_>, Vec<_>) = joined.into_iter().partition(Result::is_ok);
    assert_eq!((accepted.len(), rejections.len()), (999, 20));
    for rejection in rejections {
        assert_rejected(rejection, ErrorCode::GroupFull, "has 1000 members, and no group has more");
    }
    let describe = v1::DescribeGroupRequest { group: "crowd".to_owned(), with_lag: false };
    let described = node.groups().describe_group(describe).await.unwrap().into_inner();
    assert_eq!(described.members.len(), 1_000);
    node.stop().await;
}
