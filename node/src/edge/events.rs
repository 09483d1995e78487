//! The service of events: reading through a filter, and searching the index.

use std::time::Duration;

use futures::stream::BoxStream;
use node_core::event_index::Role;
use quipu_batch::{Header, Record};
use quipu_proto::v1;
use quipu_proto::v1::events_server::Events;
use tonic::{Request, Response, Status};

use super::delivery::{self, Outbox};
use super::login::door_of;
use super::{convert, kept_with};
use crate::limits;
use crate::service::read::Reservation;
use crate::service::read::events::{self, Find, Picked, Selected};
use crate::service::refusal::Refusal;
use crate::service::{Asked, Door, names};

/// quipu.v1.Events.
pub(super) struct EventsService;

#[tonic::async_trait]
impl Events for EventsService {
    type FollowSelectedStream = BoxStream<'static, Result<v1::SelectResponse, Status>>;

    async fn select(
        &self,
        request: Request<v1::SelectRequest>,
    ) -> Result<Response<v1::SelectResponse>, Status> {
        let door = door_of(&request);
        let mut memory = door.read_memory.reservation(limits::CALL_WITHIN);
        let selected = select(&door, request.get_ref(), &mut memory).await;
        delivery::answer(&door, selected, memory)
    }

    async fn follow_selected(
        &self,
        request: Request<v1::SelectRequest>,
    ) -> Result<Response<Self::FollowSelectedStream>, Status> {
        let door = door_of(&request);
        let room = door.streams.take().map_err(Refusal::into_status)?;
        let outbox = Outbox::new(&door);
        let first = (door, request.into_inner());
        let messages = futures::stream::try_unfold(first, |(door, mut request)| async move {
            door.pace_stream().await;
            let mut memory = door.read_memory.reservation(limits::READ_WAIT_MAX);
            let message = select(&door, &request, &mut memory).await;
            let message = message.map_err(|refusal| door.redirect(refusal).into_status())?;
            let next = request.fetch.get_or_insert_default();
            (next.offset, next.min_bytes, next.max_wait_ms) = (message.next_offset, 1, u32::MAX);
            Ok(Some(((message, memory), (door, request))))
        });
        Ok(outbox.stream(kept_with(room, messages)))
    }

    async fn find(
        &self,
        request: Request<v1::FindRequest>,
    ) -> Result<Response<v1::FindResponse>, Status> {
        let door = door_of(&request);
        let mut memory = door.read_memory.reservation(limits::CALL_WITHIN);
        let found = events::find(&door, search(request.into_inner()), &mut memory).await;
        let found = found.map(|found| v1::FindResponse {
            events: found.picking.records.into_iter().map(event).collect(),
            next_offset: found.next_offset,
            raft_group: found.group.0,
            log_start_offset: found.log_start,
            high_watermark: found.high_watermark,
            served_by: door.ground.label.0,
        });
        delivery::answer(&door, found, memory)
    }
}

async fn select(
    door: &Door,
    request: &v1::SelectRequest,
    memory: &mut Reservation,
) -> Result<v1::SelectResponse, Refusal> {
    let fetch = request.fetch.as_ref().ok_or_else(|| Refusal::invalid("fetch: is missing"));
    let Selected { picking, fetched } =
        events::select(door, fetch.and_then(convert::fetch), &request.filter, memory).await?;
    Ok(v1::SelectResponse {
        events: picking.records.into_iter().map(event).collect(),
        next_offset: fetched.next_offset,
        log_start_offset: fetched.log_start,
        high_watermark: fetched.high_watermark,
        staleness_ms: fetched.staleness.map(convert::ms_rounded_up),
        served_by: door.ground.label.0,
    })
}

fn search(request: v1::FindRequest) -> Asked<Find> {
    let roles =
        [(Role::Id, request.ids), (Role::Cause, request.causes), (Role::Story, request.stories)];
    let terms = roles.into_iter().flat_map(|(role, all)| all.into_iter().map(move |it| (role, it)));
    Ok(Find {
        partition: names::partition(&request.topic, request.partition)?,
        terms: terms.collect(),
        offset: request.offset,
        except: request.except_offsets,
        wait: Duration::from_millis(request.max_wait_ms.into()),
        level: convert::level(request.level, Some(request.max_lag_ms))?,
    })
}

fn event(Picked { offset, leader_epoch, record }: Picked) -> v1::Event {
    let Record { timestamp_ms, key, value, headers } = record;
    let headers = headers.into_iter().map(|Header { name, value }| v1::EventHeader { name, value });
    v1::Event { offset, timestamp_ms, key, value, headers: headers.collect(), leader_epoch }
}
