//! Implements openraft's network traits on top of the connections that all groups share.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use node_core::time::OrderTime;
use node_core::zoo::{self, Bug};
use openraft::OptionalSend;
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::raft_request::Kind as Request;
use quipu_proto::peer::v1::raft_response::Kind as Response;
use tokio::sync::oneshot::error::RecvError;
use tokio::time::timeout;
use uuid::Uuid;

use super::commit_notices::CommitNotices;
use super::log_store::GroupLog;
use super::readers::Readers;
use super::replication::{Progress, replicate};
use super::transfer::Transfers;
use super::types::{ReplicaNode, Snapshot, Types, Vote};
use super::wire::{self, MalformedError};
use crate::peer::{Lane, PeerError, PeerLink, Peers, Reply};
use node_runtime::admission::{Flow, Permit};
use node_runtime::limits;
use node_runtime::metrics::Metrics;
use node_runtime::run_queue::TaskGroup;

pub(super) type RpcError = RPCError<Types>;
type AppendResponses<'s> = BoxStream<'s, Result<AppendResult<Types>, RpcError>>;

/// Creates the [`Route`]s of one group.
#[derive(Clone)]
pub(super) struct Network {
    pub(super) cluster_id: Uuid,
    pub(super) group: GroupId,
    /// The local replica.
    pub(super) replica: ReplicaId,
    pub(super) peers: Arc<Peers>,
    pub(super) log: Arc<GroupLog>,
    pub(super) notices: CommitNotices,
    pub(super) readers: Arc<Readers>,
    pub(super) transfers: Arc<Transfers>,
    pub(super) metrics: Arc<Metrics>,
    pub(super) tasks: Arc<TaskGroup>,
    /// Only partitions are paced. The other groups are few and small, and all nodes depend on them.
    pub(super) recovery: Option<Arc<Flow>>,
}

/// openraft's client for one remote replica.
pub(super) struct Route {
    pub(super) target: pb::Target,
    pub(super) network: Box<Network>,
    node: NodeUuid,
    /// The node's address when it became a member; a fallback if no newer one is known.
    address: String,
    purpose: Purpose,
    pub(super) progress: Progress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Entries,
    Heartbeats,
}

impl Network {
    fn route(&self, replica: u64, node: &ReplicaNode, purpose: Purpose) -> Route {
        Route {
            target: wire::target(self.cluster_id, self.group, ReplicaId(replica)),
            network: Box::new(self.clone()),
            node: NodeUuid(node.uuid),
            address: node.address.clone(),
            purpose,
            progress: Progress::default(),
        }
    }

    pub(super) async fn admit_recovery(&self, bytes: usize) -> Option<Permit> {
        let flow = self.recovery.as_ref().filter(|_| bytes >= limits::BULK_READ_BYTES_MIN)?;
        self.peers.admit_recovery(flow, bytes).await
    }

    /// Whether the remote `replica` still follows the leader that `vote` names.
    pub(super) async fn confirm(&self, replica: u64, node: &ReplicaNode, vote: &Vote) -> bool {
        let request = pb::ConfirmLeaderRequest {
            target: Some(wire::target(self.cluster_id, self.group, ReplicaId(replica))),
            term: vote.leader_id.term,
            leader: vote.leader_id.voted_for,
            more: Vec::new(),
        };
        let link = self.peers.link(NodeUuid(node.uuid), &node.address);
        self.metrics.peer.other_requests_sent.inc();
        let Ok(reply) = link.send(Lane::Control, Request::Confirm(request)) else { return false };
        let reply = timeout(limits::CONFIRMATION_TIMEOUT, reply).await;
        matches!(reply, Ok(Ok(Response::Confirmed(true))))
    }
}

impl RaftNetworkFactory<Types> for Network {
    type Network = Route;

    async fn new_client(&mut self, target: u64, node: &ReplicaNode) -> Route {
        self.route(target, node, Purpose::Entries)
    }

    async fn new_heartbeat_client(&mut self, target: u64, node: &ReplicaNode) -> Route {
        self.route(target, node, Purpose::Heartbeats)
    }
}

fn failure(reply: Result<Response, RecvError>) -> RpcError {
    match reply {
        Ok(Response::Error(reason)) => unreachable(io::Error::other(reason)),
        Ok(_) => MalformedError("response").into(),
        Err(_) => unreachable(io::Error::other("the connection has failed or timed out")),
    }
}

pub(super) fn unreachable(error: impl std::error::Error + 'static) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&error))
}

impl From<MalformedError> for RpcError {
    fn from(malformed: MalformedError) -> Self {
        unreachable(malformed)
    }
}

impl From<PeerError> for RpcError {
    fn from(error: PeerError) -> Self {
        unreachable(error)
    }
}

impl Route {
    /// Looks the link up for each call, because openraft keeps a route for a whole term and the
    /// node's address may change meanwhile.
    pub(super) fn link(&self) -> Arc<PeerLink> {
        self.network.peers.link(self.node, &self.address)
    }

    /// Queues a request, and counts it.
    pub(super) fn send(&self, lane: Lane, request: Request) -> Result<Reply, PeerError> {
        let metrics = &self.network.metrics.peer;
        let counter = match &request {
            Request::Append(append) if !append.entries.is_empty() => &metrics.appends_sent,
            _ => &metrics.other_requests_sent,
        };
        self.link().send(lane, request).inspect(|_| {
            counter.inc();
        })
    }

    /// openraft sends no other heartbeat to the replica until this one has ended.
    async fn heartbeat(
        &self,
        request: AppendEntriesRequest<Types>,
        deadline: Duration,
    ) -> Result<AppendResult<Types>, RpcError> {
        let request = Request::Append(wire::append_to_pb(self.target.clone(), &request));
        let reply = self.send(Lane::Control, request)?;
        self.append_result(timeout(deadline, reply).await.map_err(unreachable)?)
    }

    pub(super) fn append_result(
        &self,
        reply: Result<Response, RecvError>,
    ) -> Result<AppendResult<Types>, RpcError> {
        let Ok(Response::Append(response)) = reply else { return Err(failure(reply)) };
        if self.network.readers.note_follower(self.target.replica, response.unread) {
            self.network.notices.hurry();
        }
        Ok(wire::append_result_from_pb(response)?)
    }

    async fn request_vote(
        &self,
        request: pb::VoteRequest,
        deadline: Duration,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let reply = self.send(Lane::Control, Request::Vote(request))?;
        match timeout(deadline, reply).await.map_err(unreachable)? {
            Ok(Response::Vote(response)) => {
                self.network.peers.clock().inherit(OrderTime(response.promised));
                Ok(wire::vote_response_from_pb(response)?)
            }
            other => Err(failure(other)),
        }
    }
}

impl RaftNetworkV2<Types> for Route {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendResult<Types>, RpcError> {
        self.heartbeat(request, option.hard_ttl()).await
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        let (route, deadline) = (&*self, option.hard_ttl());
        let responses = match route.purpose {
            Purpose::Heartbeats => {
                input.then(move |request| route.heartbeat(request, deadline)).boxed()
            }
            Purpose::Entries => replicate(route, input),
        };
        std::future::ready(Ok(responses)).boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let request = wire::vote_request_to_pb(self.target.clone(), &request, false);
        self.request_vote(request, option.hard_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let request = wire::vote_request_to_pb(self.target.clone(), &request, true);
        self.request_vote(request, option.hard_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        if zoo::is(Bug::LaggardForsaken) {
            let timed_out = Unreachable::new(&io::Error::from(io::ErrorKind::TimedOut));
            return Err(StreamingError::Unreachable(timed_out));
        }
        let membership = &snapshot.meta.last_membership;
        let request = pb::InstallSnapshotRequest {
            target: Some(self.target.clone()),
            vote: Some(wire::vote_to_pb(&vote)),
            last: snapshot.meta.last_log_id.as_ref().map(wire::log_id_to_pb),
            membership_log_id: membership.log_id().as_ref().map(wire::log_id_to_pb),
            membership: wire::membership_to_bytes(membership.membership()),
            data: snapshot.snapshot.clone(),
            page: None,
        };
        let sending = async {
            self.progress.back_off(self.link().pacing()).await.map_err(io::Error::other)?;
            let (link, replica) = (self.link(), ReplicaId(self.target.replica));
            let sent = self.network.transfers.send(&link, replica, request, &self.network).await;
            sent.inspect_err(|_| self.progress.failed())
        };
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = sending => response,
        };
        let failed = |error: RpcError| match error {
            RPCError::Unreachable(error) => StreamingError::Unreachable(error),
            other => StreamingError::Unreachable(Unreachable::new(&other)),
        };
        let response = response.inspect_err(|error| self.network.log.note_damaged_row(error));
        let (response, bytes) = response.map_err(|error| failed(unreachable(error)))?;
        let metrics = &self.network.metrics.raft;
        metrics.snapshots_sent.inc();
        metrics.snapshots_sent_bytes.inc_by(u64::try_from(bytes).unwrap_or(u64::MAX));
        let vote = wire::vote_from_pb(response.vote).map_err(|error| failed(error.into()))?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<Types>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RpcError> {
        let request = pb::TransferLeaderRequest {
            target: Some(self.target.clone()),
            from: Some(wire::vote_to_pb(request.from_leader())),
            to_replica: *request.to_node_id(),
            last: request.last_log_id().map(wire::log_id_to_pb),
        };
        self.link().transfer_leader(request, option.hard_ttl()).await?;
        Ok(Ok(()))
    }

    fn backoff(&self) -> Option<Backoff> {
        // `Progress::back_off` does the waiting, because it knows when a node is down.
        Some(Backoff::new(std::iter::repeat(Duration::from_millis(1))))
    }
}
