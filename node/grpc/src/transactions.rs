//! The public service `Transactions`.

use node_core::transactions::Session;
use node_runtime::limits;
use quipu_proto::v1;
use tonic::{Request, Response, Status};

use crate::convert;
use crate::login::context_of;
use crate::status::answer;
use node_service::error::ApiError;
use node_service::transactions::{self, AtomicAppend};
use node_service::{ApiResult, names};

type Answer<T> = Result<Response<T>, Status>;

pub(super) struct TransactionsService;

#[tonic::async_trait]
impl v1::transactions_server::Transactions for TransactionsService {
    async fn append_atomic(
        &self,
        request: Request<v1::AppendAtomicRequest>,
    ) -> Answer<v1::AppendAtomicResponse> {
        let ctx = context_of(&request);
        answer(
            async {
                ctx.local_node()?;
                transactions::append_atomic(ctx, atomic_append(request.into_inner())?).await
            }
            .await,
        )
    }

    async fn list_transactions(
        &self,
        request: Request<v1::ListTransactionsRequest>,
    ) -> Answer<v1::ListTransactionsResponse> {
        answer(transactions::list(&context_of(&request), request.get_ref().coordinator).await)
    }

    async fn abort_transaction(
        &self,
        request: Request<v1::AbortTransactionRequest>,
    ) -> Answer<v1::AbortTransactionResponse> {
        let ctx = context_of(&request);
        let id = ctx.local_node().and(names::transactional_id(&request.get_ref().transactional_id));
        let aborted = async { transactions::abort(&ctx, id?, None).await };
        answer(aborted.await.map(|()| v1::AbortTransactionResponse {}))
    }
}

fn atomic_append(request: v1::AppendAtomicRequest) -> ApiResult<AtomicAppend> {
    let out_of_range = || ApiError::invalid("producer_id has 63 bits, and sequence has 15");
    Ok(AtomicAppend {
        session: Session::new(request.producer_id, request.sequence).ok_or_else(out_of_range)?,
        parts: request.parts,
        commit: request.commit.map(convert::groups::commit).transpose()?,
        within: convert::within(request.timeout_ms, limits::APPEND_WITHIN_DEFAULT),
    })
}
