//! The authorized operations that Metadata, DescribeCluster and descriptions of groups report.

use node_core::access::ResourceKind;

use node_service::RequestContext;
use node_service::access::{Operation, Resource};

/// The value of the field when it is not reported.
const OMITTED: i32 = i32::MIN;

/// Returns a bit set of the operations that the caller is allowed, indexed by Kafka's operation
/// codes. The field is omitted unless `is_requested`, and when this node can't confirm the rules.
pub(super) fn operations(ctx: &RequestContext, is_requested: bool, resource: Resource<'_>) -> i32 {
    use Operation::{
        Alter, AlterConfigs, ClusterAction, Create, Delete, Describe, DescribeConfigs,
        IdempotentWrite, Read, Write,
    };
    if !is_requested {
        return OMITTED;
    }
    let specific: &[Operation] = match resource.0 {
        ResourceKind::Topic => &[Read, Write, Create, Delete, Alter],
        ResourceKind::TransactionalId => &[Write],
        ResourceKind::Group => &[Read, Delete],
        ResourceKind::Cluster => &[Create, Alter, ClusterAction, IdempotentWrite],
    };
    let mut bits = 0;
    for operation in [Describe, DescribeConfigs, AlterConfigs].iter().chain(specific) {
        match ctx.may(*operation, resource) {
            Ok(true) => bits |= 1 << operation.number(),
            // As in Kafka, a caller that may not describe the cluster learns nothing about it.
            Ok(false) if (*operation, resource) == (Describe, Resource::CLUSTER) => return 0,
            Ok(false) => {}
            Err(_) => return OMITTED,
        }
    }
    bits
}
