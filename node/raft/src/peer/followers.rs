//! Fake followers for tests of a Raft leader. The test controls when they respond.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt as _, stream};
use quipu_proto::peer::v1 as pb;
use tokio::sync::watch;
use tonic::{Request, Response, Status, Streaming};

use node_runtime::env::{Listener, Network, Socket};

/// A follower that grants every vote, and responds to as many appends as the test allows.
#[derive(Clone)]
pub(crate) struct Follower {
    received: Arc<AtomicU64>,
    responses_allowed: watch::Sender<u64>,
}

impl Follower {
    pub(crate) fn new() -> Self {
        Self { received: Arc::default(), responses_allowed: watch::Sender::new(u64::MAX) }
    }

    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Withholds the responses to all further appends.
    pub(crate) fn stop_responding(&self) {
        self.responses_allowed.send_replace(self.received());
    }

    pub(crate) fn respond_once(&self) {
        self.responses_allowed.send_modify(|count| *count += 1);
    }
}

type RpcResult<T> = Result<Response<T>, Status>;
type Responses<T> = BoxStream<'static, Result<T, Status>>;

fn unsupported<T>() -> RpcResult<T> {
    Err(Status::unavailable("this follower only votes and appends"))
}

#[tonic::async_trait]
impl pb::raft_server::Raft for Follower {
    type AppendEntriesStream = Responses<pb::AppendEntriesResponse>;
    type ConfirmLeaderStream = Responses<pb::ConfirmLeaderResponse>;

    async fn append_entries(
        &self,
        request: Request<Streaming<pb::AppendEntriesRequest>>,
    ) -> RpcResult<Self::AppendEntriesStream> {
        let follower = self.clone();
        let responses = request.into_inner().map(move |request| {
            let mut responses_allowed = follower.responses_allowed.subscribe();
            let sequence = follower.received.fetch_add(1, Ordering::Relaxed);
            async move {
                let request = request?;
                drop(responses_allowed.wait_for(|count| sequence < *count).await);
                let last = request.entries.last().and_then(|entry| entry.id);
                Ok(pb::AppendEntriesResponse {
                    status: pb::append_entries_response::Status::Matched.into(),
                    log_id: last.or(request.prev),
                    vote: None,
                })
            }
        });
        Ok(Response::new(responses.buffered(64).boxed()))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> RpcResult<pb::VoteResponse> {
        let vote = request.into_inner().vote;
        Ok(Response::new(pb::VoteResponse { vote, granted: true, last: None }))
    }

    async fn heartbeats(
        &self,
        _: Request<pb::HeartbeatsRequest>,
    ) -> RpcResult<pb::HeartbeatsResponse> {
        unsupported()
    }

    async fn confirm_leader(
        &self,
        _: Request<Streaming<pb::ConfirmLeaderRequest>>,
    ) -> RpcResult<Self::ConfirmLeaderStream> {
        unsupported()
    }

    async fn transfer_leader(
        &self,
        _: Request<pb::TransferLeaderRequest>,
    ) -> RpcResult<pb::TransferLeaderResponse> {
        unsupported()
    }

    async fn install_snapshot(
        &self,
        _: Request<pb::InstallSnapshotRequest>,
    ) -> RpcResult<pb::InstallSnapshotResponse> {
        unsupported()
    }

    async fn read_index(
        &self,
        _: Request<pb::ReadIndexRequest>,
    ) -> RpcResult<pb::ReadIndexResponse> {
        unsupported()
    }

    async fn read_entry(
        &self,
        _: Request<pb::ReadEntryRequest>,
    ) -> RpcResult<pb::ReadEntryResponse> {
        unsupported()
    }
}

/// An in-process network that connects to the two followers.
pub(crate) struct InProcessNetwork(pub [Follower; 2]);

impl Network for InProcessNetwork {
    fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Listener>> {
        std::future::ready(Err(io::ErrorKind::Unsupported.into())).boxed()
    }

    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Socket>> {
        let follower = self.0[usize::from(address == "third:1")].clone();
        let (ours, theirs) = tokio::io::duplex(1 << 20);
        let server = tonic::transport::Server::builder()
            .add_service(pb::raft_server::RaftServer::new(follower));
        let incoming = stream::iter([Ok::<_, io::Error>(theirs)]);
        let incoming = incoming.chain(stream::pending());
        node_runtime::env::spawn(server.serve_with_incoming(incoming).map(drop));
        std::future::ready(Ok(Socket::new(ours))).boxed()
    }
}
