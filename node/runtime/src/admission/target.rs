//! The latencies of one topic with a target, and what they demand of other work.

use std::collections::VecDeque;
use std::time::Duration;

use hdrhistogram::Histogram;
use quipu_proto::v1;
use tokio::time::Instant;

use super::micros;
use crate::limits;

/// What a topic may take, as a multiple of its baseline, if the hardware can't reach the aim.
const BASELINE_SLACK: f64 = 1.5;

/// The times of one append: validating, queued on the leader, and replicating.
pub(super) type Stages = [Duration; 3];

pub(super) struct Target {
    pub(super) p99: Duration,
    aim: Duration,
    tick: Tick,
    second: Histogram<u32>,
    second_began: Instant,
    /// Bulk work could have been slowed further during this second.
    could_yield: bool,
    /// The p99 and `could_yield` of the last seconds with appends.
    seconds: VecDeque<(Duration, bool)>,
    /// The p99 without bulk work, and when it was measured.
    baseline: Option<(Duration, Instant)>,
    window: Histogram<u32>,
    stages: Stages,
    reported: Option<v1::TargetLatency>,
}

#[derive(Default)]
struct Tick {
    appends: u32,
    late: u32,
    slowest: Duration,
}

impl Target {
    pub(super) fn new(p99: Duration) -> Self {
        let histogram = || Histogram::new(2).expect("two digits are a valid precision");
        Self {
            p99,
            aim: p99.mul_f64(limits::LATENCY_AIM),
            tick: Tick::default(),
            second: histogram(),
            second_began: Instant::now(),
            could_yield: false,
            seconds: VecDeque::new(),
            baseline: None,
            window: histogram(),
            stages: Stages::default(),
            reported: None,
        }
    }

    pub(super) fn record(&mut self, stages: Stages) {
        let latency: Duration = stages.iter().sum();
        self.tick.appends += 1;
        self.tick.late += u32::from(latency > self.aim);
        self.tick.slowest = self.tick.slowest.max(latency);
        for histogram in [&mut self.second, &mut self.window] {
            // The histogram grows as needed, so this fails only for centuries.
            let _ = histogram.record(micros(latency));
        }
        self.stages = std::array::from_fn(|stage| self.stages[stage] + stages[stage]);
    }

    /// Ends a tick. Returns the part of its appends above the aim, and the slowest one as a
    /// multiple of the aim.
    pub(super) fn end_tick(&mut self, can_yield: bool) -> (f64, f64) {
        let Tick { appends, late, slowest } = std::mem::take(&mut self.tick);
        self.could_yield |= can_yield;
        if self.second_began.elapsed() >= Duration::from_secs(1) {
            self.end_second();
        }
        (f64::from(late) / f64::from(appends.max(1)), slowest.div_duration_f64(self.aim))
    }

    fn end_second(&mut self) {
        self.second_began = Instant::now();
        let could_yield = std::mem::take(&mut self.could_yield);
        if self.second.is_empty() {
            return;
        }
        let p99 = Duration::from_micros(self.second.value_at_quantile(0.99));
        self.second.reset();
        self.seconds.push_back((p99, could_yield));
        if self.seconds.len() < limits::BASELINE_SECONDS {
            return;
        }
        let mut sorted = Vec::from(self.seconds.clone());
        self.seconds.pop_front();
        sorted.sort_unstable();
        // The median, so that one stall of the disk does not count as the hardware's limit.
        let median = sorted[sorted.len() / 2].0;
        self.baseline = if sorted.iter().any(|(_, could_yield)| *could_yield) {
            // A lower p99 beside bulk work shows that the hardware has become faster.
            self.baseline.filter(|(baseline, at)| {
                at.elapsed() < limits::BASELINE_KEPT
                    && median.mul_f64(BASELINE_SLACK) > *baseline
                    && (median > self.p99 || *baseline <= self.p99)
            })
        } else {
            Some((median, self.second_began))
        };
        let possible = self.baseline.map_or(Duration::ZERO, |(p99, _)| p99.mul_f64(BASELINE_SLACK));
        self.aim = match self.unreachable() {
            Some(_) => possible,
            None => possible.clamp(self.p99.mul_f64(limits::LATENCY_AIM), self.p99),
        };
    }

    /// The p99 without bulk work, if it is above the target.
    pub(super) fn unreachable(&self) -> Option<Duration> {
        self.baseline.map(|(p99, _)| p99).filter(|baseline| *baseline > self.p99)
    }

    pub(super) fn end_window(&mut self) {
        self.reported = None;
        self.reported = Some(self.report());
        self.window.reset();
        self.stages = Stages::default();
    }

    /// The last whole window, or before its end the first one.
    pub(super) fn report(&self) -> v1::TargetLatency {
        let window = self.reported.clone().unwrap_or_else(|| {
            let appends = self.window.len();
            let [validating_us, queued_us, replicating_us] =
                self.stages.map(|sum| micros(sum) / appends.max(1));
            v1::TargetLatency {
                target_us: micros(self.p99),
                appends,
                p50_us: self.window.value_at_quantile(0.5),
                p99_us: self.window.value_at_quantile(0.99),
                validating_us,
                queued_us,
                replicating_us,
                ..v1::TargetLatency::default()
            }
        });
        v1::TargetLatency { unreachable_p99_us: self.unreachable().map(micros), ..window }
    }
}
