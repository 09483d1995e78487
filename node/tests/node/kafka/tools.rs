//! The requests of Kafka's tools about quotas, leaders, replicas, the quorum and producers.

use std::time::Duration;

use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::create_topics_request::CreatableTopic;
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponsePartition;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use node::config::NodeConfig;
use quipu_batch::{BatchBuilder, Compression, ProducerIdentity, Record};
use quipu_proto::v1;

use crate::kit::kafka::{Client, fresh_node, node_with_topic, produce, topic_name};
use crate::kit::{TOPIC, TestNode, init_cluster, until_or_timeout};

/// The APIs that [`check_api`] covers.
pub(crate) const CHECKED_APIS: [ApiKey; 10] = [
    ApiKey::ListConfigResources,
    ApiKey::DescribeClientQuotas,
    ApiKey::AlterClientQuotas,
    ApiKey::ElectLeaders,
    ApiKey::AlterPartitionReassignments,
    ApiKey::ListPartitionReassignments,
    ApiKey::DescribeQuorum,
    ApiKey::DescribeProducers,
    ApiKey::ListTransactions,
    ApiKey::DescribeTopicPartitions,
];

const IN: &str = "producer_byte_rate";
const OUT: &str = "consumer_byte_rate";

/// Sends one of [`CHECKED_APIS`] in one version to a cluster of one node, and checks the response.
pub(crate) async fn check_api(client: &mut Client, key: ApiKey, version: i16) {
    match key {
        ApiKey::DescribeClientQuotas | ApiKey::AlterClientQuotas => {
            let ann = [("user", Some("ann"))];
            assert_eq!(set_quota(client, version, &ann, (IN, Some(1e9))).await, 0);
            assert_eq!(quotas(client, version, None).await, [format!("user ann {IN}=1000000000")]);
            assert_eq!(set_quota(client, version, &ann, (IN, None)).await, 0);
            assert_eq!(quotas(client, version, None).await, [""; 0]);
        }
        ApiKey::ElectLeaders => {
            assert_eq!(elect(client, version, 0).await, ResponseError::ElectionNotNeeded.code());
            let unknown = ResponseError::UnknownTopicOrPartition.code();
            assert_eq!(elect(client, version, 99).await, unknown);
            let all = ElectLeadersRequest::default().with_topic_partitions(None);
            let results = client.call(version, &all).await.replica_election_results;
            assert!(results.iter().all(|topic| topic.partition_result.is_empty()), "{results:?}");
        }
        ApiKey::AlterPartitionReassignments => {
            assert_eq!(reassign(client, version, Some(&[1])).await, 0);
            for wrong in [&[][..], &[2], &[1, 1], &[-1]] {
                let invalid = ResponseError::InvalidReplicaAssignment.code();
                assert_eq!(reassign(client, version, Some(wrong)).await, invalid, "{wrong:?}");
            }
            let none = ResponseError::NoReassignmentInProgress.code();
            assert_eq!(reassign(client, version, None).await, none);
        }
        ApiKey::ListPartitionReassignments => {
            let response =
                client.call(version, &ListPartitionReassignmentsRequest::default()).await;
            assert_eq!((response.error_code, response.topics.len()), (0, 0));
        }
        ApiKey::DescribeQuorum => {
            let response = client.call(version, &quorum()).await;
            let log = &response.topics[0].partitions[0];
            assert_eq!((log.leader_id, log.current_voters.len()), (BrokerId(1), 1));
            assert!(log.high_watermark > 0, "{log:?}");
            assert_eq!(response.nodes.len(), usize::from(version >= 2));
            let other = client.call(version, &DescribeQuorumRequest::default()).await;
            assert_eq!(other.error_code, ResponseError::UnknownTopicOrPartition.code());
        }
        ApiKey::DescribeProducers => a_producer_is_described_after_its_append(client).await,
        ApiKey::ListTransactions => {
            let states = vec!["Ongoing".into(), "Odd".into()];
            let request = ListTransactionsRequest::default().with_state_filters(states);
            let response = client.call(version, &request).await;
            assert_eq!((response.error_code, response.transaction_states.len()), (0, 0));
            assert_eq!(response.unknown_state_filters, [StrBytes::from("Odd")]);
        }
        ApiKey::DescribeTopicPartitions => {
            let response = client.call(version, &DescribeTopicPartitionsRequest::default()).await;
            assert_eq!(response.topics[0].partitions[0].isr_nodes, [BrokerId(1)]);
        }
        ApiKey::ListConfigResources => {
            let response = client.call(version, &ListConfigResourcesRequest::default()).await;
            let has_topic =
                response.config_resources.iter().any(|resource| *resource.resource_name == *TOPIC);
            assert_eq!((response.error_code, has_topic), (0, version >= 1));
        }
        other => panic!("{other:?} is answered and not tested"),
    }
}

async fn a_producer_is_described_after_its_append(client: &mut Client) {
    let init = InitProducerIdRequest::default().with_transactional_id(None);
    let id = client.call(4, &init).await.producer_id;
    let mut batch = BatchBuilder::new(Compression::None, 1 << 20);
    (0..3).for_each(|_| batch.push(&Record::default()).unwrap());
    let producer = ProducerIdentity { id: id.0.try_into().unwrap(), epoch: 0, sequence_first: 0 };
    let batch = batch.build(Some(producer)).unwrap();
    assert_eq!(client.produce(batch).await.error_code, 0);
    let topic = describe_producers_request::TopicRequest::default().with_name(topic_name());
    let topics = vec![topic.with_partition_indexes(vec![0, 0, 99]); 2];
    let response = client.call(0, &DescribeProducersRequest::default().with_topics(topics)).await;
    let [known, unknown] = &response.topics[0].partitions[..] else { panic!("{response:?}") };
    let producer =
        known.active_producers.iter().find(|producer| producer.producer_id == id).unwrap();
    assert_eq!((producer.producer_epoch, producer.last_sequence), (0, 2));
    assert_eq!(unknown.error_code, ResponseError::UnknownTopicOrPartition.code());
}

/// Sets or removes one quota of an entity, and returns the error code.
async fn set_quota(
    client: &mut Client,
    version: i16,
    entity: &[(&'static str, Option<&'static str>)],
    (key, value): (&'static str, Option<f64>),
) -> i16 {
    use alter_client_quotas_request::{EntityData, EntryData, OpData};
    let entity = entity.iter().map(|&(kind, name)| {
        EntityData::default().with_entity_type(kind.into()).with_entity_name(name.map(Into::into))
    });
    let change = OpData::default().with_key(key.into()).with_value(value.unwrap_or(0.0));
    let entry = EntryData::default().with_entity(entity.collect());
    let entry = entry.with_ops(vec![change.with_remove(value.is_none())]);
    let request = AlterClientQuotasRequest::default().with_entries(vec![entry]);
    client.call(version, &request).await.entries[0].error_code
}

/// One line for each quota, optionally filtered by entity type and match type.
async fn quotas(client: &mut Client, version: i16, of: Option<(&'static str, i8)>) -> Vec<String> {
    let filter = of.map(|(kind, match_type)| {
        let component = describe_client_quotas_request::ComponentData::default().with_match(None);
        component.with_entity_type(kind.into()).with_match_type(match_type)
    });
    let request = DescribeClientQuotasRequest::default().with_components(Vec::from_iter(filter));
    let mut lines = Vec::new();
    for entry in client.call(version, &request).await.entries.unwrap() {
        let kind = entry.entity[0].entity_type.as_str();
        let name = entry.entity[0].entity_name.as_ref().map_or("default", StrBytes::as_str);
        let values = entry.values.iter();
        lines.extend(
            values.map(|quota| format!("{kind} {name} {}={}", quota.key.as_str(), quota.value)),
        );
    }
    lines
}

async fn elect(client: &mut Client, version: i16, partition: i32) -> i16 {
    let topic = elect_leaders_request::TopicPartitions::default().with_topic(topic_name());
    let topics = Some(vec![topic.with_partitions(vec![partition])]);
    let request = ElectLeadersRequest::default().with_topic_partitions(topics);
    client.call(version, &request).await.replica_election_results[0].partition_result[0].error_code
}

/// Moves partition 0, or cancels its move, and returns the error code.
async fn reassign(client: &mut Client, version: i16, to: Option<&[i32]>) -> i16 {
    use alter_partition_reassignments_request::{ReassignablePartition, ReassignableTopic};
    let brokers = to.map(|to| to.iter().copied().map(BrokerId).collect());
    let partitions = vec![ReassignablePartition::default().with_replicas(brokers)];
    let topic = ReassignableTopic::default().with_name(topic_name()).with_partitions(partitions);
    let request = AlterPartitionReassignmentsRequest::default().with_topics(vec![topic]);
    client.call(version, &request).await.responses[0].partitions[0].error_code
}

fn quorum() -> DescribeQuorumRequest {
    let topic = describe_quorum_request::TopicData::default();
    let topic = topic.with_topic_name(TopicName("__cluster_metadata".into()));
    let topics = vec![topic.with_partitions(vec![Default::default()])];
    DescribeQuorumRequest::default().with_topics(topics)
}

async fn create(client: &mut Client, name: TopicName, partitions: i32) {
    let topic = CreatableTopic::default().with_name(name).with_num_partitions(partitions);
    let topics = vec![topic.with_replication_factor(1)];
    let created = client.call(7, &CreateTopicsRequest::default().with_topics(topics)).await;
    assert_eq!(created.topics[0].error_code, 0, "{created:?}");
}

fn metadata(topics: Vec<MetadataRequestTopic>) -> MetadataRequest {
    MetadataRequest::default().with_topics(Some(topics)).with_allow_auto_topic_creation(false)
}

fn named() -> MetadataRequestTopic {
    MetadataRequestTopic::default().with_name(Some(topic_name()))
}

/// Polls Metadata until partition 0 satisfies `condition`.
#[allow(clippy::print_stdout, reason = "the test runner shows the states only after a failure")]
async fn wait_for_partition(
    client: &mut Client,
    condition: impl Fn(&MetadataResponsePartition) -> bool,
) -> MetadataResponsePartition {
    let mut last = None;
    until_or_timeout(Duration::from_secs(60), "the state of partition 0", async || {
        let partition = client.call(12, &metadata(vec![named()])).await.topics[0].partitions.pop();
        if partition != last {
            println!("{partition:?}");
            last.clone_from(&partition);
        }
        partition.filter(&condition)
    })
    .await
}

#[tokio::test]
async fn quotas_are_changed_one_at_a_time_and_what_has_no_effect_is_refused() {
    let (node, mut client) = node_with_topic().await;
    let app = [("client-id", Some("app"))];
    let default = [("user", None)];
    for (entity, key) in [(app, IN), (app, OUT), (default, OUT)] {
        assert_eq!(set_quota(&mut client, 1, &entity, (key, Some(1e9))).await, 0);
    }
    assert_eq!(set_quota(&mut client, 1, &app, ("request_percentage", None)).await, 0);
    let invalid = ResponseError::InvalidRequest.code();
    for wrong in [("request_percentage", 5.0), (IN, 0.0), (IN, -1.0), (IN, 1.5), (IN, f64::NAN)] {
        assert_eq!(set_quota(&mut client, 1, &app, (wrong.0, Some(wrong.1))).await, invalid);
    }
    for entity in [&[("ip", None)][..], &[app[0], default[0]], &[("user", Some(""))]] {
        assert_eq!(set_quota(&mut client, 1, entity, (IN, Some(5.0))).await, invalid);
    }
    let line = |entity, key| format!("{entity} {key}=1000000000");
    let clients =
        [line("client-id default", OUT), line("client-id app", IN), line("client-id app", OUT)];
    assert_eq!(quotas(&mut client, 1, Some(("client-id", 2))).await, clients);
    assert_eq!(quotas(&mut client, 1, Some(("client-id", 1))).await, clients[..1]);
    assert_eq!(quotas(&mut client, 1, Some(("user", 2))).await, [line("user default", OUT)]);
    node.stop_and_close().await;
}

#[tokio::test]
async fn metadata_describes_a_topic_once_and_reports_authorized_operations() {
    let (node, mut client) = node_with_topic().await;
    let once = client.call(8, &metadata(vec![named(); 20_000])).await;
    assert_eq!(once.topics.len(), 1);
    assert_eq!(once.topics[0].topic_authorized_operations, i32::MIN);
    let request = metadata(vec![named()]).with_include_topic_authorized_operations(true);
    let response = client.call(8, &request.with_include_cluster_authorized_operations(true)).await;
    // These are the values that Kafka 4 returns without an authorizer.
    assert_eq!(response.topics[0].topic_authorized_operations, 0b1101_1111_1000);
    assert_eq!(response.cluster_authorized_operations, 0b1_1111_1010_0000);
    let request =
        DescribeClusterRequest::default().with_include_cluster_authorized_operations(true);
    let cluster = client.call(1, &request).await;
    assert_eq!(cluster.cluster_authorized_operations, response.cluster_authorized_operations);

    // Java's admin client sends an empty name beside an id.
    let id = client.call(12, &metadata(vec![named()])).await.topics[0].topic_id;
    let by_id = MetadataRequestTopic::default().with_topic_id(id);
    let by_id = vec![by_id.clone().with_name(Some(TopicName::default())), by_id.with_name(None)];
    let topics = client.call(12, &metadata(by_id)).await.topics;
    assert_eq!(Vec::from_iter(topics.into_iter().map(|topic| topic.name)), [Some(topic_name())]);
    node.stop_and_close().await;
}

#[tokio::test]
async fn pages_of_partitions_have_each_partition_once() {
    let (node, mut client) = node_with_topic().await;
    create(&mut client, TopicName("a".into()), 4).await;
    for (limit, expected) in [(2, "a0 a1 | a2 a3 | orders0 |"), (3, "a0 a1 a2 | a3 orders0 |")] {
        let mut request = DescribeTopicPartitionsRequest::default();
        request.response_partition_limit = limit;
        let mut seen = Vec::new();
        for _ in 0..5 {
            let page = client.call(0, &request).await;
            for topic in page.topics {
                let name = topic.name.unwrap();
                let numbers = topic.partitions.iter().map(|partition| partition.partition_index);
                seen.extend(numbers.map(|number| format!("{}{number}", name.as_str())));
            }
            seen.push("|".to_owned());
            let Some(next) = page.next_cursor else { break };
            let cursor = request.cursor.insert(Default::default());
            cursor.topic_name = next.topic_name;
            cursor.partition_index = next.partition_index;
        }
        assert_eq!(seen.join(" "), expected);
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn a_request_that_writes_to_too_many_partitions_ends_its_connection() {
    let (node, mut client) = node_with_topic().await;
    let mut request = produce(crate::kafka::protocol::batch());
    request.topic_data[0].partition_data.resize(20_000, Default::default());
    assert!(client.try_call(9, &request).await.is_none());
    assert_eq!(node.client().await.fetch(0).await.high_watermark, 0);
    node.stop_and_close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replicas_and_leaders_are_moved_through_any_node() {
    let config = |node_id| NodeConfig { node_id, ..NodeConfig::default() };
    let mut nodes = join_all([1, 2, 3].map(|id| fresh_node(config(id)))).await;
    init_cluster(&nodes).await;
    let mut clients = join_all(nodes.iter().map(TestNode::client)).await;
    create(&mut clients[0], topic_name(), 1).await;
    let first = wait_for_partition(&mut clients[0], |partition| partition.leader_id.0 > 0)
        .await
        .leader_id
        .0;
    let second = first % 3 + 1;
    let third = (first + 1) % 3 + 1;
    let index_of = |broker: i32| usize::try_from(broker - 1).unwrap();
    assert_eq!(
        clients[index_of(first)].produce(crate::kafka::protocol::batch()).await.error_code,
        0
    );
    let voters = clients[1].call(2, &quorum()).await.topics[0].partitions[0].current_voters.len();
    assert_eq!(voters, 3);

    // Move the only replica, over gRPC.
    let to = vec![u64::try_from(second).unwrap()];
    let request = v1::MoveReplicasRequest { topic: TOPIC.to_owned(), partition: 0, nodes: to };
    nodes[index_of(third)].admin().move_replicas(request).await.unwrap();
    let is_moved = |partition: &MetadataResponsePartition| {
        partition.replica_nodes == [BrokerId(second)] && partition.leader_id.0 == second
    };
    wait_for_partition(&mut clients[index_of(third)], is_moved).await;
    let moves = nodes[0].admin().list_moves(v1::ListMovesRequest {}).await.unwrap();
    assert_eq!(moves.into_inner().moves, []);

    // A new producer's first batch may have gone to the old leader, so the new leader rejects its
    // second.
    let producer = Some(ProducerIdentity { id: 7, epoch: 0, sequence_first: 1 });
    let overtaking =
        crate::kafka::validation::build(Compression::None, &[Record::default()], producer);
    let refused = clients[index_of(second)].produce(overtaking).await;
    assert_eq!(refused.error_code, ResponseError::RequestTimedOut.code());

    // Grow to three replicas, and request the election on a node that is neither the current nor
    // the preferred leader.
    assert_eq!(reassign(&mut clients[0], 1, Some(&[first, second, third])).await, 0);
    wait_for_partition(&mut clients[index_of(third)], |partition| partition.isr_nodes.len() == 3)
        .await;
    assert_eq!(elect(&mut clients[index_of(third)], 2, 0).await, 0);
    wait_for_partition(&mut clients[index_of(first)], |partition| partition.leader_id.0 == first)
        .await;
    assert_eq!(clients[index_of(first)].fetch(0).await.high_watermark, 1);

    // A preferred leader that is down is neither in sync nor elected.
    assert_eq!(reassign(&mut clients[0], 1, Some(&[third, first, second])).await, 0);
    nodes.remove(index_of(third)).stop_and_close().await;
    let client = &mut clients[index_of(second)];
    let response =
        wait_for_partition(client, |partition| partition.offline_replicas == [BrokerId(third)])
            .await;
    assert!(!response.isr_nodes.contains(&BrokerId(third)), "{response:?}");
    assert_eq!(elect(client, 2, 0).await, ResponseError::PreferredLeaderNotAvailable.code());
    join_all(nodes.into_iter().map(TestNode::stop_and_close)).await;
}

#[tokio::test]
async fn log_dirs_report_the_size_of_the_disk_and_each_partition_once() {
    let (node, mut client) = node_with_topic().await;
    let topic = describe_log_dirs_request::DescribableLogDirTopic::default();
    let topics = vec![topic.with_topic(topic_name()).with_partitions(vec![0, 0, 7]); 2];
    let request = DescribeLogDirsRequest::default().with_topics(Some(topics));
    let directory = client.call(4, &request).await.results.remove(0);
    assert_eq!(Vec::from_iter(directory.topics.iter().map(|topic| topic.partitions.len())), [1]);
    assert!((1..=directory.total_bytes).contains(&directory.usable_bytes), "{directory:?}");
    node.stop_and_close().await;
}
