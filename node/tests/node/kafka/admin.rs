//! Admin requests: configs, log directories and the cluster description.

mod settings;

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_configs_request::{
    AlterConfigsResource as ReplacedResource, AlterableConfig as ReplacedConfig,
};
use kafka_protocol::messages::create_topics_request::{CreatableTopic, CreatableTopicConfig};
use kafka_protocol::messages::create_topics_response::CreatableTopicResult;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult,
};
use kafka_protocol::messages::describe_log_dirs_response::DescribeLogDirsResult;
use kafka_protocol::messages::incremental_alter_configs_request::{
    AlterConfigsResource, AlterableConfig,
};
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use quipu_proto::v1;

use crate::kafka::protocol::batch;
use crate::kit::TOPIC;
use crate::kit::kafka::{Client, node_with_topic, topic_name, two_nodes};

const OF_TOPIC: i8 = 2;
const OF_BROKER: i8 = 4;
/// Kafka's config sources: set on the topic, or the default.
const FROM_TOPIC: i8 = 1;
const DEFAULT: i8 = 5;

fn text(text: &'static str) -> StrBytes {
    StrBytes::from_static_str(text)
}

fn describe_request(kind: i8, name: &'static str) -> DescribeConfigsRequest {
    let resource = DescribeConfigsResource::default().with_resource_type(kind);
    let resource = resource.with_resource_name(text(name)).with_configuration_keys(None);
    DescribeConfigsRequest::default().with_resources(vec![resource]).with_include_synonyms(true)
}

async fn describe(client: &mut Client, kind: i8, name: &'static str) -> DescribeConfigsResult {
    client.call(4, &describe_request(kind, name)).await.results.remove(0)
}

async fn setting(client: &mut Client, name: &str) -> DescribeConfigsResourceResult {
    let result = describe(client, OF_TOPIC, TOPIC).await;
    result.configs.into_iter().find(|config| *config.name == *name).expect("it is shown")
}

/// A resource that sets the config `name`, or deletes it if `value` is `None`.
fn altered(kind: i8, name: &'static str, value: Option<&'static str>) -> AlterConfigsResource {
    let operation = i8::from(value.is_none());
    let config = AlterableConfig::default().with_name(text(name)).with_value(value.map(text));
    AlterConfigsResource::default()
        .with_resource_type(kind)
        .with_resource_name(text(if kind == OF_TOPIC { TOPIC } else { "1" }))
        .with_configs(vec![config.with_config_operation(operation)])
}

async fn alter(
    client: &mut Client,
    resource: AlterConfigsResource,
) -> AlterConfigsResourceResponse {
    let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
    client.call(1, &request).await.responses.remove(0)
}

fn replaced(name: &'static str, value: &'static str) -> AlterConfigsRequest {
    let config = ReplacedConfig::default().with_name(text(name)).with_value(Some(text(value)));
    let resource = ReplacedResource::default().with_resource_type(OF_TOPIC);
    let resource = resource.with_resource_name(text(TOPIC)).with_configs(vec![config]);
    AlterConfigsRequest::default().with_resources(vec![resource])
}

async fn log_dir(client: &mut Client, version: i16) -> DescribeLogDirsResult {
    let request = DescribeLogDirsRequest::default().with_topics(None);
    client.call(version, &request).await.results.remove(0)
}

/// The APIs that [`check_api`] covers.
pub(crate) const CHECKED_APIS: [ApiKey; 5] = [
    ApiKey::DescribeConfigs,
    ApiKey::IncrementalAlterConfigs,
    ApiKey::AlterConfigs,
    ApiKey::DescribeLogDirs,
    ApiKey::DescribeCluster,
];

/// Sends one of [`CHECKED_APIS`] in one version, and checks the response.
pub(crate) async fn check_api(client: &mut Client, key: ApiKey, version: i16) {
    match key {
        ApiKey::DescribeConfigs => {
            let request =
                describe_request(OF_TOPIC, TOPIC).with_include_documentation(version >= 3);
            let result = client.call(version, &request).await.results.remove(0);
            assert_eq!(result.error_code, 0);
            let documented = result
                .configs
                .iter()
                .all(|config| config.documentation.as_ref().is_some_and(|text| !text.is_empty()));
            assert_eq!(documented, version >= 3);
        }
        ApiKey::IncrementalAlterConfigs => {
            let resource = altered(OF_TOPIC, "retention.ms", Some("3600000"));
            let request = IncrementalAlterConfigsRequest::default().with_resources(vec![resource]);
            assert_eq!(client.call(version, &request).await.responses[0].error_code, 0);
        }
        ApiKey::AlterConfigs => {
            let response = client.call(version, &replaced("retention.ms", "7200000")).await;
            assert_eq!(response.responses[0].error_code, 0);
        }
        ApiKey::DescribeLogDirs => {
            assert_eq!(log_dir(client, version).await.topics[0].name, topic_name());
        }
        ApiKey::DescribeCluster => {
            let response = client.call(version, &DescribeClusterRequest::default()).await;
            let broker = &response.brokers[0];
            assert_eq!((response.error_code, response.controller_id), (0, broker.broker_id));
            assert_eq!((broker.broker_id, &*broker.host), (BrokerId(1), "localhost"));
        }
        other => panic!("{other:?} is answered and not tested"),
    }
}

#[tokio::test]
async fn settings_are_shown_as_they_were_given_and_can_be_changed() {
    let (node, mut client) = node_with_topic().await;
    let policy = setting(&mut client, "cleanup.policy").await;
    assert_eq!((policy.value.as_deref(), policy.config_source), (Some("delete"), DEFAULT));

    let compact = altered(OF_TOPIC, "cleanup.policy", Some("compact"));
    assert_eq!(alter(&mut client, compact).await.error_code, 0);
    let policy = setting(&mut client, "cleanup.policy").await;
    assert_eq!((policy.value.as_deref(), policy.config_source), (Some("compact"), FROM_TOPIC));
    let synonyms = policy
        .synonyms
        .iter()
        .map(|synonym| (&*synonym.name, synonym.value.as_deref(), synonym.source));
    let expected = [
        ("cleanup.policy", Some("compact"), FROM_TOPIC),
        ("log.cleanup.policy", Some("delete"), DEFAULT),
    ];
    assert_eq!(synonyms.collect::<Vec<_>>(), expected);
    let request = v1::DescribeTopicRequest { topic: TOPIC.to_owned() };
    let topic = node.admin().describe_topic(request).await.unwrap().into_inner().topic.unwrap();
    assert_eq!(topic.configs["cleanup.policy"], "compact");

    // AlterConfigs, unlike the incremental request, resets every config that it does not name.
    let response = client.call(2, &replaced("retention.ms", "3600000")).await;
    assert_eq!(response.responses[0].error_code, 0, "{response:?}");
    assert_eq!(setting(&mut client, "cleanup.policy").await.value.as_deref(), Some("delete"));
    assert_eq!(setting(&mut client, "retention.ms").await.value.as_deref(), Some("3600000"));
    assert_eq!(alter(&mut client, altered(OF_TOPIC, "retention.ms", None)).await.error_code, 0);
    assert_eq!(setting(&mut client, "retention.ms").await.config_source, DEFAULT);
    node.stop_and_close().await;
}

#[tokio::test]
async fn what_cannot_be_changed_is_refused_by_its_name_and_changes_nothing() {
    let (node, mut client) = node_with_topic().await;
    let before = describe(&mut client, OF_TOPIC, TOPIC).await;
    for (name, value) in [
        ("segment.bytes", "1"),
        ("message.timestamp.type", "Now"),
        ("max.message.bytes", "1000000000"),
        ("no.such.setting", "1"),
    ] {
        let refused = alter(&mut client, altered(OF_TOPIC, name, Some(value))).await;
        assert_eq!(refused.error_code, ResponseError::InvalidConfig.code(), "{name}");
        let message = refused.error_message.unwrap();
        assert!(message.starts_with(name), "{message}");
    }
    let checked = IncrementalAlterConfigsRequest::default()
        .with_resources(vec![altered(OF_TOPIC, "retention.ms", Some("1000"))])
        .with_validate_only(true);
    assert_eq!(client.call(1, &checked).await.responses[0].error_code, 0);
    assert_eq!(describe(&mut client, OF_TOPIC, TOPIC).await, before);

    let refused = alter(&mut client, altered(OF_BROKER, "log.retention.ms", Some("1"))).await;
    assert_eq!(refused.error_code, ResponseError::InvalidRequest.code());
    let unknown = describe(&mut client, OF_TOPIC, "nothing").await;
    assert_eq!(unknown.error_code, ResponseError::UnknownTopicOrPartition.code());
    let other = describe(&mut client, OF_BROKER, "2").await;
    assert_eq!(other.error_code, ResponseError::InvalidRequest.code());
    let own = describe(&mut client, OF_BROKER, "1").await;
    let id = own.configs.iter().find(|config| &*config.name == "node.id").unwrap();
    assert_eq!((id.value.as_deref(), id.read_only), (Some("1"), true));
    node.stop_and_close().await;
}

#[tokio::test]
async fn the_size_of_a_partition_grows_with_its_records() {
    let (node, mut client) = node_with_topic().await;
    let before = log_dir(&mut client, 4).await.topics[0].partitions[0].partition_size;
    let produced = batch();
    assert_eq!(client.produce(produced.clone()).await.error_code, 0);
    let found = log_dir(&mut client, 4).await;
    let after = found.topics[0].partitions[0].partition_size;
    assert!(after >= before + i64::try_from(produced.len()).unwrap(), "{before}, then {after}");
    assert!(found.usable_bytes > 0);
    node.stop_and_close().await;
}

async fn create(client: &mut Client, replicas: i16) -> CreatableTopicResult {
    let setting = CreatableTopicConfig::default().with_name(text("cleanup.policy"));
    let topic = CreatableTopic::default()
        .with_name(topic_name())
        .with_num_partitions(1)
        .with_replication_factor(replicas)
        .with_configs(vec![setting.with_value(Some(text("compact")))]);
    client.call(7, &CreateTopicsRequest::default().with_topics(vec![topic])).await.topics.remove(0)
}

/// Schema Registry requests one replica for each node, up to three.
#[tokio::test]
async fn a_topic_of_two_replicas_has_them_on_two_nodes() {
    let nodes = two_nodes().await;
    let mut client = nodes[0].client().await;
    let refused = create(&mut client, 3).await;
    assert_eq!(refused.error_code, ResponseError::InvalidReplicationFactor.code());
    let created = create(&mut client, 2).await;
    assert_eq!((created.error_code, created.replication_factor), (0, 2), "{created:?}");
    let configs = created.configs.unwrap();
    let policy = configs.iter().find(|config| &*config.name == "cleanup.policy").unwrap();
    assert_eq!(policy.value.as_deref(), Some("compact"));
    let metadata = client.call(12, &MetadataRequest::default().with_topics(None)).await;
    let mut replicas = metadata.topics[0].partitions[0].replica_nodes.clone();
    replicas.sort();
    assert_eq!(replicas, [BrokerId(1), BrokerId(2)]);
    for node in nodes {
        node.stop_and_close().await;
    }
}
