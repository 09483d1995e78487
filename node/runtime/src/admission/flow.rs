//! A flow: one kind of work of one topic, limited by a token bucket and by its work in flight.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_proto::v1;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::costs::Costs;
use super::target::Target;
use super::{Admission, Work, micros};
use crate::limits;
use crate::metrics::GaugeMetric;

/// The weight of the newest value in a flow's moving averages.
const NEWEST: f64 = 0.3;

/// See the module's description. Requests that wait are admitted in order.
pub struct Flow {
    pub(super) work: Work,
    /// Empty for work that all topics share.
    pub(super) topic: String,
    admission: Weak<Admission>,
    pub(super) state: Mutex<FlowState>,
    waiting: tokio::sync::Mutex<()>,
    waiters: GaugeMetric,
    changed: Notify,
}

/// What the controller allows a flow. Work is in estimated seconds.
#[derive(Debug, Clone, Copy)]
pub(super) struct Allowance {
    pub(super) costs: Costs,
    pub(super) share: Option<f64>,
    /// Work in flight, beyond what one sync and one round trip hold.
    pub(super) queue: Option<f64>,
    pub(super) is_enforced: bool,
}

pub(super) struct FlowState {
    /// `None` while the flow is idle, and the controller does not visit it.
    pub(super) allowance: Option<Allowance>,
    pub(super) declared: Option<Duration>,
    pub(super) target: Option<Box<Target>>,
    pub(super) active_at: Instant,
    /// The share that the flow has used lately.
    pub(super) usage: f64,
    /// A moving average of the admitted bytes per second.
    pub(super) byte_rate: f64,
    tokens: f64,
    refilled_at: Instant,
    /// The time by which all waiting requests must have started.
    last_deadline: Instant,
    tick: u64,
    /// Work admitted in this tick and in the last. Older work does not count, so a partition
    /// without a majority can't block the others of its topic.
    in_flight: [f64; 2],
    /// What a request has cost lately, for work that is charged by its duration.
    measured_cost: f64,
    tick_cost: f64,
    tick_bytes: f64,
    tick_requests: u32,
    window: v1::FlowLatency,
    reported: Option<v1::FlowLatency>,
}

/// Admitted work, until it is dropped.
pub struct Permit {
    flow: Arc<Flow>,
    cost: f64,
    tick: u64,
    asked_at: Instant,
    admitted_at: Instant,
}

impl Flow {
    pub(super) fn new(work: Work, topic: &str, admission: Weak<Admission>) -> Self {
        let state = Mutex::new(FlowState::idle(None, 0));
        let (waiting, waiters, changed) = Default::default();
        Self { work, topic: topic.to_owned(), admission, state, waiting, waiters, changed }
    }

    /// Sets the topic's `latency.p99`.
    pub fn set_target(&self, p99: Option<Duration>) {
        let mut state = self.state.lock();
        if std::mem::replace(&mut state.declared, p99) != p99 {
            state.target = None;
        }
    }

    /// Waits for the turn of a read or of a step of a background job.
    pub async fn admit(self: &Arc<Self>, bytes: usize) -> Permit {
        self.admit_within(bytes, limits::BULK_WAIT_MAX).await
    }

    /// Waits until work of `bytes` may start. After `wait_max` it starts anyway: it never fails.
    pub async fn admit_within(self: &Arc<Self>, bytes: usize, wait_max: Duration) -> Permit {
        let asked_at = Instant::now();
        let (wait, is_enforced) = self.check(asked_at);
        let is_held = wait.is_some() || self.waiting.try_lock().is_err();
        let mut _first_in_line = None;
        if is_held && is_enforced {
            _first_in_line = Box::pin(timeout(wait_max, self.wait(asked_at + wait_max))).await.ok();
        }
        let admitted_at = if is_held { Instant::now() } else { asked_at };
        let mut state = self.state.lock();
        let cost = match state.allowance {
            Some(Allowance { costs, .. }) if self.work.is_write() => {
                costs.per_request + bytes as f64 * costs.per_byte
            }
            _ => state.measured_cost,
        };
        state.charge(cost);
        state.in_flight[0] += cost;
        state.active_at = admitted_at;
        state.tick_requests += 1;
        state.tick_bytes += bytes as f64;
        state.window.requests += 1;
        state.window.bytes += u64::try_from(bytes).unwrap_or(0);
        if is_held && state.window.held == 0 && state.allowance.is_some_and(|it| it.share.is_some())
        {
            tracing::debug!(work = ?self.work, self.topic, "a flow is held back for a target");
        }
        state.window.held += u64::from(is_held);
        state.window.held_us += micros(admitted_at - asked_at);
        Permit { flow: self.clone(), cost, tick: state.tick, asked_at, admitted_at }
    }

    /// Charges work that runs outside of tokio, and returns the share to which it must keep.
    pub fn charge(self: &Arc<Self>, took: Duration) -> Option<f64> {
        if !took.is_zero() {
            self.check(Instant::now());
            let mut state = self.state.lock();
            state.charge(took.as_secs_f64());
            state.active_at = Instant::now();
        }
        self.state.lock().allowance.filter(|allowance| allowance.is_enforced)?.share
    }

    /// Waits until the limits allow work. If they are too low to admit all waiting requests in
    /// time, those start evenly spaced: at their deadlines they would start in bursts.
    async fn wait(self: &Arc<Self>, deadline: Instant) -> tokio::sync::MutexGuard<'_, ()> {
        let _counted = self.waiters.hold(1);
        {
            let mut state = self.state.lock();
            state.last_deadline = state.last_deadline.max(deadline);
        }
        let first_in_line = self.waiting.lock().await;
        let first_since = Instant::now();
        loop {
            let changed = self.changed.notified();
            let now = Instant::now();
            let waiters = u32::try_from(self.waiters.get()).unwrap_or(u32::MAX).max(1);
            let due = first_since + (self.state.lock().last_deadline - first_since) / waiters;
            match self.check(now) {
                (Some(wait), true) if now < due => {
                    drop(timeout(wait.min(due - now), changed).await)
                }
                _ => return first_in_line,
            }
        }
    }

    /// How long to wait before checking again, if the flow is at a limit; and whether to obey.
    fn check(self: &Arc<Self>, now: Instant) -> (Option<Duration>, bool) {
        let mut state = self.state.lock();
        let Some(allowance) = state.allowance else {
            drop(state);
            self.admission.upgrade().inspect(|admission| admission.activate(self));
            return (None, false);
        };
        (state.wait(allowance, now), allowance.is_enforced)
    }

    pub(super) fn allow(&self, allowance: Allowance) {
        self.state.lock().allowance = Some(allowance);
        self.changed.notify_waiters();
    }
}

impl FlowState {
    fn idle(declared: Option<Duration>, tick: u64) -> Self {
        Self {
            allowance: None,
            declared,
            target: None,
            active_at: Instant::now(),
            usage: 0.0,
            byte_rate: 0.0,
            tokens: 0.0,
            refilled_at: Instant::now(),
            last_deadline: Instant::now(),
            tick,
            in_flight: [0.0; 2],
            measured_cost: limits::BULK_BURST.as_secs_f64(),
            tick_cost: 0.0,
            tick_bytes: 0.0,
            tick_requests: 0,
            window: v1::FlowLatency::default(),
            reported: None,
        }
    }

    fn charge(&mut self, cost: f64) {
        self.tokens = (self.tokens - cost).max(-limits::BULK_COST_MAX.as_secs_f64());
        self.tick_cost += cost;
    }

    fn wait(&mut self, allowance: Allowance, now: Instant) -> Option<Duration> {
        let passed = now.saturating_duration_since(self.refilled_at).as_secs_f64();
        self.refilled_at = self.refilled_at.max(now);
        let burst = limits::BULK_BURST.as_secs_f64();
        // The bucket also holds what accrues while a timer is late.
        let refilled = |share: f64| (self.tokens + passed * share).min(burst * (1.0 + 4.0 * share));
        self.tokens = allowance.share.map_or(burst, refilled);
        if let Some(share) = allowance.share.filter(|_| self.tokens < 0.0) {
            let wait = (-self.tokens / share).clamp(burst / 10.0, 1.0);
            return Some(Duration::from_secs_f64(wait));
        }
        // Not the time that requests take: it includes the queue, which would then feed itself.
        let round_trip = allowance.costs.round_trip + allowance.costs.sync;
        let is_full = self.in_flight.iter().sum::<f64>() >= allowance.queue? + round_trip;
        is_full.then_some(limits::ADMISSION_TICK)
    }

    /// Ends a tick of `seconds`, and returns its requests; `None` if the flow has become idle.
    pub(super) fn end_tick(&mut self, seconds: f64) -> Option<u32> {
        self.tick += 1;
        if self.active_at.elapsed() > limits::LATENCY_WINDOW {
            *self = Self::idle(self.declared, self.tick);
            return None;
        }
        self.in_flight = [0.0, self.in_flight[0]];
        let used = std::mem::take(&mut self.tick_cost).max(0.0) / seconds;
        self.usage += NEWEST * (used - self.usage);
        let byte_rate = std::mem::take(&mut self.tick_bytes) / seconds;
        self.byte_rate += NEWEST * (byte_rate - self.byte_rate);
        Some(std::mem::take(&mut self.tick_requests))
    }

    pub(super) fn end_window(&mut self) {
        self.reported = Some(std::mem::take(&mut self.window));
        self.target.iter_mut().for_each(|target| target.end_window());
    }

    /// The last whole window, or before its end the first one.
    pub(super) fn report(&self) -> v1::FlowLatency {
        let share_max = self.allowance.and_then(|allowance| allowance.share);
        let window = self.reported.as_ref().unwrap_or(&self.window).clone();
        v1::FlowLatency { share: self.usage, share_max, ..window }
    }
}

impl Permit {
    /// Records the latency of a committed append, for its topic's target.
    pub fn committed(&self, validating: Duration, proposed_at: Instant) {
        let mut state = self.flow.state.lock();
        if let Some(p99) = state.declared.filter(|_| state.allowance.is_some()) {
            let target = state.target.get_or_insert_with(|| Box::new(Target::new(p99)));
            target.record([validating, proposed_at - self.asked_at, proposed_at.elapsed()]);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.flow.state.lock();
        let age = usize::try_from(state.tick - self.tick).unwrap_or(usize::MAX);
        if let Some(in_flight) = state.in_flight.get_mut(age) {
            *in_flight -= self.cost;
        }
        if !self.flow.work.is_write() {
            let took = self.admitted_at.elapsed().min(limits::BULK_COST_MAX).as_secs_f64();
            state.charge(took - self.cost);
            state.measured_cost += NEWEST * (took - state.measured_cost);
        }
        drop(state);
        self.flow.changed.notify_waiters();
    }
}
