//! Fetching from followers (KIP-392): a consumer that sends its rack reads from the replica in it.

use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::fetch_response::PartitionData;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{BrokerId, CreateTopicsRequest, MetadataRequest, MetadataResponse};
use node::config::NodeConfig;

use tokio::time::{Instant, sleep};

use crate::kafka::groups::text;
use crate::kafka::protocol::list_offsets;
use crate::kit::kafka::{Client, fetch, fresh_node, topic_name};
use crate::kit::{TestNode, init_cluster};

const RACKS: [&str; 3] = ["a", "b", "c"];
/// The special timestamps of ListOffsets for the start and the end of a log.
const EARLIEST: i64 = -2;
const LATEST: i64 = -1;

async fn metadata(client: &mut Client) -> MetadataResponse {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name()));
    client.call(12, &MetadataRequest::default().with_topics(Some(vec![topic]))).await
}

/// Fetches from `offset` as a consumer in `rack`.
async fn read(client: &mut Client, rack: &'static str, offset: i64, wait_ms: i32) -> PartitionData {
    let request = fetch(offset).with_rack_id(text(rack)).with_min_bytes(1);
    let mut response = client.call(12, &request.with_max_wait_ms(wait_ms)).await;
    response.responses.remove(0).partitions.remove(0)
}

/// Checks ListOffsets for both ends of the log. A follower gets them from the leader.
async fn check_list_offsets(client: &mut Client) {
    for (timestamp, offset) in [(EARLIEST, 0), (LATEST, 1)] {
        let mut response = client.call(7, &list_offsets(timestamp)).await;
        let response = response.topics.remove(0).partitions.remove(0);
        assert_eq!((response.error_code, response.offset), (0, offset));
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
        nodes.push(fresh_node(config).await);
    }
    init_cluster(&nodes).await;
    let mut clients = join_all(nodes.iter().map(TestNode::client)).await;
    let topic = CreatableTopic::default().with_name(topic_name()).with_num_partitions(1);
    let request = CreateTopicsRequest::default();
    let request = request.with_topics(vec![topic.with_replication_factor(3)]);
    assert_eq!(clients[0].call(7, &request).await.topics[0].error_code, 0);
    // Nodes register their racks after the bootstrap.
    let response = loop {
        let response = metadata(&mut clients[0]).await;
        let leader = response.topics[0].partitions[0].leader_id;
        if leader.0 > 0
            && response.brokers.iter().filter(|broker| broker.rack.is_some()).count() == 3
        {
            break response;
        }
        sleep(Duration::from_millis(50)).await;
    };
    let index_of = |broker: BrokerId| {
        let port = |node: &TestNode| {
            Some(node.kafka_address.as_ref()?.rsplit_once(':')?.1.parse().unwrap())
        };
        let broker = response.brokers.iter().find(|known| known.node_id == broker).unwrap();
        nodes.iter().position(|node| port(node) == Some(broker.port)).unwrap()
    };
    let leader = response.topics[0].partitions[0].leader_id;
    let leader_index = index_of(leader);
    let follower = response.brokers.iter().find(|broker| broker.node_id != leader).unwrap();
    let follower_index = index_of(follower.node_id);
    assert_eq!(clients[leader_index].produce(crate::kafka::protocol::batch()).await.error_code, 0);

    // The leader itself serves consumers in its own rack, and in racks without a replica.
    assert!(has_records(&read(&mut clients[leader_index], RACKS[leader_index], 0, 0).await));
    assert!(has_records(&read(&mut clients[leader_index], "elsewhere", 0, 0).await));
    let started = Instant::now();
    let redirect = loop {
        let redirect = read(&mut clients[leader_index], RACKS[follower_index], 0, 0).await;
        // The follower may not have the record yet.
        if redirect.preferred_read_replica != BrokerId(-1) || started.elapsed().as_secs() > 20 {
            break redirect;
        }
    };
    assert_eq!((redirect.preferred_read_replica, redirect.error_code), (follower.node_id, 0));
    assert!(!has_records(&redirect));

    // Only the leader can report that an offset is out of range.
    let beyond = read(&mut clients[leader_index], RACKS[follower_index], 99, 0).await;
    assert_eq!(beyond.error_code, ResponseError::OffsetOutOfRange.code());

    let waited = read(&mut clients[follower_index], RACKS[follower_index], 0, 20_000).await;
    assert!(has_records(&waited), "{waited:?}");
    assert_eq!((waited.preferred_read_replica, waited.high_watermark), (BrokerId(-1), 1));
    let without = clients[follower_index].fetch(0).await;
    assert_eq!(without.error_code, ResponseError::NotLeaderOrFollower.code());
    check_list_offsets(&mut clients[follower_index]).await;
    // A fetch on the follower waits for new records, as it does on the leader.
    let (mut follower, mut leader) = (
        clients.remove(follower_index.max(leader_index)),
        clients.remove(follower_index.min(leader_index)),
    );
    if follower_index < leader_index {
        std::mem::swap(&mut follower, &mut leader);
    }
    let next = async {
        sleep(Duration::from_millis(100)).await;
        leader.produce(crate::kafka::protocol::batch()).await
    };
    let begun = Instant::now();
    let (next, produced) =
        tokio::join!(read(&mut follower, RACKS[follower_index], 1, 20_000), next);
    assert_eq!((produced.error_code, has_records(&next)), (0, true));
    assert!(begun.elapsed() < Duration::from_secs(10), "it did not wait for its time to end");
    for node in nodes {
        node.stop_and_close().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metadata_names_a_leader_among_its_brokers_even_during_an_election() {
    let start_node = |node_id| fresh_node(NodeConfig { node_id, ..NodeConfig::default() });
    let mut nodes = join_all((1..=3).map(start_node)).await;
    init_cluster(&nodes).await;
    let mut clients = join_all(nodes.iter().map(TestNode::client)).await;
    let topic = CreatableTopic::default().with_name(topic_name()).with_num_partitions(6);
    let request =
        CreateTopicsRequest::default().with_topics(vec![topic.with_replication_factor(3)]);
    assert_eq!(clients[0].call(7, &request).await.topics[0].error_code, 0);
    let mut doomed = nodes.pop();
    let deadline = Instant::now() + Duration::from_secs(30);
    loop {
        let started = Instant::now();
        let response = metadata(&mut clients[0]).await;
        let is_broker = |id| response.brokers.iter().any(|broker| broker.node_id == id);
        let is_led =
            response.topics[0].partitions.iter().all(|partition| is_broker(partition.leader_id));
        if doomed.is_none() {
            assert!(
                is_led || started.elapsed() >= node::limits::KAFKA_LEADERS_WITHIN,
                "{response:?}"
            );
            if is_led && response.brokers.len() == 2 {
                break;
            }
        }
        if let Some(node) = doomed.take_if(|_| is_led && response.brokers.len() == 3) {
            node.crash().await;
        }
        assert!(Instant::now() < deadline, "{response:?}");
    }
    join_all(nodes.into_iter().map(TestNode::stop_and_close)).await;
}
