//! Runs one plan: builds the world and its clients, steps it to the end, and checks the history.
//!
//! A process can execute only one run, because some dependencies keep global or thread-local state.

use std::cell::Cell;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use tokio::sync::watch;

use crate::checkers::{
    check_all, checkpoints_rebuild_replicas, events_are_found, serves_after_healing,
};
use crate::effects;
use crate::history::Recorder;
use crate::log_lines::{LogObserver, LogSubscriber};
use crate::model::Pairs;
use crate::nemesis::{ClientHandles, FaultCounts, Nemesis};
use crate::observations::Observations;
use crate::operator::{self, Operator, ViolationSink};
use crate::plan::{KafkaPlan, Plan};
use crate::report::{self, Finding, Report};
use crate::trace::Trace;
use crate::violation::{LevelViolation, Violation};
use crate::workload::access::AccessWorkload;
use crate::workload::backup::BackupWorkload;
use crate::workload::compaction::CompactionWorkload;
use crate::workload::events::EventWorkload;
use crate::workload::everything::EverythingWorkload;
use crate::workload::one_order::OrderWorkload;
use crate::workload::rules::RuleWorkload;
use crate::workload::transactions::TransactionWorkload;
use crate::workload::{
    Phase, WaitGroup, Worker, aggregates, consume, groups, kafka, members, orders, produce, read,
    read_after_write, storm, targets, topics,
};
use crate::world::World;

/// A run fails if it continues for this much simulated time beyond the plan's duration.
const ENDS_WITHIN: Duration = Duration::from_secs(300);

#[derive(Debug, Clone)]
pub struct RunOptions {
    pub plan: Plan,
    /// Where the files of the run go.
    pub folder: PathBuf,
    /// Also write every event of the trace as text.
    pub trace_text: bool,
    /// Continue after a Raft safety violation, to see its effect on the clients.
    pub to_the_end: bool,
}

/// Runs a plan and writes its files. Violations are in the report; only I/O fails the call.
pub fn run(options: &RunOptions) -> io::Result<Report> {
    fs::create_dir_all(&options.folder)?;
    let trace = if options.trace_text {
        Trace::to_file(&options.folder.join("trace.txt"))?
    } else {
        Trace::new()
    };
    let notes = LogObserver::default();
    let lines = LogSubscriber::new(trace.clone(), notes.clone());
    let _lines = tracing::subscriber::set_default(lines);
    let plan = &options.plan;
    let mut simulation = Simulation::new(plan, trace.clone(), notes.clone());
    let mut faults = simulation.run_to_end(plan, options.to_the_end);
    effects::count(&mut faults, simulation.world.nodes(), &notes);
    simulation.world.count_versions(&mut faults);
    faults.count("batches sent again in storms", simulation.handles.clients.retries());

    let history = simulation.recorder.history();
    let mut violations = simulation.violation_sink.take();
    violations.extend(check_all(&Observations::of(&history)));
    for host in simulation.world.nodes().iter().filter(|host| host.is_up()) {
        match checkpoints_rebuild_replicas::check(host.label(), host.disk()) {
            Ok(compared) => faults.count("replicas rebuilt from checkpoints", compared),
            Err(violation) => violations.push(violation),
        }
    }
    if let Some(EventWorkload { observed, .. }) = &simulation.event_workload {
        let observed = observed.borrow();
        faults.count("answers of indexes and filters", observed.results.len() as u64);
        violations.extend(events_are_found::check(&observed));
    }
    if plan.has_transactions {
        violations.extend(simulation.transactions.check(&mut faults));
    }
    if plan.has_compaction {
        violations.extend(simulation.compaction.check(&simulation.world, &mut faults));
    }
    if let Some(backup) = &simulation.backup {
        violations.extend(backup.check(&simulation.world, &mut faults));
    }
    if plan.has_order {
        violations.extend(simulation.order.check(&mut faults));
    }
    if plan.has_rules {
        violations.extend(simulation.rules.check(&mut faults));
    }
    let mut pairs = Pairs::default();
    if let Some(everything) = &simulation.everything {
        everything.write_model(&options.folder)?;
        violations.extend(everything.check(&mut faults, &mut pairs));
    }
    if plan.guests > 0 {
        faults.count("calls of users", simulation.guests.served.get());
        faults.count("calls by an issuer's token", simulation.guests.served_by_issuer.get());
        faults.count("calls of revoked users", simulation.guests.kept_out.get());
    }
    if let Some(healed) = simulation.healed {
        for healing in operator::healings(plan, &simulation.handles.leaders, healed) {
            violations.extend(serves_after_healing::check(&history, &healing));
        }
    }
    let errors = notes.take_errors().into_iter();
    violations.extend(errors.map(|line| match LevelViolation::of_line(&line) {
        Some(violation) => Violation::Level(violation),
        None => Violation::ErrorLogged { line },
    }));
    let findings = violations.iter().map(|violation| Finding {
        kind: violation.kind().to_owned(),
        what: violation.to_string(),
        evidence: history.about(&violation.operations()),
    });
    let hosts = simulation.world.nodes().iter();
    let disk_hashes = hosts.map(|host| format!("{:032x}", host.disk_hash())).collect();
    let (trace_hash, trace_events) = trace.hash();
    let report = Report {
        seed: plan.seed,
        nodes: plan.nodes.len(),
        simulated_ms: u64::try_from(simulation.world.now().as_millis()).unwrap_or(u64::MAX),
        trace_hash: format!("{trace_hash:032x}"),
        trace_events,
        disk_hashes,
        operations: history.counts(),
        faults,
        pairs,
        violations: findings.collect(),
    };
    report::write(&options.folder, plan, &history, &report)?;
    Ok(report)
}

/// A world with its clients.
struct Simulation {
    world: World,
    phase: watch::Sender<Phase>,
    handles: ClientHandles,
    recorder: Recorder,
    violation_sink: ViolationSink,
    event_workload: Option<EventWorkload>,
    transactions: Rc<TransactionWorkload>,
    compaction: Rc<CompactionWorkload>,
    backup: Option<Rc<BackupWorkload>>,
    rules: Rc<RuleWorkload>,
    order: Rc<OrderWorkload>,
    everything: Option<Rc<EverythingWorkload>>,
    guests: AccessWorkload,
    /// When the faults were healed.
    healed: Option<Duration>,
}

impl Simulation {
    fn new(plan: &Plan, trace: Trace, notes: LogObserver) -> Self {
        let recorder = Recorder::with_notes(trace.clone(), notes);
        let violation_sink = ViolationSink::default();
        let simulation = Self {
            world: World::new(plan, trace, &recorder),
            phase: watch::Sender::new(Phase::Forming),
            handles: ClientHandles::default(),
            recorder,
            guests: AccessWorkload {
                violation_sink: violation_sink.clone(),
                ..AccessWorkload::default()
            },
            violation_sink,
            event_workload: plan.events.map(EventWorkload::new),
            healed: None,
            transactions: Rc::default(),
            compaction: Rc::default(),
            backup: plan.backup.as_ref().map(|it| Rc::new(BackupWorkload::new(plan, it))),
            rules: Rc::default(),
            order: Rc::default(),
            everything: plan.everything.as_ref().map(|it| Rc::new(EverythingWorkload::new(it))),
        };
        simulation.with_clients(plan)
    }

    fn with_clients(mut self, plan: &Plan) -> Self {
        let groups: Vec<String> =
            (1..=plan.committers).map(|number| format!("group-{number}")).collect();
        let mut workers = WorkerFactory { values: Rc::default(), count: 0 };
        let tasks = self.client_tasks(plan, &mut workers, &groups);
        let running_clients = WaitGroup::new();
        for (number, tasks) in (1..).zip(tasks) {
            let tasks = futures::future::join_all(tasks).map(drop);
            self.world.add_client(&format!("client-{number}"), running_clients.track(tasks));
        }
        if plan.reads_after_writes {
            // A read after a write must overtake the messages between nodes to find one stale.
            self.world.set_client_latency("client-1", Duration::from_millis(plan.latency_min_ms));
        }
        let last_members = WaitGroup::new();
        if !plan.groups.is_empty() || !plan.kafka.groups.is_empty() {
            let last = self.last_members(plan, &mut workers);
            let last = futures::future::join_all(last).map(drop);
            self.world.add_client("last-members", last_members.track(last));
        }
        let operator = Operator {
            worker: workers.new_worker(&self, plan, "operator"),
            phase: self.phase.clone(),
            founders: self.world.founders(),
            groups,
            leaders: self.handles.leaders.clone(),
            running: self.world.running_nodes(),
            others: running_clients,
            last_members,
            event_workload: self.event_workload.clone(),
            transactions: self.transactions.clone(),
            compaction: self.compaction.clone(),
            backup: self.backup.clone(),
            rules: self.rules.clone(),
            order: self.order.clone(),
            everything: self.everything.clone(),
            violation_sink: self.violation_sink.clone(),
        };
        self.world.add_client("operator", operator.run(plan.clone()));
        self
    }

    /// Distributes the client tasks over a few hosts, because each host costs time in every step.
    fn client_tasks(
        &self,
        plan: &Plan,
        workers: &mut WorkerFactory,
        groups: &[String],
    ) -> Vec<Vec<LocalBoxFuture<'static, ()>>> {
        let mut all: Vec<LocalBoxFuture<'static, ()>> = Vec::new();
        for (number, producer) in (1..).zip(plan.producers.iter().copied()) {
            let worker = workers.new_worker(self, plan, &format!("producer-{number}"));
            let name = worker.process.clone();
            let lives = move |life| produce::run(worker.incarnation(life), producer);
            all.push(self.handles.clients.live(&name, lives).boxed_local());
        }
        for (number, count) in (1..).zip(plan.groups.iter().copied()) {
            let group = format!("members-{number}");
            for member in 1..=count {
                let worker = workers.new_worker(self, plan, &format!("{group}-{member}"));
                let name = worker.process.clone();
                let of = group.clone();
                let lives = move |life| members::consume(worker.incarnation(life), of.clone());
                all.push(self.handles.clients.live(&name, lives).boxed_local());
            }
        }
        for number in 1..=plan.readers {
            let worker = workers.new_worker(self, plan, &format!("reader-{number}"));
            all.push(read::everywhere(worker, self.handles.leaders.clone()).boxed_local());
        }
        for number in 1..=plan.consumers {
            let worker = workers.new_worker(self, plan, &format!("consumer-{number}"));
            let name = worker.process.clone();
            let lives = move |life| consume::follow(worker.incarnation(life));
            all.push(self.handles.clients.live(&name, lives).boxed_local());
        }
        all.extend(self.kafka_tasks(plan, workers));
        all.extend(self.event_tasks(plan, workers));
        let hosts = (1..=plan.guests)
            .map(|number| workers.new_worker(self, plan, &format!("host-{number}")));
        all.extend(hosts.map(|worker| self.guests.clone().churn(worker).boxed_local()));
        for (number, group) in (1..).zip(groups) {
            let worker = workers.new_worker(self, plan, &format!("committer-{number}"));
            all.push(groups::commit(worker, group.clone()).boxed_local());
        }
        let fetcher = workers.new_worker(self, plan, "fetcher");
        let with_members = (1..).zip(&plan.groups).map(|(number, _)| format!("members-{number}"));
        let watched: Vec<String> = groups.iter().cloned().chain(with_members).collect();
        all.push(groups::fetch(fetcher, watched).boxed_local());
        for number in 1..=STORM_CLIENTS * u32::from(plan.has_storms()) {
            let worker = workers.new_worker(self, plan, &format!("impatient-{number}"));
            all.push(storm::take_part(worker).boxed_local());
        }
        for number in 1..=plan.aggregates {
            let worker = workers.new_worker(self, plan, &format!("aggregates-{number}"));
            all.push(aggregates::change(worker, plan.appends_before_key_index).boxed_local());
        }
        if plan.has_transactions {
            all.extend(self.transactions.tasks(|name| workers.new_worker(self, plan, name)));
        }
        if plan.has_compaction {
            all.extend(self.compaction.tasks(|name| workers.new_worker(self, plan, name)));
        }
        if let Some(backup) = &self.backup {
            all.extend(backup.tasks(|name| workers.new_worker(self, plan, name)));
        }
        if plan.has_order {
            all.extend(self.order.tasks(|name| workers.new_worker(self, plan, name)));
        }
        if plan.has_rules {
            all.extend(self.rules.tasks(|name| workers.new_worker(self, plan, name)));
        }
        if let Some(everything) = &self.everything {
            all.extend(everything.tasks(|name| workers.new_worker(self, plan, name)));
        }
        if plan.sets_targets {
            all.push(targets::set_targets(workers.new_worker(self, plan, "targets")).boxed_local());
        }
        if plan.churns_topics {
            let worker = workers.new_worker(self, plan, "topics");
            all.push(topics::churn(worker).boxed_local());
        }
        let admin = workers.new_worker(self, plan, "admin");
        all.push(orders::carry_out(admin, self.handles.orders.clone()).boxed_local());
        let mut hosts: Vec<Vec<_>> = (0..CLIENT_HOSTS).map(|_| Vec::new()).collect();
        for (index, task) in all.into_iter().enumerate() {
            hosts[index % CLIENT_HOSTS].push(task);
        }
        if plan.reads_after_writes {
            let worker = workers.new_worker(self, plan, "read-after-write");
            hosts[0].push(read_after_write::run(worker).boxed_local());
        }
        hosts
    }

    /// Kafka consumers and readers. Kafka producers are created with the other producers.
    fn kafka_tasks(
        &self,
        plan: &Plan,
        workers: &mut WorkerFactory,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        let mut all: Vec<LocalBoxFuture<'static, ()>> = Vec::new();
        let KafkaPlan { readers, consumers, groups } = &plan.kafka;
        for number in 1..=*readers {
            let worker = workers.new_worker(self, plan, &format!("kafka-reader-{number}"));
            all.push(kafka::read::at_leaders(worker).boxed_local());
        }
        for number in 1..=*consumers {
            let worker = workers.new_worker(self, plan, &format!("kafka-consumer-{number}"));
            let name = worker.process.clone();
            let lives = move |life| kafka::consume::follow(worker.incarnation(life));
            all.push(self.handles.clients.live(&name, lives).boxed_local());
        }
        for (group, count) in kafka_groups(plan) {
            for member in 1..=count {
                let worker = workers.new_worker(self, plan, &format!("{group}-{member}"));
                let name = worker.process.clone();
                let of = group.clone();
                let lives =
                    move |life| kafka::members::consume(worker.incarnation(life), of.clone());
                all.push(self.handles.clients.live(&name, lives).boxed_local());
            }
        }
        if !groups.is_empty() {
            let worker = workers.new_worker(self, plan, "kafka-fetcher");
            let groups = kafka_groups(plan).map(|(group, _)| group).collect();
            all.push(kafka::members::fetch_offsets(worker, groups).boxed_local());
        }
        all
    }

    /// Two clients of each kind that works with events.
    fn event_tasks(
        &self,
        plan: &Plan,
        workers: &mut WorkerFactory,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        let mut all: Vec<LocalBoxFuture<'static, ()>> = Vec::new();
        for (number, event_workload) in (1..=2).zip(self.event_workload.iter().cycle().cloned()) {
            let mut new_worker =
                |kind| workers.new_worker(self, plan, &format!("event-{kind}-{number}"));
            all.push(event_workload.clone().append(new_worker("producer")).boxed_local());
            all.push(event_workload.clone().search(new_worker("reader")).boxed_local());
            if event_workload.plan.retention_bytes.is_none() {
                let worker = new_worker("member");
                let name = worker.process.clone();
                let lives = move |life| event_workload.clone().consume(worker.incarnation(life));
                all.push(self.handles.clients.live(&name, lives).boxed_local());
            }
        }
        all
    }

    /// One member per group, which consumes the remaining records at the end.
    fn last_members(
        &self,
        plan: &Plan,
        workers: &mut WorkerFactory,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        let mut last: Vec<LocalBoxFuture<'static, ()>> = Vec::new();
        for (number, _) in (1..).zip(&plan.groups) {
            let group = format!("members-{number}");
            let worker = workers.new_worker(self, plan, &format!("{group}-last"));
            last.push(members::finish(worker, group, self.violation_sink.clone()).boxed_local());
        }
        for (group, _) in kafka_groups(plan) {
            let worker = workers.new_worker(self, plan, &format!("{group}-last"));
            let finish = kafka::members::finish(worker, group, self.violation_sink.clone());
            last.push(finish.boxed_local());
        }
        last
    }

    /// Steps the world until the run ends, and collects the violations on the way.
    fn run_to_end(&mut self, plan: &Plan, to_the_end: bool) -> FaultCounts {
        let until = Duration::from_millis(plan.until_ms);
        let mut nemesis: Option<(Nemesis, Duration)> = None;
        let mut dead = plan.stay_dead.clone();
        loop {
            match self.world.step() {
                Ok(true) => break,
                Ok(false) => {}
                Err(violation @ Violation::Raft(_)) if to_the_end => {
                    self.violation_sink.borrow_mut().push(violation);
                    self.world.disable_checks();
                }
                Err(violation) => {
                    self.violation_sink.borrow_mut().push(violation);
                    break;
                }
            }
            self.backup.iter().for_each(|it| it.note_snapshots(&self.world));
            let now = self.world.now();
            let phase = *self.phase.borrow();
            match (&mut nemesis, phase) {
                (None, Phase::Working) => {
                    self.backup.iter().for_each(|it| it.note_full_disks(plan, &self.world));
                    let handles = self.handles.clone();
                    let recorder = self.recorder.clone();
                    let new_nemesis = Nemesis::new(plan, now, handles, recorder);
                    nemesis = Some((new_nemesis, now));
                }
                (Some((nemesis, since)), Phase::Working) => {
                    nemesis.act(&mut self.world);
                    if now >= *since + until {
                        nemesis.heal(&mut self.world);
                        self.healed = Some(now);
                        self.phase.send_replace(Phase::Core);
                    }
                }
                (_, Phase::Ending) => {
                    for label in std::mem::take(&mut dead) {
                        if !self.world.host(label).is_up() {
                            self.world.restart(label);
                        }
                    }
                }
                _ => {}
            }
            if now > until + ENDS_WITHIN {
                let what = format!("the run had not ended after {} s", now.as_secs());
                self.violation_sink.borrow_mut().push(Violation::NotServing { what });
                break;
            }
        }
        nemesis.map(|(nemesis, _)| nemesis.counts().clone()).unwrap_or_default()
    }
}

/// The groups of Kafka clients, and how many members each has.
fn kafka_groups(plan: &Plan) -> impl Iterator<Item = (String, u32)> {
    let groups = (1..).zip(&plan.kafka.groups);
    groups.map(|(number, count): (u32, _)| (format!("kafka-members-{number}"), *count))
}

/// The number of hosts that the clients share, excluding the operator's.
const CLIENT_HOSTS: usize = 3;

/// The number of client tasks that take part in retry storms.
const STORM_CLIENTS: u32 = 3;

/// Creates the [`Worker`] of each client task.
struct WorkerFactory {
    values: Rc<Cell<u64>>,
    count: u64,
}

impl WorkerFactory {
    fn new_worker(&mut self, simulation: &Simulation, plan: &Plan, process: &str) -> Worker {
        self.count += 1;
        let seed = plan.seed.wrapping_mul(0x9e37_79b9).wrapping_add(self.count);
        let rack =
            usize::try_from(seed % 4).ok().and_then(|it| crate::plan::RACKS.get(it).copied());
        Worker {
            process: process.to_owned(),
            recorder: simulation.recorder.clone(),
            phase: simulation.phase.subscribe(),
            rng: fastrand::Rng::with_seed(seed),
            partitions: plan.topic.partitions,
            values: self.values.clone(),
            config: simulation.world.client_config(self.count),
            rack: rack.filter(|_| plan.balancer.is_some()).unwrap_or_default(),
            kafka: simulation.world.kafka_endpoints(),
            controls: simulation.handles.clients.clone(),
        }
    }
}
