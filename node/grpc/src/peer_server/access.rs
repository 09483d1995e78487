//! The peer service for access control: quota usage, audit events and security findings.

use std::sync::Arc;

use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::warden_server::Warden;
use tonic::{Request, Response, Status};

use crate::status::{IntoGrpc as _, answer};
use node_replica::cluster_node::ClusterNode;
use node_service::RequestContext;
use node_service::access::{background, findings};
use node_service::error::ApiError;
use node_service::system_topic::SystemTopic;

/// quipu.peer.v1.Warden.
pub(super) struct PeerAccessService(pub(super) Arc<RequestContext>);

#[tonic::async_trait]
impl Warden for PeerAccessService {
    async fn share_usage(
        &self,
        request: Request<pb::ShareUsageRequest>,
    ) -> Result<Response<pb::ShareUsageResponse>, Status> {
        self.cluster_node(&request.get_ref().cluster_id)?;
        background::add_remote_usage(&self.0, &request.get_ref().usages);
        Ok(Response::new(pb::ShareUsageResponse {}))
    }

    async fn store_audit(
        &self,
        request: Request<pb::StoreAuditRequest>,
    ) -> Result<Response<pb::StoreAuditResponse>, Status> {
        self.store(SystemTopic::Audit, request.into_inner()).await
    }

    async fn store_repairs(
        &self,
        request: Request<pb::StoreAuditRequest>,
    ) -> Result<Response<pb::StoreAuditResponse>, Status> {
        self.store(SystemTopic::Repairs, request.into_inner()).await
    }

    async fn inspect_access(
        &self,
        request: Request<pb::InspectAccessRequest>,
    ) -> Result<Response<pb::InspectAccessResponse>, Status> {
        let cluster_node = self.cluster_node(&request.get_ref().cluster_id)?;
        Ok(Response::new(findings::of_node(&self.0, &cluster_node).await))
    }
}

impl PeerAccessService {
    async fn store(
        &self,
        topic: SystemTopic,
        request: pb::StoreAuditRequest,
    ) -> Result<Response<pb::StoreAuditResponse>, Status> {
        let stored = topic.append(self.cluster_node(&request.cluster_id)?, request.batch).await;
        answer(stored.map(|()| pb::StoreAuditResponse {}))
    }

    fn cluster_node(&self, cluster_id: &[u8]) -> Result<Arc<ClusterNode>, Status> {
        self.0.cluster_node_of(cluster_id).map_err(ApiError::into_status)
    }
}
