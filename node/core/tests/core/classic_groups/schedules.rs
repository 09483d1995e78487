//! Random schedules of one group's clients, which start, stop, hang, restart and lose responses,
//! while the coordinator's leader changes. No partition has two owners in one generation, no
//! generation repeats or decreases, and every live member has an assignment once the faults end.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use node_core::groups::GroupCommand;
use node_core::groups::classic::ClassicGeneration;
use node_core::groups::classic::join_rounds::{
    Caller, Join, JoinRoundError, Joined, Leaver, Reply, Request, Ticket,
};
use node_core::ids::MemberId;

use super::coordinator::{Coordinator, group, join, sync_of};

const SEED: &str = "CLASSIC_GROUPS_SEED";
const SEEDS: u64 = 100;
const PARTITIONS: u8 = 12;
const STEPS_OF_FAULTS: u32 = 800;
const STEPS_OF_PEACE: u32 = 600;
const HEARTBEAT_MS: u64 = 3_000;

/// SplitMix64.
struct Random(u64);

impl Random {
    fn below(&mut self, end: u64) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut bits = self.0;
        bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (bits ^ (bits >> 31)) % end
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.below(count) == 0
    }
}

/// A client's current state.
#[derive(Debug, Clone, PartialEq)]
enum ClientState {
    Joins(Option<Ticket>),
    Syncs(Ticket),
    /// The client has its assignment, and sent its last heartbeat at this time.
    Works(u64),
    Ended,
}

/// A consumer process that behaves like Kafka's clients.
#[derive(Debug)]
struct Process {
    name: String,
    instance: Option<String>,
    id: Option<MemberId>,
    generation: ClassicGeneration,
    learns_id_first: bool,
    can_skip: bool,
    state: ClientState,
    hangs_until_ms: u64,
    assignment: Vec<u8>,
}

struct World {
    random: Random,
    coordinator: Coordinator,
    processes: Vec<Process>,
    started: u32,
    /// The owner of each partition in each generation, by a name that survives restarts.
    assignments: BTreeMap<(ClassicGeneration, u8), String>,
    /// The latest generation seen.
    last: ClassicGeneration,
}

impl Process {
    fn caller(&self) -> Caller {
        let id = self.id.clone().expect("it was told its id with the generation");
        let instance = self.join().member.instance;
        Caller { member: id, instance, generation: self.generation }
    }

    fn join(&self) -> Join {
        let mut join = join(&self.name, None);
        join.known_as.clone_from(&self.id);
        join.learns_id_first = self.learns_id_first;
        join.can_skip = self.can_skip;
        join.member.instance = self.instance.as_ref().map(|instance| instance.parse().unwrap());
        join
    }

    fn refused(&mut self, error: JoinRoundError) {
        self.assignment.clear();
        self.state = ClientState::Joins(None);
        match error {
            JoinRoundError::MemberIdRequired(id) => self.id = Some(id),
            JoinRoundError::UnknownMember => self.id = None,
            JoinRoundError::InstanceFenced => self.state = ClientState::Ended,
            JoinRoundError::IllegalGeneration | JoinRoundError::Rebalancing => {}
            error => panic!("{} was refused: {error}", self.name),
        }
    }
}

/// Assigns partitions round-robin to the members in the leader's JoinGroup response.
fn assignments_of(joined: &Joined) -> Vec<(MemberId, Bytes)> {
    let count = joined.members.len();
    let assignment = |index: usize| {
        (0..PARTITIONS).filter(move |partition| usize::from(*partition) % count == index)
    };
    let members = joined.members.iter().enumerate();
    members.map(|(index, (id, ..))| (id.clone(), assignment(index).collect())).collect()
}

impl World {
    fn new(seed: u64) -> World {
        let random = Random(seed);
        let coordinator = Coordinator::new();
        let processes = Vec::new();
        let assignments = BTreeMap::new();
        World {
            random,
            coordinator,
            processes,
            started: 0,
            assignments,
            last: ClassicGeneration(0),
        }
    }

    fn start(&mut self, instance: Option<String>) {
        self.started += 1;
        self.processes.push(Process {
            name: format!("m{}", self.started),
            instance,
            id: None,
            generation: ClassicGeneration(0),
            learns_id_first: self.random.one_in(2),
            can_skip: self.random.one_in(2),
            state: ClientState::Joins(None),
            hangs_until_ms: 0,
            assignment: Vec::new(),
        });
    }

    /// Advances one client by one step.
    fn step(&mut self, index: usize, faults: bool) {
        let World { coordinator, processes, random, assignments, .. } = self;
        let process = &mut processes[index];
        if process.hangs_until_ms > coordinator.now_ms {
            return;
        }
        let ticket = match process.state.clone() {
            ClientState::Ended => return,
            ClientState::Joins(None) => {
                process.state = ClientState::Joins(Some(coordinator.join(process.join())));
                return;
            }
            ClientState::Works(heard_ms) if coordinator.now_ms >= heard_ms + HEARTBEAT_MS => {
                let caller = process.caller();
                match coordinator.join_rounds.heartbeat(&group(), &caller, coordinator.now_ms) {
                    Ok(()) => process.state = ClientState::Works(coordinator.now_ms),
                    Err(error) => process.refused(error),
                }
                return;
            }
            ClientState::Works(_) => return,
            ClientState::Joins(Some(ticket)) | ClientState::Syncs(ticket) => ticket,
        };
        let Some(reply) = coordinator.reply(ticket) else { return };
        if faults && random.one_in(12) {
            // The connection broke before the response arrived, so the client rejoins.
            process.state = ClientState::Joins(None);
            return;
        }
        match reply {
            Reply::Refused(error) => process.refused(error),
            Reply::Joined(joined) => {
                assert!(joined.generation >= process.generation, "{} went back", process.name);
                process.id = Some(joined.member.clone());
                process.generation = joined.generation;
                let mut sync = sync_of(process.caller());
                if joined.leader == joined.member && !joined.skip_assignment {
                    sync.assignments = assignments_of(&joined);
                }
                process.state = ClientState::Syncs(coordinator.handle_request(Request::Sync(sync)));
            }
            Reply::Synced(synced) => {
                let holder = process.instance.as_ref().unwrap_or(&process.name);
                for partition in &synced.assignment {
                    let key = (process.generation, *partition);
                    let other = assignments.insert(key, holder.clone());
                    assert!(
                        other.as_ref().is_none_or(|other| other == holder),
                        "{other:?} and {holder} have partition {partition} in {key:?}"
                    );
                }
                process.assignment = synced.assignment.to_vec();
                process.state = ClientState::Works(coordinator.now_ms);
            }
            Reply::Left(_) => panic!("nobody asked to leave"),
        }
    }

    /// Injects a random fault.
    fn inject_fault(&mut self) {
        let alive: Vec<usize> = (0..self.processes.len())
            .filter(|index| self.processes[*index].state != ClientState::Ended)
            .collect();
        let chosen = alive.get(usize::try_from(self.random.below(16)).unwrap()).copied();
        match (self.random.below(60), chosen) {
            (0..=1, _) if alive.len() < 9 => {
                let instance = self.random.one_in(3).then(|| format!("pod-{}", self.started));
                self.start(instance);
            }
            (2, Some(index)) => self.processes[index].state = ClientState::Ended,
            (3, Some(index)) => {
                let process = &mut self.processes[index];
                process.state = ClientState::Ended;
                if let Some(member) = process.id.take() {
                    let leaver = Leaver { member: Some(member), instance: None };
                    let _answer_lost =
                        self.coordinator.handle_request(Request::Leave(vec![leaver]));
                }
            }
            (4, Some(index)) => {
                // A restart; sometimes the old process goes on for a while.
                let instance = self.processes[index].instance.clone();
                if instance.is_none() || self.random.one_in(2) {
                    self.processes[index].state = ClientState::Ended;
                }
                self.start(instance);
            }
            (5, Some(index)) => {
                let until_ms = self.coordinator.now_ms + self.random.below(15_000);
                self.processes[index].hangs_until_ms = until_ms;
            }
            (6, _) => self.fail_over(),
            (7, _) => self.coordinator.commit_ms = self.random.below(1_500),
            (8, _) => self.lose_an_outcome(),
            _ => {}
        }
    }

    /// Changes the leader: commands in flight are lost or applied, and waiting clients retry.
    fn fail_over(&mut self) {
        for (_, command) in std::mem::take(&mut self.coordinator.proposals) {
            if self.random.one_in(2) {
                let _nobody_hears = self.coordinator.apply(&GroupCommand::Classic(command));
            }
        }
        self.coordinator.fail_over();
        for process in &mut self.processes {
            if let ClientState::Joins(Some(_)) | ClientState::Syncs(_) = process.state {
                process.state = ClientState::Joins(None);
            }
        }
    }

    /// Applies a command but loses its outcome, so it is proposed again.
    fn lose_an_outcome(&mut self) {
        if let Some((_, command)) = self.coordinator.proposals.first().cloned() {
            let _lost = self.coordinator.apply(&GroupCommand::Classic(command));
        }
    }

    fn tick(&mut self) {
        self.coordinator.tick();
        if let Some(group) = self.coordinator.table.classic(&group()) {
            assert!(group.generation >= self.last, "the generation fell");
            self.last = group.generation;
        }
    }

    fn run(&mut self) {
        for faults in [true, false] {
            for _ in 0..if faults { STEPS_OF_FAULTS } else { STEPS_OF_PEACE } {
                if faults {
                    self.inject_fault();
                }
                for index in 0..self.processes.len() {
                    self.step(index, faults);
                }
                self.tick();
            }
        }
        let alive = self.processes.iter().filter(|process| process.state != ClientState::Ended);
        let mut covered = BTreeSet::new();
        let mut count = 0;
        for process in alive {
            count += 1;
            assert!(matches!(process.state, ClientState::Works(_)), "not stable: {process:?}");
            assert_eq!(process.generation, self.last, "of an old generation: {process:?}");
            for partition in &process.assignment {
                assert!(covered.insert(*partition), "{partition} twice at the end");
            }
        }
        let all = if count == 0 { 0 } else { usize::from(PARTITIONS) };
        assert_eq!(covered.len(), all, "partitions of nobody's with {count} members");
        assert_eq!(self.coordinator.table.member_count(&group()), count);
    }
}

/// Prints the command that repeats a failed run.
struct Repeat(u64);

impl Drop for Repeat {
    #[expect(clippy::print_stderr, reason = "whoever reads of the failure wants to repeat it")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let seed = self.0;
            eprintln!(
                "to repeat: {SEED}={seed} cargo test -p node-core --test core \
                 classic_groups::schedules"
            );
        }
    }
}

#[test]
fn many_clients_under_faults_share_each_generation_and_end_up_stable() {
    let chosen = std::env::var(SEED).ok().map(|seed| seed.parse().expect("a seed is a number"));
    let seeds = chosen.map_or(0..SEEDS, |seed: u64| seed..seed + 1);
    let mut generations = 0;
    let mut started = 0;
    for seed in seeds {
        let _repeat = Repeat(seed);
        let mut world = World::new(seed);
        world.run();
        generations += u64::from(world.last.0);
        started += u64::from(world.started);
    }
    assert!(chosen.is_some() || (generations > 10 * SEEDS && started > 5 * SEEDS), "{generations}");
}
