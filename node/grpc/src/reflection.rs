//! gRPC server reflection, by which generic tools discover the public services.

use std::sync::{Arc, LazyLock};
use std::task::{Context, Poll};

use quipu_proto::DESCRIPTORS;
use quipu_proto::v1::{
    access_server, admin_server, data_server, events_server, groups_server, keys_server,
    log_server, queries_server, tags_server, transactions_server,
};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_health::pb::{FILE_DESCRIPTOR_SET, health_server};
use tonic_reflection::server::Builder;
use tower::util::Oneshot;
use tower::{Service, ServiceExt as _};

/// Adds both versions of the protocol: grpcurl and others try the newer one first, and older tools
/// know only the other.
pub(super) fn add_to(routes: Routes) -> Routes {
    const CANNOT_FAIL: &str = "the descriptors are those of this build";
    routes
        .add_service(OnDemand::new(|| builder().build_v1().expect(CANNOT_FAIL)))
        .add_service(OnDemand::new(|| builder().build_v1alpha().expect(CANNOT_FAIL)))
}

fn builder() -> Builder<'static> {
    Builder::configure()
        .register_encoded_file_descriptor_set(DESCRIPTORS)
        .register_encoded_file_descriptor_set(FILE_DESCRIPTOR_SET)
        // The services between nodes are deliberately not listed.
        .with_service_name(log_server::SERVICE_NAME)
        .with_service_name(events_server::SERVICE_NAME)
        .with_service_name(data_server::SERVICE_NAME)
        .with_service_name(keys_server::SERVICE_NAME)
        .with_service_name(queries_server::SERVICE_NAME)
        .with_service_name(tags_server::SERVICE_NAME)
        .with_service_name(transactions_server::SERVICE_NAME)
        .with_service_name(groups_server::SERVICE_NAME)
        .with_service_name(admin_server::SERVICE_NAME)
        .with_service_name(access_server::SERVICE_NAME)
        .with_service_name(health_server::SERVICE_NAME)
}

/// A service that is built by its first call. Decoded descriptors take a megabyte, and most nodes
/// are never asked for them.
#[derive(Clone)]
struct OnDemand<S>(Arc<LazyLock<S>>);

impl<S> OnDemand<S> {
    fn new(build: fn() -> S) -> Self {
        Self(Arc::new(LazyLock::new(build)))
    }
}

impl<S: NamedService> NamedService for OnDemand<S> {
    const NAME: &'static str = S::NAME;
}

impl<S: Service<R> + Clone, R> Service<R> for OnDemand<S> {
    type Response = S::Response;
    type Error = S::Error;
    type Future = Oneshot<S, R>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> Self::Future {
        S::clone(&self.0).oneshot(request)
    }
}
