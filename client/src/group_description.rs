//! The description of a consumer group: its members, their partitions, and its lag.

use std::time::Duration;

use quipu_proto::v1;

use crate::groups::{GroupOffset, sorted};
use crate::record::TopicPartition;

/// A consumer group's coordinator, members, committed offsets and lag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupDescription {
    /// The group name.
    pub group: String,
    /// Id of the Raft group that stores the consumer group.
    pub coordinator: u32,
    /// Node id of that Raft group's leader, if known.
    pub leader_node: Option<u64>,
    /// The generation of the last membership change; 0 without members.
    pub generation: i64,
    /// Whether every partition has reached its target member, so that no rebalance is in progress.
    pub settled: bool,
    /// The members, in the order in which they joined.
    pub members: Vec<GroupMember>,
    /// The committed offsets, sorted by topic and partition.
    pub offsets: Vec<GroupOffset>,
    /// The lag in each partition that has a committed offset or a subscriber, sorted by topic and
    /// partition. Deleted topics are left out.
    pub lags: Vec<PartitionLag>,
}

/// A member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// A random id that the member's process chose at startup.
    pub member_id: String,
    /// The stable name of a static member.
    pub instance_id: Option<String>,
    /// The member's description of itself.
    pub client: String,
    /// The generation in which the member's assignment last changed.
    pub generation: i64,
    /// How long the member may miss heartbeats before it is expired.
    pub session_timeout: Duration,
    /// How long the member may take to release a revoked partition.
    pub max_processing: Duration,
    /// When the member joined, in milliseconds since 1970.
    pub joined_at_ms: u64,
    /// Whether the member has left temporarily and is expected back.
    pub away: bool,
    /// The subscribed topics.
    pub topics: Vec<String>,
    /// The partitions that the member owns and keeps.
    pub assigned: Vec<TopicPartition>,
    /// The partitions that the member still owns but must release.
    pub giving_up: Vec<TopicPartition>,
    /// The partitions that the member will get once other members release them.
    pub waiting_for: Vec<TopicPartition>,
}

/// A group's lag in one partition, measured against the partition's end offset.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PartitionLag {
    /// The topic name.
    pub topic: String,
    /// The partition number.
    pub partition: u32,
    /// The next offset that the group will consume; `None` if it has committed nothing.
    pub group_offset: Option<u64>,
    /// The first retained offset. If above `group_offset`, records were deleted before the group
    /// read them. This and the next three fields are `None` if no replica could provide them.
    pub log_start_offset: Option<u64>,
    /// The partition's end offset (exclusive).
    pub high_watermark: Option<u64>,
    /// Number of retained records from the group's offset to the end; all if it has no offset.
    pub lag: Option<u64>,
    /// How long the oldest of those records has been waiting; zero if there are none.
    pub lag_time: Option<Duration>,
    /// The member that owns the partition.
    pub member_id: Option<String>,
}

impl From<v1::DescribeGroupResponse> for GroupDescription {
    fn from(response: v1::DescribeGroupResponse) -> GroupDescription {
        let mut lags: Vec<PartitionLag> = response.lags.into_iter().map(Into::into).collect();
        lags.sort_by(|a, b| (&a.topic, a.partition).cmp(&(&b.topic, b.partition)));
        GroupDescription {
            group: response.group,
            coordinator: response.coordinator,
            leader_node: (response.leader_node != 0).then_some(response.leader_node),
            generation: response.generation,
            settled: response.settled,
            members: response.members.into_iter().map(Into::into).collect(),
            offsets: sorted(response.offsets),
            lags,
        }
    }
}

impl From<v1::GroupMember> for GroupMember {
    fn from(member: v1::GroupMember) -> GroupMember {
        GroupMember {
            member_id: member.member_id,
            instance_id: some_text(member.instance_id),
            client: member.client,
            generation: member.generation,
            session_timeout: Duration::from_millis(member.session_timeout_ms.into()),
            max_processing: Duration::from_millis(member.rebalance_timeout_ms.into()),
            joined_at_ms: member.joined_at_ms,
            away: member.away,
            topics: member.topics,
            assigned: topic_partitions(member.assigned),
            giving_up: topic_partitions(member.giving_up),
            waiting_for: topic_partitions(member.waiting_for),
        }
    }
}

impl From<v1::PartitionLag> for PartitionLag {
    fn from(lag: v1::PartitionLag) -> PartitionLag {
        PartitionLag {
            topic: lag.topic,
            partition: lag.partition,
            group_offset: lag.group_offset,
            log_start_offset: lag.log_start_offset,
            high_watermark: lag.high_watermark,
            lag: lag.lag,
            lag_time: lag.lag_ms.map(Duration::from_millis),
            member_id: some_text(lag.member_id),
        }
    }
}

fn some_text(text: String) -> Option<String> {
    (!text.is_empty()).then_some(text)
}

fn topic_partitions(parts: Vec<v1::TopicPartitions>) -> Vec<TopicPartition> {
    let topic_partitions = parts.into_iter().flat_map(|part| {
        let topic = part.topic;
        part.partitions.into_iter().map(move |number| TopicPartition::new(topic.clone(), number))
    });
    topic_partitions.collect()
}
