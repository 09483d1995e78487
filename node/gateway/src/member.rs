//! Consumes in a group for a caller that only polls and commits.
//!
//! The coordinator has all the state, so each poll may go to another node. The caller's name is its
//! instance id, by which a poll finds the member. A poll reads from the committed offsets. It
//! means that the previous page is finished, so it releases revoked partitions at once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quipu_client::{ErrorCode, GroupMember, GroupOffset, TopicPartition};
use quipu_proto::v1::{self, GroupHeartbeatRequest};
use quipu_query::position::Position;
use tokio::time::Instant;

use crate::error::Converted as _;
use crate::reader::{Page, Reader};
use crate::session::Session;
use node_runtime::{env, limits};
use node_service::access::{self, Operation};
use node_service::error::ApiError;
use node_service::{ApiResult, names};

const GENERATION_LEAVE: i64 = -1;

/// The errors of a member whose session has ended, and that can join again.
const SESSION_ENDED: [ErrorCode; 5] = [
    ErrorCode::UnknownGroup,
    ErrorCode::UnknownMember,
    ErrorCode::GroupMemberFenced,
    ErrorCode::GroupInstanceFenced,
    ErrorCode::PartitionNotOwned,
];

pub struct Poll {
    pub group: String,
    pub member: String,
    pub topic: String,
    pub filter: Option<String>,
    /// Where the group starts in a partition without a committed offset.
    pub from: Position,
    pub limit: usize,
    pub wait: Duration,
    pub session_timeout_ms: u32,
}

/// A page, and what to commit after handling it.
pub struct Polled {
    pub page: Page,
    pub member_id: String,
    pub generation: i64,
    pub offsets: Vec<GroupOffset>,
}

impl Session {
    pub fn poll(&self, poll: Poll) -> BoxFuture<'_, ApiResult<Polled>> {
        Box::pin(async move {
            let deadline = Instant::now() + poll.wait;
            match self.poll_until(&poll, deadline).boxed().await {
                Err(error) if SESSION_ENDED.contains(&error.code) => {
                    self.poll_until(&poll, deadline).boxed().await
                }
                Err(error) if error.code == ErrorCode::GroupNotEmpty => {
                    let message = "the group has members of Kafka's classic protocol; stop them";
                    Err(ApiError::new(error.code, message))
                }
                polled => polled,
            }
        })
    }

    /// Gives the member's partitions to the others at once. An unknown member is no error.
    pub fn leave(&self, group: String, name: String) -> BoxFuture<'_, ApiResult<()>> {
        Box::pin(async move {
            let Some(member) = self.member(&group, &name).await? else { return Ok(()) };
            let request = GroupHeartbeatRequest {
                group,
                member_id: member.member_id,
                instance_id: name,
                generation: GENERATION_LEAVE,
                ..GroupHeartbeatRequest::default()
            };
            match self.client.groups().heartbeat(request).await.converted() {
                Err(error) if !SESSION_ENDED.contains(&error.code) => Err(error),
                _ => Ok(()),
            }
        })
    }

    async fn poll_until(&self, poll: &Poll, deadline: Instant) -> ApiResult<Polled> {
        self.topic(Operation::Read, &poll.topic).await?;
        let mut member = heartbeat_of(poll, self.member(&poll.group, &poll.member).await?);
        self.heartbeat(&mut member).await?;
        let mut reader = self.reader_at_commits(poll, &member).await?;
        loop {
            let committed = reader.cursor.offsets.clone();
            let wait = deadline.duration_since(Instant::now()).min(limits::POLL_HEARTBEAT);
            let page = reader.next_page(poll.limit, wait).await?;
            let mut moved = reader.cursor.offsets.clone();
            moved.retain(|partition, offset| committed[partition] != *offset);
            let mut offsets = group_offsets(&poll.topic, &moved);
            if page.events.is_empty() {
                // The filter has left all of these out.
                self.commit(&member, std::mem::take(&mut offsets)).await?;
            }
            if !page.events.is_empty() || !page.warnings.is_empty() || Instant::now() >= deadline {
                let GroupHeartbeatRequest { member_id, generation, .. } = member;
                return Ok(Polled { page, member_id, generation, offsets });
            }
            if self.heartbeat(&mut member).await? {
                reader = self.reader_at_commits(poll, &member).await?;
            }
        }
    }

    async fn member(&self, group: &str, name: &str) -> ApiResult<Option<GroupMember>> {
        self.ctx.allow(Operation::Read, access::group(&names::group(group)?))?;
        let members = match self.client.groups().describe_members(group).boxed().await.converted() {
            Err(error) if error.code == ErrorCode::UnknownGroup => Vec::new(),
            described => described?.members,
        };
        Ok(members.into_iter().find(|it| it.instance_id.as_deref() == Some(name) && !it.away))
    }

    /// Takes a new assignment, and reports it with a second heartbeat. Returns whether it got one.
    async fn heartbeat(&self, member: &mut GroupHeartbeatRequest) -> ApiResult<bool> {
        let groups = self.client.groups();
        for is_second in [false, true] {
            let response = groups.heartbeat(member.clone()).boxed().await.converted()?;
            member.generation = response.generation;
            let Some(assignment) = response.assignment else { return Ok(is_second) };
            member.owned = assignment.partitions;
        }
        Ok(true)
    }

    /// Commits the start of a partition without an offset, or `latest` would move with each poll.
    async fn reader_at_commits(
        &self,
        poll: &Poll,
        member: &GroupHeartbeatRequest,
    ) -> ApiResult<Reader> {
        let topic = self.topic(Operation::Read, &poll.topic).await?;
        let mut owned = BTreeSet::from_iter(
            member
                .owned
                .iter()
                .filter(|it| it.topic == poll.topic)
                .flat_map(|it| it.partitions.clone()),
        );
        let wanted = Vec::from_iter(owned.iter().map(|at| TopicPartition::new(&poll.topic, *at)));
        let mut committed =
            self.client.groups().fetch(&poll.group, &wanted).boxed().await.converted()?;
        committed.retain(|commit| owned.remove(&commit.partition));
        let mut offsets = self.offsets_at(&topic, owned, poll.from).await?;
        self.commit(member, group_offsets(&poll.topic, &offsets)).await?;
        offsets.extend(committed.iter().map(|commit| (commit.partition, commit.offset)));
        Ok(Reader::new(self, topic, offsets, poll.filter.clone()))
    }

    async fn commit(
        &self,
        member: &GroupHeartbeatRequest,
        offsets: Vec<GroupOffset>,
    ) -> ApiResult<()> {
        if offsets.is_empty() {
            return Ok(());
        }
        let committer = (member.member_id.as_str(), member.generation);
        self.client.groups().commit_as(&member.group, committer, offsets).boxed().await.converted()
    }
}

/// The next heartbeat of a known member, or the one that joins.
fn heartbeat_of(poll: &Poll, member: Option<GroupMember>) -> GroupHeartbeatRequest {
    let join = GroupHeartbeatRequest {
        group: poll.group.clone(),
        member_id: env::random_uuid().to_string(),
        instance_id: poll.member.clone(),
        client: "HTTP".to_owned(),
        session_timeout_ms: poll.session_timeout_ms,
        rebalance_timeout_ms: poll.session_timeout_ms,
        topics: vec![poll.topic.clone()],
        ..GroupHeartbeatRequest::default()
    };
    let Some(GroupMember { member_id, generation, assigned, .. }) = member else { return join };
    let owned =
        assigned.chunk_by(|one, next| one.topic == next.topic).map(|run| v1::TopicPartitions {
            topic: run[0].topic.clone(),
            partitions: run.iter().map(|it| it.partition).collect(),
            ..v1::TopicPartitions::default()
        });
    GroupHeartbeatRequest { member_id, generation, owned: owned.collect(), ..join }
}

fn group_offsets(topic: &str, offsets: &BTreeMap<u32, u64>) -> Vec<GroupOffset> {
    offsets.iter().map(|(partition, offset)| GroupOffset::new(topic, *partition, *offset)).collect()
}
