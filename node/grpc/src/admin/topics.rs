//! Converts the requests about topics and cluster settings to calls of `node_service`, and back.

use std::time::Duration;

use std::collections::BTreeMap;

use node_core::settings::{Definition, Scope, Settings, Source};
use node_core::topic_config::{Setting, event_format_setting};
use quipu_proto::{WARNING, v1};
use tonic::metadata::MetadataValue;
use tonic::{Response, Status};

use crate::status::answer;

use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::topics::settings::{self, View, parse_edits};
use node_service::topics::{self, Leader, MorePartitions, NewTopic, PartitionInfo, Topic};
use node_service::trim::{self, Trim};
use node_service::{RequestContext, names};

/// The settings that clients need to append and to read, so `describe` is enough to see them.
/// So it is for those of event formats.
const FOR_CLIENTS: [Setting; 5] =
    [Setting::MaxBatchBytes, Setting::Keys, Setting::Events, Setting::Ids, Setting::Partitioner];

pub(super) async fn create(
    ctx: &RequestContext,
    request: v1::CreateTopicRequest,
) -> Result<v1::CreateTopicResponse, ApiError> {
    let v1::CreateTopicRequest { topic, partitions, replication_factor, configs } = request;
    let parsed = NewTopic::new(&topic, Some(partitions), replication_factor, parse_edits(&configs));
    let topic = Some(info(ctx, topics::create(ctx, parsed).await?));
    Ok(v1::CreateTopicResponse { topic })
}

pub(super) async fn list(ctx: &RequestContext) -> Result<v1::ListTopicsResponse, ApiError> {
    let topics = topics::list(ctx).await?;
    let topics = topics.into_iter().map(|topic| v1::TopicSummary {
        topic: topic.name.to_string(),
        partitions: topic.partition_count,
        replication_factor: topic.replication_factor,
    });
    Ok(v1::ListTopicsResponse { topics: topics.collect() })
}

pub(super) async fn describe(
    ctx: &RequestContext,
    request: &v1::DescribeTopicRequest,
) -> Result<v1::TopicLineage, ApiError> {
    let name = names::topic(&request.topic);
    let mut described =
        topics::describe(ctx, Operation::Describe, name.map(|name| vec![name])).await?;
    let topic = described.pop().expect("one was asked for")?;
    let ancestors = topic.lineage.ancestors.iter().map(|ancestor| v1::TopicAncestor {
        topic_id: ancestor.id.to_string(),
        as_of_ms: Some(ancestor.at_ms).filter(|ms| *ms > 0),
        end_offsets: ancestor.ends.clone(),
    });
    Ok(v1::TopicLineage { ancestors: ancestors.collect(), topic: Some(info(ctx, topic)) })
}

pub(super) async fn alter(
    ctx: &RequestContext,
    request: v1::AlterTopicRequest,
) -> Result<v1::AlterTopicResponse, ApiError> {
    let name = names::topic(&request.topic);
    let edits = parse_edits(&request.configs);
    let topic = Some(info(ctx, settings::alter_topic(ctx, name, &edits).await?));
    Ok(v1::AlterTopicResponse { topic })
}

pub(super) async fn delete(
    ctx: &RequestContext,
    request: &v1::DeleteTopicRequest,
    timeout: Option<Duration>,
) -> Result<Response<v1::DeleteTopicResponse>, Status> {
    let deleted = topics::delete(ctx, names::topic(&request.topic), timeout).await;
    let deleted = answer(deleted)?.into_inner();
    let mut response = Response::new(v1::DeleteTopicResponse {});
    if let Some(warning) = deleted.warning {
        response.metadata_mut().insert_bin(WARNING, MetadataValue::from_bytes(warning.as_bytes()));
    }
    Ok(response)
}

pub(super) async fn add_partitions(
    ctx: &RequestContext,
    request: &v1::AddPartitionsRequest,
) -> Result<v1::AddPartitionsResponse, ApiError> {
    let parsed = MorePartitions::new(&request.topic, request.partitions);
    let growth = topics::check_growth(ctx, parsed).await?;
    let topic = Some(info(ctx, topics::grow(ctx, growth).await?));
    Ok(v1::AddPartitionsResponse { topic })
}

pub(super) async fn trim(
    ctx: &RequestContext,
    request: &v1::TrimPartitionRequest,
) -> Result<v1::TrimPartitionResponse, ApiError> {
    let partition = names::partition(&request.topic, request.partition);
    let before = request.before_offset;
    let parsed = partition.map(|partition| Trim { partition, before });
    let log_start_offset = trim::trim(ctx, parsed).await?;
    Ok(v1::TrimPartitionResponse { log_start_offset })
}

pub(super) async fn describe_settings(
    ctx: &RequestContext,
) -> Result<v1::DescribeClusterSettingsResponse, ApiError> {
    let configs = cluster_configs(View::new(ctx, &[]).await?.scope(&Scope::Cluster)?);
    Ok(v1::DescribeClusterSettingsResponse { configs })
}

pub(super) async fn alter_settings(
    ctx: &RequestContext,
    request: &v1::AlterClusterSettingsRequest,
) -> Result<v1::AlterClusterSettingsResponse, ApiError> {
    let settings = settings::alter_cluster(ctx, &parse_edits(&request.configs)).await?;
    Ok(v1::AlterClusterSettingsResponse { configs: cluster_configs(&settings) })
}

/// Returns every setting that has an effect, and the others that were set.
fn cluster_configs(settings: &Settings) -> BTreeMap<String, String> {
    let shown = |definition: Definition| {
        let (value, source) = settings.value(&Scope::Cluster, &definition);
        let is_shown = definition.effect.is_some() || source != Source::Default;
        is_shown.then(|| (definition.name.to_owned(), value.to_owned()))
    };
    Scope::Cluster.definitions().into_iter().filter_map(shown).collect()
}

fn info(ctx: &RequestContext, topic: Topic) -> v1::TopicInfo {
    let sees_all = ctx.may(Operation::DescribeConfigs, access::topic(&topic.name)) == Ok(true);
    let is_shown = |name: &str| {
        sees_all
            || FOR_CLIENTS.iter().any(|setting| setting.name() == name)
            || event_format_setting(name).is_some()
    };
    let configs = topic.config.pairs().into_iter().filter(|(name, _)| is_shown(name));
    let partitions = (0..).zip(topic.partitions);
    v1::TopicInfo {
        topic: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        replication_factor: topic.replication_factor,
        configs: configs.map(|(name, value)| (name.to_owned(), value)).collect(),
        partitions: partitions
            .map(|(number, partition)| partition_info(ctx, number, partition))
            .collect(),
    }
}

fn partition_info(ctx: &RequestContext, partition: u32, info: PartitionInfo) -> v1::PartitionInfo {
    let PartitionInfo { group, leader, replicas } = info;
    let leader = leader.unwrap_or(Leader { node: None, address: None, epoch: 0 });
    v1::PartitionInfo {
        partition,
        group: group.0,
        leader: leader.node.map_or(0, |label| label.0),
        leader_address: leader.address.map(|address| ctx.advertised(address)).unwrap_or_default(),
        leader_epoch: leader.epoch,
        replicas: replicas.iter().map(|label| label.0).collect(),
    }
}
