//! Topic and cluster configs, and topic creation: validate-only, with replica assignments, or
//! automatic.

use kafka_protocol::error::ResponseError::{self, *};
use kafka_protocol::messages::create_partitions_request::{
    CreatePartitionsAssignment, CreatePartitionsTopic,
};
use kafka_protocol::messages::create_topics_request::{
    CreatableReplicaAssignment, CreatableTopic, CreatableTopicConfig,
};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::metadata_response::MetadataResponseTopic;
use kafka_protocol::messages::*;
use node::version::Release;
use node_core::features::{FeatureLevel, FeatureRange};
use quipu_proto::v1;

use crate::kit::TOPIC;
use crate::kit::kafka::{Client, node_with_topic, single_node, topic_name, two_nodes};

/// A resource's type and name.
type Resource = (i8, &'static str);
const OF_TOPIC: Resource = (2, TOPIC);
const OF_CLUSTER: Resource = (4, "");

const SET: i8 = 0;
const DELETE: i8 = 1;
const APPEND: i8 = 2;
const SUBTRACT: i8 = 3;

const FROM_TOPIC: i8 = 1;
const FROM_CLUSTER: i8 = 3;
const DEFAULT: i8 = 5;

fn named((kind, name): Resource) -> DescribeConfigsResource {
    let resource = DescribeConfigsResource::default().with_resource_type(kind);
    resource.with_resource_name(name.into()).with_configuration_keys(None)
}

/// A setting's value and source.
async fn setting(client: &mut Client, of: Resource, name: &'static str) -> (String, i8) {
    let resource = named(of).with_configuration_keys(Some(vec![name.into()]));
    let request = DescribeConfigsRequest::default().with_resources(vec![resource]);
    let result = client.call(4, &request).await.results.remove(0);
    let [config] = &result.configs[..] else { panic!("{name}: {result:?}") };
    (config.value.as_deref().unwrap().to_owned(), config.config_source)
}

async fn alter(
    client: &mut Client,
    (kind, name): Resource,
    edits: &[(&'static str, i8, &'static str)],
) -> Option<ResponseError> {
    let configs = edits.iter().map(|&(name, operation, value)| {
        let config = AlterableConfig::default().with_name(name.into());
        config.with_config_operation(operation).with_value(Some(value.into()))
    });
    let resource = AlterConfigsResource::default().with_resource_type(kind);
    let resource = resource.with_resource_name(name.into()).with_configs(configs.collect());
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    ResponseError::try_from_code(client.call(1, &request).await.responses[0].error_code)
}

fn new_topic(settings: &[(&'static str, &'static str)]) -> CreatableTopic {
    let configs = settings.iter().map(|&(name, value)| {
        CreatableTopicConfig::default().with_name(name.into()).with_value(Some(value.into()))
    });
    let topic = CreatableTopic::default().with_name(topic_name()).with_configs(configs.collect());
    topic.with_num_partitions(-1).with_replication_factor(-1)
}

async fn create(
    client: &mut Client,
    topic: CreatableTopic,
    validate: bool,
) -> CreatableTopicResult {
    let request = CreateTopicsRequest::default().with_topics(vec![topic]);
    client.call(7, &request.with_validate_only(validate)).await.topics.remove(0)
}

/// Requests the topic's metadata, with automatic creation allowed.
async fn metadata_with_auto_create(client: &mut Client) -> MetadataResponseTopic {
    let topic = MetadataRequestTopic::default().with_name(Some(topic_name()));
    let request = MetadataRequest::default().with_topics(Some(vec![topic]));
    client.call(12, &request.with_allow_auto_topic_creation(true)).await.topics.remove(0)
}

fn brokers(ids: &[i32]) -> Vec<BrokerId> {
    ids.iter().copied().map(BrokerId).collect()
}

#[tokio::test]
async fn every_setting_of_kafka_is_read_back_as_it_was_set_until_it_is_deleted() {
    let node = single_node(Release::default()).await;
    let mut client = node.client().await;
    let all: Vec<_> =
        node_core::settings::TOPIC.iter().map(|setting| (setting.name, setting.default)).collect();
    assert_eq!(create(&mut client, new_topic(&all), false).await.error_code, 0);
    for &(name, value) in &all {
        assert_eq!(setting(&mut client, OF_TOPIC, name).await, (value.to_owned(), FROM_TOPIC));
    }
    // MirrorMaker sets some configs and deletes all others, including those of other brokers.
    let others = all.iter().map(|setting| setting.0).filter(|name| *name != "compression.type");
    let mut edits: Vec<_> = others.map(|name| (name, DELETE, "")).collect();
    edits.extend([("remote.log.unknown", DELETE, ""), ("compression.type", SET, "lz4")]);
    assert_eq!(alter(&mut client, OF_TOPIC, &edits).await, None);
    let is_shown = |(name, _): &&(&str, _)| !node_core::settings::REMOVED_IN_KAFKA_4.contains(name);
    for &(name, value) in all.iter().filter(is_shown) {
        let (value, source) =
            if name == "compression.type" { ("lz4", FROM_TOPIC) } else { (value, DEFAULT) };
        assert_eq!(setting(&mut client, OF_TOPIC, name).await, (value.to_owned(), source));
    }
    node.stop_and_close().await;
}

#[tokio::test]
async fn lists_are_edited_by_both_protocols_and_a_wrong_edit_changes_nothing() {
    let (node, mut client) = node_with_topic().await;
    let policy = "cleanup.policy";
    assert_eq!(alter(&mut client, OF_TOPIC, &[(policy, APPEND, "compact")]).await, None);
    let wrong = [(policy, SUBTRACT, "compact"), ("segment.ms", APPEND, "1")];
    assert_eq!(alter(&mut client, OF_TOPIC, &wrong).await, Some(InvalidConfig));
    assert_eq!(setting(&mut client, OF_TOPIC, policy).await.0, "delete,compact");
    let configs = [("cleanup.policy-", "delete"), ("segment.ms", "5")];
    let configs = configs.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let request = v1::AlterTopicRequest { topic: TOPIC.to_owned(), configs };
    let topic = node.admin().alter_topic(request).await.unwrap().into_inner().topic.unwrap();
    assert_eq!([&topic.configs[policy], &topic.configs["segment.ms"]], ["compact", "5"]);
    assert_eq!(setting(&mut client, OF_TOPIC, "segment.ms").await, ("5".to_owned(), FROM_TOPIC));
    node.stop_and_close().await;
}

#[tokio::test]
async fn the_cluster_decides_whether_and_how_a_topic_is_created_by_asking_for_it() {
    let node = single_node(Release::default()).await;
    let mut client = node.client().await;
    let configs = [("auto.create.topics.enable".to_owned(), "false".to_owned())].into();
    node.admin().alter_cluster_settings(v1::AlterClusterSettingsRequest { configs }).await.unwrap();
    assert_eq!(
        metadata_with_auto_create(&mut client).await.error_code,
        UnknownTopicOrPartition.code()
    );
    let edits = [
        ("auto.create.topics.enable", DELETE, ""),
        ("num.partitions", SET, "3"),
        ("log.retention.ms", SET, "60000"),
    ];
    assert_eq!(alter(&mut client, (4, "1"), &edits).await, Some(InvalidRequest));
    assert_eq!(alter(&mut client, OF_CLUSTER, &edits).await, None);
    assert_eq!(metadata_with_auto_create(&mut client).await.partitions.len(), 3);
    let inherited = ("60000".to_owned(), FROM_CLUSTER);
    assert_eq!(setting(&mut client, OF_TOPIC, "retention.ms").await, inherited);
    assert_eq!(setting(&mut client, (4, "1"), "log.retention.ms").await, inherited);
    let shown = node.admin().describe_cluster_settings(v1::DescribeClusterSettingsRequest {}).await;
    assert_eq!(shown.unwrap().into_inner().configs["num.partitions"], "3");
    node.stop_and_close().await;
}

#[tokio::test]
async fn nodes_and_groups_have_settings_and_are_listed() {
    let (node, mut client) = node_with_topic().await;
    let rate = "leader.replication.throttled.rate";
    let session = "consumer.session.timeout.ms";
    for (of, name, source) in [((4, "1"), rate, 2), ((32, "billing"), session, 8)] {
        assert_eq!(alter(&mut client, of, &[(name, SET, "50000")]).await, None);
        assert_eq!(setting(&mut client, of, name).await, ("50000".to_owned(), source));
    }
    let listed = client.call(1, &ListConfigResourcesRequest::default()).await.config_resources;
    let listed: Vec<_> =
        listed.iter().map(|resource| (resource.resource_type, &*resource.resource_name)).collect();
    assert_eq!(listed, [OF_TOPIC, (4, "1"), (32, "billing")]);
    node.stop_and_close().await;
}

#[tokio::test]
async fn validating_a_topic_answers_what_creating_it_would() {
    let node = single_node(Release::default()).await;
    let mut client = node.client().await;
    let topic = new_topic(&[("segment.ms", "5")]).with_num_partitions(2);
    let five = topic.clone().with_replication_factor(5);
    assert_eq!(create(&mut client, five, true).await.error_code, InvalidReplicationFactor.code());
    let validated = create(&mut client, topic.clone(), true).await;
    assert_eq!((validated.error_code, validated.num_partitions), (0, 2));
    let created = create(&mut client, topic.clone(), false).await;
    assert_eq!(created.with_topic_id(validated.topic_id), validated);
    assert_eq!(create(&mut client, topic, true).await.error_code, TopicAlreadyExists.code());
    node.stop_and_close().await;
}

#[tokio::test]
async fn partitions_are_on_the_nodes_that_the_client_chose() {
    let nodes = two_nodes().await;
    let mut client = nodes[0].client().await;
    let assigned = |lists: &[(i32, &[i32])]| {
        let lists = lists.iter().map(|(index, ids)| {
            let list = CreatableReplicaAssignment::default().with_partition_index(*index);
            list.with_broker_ids(brokers(ids))
        });
        new_topic(&[]).with_assignments(lists.collect())
    };
    let wrong: [&[(i32, &[i32])]; 5] =
        [&[(0, &[7])], &[(0, &[1, 1])], &[(0, &[])], &[(1, &[1])], &[(0, &[1]), (1, &[1, 2])]];
    for lists in wrong {
        let refused = create(&mut client, assigned(lists), false).await;
        assert_eq!(refused.error_code, InvalidReplicaAssignment.code(), "{lists:?}");
    }
    let topic = assigned(&[(2, &[1]), (0, &[2]), (1, &[2])]);
    assert_eq!(create(&mut client, topic, false).await.error_code, 0);
    for (ids, code) in [(&[1, 2][..], InvalidReplicaAssignment.code()), (&[2][..], 0)] {
        let list = CreatePartitionsAssignment::default().with_broker_ids(brokers(ids));
        let more = CreatePartitionsTopic::default().with_name(topic_name()).with_count(4);
        let more = vec![more.with_assignments(Some(vec![list]))];
        let grown = client.call(3, &CreatePartitionsRequest::default().with_topics(more)).await;
        assert_eq!(grown.results[0].error_code, code);
    }
    let partitions = metadata_with_auto_create(&mut client).await.partitions;
    let replicas: Vec<_> =
        partitions.into_iter().flat_map(|partition| partition.replica_nodes).collect();
    assert_eq!(replicas, brokers(&[2, 2, 1, 2]));
    for node in nodes {
        node.stop_and_close().await;
    }
}

#[tokio::test]
async fn a_repeated_name_is_answered_once() {
    let (node, mut client) = node_with_topic().await;
    let request = DescribeConfigsRequest::default().with_resources(vec![named(OF_TOPIC); 1_000]);
    assert_eq!(client.call(4, &request).await.results.len(), 1);
    let group = |number: u32| named((32, "")).with_resource_name(number.to_string().into());
    let request = request.with_resources((0..10_001).map(group).collect());
    let results = client.call(4, &request).await.results;
    assert_eq!([results[9_999].error_code, results[10_000].error_code], [0, InvalidRequest.code()]);
    let request = CreateTopicsRequest::default().with_topics(vec![new_topic(&[]); 1_000]);
    let codes: Vec<_> =
        client.call(7, &request).await.topics.iter().map(|topic| topic.error_code).collect();
    assert_eq!(codes, [InvalidRequest.code()]);
    let request = DeleteTopicsRequest::default().with_topic_names(vec![topic_name(); 1_000]);
    let deleted = client.call(5, &request).await.responses;
    assert_eq!((deleted.len(), deleted[0].error_code), (1, InvalidRequest.code()));
    node.stop_and_close().await;
}

#[tokio::test]
async fn before_level_5_topics_take_the_settings_that_they_took_before() {
    let levels = FeatureRange { min: FeatureLevel::FIRST, max: FeatureLevel::EVENTS };
    let node = single_node(Release { levels, ..Release::default() }).await;
    let mut client = node.client().await;
    let topic = new_topic(&[("segment.ms", "5"), ("cleanup.policy", "compact")]);
    assert_eq!(create(&mut client, topic, false).await.error_code, 0);
    let taken =
        [("retention.ms", SET, "9"), ("min.insync.replicas", SET, "2"), ("flush.ms", DELETE, "")];
    assert_eq!(alter(&mut client, OF_TOPIC, &taken).await, None);
    assert_eq!(setting(&mut client, OF_TOPIC, "retention.ms").await, ("9".to_owned(), FROM_TOPIC));
    for (of, name, value) in [
        (OF_TOPIC, "segment.ms", "5"),
        (OF_TOPIC, "max.message.bytes", "10485760"),
        (OF_TOPIC, "message.timestamp.type", "LogAppendTime"),
        (OF_CLUSTER, "num.partitions", "2"),
    ] {
        assert_eq!(alter(&mut client, of, &[(name, SET, value)]).await, Some(UnsupportedVersion));
    }
    node.stop_and_close().await;
}
