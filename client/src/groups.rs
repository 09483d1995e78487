//! Consumer group offsets and administration.
//!
//! Each consumer group is stored in one coordinator Raft group. Calls go to its leader, which the
//! client finds by calling any node and following the redirect.

use std::time::Duration;

use quipu_proto::MESSAGE_BYTES_MAX;
use quipu_proto::v1;
use quipu_proto::v1::groups_client::GroupsClient;
use tonic::{Response, Status};

use crate::calls::{CallPolicy, Target};
use crate::client::Client;
use crate::connections::Channel;
use crate::error::{CallError, ErrorCode, GroupError, Outcome};
use crate::group_description::{GroupDescription, PartitionLag};
use crate::record::TopicPartition;

/// The consumer group API of a [`Client`].
#[derive(Debug, Clone)]
pub struct Groups {
    client: Client,
}

/// A group's offset in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupOffset {
    /// The topic name.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// The next offset to consume.
    pub offset: u64,
    /// Free-form text from the committer, at most 4 KiB.
    pub metadata: Option<String>,
    /// When the offset was committed, in milliseconds since 1970. `None` in an offset to commit.
    pub committed_at_ms: Option<u64>,
}

/// One page of group names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupsPage {
    /// The names, sorted.
    pub groups: Vec<String>,
    /// Whether more groups follow this page.
    pub more: bool,
}

impl GroupOffset {
    /// Creates an offset to commit. `offset` is the next record to consume.
    pub fn new(topic: impl Into<String>, partition: u32, offset: u64) -> GroupOffset {
        GroupOffset {
            topic: topic.into(),
            partition,
            offset,
            metadata: None,
            committed_at_ms: None,
        }
    }
}

impl Groups {
    pub(crate) fn new(client: Client) -> Groups {
        Groups { client }
    }

    /// Commits `offsets` atomically. A commit is idempotent, so it is retried.
    ///
    /// # Errors
    /// [`GroupError::OffsetRegression`] if one of them is below what the group has committed,
    /// [`GroupError::OffsetBeyondEnd`] if one is beyond the end of its partition.
    pub async fn commit(&self, group: &str, offsets: Vec<GroupOffset>) -> Result<(), GroupError> {
        self.send_commit(group, offsets, false, None).await
    }

    /// Like [`Groups::commit`], as a group member for partitions that it owns. `member` is its id
    /// and latest generation. This is for programs that manage their own membership; a
    /// [`GroupConsumer`](crate::GroupConsumer) commits by itself.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER`, `GROUP_MEMBER_FENCED` or `PARTITION_NOT_OWNED` if the member is not the
    /// owner.
    pub async fn commit_as(
        &self,
        group: &str,
        member: (&str, i64),
        offsets: Vec<GroupOffset>,
    ) -> Result<(), GroupError> {
        self.send_commit(group, offsets, false, Some(member)).await
    }

    /// Sets `offsets` atomically. Unlike a commit, this may move them backwards.
    ///
    /// Not retried after an unknown outcome, because a retry could undo a later commit.
    ///
    /// # Errors
    /// Fails if the coordinator cannot be reached or rejects the request.
    pub async fn reset(&self, group: &str, offsets: Vec<GroupOffset>) -> Result<(), GroupError> {
        self.send_commit(group, offsets, true, None).await
    }

    async fn send_commit(
        &self,
        group: &str,
        offsets: Vec<GroupOffset>,
        reset: bool,
        member: Option<(&str, i64)>,
    ) -> Result<(), GroupError> {
        let (member_id, generation) = member.unwrap_or_default();
        let request = v1::CommitOffsetsRequest {
            group: group.to_owned(),
            offsets: offsets.into_iter().map(Into::into).collect(),
            reset,
            timeout_ms: self.client.shared.request_timeout_ms(),
            member_id: member_id.to_owned(),
            generation,
        };
        let committed = self
            .call(group, !reset, |mut groups| {
                let request = request.clone();
                async move { groups.commit_offsets(request).await }
            })
            .await;
        match committed {
            Ok(v1::CommitOffsetsResponse {}) => Ok(()),
            Err(error) => Err(refused_or(error)),
        }
    }

    /// Returns the group's committed offsets for `partitions`, or all of them for an empty list.
    /// Sees every commit acknowledged before the call. Partitions without a commit are left out.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn fetch(
        &self,
        group: &str,
        partitions: &[TopicPartition],
    ) -> Result<Vec<GroupOffset>, GroupError> {
        let partitions = partitions.iter().map(|wanted| v1::TopicPartition {
            topic: wanted.topic.clone(),
            partition: wanted.partition,
        });
        let request =
            v1::FetchOffsetsRequest { group: group.to_owned(), partitions: partitions.collect() };
        let response = self
            .call(group, true, |mut groups| {
                let request = request.clone();
                async move { groups.fetch_offsets(request).await }
            })
            .await?;
        Ok(sorted(response.offsets))
    }

    /// Returns the names of all groups, sorted. They are fetched page by page.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn list(&self) -> Result<Vec<String>, GroupError> {
        let mut groups: Vec<String> = Vec::new();
        loop {
            let after = groups.last().cloned().unwrap_or_default();
            let mut page = self.list_page(&after, 0).await?;
            // Stop at a page without new names, which would otherwise be requested forever.
            page.groups.retain(|name| *name > after);
            let goes_on = page.more && !page.groups.is_empty();
            groups.extend(page.groups);
            if !goes_on {
                return Ok(groups);
            }
        }
    }

    /// Returns one page of the sorted group names that follow `after` (empty for the first page). A
    /// page has at most `limit` names, or the node's own page size.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn list_page(&self, after: &str, limit: u32) -> Result<GroupsPage, GroupError> {
        let request =
            v1::ListGroupsRequest { after: after.to_owned(), limit, ..Default::default() };
        let response = self.send_list(request).await?;
        Ok(GroupsPage { groups: response.groups, more: response.more })
    }

    /// Returns the sorted names of the groups that have committed offsets for a topic or subscribe
    /// to it. `None` if the cluster has nodes of version 0.2, which don't support this.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn list_readers(&self, topic: &str) -> Result<Option<Vec<String>>, GroupError> {
        let mut groups: Vec<String> = Vec::new();
        loop {
            let after = groups.last().cloned().unwrap_or_default();
            let topic = topic.to_owned();
            let request =
                v1::ListGroupsRequest { after: after.clone(), topic, ..Default::default() };
            let mut response = self.send_list(request).await?;
            if !response.of_topic {
                return Ok(None);
            }
            // Stop at a page without new names, which would otherwise be requested forever.
            response.groups.retain(|name| *name > after);
            let goes_on = response.more && !response.groups.is_empty();
            groups.extend(response.groups);
            if !goes_on {
                return Ok(Some(groups));
            }
        }
    }

    async fn send_list(
        &self,
        request: v1::ListGroupsRequest,
    ) -> Result<v1::ListGroupsResponse, CallError> {
        let shared = &self.client.shared;
        let mut response = shared
            .call(&Target::Any, shared.call_policy(true), |connection| {
                let request = request.clone();
                async move { groups_client(connection.channel).list_groups(request).await }
            })
            .await?;
        response.groups.sort();
        Ok(response)
    }

    /// Describes a group's coordinator, members, committed offsets and lag.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`.
    pub async fn describe(&self, group: &str) -> Result<GroupDescription, GroupError> {
        self.send_describe(group, true).await
    }

    /// Like [`Groups::describe`] without the lag, for which every partition is asked.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`.
    pub async fn describe_members(&self, group: &str) -> Result<GroupDescription, GroupError> {
        self.send_describe(group, false).await
    }

    /// Sends one heartbeat, for programs that manage their own membership.
    ///
    /// # Errors
    /// `UNKNOWN_MEMBER` or `GROUP_MEMBER_FENCED` if the member's session has ended.
    pub async fn heartbeat(
        &self,
        request: v1::GroupHeartbeatRequest,
    ) -> Result<v1::GroupHeartbeatResponse, CallError> {
        let shared = &self.client.shared;
        let may_wait = Duration::from_millis(request.max_wait_ms.into());
        let policy = shared.call_policy(true);
        let policy = CallPolicy { may_wait, deadline: policy.deadline + may_wait, ..policy };
        shared
            .call(&Target::Coordinator(request.group.clone()), policy, |connection| {
                let request = request.clone();
                async move { groups_client(connection.channel).group_heartbeat(request).await }
            })
            .await
    }

    async fn send_describe(
        &self,
        group: &str,
        with_lag: bool,
    ) -> Result<GroupDescription, GroupError> {
        let request = v1::DescribeGroupRequest { group: group.to_owned(), with_lag };
        let response = self
            .call(group, true, |mut groups| {
                let request = request.clone();
                async move { groups.describe_group(request).await }
            })
            .await?;
        Ok(response.into())
    }

    /// Deletes a group and its committed offsets.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`.
    pub async fn delete(&self, group: &str) -> Result<(), GroupError> {
        let request = v1::DeleteGroupRequest { group: group.to_owned() };
        self.call(group, false, |mut groups| {
            let request = request.clone();
            async move { groups.delete_group(request).await }
        })
        .await?;
        Ok(())
    }

    /// Returns the group's lag in each partition that has a committed offset or a subscriber. Lag
    /// is measured against the partitions' end offsets, whether or not the members are alive.
    ///
    /// # Errors
    /// `UNKNOWN_GROUP`.
    pub async fn lag(&self, group: &str) -> Result<Vec<PartitionLag>, GroupError> {
        Ok(self.describe(group).await?.lags)
    }

    async fn call<T, F, R>(&self, group: &str, idempotent: bool, request: F) -> Result<T, CallError>
    where
        F: Fn(GroupsClient<Channel>) -> R,
        R: Future<Output = Result<Response<T>, Status>>,
    {
        let shared = &self.client.shared;
        let target = Target::Coordinator(group.to_owned());
        shared
            .call(&target, shared.call_policy(idempotent), |connection| {
                request(groups_client(connection.channel))
            })
            .await
    }
}

fn groups_client(channel: Channel) -> GroupsClient<Channel> {
    GroupsClient::new(channel)
        .max_decoding_message_size(MESSAGE_BYTES_MAX)
        .max_encoding_message_size(MESSAGE_BYTES_MAX)
}

fn refused_or(error: CallError) -> GroupError {
    let is_definite = error.outcome == Outcome::Definite;
    if is_definite && error.is(ErrorCode::OffsetBeyondEnd) {
        let end = error.detail.as_ref().and_then(|detail| detail.high_watermark);
        return GroupError::OffsetBeyondEnd {
            end_offset: end.unwrap_or(0),
            message: error.to_string(),
        };
    }
    let committed = error.detail.as_ref().and_then(|detail| detail.committed_offset);
    match committed {
        Some(committed_offset) if error.is(ErrorCode::OffsetRegression) && is_definite => {
            GroupError::OffsetRegression { committed_offset }
        }
        _ => GroupError::Call(error),
    }
}

pub(crate) fn sorted(offsets: Vec<v1::GroupOffset>) -> Vec<GroupOffset> {
    let mut offsets: Vec<GroupOffset> = offsets.into_iter().map(Into::into).collect();
    offsets.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
    offsets
}

impl From<GroupOffset> for v1::GroupOffset {
    fn from(offset: GroupOffset) -> v1::GroupOffset {
        v1::GroupOffset {
            topic: offset.topic,
            partition: offset.partition,
            offset: offset.offset,
            metadata: offset.metadata,
            committed_at_ms: 0,
        }
    }
}

impl From<v1::GroupOffset> for GroupOffset {
    fn from(offset: v1::GroupOffset) -> GroupOffset {
        GroupOffset {
            topic: offset.topic,
            partition: offset.partition,
            offset: offset.offset,
            metadata: offset.metadata,
            committed_at_ms: (offset.committed_at_ms != 0).then_some(offset.committed_at_ms),
        }
    }
}
