//! DescribeCluster: the nodes that serve Kafka clients, as in Metadata, without any topic.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::describe_cluster_response::DescribeClusterBroker;
use kafka_protocol::messages::{DescribeClusterRequest, DescribeClusterResponse};
use kafka_protocol::protocol::StrBytes;

use super::{authorized, errors, metadata};
use node_service::RequestContext;
use node_service::access::Resource;

/// The endpoint type of brokers. Kafka also has one for controllers.
const BROKERS: i8 = 1;

pub(super) fn describe(
    ctx: &RequestContext,
    request: &DescribeClusterRequest,
) -> DescribeClusterResponse {
    let refused = |error: ResponseError, message| {
        DescribeClusterResponse::default()
            .with_error_code(error.code())
            .with_error_message(Some(message))
    };
    if request.endpoint_type != BROKERS {
        let message = "no node is a controller alone; ask for brokers";
        let message = StrBytes::from_static_str(message);
        return refused(ResponseError::MismatchedEndpointType, message);
    }
    let local_node = match ctx.local_node() {
        Ok(local_node) => local_node,
        Err(api_error) => return refused(errors::of(&api_error), errors::text(&api_error)),
    };
    let metadata = local_node.metadata();
    let brokers = metadata.members().filter_map(|(uuid, node)| {
        let broker = metadata::broker(&local_node, uuid, node, ctx.listener)?;
        let described = DescribeClusterBroker::default().with_broker_id(broker.node_id);
        Some(described.with_host(broker.host).with_port(broker.port).with_rack(broker.rack))
    });
    let is_requested = request.include_cluster_authorized_operations;
    let operations = authorized::operations(ctx, is_requested, Resource::CLUSTER);
    DescribeClusterResponse::default()
        .with_cluster_authorized_operations(operations)
        .with_cluster_id(StrBytes::from_string(local_node.cluster_id().to_string()))
        .with_controller_id(metadata::broker_id(local_node.label().0))
        .with_brokers(brokers.collect())
}
