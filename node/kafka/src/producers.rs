//! InitProducerId: allocates the ids of idempotent producers.

use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::{InitProducerIdRequest, InitProducerIdResponse, ProducerId};

use super::{errors, transactions};
use node_service::{RequestContext, append};

/// Every session of a producer gets a new id, so that none of them can fence another.
pub(super) async fn init(
    ctx: &RequestContext,
    request: &InitProducerIdRequest,
    version: i16,
) -> InitProducerIdResponse {
    let refused = |error: ResponseError| {
        InitProducerIdResponse::default()
            .with_error_code(error.code())
            .with_producer_id(ProducerId(-1))
            .with_producer_epoch(-1)
    };
    if (request.producer_id.0 == -1) != (request.producer_epoch == -1) {
        return refused(ResponseError::InvalidRequest);
    }
    if let Some(id) = &request.transactional_id {
        return transactions::init(ctx, id, request, version).await.map_or_else(
            refused,
            |(id, epoch)| {
                InitProducerIdResponse::default().with_producer_id(id).with_producer_epoch(epoch)
            },
        );
    }
    match append::new_producer(ctx).await {
        Ok(id) => InitProducerIdResponse::default()
            .with_producer_id(ProducerId(i64::try_from(id).unwrap_or(-1)))
            .with_producer_epoch(0),
        // After this error, clients retry on any node.
        Err(api_error) if api_error.retriable() => {
            refused(ResponseError::CoordinatorLoadInProgress)
        }
        Err(api_error) => refused(errors::of(&api_error)),
    }
}
