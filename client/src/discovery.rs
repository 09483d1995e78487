//! Fetches cluster metadata: nodes, topics and leaders.
//!
//! Metadata requests change nothing, so every failure here is definite for the call that needed
//! them.

use std::time::Duration;

use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;
use tokio::time::{Instant, sleep_until};
use tonic::{Response, Status};

use crate::calls::CallPolicy;
use crate::client::Shared;
use crate::connections::Channel;
use crate::connections::Connection;
use crate::error::{CallError, ErrorCode, Outcome};
use crate::hedge::{Hedged, first_response};
use crate::lineage::Lineage;
use crate::retry::{Attempts, Next};
use crate::routing::{KnownNode, LeaderUpdate, Lookup, TopicMetadata};

/// How long a cached partition count is used before checking for new partitions.
pub(crate) const PARTITIONS_KNOWN_FOR: Duration = Duration::from_secs(30);

impl Shared {
    /// Returns the address of the node with this id.
    pub(crate) async fn node(&self, node: u64) -> Result<String, CallError> {
        if let Some(address) = self.routing().node(node) {
            return Ok(address);
        }
        let nodes = self.routing().nodes_round_robin(Instant::now());
        if let Err(mut tried) = self.learn_cluster_from(nodes).await {
            let (_, error) = tried.pop().expect("there is at least the seed to ask");
            return Err(not_sent(error));
        }
        let found = self.routing().node(node);
        found.ok_or_else(|| CallError::invalid_input(format!("the cluster has no node {node}")))
    }

    /// Returns the address of the partition's leader, refreshing the metadata if it is unknown.
    ///
    /// # Errors
    /// Always definite: the call itself has not been sent.
    pub(crate) async fn leader(
        &self,
        topic: &str,
        partition: u32,
        deadline: Instant,
    ) -> Result<String, CallError> {
        let requested_at = Instant::now();
        // An unknown partition also causes a refresh: it may have been added since the last one.
        if let Some(Ok(found)) = self.known_leader(topic, partition) {
            return Ok(found);
        }
        self.refresh_topic(topic, requested_at, deadline).await?;
        self.known_leader(topic, partition).unwrap_or_else(|| {
            let message = format!("topic {topic}, partition {partition} has no leader known");
            Err(CallError {
                retriable: true,
                ..CallError::rejected_locally(ErrorCode::LeaderUnknown, message)
            })
        })
    }

    fn known_leader(&self, topic: &str, partition: u32) -> Option<Result<String, CallError>> {
        match self.routing().leader(topic, partition) {
            Lookup::Leader(address) => Some(Ok(address)),
            Lookup::LeaderUnknown | Lookup::TopicUnknown => None,
            Lookup::NoSuchPartition(count) => {
                let message = format!("topic {topic} has {count} partitions, no {partition}");
                Some(Err(CallError::rejected_locally(ErrorCode::UnknownPartition, message)))
            }
        }
    }

    /// Returns the topic's partition count and producer settings, fetching them if not cached.
    pub(crate) async fn topic_metadata(
        &self,
        topic: &str,
        deadline: Instant,
    ) -> Result<TopicMetadata, CallError> {
        let mut attempts = Attempts::new(self.backoff(), deadline, true);
        loop {
            let known = self.routing().topic_metadata(topic);
            if let Some(topic_metadata) = known {
                return Ok(topic_metadata);
            }
            let refresh = self.refresh_topic(topic, Instant::now(), deadline).await;
            let Err(error) = refresh else { continue };
            match self.after_failure(&mut attempts, error) {
                Next::RetryAt(at) => sleep_until(at).await,
                Next::GiveUp(error) => return Err(error),
            }
        }
    }

    /// Refreshes the topic's metadata from the first node that knows the topic, unless it was
    /// refreshed since `wanted_at`.
    ///
    /// A node may not know a topic that another has just created, so the topic counts as unknown
    /// only if every responding node reports that.
    ///
    /// # Errors
    /// Always definite: the request changes nothing.
    pub(crate) async fn refresh_topic(
        &self,
        topic: &str,
        wanted_at: Instant,
        deadline: Instant,
    ) -> Result<(), CallError> {
        let _one_at_a_time = self.refreshing.lock().await;
        if self.routing().learned_at(topic).is_some_and(|at| at >= wanted_at) {
            return Ok(());
        }
        let nodes = self.routing().nodes_round_robin(Instant::now());
        let send = |address: String| async move {
            self.describe_topic_at(&address, topic, deadline).await
        };
        let Hedged { response, failed, silent } = first_response(nodes, send).await;
        self.suspect(&silent);
        if let Some((topic, lineage)) = response {
            self.learn_topic(&topic, lineage);
            return Ok(());
        }
        // Prefer a node's own error to a connection error, which is less informative.
        let failed = failed.into_iter().map(|(_, error)| error);
        let rejection = failed.reduce(|known, error| {
            let is_more_specific = error.detail.is_some() || known.detail.is_none();
            if is_more_specific { error } else { known }
        });
        let rejection = rejection.expect("there is at least the seed to ask");
        if rejection.is(ErrorCode::UnknownTopic) {
            self.routing().forget_topic(topic);
        }
        Err(not_sent(rejection))
    }

    /// Updates the cache from a node's description of a topic.
    pub(crate) fn learn_topic(&self, topic: &v1::TopicInfo, lineage: Lineage) {
        let updates: Vec<LeaderUpdate> = topic
            .partitions
            .iter()
            .map(|partition| LeaderUpdate {
                partition: partition.partition,
                epoch: partition.leader_epoch,
                address: (!partition.leader_address.is_empty())
                    .then(|| partition.leader_address.clone()),
            })
            .collect();
        self.near.iter().for_each(|near| near.learn_topic(topic));
        let mut routing = self.routing();
        routing.learn_topic(&topic.topic, &topic.topic_id, &updates, Instant::now());
        routing.learn_lineage(&topic.topic, lineage);
        if topic.configs.get("ids").is_some_and(|ids| ids == "unique") {
            routing.learn_unique_ids(&topic.topic);
        }
        let partitioner = topic.configs.get("partitioner").map(String::as_str);
        routing.learn_partitioner(&topic.topic, partitioner);
        let setting = |name: &str| topic.configs.get(name).map(String::as_str);
        routing.learn_mapping(&topic.topic, quipu_event::Mapping::of_settings(setting));
        let limit = topic.configs.get("max.batch.bytes").and_then(|bytes| bytes.parse().ok());
        if let Some(limit) = limit {
            routing.limit_batches(&topic.topic, limit);
        }
    }

    async fn describe_topic_at(
        &self,
        address: &str,
        topic: &str,
        deadline: Instant,
    ) -> Result<(v1::TopicInfo, Lineage), CallError> {
        let response = self
            .attempt_at(address, self.metadata_policy(deadline), &|connection| {
                describe_topic(AdminClient::new(connection.channel), topic)
            })
            .await?;
        with_lineage(address, response)
    }

    /// Fetches the node list from the first of `addresses` that responds.
    ///
    /// # Errors
    /// The error of each address.
    pub(crate) async fn learn_cluster_from(
        &self,
        addresses: Vec<String>,
    ) -> Result<(), Vec<(String, CallError)>> {
        let send = |address: String| async move { self.learn_cluster(&address).await };
        let Hedged { response, failed, silent } = first_response(addresses, send).await;
        self.suspect(&silent);
        response.ok_or(failed)
    }

    /// Refreshes the node list, in case nodes have moved. Falls back to their former addresses.
    pub(crate) async fn refresh_nodes(&self) {
        let (nodes, former) = {
            let mut routing = self.routing();
            (routing.nodes_round_robin(Instant::now()), routing.former_nodes())
        };
        if self.learn_cluster_from(nodes).await.is_err() {
            // A failure is retried in the next round.
            let _ = self.learn_cluster_from(former).await;
        }
    }

    /// Tries nodes that were slower than others last for a while.
    pub(crate) fn suspect(&self, silent: &[String]) {
        let now = Instant::now();
        silent.iter().for_each(|address| self.routing().on_suspected(address, now));
    }

    /// Fetches the node list from one node.
    async fn learn_cluster(&self, address: &str) -> Result<(), CallError> {
        let connection = self.connect(address).await?;
        let policy = self.metadata_policy(self.deadline());
        let node = self.identify(address, &connection, policy).await?;
        // A concurrent handshake may have set the id already, to the same value.
        let _ = connection.node.set(node);
        Ok(())
    }

    /// Returns the connection to an address, and the id of the node there.
    ///
    /// # Errors
    /// As [`Shared::connection`].
    pub(crate) async fn identified(&self, address: &str) -> Result<(Connection, u64), CallError> {
        let connection = self.connect(address).await?;
        let policy = self.metadata_policy(self.deadline());
        // Identifying the node is part of connecting, so it gets the connect timeout.
        let policy = CallPolicy { request_timeout: self.config.connect_timeout, ..policy };
        let identified =
            connection.node.get_or_try_init(|| self.identify(address, &connection, policy));
        let node = *identified.await.map_err(not_sent)?;
        Ok((connection, node))
    }

    /// Identifies the node at the other end of a connection, and updates the node list from it.
    async fn identify(
        &self,
        address: &str,
        connection: &Connection,
        policy: CallPolicy,
    ) -> Result<u64, CallError> {
        let response = self
            .attempt_on(address, connection, policy, &|connection| async move {
                AdminClient::new(connection.channel)
                    .describe_cluster(v1::DescribeClusterRequest {})
                    .await
            })
            .await;
        match &response {
            Err(error) if error.code == crate::Code::DeadlinePassed => {
                self.connections.circuits().timed_out(address)
            }
            _ => self.connections.circuits().answered(address),
        }
        let response = response?;
        self.learn_window(response.window_bytes);
        if response.cluster_id.is_empty() && self.routing().knows_members() {
            // This node may yet join another cluster, so later calls must identify it again.
            self.connections.discard(address, connection);
        }
        let belongs = self.learn_nodes(&response);
        belongs.map_err(|ours| {
            self.on_broken(address, connection);
            CallError::wrong_cluster(address, &response.cluster_id, &ours)
        })?;
        Ok(response.asked_node)
    }

    /// Updates the cached node list.
    ///
    /// # Errors
    /// The list belongs to another cluster. The error holds the id of this client's cluster.
    pub(crate) fn learn_nodes(&self, cluster: &v1::DescribeClusterResponse) -> Result<(), String> {
        // A node that sees no live majority may itself be partitioned away. Trusting its view would
        // make it the first choice for every call.
        let alive = cluster.nodes.iter().filter(|node| node.alive).count();
        let hears_majority = 2 * alive > cluster.nodes.len();
        let nodes = cluster.nodes.iter().filter(|node| !node.address.is_empty());
        let nodes = nodes.map(|node| KnownNode {
            node_id: node.node_id,
            address: node.address.clone(),
            // Older nodes don't report `silent`, so derive it.
            is_silent: node.silent.unwrap_or(hears_majority && !node.alive),
        });
        self.routing().learn_nodes(&cluster.cluster_id, nodes)?;
        if hears_majority {
            self.near.iter().for_each(|near| near.learn_nodes(&cluster.nodes));
        }
        Ok(())
    }

    fn metadata_policy(&self, deadline: Instant) -> CallPolicy {
        let request_timeout = self.config.metadata_timeout.min(self.config.request_timeout);
        CallPolicy {
            idempotent: true,
            request_timeout,
            may_wait: Duration::ZERO,
            deadline,
            once: true,
        }
    }
}

/// Marks a routing failure as definite: the call itself has not been sent.
fn not_sent(error: CallError) -> CallError {
    CallError { outcome: Outcome::Definite, ..error }
}

/// Describes a topic. Its ancestors take a second call, which few topics need.
pub(crate) async fn describe_topic(
    mut admin: AdminClient<Channel>,
    topic: &str,
) -> Result<Response<v1::TopicLineage>, Status> {
    let request = || v1::DescribeTopicRequest { topic: topic.to_owned() };
    let response = admin.describe_topic(request()).await?;
    if response.metadata().contains_key(quipu_proto::HAS_ANCESTORS) {
        return Box::pin(admin.describe_lineage(request())).await;
    }
    Ok(response.map(|it| v1::TopicLineage { topic: it.topic, ancestors: Vec::new() }))
}

pub(crate) fn with_lineage(
    node: &str,
    v1::TopicLineage { topic, ancestors }: v1::TopicLineage,
) -> Result<(v1::TopicInfo, Lineage), CallError> {
    let topic = topic.ok_or_else(|| CallError::bad_response(node, "described no topic"))?;
    let lineage = Lineage::of(&topic, &ancestors);
    Ok((topic, lineage))
}
