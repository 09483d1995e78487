//! DescribeQuorum: the Raft group of the cluster's metadata, as its leader sees it. Offsets are
//! Raft indexes.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_quorum_response::{
    Listener, Node, PartitionData, ReplicaState, TopicData,
};
use kafka_protocol::messages::{DescribeQuorumRequest, DescribeQuorumResponse, TopicName};
use node_core::cluster_report::{LeaderReport, ReplicaProgress};
use node_core::ids::GroupId;
use node_core::metadata::NodeRecord;

use super::admin::{ItemError, failure, outcome};
use super::errors;
use super::metadata::broker_id;
use node_service::access::{Operation, Resource};
use node_service::error::ApiError;
use node_service::{RequestContext, replicas};

/// The name of Kafka's metadata log, which has one partition.
const TOPIC: &str = "__cluster_metadata";

/// The first version with the nodes' addresses and directory ids.
const WITH_NODES: i16 = 2;

pub(super) async fn describe(
    ctx: &RequestContext,
    request: DescribeQuorumRequest,
    version: i16,
) -> DescribeQuorumResponse {
    quorum(ctx, &request, version).await.unwrap_or_else(|failure| {
        let (code, message) = outcome::<()>(Err(failure));
        DescribeQuorumResponse::default().with_error_code(code).with_error_message(message)
    })
}

async fn quorum(
    ctx: &RequestContext,
    request: &DescribeQuorumRequest,
    version: i16,
) -> Result<DescribeQuorumResponse, ItemError> {
    let refused = |error: ApiError| (errors::of(&error), errors::text(&error));
    ctx.allow(Operation::Describe, Resource::CLUSTER).map_err(refused)?;
    let is_metadata = matches!(&request.topics[..], [topic] if topic.topic_name.as_str() == TOPIC
        && matches!(&topic.partitions[..], [partition] if partition.partition_index == 0));
    if !is_metadata {
        let why = "only partition 0 of __cluster_metadata can be described";
        return Err(failure(ResponseError::UnknownTopicOrPartition, why));
    }
    let local_node = ctx.local_node().map_err(refused)?;
    let cluster_report = local_node.cluster_report().await;
    let metadata = local_node.metadata();
    let (leader, lead) = cluster_report.lead(GroupId::METADATA).ok_or_else(|| {
        failure(ResponseError::NotLeaderOrFollower, "no node leads the cluster's metadata now")
    })?;
    let now_ms = i64::try_from(ctx.clock().now_ms()).unwrap_or(-1);
    let state = |replica: &ReplicaProgress| {
        let is_reachable = cluster_report.nodes.contains_key(&replica.node);
        let has_all = replica.matched == Some(lead.last_index);
        ReplicaState::default()
            .with_replica_id(broker_id(replicas::label(&metadata, replica.node)))
            .with_replica_directory_id(if version >= WITH_NODES {
                replica.node.0
            } else {
                uuid::Uuid::nil()
            })
            .with_log_end_offset(end(replica))
            .with_last_fetch_timestamp(if is_reachable { now_ms } else { -1 })
            .with_last_caught_up_timestamp(if is_reachable && has_all { now_ms } else { -1 })
    };
    let states =
        |voter| lead.members.values().filter(|replica| replica.voter == voter).map(state).collect();
    let partition = PartitionData::default()
        .with_error_message(None)
        .with_leader_id(broker_id(replicas::label(&metadata, leader)))
        .with_leader_epoch(i32::try_from(lead.term).unwrap_or(i32::MAX))
        .with_high_watermark(high_watermark(lead))
        .with_current_voters(states(true))
        .with_observers(states(false));
    let topic = TopicData::default().with_topic_name(TopicName(TOPIC.into()));
    let voters = lead.members.values().filter(|replica| replica.voter && version >= WITH_NODES);
    let nodes = voters.filter_map(|replica| node(metadata.nodes().get(&replica.node)?));
    Ok(DescribeQuorumResponse::default()
        .with_error_message(None)
        .with_topics(vec![topic.with_partitions(vec![partition])])
        .with_nodes(nodes.collect()))
}

/// The index after a replica's last entry; -1 if the leader does not know it.
fn end(replica: &ReplicaProgress) -> i64 {
    replica.matched.and_then(|index| i64::try_from(index.checked_add(1)?).ok()).unwrap_or(-1)
}

/// The end of the entries that a majority has.
fn high_watermark(lead: &LeaderReport) -> i64 {
    let mut ends = Vec::from_iter(lead.members.values().filter(|replica| replica.voter).map(end));
    ends.sort_unstable();
    ends.into_iter().nth_back(lead.majority() - 1).unwrap_or(-1)
}

/// Describes a voter, with the address at which the other nodes reach it.
fn node(record: &NodeRecord) -> Option<Node> {
    let (host, port) = record.address.as_str().rsplit_once(':')?;
    let host = host.trim_matches(['[', ']']).to_owned();
    let listener = Listener::default().with_name("QUIPU".into()).with_host(host.into());
    let listeners = vec![listener.with_port(port.parse().ok()?)];
    Some(Node::default().with_node_id(broker_id(record.label.0)).with_listeners(listeners))
}
