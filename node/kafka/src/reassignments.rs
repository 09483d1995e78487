//! ElectLeaders, AlterPartitionReassignments and ListPartitionReassignments. Any node serves them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use kafka_protocol::error::ResponseError;
use kafka_protocol::messages::alter_partition_reassignments_request::ReassignablePartition;
use kafka_protocol::messages::alter_partition_reassignments_response::{
    ReassignablePartitionResponse, ReassignableTopicResponse,
};
use kafka_protocol::messages::elect_leaders_response::{PartitionResult, ReplicaElectionResult};
use kafka_protocol::messages::list_partition_reassignments_response::{
    OngoingPartitionReassignment, OngoingTopicReassignment,
};
use kafka_protocol::messages::{
    AlterPartitionReassignmentsRequest as AlterRequest,
    AlterPartitionReassignmentsResponse as AlterResponse, ElectLeadersRequest,
    ElectLeadersResponse, ListPartitionReassignmentsRequest as ListRequest,
    ListPartitionReassignmentsResponse as ListResponse, TopicName,
};
use kafka_protocol::protocol::StrBytes;
use node_core::cluster_report::ClusterReport;
use node_core::ids::GroupId;
use node_core::metadata::{GroupRecord, MetadataState};
use quipu_proto::v1::ErrorCode;
use tokio::sync::OnceCell;
use tokio::time::Instant;

use super::admin::{ItemError, distinct_partitions, failure, outcome};
use super::errors;
use super::metadata::broker_id;
use node_runtime::limits;
use node_service::access::{Operation, Resource};
use node_service::error::ApiError;
use node_service::local::LocalNode;
use node_service::names::{self, TopicPartition};
use node_service::{RequestContext, replicas};

/// Election types.
const PREFERRED: i8 = 0;
const UNCLEAN: i8 = 1;

/// The operation on the cluster that Kafka requires for elections and reassignments.
const OPERATION: Operation = Operation::Alter;

/// The state of an authorized request that changes partitions.
struct Change<'a> {
    ctx: &'a RequestContext,
    local_node: LocalNode,
    metadata: Arc<MetadataState>,
    /// Collected at most once, and only to respond to a cancellation.
    cluster_report: OnceCell<ClusterReport>,
    /// No change of a partition is started after this time.
    deadline: Instant,
}

/// Makes the first replica of each partition its leader.
pub(super) async fn elect(
    ctx: &RequestContext,
    request: ElectLeadersRequest,
    version: i16,
) -> ElectLeadersResponse {
    let change = Change::begin(ctx, request.timeout_ms).await.and_then(|change| {
        match request.election_type {
            PREFERRED | UNCLEAN => Ok(change),
            _ => Err(failure(ResponseError::InvalidRequest, "unknown type of election")),
        }
    });
    let is_for_all = request.topic_partitions.is_none();
    let wanted = match (request.topic_partitions, &change) {
        (Some(topics), _) => {
            distinct_partitions(topics.into_iter().map(|topic| (topic.topic, topic.partitions)))
        }
        (None, Ok(change)) => all_partitions(&change.metadata),
        (None, Err(_)) => BTreeMap::new(),
    };
    let mut results = Vec::new();
    for (topic, numbers) in wanted {
        let mut partitions = Vec::new();
        for numbers in Vec::from_iter(numbers).chunks(limits::KAFKA_ADMIN_PARTITIONS_AT_ONCE) {
            let elected = match &change {
                Ok(change) => change.elect_all(&topic, numbers, request.election_type).await,
                Err(failure) => vec![Err(failure.clone()); numbers.len()],
            };
            for (number, (code, message)) in numbers.iter().zip(elected.into_iter().map(outcome)) {
                let result = PartitionResult::default().with_partition_id(*number);
                partitions.push(result.with_error_code(code).with_error_message(message));
            }
        }
        if is_for_all {
            partitions
                .retain(|result| result.error_code != ResponseError::ElectionNotNeeded.code());
        }
        let result = ReplicaElectionResult::default().with_topic(topic);
        results.push(result.with_partition_result(partitions));
    }
    // Version 0 has errors only for partitions.
    let code = if version >= 1 { outcome(change).0 } else { 0 };
    ElectLeadersResponse::default().with_error_code(code).with_replica_election_results(results)
}

/// Starts the reassignments, in the order of the request.
pub(super) async fn alter(ctx: &RequestContext, request: AlterRequest) -> AlterResponse {
    let may_resize = request.allow_replication_factor_change;
    let change = Change::begin(ctx, request.timeout_ms).await;
    let mut responses = Vec::new();
    for topic in request.topics {
        let mut partitions = Vec::new();
        for requested in topic.partitions {
            let (code, message) = outcome(match &change {
                Ok(change) => change.reassign(&topic.name, &requested, may_resize).await,
                Err(failure) => Err(failure.clone()),
            });
            let response = ReassignablePartitionResponse::default();
            let response = response.with_partition_index(requested.partition_index);
            partitions.push(response.with_error_code(code).with_error_message(message));
        }
        let response = ReassignableTopicResponse::default().with_name(topic.name);
        responses.push(response.with_partitions(partitions));
    }
    let (code, message) = outcome(change);
    AlterResponse::default()
        .with_allow_replication_factor_change(may_resize)
        .with_error_code(code)
        .with_error_message(message)
        .with_responses(responses)
}

/// Lists the reassignments in progress, including those not started by a Kafka client.
pub(super) async fn list(ctx: &RequestContext, request: ListRequest) -> ListResponse {
    let moves = match replicas::reassignments(ctx).await {
        Ok(moves) => moves,
        Err(error) => {
            let (code, message) = outcome::<()>(Err(refused(error)));
            return ListResponse::default().with_error_code(code).with_error_message(message);
        }
    };
    let wanted = request.topics.map(|topics| {
        distinct_partitions(topics.into_iter().map(|topic| (topic.name, topic.partition_indexes)))
    });
    let brokers = |labels: &[u64]| Vec::from_iter(labels.iter().copied().map(broker_id));
    let mut topics: BTreeMap<TopicName, Vec<OngoingPartitionReassignment>> = BTreeMap::new();
    for moved in moves {
        let name = TopicName(StrBytes::from_string(moved.partition.topic.to_string()));
        let number = i32::try_from(moved.partition.number).unwrap_or(i32::MAX);
        if wanted
            .as_ref()
            .is_none_or(|topics| topics.get(&name).is_some_and(|numbers| numbers.contains(&number)))
        {
            let ongoing = OngoingPartitionReassignment::default()
                .with_partition_index(number)
                .with_replicas([brokers(&moved.nodes), brokers(&moved.removing)].concat())
                .with_adding_replicas(brokers(&moved.adding))
                .with_removing_replicas(brokers(&moved.removing));
            topics.entry(name).or_default().push(ongoing);
        }
    }
    let topics = topics.into_iter().map(|(name, partitions)| {
        OngoingTopicReassignment::default().with_name(name).with_partitions(partitions)
    });
    ListResponse::default().with_error_message(None).with_topics(topics.collect())
}

impl<'a> Change<'a> {
    async fn begin(ctx: &'a RequestContext, timeout_ms: i32) -> Result<Self, ItemError> {
        ctx.allow(OPERATION, Resource::CLUSTER).map_err(refused)?;
        let (min, max) = limits::KAFKA_ADMIN_WITHIN.into_inner();
        let within = Duration::from_millis(u64::try_from(timeout_ms).unwrap_or(0));
        let now = Instant::now();
        let local_node = ctx.local_node().map_err(refused)?;
        let metadata = local_node.fresh_metadata(now + min).await.map_err(refused)?;
        let deadline = now + within.clamp(min, max);
        Ok(Self { ctx, local_node, metadata, cluster_report: OnceCell::new(), deadline })
    }

    async fn elect_all(
        &self,
        topic: &str,
        numbers: &[i32],
        election_type: i8,
    ) -> Vec<Result<(), ItemError>> {
        join_all(numbers.iter().map(|number| self.elect(topic, *number, election_type))).await
    }

    async fn elect(&self, topic: &str, number: i32, election_type: i8) -> Result<(), ItemError> {
        let (name, id, group) = self.find(topic, number)?;
        let unavailable = |why| failure(ResponseError::PreferredLeaderNotAvailable, why);
        let leader = self.local_node.live_leader_of(id).map(|(replica, _)| replica.node);
        let preferred = group.preferred_leader().ok_or_else(|| unavailable("it has no replica"))?;
        match leader {
            Some(node) if node == preferred.node || election_type == UNCLEAN => {
                return Err(failure(ResponseError::ElectionNotNeeded, "no election is needed"));
            }
            Some(_) => {}
            None if election_type == UNCLEAN => {
                let why = "there are no unclean elections: a majority of the replicas must run";
                return Err(failure(ResponseError::EligibleLeadersNotAvailable, why));
            }
            None => return Err(unavailable("the partition has no leader that could hand over")),
        }
        if !self.local_node.is_in_sync(id, preferred) {
            return Err(unavailable("the preferred replica is not in sync"));
        }
        let node = self.metadata.nodes().get(&preferred.node);
        if node.is_none_or(|node| !node.node_state.takes_leaderships()) {
            return Err(unavailable("the preferred node is drained or being removed"));
        }
        self.check_time()?;
        let name = name.to_string();
        let moved = replicas::move_leader_anywhere(&self.local_node, id, &name, preferred.node);
        let what = format!("elect the preferred leader of {name}");
        let moved = self
            .ctx
            .run_audited(OPERATION, Resource::CLUSTER, what, self.ctx.unless_stopped(moved).boxed())
            .await;
        moved.map_err(|error| {
            if error.retriable() {
                (ResponseError::PreferredLeaderNotAvailable, errors::text(&error))
            } else {
                refused(error)
            }
        })
    }

    async fn reassign(
        &self,
        topic: &str,
        requested: &ReassignablePartition,
        may_resize: bool,
    ) -> Result<(), ItemError> {
        let (name, id, group) = self.find(topic, requested.partition_index)?;
        let Some(brokers) = &requested.replicas else {
            return self.cancel(&name, id, group).await;
        };
        if !may_resize && brokers.len() != group.replicas.len() {
            let why = "the request does not allow another replication factor";
            return Err(failure(ResponseError::InvalidReplicationFactor, why));
        }
        let labels =
            brokers.iter().take(limits::PLACEMENT_NODES_MAX).map(|broker| u64::try_from(broker.0));
        let labels: Vec<u64> = labels.collect::<Result<_, _>>().map_err(|_| {
            failure(ResponseError::InvalidReplicaAssignment, "a broker id is negative")
        })?;
        self.check_time()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let moved = replicas::reassign(&self.local_node, &name, &labels, deadline);
        let what = format!("move the replicas of {name} to nodes {labels:?}");
        let moved = self
            .ctx
            .run_audited(OPERATION, Resource::CLUSTER, what, self.ctx.unless_stopped(moved).boxed())
            .await;
        moved.map_err(|error| match error.code {
            ErrorCode::InvalidArgument => {
                (ResponseError::InvalidReplicaAssignment, errors::text(&error))
            }
            ErrorCode::StaleReplica => {
                (ResponseError::ReassignmentInProgress, errors::text(&error))
            }
            _ => refused(error),
        })
    }

    async fn cancel(
        &self,
        name: &TopicPartition,
        id: GroupId,
        group: &GroupRecord,
    ) -> Result<(), ItemError> {
        self.check_time()?;
        let deadline = Instant::now() + limits::CALL_WITHIN;
        let cancelled = replicas::cancel_move(&self.local_node, name, deadline);
        let cancelled = self.ctx.unless_stopped(cancelled).boxed();
        let what = format!("cancel the move of {name}");
        let cancelled = self.ctx.run_audited(OPERATION, Resource::CLUSTER, what, cancelled).await;
        if cancelled.map_err(refused)? {
            return Ok(());
        }
        let cluster_report =
            self.cluster_report.get_or_init(|| self.local_node.cluster_report()).await;
        Err(if cluster_report.adding(id, group).is_empty() {
            failure(ResponseError::NoReassignmentInProgress, "no replica is being moved")
        } else {
            let why =
                "cancelling is not supported for additional replicas, or those of a lost disk";
            failure(ResponseError::InvalidRequest, why)
        })
    }

    fn find(
        &self,
        topic: &str,
        number: i32,
    ) -> Result<(TopicPartition, GroupId, &GroupRecord), ItemError> {
        let found = u32::try_from(number).ok().and_then(|number| {
            let name = names::partition(topic, number).ok()?;
            let id = self.metadata.partition_group(&name.topic, number)?;
            Some((name, id, self.metadata.groups().get(&id)?))
        });
        let why = "there is no such topic or partition";
        found.ok_or_else(|| failure(ResponseError::UnknownTopicOrPartition, why))
    }

    fn check_time(&self) -> Result<(), ItemError> {
        let why = "the request's time was over before this partition was changed";
        let is_in_time = Instant::now() < self.deadline;
        if is_in_time { Ok(()) } else { Err(failure(ResponseError::RequestTimedOut, why)) }
    }
}

fn all_partitions(metadata: &MetadataState) -> BTreeMap<TopicName, BTreeSet<i32>> {
    distinct_partitions(metadata.topics().iter().map(|(name, topic)| {
        let numbers = (0..).take(topic.partitions.len()).collect();
        (TopicName(StrBytes::from_string(name.to_string())), numbers)
    }))
}

/// Maps an error. These requests don't go to a partition's leader, so clients must not be sent to
/// look for one.
fn refused(api_error: ApiError) -> ItemError {
    let error = match errors::of(&api_error) {
        ResponseError::NotLeaderOrFollower => ResponseError::RequestTimedOut,
        error => error,
    };
    (error, errors::text(&api_error))
}
