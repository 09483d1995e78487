//! Shares the tasks of a file of rules with its other runners.
//!
//! The runners are a consumer group on `NAME.tasks`, and the owner of a partition runs the tasks of
//! that slot. The group only divides the work: `checkpoint` keeps two runners of a task apart.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::panic::Location;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quipu_client::{
    AtomicAppend, Client, Clock, GroupConfig, GroupConsumer, Listener, Position, ResetPolicy,
};
use tokio::sync::{Notify, watch};
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout};

use crate::checkpoint::{Registration, Versioned};
use crate::error::RunError;
use crate::flow::{self, Flow};
use crate::own_topics;
use crate::rule::{Kind, Rule, Rules};
use crate::task::Task;
use crate::topics::{Topics, slot};
use crate::webhook::Caller;

/// How often a runner looks for new partitions, and how long it waits for the answer.
const DESCRIBE_EVERY: Duration = Duration::from_secs(10);
const DESCRIBE_WITHIN: Duration = Duration::from_secs(2);
pub(crate) const RESTART_PAUSE: Duration = Duration::from_millis(500);
/// Each rule warns at most once in this time.
const WARN_EVERY: Duration = Duration::from_secs(10);
/// A rule that waits for longer says what for.
pub(crate) const WAIT_SILENT_MAX: Duration = Duration::from_secs(10);

/// Settings of one runner.
#[derive(Clone)]
pub struct RunOptions {
    /// Describes the runner to `quipu group describe`.
    pub client: String,
    /// With this name, a runner that restarts gets its tasks back at once.
    pub instance_id: Option<String>,
    /// How long the runner may be silent before the others get its tasks.
    pub session_timeout: Duration,
    /// Gets one line for each thing that an operator should know.
    pub report: Arc<dyn Fn(&str) + Send + Sync>,
}

/// A rule's name, and the place in the code that warns.
type WarningKind = (String, &'static Location<'static>);

/// What all tasks of a runner share.
#[derive(Clone)]
pub(crate) struct Context {
    pub(crate) client: Client,
    pub(crate) rules: Arc<Rules>,
    pub(crate) topics: Topics,
    pub(crate) options: RunOptions,
    /// Whether the cluster knew `copies.of` at the start.
    has_declared: bool,
    /// Makes the runner describe its topics again at once, without waiting for `DESCRIBE_EVERY`.
    outdated: Arc<Notify>,
    clock: Clock,
    /// When each rule first started.
    started_ms: BTreeMap<String, i64>,
    warned_at: Arc<Mutex<BTreeMap<WarningKind, Instant>>>,
}

/// The tasks that this runner has, by the index of their rule and their number.
#[derive(Default)]
struct Running {
    handles: BTreeMap<(usize, u32), AbortHandle>,
    failures: JoinSet<RunError>,
}

/// Runs rules until `stop` completes. It waits while the cluster is unavailable.
///
/// # Errors
/// If the rules don't fit the cluster, or the cluster refuses a call for good.
pub async fn run(
    client: Client,
    rules: Arc<Rules>,
    options: RunOptions,
    stop: impl Future<Output = ()>,
) -> Result<(), RunError> {
    let mut callers = Vec::new();
    for rule in &rules.rules {
        if let Kind::Webhook(webhook) = &rule.kind {
            callers.push((rule.clone(), Caller::new(webhook).map_err(|cause| rule.error(cause))?));
        }
    }
    let mut stop = pin!(stop);
    let context = tokio::select! {
        biased;
        () = &mut stop => return Ok(()),
        context = Box::pin(Context::new(client, rules, options)) => Arc::new(context?),
    };
    let stops_webhooks = watch::Sender::new(());
    let mut webhooks = JoinSet::new();
    for (rule, caller) in callers {
        let context = context.clone();
        let stopped = stops_webhooks.subscribe();
        webhooks.spawn(async move {
            caller.run(&context, &rule, stopped).await.map_err(|error| of_rule(&rule, error))
        });
    }
    let reassigned = Arc::new(Notify::new());
    let notify = reassigned.clone();
    let mut member = context.client.group_consumer(GroupConfig {
        start: ResetPolicy::Latest,
        listener: Some(Listener::new(move |_| notify.notify_one())),
        ..context.group_config(&context.rules.name, [context.rules.tasks_topic()])
    })?;
    let mut ended = tokio::select! {
        biased;
        () = &mut stop => Ok(()),
        Some(ended) = webhooks.join_next() => unwound(ended).unwrap_or(Ok(())),
        Err(error) = Box::pin(run_tasks(context, &mut member, &reassigned)) => Err(error),
    };
    drop(stops_webhooks);
    member.leave().await;
    while let Some(webhook) = webhooks.join_next().await {
        ended = ended.and(unwound(webhook).unwrap_or(Ok(())));
    }
    ended
}

async fn run_tasks(
    mut context: Arc<Context>,
    member: &mut GroupConsumer,
    reassigned: &Notify,
) -> Result<Infallible, RunError> {
    let mut running = Running::default();
    let outdated = context.outdated.clone();
    let mut describe = interval_at(Instant::now() + DESCRIBE_EVERY, DESCRIBE_EVERY);
    let mut has_declared = context.has_declared;
    describe.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            biased;
            () = reassigned.notified() => running.follow(&context, member),
            Some(ended) = running.failures.join_next() => {
                if let Some(error) = unwound(ended) {
                    return Err(error);
                }
            }
            () = outdated.notified() => describe.reset_immediately(),
            _ = describe.tick() => {
                if !has_declared {
                    let Context { client, rules, options, .. } = &*context;
                    let declared = own_topics::declare_copies(client, rules, &*options.report);
                    has_declared = matches!(timeout(DESCRIBE_WITHIN, declared).await, Ok(Ok(true)));
                }
                let described = Topics::describe(&context.client, &context.rules);
                if let Ok(Ok(topics)) = timeout(DESCRIBE_WITHIN, described).await
                    && topics != context.topics
                {
                    context = Arc::new(Context { topics, ..Context::clone(&context) });
                    (running, has_declared) = (Running::default(), false);
                    running.follow(&context, member);
                }
            }
            // The records are of no use here, but the member follows its assignment in this call.
            polled = member.next_batch() => match polled {
                Ok(_) => {}
                Err(error) if error.retriable() => sleep(RESTART_PAUSE).await,
                Err(error) => return Err(error.into()),
            },
        }
    }
}

impl Running {
    fn follow(&mut self, context: &Arc<Context>, member: &GroupConsumer) {
        let slots = member.assignment();
        let mut earlier = std::mem::take(&mut self.handles);
        let mut count = 0;
        for (at, rule) in context.rules.rules.iter().enumerate() {
            let numbers = 0..context.topics.task_count(rule);
            count += numbers.len();
            for number in numbers
                .filter(|number| slots.iter().any(|own| own.partition == slot(&rule.name, *number)))
            {
                let start =
                    || self.failures.spawn(keep_running(context.clone(), rule.clone(), number));
                let handle = earlier.remove(&(at, number)).unwrap_or_else(start);
                self.handles.insert((at, number), handle);
            }
        }
        earlier.values().for_each(AbortHandle::abort);
        if count > 0 {
            (context.options.report)(&format!("running {} of {count} tasks", self.handles.len()));
        }
    }
}

/// Runs a task, and starts it again after each failure that may pass.
async fn keep_running(context: Arc<Context>, rule: Arc<Rule>, number: u32) -> RunError {
    let mut suspect_count = 0;
    loop {
        let Err(error) = Box::pin(Task::run(&context, &rule, number, &mut suspect_count)).await;
        if !error.may_pass() {
            return of_rule(&rule, error);
        }
        if matches!(error, RunError::Replaced { .. }) {
            context.outdated.notify_one();
        }
        context.warn(&rule, &format!("task {number} starts again from its last commit: {error}"));
        sleep(RESTART_PAUSE).await;
    }
}

impl Context {
    async fn new(client: Client, rules: Arc<Rules>, options: RunOptions) -> Result<Self, RunError> {
        let clock = client.config().clock.clone().unwrap_or_else(Clock::system);
        let mut reported = String::new();
        let ((topics, started_ms), has_declared) = loop {
            let registered = async {
                let registered = register(&client, &rules, &clock).await?;
                let declared = own_topics::declare_copies(&client, &rules, &*options.report);
                Ok::<_, RunError>((registered, declared.await?))
            };
            match registered.await {
                Err(error) if error.may_pass() => {
                    let line = format!("{error}; trying again");
                    if line != reported {
                        (options.report)(&line);
                    }
                    reported = line;
                }
                registered => break registered?,
            }
            sleep(RESTART_PAUSE).await;
        };
        let (outdated, warned_at) = Default::default();
        Ok(Context {
            client,
            rules,
            topics,
            options,
            has_declared,
            outdated,
            clock,
            started_ms,
            warned_at,
        })
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.clock.now_ms()
    }

    /// Where a rule starts in a partition that it has no offset of.
    pub(crate) fn start(&self, rule: &Rule) -> Position {
        match rule.starts_at_latest {
            true => Position::EntryTime(self.started_ms[&rule.name].unsigned_abs()),
            false => Position::Earliest,
        }
    }

    pub(crate) fn group_config(
        &self,
        group: &str,
        topics: impl IntoIterator<Item = String>,
    ) -> GroupConfig {
        let RunOptions { client, instance_id, session_timeout, .. } = self.options.clone();
        GroupConfig { client, instance_id, session_timeout, ..GroupConfig::new(group, topics) }
    }

    /// Limits each kind of warning by itself, so that a frequent one hides no other.
    #[track_caller]
    pub(crate) fn warn(&self, rule: &Rule, text: &str) {
        let kind = (rule.name.clone(), Location::caller());
        let mut warned_at = self.warned_at.lock();
        if warned_at.get(&kind).is_none_or(|at| at.elapsed() >= WARN_EVERY) {
            warned_at.insert(kind, Instant::now());
            (self.options.report)(&format!("rule {}: {text}", rule.name));
        }
    }
}

/// Makes the rules known to the cluster. Returns their topics, and when each first started.
async fn register(
    client: &Client,
    rules: &Rules,
    clock: &Clock,
) -> Result<(Topics, BTreeMap<String, i64>), RunError> {
    let topics = Topics::prepare(client, rules).await?;
    let mut started_ms = BTreeMap::new();
    for rule in &rules.rules {
        let known = Registration::of(client, rules, rule, clock.now_ms()).await?;
        started_ms.insert(rule.name.clone(), known.started_ms);
    }
    let mut flow = serde_json::to_value(Flow::of(rules)).expect("its keys are text");
    flow[own_topics::LISTED] = own_topics::claimed(rules).into();
    let (mut key, stored) = Versioned::read(client, rules.tasks_topic(), flow::KEY.into()).await?;
    if stored.as_ref() != Some(&flow) {
        key.write(client, &flow, AtomicAppend::new()).await?;
    }
    Ok((topics, started_ms))
}

fn of_rule(rule: &Rule, error: RunError) -> RunError {
    RunError::Rule { rule: rule.name.clone(), source: error.into() }
}

/// Passes a task's panic on. `None` if the task was aborted.
fn unwound<T>(joined: Result<T, JoinError>) -> Option<T> {
    joined.map_err(|error| error.try_into_panic().map(std::panic::resume_unwind)).ok()
}
