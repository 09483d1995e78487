//! Converts values with a schema registry's prefix to JSON, for clients that have read them. So no
//! client needs the registry's address and login, or a decoder of its own.

use bytes::Bytes;
use node_core::ids::TopicName;
use node_schemas::SchemaRegistry;
use quipu_event::{Encoded, EventError, Schemas as _};
use quipu_proto::v1::ErrorCode;

use super::{Reservation, counted};
use crate::access::{self, Meter, Operation};
use crate::error::ApiError;
use crate::{ApiResult, RequestContext};
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

/// The results for the first values of a request: JSON, or why there is none.
#[derive(Default)]
struct Decoded {
    results: Vec<Result<Bytes, String>>,
    bytes: usize,
}

/// Decodes the first values, at least one.
pub async fn decode(
    ctx: &RequestContext,
    topic: ApiResult<TopicName>,
    values: &[Bytes],
    memory: &mut Reservation,
) -> Result<Vec<Result<Bytes, String>>, ApiError> {
    let decoded = async {
        let cluster_node = ctx.cluster_node()?;
        ctx.allow(Operation::Read, access::topic(&topic?))?;
        ctx.throttle(Meter::BytesOut, 0).await?;
        let schemas = cluster_node.schema_registry(&cluster_node.metadata());
        let bytes_max = limits::FETCH_BYTES_DEFAULT.min(memory.allowance());
        let mut decoded = Decoded::default();
        while let Some(id) =
            run_in_place(WorkClass::Filter, || decoded.extend(&schemas, values, bytes_max)).await
            && decoded.results.is_empty()
        {
            let loaded = schemas.load(id).await;
            loaded.map_err(|error| ApiError::new(ErrorCode::TimedOut, error.to_string()))?;
        }
        memory.resize(decoded.bytes);
        ctx.charge_read(decoded.bytes);
        Ok(decoded.results)
    };
    counted(ctx, ctx.unless_stopped(decoded).await)
}

impl Decoded {
    /// Decodes until the response is full, or returns the schema that the next value needs.
    fn extend(
        &mut self,
        schemas: &SchemaRegistry,
        values: &[Bytes],
        bytes_max: usize,
    ) -> Option<u32> {
        for value in values {
            let result = match Encoded::of(value).map(|value| schemas.decode(value)) {
                Some(Err(EventError::SchemaNotLoaded(id))) => return Some(id),
                Some(result) => result.map(Bytes::from).map_err(|error| error.to_string()),
                None => Err("it lacks a schema registry's prefix".to_owned()),
            };
            self.bytes +=
                size_of_val(&result) + result.as_ref().map_or_else(String::len, Bytes::len);
            self.results.push(result);
            if self.bytes >= bytes_max {
                break;
            }
        }
        None
    }
}
