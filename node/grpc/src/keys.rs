//! The `Keys` service: reads a key backwards, lists keys, and finds a key's erased version.

use quipu_proto::v1;
use quipu_proto::v1::keys_server::Keys;
use tonic::{Request, Response, Status};

use super::login::context_of;
use super::{convert, delivery, status};
use node_runtime::limits;
use node_service::error::ApiError;
use node_service::read::{self, Backward, KeyListCursor, ListKeys, ReadKey, RecordRef};
use node_service::{ApiResult, names};

/// quipu.v1.Keys.
pub(super) struct KeysService;

#[tonic::async_trait]
impl Keys for KeysService {
    async fn read_key_backward(
        &self,
        request: Request<v1::ReadKeyBackwardRequest>,
    ) -> Result<Response<v1::ReadKeyBackwardResponse>, Status> {
        let ctx = context_of(&request);
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let end = request.get_ref().read.as_ref().map_or(0, |read| read.after_version);
        let found = read::read_key(&ctx, backward(request.into_inner()), &mut memory).await;
        let found = found.map(|found| {
            let after_version = found.after_version;
            let oldest = found.offsets.first().filter(|_| after_version > end);
            let next = oldest.map(|&offset| v1::KeyPosition { version: after_version + 1, offset });
            let page = Some(convert::key_read(found, ctx.node_ctx.label.0));
            v1::ReadKeyBackwardResponse { page, after_version, next }
        });
        delivery::answer(&ctx, found, memory)
    }

    async fn list_keys(
        &self,
        request: Request<v1::ListKeysRequest>,
    ) -> Result<Response<v1::ListKeysResponse>, Status> {
        let ctx = context_of(&request);
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let listed = read::list_keys(&ctx, list(request.get_ref()), &mut memory).await;
        let listed = listed.map(|listed| {
            let keys =
                listed.keys.into_iter().map(|(key, version)| v1::KeyVersion { key, version });
            let next = listed.next.map(|cursor| v1::KeyListCursor {
                start_offset: cursor.start,
                next_offset: cursor.next,
            });
            v1::ListKeysResponse { keys: keys.collect(), next }
        });
        delivery::answer(&ctx, listed, memory)
    }

    async fn read_erased_version(
        &self,
        request: Request<v1::ReadKeyRequest>,
    ) -> Result<Response<v1::ReadErasedVersionResponse>, Status> {
        let ctx = context_of(&request);
        let found = read::erased_version(&ctx, convert::read_key(request.into_inner())).await;
        status::answer(found.map(|version| v1::ReadErasedVersionResponse { version }))
    }
}

fn backward(request: v1::ReadKeyBackwardRequest) -> ApiResult<ReadKey> {
    let read = request.read.ok_or_else(|| ApiError::invalid("read: is missing"))?;
    let before = request.before.map(|at| RecordRef { version: at.version, offset: at.offset });
    let backward = Some(Backward { before, records_max: count_max(request.max_records) });
    Ok(ReadKey { backward, ..convert::read_key(read)? })
}

fn list(request: &v1::ListKeysRequest) -> ApiResult<ListKeys> {
    Ok(ListKeys {
        partition: names::partition(&request.topic, request.partition)?,
        cursor: request
            .cursor
            .map(|at| KeyListCursor { start: at.start_offset, next: at.next_offset }),
        keys_max: count_max(request.max_keys),
        level: convert::level(request.level, Some(request.max_lag_ms))?,
    })
}

/// 0 stands for as many as the node allows.
fn count_max(requested: u32) -> usize {
    usize::try_from(requested).ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
}
