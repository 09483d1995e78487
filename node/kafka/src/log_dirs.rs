//! DescribeLogDirs: the sizes of the partitions on this node. Tools query every node.

use kafka_protocol::messages::describe_log_dirs_response::{
    DescribeLogDirsPartition, DescribeLogDirsResult, DescribeLogDirsTopic,
};
use kafka_protocol::messages::{DescribeLogDirsRequest, DescribeLogDirsResponse, TopicName};
use kafka_protocol::protocol::StrBytes;
use node_core::metadata::TopicRecord;

use super::admin::distinct_partitions;
use super::errors;
use node_service::RequestContext;
use node_service::access::{self, Operation, Resource};
use node_service::local::LocalNode;

pub(super) fn describe(
    ctx: &RequestContext,
    request: DescribeLogDirsRequest,
) -> DescribeLogDirsResponse {
    let response = DescribeLogDirsResponse::default();
    let allowed = ctx.allow(Operation::Describe, Resource::CLUSTER);
    let (local_node, is_visible) =
        match allowed.and_then(|()| Ok((ctx.local_node()?, ctx.visibility_filter()?))) {
            Ok(both) => both,
            Err(error) => return response.with_error_code(errors::of(&error).code()),
        };
    let metadata = local_node.metadata();
    let wanted = request.topics.map(|topics| {
        distinct_partitions(topics.into_iter().map(|topic| (topic.topic, topic.partitions)))
    });
    let mut topics = Vec::new();
    for (valid, topic) in metadata.topics() {
        let name = TopicName(StrBytes::from_string(valid.to_string()));
        let partitions = match wanted.as_ref().map(|wanted| wanted.get(&name)) {
            None => here(&local_node, topic, |_| true),
            Some(Some(numbers)) => here(&local_node, topic, |number| numbers.contains(&number)),
            Some(None) => continue,
        };
        if !partitions.is_empty() && is_visible(access::topic(valid)) {
            let topic = DescribeLogDirsTopic::default().with_name(name);
            topics.push(topic.with_partitions(partitions));
        }
    }
    let free_bytes = ctx.node_ctx.engine.space_left().ok().flatten();
    let directory = ctx.node_ctx.config.data_dir.display().to_string();
    let result = DescribeLogDirsResult::default()
        .with_log_dir(directory.into())
        .with_topics(topics)
        .with_total_bytes(ctx.node_ctx.engine.space_total().map_or(-1, signed))
        .with_usable_bytes(free_bytes.map_or(-1, signed));
    response.with_results(vec![result])
}

/// Describes the topic's partitions of which this node has a replica.
fn here(
    local_node: &LocalNode,
    topic: &TopicRecord,
    is_wanted: impl Fn(i32) -> bool,
) -> Vec<DescribeLogDirsPartition> {
    let partitions = (0..).zip(&topic.partitions).filter(|(number, _)| is_wanted(*number));
    let here = partitions.filter_map(|(number, group)| {
        let partition = local_node.open_replica(*group)?;
        let described = DescribeLogDirsPartition::default().with_partition_index(number);
        Some(described.with_partition_size(signed(partition.view().bytes_kept)))
    });
    here.collect()
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
