//! Clients that use all features at once on the same two topics, and tags on a third. They only act
//! and take notes; `model` judges.
//!
//! - `records`: a record's bytes. `write`: all kinds of writers. `read`: all read paths.
//! - `ordered`: a reader of both topics in one order.
//! - `topics`: settings, deletions and restores. `steps`: what the operator does.
//! - `followers`: a handler, rules, and a Kafka program that copies records.
//! - `tags`: the writers, the reader and the operator of the third topic.
//! - `ending`: the edges that need a quiet cluster, and the last look at everything.

mod ending;
mod followers;
mod ordered;
mod read;
mod records;
mod steps;
mod tags;
mod topics;
mod write;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use quipu_client::{Client, RecordInfo};
use quipu_proof::Head;
use tokio::sync::watch;

use self::topics::TopicState;
use super::Worker;
use super::backup::while_working;
use crate::kafka::Brokers;
use crate::model::{Findings, Model, Number, Pairs, Tick, Verdict};
use crate::nemesis::FaultCounts;
use crate::plan::EverythingPlan;
use crate::violation::Violation;

const TOPICS: [&str; 2] = ["all-0", "all-1"];
const PARTITIONS: u32 = 2;
/// The topic with `tags=indexed`. It has one partition, no index of keys, and no followers.
const TAGGED: usize = TOPICS.len();
const NAMES: [&str; 3] = [TOPICS[0], TOPICS[1], "tagged"];
/// Of each topic.
const KEYS: u32 = 8;

pub struct EverythingWorkload {
    plan: EverythingPlan,
    model: RefCell<Model>,
    /// What needs no model to be wrong.
    findings: RefCell<Findings>,
    clock: Cell<Tick>,
    /// All topics have been created.
    is_ready: Cell<bool>,
    topics: [RefCell<TopicState>; NAMES.len()],
    /// The producer ids of Kafka's transactions. Any other marker is that of an atomic append.
    kafka_producers: RefCell<BTreeSet<u64>>,
    heads: RefCell<Vec<Head>>,
    /// What ordered reads have said of each record, by its number, offset and time of append.
    infos: RefCell<BTreeMap<(Number, u64, u64), RecordInfo>>,
    /// The operator stops the handler for a seek.
    is_handler_stopped: watch::Sender<bool>,
    /// The handler fails on no record below this one.
    mended_below: Cell<Number>,
}

/// One client of the workload.
#[derive(Clone)]
struct Session {
    shared: Rc<EverythingWorkload>,
    client: Client,
    worker: Worker,
}

impl EverythingWorkload {
    pub fn new(plan: &EverythingPlan) -> Self {
        Self {
            plan: plan.clone(),
            model: RefCell::default(),
            findings: RefCell::default(),
            clock: Cell::default(),
            is_ready: Cell::default(),
            topics: Default::default(),
            kafka_producers: RefCell::default(),
            heads: RefCell::default(),
            infos: RefCell::default(),
            is_handler_stopped: watch::Sender::new(false),
            mended_below: Cell::default(),
        }
    }

    pub fn tasks(
        self: &Rc<Self>,
        mut new_worker: impl FnMut(&str) -> Worker,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        type Work = fn(Session) -> LocalBoxFuture<'static, ()>;
        let killable: [(&str, Work); 7] = [
            ("writer-1", |it| it.write_often("writer-1").boxed_local()),
            ("writer-2", |it| it.write_often("writer-2").boxed_local()),
            ("writer-3", |it| it.write_often("writer-3").boxed_local()),
            ("any-reader", |it| it.read_often().boxed_local()),
            ("handler", |it| it.handle().boxed_local()),
            ("runner", |it| it.run_rules().boxed_local()),
            ("ordered-reader", |it| it.read_in_order_often().boxed_local()),
        ];
        let of_tags: [(&str, Work); 5] = [
            ("racer-1", |it| it.race_often("racer-1").boxed_local()),
            ("racer-2", |it| it.race_often("racer-2").boxed_local()),
            ("racer-3", |it| it.race_often("racer-3").boxed_local()),
            ("tag-reader", |it| it.query_often().boxed_local()),
            ("tag-steps", |it| it.operate_tagged().boxed_local()),
        ];
        let of_tags = of_tags.into_iter().filter(|_| self.plan.has_tags);
        let operate: Work = |it| it.operate().boxed_local();
        let mut tasks = vec![self.clone().work(new_worker("steps"), operate, false).boxed_local()];
        for (name, work) in killable.into_iter().chain(of_tags) {
            let (own, worker) = (self.clone(), new_worker(name));
            let controls = worker.controls.clone();
            let lives = move |life| own.clone().work(worker.incarnation(life), work, true);
            tasks.push(controls.live(name, lives).boxed_local());
        }
        tasks
    }

    /// Runs once all nodes are back.
    pub async fn finish(self: Rc<Self>, client: Client, worker: Worker) {
        if self.is_ready.get() {
            Session { shared: self, client, worker }.finish().boxed_local().await;
        }
    }

    pub fn check(&self, faults: &mut FaultCounts, met: &mut Pairs) -> Vec<Violation> {
        let model = self.model.borrow();
        let restores = model.lives.iter().filter(|life| life.restore.is_some());
        let conflicts = model.conditions.iter().filter(|it| it.conflict.is_some());
        for (what, count) in [
            ("model: records written", model.records.len()),
            ("model: reads", model.reads.len()),
            ("model: lives of topics", model.lives.len()),
            ("model: restores", restores.count()),
            ("model: erasures", model.erasures.len()),
            ("model: trims", model.trims.len()),
            ("model: conditions on tags", model.conditions.len()),
            ("model: conflicts on tags", conflicts.count()),
            ("model: seeks", model.seeks.len()),
            ("model: expiries", model.expiries.len()),
            ("model: calls of the handler", model.handler_calls.len()),
            ("model: outputs of rules", model.outputs.last().map_or(0, |it| it.first.len())),
        ] {
            faults.count(what, count as u64);
        }
        let Verdict { findings, pairs } = model.check();
        let findings = findings.0.into_iter().chain(self.findings.take().0);
        let named = findings.map(|(kind, what)| (kind, format!("{kind}: {what}")));
        met.add(&pairs);
        Violation::first_of_each_kind(named)
    }

    /// Writes `model.json`, in which the numbers and ticks of a violation can be looked up.
    pub fn write_model(&self, folder: &Path) -> io::Result<()> {
        std::fs::write(folder.join("model.json"), serde_json::to_vec(&*self.model.borrow())?)
    }

    /// The work is dropped when the faults end, so each call is noted BEFORE it is sent.
    async fn work(
        self: Rc<Self>,
        mut worker: Worker,
        work: fn(Session) -> LocalBoxFuture<'static, ()>,
        needs_topics: bool,
    ) {
        let Some(client) = worker.client().await else { return };
        while needs_topics && !self.is_ready.get() && worker.is_working() {
            worker.pause(100).await;
        }
        while_working(&worker.clone(), work(Session { shared: self, client, worker })).await;
    }

    /// The simulated microseconds, as in the history, or a few more.
    fn tick(&self) -> Tick {
        let now = turmoil::sim_elapsed().unwrap_or_default().as_micros();
        self.clock.update(|last| Tick::try_from(now).unwrap_or(0).max(last + 1));
        self.clock.get()
    }

    fn note(&self, text: String) {
        self.model.borrow_mut().notes.push((self.tick(), text));
    }

    fn report(&self, kind: &'static str, what: String) {
        self.findings.borrow_mut().add(kind, || what);
    }
}

impl Session {
    /// The same client with other random choices, for calls that run beside this one's.
    fn fork(&mut self) -> Self {
        let rng = self.worker.rng.fork();
        Self { worker: Worker { rng, ..self.worker.clone() }, ..self.clone() }
    }

    fn brokers(&self, topic: &str) -> Brokers {
        let (mut kafka, name) = (self.worker.kafka.clone(), &self.worker.process);
        // A client that asks only once must not always begin with a node that was removed.
        self.worker.rng.clone().shuffle(&mut kafka.addresses);
        Brokers::new(kafka.network, name, kafka.addresses, topic, Duration::from_secs(2))
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.worker.rng.u8(..count) == 0
    }
}

fn partition_of(key: u32) -> u32 {
    quipu_batch::partition_of_key(key.to_string().as_bytes(), PARTITIONS)
}
