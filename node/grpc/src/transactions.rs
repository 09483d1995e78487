//! The two services named `Transactions`: the public one, and the one between nodes.

use std::sync::Arc;

use node_core::ids::GroupId;
use node_core::transactions::{Command, Outcome, Session};
use node_runtime::limits;
use quipu_proto::peer::v1 as pb;
use quipu_proto::v1;
use tonic::{Request, Response, Status};

use crate::convert;
use crate::login::context_of;
use crate::peer_server::cluster_node;
use crate::status::{IntoGrpc as _, answer};
use node_replica::bootstrap::ClusterBootstrap;
use node_service::error::ApiError;
use node_service::transactions::{self, AtomicAppend};
use node_service::{ApiResult, names};

type Answer<T> = Result<Response<T>, Status>;

pub(super) struct TransactionsService;

pub(super) struct PeerTransactionsService(pub(super) Arc<ClusterBootstrap>);

#[tonic::async_trait]
impl v1::transactions_server::Transactions for TransactionsService {
    async fn append_atomic(
        &self,
        request: Request<v1::AppendAtomicRequest>,
    ) -> Answer<v1::AppendAtomicResponse> {
        let ctx = context_of(&request);
        answer(
            async {
                ctx.cluster_node()?;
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
        let id =
            ctx.cluster_node().and(names::transactional_id(&request.get_ref().transactional_id));
        let aborted = async { transactions::abort(&ctx, id?, None).await };
        answer(aborted.await.map(|()| v1::AbortTransactionResponse {}))
    }
}

#[tonic::async_trait]
impl pb::transactions_server::Transactions for PeerTransactionsService {
    async fn execute(&self, request: Request<pb::ExecuteRequest>) -> Answer<pb::ExecuteResponse> {
        let pb::ExecuteRequest { cluster_id, group, command } = request.into_inner();
        let node = cluster_node(&self.0, &cluster_id)?;
        let command = Command::decode(command)
            .map_err(|error| Status::invalid_argument(error.to_string()))?;
        transactions::check_level(&node).await.map_err(|error| Status::aborted(error.message))?;
        let result = node.coordinators().execute_here(GroupId(group), command).await;
        let result = result.map_err(|failure| Status::aborted(failure.to_string()))?;
        Ok(Response::new(pb::ExecuteResponse { outcome: Outcome::encode(&result) }))
    }

    async fn prepare(&self, request: Request<pb::PrepareRequest>) -> Answer<pb::PrepareResponse> {
        let request = request.into_inner();
        let node = cluster_node(&self.0, &request.cluster_id)?;
        let refused = |error: ApiError| pb::PrepareResponse {
            error: Some(error.into_error()),
            ..Default::default()
        };
        let prepared = transactions::prepare_here(&node, request).await;
        Ok(Response::new(prepared.unwrap_or_else(refused)))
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
