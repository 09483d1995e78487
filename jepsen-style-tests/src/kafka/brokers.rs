//! The simulated Kafka client's cluster metadata and its connections to brokers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kafka_caller::{CallError, Connection};
use kafka_protocol::error::{ParseResponseErrorCode as _, ResponseError};
use kafka_protocol::messages::metadata_request::MetadataRequestTopic;
use kafka_protocol::messages::{MetadataRequest, MetadataResponse, TopicName};
use kafka_protocol::protocol::{Request, StrBytes};
use node::env::{Network, Socket};
use tokio::time::{sleep, timeout};

use super::KafkaError;

/// `socket.connection.setup.timeout.ms`, shortened like all timeouts of this client.
const CONNECT_WITHIN: Duration = Duration::from_secs(1);
/// `retry.backoff.ms`.
pub(super) const RETRY_BACKOFF: Duration = Duration::from_millis(100);

/// A partition's leader.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Leader {
    /// The broker id.
    pub node: u64,
    /// "host:port".
    pub address: String,
    /// The leader epoch.
    pub epoch: i32,
}

/// Cached cluster metadata and open connections.
pub struct Brokers {
    network: Arc<dyn Network>,
    /// `client.id`.
    pub client: String,
    /// `request.timeout.ms`.
    pub request_timeout: Duration,
    bootstrap: Vec<String>,
    /// Round-robin index of the broker for the next metadata request.
    next_broker: usize,
    addresses: BTreeMap<i32, String>,
    connections: BTreeMap<String, Connection<Socket>>,
    /// The only topic that this client uses.
    pub topic: TopicName,
    pub(super) topic_id: uuid::Uuid,
    /// For each partition, the leader (if any) and the highest leader epoch seen.
    leaders: BTreeMap<i32, (Option<i32>, i32)>,
    /// The metadata must be refreshed.
    pub is_stale: bool,
}

impl Brokers {
    /// Starts with only the `bootstrap` addresses ("host:port").
    pub fn new(
        network: Arc<dyn Network>,
        client: &str,
        bootstrap: Vec<String>,
        topic: &str,
        request_timeout: Duration,
    ) -> Self {
        Self {
            network,
            client: client.to_owned(),
            request_timeout,
            // Spread clients over the brokers.
            next_broker: client.bytes().map(usize::from).sum(),
            bootstrap,
            addresses: BTreeMap::new(),
            connections: BTreeMap::new(),
            topic: TopicName(StrBytes::from_string(topic.to_owned())),
            topic_id: uuid::Uuid::nil(),
            leaders: BTreeMap::new(),
            is_stale: true,
        }
    }

    /// The cached leader of a partition.
    pub fn leader(&self, partition: i32) -> Option<Leader> {
        let (node, epoch) = *self.leaders.get(&partition)?;
        let node = node?;
        let address = self.addresses.get(&node)?.clone();
        Some(Leader { node: u64::try_from(node).ok()?, address, epoch })
    }

    /// Partitions of the topic, as far as they are known.
    pub fn partitions(&self) -> Vec<i32> {
        self.leaders.keys().copied().collect()
    }

    /// Refreshes the metadata if it is stale. Returns whether it is now current.
    pub async fn refresh(&mut self) -> bool {
        if self.is_stale && self.request_metadata().await.is_err() {
            sleep(RETRY_BACKOFF).await;
        }
        !self.is_stale
    }

    async fn request_metadata(&mut self) -> Result<(), KafkaError> {
        let address = self.any_broker();
        // Rotate, because an isolated broker may return an old leader for a long time.
        self.rotate_broker();
        let topic = MetadataRequestTopic::default().with_name(Some(self.topic.clone()));
        let request = MetadataRequest::default()
            .with_topics(Some(vec![topic]))
            .with_allow_auto_topic_creation(false);
        let response = self.call(&address, 12, &request).await?;
        self.update(response)
    }

    /// The address of a known broker, or of a bootstrap server if none is known.
    pub(super) fn any_broker(&self) -> String {
        let known: Vec<&String> = if self.addresses.is_empty() {
            self.bootstrap.iter().collect()
        } else {
            self.addresses.values().collect()
        };
        known[self.next_broker % known.len()].clone()
    }

    /// Selects the next broker for metadata requests.
    pub(super) fn rotate_broker(&mut self) {
        self.next_broker = self.next_broker.wrapping_add(1);
    }

    /// Sets the leaders' addresses as a metadata response would.
    #[cfg(test)]
    pub(super) fn know_leaders(&mut self, leaders: impl IntoIterator<Item = (i32, &'static str)>) {
        for (partition, address) in leaders {
            self.addresses.insert(partition, address.to_owned());
            self.leaders.insert(partition, (Some(partition), 0));
        }
        self.is_stale = false;
    }

    fn update(&mut self, response: MetadataResponse) -> Result<(), KafkaError> {
        if !response.brokers.is_empty() {
            let addresses = response.brokers.iter();
            let addresses = addresses
                .map(|broker| (broker.node_id.0, format!("{}:{}", broker.host, broker.port)));
            self.addresses = addresses.collect();
        }
        let nothing = KafkaError::Refused(ResponseError::UnknownTopicOrPartition);
        let topic = response.topics.into_iter().next().ok_or(nothing)?;
        if let Some(error) = topic.error_code.err() {
            return Err(KafkaError::Refused(error));
        }
        self.topic_id = topic.topic_id;
        let mut lacks_leader = false;
        for partition in topic.partitions {
            let known = self.leaders.entry(partition.partition_index).or_insert((None, -1));
            match partition.error_code.err() {
                Some(_) => {
                    known.0 = None;
                    lacks_leader = true;
                }
                // Ignore a response with an older leader epoch.
                None if partition.leader_epoch >= known.1 => {
                    *known = (Some(partition.leader_id.0), partition.leader_epoch);
                }
                None => {}
            }
        }
        // Refresh again later, but let the partitions with a leader proceed.
        self.is_stale = lacks_leader;
        Ok(())
    }

    /// Sends a request and waits for the response, for at most the request timeout.
    pub async fn call<R: Request>(
        &mut self,
        address: &str,
        version: i16,
        request: &R,
    ) -> Result<R::Response, KafkaError> {
        let request_timeout = self.request_timeout;
        self.call_within(address, version, request, request_timeout).await
    }

    pub(super) async fn call_within<R: Request>(
        &mut self,
        address: &str,
        version: i16,
        request: &R,
        within: Duration,
    ) -> Result<R::Response, KafkaError> {
        let mut connection = self.take(address).await?;
        let response = call(&mut connection, version, request, within).await?;
        self.put_back(address, connection);
        Ok(response)
    }

    /// Takes or opens a connection, so that the caller can use several brokers concurrently.
    pub(super) async fn take(&mut self, address: &str) -> Result<Connection<Socket>, KafkaError> {
        if let Some(connection) = self.connections.remove(address) {
            return Ok(connection);
        }
        match timeout(CONNECT_WITHIN, self.network.connect(address.to_owned())).await {
            Ok(Ok(socket)) => Ok(Connection::new(socket, self.client.clone())),
            Ok(Err(error)) => Err(KafkaError::NoAnswer(error.to_string())),
            Err(_) => Err(KafkaError::NoAnswer("no connection in time".to_owned())),
        }
    }

    /// Returns a connection to the pool. It must have no request in flight.
    pub(super) fn put_back(&mut self, address: &str, connection: Connection<Socket>) {
        self.connections.insert(address.to_owned(), connection);
    }
}

pub(super) async fn call<R: Request>(
    connection: &mut Connection<Socket>,
    version: i16,
    request: &R,
    within: Duration,
) -> Result<R::Response, KafkaError> {
    match timeout(within, connection.call(version, request)).await {
        Ok(response) => response.map_err(|error| no_answer(&error)),
        Err(_) => Err(KafkaError::NoAnswer("not in time".to_owned())),
    }
}

pub(super) fn no_answer(error: &CallError) -> KafkaError {
    match error {
        CallError::Io(_) => KafkaError::NoAnswer(error.to_string()),
        // No fault can make a node send a malformed response.
        CallError::WrongAnswer(_) => panic!("{error}"),
    }
}
