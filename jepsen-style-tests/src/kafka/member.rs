//! A simulated member of a classic Kafka consumer group: FindCoordinator, JoinGroup, SyncGroup,
//! Heartbeat, LeaveGroup and offset commits. It assigns partitions like Java's `RangeAssignor`, and
//! rebalances eagerly: a member owns no partitions until it has its new assignment.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::{Buf as _, Bytes, BytesMut};
use kafka_protocol::error::{ParseResponseErrorCode as _, ResponseError};
use kafka_protocol::messages::consumer_protocol_assignment::TopicPartition;
use kafka_protocol::messages::join_group_request::JoinGroupRequestProtocol;
use kafka_protocol::messages::leave_group_request::MemberIdentity;
use kafka_protocol::messages::offset_commit_request::{
    OffsetCommitRequestPartition, OffsetCommitRequestTopic,
};
use kafka_protocol::messages::offset_fetch_request::OffsetFetchRequestTopic;
use kafka_protocol::messages::sync_group_request::SyncGroupRequestAssignment;
use kafka_protocol::messages::{
    ConsumerProtocolAssignment, ConsumerProtocolSubscription, FindCoordinatorRequest, GroupId,
    HeartbeatRequest, JoinGroupRequest, JoinGroupResponse, LeaveGroupRequest, OffsetCommitRequest,
    OffsetFetchRequest, SyncGroupRequest,
};
use kafka_protocol::protocol::{Decodable as _, Encodable as _, Request, StrBytes};
use tokio::time::{Instant, sleep};

use super::KafkaError;
use super::brokers::{Brokers, RETRY_BACKOFF};

const PROTOCOL: &str = "range";
const CONSUMERS: &str = "consumer";
/// Heartbeats per session timeout.
const HEARTBEATS: u32 = 4;
/// How long to wait for a JoinGroup response beyond the rebalance timeout.
const JOIN_GRACE: Duration = Duration::from_secs(5);

#[derive(Debug, Clone)]
pub struct MemberConfig {
    pub group: String,
    /// `group.instance.id`, for static membership.
    pub instance: Option<String>,
    /// `session.timeout.ms`.
    pub session: Duration,
    /// `max.poll.interval.ms`.
    pub rebalance: Duration,
}

/// The identity with which a member commits offsets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub member: String,
    pub instance: Option<String>,
    /// The latest generation that the member received.
    pub generation: i32,
}

/// An offset to commit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OffsetToCommit {
    pub partition: i32,
    /// The next to be consumed.
    pub offset: u64,
    /// Returned with the offset by OffsetFetch.
    pub metadata: String,
}

/// A member's state in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberState {
    /// The member has its assignment.
    Stable,
    /// The member must rejoin, and may commit first.
    Rebalancing,
    /// The member's partitions may have been reassigned.
    Lost,
}

/// One incarnation of a group member.
pub struct Member {
    config: MemberConfig,
    coordinator: Option<String>,
    /// Empty until the coordinator assigns a member id.
    id: StrBytes,
    generation: i32,
    last_heartbeat: Instant,
    state: MemberState,
}

impl Member {
    /// Creates a member that has not joined yet.
    pub fn new(config: MemberConfig) -> Self {
        let coordinator = None;
        let id = StrBytes::new();
        let generation = -1;
        let last_heartbeat = Instant::now();
        let state = MemberState::Lost;
        Self { config, coordinator, id, generation, last_heartbeat, state }
    }

    /// The member's identity, if it is in the group.
    pub fn identity(&self) -> Option<Identity> {
        (self.generation >= 0).then(|| Identity {
            member: self.id.to_string(),
            instance: self.config.instance.clone(),
            generation: self.generation,
        })
    }

    /// The state as of the coordinator's last response.
    pub fn state(&self) -> MemberState {
        self.state
    }

    fn group(&self) -> GroupId {
        GroupId(StrBytes::from_string(self.config.group.clone()))
    }

    fn instance(&self) -> Option<StrBytes> {
        self.config.instance.clone().map(StrBytes::from_string)
    }

    /// Joins the group and returns the assigned partitions. The caller may retry after an error.
    pub async fn join(&mut self, brokers: &mut Brokers) -> Result<Vec<i32>, KafkaError> {
        let shared = self.join_once(brokers).await;
        if let Err(failure) = &shared {
            self.on_error(failure);
            sleep(RETRY_BACKOFF).await;
        }
        shared
    }

    async fn join_once(&mut self, brokers: &mut Brokers) -> Result<Vec<i32>, KafkaError> {
        brokers.refresh().await;
        if brokers.partitions().is_empty() {
            // Without metadata, this member would assign nothing if it became the group leader.
            return Err(KafkaError::Refused(ResponseError::LeaderNotAvailable));
        }
        let topics = vec![brokers.topic.0.clone()];
        let subscription = ConsumerProtocolSubscription::default().with_topics(topics);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(StrBytes::from_static_str(PROTOCOL))
            .with_metadata(encode_versioned(|bytes| subscription.encode(bytes, 0)));
        let ms = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
        let request = JoinGroupRequest::default()
            .with_group_id(self.group())
            .with_session_timeout_ms(ms(self.config.session))
            .with_rebalance_timeout_ms(ms(self.config.rebalance))
            .with_group_instance_id(self.instance())
            .with_protocol_type(StrBytes::from_static_str(CONSUMERS))
            .with_protocols(vec![protocol]);
        let within = self.config.rebalance + JOIN_GRACE;
        let joined = loop {
            let request = request.clone().with_member_id(self.id.clone());
            let joined = self.call_coordinator(brokers, 9, &request, within).await?;
            match joined.error_code.err() {
                None => break joined,
                Some(ResponseError::MemberIdRequired) => self.id = joined.member_id,
                Some(error) => return Err(KafkaError::Refused(error)),
            }
        };
        let assignments = if joined.leader == joined.member_id && !joined.skip_assignment {
            assignments(&joined, brokers)
        } else {
            Vec::new()
        };
        let request = SyncGroupRequest::default()
            .with_group_id(self.group())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_group_instance_id(self.instance())
            .with_protocol_type(joined.protocol_type)
            .with_protocol_name(joined.protocol_name)
            .with_assignments(assignments);
        (self.id, self.generation) = (joined.member_id, joined.generation_id);
        let synced = self.call_coordinator(brokers, 5, &request, within).await?;
        if let Some(error) = synced.error_code.err() {
            return Err(KafkaError::Refused(error));
        }
        (self.state, self.last_heartbeat) = (MemberState::Stable, Instant::now());
        let mut assignment = synced.assignment;
        if assignment.is_empty() {
            return Ok(Vec::new());
        }
        let version = assignment.get_i16();
        let share = ConsumerProtocolAssignment::decode(&mut assignment, version);
        let share = share.unwrap_or_else(|error| panic!("another member wrote it: {error}"));
        Ok(share.assigned_partitions.into_iter().flat_map(|topic| topic.partitions).collect())
    }

    /// Sends a request to the coordinator, finding it first if necessary.
    async fn call_coordinator<R: Request>(
        &mut self,
        brokers: &mut Brokers,
        version: i16,
        request: &R,
        within: Duration,
    ) -> Result<R::Response, KafkaError> {
        let address = match self.coordinator.clone() {
            Some(address) => address,
            None => coordinator(brokers, &self.config.group).await?,
        };
        let response = brokers.call_within(&address, version, request, within).await;
        self.coordinator = response.is_ok().then_some(address);
        response
    }

    /// Updates the state after an error, as a real client does.
    fn on_error(&mut self, failure: &KafkaError) {
        match failure {
            KafkaError::NoAnswer(_) | KafkaError::Damaged(_) => self.coordinator = None,
            KafkaError::Refused(error) => match error {
                ResponseError::RebalanceInProgress => self.state = MemberState::Rebalancing,
                ResponseError::UnknownMemberId | ResponseError::FencedInstanceId => {
                    (self.id, self.generation) = (StrBytes::new(), -1);
                    self.state = MemberState::Lost;
                }
                ResponseError::IllegalGeneration => {
                    self.generation = -1;
                    self.state = MemberState::Lost;
                }
                _ => self.coordinator = None,
            },
        }
    }

    /// Sends a heartbeat if one is due, and returns the member's state.
    pub async fn heartbeat(&mut self, brokers: &mut Brokers) -> MemberState {
        if self.state != MemberState::Stable
            || self.last_heartbeat.elapsed() < self.config.session / HEARTBEATS
        {
            return self.state;
        }
        let request = HeartbeatRequest::default()
            .with_group_id(self.group())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance());
        let request_timeout = brokers.request_timeout;
        match self.call_coordinator(brokers, 4, &request, request_timeout).await {
            Ok(response) => match response.error_code.err() {
                None => self.last_heartbeat = Instant::now(),
                Some(error) => self.on_error(&KafkaError::Refused(error)),
            },
            Err(failure) => self.on_error(&failure),
        }
        self.state
    }

    /// Leaves the group. If the request is lost, the session times out.
    pub async fn leave(mut self, brokers: &mut Brokers) {
        let member = MemberIdentity::default()
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance());
        let request =
            LeaveGroupRequest::default().with_group_id(self.group()).with_members(vec![member]);
        let request_timeout = brokers.request_timeout;
        drop(self.call_coordinator(brokers, 5, &request, request_timeout).await);
    }

    /// Commits with the current identity. Returns each partition's error, and fails if there is no
    /// response.
    pub async fn commit(
        &mut self,
        brokers: &mut Brokers,
        offsets: &[OffsetToCommit],
    ) -> Result<Vec<Option<ResponseError>>, KafkaError> {
        let by = self.identity().ok_or(KafkaError::Refused(ResponseError::UnknownMemberId))?;
        let request = commit_request(&self.config.group, &by, brokers, offsets);
        let request_timeout = brokers.request_timeout;
        let response = self.call_coordinator(brokers, 8, &request, request_timeout).await;
        let results = response.inspect_err(|failure| self.on_error(failure))?;
        let results = errors(results.topics);
        if let Some(error) = results.iter().flatten().next() {
            self.on_error(&KafkaError::Refused(*error));
        }
        Ok(results)
    }

    /// Fetches the committed offset and its metadata for these partitions.
    pub async fn committed(
        &mut self,
        brokers: &mut Brokers,
        partitions: &[i32],
    ) -> Result<BTreeMap<i32, Option<(u64, String)>>, KafkaError> {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(brokers.topic.clone())
            .with_partition_indexes(partitions.to_vec());
        let request = OffsetFetchRequest::default()
            .with_group_id(self.group())
            .with_topics(Some(vec![topic]));
        let request_timeout = brokers.request_timeout;
        let response = self.call_coordinator(brokers, 7, &request, request_timeout).await;
        let response = response.inspect_err(|failure| self.on_error(failure))?;
        if let Some(error) = response.error_code.err() {
            self.on_error(&KafkaError::Refused(error));
            return Err(KafkaError::Refused(error));
        }
        let found = response.topics.into_iter().flat_map(|topic| topic.partitions).map(|found| {
            let offset = u64::try_from(found.committed_offset).ok();
            let text = found.metadata.unwrap_or_default().to_string();
            (found.partition_index, offset.map(|offset| (offset, text)))
        });
        Ok(found.collect())
    }
}

/// Whether a commit that failed with this error definitely had no effect.
pub fn is_definite(error: ResponseError) -> bool {
    matches!(
        error,
        ResponseError::IllegalGeneration
            | ResponseError::UnknownMemberId
            | ResponseError::RebalanceInProgress
            | ResponseError::FencedInstanceId
            | ResponseError::UnknownTopicOrPartition
    )
}

/// Commits with a possibly outdated identity, as a zombie would. Fails if there is no response.
pub async fn commit_as(
    brokers: &mut Brokers,
    group: &str,
    by: &Identity,
    offsets: &[OffsetToCommit],
) -> Result<Vec<Option<ResponseError>>, KafkaError> {
    let address = coordinator(brokers, group).await?;
    let request = commit_request(group, by, brokers, offsets);
    let results = brokers.call(&address, 8, &request).await?;
    Ok(errors(results.topics))
}

fn commit_request(
    group: &str,
    by: &Identity,
    brokers: &Brokers,
    offsets: &[OffsetToCommit],
) -> OffsetCommitRequest {
    let partitions = offsets.iter().map(|commit| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(commit.partition)
            .with_committed_offset(i64::try_from(commit.offset).expect("offsets have 63 bits"))
            .with_committed_metadata(Some(commit.metadata.clone().into()))
    });
    let topic = OffsetCommitRequestTopic::default()
        .with_name(brokers.topic.clone())
        .with_partitions(partitions.collect());
    OffsetCommitRequest::default()
        .with_group_id(GroupId(StrBytes::from_string(group.to_owned())))
        .with_generation_id_or_member_epoch(by.generation)
        .with_member_id(by.member.clone().into())
        .with_group_instance_id(by.instance.clone().map(StrBytes::from_string))
        .with_topics(vec![topic])
}

fn errors(
    topics: Vec<kafka_protocol::messages::offset_commit_response::OffsetCommitResponseTopic>,
) -> Vec<Option<ResponseError>> {
    let partitions = topics.into_iter().flat_map(|topic| topic.partitions);
    partitions.map(|results| results.error_code.err()).collect()
}

/// Finds the "host:port" of the group's coordinator.
async fn coordinator(brokers: &mut Brokers, group: &str) -> Result<String, KafkaError> {
    let key = StrBytes::from_string(group.to_owned());
    let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![key]);
    let address = brokers.any_broker();
    let found = brokers.call(&address, 4, &request).await;
    let found = found.inspect_err(|_| brokers.rotate_broker())?;
    let found = &found.coordinators[0];
    match found.error_code.err() {
        Some(error) => {
            brokers.rotate_broker();
            Err(KafkaError::Refused(error))
        }
        None => Ok(format!("{}:{}", found.host, found.port)),
    }
}

/// Assigns ranges of consecutive partitions; the first members get the longer ranges.
fn assignments(joined: &JoinGroupResponse, brokers: &Brokers) -> Vec<SyncGroupRequestAssignment> {
    let mut members: Vec<&StrBytes> =
        joined.members.iter().map(|member| &member.member_id).collect();
    members.sort_unstable();
    let partitions = brokers.partitions();
    let each = partitions.len() / members.len();
    let more = partitions.len() % members.len();
    let mut rest = partitions.as_slice();
    let mut assignments = Vec::with_capacity(members.len());
    for (index, member) in members.into_iter().enumerate() {
        let (share, others) = rest.split_at(each + usize::from(index < more));
        rest = others;
        let topic = TopicPartition::default()
            .with_topic(brokers.topic.clone())
            .with_partitions(share.to_vec());
        let share = ConsumerProtocolAssignment::default().with_assigned_partitions(vec![topic]);
        assignments.push(
            SyncGroupRequestAssignment::default()
                .with_member_id(member.clone())
                .with_assignment(encode_versioned(|bytes| share.encode(bytes, 0))),
        );
    }
    assignments
}

/// Encodes a consumer protocol message, prefixed with its version, 0.
fn encode_versioned<E: std::fmt::Debug>(
    encode: impl FnOnce(&mut BytesMut) -> Result<(), E>,
) -> Bytes {
    let mut bytes = BytesMut::zeroed(2);
    encode(&mut bytes).expect("version 0 has a place for it");
    bytes.freeze()
}
