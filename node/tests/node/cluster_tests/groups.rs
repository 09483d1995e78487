//! Consumer groups through the gRPC API: assignment, session expiry, fencing and coordinator
//! failover.

use std::collections::BTreeSet;

use quipu_proto::error_of_status;
use quipu_proto::v1;
use quipu_proto::v1::ErrorCode;
use quipu_proto::v1::groups_client::GroupsClient;

use super::*;
use node_runtime::env::random_uuid;

const GROUP: &str = "billing";

/// The client-side state of a group member.
struct Consumer {
    request: v1::GroupHeartbeatRequest,
}

impl Consumer {
    fn new(topics: &[&str]) -> Consumer {
        Consumer {
            request: v1::GroupHeartbeatRequest {
                group: GROUP.to_owned(),
                member_id: random_uuid().to_string(),
                session_timeout_ms: 2_000,
                topics: topics.iter().map(ToString::to_string).collect(),
                ..v1::GroupHeartbeatRequest::default()
            },
        }
    }

    fn owned(&self) -> BTreeSet<(String, u32)> {
        let parts = self.request.owned.iter();
        parts
            .flat_map(|owned| owned.partitions.iter().map(|one| (owned.topic.clone(), *one)))
            .collect()
    }

    /// Sends a heartbeat, and adopts the generation and assignment of the response.
    async fn send_heartbeat(&mut self, nodes: &[TestNode]) -> Result<(), ErrorCode> {
        let response = heartbeat(nodes, &self.request).await?;
        self.request.generation = response.generation;
        if let Some(assignment) = response.assignment {
            assert!(assignment.partitions.iter().all(|assigned| assigned.topic_id.len() == 16));
            self.request.owned = assignment.partitions;
        }
        Ok(())
    }

    async fn commit(
        &self,
        nodes: &[TestNode],
        partition: u32,
        offset: u64,
    ) -> Result<(), ErrorCode> {
        let offset = v1::GroupOffset {
            topic: "t".to_owned(),
            partition,
            offset,
            ..v1::GroupOffset::default()
        };
        let request = v1::CommitOffsetsRequest {
            group: GROUP.to_owned(),
            offsets: vec![offset],
            member_id: self.request.member_id.clone(),
            generation: self.request.generation,
            ..v1::CommitOffsetsRequest::default()
        };
        on_leader(nodes, async |address| {
            let mut groups = GroupsClient::connect(address).await.map_err(|_| None)?;
            let response = groups.commit_offsets(request.clone()).await;
            response
                .map(|response| response.into_inner())
                .map_err(|status| error_of_status(&status))
        })
        .await
        .map(|_| ())
    }
}

/// Sends a call to each node in turn, until one succeeds or returns a non-retriable error.
async fn on_leader<T>(
    nodes: &[TestNode],
    mut call: impl AsyncFnMut(String) -> Result<T, Option<v1::Error>>,
) -> Result<T, ErrorCode> {
    until("a coordinator's leader", async || {
        for node in nodes {
            match call(format!("http://{}", node.address)).await {
                Ok(response) => return Some(Ok(response)),
                Err(error) => {
                    if let Some(error) = error.filter(|error| !error.retriable) {
                        return Some(Err(error.code()));
                    }
                }
            }
        }
        None
    })
    .await
}

async fn seven_records(nodes: &[TestNode], partition: u32) {
    for number in 0..7 {
        append(nodes, "t", partition, &format!("value {number}")).await;
    }
}

async fn heartbeat(
    nodes: &[TestNode],
    request: &v1::GroupHeartbeatRequest,
) -> Result<v1::GroupHeartbeatResponse, ErrorCode> {
    on_leader(nodes, async |address| {
        let mut groups = GroupsClient::connect(address).await.map_err(|_| None)?;
        let response = groups.group_heartbeat(request.clone()).await;
        response.map(|response| response.into_inner()).map_err(|status| error_of_status(&status))
    })
    .await
}

async fn describe(nodes: &[TestNode]) -> v1::DescribeGroupResponse {
    let request = v1::DescribeGroupRequest { group: GROUP.to_owned(), with_lag: false };
    on_leader(nodes, async |address| {
        let mut groups = GroupsClient::connect(address).await.map_err(|_| None)?;
        let response = groups.describe_group(request.clone()).await;
        response.map(|response| response.into_inner()).map_err(|status| error_of_status(&status))
    })
    .await
    .expect("a group")
}

/// Sends heartbeats from all consumers until each has its target assignment.
async fn settle(nodes: &[TestNode], consumers: &mut [&mut Consumer]) {
    until("the group to settle", async || {
        for consumer in consumers.iter_mut() {
            consumer.send_heartbeat(nodes).await.expect("a member");
        }
        let described = describe(nodes).await;
        let known = |consumer: &&mut Consumer| {
            let id = &consumer.request.member_id;
            let member = described.members.iter().find(|member| member.member_id == *id);
            member.is_some_and(|member| member.generation == consumer.request.generation)
        };
        (described.settled
            && described.members.len() == consumers.len()
            && consumers.iter().all(known))
        .then_some(())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn members_share_the_partitions_and_take_over_from_one_that_leaves_or_expires() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 6, TopicConfig::default()).await;
    let mut a = Consumer::new(&["t"]);
    let mut b = Consumer::new(&["t"]);
    let mut c = Consumer::new(&["t"]);
    a.send_heartbeat(&nodes).await.expect("it joins");
    assert_eq!(a.owned().len(), 6, "the first has all at once");
    settle(&nodes, &mut [&mut a, &mut b, &mut c]).await;
    for consumer in [&a, &b, &c] {
        assert_eq!(consumer.owned().len(), 2);
    }
    let all: BTreeSet<_> = [&a, &b, &c].into_iter().flat_map(Consumer::owned).collect();
    assert_eq!(all.len(), 6, "each partition has one owner");

    // Only the owner can commit for a partition: neither another member nor a non-member can.
    let (_, partition) = a.owned().pop_first().expect("two partitions");
    seven_records(&nodes, partition).await;
    assert_eq!(a.commit(&nodes, partition, 5).await, Ok(()));
    assert_eq!(b.commit(&nodes, partition, 6).await, Err(ErrorCode::PartitionNotOwned));
    let outsider = Consumer { request: v1::GroupHeartbeatRequest::default() };
    assert_eq!(outsider.commit(&nodes, partition, 6).await, Err(ErrorCode::GroupNotEmpty));

    // One member leaves. The others take over its partitions at once and keep their own.
    let kept_a = a.owned();
    let kept_b = b.owned();
    let leave = v1::GroupHeartbeatRequest { generation: -1, ..c.request.clone() };
    heartbeat(&nodes, &leave).await.expect("it leaves");
    settle(&nodes, &mut [&mut a, &mut b]).await;
    assert_eq!((a.owned().len(), b.owned().len()), (3, 3));
    assert!(a.owned().is_superset(&kept_a) && b.owned().is_superset(&kept_b));

    // One member stops its heartbeats. It expires after its session timeout, and its later requests
    // are rejected.
    let silent_since = Instant::now();
    until("its expiry", async || {
        a.send_heartbeat(&nodes).await.expect("a member");
        (a.owned().len() == 6).then_some(())
    })
    .await;
    let waited = silent_since.elapsed();
    assert!(waited > Duration::from_millis(1_500), "after its session: {waited:?}");
    assert_eq!(b.commit(&nodes, partition, 7).await, Err(ErrorCode::UnknownMember));
    assert_eq!(b.send_heartbeat(&nodes).await, Err(ErrorCode::UnknownMember));
    assert_eq!(describe(&nodes).await.offsets[0].offset, 5);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_group_goes_on_when_its_coordinator_moves() {
    let root = tempfile::tempdir().expect("a directory");
    let mut nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 4, TopicConfig::default()).await;
    let mut a = Consumer::new(&["t"]);
    let mut b = Consumer::new(&["t"]);
    let mut zombie = Consumer::new(&["t"]);
    zombie.send_heartbeat(&nodes).await.expect("it joins");
    let leave = v1::GroupHeartbeatRequest { generation: -1, ..zombie.request.clone() };
    heartbeat(&nodes, &leave).await.expect("it leaves");
    settle(&nodes, &mut [&mut a, &mut b]).await;
    let before = (a.owned(), a.request.generation, b.owned(), b.request.generation);
    let (_, partition) = a.owned().pop_first().expect("two partitions");
    seven_records(&nodes, partition).await;
    assert_eq!(a.commit(&nodes, partition, 5).await, Ok(()));

    let coordinator = describe(&nodes).await.leader_node;
    let leader_index = nodes.iter().position(|node| node.cluster_node().label().0 == coordinator);
    let stopped = nodes.remove(leader_index.expect("one of them leads"));
    stopped.stop().await;

    assert_eq!(zombie.commit(&nodes, partition, 6).await, Err(ErrorCode::UnknownMember));
    assert_eq!(a.commit(&nodes, partition, 7).await, Ok(()));
    settle(&nodes, &mut [&mut a, &mut b]).await;
    assert_eq!(before, (a.owned(), a.request.generation, b.owned(), b.request.generation));
    let described = describe(&nodes).await;
    assert_ne!(described.leader_node, coordinator);
    assert_eq!(described.offsets[0].offset, 7);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_long_polling_heartbeat_returns_on_a_change_and_writes_no_entry() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = three_nodes(root.path()).await;
    create_topic(&nodes[0], "t", 2, TopicConfig::default()).await;
    let mut a = Consumer::new(&["t", "later"]);
    a.request.session_timeout_ms = 30_000;
    settle(&nodes, &mut [&mut a]).await;
    let coordinator = describe(&nodes).await.coordinator;
    let entries = || {
        let replica = |node: &TestNode| {
            let group = node_core::ids::GroupId(coordinator);
            node.cluster_node().registry().replica(group)?.raft().summary().last_index
        };
        nodes.iter().filter_map(replica).max()
    };
    let before = entries();
    for _ in 0..20 {
        a.send_heartbeat(&nodes).await.expect("a member");
    }
    assert_eq!(entries(), before, "nothing changed, so nothing is logged");

    let mut long_polling = Consumer { request: a.request.clone() };
    long_polling.request.max_wait_ms = 10_000;
    let started = Instant::now();
    let (elapsed, ()) = tokio::join!(
        async {
            long_polling.send_heartbeat(&nodes).await.expect("a member");
            started.elapsed()
        },
        create_topic(&nodes[1], "later", 1, TopicConfig::default()),
    );
    assert!(elapsed < Duration::from_secs(9), "a new topic is found: {elapsed:?}");
    assert!(long_polling.owned().contains(&("later".to_owned(), 0)));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_restart_with_an_instance_id_keeps_the_partitions_and_fences_the_older_process() {
    let root = tempfile::tempdir().expect("a directory");
    let nodes = vec![start(1, free_port(), root.path(), &[]).await];
    form_cluster(&nodes).await;
    create_unreplicated_topic(&nodes[0], "t", 4, TopicConfig::default()).await;
    let named = || {
        let mut consumer = Consumer::new(&["t"]);
        consumer.request.instance_id = "pod-b".to_owned();
        consumer
    };
    let mut a = Consumer::new(&["t"]);
    let mut b = named();
    settle(&nodes, &mut [&mut a, &mut b]).await;
    let before = (a.request.generation, b.owned());

    let temporary_leave = v1::GroupHeartbeatRequest { generation: -2, ..b.request.clone() };
    heartbeat(&nodes, &temporary_leave).await.expect("it leaves for a moment");
    let mut again = named();
    again.send_heartbeat(&nodes).await.expect("it is back");
    assert_eq!((a.request.generation, again.owned()), before);

    let mut twin = named();
    twin.send_heartbeat(&nodes).await.expect("it takes over");
    assert_eq!(again.send_heartbeat(&nodes).await, Err(ErrorCode::GroupInstanceFenced));
    settle(&nodes, &mut [&mut a, &mut twin]).await;

    // A running consumer nearly always has a long-polling heartbeat in flight, which must be fenced
    // too.
    for _ in 0..5 {
        twin.request.session_timeout_ms = 30_000;
        twin.request.max_wait_ms = 0;
        settle(&nodes, &mut [&mut a, &mut twin]).await;
        twin.request.max_wait_ms = 10_000;
        let mut next = named();
        let (older, newer) = tokio::join!(twin.send_heartbeat(&nodes), async {
            describe(&nodes).await;
            next.send_heartbeat(&nodes).await
        });
        assert_eq!((older, newer), (Err(ErrorCode::GroupInstanceFenced), Ok(())));
        twin = next;
    }
}
