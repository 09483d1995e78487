//! Trims a partition: deletes its records before an offset.

use futures::FutureExt as _;
use node_core::features::FeatureLevel;
use tokio::time::Instant;

use super::error::ApiError;
use super::names::TopicPartition;
use super::{ApiResult, RequestContext, route};
use crate::access::{self, Operation};
use node_partition::{ReadError, TrimError};
use node_runtime::limits;

/// A request to trim a partition.
#[derive(Debug)]
pub struct Trim {
    pub partition: TopicPartition,
    /// Records before this offset are deleted; `None` deletes all.
    pub before: Option<u64>,
}

/// Trims a partition that this node leads, and returns its new log start offset. Idempotent.
pub async fn trim(ctx: &RequestContext, request: ApiResult<Trim>) -> Result<u64, ApiError> {
    let cluster_node = ctx.cluster_node()?;
    let Trim { partition: name, before } = request?;
    let trimmed = async {
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let partition = route::leader_partition(&cluster_node, &name, deadline).await?;
        let needed = FeatureLevel::TOPICS_GROW;
        if cluster_node.metadata().level() < needed {
            return Err(ApiError::level_too_low(needed));
        }
        let trimmed = partition.trim(before, deadline).boxed().await;
        trimmed.map_err(|failure| {
            let leader = |leader| route::leader_address(&cluster_node, partition.group(), leader);
            let what = name.to_string();
            match failure {
                TrimError::Read(failure) => {
                    let leader = match &failure {
                        ReadError::NoLeader { leader: hint } => leader(*hint),
                        _ => None,
                    };
                    ApiError::of_read(&failure, &what, leader)
                }
                TrimError::Raft(failure) => {
                    let what = format!("deleting the first records of {what}");
                    ApiError::of_proposal(failure, &what, Instant::now() < deadline)
                }
            }
        })
    };
    let end = before.map_or_else(|| "its end".to_owned(), |offset| offset.to_string());
    let what = format!("trim partition {} before {end}", name.number);
    ctx.run_audited(
        Operation::Delete,
        access::topic(&name.topic),
        what,
        ctx.unless_stopped(trimmed).boxed(),
    )
    .await
}
