//! The service of the log: appending one batch, or many on one stream; reading; producer ids.

use std::sync::Arc;

use futures::FutureExt as _;
use futures::stream::BoxStream;
use quipu_proto::v1;
use quipu_proto::v1::log_server::Log;
use tokio::time::Instant;
use tonic::{Request, Response, Status, Streaming};

use super::append_stream::{self, Taker, Taking};
use super::delivery::{self, Outbox};
use super::login::door_of;
use super::status::answer;
use super::{convert, follow, kept_with, read_stream};
use crate::limits;
use crate::service::access::Meter;
use crate::service::read::Reservation;
use crate::service::refusal::Refusal;
use crate::service::{Door, Room, append, read};

/// quipu.v1.Log.
pub(super) struct LogService;

/// Appends of one stream.
struct Appends(Arc<Door>);

#[tonic::async_trait]
impl Log for LogService {
    type AppendStreamStream = BoxStream<'static, Result<v1::AppendStreamResponse, Status>>;
    type ReadStreamStream = BoxStream<'static, Result<v1::ReadStreamResponse, Status>>;
    type FollowStream = BoxStream<'static, Result<v1::FetchResponse, Status>>;

    async fn append(
        &self,
        request: Request<v1::AppendRequest>,
    ) -> Result<Response<v1::AppendResponse>, Status> {
        let door = door_of(&request);
        let appended = async {
            let appending = append::take(&door, convert::append(request.into_inner())).await?;
            appending.answer().await.map(|it| convert::appended(it, door.window(Meter::BytesIn)))
        };
        answer(appended.await)
    }

    async fn append_stream(
        &self,
        request: Request<Streaming<v1::AppendStreamRequest>>,
    ) -> Result<Response<Self::AppendStreamStream>, Status> {
        let (door, room) = begin_stream(&request)?;
        let (stop, appends) = (door.ground.stop.clone(), Appends(door));
        let answers = append_stream::answers(request.into_inner(), appends, stop);
        Ok(Response::new(kept_with(room, answers)))
    }

    async fn read_stream(
        &self,
        request: Request<Streaming<v1::ReadStreamRequest>>,
    ) -> Result<Response<Self::ReadStreamStream>, Status> {
        let (door, room) = begin_stream(&request)?;
        let outbox = Outbox::new(&door);
        let answers = read_stream::answers(request.into_inner(), door);
        Ok(outbox.stream(kept_with(room, answers)))
    }

    async fn fetch(
        &self,
        request: Request<v1::FetchRequest>,
    ) -> Result<Response<v1::FetchResponse>, Status> {
        let door = door_of(&request);
        let mut memory = door.read_memory.reservation(limits::CALL_WITHIN);
        let fetched = fetch(&door, request.get_ref(), &mut memory).await;
        delivery::answer(&door, fetched, memory)
    }

    async fn follow(
        &self,
        request: Request<v1::FollowRequest>,
    ) -> Result<Response<Self::FollowStream>, Status> {
        let door = door_of(&request);
        let messages = answer(follow::follow(&door, request.get_ref()).await)?;
        Ok(Outbox::new(&door).stream(messages.into_inner()))
    }

    async fn read_key(
        &self,
        request: Request<v1::ReadKeyRequest>,
    ) -> Result<Response<v1::ReadKeyResponse>, Status> {
        let door = door_of(&request);
        let mut memory = door.read_memory.reservation(limits::CALL_WITHIN);
        let found = read_key(&door, request.into_inner(), &mut memory).await;
        delivery::answer(&door, found, memory)
    }

    async fn list_offsets(
        &self,
        request: Request<v1::ListOffsetsRequest>,
    ) -> Result<Response<v1::ListOffsetsResponse>, Status> {
        answer(list_offsets(&door_of(&request), request.get_ref()).await)
    }

    async fn new_producer(
        &self,
        request: Request<v1::NewProducerRequest>,
    ) -> Result<Response<v1::NewProducerResponse>, Status> {
        let response = |producer_id| v1::NewProducerResponse { producer_id, producer_epoch: 0 };
        answer(append::new_producer(&door_of(&request)).await.map(response))
    }
}

pub(super) async fn fetch(
    door: &Door,
    request: &v1::FetchRequest,
    memory: &mut Reservation,
) -> Result<v1::FetchResponse, Refusal> {
    let fetched = read::fetch(door, convert::fetch(request), memory).await?;
    Ok(convert::fetched(fetched, door.ground.label.0))
}

pub(super) async fn read_key(
    door: &Door,
    request: v1::ReadKeyRequest,
    memory: &mut Reservation,
) -> Result<v1::ReadKeyResponse, Refusal> {
    let found = read::read_key(door, convert::read_key(request), memory).await?;
    Ok(convert::key_read(found, door.ground.label.0))
}

pub(super) async fn list_offsets(
    door: &Door,
    request: &v1::ListOffsetsRequest,
) -> Result<v1::ListOffsetsResponse, Refusal> {
    let until = Instant::now() + limits::CALL_WITHIN;
    let found = read::find_offset(door, convert::list_offsets(request), until).await?;
    Ok(convert::offsets_found(found))
}

fn begin_stream<T>(request: &Request<T>) -> Result<(Arc<Door>, Room), Status> {
    let door = door_of(request);
    let room = door.member().and_then(|_| door.streams.take()).map_err(Refusal::into_status)?;
    Ok((door, room))
}

impl Taker for Appends {
    fn take(&mut self, request: v1::AppendRequest) -> Taking {
        let door = self.0.clone();
        async move {
            door.pace(Meter::Requests, 1).await?;
            let appending = append::take(&door, convert::append(request)).await;
            let appending = appending.map_err(|refusal| door.redirect(refusal))?;
            Ok(async move {
                let appended = appending.answer().await.map_err(|refusal| door.redirect(refusal));
                appended.map(|it| convert::appended(it, door.window(Meter::BytesIn)))
            }
            .boxed())
        }
        .boxed()
    }
}
