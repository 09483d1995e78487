//! A consumer that names its rack reads from the replica that stands there.

use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, MetadataRequest, MetadataResponse};
use node::config::NodeConfig;
use quipu_proto::v1;
use tokio::time::{Instant, sleep};

use crate::groups::text;
use crate::protocol::list_offsets;
use crate::running::{Client, Running, fetch, topic_name};

const RACKS: [&str; 3] = ["a", "b", "c"];
/// What ListOffsets calls the ends of a log.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

async fn metadata(client: &mut Client) -> MetadataResponse {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name()));
    client.call(12, &MetadataRequest::default().with_topics(Some(vec![topic]))).await
}

/// Everything from an offset on, for a reader in a rack.
async fn read(client: &mut Client, rack: &'static str, offset: i64, wait_ms: i32) -> PartitionData {
    let request = fetch(offset).with_rack_id(text(rack)).with_min_bytes(1);
    let mut answer = client.call(12, &request.with_max_wait_ms(wait_ms)).await;
    answer.responses.remove(0).partitions.remove(0)
}

/// A follower does so, too: it asks the leader.
async fn tells_where_the_log_begins_and_ends(client: &mut Client) {
    for (timestamp, offset) in [(EARLIEST, 0), (LATEST, 1)] {
        let mut told = client.call(7, &list_offsets(timestamp)).await;
        let told = told.topics.remove(0).partitions.remove(0);
        assert_eq!((told.error_code, told.offset), (0, offset));
    }
}

fn has_records(data: &PartitionData) -> bool {
    data.records.as_ref().is_some_and(|records| !records.is_empty())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_names_the_replica_in_the_readers_rack_and_that_one_serves() {
    let mut nodes = Vec::new();
    for (number, rack) in (1..).zip(RACKS) {
        let config = NodeConfig {
            node_id: number,
            rack: Some(rack.parse().unwrap()),
            ..NodeConfig::default()
        };
        nodes.push(Running::boot(config).await);
    }
    let addresses: Vec<String> = nodes.iter().map(|node| node.listen.clone()).collect();
    nodes[0].admin().init_cluster(v1::InitClusterRequest { addresses }).await.unwrap();
    let mut clients = join_all(nodes.iter().map(Running::client)).await;
    let topic = CreatableTopic::default().with_name(topic_name()).with_num_partitions(1);
    let request = CreateTopicsRequest::default();
    let request = request.with_topics(vec![topic.with_replication_factor(3)]);
    assert_eq!(clients[0].call(7, &request).await.topics[0].error_code, 0);
    // Racks are told after the cluster was made.
    let told = loop {
        let told = metadata(&mut clients[0]).await;
        let leader = told.topics[0].partitions[0].leader_id;
        if leader.0 > 0 && told.brokers.iter().filter(|it| it.rack.is_some()).count() == 3 {
            break told;
        }
        sleep(Duration::from_millis(50)).await;
    };
    let place = |broker: BrokerId| {
        let port = |it: &Running| it.kafka.rsplit_once(':').unwrap().1.parse().ok();
        let broker = told.brokers.iter().find(|it| it.node_id == broker).unwrap();
        nodes.iter().position(|it| port(it) == Some(broker.port)).unwrap()
    };
    let leader = told.topics[0].partitions[0].leader_id;
    let at = place(leader);
    let follower = told.brokers.iter().find(|it| it.node_id != leader).unwrap();
    let near = place(follower.node_id);
    assert_eq!(clients[at].produce(crate::protocol::batch()).await.error_code, 0);

    // Its own rack's readers the leader serves itself, and those of a rack without a replica.
    assert!(has_records(&read(&mut clients[at], RACKS[at], 0, 0).await));
    assert!(has_records(&read(&mut clients[at], "elsewhere", 0, 0).await));
    let asked = Instant::now();
    let sent = loop {
        let sent = read(&mut clients[at], RACKS[near], 0, 0).await;
        // The follower may not have it yet.
        if sent.preferred_read_replica != BrokerId(-1) || asked.elapsed().as_secs() > 20 {
            break sent;
        }
    };
    assert_eq!((sent.preferred_read_replica, sent.error_code), (follower.node_id, 0));
    assert!(!has_records(&sent));

    // Only the leader can tell a reader that there is no such offset.
    let beyond = read(&mut clients[at], RACKS[near], 99, 0).await;
    assert_eq!(beyond.error_code, ResponseError::OffsetOutOfRange.code());

    let waited = read(&mut clients[near], RACKS[near], 0, 20_000).await;
    assert!(has_records(&waited), "{waited:?}");
    assert_eq!((waited.preferred_read_replica, waited.high_watermark), (BrokerId(-1), 1));
    let without = clients[near].fetch(0).await;
    assert_eq!(without.error_code, ResponseError::NotLeaderOrFollower.code());
    tells_where_the_log_begins_and_ends(&mut clients[near]).await;
    // It waits for what comes next as the leader does.
    let (mut follower, mut leader) = (clients.remove(near.max(at)), clients.remove(near.min(at)));
    if near < at {
        std::mem::swap(&mut follower, &mut leader);
    }
    let next = async {
        sleep(Duration::from_millis(100)).await;
        leader.produce(crate::protocol::batch()).await
    };
    let begun = Instant::now();
    let (next, produced) = tokio::join!(read(&mut follower, RACKS[near], 1, 20_000), next);
    assert_eq!((produced.error_code, has_records(&next)), (0, true));
    assert!(begun.elapsed() < Duration::from_secs(10), "it did not wait for its time to end");
    for node in nodes {
        node.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_names_a_leader_among_its_brokers_even_during_an_election() {
    let like = |node_id| Running::boot(NodeConfig { node_id, ..NodeConfig::default() });
    let mut nodes = join_all((1..=3).map(like)).await;
    let addresses: Vec<String> = nodes.iter().map(|node| node.listen.clone()).collect();
    nodes[0].admin().init_cluster(v1::InitClusterRequest { addresses }).await.unwrap();
    let mut clients = join_all(nodes.iter().map(Running::client)).await;
    let topic = CreatableTopic::default().with_name(topic_name()).with_num_partitions(6);
    let request =
        CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(3)]);
    assert_eq!(clients[0].call(7, &request).await.topics[0].error_code, 0);
    let mut doomed = nodes.pop();
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let asked = Instant::now();
        let told = metadata(&mut clients[0]).await;
        let is_broker = |id| told.brokers.iter().any(|broker| broker.node_id == id);
        let is_led = told.topics[0].partitions.iter().all(|it| is_broker(it.leader_id));
        if doomed.is_none() {
            assert!(is_led || asked.elapsed() >= node::limits::KAFKA_LEADERS_WITHIN, "{told:?}");
            if is_led && told.brokers.len() == 2 {
                break;
            }
        }
        if let Some(node) = doomed.take_if(|_| is_led && told.brokers.len() == 3) {
            node.crash().await;
        }
        assert!(Instant::now() < deadline, "{told:?}");
    }
    join_all(nodes.into_iter().map(Running::stop)).await;
}
