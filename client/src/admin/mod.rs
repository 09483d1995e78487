//! The admin API: manages topics, partitions and nodes.
//!
//! Changes go to the leader of the metadata group. A change that may have taken effect is retried
//! only if it is idempotent. A call pinned to one node is attempted once, because the caller wants
//! to know about that node even if it is down.

mod backup;
mod description;
mod integrity;
mod moves;
mod nodes;
mod rebalance;
mod settings;
mod transactions;

use quipu_proto::MESSAGE_BYTES_MAX;
use quipu_proto::v1;
use quipu_proto::v1::admin_client::AdminClient;
use tonic::{Request, Response, Status};

use crate::calls::{CallPolicy, Target};
use crate::client::Client;
use crate::connections::Channel;
use crate::discovery::{describe_topic, with_lineage};
use crate::error::{AdminError, Code, ErrorCode, Outcome};
use crate::lineage::Lineage;

pub use description::{
    Cluster, Features, Finding, Health, LedGroup, NewTopic, Node, NodeLevels, NodeReport,
    Partition, Replica, ReplicaRole, Severity, Topic, TopicSummary, VoterLag,
};
pub use moves::PartitionMove;
pub use nodes::{NodeStatus, Removal, ReplicaMove, Standing};
pub use rebalance::{LeaderMove, PlannedChange, RebalancePlan};

/// The administrative calls of a [`Client`].
#[derive(Debug, Clone)]
pub struct Admin {
    client: Client,
    /// If set, every call goes to this node, without retries.
    only: Option<Target>,
}

/// Whether a call is safe to send twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Idempotency {
    /// A duplicate has no further effect.
    Idempotent,
    /// A duplicate would fail, or have a different effect.
    NotIdempotent,
}

impl Admin {
    pub(crate) fn new(client: Client) -> Admin {
        Admin { client, only: None }
    }

    /// Returns an `Admin` that sends each call to the node with this id, without retries.
    #[must_use]
    pub fn at_node(&self, node: u64) -> Admin {
        Admin { client: self.client.clone(), only: Some(Target::Node(node)) }
    }

    /// Returns an `Admin` that sends each call to the node at "host:port", without retries. The
    /// node need not belong to a cluster yet.
    #[must_use]
    pub fn at_address(&self, address: impl Into<String>) -> Admin {
        Admin { client: self.client.clone(), only: Some(Target::Address(address.into())) }
    }

    /// Bootstraps a cluster from fresh nodes and returns its id. Idempotent.
    ///
    /// # Errors
    /// `ALREADY_INITIALIZED` if a node belongs to another cluster.
    pub async fn init_cluster(&self, addresses: &[String]) -> Result<String, AdminError> {
        let request = v1::InitClusterRequest { addresses: addresses.to_vec() };
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| {
                let request = request.clone();
                async move { admin.init_cluster(request).await }
            })
            .await?;
        Ok(response.cluster_id)
    }

    /// Lists the nodes, and which of them the responding node considers alive.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn describe_cluster(&self) -> Result<Cluster, AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.describe_cluster(v1::DescribeClusterRequest {}).await
            })
            .await?;
        // A node selected by address may belong to another cluster, whose node list is ignored.
        let _ = self.client.shared.learn_nodes(&response);
        Ok(response.into())
    }

    /// Returns the problems that one node sees.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn health(&self) -> Result<Health, AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.health(v1::HealthRequest::default()).await
            })
            .await?;
        Ok(response.into())
    }

    /// Checks the health of all nodes, and returns the findings with advice.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn cluster_health(&self) -> Result<Health, AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.health(v1::HealthRequest { all_nodes: true }).await
            })
            .await?;
        let mut health = Health::from(response);
        // The nodes' verdict is that they can be restarted in turn, which such a cluster allows.
        health.healthy &= health.findings.iter().all(|finding| finding.trouble != "taken_over");
        Ok(health)
    }

    /// Returns one node's report of its own state.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn inspect(&self) -> Result<NodeReport, AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.inspect_node(v1::InspectNodeRequest {}).await
            })
            .await?;
        Ok(response.into())
    }

    /// Returns one node's counters of appends and reads.
    ///
    /// # Errors
    /// `NOT_SUPPORTED` from a node of release 0.3 or earlier.
    pub async fn traffic(&self) -> Result<v1::DescribeTrafficResponse, AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.describe_traffic(v1::DescribeTrafficRequest {}).await
        })
        .await
    }

    /// Returns what the topics' latency targets have reached on each node, and what is held back.
    ///
    /// # Errors
    /// `NOT_SUPPORTED` from a node of release 0.3 or earlier.
    pub async fn latency(&self) -> Result<v1::DescribeLatencyResponse, AdminError> {
        self.call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
            admin.describe_latency(v1::DescribeLatencyRequest {}).await
        })
        .await
    }

    /// Returns the finalized feature level, and the levels that each node supports.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn describe_features(&self) -> Result<Features, AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.describe_features(v1::DescribeFeaturesRequest {}).await
            })
            .await?;
        Ok(response.into())
    }

    /// Raises the finalized feature level and returns it. This is irreversible: from then on the
    /// cluster rejects nodes of older builds. `None` selects the highest level that every node
    /// supports.
    ///
    /// # Errors
    /// `NOT_SUPPORTED` if a node does not support the level, or does not respond.
    pub async fn finalize_level(&self, level: Option<u32>) -> Result<u32, AdminError> {
        let request = v1::FinalizeLevelRequest { level: level.unwrap_or(0) };
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.finalize_level(request).await
            })
            .await?;
        Ok(response.level)
    }

    /// Creates a topic.
    ///
    /// # Errors
    /// [`AdminError::TopicExists`], `INVALID_CONFIG`, `INVALID_REPLICATION`.
    pub async fn create_topic(&self, topic: NewTopic) -> Result<Topic, AdminError> {
        let request = v1::CreateTopicRequest {
            topic: topic.name.clone(),
            partitions: topic.partitions,
            replication_factor: topic.replication_factor,
            configs: topic.configs.into_iter().collect(),
        };
        let response = self
            .call(Target::Metadata, Idempotency::NotIdempotent, |mut admin| {
                let request = request.clone();
                async move { admin.create_topic(request).await }
            })
            .await
            .map_err(|error| about_topic(&topic.name, error))?;
        self.take_topic(response.topic, true)
    }

    /// Lists all topics, sorted by name.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn list_topics(&self) -> Result<Vec<TopicSummary>, AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |mut admin| async move {
                admin.list_topics(v1::ListTopicsRequest {}).await
            })
            .await?;
        let mut topics: Vec<TopicSummary> = response.topics.into_iter().map(Into::into).collect();
        topics.sort();
        Ok(topics)
    }

    /// Returns a topic's settings, partitions, leaders and replicas.
    ///
    /// # Errors
    /// [`AdminError::UnknownTopic`].
    pub async fn describe_topic(&self, topic: &str) -> Result<Topic, AdminError> {
        Ok(self.describe_with_lineage(topic).await?.0)
    }

    /// Like [`Admin::describe_topic`], and also returns what it was restored or recovered from.
    ///
    /// # Errors
    /// [`AdminError::UnknownTopic`].
    pub async fn describe_with_lineage(&self, topic: &str) -> Result<(Topic, Lineage), AdminError> {
        let response = self
            .call(Target::Any, Idempotency::Idempotent, |admin| describe_topic(admin, topic))
            .await
            .map_err(|error| about_topic(topic, error))?;
        let (topic, lineage) = with_lineage("node", response)?;
        self.client.shared.learn_topic(&topic, lineage.clone());
        Ok((topic.into(), lineage))
    }

    /// Changes the named settings; an empty value restores the default. For a list setting, a name
    /// that ends in `+` or `-` adds or removes the items of the value.
    ///
    /// # Errors
    /// [`AdminError::UnknownTopic`], `INVALID_CONFIG`.
    pub async fn alter_topic<I>(&self, topic: &str, configs: I) -> Result<Topic, AdminError>
    where
        I: IntoIterator<Item = (String, String)>,
    {
        let request = v1::AlterTopicRequest {
            topic: topic.to_owned(),
            configs: configs.into_iter().collect(),
        };
        let response = self
            .call(Target::Metadata, Idempotency::Idempotent, |mut admin| {
                let request = request.clone();
                async move { admin.alter_topic(request).await }
            })
            .await
            .map_err(|error| about_topic(topic, error))?;
        self.take_topic(response.topic, false)
    }

    /// Increases a topic's partition count to `partitions`. This is irreversible, and new records
    /// of a key may go to a different partition than its earlier records.
    ///
    /// # Errors
    /// [`AdminError::UnknownTopic`]; `INVALID_ARGUMENT` if the topic already has more partitions,
    /// or has `keys=indexed`; `NOT_SUPPORTED` before feature level 3.
    pub async fn add_partitions(&self, topic: &str, partitions: u32) -> Result<Topic, AdminError> {
        let request = v1::AddPartitionsRequest { topic: topic.to_owned(), partitions };
        let response = self
            .call(Target::Metadata, Idempotency::Idempotent, |mut admin| {
                let request = request.clone();
                async move { admin.add_partitions(request).await }
            })
            .await
            .map_err(|error| about_topic(topic, error))?;
        self.take_topic(response.topic, false)
    }

    /// Deletes a topic and all its records. Appends that start after this call returns are
    /// rejected.
    ///
    /// # Errors
    /// [`AdminError::UnknownTopic`]. After an unknown outcome, appends may still be acknowledged
    /// and then lost; call again to learn when the deletion is complete.
    pub async fn delete_topic(&self, topic: &str) -> Result<(), AdminError> {
        self.delete_topic_with_warning(topic).await.map(drop)
    }

    /// Like [`delete_topic`](Self::delete_topic). Returns a warning if the cluster's backup may
    /// lack the topic's last records.
    ///
    /// # Errors
    /// As for `delete_topic`.
    pub async fn delete_topic_with_warning(
        &self,
        topic: &str,
    ) -> Result<Option<String>, AdminError> {
        let request = v1::DeleteTopicRequest { topic: topic.to_owned() };
        let warning = self
            .call(Target::Metadata, Idempotency::NotIdempotent, |mut admin| {
                let request = self.with_timeout(request.clone());
                async move {
                    let response = admin.delete_topic(request).await?;
                    let warning = response.metadata().get_bin(quipu_proto::WARNING);
                    let warning = warning.and_then(|it| it.to_bytes().ok());
                    Ok(response.map(|_| warning))
                }
            })
            .await
            .map_err(|error| about_topic(topic, error))?;
        self.client.shared.routing().forget_topic(topic);
        Ok(warning.map(|text| String::from_utf8_lossy(&text).into_owned()))
    }

    /// Permanently deletes a partition's records below offset `before`, or all of them for `None`.
    /// Returns the new log start offset. Disk space is freed at the next checkpoint.
    ///
    /// # Errors
    /// [`AdminError::UnknownTopic`]; `OFFSET_OUT_OF_RANGE` if `before` is past the end of the
    /// partition; `NOT_SUPPORTED` before feature level 3.
    pub async fn trim_partition(
        &self,
        topic: &str,
        partition: u32,
        before: Option<u64>,
    ) -> Result<u64, AdminError> {
        let request =
            v1::TrimPartitionRequest { topic: topic.to_owned(), partition, before_offset: before };
        let target = Target::Leader(topic.to_owned(), partition);
        let response = self
            .call(target, Idempotency::Idempotent, |mut admin| {
                let request = request.clone();
                async move { admin.trim_partition(request).await }
            })
            .await
            .map_err(|error| about_topic(topic, error))?;
        Ok(response.log_start_offset)
    }

    /// Describes the replica of a partition on node `node`. The chain hash is reported for
    /// `at_offset`, or by default for the replica's high watermark.
    ///
    /// # Errors
    /// `UNKNOWN_PARTITION` if the node holds no replica of the partition.
    pub async fn describe_replica(
        &self,
        node: u64,
        topic: &str,
        partition: u32,
        at_offset: Option<u64>,
    ) -> Result<Replica, AdminError> {
        let request = v1::DescribeReplicaRequest { topic: topic.to_owned(), partition, at_offset };
        let response = self
            .call(Target::Node(node), Idempotency::Idempotent, |mut admin| {
                let request = request.clone();
                async move { admin.describe_replica(request).await }
            })
            .await
            .map_err(|error| about_topic(topic, error))?;
        Ok(response.into())
    }

    /// Transfers the leadership of a partition to node `to_node`.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if that node holds no replica of the partition.
    pub async fn move_leader(
        &self,
        topic: &str,
        partition: u32,
        to_node: u64,
    ) -> Result<(), AdminError> {
        let request = v1::MoveLeaderRequest {
            topic: topic.to_owned(),
            partition,
            to_node,
            ..v1::MoveLeaderRequest::default()
        };
        let target = Target::Leader(topic.to_owned(), partition);
        self.call(target, Idempotency::Idempotent, |mut admin| {
            let request = request.clone();
            async move { admin.move_leader(request).await }
        })
        .await
        .map_err(|error| about_topic(topic, error))?;
        Ok(())
    }

    /// Tells the node how long this client waits, so that it ends its wait for the backup in time.
    fn with_timeout<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let timeout_ms = self.client.shared.request_timeout_ms();
        request.metadata_mut().insert(quipu_proto::TIMEOUT_MS, timeout_ms.into());
        request
    }

    async fn call<T, F, R>(
        &self,
        target: Target,
        idempotency: Idempotency,
        request: F,
    ) -> Result<T, AdminError>
    where
        F: Fn(AdminClient<Channel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let shared = &self.client.shared;
        let policy = shared.call_policy(idempotency == Idempotency::Idempotent);
        let (target, policy) = match &self.only {
            Some(only) => (only.clone(), CallPolicy { once: true, ..policy }),
            None => (target, policy),
        };
        shared
            .call(&target, policy, |connection| {
                let admin = AdminClient::new(connection.channel);
                request(admin.max_decoding_message_size(MESSAGE_BYTES_MAX))
            })
            .await
            .map_err(|error| match target {
                Target::Node(node) if error.code == Code::InvalidInput => {
                    AdminError::UnknownNode { node }
                }
                _ => AdminError::Call(error),
            })
    }

    fn take_topic(&self, topic: Option<v1::TopicInfo>, is_new: bool) -> Result<Topic, AdminError> {
        let (topic, new) = with_lineage("node", v1::TopicLineage { topic, ancestors: Vec::new() })?;
        let shared = &self.client.shared;
        let known = shared.routing().lineage(&topic.topic);
        match known.filter(|known| known.topic_id == topic.topic_id) {
            Some(known) => shared.learn_topic(&topic, Lineage::clone(&known)),
            None if is_new => shared.learn_topic(&topic, new),
            // The response doesn't say whether it has ancestors.
            None => shared.routing().forget_topic(&topic.topic),
        }
        Ok(topic.into())
    }
}

fn about_topic(topic: &str, error: AdminError) -> AdminError {
    if error.outcome() == Outcome::Unknown {
        return error;
    }
    match error.code() {
        Code::Server(ErrorCode::TopicExists) => AdminError::TopicExists { topic: topic.to_owned() },
        Code::Server(ErrorCode::UnknownTopic) => {
            AdminError::UnknownTopic { topic: topic.to_owned() }
        }
        _ => error,
    }
}
