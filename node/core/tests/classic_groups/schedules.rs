//! Many clients of one group, which start, stop, hang, restart and lose answers, while the
//! coordinator's leader changes: no partition has two members in one generation, no generation
//! comes twice or falls, and once the faults end everybody alive has a share.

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

/// What a client waits for, or does.
#[derive(Debug, Clone, PartialEq)]
enum Doing {
    Joins(Option<Ticket>),
    Syncs(Ticket),
    /// It has its share, and was heard last at this time.
    Works(u64),
    Ended,
}

/// A consumer's process, as Kafka's clients do it.
#[derive(Debug)]
struct Process {
    name: String,
    instance: Option<String>,
    id: Option<MemberId>,
    generation: ClassicGeneration,
    learns_id_first: bool,
    can_skip: bool,
    doing: Doing,
    hangs_until_ms: u64,
    share: Vec<u8>,
}

struct World {
    random: Random,
    it: Coordinator,
    processes: Vec<Process>,
    started: u32,
    /// Who has each partition in each generation, by the name that a restart keeps.
    shares: BTreeMap<(ClassicGeneration, u8), String>,
    /// The members of each generation's meeting.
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
        join.member.instance = self.instance.as_ref().map(|it| it.parse().unwrap());
        join
    }

    fn refused(&mut self, error: JoinRoundError) {
        self.share.clear();
        self.doing = Doing::Joins(None);
        match error {
            JoinRoundError::MemberIdRequired(id) => self.id = Some(id),
            JoinRoundError::UnknownMember => self.id = None,
            JoinRoundError::InstanceFenced => self.doing = Doing::Ended,
            JoinRoundError::IllegalGeneration | JoinRoundError::Rebalancing => {}
            error => panic!("{} was refused: {error}", self.name),
        }
    }
}

/// Partitions in turn, by the members that the leader was told of.
fn shares_of(joined: &Joined) -> Vec<(MemberId, Bytes)> {
    let count = joined.members.len();
    let share = |place: usize| (0..PARTITIONS).filter(move |it| usize::from(*it) % count == place);
    let members = joined.members.iter().enumerate();
    members.map(|(place, (id, ..))| (id.clone(), share(place).collect())).collect()
}

impl World {
    fn new(seed: u64) -> World {
        let (random, it) = (Random(seed), Coordinator::new());
        let (processes, shares) = (Vec::new(), BTreeMap::new());
        World { random, it, processes, started: 0, shares, last: ClassicGeneration(0) }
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
            doing: Doing::Joins(None),
            hangs_until_ms: 0,
            share: Vec::new(),
        });
    }

    /// One client goes on.
    fn step(&mut self, place: usize, faults: bool) {
        let World { it, processes, random, shares, .. } = self;
        let process = &mut processes[place];
        if process.hangs_until_ms > it.now_ms {
            return;
        }
        let ticket = match process.doing.clone() {
            Doing::Ended => return,
            Doing::Joins(None) => {
                process.doing = Doing::Joins(Some(it.join(process.join())));
                return;
            }
            Doing::Works(heard_ms) if it.now_ms >= heard_ms + HEARTBEAT_MS => {
                let caller = process.caller();
                match it.join_rounds.hear(&group(), &caller, it.now_ms) {
                    Ok(()) => process.doing = Doing::Works(it.now_ms),
                    Err(error) => process.refused(error),
                }
                return;
            }
            Doing::Works(_) => return,
            Doing::Joins(Some(ticket)) | Doing::Syncs(ticket) => ticket,
        };
        let Some(reply) = it.reply(ticket) else { return };
        if faults && random.one_in(12) {
            // The connection broke before the answer came: it joins again.
            process.doing = Doing::Joins(None);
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
                    sync.assignments = shares_of(&joined);
                }
                process.doing = Doing::Syncs(it.ask(Request::Sync(sync)));
            }
            Reply::Synced(synced) => {
                let holder = process.instance.as_ref().unwrap_or(&process.name);
                for partition in &synced.assignment {
                    let key = (process.generation, *partition);
                    let other = shares.insert(key, holder.clone());
                    assert!(
                        other.as_ref().is_none_or(|other| other == holder),
                        "{other:?} and {holder} have partition {partition} in {key:?}"
                    );
                }
                process.share = synced.assignment.to_vec();
                process.doing = Doing::Works(it.now_ms);
            }
            Reply::Left(_) => panic!("nobody asked to leave"),
        }
    }

    /// Something happens to somebody.
    fn strike(&mut self) {
        let alive: Vec<usize> = (0..self.processes.len())
            .filter(|place| self.processes[*place].doing != Doing::Ended)
            .collect();
        let chosen = alive.get(usize::try_from(self.random.below(16)).unwrap()).copied();
        match (self.random.below(60), chosen) {
            (0..=1, _) if alive.len() < 9 => {
                let instance = self.random.one_in(3).then(|| format!("pod-{}", self.started));
                self.start(instance);
            }
            (2, Some(place)) => self.processes[place].doing = Doing::Ended,
            (3, Some(place)) => {
                let process = &mut self.processes[place];
                process.doing = Doing::Ended;
                if let Some(member) = process.id.take() {
                    let leaver = Leaver { member: Some(member), instance: None };
                    let _answer_lost = self.it.ask(Request::Leave(vec![leaver]));
                }
            }
            (4, Some(place)) => {
                // A restart; sometimes the old process goes on for a while.
                let instance = self.processes[place].instance.clone();
                if instance.is_none() || self.random.one_in(2) {
                    self.processes[place].doing = Doing::Ended;
                }
                self.start(instance);
            }
            (5, Some(place)) => {
                let until_ms = self.it.now_ms + self.random.below(15_000);
                self.processes[place].hangs_until_ms = until_ms;
            }
            (6, _) => self.fail_over(),
            (7, _) => self.it.commit_ms = self.random.below(1_500),
            (8, _) => self.lose_an_outcome(),
            _ => {}
        }
    }

    /// Commands on their way are lost or applied; whoever waits asks the new leader.
    fn fail_over(&mut self) {
        for (_, command) in std::mem::take(&mut self.it.proposals) {
            if self.random.one_in(2) {
                let _nobody_hears = self.it.apply(&GroupCommand::Classic(command));
            }
        }
        self.it.fail_over();
        for process in &mut self.processes {
            if let Doing::Joins(Some(_)) | Doing::Syncs(_) = process.doing {
                process.doing = Doing::Joins(None);
            }
        }
    }

    /// A command is applied, but nobody hears of it: it is proposed again.
    fn lose_an_outcome(&mut self) {
        if let Some((_, command)) = self.it.proposals.first().cloned() {
            let _lost = self.it.apply(&GroupCommand::Classic(command));
        }
    }

    fn look(&mut self) {
        self.it.look();
        if let Some(group) = self.it.table.classic(&group()) {
            assert!(group.generation >= self.last, "the generation fell");
            self.last = group.generation;
        }
    }

    fn run(&mut self) {
        for faults in [true, false] {
            for _ in 0..if faults { STEPS_OF_FAULTS } else { STEPS_OF_PEACE } {
                if faults {
                    self.strike();
                }
                for place in 0..self.processes.len() {
                    self.step(place, faults);
                }
                self.look();
            }
        }
        let alive = self.processes.iter().filter(|it| it.doing != Doing::Ended);
        let mut covered = BTreeSet::new();
        let mut count = 0;
        for process in alive {
            count += 1;
            assert!(matches!(process.doing, Doing::Works(_)), "not stable: {process:?}");
            assert_eq!(process.generation, self.last, "of an old generation: {process:?}");
            for partition in &process.share {
                assert!(covered.insert(*partition), "{partition} twice at the end");
            }
        }
        let all = if count == 0 { 0 } else { usize::from(PARTITIONS) };
        assert_eq!(covered.len(), all, "partitions of nobody's with {count} members");
        assert_eq!(self.it.table.member_count(&group()), count);
    }
}

/// Says how to repeat the run in which a check failed.
struct Repeat(u64);

impl Drop for Repeat {
    #[expect(clippy::print_stderr, reason = "whoever reads of the failure wants to repeat it")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let seed = self.0;
            eprintln!(
                "to repeat: {SEED}={seed} cargo test -p node-core --test classic_groups many"
            );
        }
    }
}

#[test]
fn many_clients_under_faults_share_each_generation_and_end_up_stable() {
    let chosen = std::env::var(SEED).ok().map(|seed| seed.parse().expect("a seed is a number"));
    let seeds = chosen.map_or(0..SEEDS, |seed: u64| seed..seed + 1);
    let (mut generations, mut started) = (0, 0);
    for seed in seeds {
        let _repeat = Repeat(seed);
        let mut world = World::new(seed);
        world.run();
        generations += u64::from(world.last.0);
        started += u64::from(world.started);
    }
    assert!(chosen.is_some() || (generations > 10 * SEEDS && started > 5 * SEEDS), "{generations}");
}
