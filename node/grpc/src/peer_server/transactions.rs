//! The service `Transactions` between nodes: commands for a coordinator, and parts to prepare.

use std::sync::Arc;

use node_core::ids::GroupId;
use node_core::transactions::{Command, Outcome};
use quipu_proto::peer::v1 as pb;
use tonic::{Request, Response, Status};

use super::{Answer, cluster_node};
use crate::status::IntoGrpc as _;
use node_replica::bootstrap::ClusterBootstrap;
use node_service::error::ApiError;
use node_service::transactions;

pub(super) struct PeerTransactionsService(pub(super) Arc<ClusterBootstrap>);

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
