//! Runners of rules that are killed and restarted, and a client that appends their events.
//!
//! The events are a day apart, so no delay of a run makes one late, and the outputs follow from the
//! events alone. Only the pings have the present time: their deadlines pass in a silent topic.

use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::LocalBoxFuture;
use quipu_client::{
    AppendError, AppendOptions, AppendRecord, Client, Clock, ConsumedRecord, FetchOptions,
    NewEvent, NewTopic,
};
use quipu_rules::{Rules, RunError, RunOptions};
use tokio::time::{sleep, timeout};

use super::{Phase, Worker};
use crate::checkers::rules_emit_once::{self, DAY_MS, Observed, RULES, Sent};
use crate::nemesis::FaultCounts;
use crate::violation::Violation;

/// The partitions of all inputs. The first two are those of one topic.
const INPUTS: [(&str, u32); 4] = [("asks", 0), ("asks", 1), ("answers", 0), ("pings", 0)];
/// The feature level that rules need.
const LEVEL: u32 = 8;
const OUTPUTS: [&str; 3] = ["routed", "results", "sim.rejected"];

#[derive(Default)]
pub struct RuleWorkload {
    observed: RefCell<Observed>,
    violations: RefCell<Vec<Violation>>,
    has_topics: Cell<bool>,
    /// The end of each of `INPUTS`.
    ends: RefCell<[u64; 4]>,
    /// The events that are still to be appended, with the index of their partition.
    pending: RefCell<Vec<(usize, AppendRecord)>>,
    has_last_events: Cell<bool>,
    start_count: Cell<u64>,
}

impl RuleWorkload {
    pub fn tasks(
        self: &Rc<Self>,
        mut new_worker: impl FnMut(&str) -> Worker,
    ) -> Vec<LocalBoxFuture<'static, ()>> {
        let mut tasks = vec![self.clone().write(new_worker("rule-events")).boxed_local()];
        for name in ["runner-1", "runner-2"] {
            let (own, worker) = (self.clone(), new_worker(name));
            let controls = worker.controls.clone();
            let lives = move |life| own.clone().restart_often(worker.incarnation(life));
            tasks.push(controls.live(name, lives).boxed_local());
        }
        tasks
    }

    /// Lets all windows and deadlines pass, and runs the rules until they have emitted enough.
    pub async fn read_final_state(&self, client: &Client) -> anyhow::Result<()> {
        if !self.has_topics.get() {
            return Ok(());
        }
        if !self.has_last_events.replace(true) {
            let day = self.observed.borrow().sent.len() as u64 + 100;
            let last = |at| (at, event("end", "end", day, day.cast_signed() * DAY_MS));
            self.pending.borrow_mut().extend([0, 1, 2].map(last));
        }
        self.append_pending(client).await?;
        let complete = async {
            // One more read follows, for outputs beyond the expected ones.
            let mut is_complete = false;
            loop {
                sleep(Duration::from_secs(1)).await;
                self.observed.borrow_mut().outputs = Some(Box::pin(outputs(client)).await?);
                if is_complete {
                    return anyhow::Ok(());
                }
                is_complete = rules_emit_once::is_complete(&self.observed.borrow());
            }
        };
        tokio::select! {
            biased;
            // The checker names what is missing.
            read = timeout(Duration::from_secs(30), complete) => read.unwrap_or(Ok(())),
            ended = run(client.clone(), None, std::future::pending()) => Ok(ended?),
        }
    }

    pub fn check(&self, faults: &mut FaultCounts) -> Vec<Violation> {
        let observed = self.observed.borrow();
        faults.count("starts of runners", self.start_count.get());
        faults.count("outputs of rules", observed.outputs.iter().flatten().count() as u64);
        self.violations.take().into_iter().chain(rules_emit_once::check(&observed).err()).collect()
    }

    async fn write(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = worker.client().await else { return };
        for (name, count) in
            [("asks", 2), ("answers", 1), ("pings", 1), ("routed", 1), ("results", 2)]
        {
            if !worker.create_topic(&client, NewTopic::new(name, count)).await {
                return;
            }
        }
        while !client.admin().describe_features().await.is_ok_and(|it| it.level >= LEVEL) {
            if !worker.is_working() {
                return;
            }
            worker.pause(1_000).await;
        }
        self.has_topics.set(true);
        let clock = worker.config.clock.clone().unwrap_or_else(Clock::system);
        while worker.is_working() {
            if self.pending.borrow().is_empty() {
                let (day, key) = (self.observed.borrow().sent.len() as u64, worker.rng.u8(..6));
                let (kind, at, time_ms) = match worker.rng.u8(..20) {
                    0 => ("ping", 3, clock.now_ms()),
                    1..8 => ("answer", 2, day.cast_signed() * DAY_MS),
                    _ => ("ask", usize::from(key % 2), day.cast_signed() * DAY_MS),
                };
                let key = if kind == "ping" { format!("ping-{day}") } else { format!("key-{key}") };
                self.pending.borrow_mut().push((at, event(kind, &key, day, time_ms)));
                self.observed.borrow_mut().sent.push(Sent { kind, key, day });
            }
            drop(Box::pin(self.append_pending(&client)).await);
            worker.pause(150).await;
        }
    }

    /// Appends each event once, and only after the one before it.
    async fn append_pending(&self, client: &Client) -> Result<(), AppendError> {
        loop {
            let Some((at, record)) = self.pending.borrow().first().cloned() else { return Ok(()) };
            let ((topic, partition), end) = (INPUTS[at], self.ends.borrow()[at]);
            let options = AppendOptions { expect_end_offset: Some(end), ..Default::default() };
            match client.append(topic, partition, vec![record], options).await {
                Ok(_) | Err(AppendError::EndOffsetConflict { .. }) => {
                    self.ends.borrow_mut()[at] += 1
                }
                Err(error) => return Err(error),
            }
            self.pending.borrow_mut().remove(0);
        }
    }

    /// Ends its runner again and again: gracefully, or at any await.
    async fn restart_often(self: Rc<Self>, mut worker: Worker) {
        let Some(client) = worker.client().await else { return };
        let instance = worker.rng.bool().then(|| worker.process[..8].to_owned());
        while worker.is_working() {
            if self.has_topics.get() {
                self.start_count.set(self.start_count.get() + 1);
                let mut lifetime = || Duration::from_millis(worker.rng.u64(500..15_000));
                let (stop, kill) = (sleep(lifetime()), sleep(lifetime()));
                tokio::select! {
                    biased;
                    () = kill => {}
                    _ = worker.phase.wait_for(|phase| *phase > Phase::Working) => {}
                    ended = run(client.clone(), instance.clone(), stop) => self.note(ended),
                }
            }
            worker.pause(500).await;
        }
    }

    fn note(&self, ended: Result<(), RunError>) {
        let what = format!(
            "a runner has ended: {:#}",
            match ended {
                Ok(()) => return,
                Err(error) => anyhow::Error::from(error),
            }
        );
        // The late join of a killed runner fences the next one with its instance id.
        if !what.contains("instance") {
            self.violations.borrow_mut().push(Violation::Other { kind: "runner-ended", what });
        }
    }
}

fn run(
    client: Client,
    instance_id: Option<String>,
    stop: impl Future<Output = ()> + 'static,
) -> LocalBoxFuture<'static, Result<(), RunError>> {
    thread_local! {
        static PARSED: Arc<Rules> = Rules::parse(RULES).expect("they are right").into();
    }
    let options = RunOptions {
        client: String::new(),
        instance_id,
        session_timeout: Duration::from_secs(2),
        report: Arc::new(|line| tracing::info!(line, "a runner reports")),
    };
    quipu_rules::run(client, PARSED.with(Arc::clone), options, stop).boxed_local()
}

fn event(kind: &str, key: &str, day: u64, time_ms: i64) -> AppendRecord {
    let event = NewEvent::new("/sim", kind).id(day.to_string()).subject(key.to_owned());
    AppendRecord { timestamp_ms: Some(time_ms), ..event.json(format!(r#"{{"day":{day}}}"#)).into() }
}

async fn outputs(client: &Client) -> anyhow::Result<Vec<ConsumedRecord>> {
    let mut records = Vec::new();
    for topic in OUTPUTS {
        for partition in 0..client.partition_count(topic).await? {
            let mut offset = 0;
            loop {
                let fetched =
                    client.fetch(topic, partition, offset, FetchOptions::default()).await?;
                records.extend(fetched.records);
                if std::mem::replace(&mut offset, fetched.next_offset) == fetched.next_offset {
                    break;
                }
            }
        }
    }
    Ok(records)
}
