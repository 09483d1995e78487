//! The `Data` service: filtered reads that count what they left out, decoding by schemas, and the
//! validity of SQL's columnar copy.

use quipu_proto::v1;
use quipu_proto::v1::data_server::Data;
use quipu_proto::v1::decoded_value::Result as Decoded;
use tonic::{Request, Response, Status};

use super::login::context_of;
use super::status::answer;
use super::{delivery, events};
use node_runtime::limits;
use node_service::names;
use node_service::read::decode::decode;
use node_service::read::sql_copy;

/// quipu.v1.Data.
pub(super) struct DataService;

#[tonic::async_trait]
impl Data for DataService {
    async fn scan(
        &self,
        request: Request<v1::SelectRequest>,
    ) -> Result<Response<v1::ScanResponse>, Status> {
        let ctx = context_of(&request);
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let scanned = events::select(&ctx, request.get_ref(), &mut memory).await;
        let scanned = scanned.map(|(selected, left_out)| {
            let (unreadable_offset, unreadable_reason) =
                left_out.first_unreadable.unwrap_or_default();
            v1::ScanResponse {
                selected: Some(selected),
                unreadable_count: left_out.unreadable_count,
                unreadable_offset,
                unreadable_reason,
                undecided_count: left_out.undecided_count,
            }
        });
        delivery::answer(&ctx, scanned, memory)
    }

    async fn describe_sql_copy(
        &self,
        request: Request<v1::DescribeSqlCopyRequest>,
    ) -> Result<Response<v1::DescribeSqlCopyResponse>, Status> {
        let v1::DescribeSqlCopyRequest { topic, partition } = request.get_ref();
        answer(sql_copy::describe(&context_of(&request), names::partition(topic, *partition)).await)
    }

    async fn decode(
        &self,
        request: Request<v1::DecodeRequest>,
    ) -> Result<Response<v1::DecodeResponse>, Status> {
        let ctx = context_of(&request);
        let mut memory = ctx.read_memory.reservation(limits::CALL_WITHIN);
        let v1::DecodeRequest { topic, values } = request.get_ref();
        let decoded = decode(&ctx, names::topic(topic), values, &mut memory).await;
        let decoded = decoded.map(|results| {
            let values = results.into_iter().map(|result| v1::DecodedValue {
                result: Some(result.map_or_else(Decoded::Error, Decoded::Json)),
            });
            v1::DecodeResponse { values: values.collect() }
        });
        delivery::answer(&ctx, decoded, memory)
    }
}
