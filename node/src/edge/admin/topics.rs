//! Topics, as gRPC tells them.

use quipu_proto::v1;

use crate::service::access::Operation;
use crate::service::refusal::Refusal;
use crate::service::topics::{
    self, Leader, MorePartitions, NewSettings, NewTopic, PartitionInfo, Topic,
};
use crate::service::trim::{self, Trim};
use crate::service::{Door, names};

pub(super) async fn create(
    door: &Door,
    request: v1::CreateTopicRequest,
) -> Result<v1::CreateTopicResponse, Refusal> {
    let v1::CreateTopicRequest { topic, partitions, replication_factor, configs } = request;
    let asked = NewTopic::new(&topic, partitions, replication_factor, configs);
    let topic = Some(info(door, topics::create(door, asked).await?));
    Ok(v1::CreateTopicResponse { topic })
}

pub(super) async fn list(door: &Door) -> Result<v1::ListTopicsResponse, Refusal> {
    let topics = topics::list(door).await?;
    let topics = topics.into_iter().map(|topic| v1::TopicSummary {
        topic: topic.name.to_string(),
        partitions: topic.partition_count,
        replication_factor: topic.replication_factor,
    });
    Ok(v1::ListTopicsResponse { topics: topics.collect() })
}

pub(super) async fn describe(
    door: &Door,
    request: &v1::DescribeTopicRequest,
) -> Result<v1::DescribeTopicResponse, Refusal> {
    let name = names::topic(&request.topic);
    let mut described =
        topics::describe(door, Operation::Describe, name.map(|name| vec![name])).await?;
    let topic = described.pop().expect("one was asked for")?;
    Ok(v1::DescribeTopicResponse { topic: Some(info(door, topic)) })
}

pub(super) async fn alter(
    door: &Door,
    request: v1::AlterTopicRequest,
) -> Result<v1::AlterTopicResponse, Refusal> {
    let asked = NewSettings::new(&request.topic, request.configs);
    let topic = Some(info(door, topics::alter(door, asked).await?));
    Ok(v1::AlterTopicResponse { topic })
}

pub(super) async fn delete(
    door: &Door,
    request: &v1::DeleteTopicRequest,
) -> Result<v1::DeleteTopicResponse, Refusal> {
    topics::delete(door, names::topic(&request.topic)).await?;
    Ok(v1::DeleteTopicResponse {})
}

pub(super) async fn add_partitions(
    door: &Door,
    request: &v1::AddPartitionsRequest,
) -> Result<v1::AddPartitionsResponse, Refusal> {
    let asked = MorePartitions::new(&request.topic, request.partitions);
    let growth = topics::check_growth(door, asked).await?;
    let topic = Some(info(door, topics::grow(door, growth).await?));
    Ok(v1::AddPartitionsResponse { topic })
}

pub(super) async fn trim(
    door: &Door,
    request: &v1::TrimPartitionRequest,
) -> Result<v1::TrimPartitionResponse, Refusal> {
    let partition = names::partition(&request.topic, request.partition);
    let before = request.before_offset;
    let asked = partition.map(|partition| Trim { partition, before });
    let log_start_offset = trim::trim(door, asked).await?;
    Ok(v1::TrimPartitionResponse { log_start_offset })
}

fn info(door: &Door, topic: Topic) -> v1::TopicInfo {
    let configs = topic.config.pairs().into_iter();
    let partitions = (0..).zip(topic.partitions);
    v1::TopicInfo {
        topic: topic.name.to_string(),
        topic_id: topic.id.to_string(),
        replication_factor: topic.replication_factor,
        configs: configs.map(|(name, value)| (name.to_owned(), value)).collect(),
        partitions: partitions.map(|(number, it)| partition_info(door, number, it)).collect(),
    }
}

fn partition_info(door: &Door, partition: u32, info: PartitionInfo) -> v1::PartitionInfo {
    let PartitionInfo { group, leader, replicas } = info;
    let leader = leader.unwrap_or(Leader { node: None, address: None, epoch: 0 });
    v1::PartitionInfo {
        partition,
        group: group.0,
        leader: leader.node.map_or(0, |label| label.0),
        leader_address: leader.address.map(|it| door.advertised(it)).unwrap_or_default(),
        leader_epoch: leader.epoch,
        replicas: replicas.iter().map(|label| label.0).collect(),
    }
}
