//! Admission control: holds bulk work back as far as the topics' latency targets need. The model is
//! in docs/models.md.
//!
//! Every large or background job takes a [`Permit`] from its [`Flow`] for each step. Ten times a
//! second a node learns what work costs (`costs`), compares latencies with their targets
//! (`target`), and sets what each flow may use (`controller`). Node heartbeats carry the result of
//! the comparison, because one node's bulk work delays the groups that others lead.

mod controller;
mod costs;
mod flow;
mod target;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quipu_proto::peer::v1::LoadSignal;
use quipu_proto::v1;
use tokio::time::Instant;

use self::controller::{Controller, Usage, merge};
use self::costs::CostModel;
pub use self::costs::Counters;
pub use self::flow::{Flow, Permit};
use crate::limits;

/// A kind of work that can be held back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Work {
    Append,
    /// Reads that are large, or far from the end of the log.
    Read,
    Filter,
    /// Building the indexes of events and keys.
    Index,
    /// Copying the live entries out of a sparse segment.
    Rewrite,
    /// Entries and snapshots for a replica that is new or far behind.
    Recovery,
    /// Compacting, erasing and sealing records.
    Clean,
    /// Scrubbing and sweeping.
    Scrub,
}

impl Work {
    fn name(self) -> &'static str {
        match self {
            Self::Append => "append",
            Self::Read => "read",
            Self::Filter => "filter",
            Self::Index => "index",
            Self::Rewrite => "rewrite",
            Self::Recovery => "recovery",
            Self::Clean => "clean",
            Self::Scrub => "scrub",
        }
    }

    /// A write is charged by its bytes. Other work runs on this node, and is charged its duration.
    fn is_write(self) -> bool {
        matches!(self, Self::Append | Self::Recovery)
    }
}

/// The admission control of one node. Its lock is taken BEFORE that of a flow.
pub struct Admission(Mutex<State>);

struct State {
    flows: BTreeMap<(Work, String), Weak<Flow>>,
    active: Vec<Arc<Flow>>,
    model: CostModel,
    controller: Controller,
    ticked_at: Instant,
    window_began: Instant,
}

impl Admission {
    pub fn new() -> Arc<Self> {
        Arc::new(Self(Mutex::new(State {
            flows: BTreeMap::new(),
            active: Vec::new(),
            model: CostModel::default(),
            controller: Controller::default(),
            ticked_at: Instant::now(),
            window_began: Instant::now(),
        })))
    }

    /// The flow of one topic's `work`; with an empty `topic`, that of the whole node.
    pub fn flow(self: &Arc<Self>, work: Work, topic: &str) -> Arc<Flow> {
        let mut state = self.0.lock();
        let known = state.flows.entry((work, topic.to_owned())).or_default();
        known.upgrade().unwrap_or_else(|| {
            let flow = Arc::new(Flow::new(work, topic, Arc::downgrade(self)));
            *known = Arc::downgrade(&flow);
            flow
        })
    }

    fn activate(&self, flow: &Arc<Flow>) {
        let mut state = self.0.lock();
        if flow.state.lock().allowance.is_none() {
            flow.state.lock().active_at = Instant::now();
            state.allow(flow);
            state.active.push(flow.clone());
        }
    }

    /// Call it every [`limits::ADMISSION_TICK`]. Returns the signal for the other nodes. If it only
    /// `observes`, no work is held back.
    pub fn tick(&self, counters: Counters, peers: &[LoadSignal], observes: bool) -> LoadSignal {
        let mut state = self.0.lock();
        let (own, usage, appends) = state.end_tick();
        state.model.learn(counters, appends);
        let mut cluster = own.clone();
        peers.iter().for_each(|peer| merge(&mut cluster, peer));
        state.controller.observes = observes;
        state.controller.update(cluster, usage);
        state.active.iter().for_each(|flow| state.allow(flow));
        if state.window_began.elapsed() >= limits::LATENCY_WINDOW {
            state.window_began = Instant::now();
            state.active.iter().for_each(|flow| flow.state.lock().end_window());
            state.flows.retain(|_, flow| flow.strong_count() > 0);
        }
        own
    }

    /// The bulk bytes of one sync, behind which an append with a target may have to wait. They take
    /// at least as long as the sync itself, so the disk keeps half of its throughput or more.
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates")]
    pub fn sync_bytes_max(&self) -> Option<usize> {
        let State { controller, model, .. } = &*self.0.lock();
        let target_us = controller.cluster.target_us.filter(|_| !controller.observes)?;
        let seconds = Duration::from_micros(target_us).as_secs_f64() * limits::BULK_QUEUE_OF_TARGET;
        let bytes = seconds.max(model.costs.sync) / model.costs.per_byte;
        Some(limits::BULK_SYNC_BYTES_MIN.max(bytes as usize))
    }

    /// The node's part of `quipu latency`, without its id.
    pub fn report(&self) -> v1::NodeLatency {
        let state = self.0.lock();
        let (mut targets, mut flows) = (Vec::new(), Vec::new());
        for flow in &state.active {
            let (topic, flow_state) = (flow.topic.clone(), flow.state.lock());
            match &flow_state.target {
                Some(target) => targets.push(v1::TargetLatency { topic, ..target.report() }),
                None => {
                    let work = flow.work.name().to_owned();
                    flows.push(v1::FlowLatency { work, topic, ..flow_state.report() });
                }
            }
        }
        let missed_by = |target: &v1::TargetLatency| target.p99_us as f64 / target.target_us as f64;
        targets.sort_by(|a, b| missed_by(b).total_cmp(&missed_by(a)));
        flows.sort_by(|a, b| b.share.total_cmp(&a.share));
        targets.truncate(limits::LATENCY_REPORTED_MAX);
        flows.truncate(limits::LATENCY_REPORTED_MAX);
        let costs = state.model.costs;
        v1::NodeLatency {
            node_id: 0,
            observes: state.controller.observes,
            targets,
            flows,
            sync_us: costs.sync * 1e6,
            sync_us_per_mib: costs.per_byte * 1e6 * f64::from(1 << 20),
            request_us: costs.per_request * 1e6,
            sync_error: state.model.error,
        }
    }
}

impl State {
    /// Returns this node's signal, what its flows use, and the appends of the tick.
    fn end_tick(&mut self) -> (LoadSignal, Usage, f64) {
        let began = std::mem::replace(&mut self.ticked_at, Instant::now());
        let seconds = began.elapsed().max(limits::ADMISSION_TICK).as_secs_f64();
        let (mut own, mut usage, mut appends) = (LoadSignal::default(), Usage::default(), 0.0);
        self.active.retain(|flow| {
            let mut state = flow.state.lock();
            let Some(requests) = state.end_tick(seconds) else { return false };
            usage.add(flow.work, state.declared.is_some(), state.usage);
            if flow.work == Work::Append {
                appends += f64::from(requests);
                usage.appended_bytes += state.byte_rate * self.model.costs.per_byte;
                let mut signal = LoadSignal { topics: vec![hash(flow)], ..LoadSignal::default() };
                if let Some(target) = &mut state.target {
                    let was_reachable = target.unreachable().is_none();
                    (signal.late, signal.slowest) =
                        target.end_tick(self.controller.cluster.can_yield);
                    if let Some(p99) = target.unreachable().filter(|_| was_reachable) {
                        tracing::warn!(topic = flow.topic, ?p99, "a latency target is unreachable");
                    }
                    signal.target_us = Some(micros(target.unreachable().unwrap_or(target.p99)));
                }
                merge(&mut own, &signal);
            }
            true
        });
        own.can_yield = self.controller.can_yield(usage);
        (own, usage, appends)
    }

    fn allow(&self, flow: &Flow) {
        let has_target = flow.state.lock().declared.is_some();
        flow.allow(self.controller.allowance(flow.work, hash(flow), has_target, self.model.costs));
    }
}

fn hash(flow: &Flow) -> u32 {
    crc32c::crc32c(flow.topic.as_bytes())
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}
