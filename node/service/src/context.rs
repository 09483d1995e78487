//! [`RequestContext`], which every listener passes with every request: the caller, the node's
//! shared state and its concurrency limits.

use std::sync::{Arc, OnceLock, Weak};

use super::access::{AccessState, Caller};
use super::concurrency_limit::ConcurrencyLimit;
use super::error::ApiError;
use super::filters::Filters;
use super::unacknowledged::Unacknowledged;
use crate::acceptor::Acceptor;
use crate::admin::cluster::ApplicationMonitor;
use node_oidc::Issuers;
use node_partition::ReadMemory;
use node_replica::bootstrap::ClusterBootstrap;
use node_replica::cluster_node::{ClusterNode, NodeContext};
use node_runtime::env::{Clock, Network};
use node_runtime::limits;
use node_runtime::order_clock::OrderClock;

/// One caller's handle to the node. A listener gets it from a login (see `access::login`).
pub struct RequestContext {
    service_state: Arc<ServiceState>,
    pub(super) caller: Caller,
    /// The index of the listener that the caller connected to, among those of its protocol.
    pub listener: usize,
    /// The memory budget for the responses to the caller's reads.
    pub read_memory: ReadMemory,
}

/// The state that all request contexts of a node share.
pub struct ServiceState {
    pub acceptor: Arc<Acceptor>,
    pub(super) access_state: AccessState,
    pub issuers: Issuers,
    pub node_ctx: NodeContext,
    pub bootstrap: Arc<ClusterBootstrap>,
    /// Limits concurrent calls. A permit is taken before the message is read: a message can have
    /// many megabytes, so this limit bounds their memory.
    pub calls: ConcurrencyLimit,
    /// Limits open streams. A stream counts as a call until it is established.
    pub streams: ConcurrencyLimit,
    /// Limits streams that need no login, so that they can't use up the users' permits.
    pub watches: ConcurrencyLimit,
    /// Weak, because the gateway's sessions have this state.
    pub monitor: OnceLock<Weak<dyn ApplicationMonitor>>,
    pub(super) filters: Filters,
    pub(super) unacknowledged: Unacknowledged,
}

impl std::ops::Deref for RequestContext {
    type Target = ServiceState;

    fn deref(&self) -> &ServiceState {
        &self.service_state
    }
}

impl RequestContext {
    /// Creates the node's root context, whose caller is anonymous.
    pub fn new(
        node_ctx: NodeContext,
        bootstrap: Arc<ClusterBootstrap>,
        acceptor: Arc<Acceptor>,
        network: &Arc<dyn Network>,
    ) -> Self {
        let calls = "too many calls wait on this node; try again later or ask another one";
        let streams = "too many streams are open on this node; ask another one";
        let read_memory = ReadMemory::new(node_ctx.metrics.fetch.reserved_bytes.clone());
        let service_state = ServiceState {
            acceptor,
            access_state: AccessState::default(),
            issuers: Issuers::new(&node_ctx.config, network),
            node_ctx,
            bootstrap,
            calls: ConcurrencyLimit::new(limits::CALLS_AT_ONCE_MAX, calls),
            streams: ConcurrencyLimit::new(limits::STREAMS_OPEN_MAX, streams),
            watches: ConcurrencyLimit::new(limits::STREAMS_OPEN_MAX, streams),
            monitor: OnceLock::new(),
            filters: Filters::default(),
            unacknowledged: Unacknowledged::default(),
        };
        Self {
            service_state: Arc::new(service_state),
            caller: Caller::default(),
            listener: 0,
            read_memory,
        }
    }

    /// Returns an anonymous context for the listener with this index.
    pub fn on_listener(&self, listener: usize) -> Arc<RequestContext> {
        let service_state = self.service_state.clone();
        let read_memory = self.read_memory.clone();
        Arc::new(RequestContext { service_state, caller: Caller::default(), listener, read_memory })
    }

    pub(super) fn for_caller(&self, caller: Caller) -> Arc<RequestContext> {
        Arc::new(RequestContext {
            service_state: self.service_state.clone(),
            caller,
            listener: self.listener,
            read_memory: self.read_memory.for_connection(),
        })
    }

    /// The node's wall clock.
    pub fn clock(&self) -> Arc<dyn Clock> {
        self.node_ctx.clock.clone()
    }

    /// This node's rack; empty if it has none.
    pub fn rack(&self) -> &str {
        self.node_ctx.config.rack.as_ref().map_or("", |rack| rack.as_str())
    }

    /// Has the token for a response, and takes that of a request.
    pub fn order_clock(&self) -> &Arc<OrderClock> {
        self.node_ctx.peers.clock()
    }

    /// Returns the node's cluster member. Fails if the node is starting, stopping or in no cluster.
    pub(crate) fn cluster_node(&self) -> Result<Arc<ClusterNode>, ApiError> {
        if self.node_ctx.stop.is_cancelled() {
            return Err(ApiError::stopping());
        }
        self.bootstrap.cluster_node().ok_or_else(|| {
            if self.bootstrap.resumes() {
                ApiError::starting()
            } else {
                ApiError::not_initialized()
            }
        })
    }

    /// The same for a call from another node, which names its cluster.
    pub fn cluster_node_of(&self, cluster_id: &[u8]) -> Result<Arc<ClusterNode>, ApiError> {
        let cluster_node = self.cluster_node()?;
        if cluster_node.cluster_id().0.as_bytes() != cluster_id {
            return Err(ApiError::invalid("this node is of another cluster"));
        }
        Ok(cluster_node)
    }

    /// Awaits `call`, or fails with STOPPING if the node stops first.
    pub async fn unless_stopped<T>(
        &self,
        call: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        tokio::select! {
            biased;
            response = call => response,
            () = self.node_ctx.stop.cancelled() => Err(ApiError::stopping()),
        }
    }
}
