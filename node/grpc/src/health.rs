//! The standard health service (grpc.health.v1), for load balancers and probes. It reports SERVING
//! while the node is in a cluster and not stopping; `Admin.Health` gives details.

use std::sync::Arc;

use futures::stream::BoxStream;
use quipu_proto::v1::{access_server, admin_server, events_server, groups_server, log_server};
use tonic::{Request, Response, Status};
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_server::Health;
use tonic_health::pb::{HealthCheckRequest, HealthCheckResponse};

use super::with_permit;
use crate::status::IntoGrpc as _;
use node_service::RequestContext;
use node_service::error::ApiError;

/// grpc.health.v1.Health.
pub(super) struct Serving(pub(super) Arc<RequestContext>);

/// The known service names, which all have the same status. The empty name is the node itself.
const SERVICES: [&str; 6] = [
    "",
    log_server::SERVICE_NAME,
    events_server::SERVICE_NAME,
    groups_server::SERVICE_NAME,
    admin_server::SERVICE_NAME,
    access_server::SERVICE_NAME,
];

impl Serving {
    fn now(&self, is_known: bool) -> ServingStatus {
        let serves =
            self.0.bootstrap.cluster_node().is_some() && !self.0.node_ctx.stop.is_cancelled();
        match (is_known, serves) {
            (false, _) => ServingStatus::ServiceUnknown,
            (true, false) => ServingStatus::NotServing,
            (true, true) => ServingStatus::Serving,
        }
    }
}

fn is_known(request: &HealthCheckRequest) -> bool {
    SERVICES.contains(&request.service.as_str())
}

fn response(status: ServingStatus) -> HealthCheckResponse {
    HealthCheckResponse { status: status.into() }
}

#[tonic::async_trait]
impl Health for Serving {
    type WatchStream = BoxStream<'static, Result<HealthCheckResponse, Status>>;

    async fn check(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<HealthCheckResponse>, Status> {
        match self.now(is_known(request.get_ref())) {
            ServingStatus::ServiceUnknown => Err(Status::not_found("no such service")),
            status => Ok(Response::new(response(status))),
        }
    }

    async fn watch(
        &self,
        request: Request<HealthCheckRequest>,
    ) -> Result<Response<Self::WatchStream>, Status> {
        // The protocol requires the stream to stay open for an unknown service.
        let is_known = is_known(request.get_ref());
        let permit = self.0.watches.take().map_err(ApiError::into_status)?;
        let serving = Self(self.0.clone());
        let cluster_node = self.0.bootstrap.watch();
        let last_sent: Option<ServingStatus> = None;
        // Sends each change of status, and ends after reporting the node's shutdown.
        let watched = futures::stream::unfold(
            (cluster_node, last_sent),
            move |(mut cluster_node, last_sent)| {
                let serving = Self(serving.0.clone());
                async move {
                    let mut now = serving.now(is_known);
                    while last_sent == Some(now) {
                        if serving.0.node_ctx.stop.is_cancelled() {
                            return None;
                        }
                        tokio::select! {
                            biased;
                            () = serving.0.node_ctx.stop.cancelled() => {}
                            changed = cluster_node.changed() => changed.ok()?,
                        }
                        now = serving.now(is_known);
                    }
                    Some((Ok(response(now)), (cluster_node, Some(now))))
                }
            },
        );
        Ok(Response::new(with_permit(permit, watched)))
    }
}
