//! Assigns partitions to the members of a consumer group: sticky and balanced, unless a member
//! requests [ranges](assign_ranges).
//!
//! Every partition of a topic goes to one of its subscribers, if it has any. Members with equal
//! subscriptions get equally many partitions, give or take one, and a member keeps its partitions
//! up to its fair share. So a change moves only what must move.
//!
//! The result is deterministic: members are ordered by the generation they joined in, topics by
//! name. With equal subscriptions the cost is O(partitions * log members). Balancing between
//! different subscriptions is best effort, with bounded work.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap, VecDeque};

use crate::ids::{Generation, TopicName};

/// The member assigned to each partition, by topic and partition number. A member is identified by
/// the generation it joined in.
pub type Plan = BTreeMap<TopicName, Vec<Option<Generation>>>;

/// The assignment strategy, under Kafka's names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Assignor {
    /// See [`assign`].
    #[default]
    Uniform,
    /// See [`assign_ranges`].
    Range,
}

/// The most pairs of classes that are compared while balancing. Only groups with very many
/// different subscriptions reach it, and are then balanced less well.
const PAIRS_COMPARED_MAX: usize = 20_000;
/// The most pairs of classes that are balanced. Each costs a pass over all partitions.
const PAIRS_BALANCED_MAX: usize = 64;

/// Computes the target assignment from `current`, which also defines the topics and their
/// partition counts. A holder that is not a member or not subscribed counts as no holder.
#[must_use]
pub fn assign(members: &BTreeMap<Generation, &BTreeSet<TopicName>>, current: &Plan) -> Plan {
    let mut state = AssignorState::of(members, current);
    state.keep(members, current);
    state.fill();
    state.balance_classes();
    for class in 0..state.classes.len() {
        state.split_class(class);
    }
    state.plan(current)
}

/// Splits each topic into consecutive ranges, one for each subscriber in the order of `members`;
/// the first ranges take the remainder. Topics with the same subscribers and equally many
/// partitions are therefore co-partitioned. Of `current`, only the numbers of partitions count.
#[must_use]
pub fn assign_ranges(members: &[(Generation, &BTreeSet<TopicName>)], current: &Plan) -> Plan {
    let mut plan = Plan::new();
    for (topic, holders) in current {
        let subscribers = members.iter().filter(|(_, topics)| topics.contains(topic));
        let subscribers: Vec<Generation> = subscribers.map(|(joined, _)| *joined).collect();
        let mut targets = Vec::with_capacity(holders.len());
        for (rank, joined) in subscribers.iter().enumerate() {
            let remainder = holders.len() % subscribers.len();
            let count = holders.len() / subscribers.len() + usize::from(rank < remainder);
            targets.extend(std::iter::repeat_n(Some(*joined), count));
        }
        targets.resize(holders.len(), None);
        plan.insert(topic.clone(), targets);
    }
    plan
}

/// Members with equal subscriptions, which can therefore exchange any partitions.
struct Class<'a> {
    topics: &'a BTreeSet<TopicName>,
    members: Vec<Generation>,
    /// The number of partitions in the class, whether or not they have a member yet.
    count: usize,
}

/// How far a partition has been assigned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Location {
    Nowhere,
    /// Assigned to a class, but not yet to one of its members.
    Class(usize),
    /// Assigned to the member at this index of [`AssignorState::members`].
    Member(usize),
}

struct Member {
    joined: Generation,
    class: usize,
}

struct Topic<'a> {
    name: &'a TopicName,
    /// The indexes of the classes that subscribe to the topic.
    classes: Vec<usize>,
    locations: Vec<Location>,
}

struct AssignorState<'a> {
    classes: Vec<Class<'a>>,
    /// In the order they joined.
    members: Vec<Member>,
    /// In the order of their names.
    topics: Vec<Topic<'a>>,
}

impl<'a> AssignorState<'a> {
    fn of(
        members: &BTreeMap<Generation, &'a BTreeSet<TopicName>>,
        current: &'a Plan,
    ) -> AssignorState<'a> {
        let mut numbers: BTreeMap<&BTreeSet<TopicName>, usize> = BTreeMap::new();
        let mut classes: Vec<Class<'a>> = Vec::new();
        let mut all = Vec::with_capacity(members.len());
        for (joined, topics) in members {
            let class = *numbers.entry(topics).or_insert(classes.len());
            if class == classes.len() {
                classes.push(Class { topics, members: Vec::new(), count: 0 });
            }
            classes[class].members.push(*joined);
            all.push(Member { joined: *joined, class });
        }
        let topics = current.iter().map(|(name, holders)| {
            let subscribes = |class: &usize| classes[*class].topics.contains(name);
            let classes = (0..classes.len()).filter(subscribes).collect();
            Topic { name, classes, locations: vec![Location::Nowhere; holders.len()] }
        });
        let topics = topics.collect();
        AssignorState { classes, members: all, topics }
    }

    /// Leaves each partition with its current holder, if that is still a subscribed member.
    fn keep(&mut self, members: &BTreeMap<Generation, &BTreeSet<TopicName>>, current: &Plan) {
        let numbers: BTreeMap<Generation, usize> = members.keys().copied().zip(0..).collect();
        for (topic, holders) in self.topics.iter_mut().zip(current.values()) {
            for (location, holder) in topic.locations.iter_mut().zip(holders) {
                let Some(number) = holder.and_then(|holder| numbers.get(&holder)) else { continue };
                let class = self.members[*number].class;
                if topic.classes.contains(&class) {
                    *location = Location::Member(*number);
                    self.classes[class].count += 1;
                }
            }
        }
    }

    /// Gives each unassigned partition to the class with the fewest partitions per member. Topics
    /// with the fewest subscribers go first.
    fn fill(&mut self) {
        let mut order: Vec<usize> = (0..self.topics.len()).collect();
        order.sort_by_key(|topic| {
            let classes = self.topics[*topic].classes.iter();
            classes.map(|class| self.classes[*class].members.len()).sum::<usize>()
        });
        for topic in order {
            let topic = &mut self.topics[topic];
            for location in
                topic.locations.iter_mut().filter(|location| **location == Location::Nowhere)
            {
                let least_loaded = topic.classes.iter().copied().reduce(|best, other| {
                    let a = &self.classes[best];
                    let b = &self.classes[other];
                    let better = (b.count + 1) * a.members.len() < (a.count + 1) * b.members.len();
                    if better { other } else { best }
                });
                let Some(class) = least_loaded else { continue };
                *location = Location::Class(class);
                self.classes[class].count += 1;
            }
        }
    }

    /// Moves partitions from classes with many per member to other classes that subscribe to them.
    fn balance_classes(&mut self) {
        let mut compared = 0;
        let mut balanced = 0;
        loop {
            let mut moved = false;
            for from in 0..self.classes.len() {
                for to in (0..self.classes.len()).filter(|to| *to != from) {
                    compared += 1;
                    if compared > PAIRS_COMPARED_MAX || balanced == PAIRS_BALANCED_MAX {
                        return;
                    }
                    let surplus = self.surplus(from, to);
                    if surplus > 0 && self.shift(from, to, surplus) {
                        balanced += 1;
                        moved = true;
                    }
                }
            }
            if !moved {
                return;
            }
        }
    }

    /// How many partitions `from` can give to `to` without ending up with fewer per member.
    fn surplus(&self, from: usize, to: usize) -> usize {
        let from = &self.classes[from];
        let to = &self.classes[to];
        let weighed_from = from.count * to.members.len();
        let weighed_to = to.count * from.members.len();
        weighed_from.saturating_sub(weighed_to) / (from.members.len() + to.members.len())
    }

    /// Moves up to `count` partitions to another class that subscribes to their topics: first those
    /// without a member, then those of the most loaded members. Returns whether any moved.
    fn shift(&mut self, from: usize, to: usize, count: usize) -> bool {
        let mut free: Vec<(usize, usize)> = Vec::new();
        let mut held: BTreeMap<usize, Vec<(usize, usize)>> = BTreeMap::new();
        let mut loads: BTreeMap<usize, usize> = BTreeMap::new();
        for (topic_number, topic) in self.topics.iter().enumerate() {
            let shared = topic.classes.contains(&to);
            for (partition, location) in topic.locations.iter().enumerate() {
                match *location {
                    Location::Class(class) if class == from && shared => {
                        free.push((topic_number, partition));
                    }
                    Location::Member(member) if self.members[member].class == from => {
                        *loads.entry(member).or_default() += 1;
                        if shared {
                            held.entry(member).or_default().push((topic_number, partition));
                        }
                    }
                    Location::Nowhere | Location::Class(_) | Location::Member(_) => {}
                }
            }
        }
        let mut most_loaded: BinaryHeap<(usize, usize)> =
            held.keys().map(|member| (loads[member], *member)).collect();
        let mut moved = 0;
        while moved < count {
            let partition = match free.pop() {
                Some(partition) => partition,
                None => {
                    let Some((load, member)) = most_loaded.pop() else { break };
                    let Some(partition) = held.get_mut(&member).and_then(Vec::pop) else {
                        continue;
                    };
                    most_loaded.push((load - 1, member));
                    partition
                }
            };
            self.topics[partition.0].locations[partition.1] = Location::Class(to);
            moved += 1;
        }
        self.classes[from].count -= moved;
        self.classes[to].count += moved;
        moved > 0
    }

    /// Splits a class's partitions evenly among its members. The remainder goes to the members that
    /// already have most, so that as little as possible moves.
    fn split_class(&mut self, class: usize) {
        let mut free: Vec<(usize, usize)> = Vec::new();
        let mut held: BTreeMap<usize, Vec<(usize, usize)>> = BTreeMap::new();
        for (number, member) in self.members.iter().enumerate() {
            if member.class == class {
                held.insert(number, Vec::new());
            }
        }
        for (topic_number, topic) in self.topics.iter().enumerate() {
            for (partition, location) in topic.locations.iter().enumerate() {
                match location {
                    Location::Class(owner) if *owner == class => {
                        free.push((topic_number, partition))
                    }
                    Location::Member(member) => {
                        if let Some(held) = held.get_mut(member) {
                            held.push((topic_number, partition));
                        }
                    }
                    Location::Nowhere | Location::Class(_) => {}
                }
            }
        }
        let share = self.classes[class].count / held.len();
        let greater = self.classes[class].count % held.len();
        let mut order: Vec<usize> = held.keys().copied().collect();
        order.sort_by_key(|member| (Reverse(held[member].len()), *member));
        let mut wanting: Vec<(usize, usize, usize)> = Vec::new();
        for (rank, member) in order.into_iter().enumerate() {
            let share = share + usize::from(rank < greater);
            let mine = held.remove(&member).expect("each member of the class is in it");
            let missing = share.saturating_sub(mine.len());
            free.extend(excess(mine, share));
            wanting.push((share - missing, member, missing));
        }
        self.distribute(free, wanting);
    }

    /// Distributes `free` partitions round-robin. `wanting` holds (current count, member, missing).
    fn distribute(
        &mut self,
        mut free: Vec<(usize, usize)>,
        mut wanting: Vec<(usize, usize, usize)>,
    ) {
        free.sort_unstable();
        wanting.sort_unstable();
        let mut queue: VecDeque<(usize, usize)> =
            wanting.into_iter().map(|(_, member, wants)| (member, wants)).collect();
        for (topic, partition) in free {
            let (member, wants) = loop {
                let next = queue.pop_front().expect("shares add up to what the class has");
                if next.1 > 0 {
                    break next;
                }
            };
            self.topics[topic].locations[partition] = Location::Member(member);
            queue.push_back((member, wants - 1));
        }
    }

    fn plan(&self, current: &Plan) -> Plan {
        let mut plan = current.clone();
        for topic in &self.topics {
            let holder = |location: &Location| match location {
                Location::Member(member) => Some(self.members[*member].joined),
                Location::Nowhere | Location::Class(_) => None,
            };
            plan.insert(topic.name.clone(), topic.locations.iter().map(holder).collect());
        }
        plan
    }
}

/// The partitions that a member must give up to keep `share`. Takes the highest partition of its
/// largest topic first, so that no topic concentrates on few members.
fn excess(held: Vec<(usize, usize)>, share: usize) -> Vec<(usize, usize)> {
    let mut surplus = held.len().saturating_sub(share);
    if surplus == 0 {
        return Vec::new();
    }
    let mut by_topic: BTreeMap<usize, Vec<usize>> = BTreeMap::new();
    for (topic, partition) in held {
        by_topic.entry(topic).or_default().push(partition);
    }
    let mut largest: BinaryHeap<(usize, usize)> =
        by_topic.iter().map(|(topic, partitions)| (partitions.len(), *topic)).collect();
    let mut given = Vec::with_capacity(surplus);
    while surplus > 0 {
        let (count, topic) = largest.pop().expect("a member has at least its surplus");
        let partition = by_topic.get_mut(&topic).and_then(Vec::pop);
        given.push((topic, partition.expect("counted above")));
        largest.push((count - 1, topic));
        surplus -= 1;
    }
    given
}
