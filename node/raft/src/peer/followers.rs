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
    may_answer: watch::Sender<u64>,
}

impl Follower {
    pub(crate) fn new() -> Self {
        Self { received: Arc::default(), may_answer: watch::Sender::new(u64::MAX) }
    }

    pub(crate) fn received(&self) -> u64 {
        self.received.load(Ordering::Relaxed)
    }

    /// Withholds the responses to all further appends.
    pub(crate) fn falls_silent(&self) {
        self.may_answer.send_replace(self.received());
    }

    pub(crate) fn answers_one(&self) {
        self.may_answer.send_modify(|count| *count += 1);
    }
}

type Answer<T> = Result<Response<T>, Status>;
type Answers<T> = BoxStream<'static, Result<T, Status>>;

fn not_here<T>() -> Answer<T> {
    Err(Status::unavailable("this follower only votes and appends"))
}

#[tonic::async_trait]
impl pb::raft_server::Raft for Follower {
    type AppendEntriesStream = Answers<pb::AppendEntriesResponse>;
    type ConfirmLeaderStream = Answers<pb::ConfirmLeaderResponse>;

    async fn append_entries(
        &self,
        request: Request<Streaming<pb::AppendEntriesRequest>>,
    ) -> Answer<Self::AppendEntriesStream> {
        let follower = self.clone();
        let answers = request.into_inner().map(move |request| {
            let (mut may_answer, request) = (follower.may_answer.subscribe(), request);
            let place = follower.received.fetch_add(1, Ordering::Relaxed);
            async move {
                let request = request?;
                drop(may_answer.wait_for(|count| place < *count).await);
                let last = request.entries.last().and_then(|entry| entry.id);
                Ok(pb::AppendEntriesResponse {
                    status: pb::append_entries_response::Status::Matched.into(),
                    log_id: last.or(request.prev),
                    vote: None,
                })
            }
        });
        Ok(Response::new(answers.buffered(64).boxed()))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Answer<pb::VoteResponse> {
        let vote = request.into_inner().vote;
        Ok(Response::new(pb::VoteResponse { vote, granted: true, last: None }))
    }

    async fn heartbeats(
        &self,
        _: Request<pb::HeartbeatsRequest>,
    ) -> Answer<pb::HeartbeatsResponse> {
        not_here()
    }

    async fn confirm_leader(
        &self,
        _: Request<Streaming<pb::ConfirmLeaderRequest>>,
    ) -> Answer<Self::ConfirmLeaderStream> {
        not_here()
    }

    async fn transfer_leader(
        &self,
        _: Request<pb::TransferLeaderRequest>,
    ) -> Answer<pb::TransferLeaderResponse> {
        not_here()
    }

    async fn install_snapshot(
        &self,
        _: Request<pb::InstallSnapshotRequest>,
    ) -> Answer<pb::InstallSnapshotResponse> {
        not_here()
    }

    async fn read_index(&self, _: Request<pb::ReadIndexRequest>) -> Answer<pb::ReadIndexResponse> {
        not_here()
    }

    async fn read_entry(&self, _: Request<pb::ReadEntryRequest>) -> Answer<pb::ReadEntryResponse> {
        not_here()
    }
}

/// An in-process network that connects to the two followers.
pub(crate) struct Near(pub [Follower; 2]);

impl Network for Near {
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
