//! `PeerLink`: the gRPC client for one other node. Every call has a deadline, because a hung peer,
//! or a simulated network that lost a packet, never responds.

mod access;
mod admin;

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{Stream, StreamExt};
use node_core::ids::NodeUuid;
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

type Answer<T> = Result<T, PeerError>;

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
enum On {
    Appends,
    Control,
    Bulk,
}

struct Heartbeat {
    request: pb::AppendEntriesRequest,
    answer: oneshot::Sender<Answer<pb::AppendEntriesResponse>>,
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
            lane.lock().unwrap_or_else(PoisonError::into_inner).take();
        }
        self.confirmations.reset();
    }

    /// Returns the connection for a call, or fails fast if a connection attempt has just failed.
    fn channel(&self, on: On) -> Answer<Connection> {
        match self.last_failure.within(limits::CONNECT_AGAIN) {
            Some(error) => Err(PeerError::Unreachable {
                address: self.address.clone(),
                reason: error.to_string(),
            }),
            None => self.channel_for_beats(on),
        }
    }

    /// Like `channel`, but never fails fast: node heartbeats must detect that the node is back.
    fn channel_for_beats(&self, on: On) -> Answer<Connection> {
        let lane = match on {
            On::Appends => &self.lanes[0],
            On::Control => &self.lanes[1],
            On::Bulk => &self.lanes[2],
        };
        let mut lane = lane.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(channel) = lane.as_ref().filter(|it| !it.reached_wrong_node()) {
            return Ok(channel.clone());
        }
        let channel = Connection::new(&self.network, &self.address, self.node, &self.last_failure)?;
        *lane = Some(channel.clone());
        Ok(channel)
    }

    fn raft(&self, on: On) -> Answer<RaftClient<Connection>> {
        Ok(RaftClient::new(self.channel(on)?)
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX)
            .max_encoding_message_size(limits::PEER_MESSAGE_BYTES_MAX))
    }

    fn peer(&self) -> Answer<PeerClient<Connection>> {
        Ok(PeerClient::new(self.channel(On::Control)?))
    }

    async fn within<T>(
        &self,
        deadline: Duration,
        call: impl Future<Output = Result<tonic::Response<T>, tonic::Status>>,
    ) -> Answer<T> {
        match timeout(deadline, call).await {
            Ok(Ok(response)) => Ok(response.into_inner()),
            Ok(Err(status)) => Err(PeerError::of_status(&self.address, &status)),
            Err(_) => Err(PeerError::TimedOut { address: self.address.clone(), after: deadline }),
        }
    }

    /// Opens a pipelined stream of appends. Responses arrive in order. The stream ends with an
    /// error if a request gets no response within [`limits::APPEND_ANSWER_MAX`].
    pub async fn append_entries(
        self: &Arc<Self>,
        requests: impl Stream<Item = pb::AppendEntriesRequest> + Send + 'static,
    ) -> Answer<BoxStream<'static, Answer<pb::AppendEntriesResponse>>> {
        let sent = Arc::new(AtomicU64::new(0));
        let counter = sent.clone();
        let requests = requests.inspect(move |_| {
            counter.fetch_add(1, Ordering::Relaxed);
        });
        let mut client = self.raft(On::Appends)?;
        let answers =
            self.within(limits::APPEND_ANSWER_MAX, client.append_entries(requests)).await?;
        let state = Some((answers, 0_u64));
        let link = self.clone();
        let answers = futures::stream::unfold(state, move |state| {
            let (link, sent) = (link.clone(), sent.clone());
            async move {
                let (mut answers, received) = state?;
                loop {
                    return match timeout(limits::APPEND_ANSWER_MAX, answers.message()).await {
                        Ok(Ok(Some(answer))) => Some((Ok(answer), Some((answers, received + 1)))),
                        Ok(Ok(None)) => None,
                        Ok(Err(status)) => {
                            Some((Err(PeerError::of_status(&link.address, &status)), None))
                        }
                        Err(_) if sent.load(Ordering::Relaxed) > received => {
                            let address = link.address.clone();
                            let after = limits::APPEND_ANSWER_MAX;
                            Some((Err(PeerError::TimedOut { address, after }), None))
                        }
                        Err(_) => continue,
                    };
                }
            }
        });
        Ok(answers.boxed())
    }

    /// Sends a heartbeat, together with those of other groups that are due at the same time.
    pub async fn heartbeat(
        self: &Arc<Self>,
        request: pb::AppendEntriesRequest,
        deadline: Duration,
    ) -> Answer<pb::AppendEntriesResponse> {
        let (answer, answered) = oneshot::channel();
        let queue = self.heartbeat_queue();
        let sent = async {
            drop(queue.send(Heartbeat { request, answer }).await);
            answered.await
        };
        match timeout(deadline, sent).await {
            Ok(Ok(answer)) => answer,
            Ok(Err(_)) | Err(_) => {
                Err(PeerError::TimedOut { address: self.address.clone(), after: deadline })
            }
        }
    }

    fn heartbeat_queue(self: &Arc<Self>) -> mpsc::Sender<Heartbeat> {
        let mut heartbeats = self.heartbeats.lock().unwrap_or_else(PoisonError::into_inner);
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
        let (requests, answers): (Vec<_>, Vec<_>) =
            heartbeats.into_iter().map(|beat| (beat.request, beat.answer)).unzip();
        let request = pb::HeartbeatsRequest { heartbeats: requests };
        let result = match self.raft(On::Control) {
            Ok(mut client) => {
                self.within(limits::HEARTBEATS_ANSWER_MAX, client.heartbeats(request)).await
            }
            Err(error) => Err(error),
        };
        match result {
            Ok(response) => {
                for (answer, result) in answers.into_iter().zip(response.results) {
                    drop(answer.send(self.heartbeat_result(result)));
                }
            }
            Err(error) => {
                for answer in answers {
                    drop(answer.send(Err(error.clone())));
                }
            }
        }
    }

    fn heartbeat_result(
        &self,
        result: pb::heartbeats_response::Result,
    ) -> Answer<pb::AppendEntriesResponse> {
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
        let client = || self.raft(On::Control).ok();
        self.confirmations.ask(request, limits::CONFIRMATION_MAX, client).await
    }

    pub async fn vote(
        &self,
        request: pb::VoteRequest,
        deadline: Duration,
    ) -> Answer<pb::VoteResponse> {
        let mut client = self.raft(On::Control)?;
        self.within(deadline, client.vote(request)).await
    }

    pub async fn transfer_leader(
        &self,
        request: pb::TransferLeaderRequest,
        deadline: Duration,
    ) -> Answer<pb::TransferLeaderResponse> {
        let mut client = self.raft(On::Control)?;
        self.within(deadline, client.transfer_leader(request)).await
    }

    pub async fn install_snapshot(
        &self,
        request: pb::InstallSnapshotRequest,
        deadline: Duration,
    ) -> Answer<pb::InstallSnapshotResponse> {
        let mut client = self.raft(On::Bulk)?;
        self.within(deadline, client.install_snapshot(request)).await
    }

    pub async fn read_index(
        &self,
        request: pb::ReadIndexRequest,
        deadline: Duration,
    ) -> Answer<pb::ReadIndexResponse> {
        let mut client = self.raft(On::Control)?;
        self.within(deadline, client.read_index(request)).await
    }

    pub async fn read_entry(
        &self,
        request: pb::ReadEntryRequest,
        deadline: Duration,
    ) -> Answer<pb::ReadEntryResponse> {
        let mut client = self.raft(On::Bulk)?;
        self.within(deadline, client.read_entry(request)).await
    }

    pub async fn hello(&self, deadline: Duration) -> Answer<pb::HelloResponse> {
        let mut client = self.peer()?;
        self.within(deadline, client.hello(pb::HelloRequest {})).await
    }

    pub async fn adopt(
        &self,
        request: pb::AdoptRequest,
        deadline: Duration,
    ) -> Answer<pb::AdoptResponse> {
        let mut client = self.peer()?;
        self.within(deadline, client.adopt(request)).await
    }

    pub async fn join(
        &self,
        request: pb::JoinRequest,
        deadline: Duration,
    ) -> Answer<pb::JoinResponse> {
        let mut client = self.peer()?;
        self.within(deadline, client.join(request)).await
    }

    pub async fn beat(
        &self,
        request: pb::BeatRequest,
        deadline: Duration,
    ) -> Answer<pb::BeatResponse> {
        let mut client = PeerClient::new(self.channel_for_beats(On::Control)?);
        self.within(deadline, client.beat(request)).await
    }

    pub async fn cluster_report(
        &self,
        request: pb::SurveyRequest,
        deadline: Duration,
    ) -> Answer<pb::SurveyResponse> {
        let client = PeerClient::new(self.channel(On::Bulk)?);
        let mut client = client.max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX);
        self.within(deadline, client.survey(request)).await
    }

    /// Lists consumer groups through the node's public API.
    pub async fn list_groups(&self, page: GroupsPage, deadline: Duration) -> Answer<GroupNames> {
        let mut client = GroupsClient::new(self.channel(On::Bulk)?)
            .max_decoding_message_size(limits::PEER_MESSAGE_BYTES_MAX);
        self.within(deadline, client.list_groups(v1::ListGroupsRequest::from(page)))
            .await
            .map(GroupNames::from)
    }

    /// Fetches the UUIDs of the cluster's members by label, through the node's public API.
    pub async fn node_uuids(&self, deadline: Duration) -> Answer<BTreeMap<u64, String>> {
        let mut client = AdminClient::new(self.channel(On::Control)?);
        let request = v1::DescribeClusterRequest::default();
        let cluster = self.within(deadline, client.describe_cluster(request)).await?;
        Ok(cluster.nodes.into_iter().map(|node| (node.node_id, node.uuid)).collect())
    }

    pub async fn measure_positions(
        &self,
        request: pb::MeasurePositionsRequest,
        deadline: Duration,
    ) -> Answer<pb::MeasurePositionsResponse> {
        let mut client = PeerClient::new(self.channel(On::Bulk)?);
        self.within(deadline, client.measure_positions(request)).await
    }

    pub async fn propose_metadata(
        &self,
        request: pb::ProposeMetadataRequest,
        deadline: Duration,
    ) -> Answer<pb::ProposeMetadataResponse> {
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
    struct Deserted(AtomicUsize);

    impl Network for Deserted {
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
        let network = Arc::new(Deserted::default());
        let link = PeerLink::new(network.clone(), "gone:1".to_owned(), None);
        let (rounds, groups) = (20, 50);
        for _ in 0..rounds {
            let asks = (0..groups)
                .map(|_| link.read_index(pb::ReadIndexRequest::default(), limits::READ_INDEX_MAX));
            for answer in join_all(asks).await {
                assert!(matches!(answer, Err(PeerError::Unreachable { .. })), "{answer:?}");
            }
            tokio::time::sleep(limits::QUORUM_POLL).await;
        }
        let attempts = network.0.load(Ordering::Relaxed);
        // Normally there are only a few; the bound allows for a slow machine.
        assert!((1..rounds * groups / 4).contains(&attempts), "{attempts} attempts");
    }

    #[tokio::test]
    async fn every_beat_to_a_node_that_is_gone_is_an_attempt_of_its_own() {
        let network = Arc::new(Deserted::default());
        let link = PeerLink::new(network.clone(), "gone:1".to_owned(), None);
        for beat in 1..=5 {
            let answer =
                link.beat(pb::BeatRequest::default(), limits::NODE_HEARTBEAT_TIMEOUT).await;
            assert!(matches!(answer, Err(PeerError::Unreachable { .. })), "{answer:?}");
            assert_eq!(network.0.load(Ordering::Relaxed), beat);
            tokio::time::sleep(limits::NODE_HEARTBEAT_RETRY).await;
        }
    }
}
