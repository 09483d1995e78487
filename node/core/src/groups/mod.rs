//! The state machine of one group coordinator: members, partition assignments and committed offsets
//! of its consumer groups. `docs/consumer-groups.md` has the guarantees.
//!
//! A committed offset moves backwards only by an explicit reset. In a group with members, only a
//! partition's owner can commit for it. Both checks are in apply, so they also hold across a change
//! of the coordinator's leader. A commit is atomic.
//!
//! The table has full snapshots, so its log can be purged. Heartbeats that change nothing are not
//! logged: only the coordinator's leader tracks session timeouts ([`sessions`]).
//!
//! - here: the table, its queries, and the deletion of groups;
//! - `commit`: group offsets; `deletion`: deleting some of them; `expiry`: unused groups;
//! - `pending`: offsets in a transaction; `incarnations`: which topic of a name has the offsets;
//! - `membership`: joins, heartbeats, leaves, expiry of members, topic updates;
//! - `heartbeat`: the heartbeat command; `consumer_group`: one group's members and partitions;
//! - [`kafka`]: KIP-848 consumers, which follow the same rules;
//! - [`assignor`]: computes the target assignment;
//! - [`classic`]: Kafka's classic protocol, in which the clients assign partitions;
//! - `command`, `snapshot`: encodings; `outcome`: the results of commands.

pub mod assignor;
pub mod classic;
mod command;
mod commit;
mod consumer_group;
mod deletion;
mod expiry;
mod heartbeat;
mod incarnations;
pub mod kafka;
mod leave;
mod membership;
mod outcome;
mod pending;
pub mod sessions;
mod snapshot;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use self::classic::{ClassicGeneration, ClassicGroup};
pub use self::command::GroupCommand;
use self::commit::offset_bytes;
pub use self::commit::{
    CommitOffsets, Committer, GroupOffset, InvalidCommitError, KafkaFields, OffsetCommit,
};
pub use self::consumer_group::{
    ConsumerGroup, GroupMember, MemberPartitions, MemberProfile, Ownership, PartitionAssignment,
    TopicPartitions,
};
pub use self::deletion::{DeleteOffsets, MembersSeen};
pub use self::expiry::{ExpireOffsets, GroupType};
pub use self::heartbeat::{Heartbeat, InvalidHeartbeatError, TopicFact, TopicUpdate};
pub use self::incarnations::{BoundCommit, Incarnation};
pub use self::leave::{ExpireMembers, LeaveGroup};
use self::membership::topic_bytes;
pub use self::membership::{HeartbeatChange, HeartbeatResult};
pub use self::outcome::GroupOutcome;
use self::pending::PendingOffsets;
pub use self::pending::{PendingCommit, StageOffsets};
use crate::features::FeatureLevel;
use crate::ids::{Generation, GroupId, GroupName, TopicName};
use crate::limits::{GROUP_TABLE_BYTES_MAX, MEMBERSHIP_BYTES_MAX};
use crate::partition::Membership;
use crate::position::RaftPosition;
use crate::time::EntryTime;
use crate::transactions::{Action, Command, Outcome, Refusal, TransactionTable};

/// The hash seed of [`coordinator_of`]. Must never change, or groups would look for their offsets
/// on the wrong coordinator.
const COORDINATOR_SEED: u64 = 0x7175_6970_7567_7270;

/// Maps a consumer group to one of the cluster's `coordinator_count` coordinators.
///
/// # Panics
/// If there is no coordinator.
#[must_use]
pub fn coordinator_of(group: &GroupName, coordinator_count: u32) -> GroupId {
    coordinator_of_bytes(group.as_str().as_bytes(), coordinator_count)
}

pub(crate) fn coordinator_of_bytes(name: &[u8], coordinator_count: u32) -> GroupId {
    assert!(coordinator_count > 0, "a cluster without coordinators");
    let hash = xxh3_64_with_seed(name, COORDINATOR_SEED);
    let index = u32::try_from(hash % u64::from(coordinator_count)).expect("below a u32");
    GroupId(GroupId::COORDINATOR_FIRST.0 + index)
}

/// The state of one coordinator group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct GroupTable {
    groups: BTreeMap<GroupName, Group>,
    applied: Option<RaftPosition>,
    membership: Option<Membership>,
    time_last: EntryTime,
    /// The last generation given out, to whichever group.
    generation_last: Generation,
    /// The metadata group's Raft index that the topic metadata was read at.
    metadata_index: u64,
    /// The metadata of the topics that groups use.
    topics: BTreeMap<TopicName, TopicFact>,
    /// The first Raft group of the topic that the offsets under each name are bound to.
    incarnations: BTreeMap<TopicName, GroupId>,
    /// The highest generation that a classic group ever had.
    classic_last: ClassicGeneration,
    /// A command of [`FeatureLevel::KAFKA_OFFSETS`] was applied. Since then the table keeps each
    /// group's `last_type` and `empty_since`; before, they have their defaults.
    tracks_usage: bool,
    /// The accounted size of the table, derived from `groups`, `topics` and `incarnations`.
    bytes: usize,
    transactions: TransactionTable,
    pending: PendingOffsets,
}

/// One group. Invariant: it has offsets or members.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct Group {
    offsets: BTreeMap<(TopicName, u32), GroupOffset>,
    /// Has its default value while there are no members.
    consumer_group: ConsumerGroup,
    /// The members that use Kafka's classic protocol. Invariant: if set, `consumer_group` is empty.
    classic: Option<ClassicGroup>,
    /// The protocol of its latest members.
    last_type: GroupType,
    /// When [`ExpireOffsets`] first found the group empty after it had had members.
    empty_since: Option<EntryTime>,
}

impl GroupTable {
    /// Applies one command.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply(&mut self, at: RaftPosition, command: &GroupCommand) -> GroupOutcome {
        self.apply_blank(at);
        self.time_last = self.time_last.max(command.time());
        if command.known_since() >= FeatureLevel::KAFKA_OFFSETS {
            expiry::begin_tracking_usage(self);
        }
        self.execute(command)
    }

    fn execute(&mut self, command: &GroupCommand) -> GroupOutcome {
        match command {
            GroupCommand::Commit(commit) => commit::commit(self, commit),
            GroupCommand::Bound(bound) => incarnations::commit_bound(self, bound),
            GroupCommand::Restore(commit) => commit::store_offsets(self, commit, true),
            GroupCommand::Delete { group } => self.delete(group),
            GroupCommand::DeleteOffsets(delete) => deletion::delete_offsets(self, delete),
            GroupCommand::ForgetTopic { topic } => {
                membership::withdraw_topic(self, topic);
                self.delete_offsets_of(topic)
            }
            GroupCommand::ForgetIncarnation { topic, first_group } => {
                incarnations::forget_incarnation(self, topic, *first_group)
            }
            GroupCommand::Heartbeat(heartbeat) => membership::heartbeat(self, heartbeat),
            GroupCommand::KafkaHeartbeat(heartbeat) => kafka::kafka_heartbeat(self, heartbeat),
            GroupCommand::Leave(leave) => membership::leave(self, leave),
            GroupCommand::Expire(expire) => membership::expire(self, expire),
            GroupCommand::ExpireOffsets(expire) => expiry::expire_offsets(self, expire),
            GroupCommand::TopicsChanged { topic_update, .. } => {
                membership::topics_changed(self, topic_update, false)
            }
            GroupCommand::TopicsRead { topic_update, .. } => {
                membership::topics_changed(self, topic_update, true)
            }
            GroupCommand::Classic(classic) => classic::apply_classic(self, classic),
            GroupCommand::Stage(stage) => {
                pending::stage(self, stage).err().unwrap_or(GroupOutcome::Committed)
            }
            GroupCommand::Transactions { commands, time } => GroupOutcome::Transactions(
                commands.iter().map(|command| self.apply_transaction(command, *time)).collect(),
            ),
        }
    }

    #[must_use]
    pub fn transactions(&self) -> &TransactionTable {
        &self.transactions
    }

    /// Applies an entry without content.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry.
    pub fn apply_blank(&mut self, at: RaftPosition) {
        if let Some(applied) = self.applied {
            assert!(at.follows(applied), "entry {at} applied after {applied}");
        }
        self.applied = Some(at);
    }

    /// Applies a change of the Raft group's members.
    ///
    /// # Panics
    /// If `at` does not follow the last applied entry, or over [`MEMBERSHIP_BYTES_MAX`].
    pub fn apply_membership(&mut self, at: RaftPosition, bytes: Bytes) {
        assert!(bytes.len() <= MEMBERSHIP_BYTES_MAX, "a membership of {} bytes", bytes.len());
        self.apply_blank(at);
        self.membership = Some(Membership { position: Some(at), bytes });
    }

    /// The last applied entry.
    #[must_use]
    pub fn applied(&self) -> Option<RaftPosition> {
        self.applied
    }

    /// The Raft group's members as last applied.
    #[must_use]
    pub fn membership(&self) -> Option<&Membership> {
        self.membership.as_ref()
    }

    /// Names of all groups, ascending.
    pub fn group_names(&self) -> impl Iterator<Item = &GroupName> {
        self.groups.keys()
    }

    /// The group names after `after`, ascending; all names for `None`.
    pub fn group_names_after(&self, after: Option<&GroupName>) -> impl Iterator<Item = &GroupName> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        self.groups.range::<GroupName, _>((start, Bound::Unbounded)).map(|(name, _)| name)
    }

    /// All offsets of a group by topic and partition; `None` where there is no such group.
    #[must_use]
    pub fn offsets(&self, group: &GroupName) -> Option<&BTreeMap<(TopicName, u32), GroupOffset>> {
        self.groups.get(group).map(|group| &group.offsets)
    }

    /// A group's offset for one partition.
    #[must_use]
    pub fn offset(
        &self,
        group: &GroupName,
        topic: &TopicName,
        partition: u32,
    ) -> Option<&GroupOffset> {
        self.groups.get(group)?.offsets.get(&(topic.clone(), partition))
    }

    /// The group has committed offsets of the topic, or members that subscribe to it.
    #[must_use]
    pub fn reads_topic(&self, group: &GroupName, topic: &TopicName) -> bool {
        let Some(group) = self.groups.get(group) else { return false };
        let first = (topic.clone(), 0);
        let committed =
            group.offsets.range(first..).next().is_some_and(|((name, _), _)| name == topic);
        let mut members = group.consumer_group.members().values();
        let classic = group.classic.as_ref();
        committed
            || members.any(|member| member.profile.topics.contains(topic))
            || classic.is_some_and(|classic| classic.subscribed().contains(topic))
    }

    /// The accounted size of the table, at most [`GROUP_TABLE_BYTES_MAX`].
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether an eighth of the table is free, so that optional data may be stored.
    #[must_use]
    pub fn has_spare_capacity(&self) -> bool {
        self.bytes < GROUP_TABLE_BYTES_MAX / 8 * 7
    }

    /// Topics that groups have offsets of.
    #[must_use]
    pub fn topics_with_offsets(&self) -> BTreeSet<&TopicName> {
        self.groups.values().flat_map(Group::topics_with_offsets).collect()
    }

    /// The members of a group and their partitions; `None` where it has no members.
    #[must_use]
    pub fn consumer_group(&self, group: &GroupName) -> Option<&ConsumerGroup> {
        let consumer_group = &self.groups.get(group)?.consumer_group;
        (!consumer_group.members().is_empty()).then_some(consumer_group)
    }

    /// All groups that have members.
    pub fn consumer_groups(&self) -> impl Iterator<Item = (&GroupName, &ConsumerGroup)> {
        let consumer_groups = self.groups.iter().map(|(name, group)| (name, &group.consumer_group));
        consumer_groups.filter(|(_, consumer_group)| !consumer_group.members().is_empty())
    }

    /// How many members a group has, by whichever protocol.
    #[must_use]
    pub fn member_count(&self, group: &GroupName) -> usize {
        self.groups.get(group).map_or(0, Group::member_count)
    }

    /// The last generation given out; grows with each change of the members of any group.
    #[must_use]
    pub fn generation_last(&self) -> Generation {
        self.generation_last
    }

    /// The metadata of the topics that groups use. An absent topic is not known to exist.
    #[must_use]
    pub fn topics(&self) -> &BTreeMap<TopicName, TopicFact> {
        &self.topics
    }

    /// The metadata group's Raft index that the topic metadata was read at.
    #[must_use]
    pub fn metadata_index(&self) -> u64 {
        self.metadata_index
    }

    fn apply_transaction(
        &mut self,
        command: &Command,
        time: EntryTime,
    ) -> Result<Outcome, Refusal> {
        match command {
            Command::Kafka { id, action, spare } => {
                self.transactions.apply_kafka(id, action, *spare, time)
            }
            Command::Named(transaction, Action::Resolve { participants, commit }) => {
                self.transactions.resolve(transaction, participants, commit.as_ref(), time)
            }
            Command::Named(transaction, Action::Delivered(participant)) => {
                self.transactions.delivered(transaction, *participant);
                Ok(Outcome::Done)
            }
            Command::Named(transaction, Action::Marker(decision)) => {
                self.apply_marker(transaction, *decision);
                Ok(Outcome::Done)
            }
        }
    }

    fn delete(&mut self, group: &GroupName) -> GroupOutcome {
        let Some(found) = self.groups.get(group) else { return GroupOutcome::UnknownGroup };
        if found.member_count() > 0 {
            return GroupOutcome::NotEmpty { members: found.member_count() };
        }
        let freed: usize =
            found.offsets.iter().map(|(key, offset)| offset_bytes(key, offset)).sum();
        self.bytes -= freed + group.as_str().len();
        self.groups.remove(group);
        self.pending.delete(|name, _| name == group);
        GroupOutcome::Deleted
    }

    fn delete_offsets_of(&mut self, topic: &TopicName) -> GroupOutcome {
        self.pending.delete(|_, key| key.0 == *topic);
        let mut offsets = 0;
        let mut freed = self.incarnations.remove(topic).map_or(0, |_| topic_bytes(topic));
        for group in self.groups.values_mut() {
            group.offsets.retain(|key, offset| {
                let keep = key.0 != *topic;
                if !keep {
                    offsets += 1;
                    freed += offset_bytes(key, offset);
                }
                keep
            });
        }
        self.bytes -= freed;
        let empty: Vec<GroupName> = self
            .groups
            .iter()
            .filter(|(_, group)| group.is_empty())
            .map(|(group, _)| group.clone())
            .collect();
        for group in &empty {
            self.drop_if_empty(group);
        }
        GroupOutcome::TopicForgotten { offsets }
    }

    fn drop_if_empty(&mut self, name: &GroupName) {
        if self.groups.get(name).is_some_and(Group::is_empty) {
            self.groups.remove(name);
            self.bytes -= name.as_str().len();
        }
    }

    /// Recomputes the accounted size of the table.
    fn compute_bytes(&self) -> usize {
        let topics: usize =
            self.topics.keys().chain(self.incarnations.keys()).map(topic_bytes).sum();
        let group_bytes = |(name, group): (&GroupName, &Group)| name.as_str().len() + group.bytes();
        topics + self.groups.iter().map(group_bytes).sum::<usize>()
    }
}

impl Group {
    fn is_empty(&self) -> bool {
        self.offsets.is_empty() && self.member_count() == 0
    }

    /// Skips from topic to topic instead of visiting every offset, because it is called often.
    fn topics_with_offsets(&self) -> impl Iterator<Item = &TopicName> {
        let first = self.offsets.keys().next();
        std::iter::successors(first, |(topic, _)| {
            let behind = (Bound::Excluded((topic.clone(), u32::MAX)), Bound::Unbounded);
            self.offsets.range(behind).next().map(|(key, _)| key)
        })
        .map(|(topic, _)| topic)
    }

    fn member_count(&self) -> usize {
        self.consumer_group.members.len()
            + self.classic.as_ref().map_or(0, |classic| classic.members.len())
    }

    /// The size in the table's accounting, without the group's name.
    fn bytes(&self) -> usize {
        let offsets = self.offsets.iter().map(|(key, offset)| offset_bytes(key, offset));
        let classic_bytes = self.classic.as_ref().map_or(0, ClassicGroup::bytes);
        offsets.sum::<usize>() + self.consumer_group.bytes() + classic_bytes
    }
}
