//! Routes a unary call to the right node and retries it.
//!
//! `call` is the only place where timeouts, routing and retries are applied to unary calls. The
//! caller supplies the [`Target`] and whether the call is idempotent. Missing cluster metadata is
//! fetched by `discovery`.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tonic::{Response, Status};

use crate::client::Shared;
use crate::connections::Connection;
use crate::error::{CallError, ErrorCode};
use crate::hedge::{Hedged, first_response};
use crate::retry::{Attempts, Next};
use crate::routing::Lookup;

/// The node that a call must go to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Target {
    /// The leader of a partition.
    Leader(String, u32),
    /// The leader of the Raft group that stores this consumer group.
    Coordinator(String),
    /// The leader of the metadata group.
    Metadata,
    /// Any node.
    Any,
    /// Only the node with this id.
    Node(u64),
    /// Only the node at this address.
    Address(String),
}

/// After a leader has been silent this long, the client checks with other nodes whether it still
/// leads.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(500);
/// Interval of that check while the leader stays silent. An election takes less than a second.
pub(crate) const SUSPECT_AGAIN: Duration = Duration::from_millis(150);

/// The timeouts and retry rules of a call.
#[derive(Debug, Clone, Copy)]
pub(crate) struct CallPolicy {
    /// The call is idempotent, so it may be retried after an unknown outcome.
    pub(crate) idempotent: bool,
    /// Timeout of one attempt, in addition to `may_wait`.
    pub(crate) request_timeout: Duration,
    /// How long the node may hold the request before responding (long polling).
    pub(crate) may_wait: Duration,
    /// Deadline for all attempts together.
    pub(crate) deadline: Instant,
    /// Disables retries.
    pub(crate) once: bool,
}

impl Shared {
    /// Sends a call to its target, follows redirects, and retries when that is safe.
    ///
    /// # Errors
    /// The last failure. Its outcome is unknown if any attempt may have taken effect.
    pub(crate) async fn call<T, F, R>(
        &self,
        target: &Target,
        policy: CallPolicy,
        request: F,
    ) -> Result<T, CallError>
    where
        F: Fn(Connection) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let mut attempts = Attempts::new(self.backoff(), policy.deadline, policy.idempotent);
        let (mut refusals, mut uninitialized) = (0, BTreeSet::new());
        loop {
            let error = match self.attempt(target, policy, &request, &mut uninitialized).await {
                Ok(response) => return Ok(response),
                Err(error) if policy.once => return Err(error),
                // This node may not have joined yet, so try as many times as there are nodes.
                Err(error) if error.is(ErrorCode::NotInitialized) => {
                    refusals += 1;
                    let routing = self.routing();
                    if refusals < routing.nodes_count() {
                        continue;
                    }
                    // Wait only for a member that may have the data, and that may take the call.
                    if matches!(target, Target::Node(_) | Target::Address(_))
                        || !routing.has_member_outside(&uninitialized)
                    {
                        return Err(attempts.final_error(error));
                    }
                    error
                }
                Err(error) => error,
            };
            match self.after_failure(&mut attempts, error) {
                Next::RetryAt(at) => sleep_until(at).await,
                Next::GiveUp(error) => return Err(error),
            }
        }
    }

    pub(crate) fn after_failure(&self, attempts: &mut Attempts, error: CallError) -> Next {
        attempts.on_failure(error, Instant::now(), &mut self.rng())
    }

    /// Adds the node's address to `uninitialized` if it answers that it has no cluster.
    async fn attempt<T, F, R>(
        &self,
        target: &Target,
        policy: CallPolicy,
        request: &F,
        uninitialized: &mut BTreeSet<String>,
    ) -> Result<T, CallError>
    where
        F: Fn(Connection) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let address = self.resolve(target, policy.deadline).await?;
        let attempt = async {
            let connection = match target {
                // A call to an explicit address accepts any node there, of any cluster.
                Target::Address(_) => self.connect(&address).await?,
                _ => self.connection(&address).await?,
            };
            if let (Target::Node(node), Some(other)) = (target, connection.node.get())
                && node != other
            {
                self.on_broken(&address, &connection);
                return Err(CallError::moved(&address, *node, *other));
            }
            self.attempt_on(&address, &connection, policy, request).await
        };
        let response = match target {
            Target::Leader(topic, partition) if policy.idempotent => {
                tokio::select! {
                    biased;
                    response = attempt => response,
                    deposed = self.deposed(topic, *partition, &address, policy) => Err(deposed),
                }
            }
            _ => attempt.await,
        };
        self.learn_from(target, &address, response.as_ref().err());
        if response.as_ref().is_err_and(|error| error.is(ErrorCode::NotInitialized)) {
            uninitialized.insert(address);
        }
        response.map_err(|error| match target {
            Target::Leader(..) => error.retry_if_unknown_topic(),
            _ => error,
        })
    }

    /// Completes when the metadata names a leader other than the unresponsive `address`. This
    /// detects a failover even if the old leader is partitioned away and no connection breaks.
    async fn deposed(
        &self,
        topic: &str,
        partition: u32,
        address: &str,
        policy: CallPolicy,
    ) -> CallError {
        sleep(policy.may_wait + SUSPECT_AFTER).await;
        loop {
            self.routing().on_suspected(address, Instant::now());
            // If the refresh fails, there is no other leader to try; keep waiting.
            let _ = self.refresh_topic(topic, Instant::now(), policy.deadline).await;
            let lookup = self.routing().leader(topic, partition);
            if matches!(lookup, Lookup::Leader(leader) if leader != address) {
                return CallError::deposed(address);
            }
            sleep(SUSPECT_AGAIN).await;
        }
    }

    /// Makes one attempt at the node at `address`.
    pub(crate) async fn attempt_at<T, F, R>(
        &self,
        address: &str,
        policy: CallPolicy,
        request: &F,
    ) -> Result<T, CallError>
    where
        F: Fn(Connection) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let connection = self.connection(address).await?;
        self.attempt_on(address, &connection, policy, request).await
    }

    /// Makes one attempt on a connection, and records whether the node was reachable.
    pub(crate) async fn attempt_on<T, F, R>(
        &self,
        address: &str,
        connection: &Connection,
        policy: CallPolicy,
        request: &F,
    ) -> Result<T, CallError>
    where
        F: Fn(Connection) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let begun_at = Instant::now();
        let limit = begun_at + policy.request_timeout + policy.may_wait;
        let limit = limit.min(policy.deadline);
        let mut response = match timeout_at(limit, request(connection.clone())).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(connection.error_of(address, &status)),
            Err(_) => Err(CallError::deadline_passed(address, limit - begun_at)),
        };
        match &response {
            Err(error) if error.is_about_the_connection() => self.on_broken(address, connection),
            Err(error) if self.is_from_wrong_node(address, connection, error) => {
                self.on_broken(address, connection);
            }
            Ok(_) | Err(_) => self.routing().on_reachable(address),
        }
        if let Err(error) = &mut response
            && error.is(ErrorCode::NotInitialized)
            && self.routing().knows_members()
        {
            // The node's own advice, to form a cluster, is wrong for a cluster that exists.
            error.message = format!("{address} is still joining, or its data directory is empty");
            error.retriable = true;
        }
        response
    }

    /// Whether an error shows that `address` led to a different node than the cluster's member at
    /// that address, as with a stale DNS name. Only a new connection resolves the name again.
    pub(crate) fn is_from_wrong_node(
        &self,
        address: &str,
        connection: &Connection,
        error: &CallError,
    ) -> bool {
        let is_elsewhere = |node: &u64| self.routing().node(*node).as_deref() != Some(address);
        error.is(ErrorCode::NotInitialized)
            || (error.leader_address() == Some(address)
                && connection.node.get().is_some_and(is_elsewhere))
    }

    /// Connects to `address` without checking which node is there, and records a failure.
    pub(crate) async fn connect(&self, address: &str) -> Result<Connection, CallError> {
        let connected = self.connections.get(address).await;
        if connected.is_err() {
            self.routing().on_unreachable(address, Instant::now());
        }
        connected
    }

    /// Discards a failed connection and marks its node as unreachable.
    pub(crate) fn on_broken(&self, address: &str, connection: &Connection) {
        self.connections.discard(address, connection);
        self.routing().on_unreachable(address, Instant::now());
    }

    /// Updates the cached route for `target` from the response of `address`.
    fn learn_from(&self, target: &Target, address: &str, error: Option<&CallError>) {
        if error.is_some_and(CallError::is_about_the_connection) {
            return;
        }
        let mut routing = self.routing();
        let hint = error.and_then(CallError::leader_address);
        let is_uninitialized = error.is_some_and(|error| error.is(ErrorCode::NotInitialized));
        let moved = is_uninitialized || error.is_some_and(CallError::is_about_leadership);
        match target {
            Target::Leader(topic, partition) if moved => {
                routing.on_refused((topic, *partition), address, hint, Instant::now());
            }
            Target::Leader(topic, _) => {
                if error.is_some_and(CallError::is_about_existence) {
                    routing.forget_topic(topic);
                }
            }
            Target::Coordinator(group) => {
                routing.set_coordinator(group, if moved { hint } else { Some(address) });
            }
            Target::Metadata => {
                routing.set_metadata_leader(if moved { hint } else { Some(address) });
            }
            Target::Any | Target::Node(_) | Target::Address(_) => {}
        }
    }

    async fn resolve(&self, target: &Target, deadline: Instant) -> Result<String, CallError> {
        let known = match target {
            Target::Leader(topic, partition) => {
                return self.leader(topic, *partition, deadline).await;
            }
            Target::Node(node) => return self.node(*node).await,
            Target::Address(address) => Some(address.clone()),
            Target::Coordinator(group) => self.routing().coordinator(group),
            Target::Metadata => self.routing().metadata_leader(),
            Target::Any => None,
        };
        match known {
            Some(address) => Ok(address),
            None => self.any_node().await,
        }
    }

    /// Returns the next reachable node, without waiting for one that hangs.
    async fn any_node(&self) -> Result<String, CallError> {
        let nodes = self.routing().nodes_round_robin(Instant::now());
        let reach = |address: String| async move {
            self.connection(&address).await?;
            Ok(address)
        };
        let Hedged { response, failed, silent } = first_response(nodes, reach).await;
        self.suspect(&silent);
        let last = || failed.into_iter().next_back().expect("there is at least the seed to ask");
        response.ok_or_else(|| last().1)
    }
}
