//! Implements openraft's network traits on top of the connections that all groups share.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt, Stream, StreamExt};
use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use node_core::zoo::{self, Bug};
use openraft::OptionalSend;
use openraft::error::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::v2::RaftNetworkV2;
use openraft::network::{Backoff, RPCOption, RaftNetworkFactory};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendError,
    StreamAppendResult, TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use quipu_proto::peer::v1 as pb;
use uuid::Uuid;

use super::commit_notices::CommitNotices;
use super::in_flight::InFlight;
use super::log_store::GroupLog;
use super::purge_guard::PurgeGuard;
use super::transfer::Transfers;
use super::types::{ReplicaNode, Snapshot, Types, Vote};
use super::wire::{self, MalformedError};
use crate::peer::{PeerError, PeerLink, Peers};
use node_runtime::limits;
use node_runtime::metrics::Metrics;

type RpcError = RPCError<Types>;
type AppendResponses<'s> = BoxStream<'s, Result<StreamAppendResult<Types>, RpcError>>;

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
    pub(super) transfers: Arc<Transfers>,
    pub(super) metrics: Arc<Metrics>,
}

/// openraft's client for one remote replica.
pub(super) struct Route {
    target: pb::Target,
    peers: Arc<Peers>,
    node: NodeUuid,
    /// The node's address when it became a member; a fallback if no newer one is known.
    address: String,
    purpose: Purpose,
    log: Arc<GroupLog>,
    notices: CommitNotices,
    transfers: Arc<Transfers>,
    metrics: Arc<Metrics>,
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
            peers: self.peers.clone(),
            node: NodeUuid(node.uuid),
            address: node.address.clone(),
            purpose,
            log: self.log.clone(),
            notices: self.notices.clone(),
            transfers: self.transfers.clone(),
            metrics: self.metrics.clone(),
        }
    }
}

impl Network {
    /// Whether the remote `replica` still follows the leader that `vote` names.
    pub(super) async fn confirm(&self, replica: u64, node: &ReplicaNode, vote: &Vote) -> bool {
        let request = pb::ConfirmLeaderRequest {
            target: Some(wire::target(self.cluster_id, self.group, ReplicaId(replica))),
            term: vote.leader_id.term,
            leader: vote.leader_id.voted_for,
            more: Vec::new(),
        };
        let link = self.peers.link(NodeUuid(node.uuid), &node.address);
        link.confirm_leader(request).await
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

/// The entries that the remote replica needs are purged from the leader's log.
#[derive(Debug, thiserror::Error)]
#[error("the entries that it lacks are purged here: it needs a snapshot")]
struct NeedsSnapshotError;

fn unreachable(error: impl std::error::Error + 'static) -> RpcError {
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
    fn link(&self) -> Arc<PeerLink> {
        self.peers.link(self.node, &self.address)
    }

    /// Sends one heartbeat, batched with those of other groups.
    async fn heartbeat(
        &self,
        request: &AppendEntriesRequest<Types>,
        deadline: Duration,
    ) -> Result<StreamAppendResult<Types>, RpcError> {
        let request = wire::append_to_pb(self.target.clone(), request);
        let response = self.link().heartbeat(request, deadline).await?;
        Ok(wire::append_result_from_pb(response)?)
    }
}

impl RaftNetworkV2<Types> for Route {
    type SnapshotData = Bytes;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RpcError> {
        let mut responses =
            self.stream_append(futures::stream::iter([request]), option.clone()).await?;
        match tokio::time::timeout(option.hard_ttl(), responses.next()).await {
            Ok(Some(response)) => Ok(match response? {
                Ok(_) => AppendEntriesResponse::Success,
                Err(StreamAppendError::Conflict(_)) => AppendEntriesResponse::Conflict,
                Err(StreamAppendError::HigherVote(vote)) => AppendEntriesResponse::HigherVote(vote),
            }),
            Ok(None) => Err(unreachable(io::Error::from(io::ErrorKind::UnexpectedEof))),
            Err(_) => Err(unreachable(io::Error::from(io::ErrorKind::TimedOut))),
        }
    }

    fn stream_append<'s, S>(
        &'s mut self,
        input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Result<AppendResponses<'s>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + OptionalSend + Unpin + 'static,
    {
        async move {
            // Take the first request BEFORE connecting: openraft's back-off waits inside `input`,
            // so connecting first would bypass it.
            let in_flight = InFlight::default();
            let mut input = in_flight.requests(input);
            let Some(first) = input.next().await else {
                return Ok(futures::stream::empty().boxed());
            };
            if self.purpose == Purpose::Heartbeats {
                let response = self.heartbeat(&first, option.hard_ttl()).await;
                return Ok(futures::stream::iter([response]).boxed());
            }
            let target = self.target.clone();
            let log = self.log.clone();
            let guard = PurgeGuard::default();
            let requests = futures::stream::iter([first]).chain(input);
            let requests = guard.clone().watch(requests, move |index| log.is_purged(index));
            let sent = in_flight.clone();
            let requests = self.notices.hold(requests, move || sent.superseded());
            #[cfg(quipu_zoo)]
            let sent = super::planted::Sent::default();
            #[cfg(quipu_zoo)]
            let requests = requests.inspect({
                let sent = sent.clone();
                move |request| sent.note(request)
            });
            let requests =
                requests.map(move |request| wire::append_to_pb(target.clone(), &request));
            let responses = self.link().append_entries(requests).await?;
            let responses = responses.map(|response| Ok(wire::append_result_from_pb(response?)?));
            #[cfg(quipu_zoo)]
            let responses =
                responses.map(move |response| response.map(|response| sent.count(response)));
            let responses = in_flight.responses(responses.boxed());
            let behind = move || guard.has_tripped().then(|| Err(unreachable(NeedsSnapshotError)));
            Ok(responses
                .chain(futures::stream::iter(std::iter::once_with(behind).flatten()))
                .boxed())
        }
        .boxed()
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let request = wire::vote_request_to_pb(self.target.clone(), &request, false);
        let response = self.link().vote(request, option.hard_ttl()).await?;
        Ok(wire::vote_response_from_pb(response)?)
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<Types>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types>, RpcError> {
        let request = wire::vote_request_to_pb(self.target.clone(), &request, true);
        let response = self.link().vote(request, option.hard_ttl()).await?;
        Ok(wire::vote_response_from_pb(response)?)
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
        let link = self.link();
        let sending = self.transfers.send(&link, ReplicaId(self.target.replica), request);
        let response = tokio::select! {
            biased;
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = sending => response,
        };
        let failed = |error: RpcError| match error {
            RPCError::Unreachable(error) => StreamingError::Unreachable(error),
            other => StreamingError::Unreachable(Unreachable::new(&other)),
        };
        let response = response.inspect_err(|error| self.log.note_damaged_row(error));
        let (response, bytes) = response.map_err(|error| failed(unreachable(error)))?;
        self.metrics.raft.snapshots_sent.inc();
        self.metrics.raft.snapshots_sent_bytes.inc_by(u64::try_from(bytes).unwrap_or(u64::MAX));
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
        Some(Backoff::new(std::iter::repeat(limits::REPLICATION_BACKOFF)))
    }
}
