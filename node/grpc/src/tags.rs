//! The `Tags` service. `commands` serves its small calls on a stream too.

use std::time::Duration;

use quipu_event::{TagItem, TagQuery};
use quipu_proto::v1;
use quipu_proto::v1::tags_server::Tags;
use tonic::{Request, Response, Status};

use super::admin::timeout_of;
use super::commands::appended;
use super::login::context_of;
use super::{convert, delivery, events, status};
use node_runtime::limits;
use node_service::append::{self, Condition, PendingAppend};
use node_service::error::ApiError;
use node_service::read::Reservation;
use node_service::read::tags::{QueryTags, query_tags};
use node_service::{ApiResult, RequestContext, integrity, names};

/// quipu.v1.Tags.
pub(super) struct TagsService;

#[tonic::async_trait]
impl Tags for TagsService {
    async fn query(
        &self,
        request: Request<v1::QueryTagsRequest>,
    ) -> Result<Response<v1::QueryTagsResponse>, Status> {
        let ctx = context_of(&request);
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let page = query(&ctx, request.into_inner(), &mut memory).await;
        delivery::answer(&ctx, page, memory)
    }

    async fn append_if(
        &self,
        request: Request<v1::AppendIfRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        let ctx = context_of(&request);
        let appended = async { appended(&ctx, enqueue(&ctx, request.into_inner()).await?).await };
        status::answer(appended.await)
    }

    async fn erase(
        &self,
        request: Request<v1::EraseTagRequest>,
    ) -> Result<Response<v1::Erasure>, Status> {
        let ctx = context_of(&request);
        status::answer(integrity::erase_tag(&ctx, request.get_ref(), timeout_of(&request)).await)
    }
}

pub(super) async fn query(
    ctx: &RequestContext,
    request: v1::QueryTagsRequest,
    memory: &mut Reservation,
) -> ApiResult<v1::QueryTagsResponse> {
    let read = names::partition(&request.topic, 0).map(|partition| QueryTags {
        partition,
        query: query_of(request.query),
        offsets: request.from_offset..request.before_offset.unwrap_or(u64::MAX),
        is_backward: request.backward,
        count_max: request.limit.try_into().unwrap_or(usize::MAX),
        is_speculative: request.speculative,
        token: request.token,
        wait: Duration::from_millis(request.max_wait_ms.into()),
    });
    let page = query_tags(ctx, read, memory).await?;
    Ok(v1::QueryTagsResponse {
        events: page.picking.records.into_iter().map(events::event).collect(),
        start_offset: page.offsets.start,
        next_offset: page.offsets.end,
        more: page.has_more,
        log_start_offset: page.log_start,
        token: page.token.to_string(),
    })
}

pub(super) async fn enqueue(
    ctx: &RequestContext,
    request: v1::AppendIfRequest,
) -> ApiResult<PendingAppend> {
    let missing = |field| ApiError::invalid(format!("{field}: is missing"));
    let v1::TagCondition { from_offset, query, token } =
        request.condition.ok_or_else(|| missing("condition"))?;
    let append = request.append.ok_or_else(|| missing("append")).and_then(convert::append);
    append::enqueue_if(ctx, append, Condition { query: query_of(query), from_offset, token }).await
}

fn query_of(items: Vec<v1::TagItem>) -> TagQuery {
    let items = items.into_iter().map(|v1::TagItem { types, tags }| TagItem { types, tags });
    TagQuery { items: items.collect() }
}
