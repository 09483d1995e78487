//! The feedback loop: sets the share of each bulk flow from the latencies of the whole cluster.

use std::time::Duration;

use quipu_proto::peer::v1::LoadSignal;

use super::Work;
use super::costs::Costs;
use super::flow::Allowance;
use crate::limits;

/// The part of a tick's appends that may exceed the aim.
const LATE_ALLOWED: f64 = 0.01;
/// The cut after a single tick with more, and after many or if all of its appends were late. So one
/// stall of the disk costs little, and a lasting change is followed within a second or two.
const CUT_MIN: f64 = 0.04;
const CUT_MAX: f64 = 0.2;
/// The growth after other ticks.
const GROWTH: f64 = 1.003;
/// More growth for each part of the aim by which the recent peak is below [`PEAK_NEAR`].
const HEADROOM_GROWTH: f64 = 0.07;
const PEAK_NEAR: f64 = 0.8;
/// The least such growth after [`CALM_TICKS`] without a late append: the peak may be near the aim
/// however little bulk work there is, as when one batch takes that long.
const CALM_GROWTH: f64 = 0.02;
const CALM_TICKS: u32 = 30;
/// What is left of that peak after a tick with appends.
const PEAK_KEPT: f64 = 0.97;

/// The shares that a node's flows have used lately.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Usage {
    /// Of all bulk flows but recovery.
    bulk: f64,
    busiest: f64,
    /// Of all appends, also those with a target.
    appends: f64,
    /// The share of the appends' bytes alone. Recovery batches entries, so it must match only this.
    pub(super) appended_bytes: f64,
    recovery: f64,
}

#[derive(Debug, Default)]
pub(super) struct Controller {
    /// The most that one bulk flow may use, so the busiest are slowed first. `None`: no target.
    share: Option<f64>,
    usage: Usage,
    /// The part of the recent ticks that were late.
    late_ticks: f64,
    /// Ticks with appends since the last late one.
    calm_ticks: u32,
    /// The slowest recent append, as a part of the aim.
    peak: f64,
    /// The signals of all nodes, merged.
    pub(super) cluster: LoadSignal,
    pub(super) observes: bool,
}

impl Usage {
    pub(super) fn add(&mut self, work: Work, has_target: bool, share: f64) {
        if work == Work::Append {
            self.appends += share;
        }
        if work == Work::Recovery {
            self.recovery += share;
        } else if !has_target {
            self.bulk += share;
            self.busiest = self.busiest.max(share);
        }
    }

    /// The share by which recovery is faster than the appends.
    fn catching_up(self) -> f64 {
        self.recovery - self.appended_bytes
    }

    /// The number of flows, in which a light one counts little.
    fn flows(self) -> f64 {
        (self.bulk / self.busiest).max(1.0)
    }
}

/// Adds to `all` the signal of one more flow or node.
pub(super) fn merge(all: &mut LoadSignal, more: &LoadSignal) {
    all.target_us = all.target_us.into_iter().chain(more.target_us).min();
    all.late = all.late.max(more.late);
    all.slowest = all.slowest.max(more.slowest);
    all.can_yield |= more.can_yield;
    for topic in &more.topics {
        if all.topics.len() < 2 && !all.topics.contains(topic) {
            all.topics.push(*topic);
        }
    }
}

impl Controller {
    /// Whether some work is well above its guaranteed share. At the lowest limit, single large
    /// requests only make it seem so.
    pub(super) fn can_yield(&self, usage: Usage) -> bool {
        let limit = self.share.filter(|_| !self.observes).unwrap_or(f64::INFINITY);
        let bulk = usage.bulk.min(limit * usage.flows()) / limits::BULK_SHARE_MIN;
        bulk.max(usage.catching_up().min(limit) / limits::RECOVERY_SHARE_MIN) > 1.5
    }

    pub(super) fn update(&mut self, cluster: LoadSignal, usage: Usage) {
        let used = usage.busiest.max(usage.catching_up());
        // A limit far above what is used would take long to bite.
        let most = (2.0 * used).max(4.0 * limits::BULK_SHARE_MIN);
        // Start again when the target was raised, or found unreachable.
        let is_relaxed = cluster.target_us() / 2 > self.cluster.target_us();
        let share = self.share.filter(|_| !is_relaxed).unwrap_or(most);
        let is_late = cluster.late > LATE_ALLOWED;
        self.late_ticks += CUT_MIN / CUT_MAX * (f64::from(is_late) - self.late_ticks);
        if cluster.slowest > 0.0 {
            self.peak = cluster.slowest.min(1.0).max(self.peak * PEAK_KEPT);
            self.calm_ticks = if is_late { 0 } else { self.calm_ticks.saturating_add(1) };
        }
        // A step shows only in later appends, so with a high target several ticks make one.
        let delay = Duration::from_micros(cluster.target_us()).saturating_mul(2);
        let ticks = delay.div_duration_f64(limits::ADMISSION_TICK).clamp(1.0, 4.0);
        let next = if self.observes {
            // Without feedback, assume that the latency is in proportion to the bulk work.
            share + 0.1 * ((used / cluster.slowest).min(most) - share)
        } else if is_late {
            // After a stall little was used, which says nothing about how much would fit.
            let base = share.min((1.25 * used).max(share * (1.0 - CUT_MIN)));
            base * (1.0 - CUT_MAX * self.late_ticks.max(cluster.late) / ticks)
        } else if share >= most {
            share * (1.0 - CUT_MIN)
        } else {
            let least = if self.calm_ticks > CALM_TICKS { CALM_GROWTH } else { 0.0 };
            share * (GROWTH + least.max(HEADROOM_GROWTH * (PEAK_NEAR - self.peak)) / ticks)
        };
        self.share = cluster.target_us.map(|_| next.max(limits::BULK_SHARE_MIN / usage.flows()));
        (self.cluster, self.usage) = (cluster, usage);
    }

    /// `topic` is the hash of the flow's topic.
    pub(super) fn allowance(
        &self,
        work: Work,
        topic: u32,
        has_target: bool,
        costs: Costs,
    ) -> Allowance {
        let mut appending = self.cluster.topics.iter();
        let is_shared = appending.any(|other| work != Work::Append || *other != topic);
        let queue_max = limits::BULK_QUEUE_MAX.as_secs_f64();
        let target =
            self.cluster.target_us.map(|us| Duration::from_micros(us.max(1)).as_secs_f64());
        let queue =
            target.map_or(queue_max, |p99| queue_max.min(p99 * limits::BULK_QUEUE_OF_TARGET));
        let (share, queue) = match work {
            _ if has_target => (None, Some(queue_max)),
            // A replica catches up only if it gets its entries faster than they are appended.
            Work::Recovery => {
                let share =
                    |share: f64| share.max(limits::RECOVERY_SHARE_MIN) + self.usage.appended_bytes;
                let are_appends_light = self.usage.appends < limits::LIGHT_APPENDS_SHARE_MAX;
                (self.share.map(share), are_appends_light.then_some(queue))
            }
            _ => (self.share, Some(queue / self.usage.flows())),
        };
        Allowance { costs, share, queue: queue.filter(|_| is_shared), is_enforced: !self.observes }
    }
}
