//! Random schedules of joins, heartbeats, crashes, expiries, leaves, zombies and commits, with lost
//! responses, delayed duplicates and slow members, checked against the guarantees of
//! `docs/consumer-groups.md`. Some members are KIP-848 consumers, which send only changed fields.

use std::collections::{BTreeMap, BTreeSet};

use node_core::groups::sessions::Sessions;
use node_core::groups::{
    GroupCommand, GroupOutcome, GroupTable, Heartbeat, MemberProfile, TopicPartitions,
};
use node_core::ids::{Generation, TopicName};
use proptest::prelude::*;

use super::coordinator::{
    Coordinator, KafkaRequest, Response, commit, group, member, profile, topic, with_instance,
};
use super::steps::{Step, any_step};

const TOPICS: [&str; 3] = ["orders", "payments", "parcels"];

fn subscription(bits: u8) -> Vec<&'static str> {
    let chosen = (0..TOPICS.len()).filter(|index| bits & (1 << index) != 0);
    chosen.map(|index| TOPICS[index]).collect()
}

/// A consumer process's own view of its state.
#[derive(Debug, Clone)]
struct Process {
    id: String,
    profile: MemberProfile,
    generation: Generation,
    /// The partitions that it owns, with its position in each.
    positions: BTreeMap<(TopicName, u32), u64>,
    /// Revoked partitions that it is still consuming.
    giving_up: BTreeSet<(TopicName, u32)>,
    slow: bool,
    hangs: bool,
    /// The process knows that it has left the group permanently.
    ended: bool,
    /// `Some` for a KIP-848 consumer.
    kafka: Option<Known>,
}

/// The fields that the coordinator has acknowledged, which a KIP-848 consumer then omits.
#[derive(Debug, Clone, Default)]
struct Known {
    topics: Option<BTreeSet<TopicName>>,
    owned: Option<TopicPartitions>,
}

#[derive(Debug, Clone)]
enum Request {
    Own(Heartbeat),
    Kafka(KafkaRequest),
}

impl Process {
    fn owned(&self) -> TopicPartitions {
        let mut owned = TopicPartitions::new();
        for (topic, partition) in self.positions.keys() {
            owned.entry(topic.clone()).or_default().insert(*partition);
        }
        owned
    }
}

#[derive(Default)]
struct World {
    coordinator: Coordinator,
    processes: Vec<Process>,
    copies: Vec<Heartbeat>,
    started: usize,
    generations: BTreeMap<(String, Generation), Generation>,
    offsets: BTreeMap<(TopicName, u32), u64>,
}

impl World {
    fn new() -> World {
        let coordinator =
            Coordinator::with_topics(&[("orders", 4), ("payments", 3), ("parcels", 1)]);
        World { coordinator, ..World::default() }
    }

    fn choose(&self, who: u8) -> Option<usize> {
        let count = self.processes.len();
        (count > 0).then(|| usize::from(who) % count)
    }

    fn fresh_id(&mut self) -> String {
        self.started += 1;
        format!("m{}", self.started)
    }

    fn take(&mut self, step: &Step) {
        match *step {
            Step::Start { topics, instance, slow, kafka } => {
                self.start(topics, instance, slow);
                let process = self.processes.last_mut().expect("it was started");
                process.kafka = kafka.then(Known::default);
            }
            Step::Heartbeat { who, answer_lost } => {
                if let Some(who) = self.choose(who).filter(|who| !self.processes[*who].hangs) {
                    self.send_heartbeat(who, answer_lost);
                }
            }
            Step::Copy { who } => {
                // A KIP-848 consumer has one request in flight, on a connection that never
                // duplicates.
                if let Some(who) = self.choose(who).filter(|who| !self.processes[*who].ended)
                    && let Request::Own(heartbeat) = self.heartbeat(who)
                {
                    self.copies.push(heartbeat);
                }
            }
            Step::DeliverCopy { which } => {
                if !self.copies.is_empty() {
                    let which = usize::from(which) % self.copies.len();
                    // The process ignores this response.
                    let _ = self.coordinator.send_heartbeat(&self.copies[which].clone());
                }
            }
            Step::Resubscribe { who, topics } => {
                if let Some(who) = self.choose(who) {
                    let topics = subscription(topics);
                    self.processes[who].profile.topics = topics.into_iter().map(topic).collect();
                }
            }
            Step::FinishGivingUp { who } => {
                if let Some(who) = self.choose(who) {
                    self.finish_giving_up(who);
                }
            }
            Step::Leave { who, stays } => self.leave(who, stays),
            Step::Hang { who } => {
                if let Some(who) = self.choose(who) {
                    self.processes[who].hangs = true;
                }
            }
            Step::Expire { who } => {
                if let Some(who) = self.choose(who) {
                    self.coordinator.expire(&self.processes[who].id.clone());
                }
            }
            Step::Consume { who } => {
                if let Some(who) = self.choose(who) {
                    self.processes[who].positions.values_mut().for_each(|position| *position += 1);
                }
            }
            Step::Commit { who } => {
                if let Some(who) = self.choose(who) {
                    self.commit(who);
                }
            }
            Step::Grow { topic } => {
                let name = TOPICS[usize::from(topic)];
                let fact = self.coordinator.topics[&super::coordinator::topic(name)];
                self.coordinator.make_topic(name, fact.partitions + 1);
            }
            Step::Recreate { topic } => self.recreate(TOPICS[usize::from(topic)]),
            Step::UpdateTopics => {
                self.coordinator.update_topics();
            }
            Step::Restore => self.restore(),
        }
    }

    fn restore(&mut self) {
        let snapshot = self.coordinator.table.encode_snapshot();
        let restored = GroupTable::decode_snapshot(snapshot).unwrap();
        assert_eq!(restored, self.coordinator.table, "with its account of bytes");
        self.coordinator.table = restored;
        // Simulates a leader change, which loses all sessions. KIP-848 consumers then get an error,
        // after which they send every field.
        self.coordinator.sessions = Sessions::default();
        for known in self.processes.iter_mut().filter_map(|process| process.kafka.as_mut()) {
            *known = Known::default();
        }
    }

    fn start(&mut self, topics: u8, instance: Option<u8>, slow: bool) {
        let topics = subscription(topics);
        let profile = match instance {
            None => profile(&topics),
            Some(number) => with_instance(&format!("i{number}"), &topics),
        };
        let id = self.fresh_id();
        self.processes.push(Process {
            id,
            profile,
            generation: Generation(0),
            positions: BTreeMap::new(),
            giving_up: BTreeSet::new(),
            slow,
            hangs: false,
            ended: false,
            kafka: None,
        });
    }

    fn heartbeat(&self, who: usize) -> Request {
        let Process { id, generation, profile, .. } = &self.processes[who];
        let owned = self.processes[who].owned();
        let Some(known) = &self.processes[who].kafka else {
            return Request::Own(self.coordinator.heartbeat(
                id,
                *generation,
                profile.clone(),
                owned,
            ));
        };
        Request::Kafka(KafkaRequest {
            id: id.clone(),
            generation: *generation,
            profile: (known.topics.as_ref() != Some(&profile.topics)).then(|| profile.clone()),
            owned: (known.owned.as_ref() != Some(&owned)).then_some(owned),
        })
    }

    fn deliver(&mut self, request: &Request) -> Result<Response, GroupOutcome> {
        match request {
            Request::Own(heartbeat) => self.coordinator.send_heartbeat(heartbeat),
            Request::Kafka(request) => self.coordinator.send_kafka_heartbeat(request),
        }
    }

    fn send_heartbeat(&mut self, who: usize, answer_lost: bool) {
        if self.processes[who].ended {
            return;
        }
        let response = self.deliver(&self.heartbeat(who));
        let process = &mut self.processes[who];
        if let Some(known) = &mut process.kafka {
            *known = Known::default();
        }
        if answer_lost {
            return;
        }
        let fresh_id = self.fresh_id();
        let process = &mut self.processes[who];
        if process.kafka.is_some() && response.is_ok() {
            let topics = process.profile.topics.clone();
            let owned = process.owned();
            process.kafka = Some(Known { topics: Some(topics), owned: Some(owned) });
        }
        match response {
            Err(outcome) => {
                // The process was removed: it drops its partitions, and rejoins unless it was
                // fenced.
                process.positions.clear();
                process.giving_up.clear();
                process.generation = Generation(0);
                if process.kafka.is_none() {
                    process.id = fresh_id;
                }
                process.ended = outcome == GroupOutcome::InstanceFenced;
            }
            Ok((generation, assigned)) => {
                assert!(generation >= process.generation);
                process.generation = generation;
                let assigned: BTreeSet<(TopicName, u32)> = assigned
                    .into_iter()
                    .flat_map(|(topic, numbers)| {
                        numbers.into_iter().map(move |number| (topic.clone(), number))
                    })
                    .collect();
                for key in &assigned {
                    let begin = self.coordinator.table.offset(&group(), &key.0, key.1);
                    let begin = begin.map_or(0, |offset| offset.offset);
                    process.positions.entry(key.clone()).or_insert(begin);
                }
                let owned = process.positions.keys();
                process.giving_up =
                    owned.filter(|partition| !assigned.contains(partition)).cloned().collect();
                if !process.slow {
                    self.finish_giving_up(who);
                }
            }
        }
    }

    fn finish_giving_up(&mut self, who: usize) {
        let process = &mut self.processes[who];
        for key in std::mem::take(&mut process.giving_up) {
            process.positions.remove(&key);
        }
    }

    fn leave(&mut self, who: u8, stays: bool) {
        let Some(who) = self.choose(who) else { return };
        let process = &mut self.processes[who];
        if process.hangs || process.ended {
            return;
        }
        (process.ended, process.positions) = (true, BTreeMap::new());
        let id = process.id.clone();
        self.coordinator.leave(&id, stays);
    }

    /// Deletes and re-creates a topic, and updates the table. The consumers may not know yet.
    fn recreate(&mut self, name: &'static str) {
        self.coordinator.delete_topic(name);
        self.coordinator.make_topic(name, 2);
        self.coordinator.update_topics();
        self.coordinator.apply(GroupCommand::ForgetTopic { topic: topic(name) });
        self.coordinator.update_topics();
        self.offsets.retain(|key, _| key.0 != topic(name));
        for process in &mut self.processes {
            process.positions.retain(|key, _| key.0 != topic(name));
            process.giving_up.retain(|key| key.0 != topic(name));
            // KIP-848 identifies topics by id, so the consumer has reported nothing for the new
            // one.
            if let Some(owned) = process.kafka.as_mut().and_then(|known| known.owned.as_mut()) {
                owned.remove(&topic(name));
            }
        }
    }

    /// Whether the table has the process as a member, under its id and since a generation that it
    /// knows. A delayed duplicate of its join may have created another member with that id.
    fn is_member(&self, process: &Process) -> bool {
        let consumer_group = self.coordinator.table.consumer_group(&group());
        let found =
            consumer_group.and_then(|consumer_group| consumer_group.member(&member(&process.id)));
        found.is_some_and(|(joined, _)| joined <= process.generation)
    }

    fn commit(&mut self, who: usize) {
        let process = self.processes[who].clone();
        for ((topic, partition), position) in &process.positions {
            let offset = [(topic.as_str(), *partition, *position)];
            let outcome = self.coordinator.commit(Some((&process.id, process.generation)), &offset);
            let accepted = outcome == GroupOutcome::Committed;
            assert_eq!(accepted, self.is_member(&process), "{process:?}: {outcome:?}");
            if accepted {
                self.offsets.insert((topic.clone(), *partition), *position);
            }
        }
    }

    fn check(&mut self) {
        self.check_owners();
        self.check_generations();
        for ((topic, partition), offset) in &self.offsets {
            let kept = self.coordinator.offset(topic.as_str(), *partition);
            assert_eq!(kept, Some(*offset), "of {topic}/{partition}");
        }
    }

    /// Asserts that a member owns the partitions it consumes, and that at most one process can
    /// commit.
    fn check_owners(&self) {
        let mut committers: BTreeMap<&(TopicName, u32), &str> = BTreeMap::new();
        for process in &self.processes {
            for key in process.positions.keys() {
                let topic = key.0.as_str();
                let partition = key.1;
                let by = Some((process.id.as_str(), process.generation));
                let try_it = GroupCommand::Commit(commit(by, &[(topic, partition, u64::MAX)]));
                let index = self.coordinator.entries + 1;
                let at = node_core::position::RaftPosition { term: 1, index };
                let outcome = self.coordinator.table.clone().apply(at, &try_it);
                assert_eq!(outcome == GroupOutcome::Committed, self.is_member(process));
                if outcome == GroupOutcome::Committed {
                    let other = committers.insert(key, &process.id);
                    assert_eq!(other, None, "{key:?} has two owners");
                }
            }
        }
    }

    fn check_generations(&mut self) {
        let Some(consumer_group) = self.coordinator.table.consumer_group(&group()) else { return };
        for (joined, member) in consumer_group.members() {
            let key = (member.id.to_string(), *joined);
            let before = self.generations.insert(key, member.generation);
            assert!(before.is_none_or(|before| before <= member.generation));
            assert!(
                *joined <= member.generation && member.generation <= consumer_group.generation()
            );
        }
    }

    /// Expires members without a live process.
    fn expire_the_silent(&mut self) {
        let members = self
            .coordinator
            .table
            .consumer_group(&group())
            .map(|consumer_group| consumer_group.members().clone());
        for gone in members.into_iter().flatten().map(|(_, member)| member.id) {
            let lives =
                |process: &Process| process.id == gone.as_str() && !process.hangs && !process.ended;
            if !self.processes.iter().any(lives) {
                self.coordinator.expire(gone.as_str());
            }
        }
    }

    /// Runs without faults until stable: hung members are expired, and the others send heartbeats.
    fn settle(&mut self) {
        self.coordinator.update_topics();
        for process in self.processes.iter_mut().filter(|process| process.hangs || process.ended) {
            process.positions.clear();
        }
        let live: Vec<usize> = (0..self.processes.len())
            .filter(|who| !self.processes[*who].hangs && !self.processes[*who].ended)
            .collect();
        for _ in 0..10 {
            self.expire_the_silent();
            for who in &live {
                self.send_heartbeat(*who, false);
                self.finish_giving_up(*who);
                self.check();
            }
        }
        // Fenced processes have noticed by now.
        let ids: BTreeSet<&str> = live
            .iter()
            .map(|who| &self.processes[*who])
            .filter(|process| !process.ended)
            .map(|process| process.id.as_str())
            .collect();
        let Some(consumer_group) = self.coordinator.table.consumer_group(&group()) else {
            assert!(ids.is_empty());
            return;
        };
        assert!(consumer_group.is_settled(), "{consumer_group:?}");
        let members: BTreeSet<&str> =
            consumer_group.members().values().map(|member| member.id.as_str()).collect();
        assert_eq!(members, ids);
        let mut classes: BTreeMap<&BTreeSet<TopicName>, Vec<usize>> = BTreeMap::new();
        for process in self.processes.iter().filter(|process| ids.contains(process.id.as_str())) {
            let (joined, member) = consumer_group.member(&member(&process.id)).unwrap();
            assert_eq!(process.owned(), consumer_group.assigned(joined));
            assert_eq!(
                (process.generation, &process.profile),
                (member.generation, &member.profile)
            );
            let class = classes.entry(&member.profile.topics).or_default();
            class.push(process.positions.len());
        }
        for counts in classes.values() {
            assert!(counts.iter().max().unwrap() - counts.iter().min().unwrap() <= 1);
        }
        self.check_complete();
    }

    fn check_complete(&self) {
        let consumer_group = self.coordinator.consumer_group();
        for (topic, fact) in &self.coordinator.topics {
            let wanted = consumer_group
                .members()
                .values()
                .any(|member| member.profile.topics.contains(topic));
            let assignments = consumer_group.assignments().get(topic).map_or(0, Vec::len);
            let partitions = usize::try_from(fact.partitions).unwrap();
            assert_eq!(assignments, if wanted { partitions } else { 0 }, "{topic}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 150, ..ProptestConfig::default() })]

    #[test]
    fn the_promise_holds_in_every_schedule(
        steps in proptest::collection::vec(any_step(), 1..120),
    ) {
        let mut world = World::new();
        for step in &steps {
            world.take(step);
            world.check();
        }
        world.settle();
    }
}
