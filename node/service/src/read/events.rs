//! Reads a partition's records as events: through a filter, or from the index by id and link.

use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use node_core::event_index::Role;
use tokio::time::Instant;

use super::{Fetch, Level, Reservation, Source, counted};
use crate::access::Meter;
use crate::error::ApiError;
use crate::names::TopicPartition;
use crate::{ApiResult, RequestContext, route};
use node_partition::FindQuery;
pub use node_partition::{Found, LeftOut, Picked, Selected};
use node_runtime::limits;

/// A search in the event index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Find {
    pub partition: TopicPartition,
    /// An event matches if it has any of these terms.
    pub terms: Vec<(Role, Bytes)>,
    pub offset: u64,
    /// Offsets to exclude from the result.
    pub except: Vec<u64>,
    /// How long to wait for the index to catch up, capped at [`limits::FETCH_WAIT_MAX`].
    pub wait: Duration,
    pub level: Level,
}

/// Fetches records, and returns those that match `filter`.
pub async fn select(
    ctx: &RequestContext,
    request: ApiResult<Fetch>,
    filter: &str,
    memory: &mut Reservation,
) -> Result<Selected, ApiError> {
    let selected = async {
        let (source, query) = Source::of_fetch(ctx, request).await?;
        let filter = ctx.filters.get_or_compile(filter).await?;
        source.cluster_node.refresh_config(&source.partition);
        let selected = source
            .partition
            .events()
            .select(query, &filter, source.name.number, memory)
            .boxed()
            .await;
        let selected = selected.map_err(|failure| source.map_error(&failure))?;
        source.check_shared(query.offset, selected.fetched.next_offset)?;
        source.authorize_and_count(ctx, query.level, selected.picking.bytes)?;
        Ok(selected)
    };
    counted(ctx, ctx.unless_stopped(selected).await)
}

/// Finds events by their ids and links.
pub async fn find(
    ctx: &RequestContext,
    request: ApiResult<Find>,
    memory: &mut Reservation,
) -> Result<Found, ApiError> {
    let found = async {
        ctx.cluster_node()?;
        let Find { partition, mut terms, offset, except, wait, level } = request?;
        let count = terms.len();
        let most = limits::FIND_TERMS_MAX;
        if count > most {
            return Err(ApiError::invalid(format!(
                "a search has at most {most} values, not {count}"
            )));
        }
        terms.sort_unstable();
        ctx.throttle(Meter::BytesOut, 0).await?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let source = Source::open(ctx, partition, deadline).await?;
        source.check_indexed(deadline).await?;
        source.cluster_node.refresh_config(&source.partition);
        let wait_until = Instant::now() + wait.min(limits::FETCH_WAIT_MAX);
        let query = FindQuery { terms, offset, except, wait_until, level, deadline };
        let found = source.partition.events().find(&query, memory).boxed().await;
        let found = found.map_err(|failure| source.map_error(&failure))?;
        source.authorize_and_count(ctx, level, found.picking.bytes)?;
        Ok(found)
    };
    counted(ctx, ctx.unless_stopped(found).await)
}

impl Source {
    /// Checks that the topic has an event index. The replica's settings may be stale, so a
    /// rejection is confirmed by up-to-date metadata.
    async fn check_indexed(&self, deadline: Instant) -> Result<(), ApiError> {
        if self.partition.config().events.indexed {
            return Ok(());
        }
        let topic = &self.name.topic;
        let metadata = route::fresh_metadata(&self.cluster_node, deadline);
        if metadata.await?.topics().get(topic).is_some_and(|record| record.config.events.indexed) {
            Ok(())
        } else {
            Err(ApiError::invalid(format!(
                "topic {topic} does not index its events; give it the setting events=indexed"
            )))
        }
    }
}
