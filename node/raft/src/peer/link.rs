//! `PeerLink`: the gRPC client for one other node. Every call has a deadline, because a hung peer,
//! or a simulated network that lost a packet, never responds.

mod access;
mod admin;
mod transactions;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use node_core::ids::NodeUuid;
use parking_lot::Mutex;
use quipu_proto::peer::v1 as pb;
use quipu_proto::peer::v1::peer_client::PeerClient;
use quipu_proto::peer::v1::raft_client::RaftClient;
use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;
use quipu_proto::v1::groups_client::GroupsClient;
use tokio::sync::{mpsc, oneshot};
use tokio::time::timeout;

use super::confirmations::Confirmations;
use super::connection::{Connection, LastFailure};
use super::error::{OTHER_NODE, PeerError};
use super::groups::{GroupNames, GroupsPage};
use node_runtime::env::Network;
use node_runtime::limits;

type PeerResult<T> = Result<T, PeerError>;

/// The connections to one node.
pub struct PeerLink {
    address: String,
    /// The expected node; `None` accepts any node at the address.
    node: Option<NodeUuid>,
    network: Arc<dyn Network>,
    lanes: [Lane; 3],
    last_failure: Arc<LastFailure>,
    heartbeats: Mutex<Option<mpsc::Sender<Heartbeat>>>,
    confirmations: Confirmations,
}

type Lane = Mutex<Option<Connection>>;

/// Which of the three connections a call uses.
#[derive(Debug, Clone, Copy)]
enum LaneKind {
    Appends,
    Control,
    Bulk,
}

struct Heartbeat {
    request: pb::AppendEntriesRequest,
    reply: oneshot::Sender<PeerResult<pb::AppendEntriesResponse>>,
}

impl PeerLink {
    pub(super) fn new(
        network: Arc<dyn Network>,
        address: String,
        node: Option<NodeUuid>,
    ) -> Arc<Self> {
        Arc::new(Self {
            address,
            node,
            network,
            lanes: Default::default(),
            last_failure: Arc::default(),
            heartbeats: Mutex::default(),
            confirmations: Confirmations::default(),
        })
    }

    /// The node's address as "host:port".
    pub fn address(&self) -> &str {
        &self.address
    }

    /// Returns the error for a call that reached the wrong node.
    pub fn answered_by_another(&self) -> PeerError {
        let reason = OTHER_NODE.to_owned();
        PeerError::Unreachable { address: self.address.clone(), reason }
    }

    /// Drops the connections, so that the next call opens new ones. Called when the node is found
    /// dead, because a half-open connection would delay its return until it times out.
    pub fn reset(&self) {
        for lane in &self.lanes {
            lane.lock().take();
        }
        self.confirmations.reset();
    }

    /// Returns the connection for a call, or fails fast if a connection attempt has just failed.
    fn channel(&self, kind: LaneKind) -> PeerResult<Connection> {
        match self.last_failure.within(limits::CONNECT_BACKOFF) {
            Some(error) => Err(PeerError::Unreachable {
                address: self.address.clone(),
                reason: error.to_string(),
            }),
            None => self.channel_without_fail_fast(kind),
        }
    }

    /// Like `channel`, but never fails fast: node heartbeats must detect that the node is back.
    fn channel_without_fail_fast(&self, kind: LaneKind) -> PeerResult<Connection> {
        let lane = match kind {
            LaneKind::Appends => &self.lanes[0],
            LaneKind::Control => &self.lanes[1],
            LaneKind::Bulk => &self.lanes[2],
        };
        let mut lane = lane.lock();
        if let Some(channel) = lane.as_ref().filter(|channel| !channel.reached_wrong_node()) {
            return Ok(channel.clone());
        }
        let channel = Connection::new(&self.network, &self.address, self.node, &self.last_failure)?;
        *lane = Some(channel.clone());
        Ok(channel)
    }

    fn raft(&self, kind: LaneKind) -> PeerResult<RaftClient<Connection>> {
        Ok(RaftClient::new(self.channel(kind)?)
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::PEER_MESSAGE_BYTES_MAX))
    }

    fn peer(&self) -> PeerResult<PeerClient<Connection>> {
        Ok(PeerClient::new(self.channel(LaneKind::Control)?))
    }

    async fn within<T>(
        &self,
        deadline: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> PeerResult<T> {
        match timeout(deadline, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(PeerError::of_status(&self.address, &status)),
            Err(_) => Err(PeerError::TimedOut { address: self.address.clone(), after: deadline }),
        }
    }

    /// Opens a pipelined stream of appends. Responses arrive in order. The stream ends with an
    /// error if a request gets no response within [`limits::PEER_APPEND_TIMEOUT`].
    pub async fn append_entries(
        self: &Arc<Self>,
        requests: impl Stream<Item = pb::AppendEntriesRequest> + Send + 'static,
    ) -> PeerResult<BoxStream<'static, PeerResult<pb::AppendEntriesResponse>>> {
        let sent = Arc::new(AtomicU64::new(0));
        let counter = sent.clone();
        let requests = requests.inspect(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let mut client = self.raft(LaneKind::Appends)?;
        let replies =
            self.within(limits::PEER_APPEND_TIMEOUT, client.append_entries(requests)).await?;
        let state = Some((replies, 0_u64));
        let link = self.clone();
        let replies = futures::stream::unfold(state, move |state| {
            let link = link.clone();
            let sent = sent.clone();
            async move {
                let (mut replies, received) = state?;
                loop {
                    return match timeout(limits::PEER_APPEND_TIMEOUT, replies.message()).await {
                        Ok(Ok(Some(reply))) => Some((Ok(reply), Some((replies, received + 1)))),
                        Ok(Ok(None)) => None,
                        Ok(Err(status)) => {
                            Some((Err(PeerError::of_status(&link.address, &status)), None))
                        }
                        Err(_) if sent.load(Ordering::Relaxed) > received => {
                            let address = link.address.clone();
                            let after = limits::PEER_APPEND_TIMEOUT;
                            Some((Err(PeerError::TimedOut { address, after }), None))
                        }
                        Err(_) => continue,
                    };
                }
            }
        });
        Ok(replies.boxed())
    }

    /// Sends a heartbeat, together with those of other groups that are due at the same time.
    pub async fn heartbeat(
        self: &Arc<Self>,
        request: pb::AppendEntriesRequest,
        deadline: Duration,
    ) -> PeerResult<pb::AppendEntriesResponse> {
        let (reply, replied) = oneshot::channel();
        let queue = self.heartbeat_queue();
        let sent = async {
            drop(queue.send(Heartbeat { request, reply }).await);
            replied.await
        };
        match timeout(deadline, sent).await {
            Ok(Ok(reply)) => reply,
            Ok(Err(_)) | Err(_) => {
                Err(PeerError::TimedOut { address: self.address.clone(), after: deadline })
            }
        }
    }

    fn heartbeat_queue(self: &Arc<Self>) -> mpsc::Sender<Heartbeat> {
        let mut heartbeats = self.heartbeats.lock();
        if let Some(queue) = heartbeats.as_ref()
            && !queue.is_closed()
        {
            return queue.clone();
        }
        let (sender, receiver) = mpsc::channel(limits::HEARTBEATS_QUEUED_MAX);
        node_runtime::env::spawn(send_heartbeats(Arc::downgrade(self), receiver));
        *heartbeats = Some(sender.clone());
        sender
    }

    async fn heartbeats(&self, heartbeats: Vec<Heartbeat>) {
        let (requests, replies): (Vec<_>, Vec<_>) =
            heartbeats.into_iter().map(|heartbeat| (heartbeat.request, heartbeat.reply)).unzip();
        let request = pb::HeartbeatsRequest { heartbeats: requests };
        let result = match self.raft(LaneKind::Control) {
            Ok(mut client) => {
                self.within(limits::HEARTBEATS_TIMEOUT, client.heartbeats(request)).await
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(response) => {
                for (reply, result) in replies.into_iter().zip(response.results) {
                    drop(reply.send(self.heartbeat_result(result)));
                }
            }
            Err(error) => {
                for reply in replies {
                    drop(reply.send(Err(error.clone())));
                }
            }
        }
    }

    fn heartbeat_result(
        &self,
        result: pb::heartbeats_response::Result,
    ) -> PeerResult<pb::AppendEntriesResponse> {
        match result.response {
            Some(response) => Ok(response),
            None => Err(PeerError::Refused {
                address: self.address.clone(),
                reason: result.error,
                code: tonic::Code::FailedPrecondition,
            }),
        }
    }

    /// Whether the remote replica confirms the leader in time.
    pub async fn confirm_leader(&self, request: pb::ConfirmLeaderRequest) -> bool {
        let client = || self.raft(LaneKind::Control).ok();
        self.confirmations.confirm(request, limits::CONFIRMATION_TIMEOUT, client).await
    }

    pub async fn vote(
        &self,
        request: pb::VoteRequest,
        deadline: Duration,
    ) -> PeerResult<pb::VoteResponse> {
        let mut client = self.raft(LaneKind::Control)?;
        self.within(deadline, client.vote(request)).await
    }

    pub async fn transfer_leader(
        &self,
        request: pb::TransferLeaderRequest,
        deadline: Duration,
    ) -> PeerResult<pb::TransferLeaderResponse> {
        let mut client = self.raft(LaneKind::Control)?;
        self.within(deadline, client.transfer_leader(request)).await
    }

    pub async fn install_snapshot(
        &self,
        request: pb::InstallSnapshotRequest,
        deadline: Duration,
    ) -> PeerResult<pb::InstallSnapshotResponse> {
        let mut client = self.raft(LaneKind::Bulk)?;
        self.within(deadline, client.install_snapshot(request)).await
    }

    pub async fn read_index(
        &self,
        request: pb::ReadIndexRequest,
        deadline: Duration,
    ) -> PeerResult<pb::ReadIndexResponse> {
        let mut client = self.raft(LaneKind::Control)?;
        self.within(deadline, client.read_index(request)).await
    }

    pub async fn read_entry(
        &self,
        request: pb::ReadEntryRequest,
        deadline: Duration,
    ) -> PeerResult<pb::ReadEntryResponse> {
        let mut client = self.raft(LaneKind::Bulk)?;
        self.within(deadline, client.read_entry(request)).await
    }

    pub async fn hello(&self, deadline: Duration) -> PeerResult<pb::HelloResponse> {
        let mut client = self.peer()?;
        self.within(deadline, client.hello(pb::HelloRequest {})).await
    }

    pub async fn adopt(
        &self,
        request: pb::AdoptRequest,
        deadline: Duration,
    ) -> PeerResult<pb::AdoptResponse> {
        let mut client = self.peer()?;
        self.within(deadline, client.adopt(request)).await
    }

    pub async fn join(
        &self,
        request: pb::JoinRequest,
        deadline: Duration,
    ) -> PeerResult<pb::JoinResponse> {
        let mut client = self.peer()?;
        self.within(deadline, client.join(request)).await
    }

    pub async fn node_heartbeat(
        &self,
        request: pb::BeatRequest,
        deadline: Duration,
    ) -> PeerResult<pb::BeatResponse> {
        let mut client = PeerClient::new(self.channel_without_fail_fast(LaneKind::Control)?);
        self.within(deadline, client.beat(request)).await
    }

    pub async fn cluster_report(
        &self,
        request: pb::SurveyRequest,
        deadline: Duration,
    ) -> PeerResult<pb::SurveyResponse> {
        let client = PeerClient::new(self.channel(LaneKind::Bulk)?);
        let mut client = client.max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX);
        self.within(deadline, client.survey(request)).await
    }

    /// Lists consumer groups through the node's public API.
    pub async fn list_groups(
        &self,
        page: GroupsPage,
        deadline: Duration,
    ) -> PeerResult<GroupNames> {
        let mut client = GroupsClient::new(self.channel(LaneKind::Bulk)?)
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX);
        self.within(deadline, client.list_groups(v1::ListGroupsRequest::from(page)))
            .await
            .map(GroupNames::from)
    }

    /// Fetches the UUIDs of the cluster's members by label, through the node's public API.
    pub async fn node_uuids(&self, deadline: Duration) -> PeerResult<BTreeMap<u64, String>> {
        let mut client = AdminClient::new(self.channel(LaneKind::Control)?);
        let request = v1::DescribeClusterRequest::default();
        let cluster = self.within(deadline, client.describe_cluster(request)).await?;
        Ok(cluster.nodes.into_iter().map(|node| (node.node_id, node.uuid)).collect())
    }

    pub async fn measure_positions(
        &self,
        request: pb::MeasurePositionsRequest,
        deadline: Duration,
    ) -> PeerResult<pb::MeasurePositionsResponse> {
        let mut client = PeerClient::new(self.channel(LaneKind::Bulk)?);
        self.within(deadline, client.measure_positions(request)).await
    }

    pub async fn propose_metadata(
        &self,
        request: pb::ProposeMetadataRequest,
        deadline: Duration,
    ) -> PeerResult<pb::ProposeMetadataResponse> {
        let mut client = self.peer()?;
        self.within(deadline, client.propose_metadata(request)).await
    }
}

/// Sends the queued heartbeats in batches, with one call in flight at a time.
async fn send_heartbeats(link: std::sync::Weak<PeerLink>, mut queue: mpsc::Receiver<Heartbeat>) {
    while let Some(first) = queue.recv().await {
        let mut heartbeats = vec![first];
        while heartbeats.len() < limits::HEARTBEATS_QUEUED_MAX
            && let Ok(next) = queue.try_recv()
        {
            heartbeats.push(next);
        }
        let Some(link) = link.upgrade() else { return };
        link.heartbeats(heartbeats).await;
    }
}

#[cfg(test)]
mod tests {
    use std::io;
    use std::sync::atomic::AtomicUsize;

    use futures::FutureExt as _;
    use futures::future::{BoxFuture, join_all};

    use super::*;
    use node_runtime::env::{Listener, Socket};

    /// A network that refuses every connection and counts the attempts.
    #[derive(Default)]
    struct UnreachableNetwork(AtomicUsize);

    impl Network for UnreachableNetwork {
        fn listen(&self, _: String) -> BoxFuture<'static, io::Result<Listener>> {
            std::future::ready(Err(io::ErrorKind::Unsupported.into())).boxed()
        }

        fn connect(&self, _: String) -> BoxFuture<'static, io::Result<Socket>> {
            self.0.fetch_add(1, Ordering::Relaxed);
            std::future::ready(Err(io::ErrorKind::ConnectionRefused.into())).boxed()
        }
    }

    #[tokio::test]
    async fn calls_of_many_groups_to_a_node_that_is_gone_cost_few_connection_attempts() {
        let network = Arc::new(UnreachableNetwork::default());
        let link = PeerLink::new(network.clone(), "gone:1".to_owned(), None);
        let (rounds, groups) = (20, 50);
        for _ in 0..rounds {
            let calls = (0..groups).map(|_| {
                link.read_index(pb::ReadIndexRequest::default(), limits::READ_INDEX_TIMEOUT)
            });
            for reply in join_all(calls).await {
                assert!(matches!(reply, Err(PeerError::Unreachable { .. })), "{reply:?}");
            }
            tokio::time::sleep(limits::QUORUM_POLL).await;
        }
        let attempts = network.0.load(Ordering::Relaxed);
        // Normally there are only a few; the bound allows for a slow machine.
        assert!((1..rounds * groups / 4).contains(&attempts), "{attempts} attempts");
    }

    #[tokio::test]
    async fn every_node_heartbeat_to_a_dead_node_tries_to_connect() {
        let network = Arc::new(UnreachableNetwork::default());
        let link = PeerLink::new(network.clone(), "gone:1".to_owned(), None);
        for attempt in 1..=5 {
            let reply = link
                .node_heartbeat(pb::BeatRequest::default(), limits::NODE_HEARTBEAT_TIMEOUT)
                .await;
            assert!(matches!(reply, Err(PeerError::Unreachable { .. })), "{reply:?}");
            assert_eq!(network.0.load(Ordering::Relaxed), attempt);
            tokio::time::sleep(limits::NODE_HEARTBEAT_RETRY).await;
        }
    }
}
