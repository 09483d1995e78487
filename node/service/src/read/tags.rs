//! Reads the events that match a query of types and tags, in topics with `tags=indexed`.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use quipu_event::TagQuery;
use tokio::time::Instant;

use super::{Level, Reservation, Source, counted};
use crate::access::Meter;
use crate::error::ApiError;
use crate::names::TopicPartition;
use crate::{ApiResult, RequestContext, route, tags};
pub use node_partition::TagPage;
use node_partition::{Partition, TagRead};
use node_replica::cluster_node::ClusterNode;
use node_runtime::limits;

/// A request for one page of a query.
#[derive(Debug, Clone)]
pub struct QueryTags {
    pub partition: TopicPartition,
    pub query: TagQuery,
    pub offsets: Range<u64>,
    pub is_backward: bool,
    /// 0 and more than [`limits::TAG_PAGE_EVENTS_MAX`] mean that limit.
    pub count_max: usize,
    pub is_speculative: bool,
    /// That of an earlier page, or empty.
    pub token: String,
    /// Capped at [`limits::FETCH_WAIT_MAX`].
    pub wait: Duration,
}

pub async fn query_tags(
    ctx: &RequestContext,
    request: ApiResult<QueryTags>,
    memory: &mut Reservation,
) -> ApiResult<TagPage> {
    let found = async {
        ctx.cluster_node()?;
        let QueryTags {
            partition,
            query,
            offsets,
            is_backward,
            count_max,
            is_speculative,
            token,
            wait,
        } = request?;
        tags::check_query(&query)?;
        let token = tags::parse_token(&token)?;
        ctx.throttle(Meter::BytesOut, 0).await?;
        let now = Instant::now();
        let deadline = now + limits::CALL_WITHIN;
        let source = Source::open(ctx, partition, deadline).await?;
        check_indexed(&source.cluster_node, &source.partition, deadline).await?;
        let most = limits::TAG_PAGE_EVENTS_MAX;
        let read = TagRead {
            query: Arc::new(query),
            offsets,
            is_backward,
            count_max: if count_max == 0 { most } else { count_max.min(most) },
            bytes_max: ctx.cap_response_bytes(limits::FETCH_BYTES_DEFAULT),
            is_speculative,
            token,
            wait_until: now + wait.min(limits::FETCH_WAIT_MAX),
            deadline,
        };
        let page = source.partition.events().query_tags(read, memory).await;
        let page = page.map_err(|failure| source.map_error(&failure))?;
        source.authorize_and_count(ctx, Level::Linearizable, page.picking.bytes)?;
        Ok(page)
    };
    counted(ctx, ctx.unless_stopped(found).await)
}

/// The replica's settings may be stale, so a refusal is confirmed by up-to-date metadata.
pub(crate) async fn check_indexed(
    node: &ClusterNode,
    partition: &Partition,
    deadline: Instant,
) -> ApiResult<()> {
    if !partition.has_tags() {
        route::fresh_metadata(node, deadline).boxed().await?;
        node.refresh_config(partition);
    }
    if partition.has_tags() {
        Ok(())
    } else {
        Err(ApiError::tags_not_indexed(partition.topic.as_str()))
    }
}
