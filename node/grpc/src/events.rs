//! The `Events` service: filtered reads and index searches.

use std::time::Duration;

use futures::stream::BoxStream;
use node_core::event_index::Role;
use quipu_batch::{Header, Record};
use quipu_proto::v1;
use quipu_proto::v1::events_server::Events;
use tonic::{Request, Response, Status};

use super::delivery::{self, Outbox};
use super::login::context_of;
use super::{convert, with_permit};
use crate::status::IntoGrpc as _;
use node_runtime::limits;
use node_service::error::ApiError;
use node_service::read::Reservation;
use node_service::read::events::{self, Find, LeftOut, Picked, Selected};
use node_service::{ApiResult, RequestContext, names};

/// quipu.v1.Events.
pub(super) struct EventsService;

#[tonic::async_trait]
impl Events for EventsService {
    type FollowSelectedStream = BoxStream<'static, Result<v1::SelectResponse, Status>>;

    async fn select(
        &self,
        request: Request<v1::SelectRequest>,
    ) -> Result<Response<v1::SelectResponse>, Status> {
        let ctx = context_of(&request);
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let selected = select(&ctx, request.get_ref(), &mut memory).await;
        delivery::answer(&ctx, selected.map(|(response, _)| response), memory)
    }

    async fn follow_selected(
        &self,
        request: Request<v1::SelectRequest>,
    ) -> Result<Response<Self::FollowSelectedStream>, Status> {
        let ctx = context_of(&request);
        let permit = ctx.streams.take().map_err(ApiError::into_status)?;
        let outbox = Outbox::new(&ctx);
        let first = (ctx, request.into_inner());
        let messages = futures::stream::try_unfold(first, |(ctx, mut request)| async move {
            ctx.throttle_stream().await;
            let mut memory = ctx.read_memory.reservation(limits::READ_WAIT_MAX);
            let message = select(&ctx, &request, &mut memory).await;
            let (message, _) = message.map_err(|error| ctx.redirect(error).into_status())?;
            let next = request.fetch.get_or_insert_default();
            next.offset = message.next_offset;
            next.min_bytes = 1;
            next.max_wait_ms = u32::MAX;
            Ok(Some(((message, memory), (ctx, request))))
        });
        Ok(outbox.stream(with_permit(permit, messages)))
    }

    async fn find(
        &self,
        request: Request<v1::FindRequest>,
    ) -> Result<Response<v1::FindResponse>, Status> {
        let ctx = context_of(&request);
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let found = events::find(&ctx, search(request.into_inner()), &mut memory).await;
        let found = found.map(|found| v1::FindResponse {
            events: found.picking.records.into_iter().map(event).collect(),
            next_offset: found.next_offset,
            raft_group: found.group.0,
            log_start_offset: found.log_start,
            high_watermark: found.high_watermark,
            served_by: ctx.node_ctx.label.0,
        });
        delivery::answer(&ctx, found, memory)
    }
}

pub(super) async fn select(
    ctx: &RequestContext,
    request: &v1::SelectRequest,
    memory: &mut Reservation,
) -> Result<(v1::SelectResponse, LeftOut), ApiError> {
    let fetch = request.fetch.as_ref().ok_or_else(|| ApiError::invalid("fetch: is missing"));
    let Selected { picking, fetched, left_out } =
        events::select(ctx, fetch.and_then(convert::fetch), &request.filter, memory).await?;
    let response = v1::SelectResponse {
        events: picking.records.into_iter().map(event).collect(),
        next_offset: fetched.next_offset,
        log_start_offset: fetched.log_start,
        high_watermark: fetched.high_watermark,
        staleness_ms: fetched.staleness.map(convert::ms_rounded_up),
        served_by: ctx.node_ctx.label.0,
    };
    Ok((response, left_out))
}

fn search(request: v1::FindRequest) -> ApiResult<Find> {
    let roles = [
        (Role::Id, request.ids),
        (Role::Cause, request.causes),
        (Role::Correlation, request.stories),
    ];
    let terms =
        roles.into_iter().flat_map(|(role, all)| all.into_iter().map(move |value| (role, value)));
    Ok(Find {
        partition: names::partition(&request.topic, request.partition)?,
        terms: terms.collect(),
        offset: request.offset,
        except: request.except_offsets,
        wait: Duration::from_millis(request.max_wait_ms.into()),
        level: convert::level(request.level, Some(request.max_lag_ms))?,
    })
}

pub(super) fn event(Picked { offset, leader_epoch, record }: Picked) -> v1::Event {
    let Record { timestamp_ms, key, value, headers } = record;
    let headers = headers.into_iter().map(|Header { name, value }| v1::EventHeader { name, value });
    v1::Event { offset, timestamp_ms, key, value, headers: headers.collect(), leader_epoch }
}
