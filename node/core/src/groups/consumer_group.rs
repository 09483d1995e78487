//! The members of one consumer group, and the assignment of its partitions.
//!
//! Each partition of a subscribed topic has a target (the member that should own it) and an owner
//! (the member that does). Invariant: a partition has at most one owner, by construction. An owner
//! that is not the target is revoking the partition, and may commit until it has released it.
//!
//! Members are identified by the generation they joined in, so a member id that returns after its
//! expiry is a new member. Requests are validated in `membership.rs`.

use std::collections::{BTreeMap, BTreeSet};

use super::assignor::{self, Assignor, Plan};
use super::kafka::KafkaMember;
use crate::ids::{Generation, InstanceId, MemberId, TopicName};
use crate::time::EntryTime;
use crate::zoo::{self, Bug};

/// The fixed overhead of a member in the table's size accounting.
const MEMBER_BYTES: usize = 192;
/// The fixed overhead of each subscribed or assigned topic.
const TOPIC_BYTES: usize = 48;
/// The size of one partition's assignment.
const ASSIGNMENT_BYTES: usize = 32;

/// Partitions by topic.
pub type TopicPartitions = BTreeMap<TopicName, BTreeSet<u32>>;

/// The members of one group and their partition assignments.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ConsumerGroup {
    pub(super) generation: Generation,
    /// The members, keyed by the generation each joined in.
    pub(super) members: BTreeMap<Generation, GroupMember>,
    /// An index derived from `members`.
    pub(super) ids: BTreeMap<MemberId, Generation>,
    pub(super) assignments: BTreeMap<TopicName, Vec<PartitionAssignment>>,
}

/// One member of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GroupMember {
    /// The id that the member's process chose for itself.
    pub id: MemberId,
    pub profile: MemberProfile,
    /// `Some` for a KIP-848 consumer.
    pub kafka: Option<KafkaMember>,
    /// The generation in which its assignment or subscription last changed.
    pub generation: Generation,
    /// The coordinator's time when it joined.
    pub joined_at: EntryTime,
    /// A static member that has left temporarily, and keeps its partitions until its session ends.
    pub away: bool,
}

/// The partitions of one member.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MemberPartitions {
    /// As [`ConsumerGroup::assigned`].
    pub assigned: TopicPartitions,
    /// As [`ConsumerGroup::giving_up`].
    pub giving_up: TopicPartitions,
    /// As [`ConsumerGroup::waiting_for`].
    pub waiting_for: TopicPartitions,
}

/// The subscription and settings that a member sends with each heartbeat.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberProfile {
    /// The id of a static member, which it keeps across restarts.
    pub instance: Option<InstanceId>,
    /// Describes the client program and its host, for display.
    pub client: String,
    /// The session timeout, within [`crate::limits::SESSION_MS`].
    pub session_ms: u32,
    /// How long the member may take to release a partition, within [`crate::limits::REBALANCE_MS`].
    pub rebalance_ms: u32,
    /// The subscription. Only a KIP-848 consumer may have an empty one.
    pub topics: BTreeSet<TopicName>,
}

/// The target and the current owner of one partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct PartitionAssignment {
    /// The member that should own the partition, by the generation it joined in.
    pub target: Option<Generation>,
    pub owner: Option<Ownership>,
}

/// A member's ownership of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Ownership {
    /// The member, by the generation it joined in.
    pub member: Generation,
    /// The generation in which the member got the partition.
    pub since: Generation,
    /// For a KIP-848 consumer that must release the partition: the generation that revoked it.
    pub revoked_in: Option<Generation>,
}

impl Ownership {
    fn new(member: Generation, since: Generation) -> Ownership {
        Ownership { member, since, revoked_in: None }
    }
}

impl PartitionAssignment {
    /// The owner, if it is also the target.
    fn kept(&self) -> Option<Ownership> {
        self.owner.filter(|owner| self.target == Some(owner.member))
    }

    fn is_given_up_by(&self, member: Generation) -> bool {
        self.target != Some(member) && self.owner.is_some_and(|owner| owner.member == member)
    }
}

impl ConsumerGroup {
    /// The generation of the group's last change.
    #[must_use]
    pub fn generation(&self) -> Generation {
        self.generation
    }

    /// The members, keyed by the generation each joined in.
    #[must_use]
    pub fn members(&self) -> &BTreeMap<Generation, GroupMember> {
        &self.members
    }

    /// The target and owner of each partition, by topic and partition number.
    #[must_use]
    pub fn assignments(&self) -> &BTreeMap<TopicName, Vec<PartitionAssignment>> {
        &self.assignments
    }

    /// `Range` if any member requests it, because that member may rely on co-partitioning.
    #[must_use]
    pub fn assignor(&self) -> Assignor {
        let mut kafka = self.members.values().filter_map(|member| member.kafka.as_ref());
        if kafka.any(|kafka| kafka.assignor == Assignor::Range) {
            Assignor::Range
        } else {
            Assignor::Uniform
        }
    }

    /// Whether every partition is owned by its target.
    #[must_use]
    pub fn is_settled(&self) -> bool {
        self.assignments.values().flatten().all(|assignment| assignment.kept().is_some())
    }

    /// A member by its id, with the generation it joined in.
    #[must_use]
    pub fn member(&self, id: &MemberId) -> Option<(Generation, &GroupMember)> {
        let joined = *self.ids.get(id)?;
        Some((joined, self.members.get(&joined)?))
    }

    pub(super) fn with_instance(
        &self,
        instance: &InstanceId,
    ) -> Option<(Generation, &GroupMember)> {
        let mut members = self.members.iter();
        let found = members.find(|(_, member)| member.profile.instance.as_ref() == Some(instance));
        found.map(|(joined, member)| (*joined, member))
    }

    /// The partitions that a member owns and keeps.
    #[must_use]
    pub fn assigned(&self, member: Generation) -> TopicPartitions {
        self.partitions(|assignment| {
            assignment.kept().is_some_and(|ownership| ownership.member == member)
        })
    }

    /// The partitions that a member still owns and must release.
    #[must_use]
    pub fn giving_up(&self, member: Generation) -> TopicPartitions {
        self.partitions(|assignment| assignment.is_given_up_by(member))
    }

    /// The partitions that a member will get once their owners release them.
    #[must_use]
    pub fn waiting_for(&self, member: Generation) -> TopicPartitions {
        self.partitions(|assignment| {
            assignment.target == Some(member) && assignment.kept().is_none()
        })
    }

    /// All members with their partitions, in the order of joining. Takes one pass over the
    /// assignments.
    pub fn members_with_partitions(
        &self,
    ) -> impl Iterator<Item = (&GroupMember, MemberPartitions)> {
        let mut all: BTreeMap<Generation, MemberPartitions> = BTreeMap::new();
        for (topic, assignments) in &self.assignments {
            for (number, assignment) in (0_u32..).zip(assignments) {
                let add = |partitions: &mut TopicPartitions| {
                    partitions.entry(topic.clone()).or_default().insert(number);
                };
                if let Some(owner) = assignment.kept() {
                    add(&mut all.entry(owner.member).or_default().assigned);
                    continue;
                }
                if let Some(owner) = assignment.owner {
                    add(&mut all.entry(owner.member).or_default().giving_up);
                }
                if let Some(target) = assignment.target {
                    add(&mut all.entry(target).or_default().waiting_for);
                }
            }
        }
        let members = self.members.iter();
        members.map(move |(joined, member)| (member, all.remove(joined).unwrap_or_default()))
    }

    fn partitions(&self, wanted: impl Fn(&PartitionAssignment) -> bool) -> TopicPartitions {
        let mut found = TopicPartitions::new();
        for (topic, assignments) in &self.assignments {
            let numbers: BTreeSet<u32> = (0..)
                .zip(assignments)
                .filter(|(_, assignment)| wanted(assignment))
                .map(|(number, _)| number)
                .collect();
            if !numbers.is_empty() {
                found.insert(topic.clone(), numbers);
            }
        }
        found
    }

    /// The current owner of a partition.
    #[must_use]
    pub fn owner(&self, topic: &TopicName, partition: u32) -> Option<Ownership> {
        let index = usize::try_from(partition).ok()?;
        self.assignments.get(topic)?.get(index)?.owner
    }

    pub(super) fn subscribes(&self, topic: &TopicName) -> bool {
        self.members.values().any(|member| member.profile.topics.contains(topic))
    }

    pub(super) fn add(&mut self, joined: Generation, member: GroupMember) {
        self.ids.insert(member.id.clone(), joined);
        self.members.insert(joined, member);
    }

    /// Removes a member and frees its partitions.
    pub(super) fn remove(&mut self, joined: Generation) {
        if let Some(member) = self.members.remove(&joined) {
            self.ids.remove(&member.id);
        }
        for assignment in self.assignments.values_mut().flatten() {
            if assignment.owner.is_some_and(|owner| owner.member == joined) {
                assignment.owner = None;
            }
            if assignment.target == Some(joined) {
                assignment.target = None;
            }
        }
    }

    /// Replaces a member. The new one inherits the partitions that the old one was to keep. Those
    /// being revoked become free, because the old process has ended or can no longer commit.
    pub(super) fn replace(&mut self, old: Generation, joined: Generation, member: GroupMember) {
        for assignment in self.assignments.values_mut().flatten() {
            if let Some(ownership) = assignment.owner.filter(|owner| owner.member == old) {
                let keeps = assignment.target == Some(ownership.member);
                assignment.owner = keeps.then_some(Ownership::new(joined, joined));
            }
            if assignment.target == Some(old) {
                assignment.target = Some(joined);
            }
        }
        self.remove(old);
        self.add(joined, member);
    }

    /// Whether `owned` shows that the member has released a revoked partition.
    pub(super) fn gave_up(&self, member: Generation, owned: &TopicPartitions) -> bool {
        self.assignments.iter().any(|(topic, assignments)| {
            let owned = owned.get(topic);
            (0..).zip(assignments).any(|(number, assignment): (u32, _)| {
                assignment.is_given_up_by(member)
                    && !owned.is_some_and(|owned| owned.contains(&number))
            })
        })
    }

    /// Frees the member's revoked partitions that are not in `owned`.
    pub(super) fn release(&mut self, member: Generation, owned: &TopicPartitions) {
        for (topic, assignments) in &mut self.assignments {
            let owned = owned.get(topic);
            for (number, assignment) in (0_u32..).zip(assignments) {
                if assignment.is_given_up_by(member)
                    && !owned.is_some_and(|owned| owned.contains(&number))
                {
                    assignment.owner = None;
                }
            }
        }
    }

    /// Frees the partitions that a member got after `acked`, the last generation it received. The
    /// member does not know of them yet, and gets them again if it is still their target.
    pub(super) fn free_unacknowledged(&mut self, member: Generation, acked: Generation) {
        for assignment in self.assignments.values_mut().flatten() {
            if assignment.owner.is_some_and(|owner| owner.member == member && owner.since > acked) {
                assignment.owner = None;
            }
        }
    }

    /// Drops a deleted topic's assignments at once, without waiting for their owners.
    pub(super) fn withdraw(&mut self, topic: &TopicName) {
        self.assignments.remove(topic);
    }

    /// Recomputes the targets, moving as little as possible. `partitions` returns a topic's
    /// partition count, or `None` if the topic does not exist.
    pub(super) fn retarget(&mut self, partitions: impl Fn(&TopicName) -> Option<u32>) {
        let mut current = Plan::new();
        for topic in self.members.values().flat_map(|member| &member.profile.topics) {
            let Some(count) = partitions(topic) else { continue };
            if current.contains_key(topic) {
                continue;
            }
            let assignments = self.assignments.entry(topic.clone()).or_default();
            let count = usize::try_from(count).expect("below TOPIC_PARTITIONS_MAX");
            assignments.resize(count.max(assignments.len()), PartitionAssignment::default());
            let subscribes = |member: &Generation| {
                let member = self.members.get(member);
                member.is_some_and(|member| member.profile.topics.contains(topic))
            };
            let holder = |assignment: &PartitionAssignment| {
                // If the target is gone, the owner may keep a partition that was being revoked.
                let owner = || assignment.owner.map(|owner| owner.member).filter(subscribes);
                assignment.target.filter(subscribes).or_else(owner)
            };
            current.insert(topic.clone(), assignments.iter().map(holder).collect());
        }
        let mut plan = self.plan(&current);
        for (topic, assignments) in &mut self.assignments {
            let targets = plan.remove(topic).unwrap_or_else(|| vec![None; assignments.len()]);
            for (assignment, target) in assignments.iter_mut().zip(targets) {
                assignment.target = target;
            }
        }
    }

    fn plan(&self, current: &Plan) -> Plan {
        let members = self.members.iter().map(|(joined, member)| (*joined, &member.profile.topics));
        match self.assignor() {
            Assignor::Uniform => assignor::assign(&members.collect(), current),
            Assignor::Range => {
                // Static members come first, ordered by instance id, so a restart moves nothing.
                let mut members: Vec<_> = members.collect();
                members.sort_by_key(|(joined, _)| {
                    let GroupMember { id, profile, .. } = &self.members[joined];
                    (profile.instance.is_none(), &profile.instance, id)
                });
                assignor::assign_ranges(&members, current)
            }
        }
    }

    /// Completes a change: gives free partitions to their targets, and sets `generation` on the
    /// group and on each member whose assignment differs from `before`.
    pub(super) fn settle(&mut self, generation: Generation, before: Option<&ConsumerGroup>) {
        let members = &self.members;
        let is_kafka = |member| members.get(&member).is_some_and(|member| member.kafka.is_some());
        for assignment in self.assignments.values_mut().flatten() {
            // A KIP-848 consumer that has just taken over owns nothing yet, so has nothing to
            // release.
            let is_new = |owner: &Ownership| owner.member == generation && is_kafka(owner.member);
            if assignment.kept().is_none() && assignment.owner.as_ref().is_some_and(is_new) {
                assignment.owner = None;
            }
            let is_stolen = zoo::is(Bug::TwoOwners) && assignment.kept().is_none();
            if assignment.owner.is_none() || is_stolen {
                assignment.owner =
                    assignment.target.map(|member| Ownership::new(member, generation));
            }
            if let Some(owner) = &mut assignment.owner {
                let is_revoked = assignment.target != Some(owner.member) && is_kafka(owner.member);
                owner.revoked_in = is_revoked.then(|| owner.revoked_in.unwrap_or(generation));
            }
        }
        self.assignments.retain(|_, assignments| {
            assignments.iter().any(|assignment| assignment.owner.is_some())
        });
        let mut changed: BTreeSet<Generation> = BTreeSet::new();
        let none = BTreeMap::new();
        let before = before.map_or(&none, |before| &before.assignments);
        for topic in before.keys().chain(self.assignments.keys()) {
            let was = before.get(topic).map_or(&[][..], Vec::as_slice);
            let is = self.assignments.get(topic).map_or(&[][..], Vec::as_slice);
            for index in 0..was.len().max(is.len()) {
                let kept = |assignments: &[PartitionAssignment]| {
                    assignments.get(index).and_then(PartitionAssignment::kept)
                };
                let was = kept(was);
                let is = kept(is);
                if was != is {
                    changed
                        .extend([was, is].into_iter().flatten().map(|ownership| ownership.member));
                }
            }
        }
        self.generation = generation;
        for (joined, member) in &mut self.members {
            if changed.contains(joined) {
                member.generation = generation;
            }
        }
    }

    /// The size in the table's accounting, in bytes.
    pub(super) fn bytes(&self) -> usize {
        let members: usize = self.members.values().map(GroupMember::bytes).sum();
        let topic_bytes = |(topic, assignments): (&TopicName, &Vec<PartitionAssignment>)| {
            TOPIC_BYTES + topic.as_str().len() + assignments.len() * ASSIGNMENT_BYTES
        };
        members + self.assignments.iter().map(topic_bytes).sum::<usize>()
    }
}

impl GroupMember {
    fn bytes(&self) -> usize {
        let profile = &self.profile;
        let instance_bytes =
            profile.instance.as_ref().map_or(0, |instance| instance.as_str().len());
        let topic_bytes = profile.topics.iter().map(|topic| TOPIC_BYTES + topic.as_str().len());
        // The id is stored twice: here and in the index.
        let texts = 2 * self.id.as_str().len() + instance_bytes + profile.client.len();
        let kafka_bytes = self.kafka.as_ref().map_or(0, KafkaMember::bytes);
        MEMBER_BYTES + texts + topic_bytes.sum::<usize>() + kafka_bytes
    }
}
