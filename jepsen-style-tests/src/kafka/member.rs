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

use super::Failure;
use super::brokers::{AGAIN_AFTER, Brokers};

const PROTOCOL: &str = "range";
const CONSUMERS: &str = "consumer";
/// Heartbeats per session timeout.
const HEARTBEATS: u32 = 4;
/// How long to wait for a JoinGroup response beyond the rebalance timeout.
const MEETS_LATER: Duration = Duration::from_secs(5);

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
pub struct Committing {
    pub partition: i32,
    /// The next to be consumed.
    pub offset: u64,
    /// Returned with the offset by OffsetFetch.
    pub metadata: String,
}

/// A member's state in its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// The member has its assignment.
    Settled,
    /// The member must rejoin, and may commit first.
    Rebalances,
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
    heard_at: Instant,
    standing: Standing,
}

impl Member {
    /// Creates a member that has not joined yet.
    pub fn new(config: MemberConfig) -> Self {
        let (coordinator, id, generation) = (None, StrBytes::new(), -1);
        let (heard_at, standing) = (Instant::now(), Standing::Lost);
        Self { config, coordinator, id, generation, heard_at, standing }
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
    pub fn standing(&self) -> Standing {
        self.standing
    }

    fn group(&self) -> GroupId {
        GroupId(StrBytes::from_string(self.config.group.clone()))
    }

    fn instance(&self) -> Option<StrBytes> {
        self.config.instance.clone().map(StrBytes::from_string)
    }

    /// Joins the group and returns the assigned partitions. The caller may retry after an error.
    pub async fn join(&mut self, brokers: &mut Brokers) -> Result<Vec<i32>, Failure> {
        let shared = self.join_once(brokers).await;
        if let Err(failure) = &shared {
            self.note(failure);
            sleep(AGAIN_AFTER).await;
        }
        shared
    }

    async fn join_once(&mut self, brokers: &mut Brokers) -> Result<Vec<i32>, Failure> {
        brokers.refresh().await;
        if brokers.partitions().is_empty() {
            // Without metadata, this member would assign nothing if it became the group leader.
            return Err(Failure::Refused(ResponseError::LeaderNotAvailable));
        }
        let topics = vec![brokers.topic.0.clone()];
        let subscription = ConsumerProtocolSubscription::default().with_topics(topics);
        let protocol = JoinGroupRequestProtocol::default()
            .with_name(StrBytes::from_static_str(PROTOCOL))
            .with_metadata(written(|bytes| subscription.encode(bytes, 0)));
        let ms = |time: Duration| i32::try_from(time.as_millis()).unwrap_or(i32::MAX);
        let request = JoinGroupRequest::default()
            .with_group_id(self.group())
            .with_session_timeout_ms(ms(self.config.session))
            .with_rebalance_timeout_ms(ms(self.config.rebalance))
            .with_group_instance_id(self.instance())
            .with_protocol_type(StrBytes::from_static_str(CONSUMERS))
            .with_protocols(vec![protocol]);
        let within = self.config.rebalance + MEETS_LATER;
        let joined = loop {
            let request = request.clone().with_member_id(self.id.clone());
            let joined = self.ask(brokers, 9, &request, within).await?;
            match joined.error_code.err() {
                None => break joined,
                Some(ResponseError::MemberIdRequired) => self.id = joined.member_id,
                Some(error) => return Err(Failure::Refused(error)),
            }
        };
        let shares = match joined.leader == joined.member_id && !joined.skip_assignment {
            true => shares(&joined, brokers),
            false => Vec::new(),
        };
        let request = SyncGroupRequest::default()
            .with_group_id(self.group())
            .with_generation_id(joined.generation_id)
            .with_member_id(joined.member_id.clone())
            .with_group_instance_id(self.instance())
            .with_protocol_type(joined.protocol_type)
            .with_protocol_name(joined.protocol_name)
            .with_assignments(shares);
        (self.id, self.generation) = (joined.member_id, joined.generation_id);
        let synced = self.ask(brokers, 5, &request, within).await?;
        if let Some(error) = synced.error_code.err() {
            return Err(Failure::Refused(error));
        }
        (self.standing, self.heard_at) = (Standing::Settled, Instant::now());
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
    async fn ask<R: Request>(
        &mut self,
        brokers: &mut Brokers,
        version: i16,
        request: &R,
        within: Duration,
    ) -> Result<R::Response, Failure> {
        let address = match self.coordinator.clone() {
            Some(address) => address,
            None => coordinator(brokers, &self.config.group).await?,
        };
        let answer = brokers.call_within(&address, version, request, within).await;
        self.coordinator = answer.is_ok().then_some(address);
        answer
    }

    /// Updates the state after an error, as a real client does.
    fn note(&mut self, failure: &Failure) {
        match failure {
            Failure::NoAnswer(_) | Failure::Damaged(_) => self.coordinator = None,
            Failure::Refused(error) => match error {
                ResponseError::RebalanceInProgress => self.standing = Standing::Rebalances,
                ResponseError::UnknownMemberId | ResponseError::FencedInstanceId => {
                    (self.id, self.generation) = (StrBytes::new(), -1);
                    self.standing = Standing::Lost;
                }
                ResponseError::IllegalGeneration => {
                    self.generation = -1;
                    self.standing = Standing::Lost;
                }
                _ => self.coordinator = None,
            },
        }
    }

    /// Sends a heartbeat if one is due, and returns the member's state.
    pub async fn hear(&mut self, brokers: &mut Brokers) -> Standing {
        if self.standing != Standing::Settled
            || self.heard_at.elapsed() < self.config.session / HEARTBEATS
        {
            return self.standing;
        }
        let request = HeartbeatRequest::default()
            .with_group_id(self.group())
            .with_generation_id(self.generation)
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance());
        let patience = brokers.patience;
        match self.ask(brokers, 4, &request, patience).await {
            Ok(heard) => match heard.error_code.err() {
                None => self.heard_at = Instant::now(),
                Some(error) => self.note(&Failure::Refused(error)),
            },
            Err(failure) => self.note(&failure),
        }
        self.standing
    }

    /// Leaves the group. If the request is lost, the session times out.
    pub async fn leave(mut self, brokers: &mut Brokers) {
        let member = MemberIdentity::default()
            .with_member_id(self.id.clone())
            .with_group_instance_id(self.instance());
        let request =
            LeaveGroupRequest::default().with_group_id(self.group()).with_members(vec![member]);
        let patience = brokers.patience;
        drop(self.ask(brokers, 5, &request, patience).await);
    }

    /// Commits with the current identity. Returns each partition's error, and fails if there is no
    /// response.
    pub async fn commit(
        &mut self,
        brokers: &mut Brokers,
        offsets: &[Committing],
    ) -> Result<Vec<Option<ResponseError>>, Failure> {
        let by = self.identity().ok_or(Failure::Refused(ResponseError::UnknownMemberId))?;
        let request = commit_request(&self.config.group, &by, brokers, offsets);
        let patience = brokers.patience;
        let answer = self.ask(brokers, 8, &request, patience).await;
        let told = answer.inspect_err(|failure| self.note(failure))?;
        let told = errors(told.topics);
        if let Some(error) = told.iter().flatten().next() {
            self.note(&Failure::Refused(*error));
        }
        Ok(told)
    }

    /// Fetches the committed offset and its metadata for these partitions.
    pub async fn committed(
        &mut self,
        brokers: &mut Brokers,
        partitions: &[i32],
    ) -> Result<BTreeMap<i32, Option<(u64, String)>>, Failure> {
        let topic = OffsetFetchRequestTopic::default()
            .with_name(brokers.topic.clone())
            .with_partition_indexes(partitions.to_vec());
        let request = OffsetFetchRequest::default()
            .with_group_id(self.group())
            .with_topics(Some(vec![topic]));
        let patience = brokers.patience;
        let answer = self.ask(brokers, 7, &request, patience).await;
        let answer = answer.inspect_err(|failure| self.note(failure))?;
        if let Some(error) = answer.error_code.err() {
            self.note(&Failure::Refused(error));
            return Err(Failure::Refused(error));
        }
        let found = answer.topics.into_iter().flat_map(|topic| topic.partitions).map(|found| {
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
    offsets: &[Committing],
) -> Result<Vec<Option<ResponseError>>, Failure> {
    let address = coordinator(brokers, group).await?;
    let request = commit_request(group, by, brokers, offsets);
    let told = brokers.call(&address, 8, &request).await?;
    Ok(errors(told.topics))
}

fn commit_request(
    group: &str,
    by: &Identity,
    brokers: &Brokers,
    offsets: &[Committing],
) -> OffsetCommitRequest {
    let partitions = offsets.iter().map(|it| {
        OffsetCommitRequestPartition::default()
            .with_partition_index(it.partition)
            .with_committed_offset(i64::try_from(it.offset).expect("offsets have 63 bits"))
            .with_committed_metadata(Some(it.metadata.clone().into()))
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
    partitions.map(|told| told.error_code.err()).collect()
}

/// Finds the "host:port" of the group's coordinator.
async fn coordinator(brokers: &mut Brokers, group: &str) -> Result<String, Failure> {
    let key = StrBytes::from_string(group.to_owned());
    let request = FindCoordinatorRequest::default().with_coordinator_keys(vec![key]);
    let address = brokers.anybody();
    let found = brokers.call(&address, 4, &request).await;
    let found = found.inspect_err(|_| brokers.ask_another())?;
    let found = &found.coordinators[0];
    match found.error_code.err() {
        Some(error) => {
            brokers.ask_another();
            Err(Failure::Refused(error))
        }
        None => Ok(format!("{}:{}", found.host, found.port)),
    }
}

/// Assigns ranges of consecutive partitions; the first members get the longer ranges.
fn shares(joined: &JoinGroupResponse, brokers: &Brokers) -> Vec<SyncGroupRequestAssignment> {
    let mut members: Vec<&StrBytes> = joined.members.iter().map(|it| &it.member_id).collect();
    members.sort_unstable();
    let partitions = brokers.partitions();
    let (each, more) = (partitions.len() / members.len(), partitions.len() % members.len());
    let mut rest = partitions.as_slice();
    let mut shares = Vec::with_capacity(members.len());
    for (place, member) in members.into_iter().enumerate() {
        let (share, others) = rest.split_at(each + usize::from(place < more));
        rest = others;
        let topic = TopicPartition::default()
            .with_topic(brokers.topic.clone())
            .with_partitions(share.to_vec());
        let share = ConsumerProtocolAssignment::default().with_assigned_partitions(vec![topic]);
        shares.push(
            SyncGroupRequestAssignment::default()
                .with_member_id(member.clone())
                .with_assignment(written(|bytes| share.encode(bytes, 0))),
        );
    }
    shares
}

/// Encodes a consumer protocol message, prefixed with its version, 0.
fn written<E: std::fmt::Debug>(encode: impl FnOnce(&mut BytesMut) -> Result<(), E>) -> Bytes {
    let mut bytes = BytesMut::zeroed(2);
    encode(&mut bytes).expect("version 0 has a place for it");
    bytes.freeze()
}
