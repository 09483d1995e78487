//! Applies membership changes to consumer groups: joins, heartbeats, leaves, expiry, topic updates.
//!
//! One function evaluates a heartbeat. The coordinator's leader calls it first, because most
//! heartbeats change nothing and need no log entry, and apply calls it again. A change is staged on
//! copies of the affected groups, and installed atomically if it fits the table's size limit.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use super::consumer_group::{ConsumerGroup, GroupMember, TopicPartitions};
use super::{
    ExpireMembers, Group, GroupOffset, GroupOutcome, GroupTable, Heartbeat, KafkaFields,
    LeaveGroup, TopicFact, TopicUpdate, expiry, offset_bytes,
};
use crate::ids::{Generation, GroupName, InstanceId, TopicName};
use crate::limits::{GROUP_MEMBERS_MAX, GROUP_TABLE_BYTES_MAX};
use crate::time::EntryTime;

/// The fixed overhead of a known topic in the table's size accounting.
const TOPIC_FACT_BYTES: usize = 64;

/// The effect that a heartbeat would have on the current table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum HeartbeatResult {
    /// The heartbeat is rejected.
    Refused(GroupOutcome),
    /// The heartbeat changes nothing, and needs no log entry.
    Unchanged {
        /// The generation the member joined in. Distinguishes it from earlier members with its id.
        joined: Generation,
        /// The member's current generation, for the response.
        generation: Generation,
    },
    /// The heartbeat changes the group, and must be proposed.
    Changes(HeartbeatChange),
}

/// The change that a heartbeat makes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HeartbeatChange {
    /// A new member.
    Join,
    /// A new member replaces the one that joined in this generation, which has the same instance id
    /// or member id.
    TakeOver(Generation),
    /// The member that joined in this generation changed its profile, released a partition, or
    /// returned.
    Update(Generation),
}

/// A staged change that has not been installed yet.
struct Draft {
    generation: Generation,
    metadata_index: u64,
    /// The changed topics; `None` for one that does not exist.
    topics: BTreeMap<TopicName, Option<TopicFact>>,
    consumer_groups: BTreeMap<GroupName, ConsumerGroup>,
}

impl GroupTable {
    /// Determines the effect of a heartbeat, without changing anything.
    #[must_use]
    pub fn check_heartbeat(&self, heartbeat: &Heartbeat) -> HeartbeatResult {
        let instance = heartbeat.profile.instance.as_ref();
        if self.classic(&heartbeat.group).is_some() {
            let members = self.member_count(&heartbeat.group);
            return HeartbeatResult::Refused(GroupOutcome::NotEmpty { members });
        }
        let consumer_group = self.consumer_group(&heartbeat.group);
        let joins = heartbeat.generation == Generation(0);
        let other = consumer_group.zip(instance).and_then(|(consumer_group, instance)| {
            let (joined, member) = consumer_group.with_instance(instance)?;
            (member.id != heartbeat.member).then_some(joined)
        });
        let Some((joined, member)) =
            consumer_group.and_then(|consumer_group| consumer_group.member(&heartbeat.member))
        else {
            return match (joins, other) {
                (true, Some(old)) => HeartbeatResult::Changes(HeartbeatChange::TakeOver(old)),
                (true, None)
                    if consumer_group.is_some_and(|consumer_group| {
                        consumer_group.members.len() >= GROUP_MEMBERS_MAX
                    }) =>
                {
                    HeartbeatResult::Refused(GroupOutcome::GroupFull { limit: GROUP_MEMBERS_MAX })
                }
                (true, None) => HeartbeatResult::Changes(HeartbeatChange::Join),
                (false, Some(_)) => HeartbeatResult::Refused(GroupOutcome::InstanceFenced),
                (false, None) => HeartbeatResult::Refused(unknown_member(self, &heartbeat.group)),
            };
        };
        let current = member.generation;
        if !joins && (heartbeat.generation < joined || heartbeat.generation > current) {
            return HeartbeatResult::Refused(GroupOutcome::MemberFenced { current });
        }
        if other.is_some() || (!joins && member.profile.instance.as_ref() != instance) {
            // A member keeps the instance id it joined with.
            return HeartbeatResult::Refused(GroupOutcome::InstanceFenced);
        }
        let gave_up = || {
            consumer_group
                .is_some_and(|consumer_group| consumer_group.gave_up(joined, &heartbeat.owned))
        };
        let is_current = heartbeat.generation == current;
        if member.away || (is_current && (member.profile != heartbeat.profile || gave_up())) {
            return HeartbeatResult::Changes(HeartbeatChange::Update(joined));
        }
        HeartbeatResult::Unchanged { joined, generation: current }
    }

    /// The error for a process that has just lost its membership. One that was replaced must be
    /// fenced: after `UnknownMember` it would join again and take over in turn.
    #[must_use]
    pub fn why_removed(&self, group: &GroupName, instance: Option<&InstanceId>) -> GroupOutcome {
        let consumer_group = self.consumer_group(group).zip(instance);
        match consumer_group
            .and_then(|(consumer_group, instance)| consumer_group.with_instance(instance))
        {
            Some(_) => GroupOutcome::InstanceFenced,
            None => GroupOutcome::UnknownMember,
        }
    }
}

pub(super) fn unknown_member(table: &GroupTable, group: &GroupName) -> GroupOutcome {
    if table.groups.contains_key(group) {
        GroupOutcome::UnknownMember
    } else {
        GroupOutcome::UnknownGroup
    }
}

pub(super) fn heartbeat(table: &mut GroupTable, heartbeat: &Heartbeat) -> GroupOutcome {
    let newcomer = GroupMember {
        id: heartbeat.member.clone(),
        profile: heartbeat.profile.clone(),
        kafka: None,
        generation: Generation(0),
        joined_at: EntryTime::default(),
        away: false,
    };
    let heartbeat_result = table.check_heartbeat(heartbeat);
    apply_heartbeat_result(
        table,
        heartbeat_result,
        &heartbeat.group,
        &heartbeat.topics,
        newcomer,
        |consumer_group, joined, generation| {
            update(consumer_group, joined, generation, heartbeat);
        },
    )
}

/// Applies an evaluated heartbeat. Sets the generation and join time of `newcomer`. `update` is
/// called with the group, the generation the member joined in, and the new generation.
pub(super) fn apply_heartbeat_result(
    table: &mut GroupTable,
    heartbeat_result: HeartbeatResult,
    group: &GroupName,
    topic_update: &TopicUpdate,
    newcomer: GroupMember,
    update: impl FnOnce(&mut ConsumerGroup, Generation, Generation),
) -> GroupOutcome {
    let change = match heartbeat_result {
        HeartbeatResult::Refused(outcome) => return outcome,
        HeartbeatResult::Unchanged { generation, .. } => {
            return GroupOutcome::HeartbeatAccepted { generation };
        }
        HeartbeatResult::Changes(change) => change,
    };
    let mut draft = draft(table);
    let generation = draft.generation;
    draft.learn(table, topic_update);
    let id = newcomer.id.clone();
    let newcomer = GroupMember { generation, joined_at: table.time_last, ..newcomer };
    let consumer_group = draft.consumer_group(table, group);
    match change {
        HeartbeatChange::Join => consumer_group.add(generation, newcomer),
        HeartbeatChange::TakeOver(old) => consumer_group.replace(old, generation, newcomer),
        HeartbeatChange::Update(joined) => update(consumer_group, joined, generation),
    }
    draft.retarget(table, group);
    if let Err(refused) = install(table, draft) {
        return refused;
    }
    let member = table.consumer_group(group).and_then(|consumer_group| consumer_group.member(&id));
    let (_, member) = member.expect("it joined or was there before");
    GroupOutcome::HeartbeatAccepted { generation: member.generation }
}

pub(super) fn leave(table: &mut GroupTable, leave: &LeaveGroup) -> GroupOutcome {
    let member = table
        .consumer_group(&leave.group)
        .and_then(|consumer_group| consumer_group.member(&leave.member));
    let Some((joined, member)) = member else { return unknown_member(table, &leave.group) };
    let stays = leave.stays && member.profile.instance.is_some();
    let mut draft = draft(table);
    let consumer_group = draft.consumer_group(table, &leave.group);
    if stays {
        consumer_group.release(joined, &TopicPartitions::new());
        consumer_group.members.get_mut(&joined).expect("found above").away = true;
    } else {
        consumer_group.remove(joined);
        draft.retarget(table, &leave.group);
    }
    install(table, draft).map_or_else(|refused| refused, |()| GroupOutcome::Left)
}

pub(super) fn expire(table: &mut GroupTable, expire: &ExpireMembers) -> GroupOutcome {
    let Some(consumer_group) = table.consumer_group(&expire.group) else {
        return GroupOutcome::UnknownGroup;
    };
    let same = |(id, joined): &&(_, Generation)| {
        consumer_group.member(id).is_some_and(|(since, _)| since == *joined)
    };
    let gone: Vec<Generation> =
        expire.members.iter().filter(same).map(|(_, joined)| *joined).collect();
    if gone.is_empty() {
        return GroupOutcome::Expired { members: 0 };
    }
    let mut draft = draft(table);
    let consumer_group = draft.consumer_group(table, &expire.group);
    for joined in &gone {
        consumer_group.remove(*joined);
    }
    draft.retarget(table, &expire.group);
    let members = gone.len();
    install(table, draft).map_or_else(|refused| refused, |()| GroupOutcome::Expired { members })
}

/// Applies a topic update. With `with_offsets`, the table also keeps tracking topics for which
/// groups have only offsets.
pub(super) fn topics_changed(
    table: &mut GroupTable,
    topic_update: &TopicUpdate,
    with_offsets: bool,
) -> GroupOutcome {
    let mut draft = draft(table);
    draft.learn(table, topic_update);
    let groups = draft.consumer_groups.len();
    if let Err(refused) = install(table, draft) {
        return refused;
    }
    // Invariant: a topic with assigned partitions stays known. Otherwise a re-created topic of
    // that name would be mistaken for it.
    let consumer_groups = table.groups.values().map(|group| &group.consumer_group);
    let used = consumer_groups.flat_map(|consumer_group| {
        let members = consumer_group.members.values();
        members.flat_map(|member| &member.profile.topics).chain(consumer_group.assignments.keys())
    });
    let read = table.groups.values().filter(|_| with_offsets);
    let read = read.flat_map(Group::topics_with_offsets);
    let needed: BTreeSet<&TopicName> = used.chain(read).collect();
    table.topics.retain(|topic, _| needed.contains(topic));
    table.bytes = table.compute_bytes();
    GroupOutcome::TopicsLearned { groups }
}

/// Removes a deleted topic from all assignments.
pub(super) fn withdraw_topic(table: &mut GroupTable, topic: &TopicName) {
    let mut draft = draft(table);
    draft.topics.insert(topic.clone(), None);
    draft.restage(table);
    install(table, draft).expect("what is taken away needs no room");
}

/// Starts a staged change with the next generation.
fn draft(table: &GroupTable) -> Draft {
    Draft {
        generation: Generation(table.generation_last.0 + 1),
        metadata_index: table.metadata_index,
        topics: BTreeMap::new(),
        consumer_groups: BTreeMap::new(),
    }
}

/// Installs a staged change, unless it would exceed the table's size limit.
fn install(table: &mut GroupTable, mut draft: Draft) -> Result<(), GroupOutcome> {
    let mut freed = 0;
    let mut added = 0;
    for (name, consumer_group) in &mut draft.consumer_groups {
        let group = table.groups.get(name);
        if consumer_group.members.is_empty() {
            *consumer_group = ConsumerGroup::default();
        } else {
            consumer_group.settle(draft.generation, group.map(|group| &group.consumer_group));
        }
        added += consumer_group.bytes() + if group.is_none() { name.as_str().len() } else { 0 };
        freed += group.map_or(0, |group| group.consumer_group.bytes());
    }
    for (topic, fact) in &draft.topics {
        added += if fact.is_some() { topic_bytes(topic) } else { 0 };
        freed += table.topics.get(topic).map_or(0, |_| topic_bytes(topic));
    }
    if added > freed && table.bytes + added - freed > GROUP_TABLE_BYTES_MAX {
        return Err(GroupOutcome::TableFull { limit_bytes: GROUP_TABLE_BYTES_MAX });
    }
    table.bytes = table.bytes + added - freed;
    table.metadata_index = draft.metadata_index;
    if !draft.consumer_groups.is_empty() {
        table.generation_last = draft.generation;
    }
    let mut grown: Vec<(TopicName, Range<u32>)> = Vec::new();
    for (topic, fact) in draft.topics {
        let before = match fact {
            Some(fact) => table.topics.insert(topic.clone(), fact),
            None => table.topics.remove(&topic),
        };
        match (before, fact) {
            (Some(before), Some(fact)) if before.id != fact.id => {
                forget_recreated_topic(table, &topic)
            }
            (Some(before), Some(fact)) if before.partitions < fact.partitions => {
                grown.push((topic, before.partitions..fact.partitions));
            }
            _ => {}
        }
    }
    for (name, consumer_group) in draft.consumer_groups {
        table.groups.entry(name.clone()).or_default().consumer_group = consumer_group;
        expiry::note_members(table, &name);
        table.drop_if_empty(&name);
    }
    for (topic, partitions) in grown {
        begin_at_start(table, &topic, partitions);
    }
    Ok(())
}

/// Commits offset 0 of a topic's new partitions for every group that reads the topic. These
/// groups then miss no record, however late they notice and whatever their offset reset policy.
/// A group is skipped if its new offsets don't fit in the table.
fn begin_at_start(table: &mut GroupTable, topic: &TopicName, partitions: Range<u32>) {
    let start = GroupOffset {
        offset: 0,
        metadata: None,
        committed_at: table.time_last,
        kafka: KafkaFields::default(),
    };
    for group in table.groups.values_mut() {
        let mut known = group.offsets.range((topic.clone(), 0)..(topic.clone(), u32::MAX));
        if known.next().is_none() && !group.consumer_group.subscribes(topic) {
            continue;
        }
        let keys = partitions.clone().map(|partition| (topic.clone(), partition));
        let new = keys.filter(|key| !group.offsets.contains_key(key));
        let new: Vec<_> = new.map(|key| (key, start.clone())).collect();
        let bytes = new.iter().map(|(key, offset)| offset_bytes(key, offset)).sum::<usize>();
        if table.bytes + bytes <= GROUP_TABLE_BYTES_MAX {
            table.bytes += bytes;
            group.offsets.extend(new);
        }
    }
}

/// Handles a re-created topic: deletes the old offsets of the groups that it is assigned in.
fn forget_recreated_topic(table: &mut GroupTable, topic: &TopicName) {
    // Bound offsets may be those of the new topic, and are deleted by their incarnation.
    if table.incarnations.contains_key(topic) {
        return;
    }
    for group in table
        .groups
        .values_mut()
        .filter(|group| group.consumer_group.assignments.contains_key(topic))
    {
        group.offsets.retain(|key, offset| {
            let keep = key.0 != *topic;
            table.bytes -= if keep { 0 } else { offset_bytes(key, offset) };
            keep
        });
    }
}

impl Draft {
    /// The staged copy of a group, made on first use.
    fn consumer_group(&mut self, table: &GroupTable, group: &GroupName) -> &mut ConsumerGroup {
        let now = || table.consumer_group(group).cloned().unwrap_or_default();
        self.consumer_groups.entry(group.clone()).or_insert_with(now)
    }

    /// Recomputes a group's target assignment.
    fn retarget(&mut self, table: &GroupTable, group: &GroupName) {
        let topic_update = &self.topics;
        let partitions = |topic: &TopicName| {
            let known = || table.topics.get(topic).copied();
            Some(topic_update.get(topic).copied().unwrap_or_else(known)?.partitions)
        };
        if let Some(consumer_group) = self.consumer_groups.get_mut(group) {
            consumer_group.retarget(partitions);
        }
    }

    /// Stages a topic update, unless the table has newer metadata.
    fn learn(&mut self, table: &GroupTable, topic_update: &TopicUpdate) {
        if topic_update.metadata_index < table.metadata_index {
            return;
        }
        self.metadata_index = topic_update.metadata_index;
        for (topic, fact) in &topic_update.topics {
            if table.topics.get(topic) != fact.as_ref() {
                self.topics.insert(topic.clone(), *fact);
            }
        }
        self.restage(table);
    }

    /// Reassigns every group that uses one of the changed topics.
    fn restage(&mut self, table: &GroupTable) {
        let mut changed: Vec<(TopicName, bool)> = Vec::with_capacity(self.topics.len());
        for (topic, fact) in &self.topics {
            let before = table.topics.get(topic);
            let is_same_topic = fact.is_some_and(|fact| {
                before.is_none_or(|before| {
                    before.id == fact.id && before.partitions <= fact.partitions
                })
            });
            changed.push((topic.clone(), is_same_topic));
        }
        for (name, group) in &table.groups {
            let uses = |topic: &TopicName| {
                group.consumer_group.assignments.contains_key(topic)
                    || group.consumer_group.subscribes(topic)
            };
            if !changed.iter().any(|(topic, _)| uses(topic)) {
                continue;
            }
            let consumer_group = self.consumer_group(table, name);
            for (topic, _) in changed.iter().filter(|(_, is_same_topic)| !is_same_topic) {
                consumer_group.withdraw(topic);
            }
            self.retarget(table, name);
        }
    }
}

/// Applies a heartbeat to the member that joined in `joined`.
fn update(
    consumer_group: &mut ConsumerGroup,
    joined: Generation,
    generation: Generation,
    heartbeat: &Heartbeat,
) {
    let member = consumer_group.members.get_mut(&joined).expect("it was judged to be there");
    member.away = false;
    if member.generation != heartbeat.generation {
        return;
    }
    if member.profile != heartbeat.profile {
        member.profile = heartbeat.profile.clone();
        // Bump the generation, so a delayed heartbeat can't restore the older subscription.
        member.generation = generation;
    }
    consumer_group.release(joined, &heartbeat.owned);
}

/// A known topic's size in the table's accounting, in bytes.
pub(super) fn topic_bytes(topic: &TopicName) -> usize {
    TOPIC_FACT_BYTES + topic.as_str().len()
}
