//! What a seed decides for the workload `backup`: its settings, and what happens to the store.

use serde::{Deserialize, Serialize};

use super::Plan;
use crate::nemesis::Fault;

/// More than any clock drifts in a run, and than a tick.
const DRIFT_MS: u64 = 30;
/// Half of the runs keep about this many of their nodes' faults.
const FAULTS_OF_A_CALM_RUN: usize = 8;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPlan {
    /// `backup.interval.ms`. With a long one, restarts fall between rounds.
    pub interval_ms: u64,
    /// `backup.window.ms`.
    pub window_ms: u64,
    /// `scrub.interval.ms`.
    pub scrub_interval_ms: u64,
    /// The requests of a hundred that the store refuses, or answers late or never.
    pub request_fault_percent: u8,
    /// Whether the vault and the topics of the other workloads get the tier.
    pub tiers_all: bool,
    /// The longest pause between two deletions, creations or restores in a family of topics.
    /// `None` if the run has no families.
    pub command_pause_ms: Option<u64>,
    /// One after the other, from when the first backup is complete.
    pub store_faults: Vec<StoreFault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoreFault {
    pub kind: StoreFaultKind,
    /// The pause before it.
    pub after_ms: u64,
    /// The time until the store comes back, or until the operator reacts.
    pub for_ms: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StoreFaultKind {
    /// It refuses all requests, and comes back.
    Unreachable,
    /// An empty store takes its place, until it comes back.
    Unmounted,
    ObjectLost,
    ObjectDamaged,
    /// All objects are deleted.
    Emptied,
    /// It refuses all requests for good.
    Gone,
}

impl BackupPlan {
    /// Whether objects are lost for good, and with them the tiered records that no node has.
    pub fn loses_objects(&self) -> bool {
        use StoreFaultKind::{Unmounted, Unreachable};
        self.store_faults.iter().any(|fault| !matches!(fault.kind, Unreachable | Unmounted))
    }

    fn draw(until_ms: u64, rng: &mut fastrand::Rng) -> Self {
        let is_slow = rng.u8(..3) == 0;
        let has_long_window = is_slow || rng.u8(..3) == 0;
        let store_faults = draw_store_faults(until_ms, rng);
        let has_scrubs = !store_faults.is_empty() || rng.bool();
        let pause_ms = if is_slow { rng.u64(1_500..4_000) } else { rng.u64(200..1_500) };
        let plan = Self {
            interval_ms: if is_slow { rng.u64(5_000..20_000) } else { rng.u64(300..1_500) },
            window_ms: if has_long_window { 120_000 } else { rng.u64(4_000..12_000) },
            scrub_interval_ms: if has_scrubs { rng.u64(3_000..8_000) } else { 600_000 },
            request_fault_percent: [0, 0, 2, 5, 15][rng.usize(..5)],
            tiers_all: false,
            command_pause_ms: (rng.u8(..5) > 0).then_some(pause_ms),
            store_faults,
        };
        // A tiered topic asks for a round at each checkpoint, so rounds would not be slow.
        Self { tiers_all: !plan.loses_objects() && !is_slow && rng.u8(..5) > 0, ..plan }
    }
}

/// A run has one sort of them, so that a loss does not excuse what another fault has caused.
fn draw_store_faults(until_ms: u64, rng: &mut fastrand::Rng) -> Vec<StoreFault> {
    use StoreFaultKind::{Emptied, Gone, ObjectDamaged, ObjectLost, Unmounted, Unreachable};
    let (kinds, count, for_ms): (&[_], _, _) = match rng.u8(..12) {
        0..=3 => return Vec::new(),
        4 | 5 => (&[Unreachable], rng.u64(1..=2), 2_000..10_000),
        6 | 7 => (&[Unmounted], rng.u64(1..=2), 500..10_000),
        8 | 9 => (&[ObjectLost, ObjectDamaged], rng.u64(1..=6), 100..2_000),
        10 => (&[Emptied], 1, 2_000..8_000),
        _ => (&[Gone], 1, 2_000..8_000),
    };
    let fault = |_| StoreFault {
        kind: kinds[rng.usize(..kinds.len())],
        after_ms: rng.u64(..=until_ms / 2 / count),
        for_ms: rng.u64(for_ms.clone()),
    };
    (0..count).map(fault).collect()
}

impl Plan {
    /// How far any node's clock is from the truth; `None` if clocks jump.
    pub fn skew_ms(&self) -> Option<u64> {
        let jumps = self.faults.iter().any(|it| changes_a_clock(&it.fault));
        let nodes = self.nodes.iter().chain(&self.spares);
        let offset_ms = nodes.map(|node| node.clock_offset_ms.unsigned_abs()).max();
        offset_ms.filter(|_| !jumps).map(|ms| ms + DRIFT_MS)
    }

    /// Some seeds also compact or have Kafka's transactions, in the tier. Most have steady clocks
    /// and some exact ones, so that a restore must be exact too.
    pub(super) fn with_backup(mut self, rng: &mut fastrand::Rng) -> Self {
        if rng.u8(..3) == 0 {
            self.nodes.iter_mut().chain(&mut self.spares).for_each(|node| node.clock_offset_ms = 0);
        }
        if rng.bool() {
            self.faults.retain(|it| !changes_a_clock(&it.fault));
        }
        // Under all of a swarm's faults, few commands and restores end before the faults do.
        if self.faults.len() > FAULTS_OF_A_CALM_RUN && rng.bool() {
            let count = self.faults.len();
            self.faults.retain(|_| rng.usize(..count) < FAULTS_OF_A_CALM_RUN);
        }
        self.producers.truncate(1);
        let backup = BackupPlan::draw(self.until_ms, rng);
        Self {
            // Its erasures must be complete at the end, which a lost store may hold up.
            has_compaction: rng.u8(..4) == 0 && !backup.loses_objects(),
            has_transactions: rng.u8(..10) == 0,
            backup: Some(backup),
            readers: 1,
            consumers: 0,
            committers: 1,
            ..self
        }
    }
}

fn changes_a_clock(fault: &Fault) -> bool {
    matches!(fault, Fault::ClockStep(_) | Fault::ClockDrift(_))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_topics_of_other_workloads_are_tiered_only_in_a_store_that_keeps_its_objects() {
        let draw = |seed| BackupPlan::draw(30_000, &mut fastrand::Rng::with_seed(seed));
        let plans = Vec::from_iter((0..100).map(draw));
        assert!(plans.iter().all(|plan| !(plan.tiers_all && plan.loses_objects())));
        assert!(plans.iter().any(|plan| plan.tiers_all && plan.store_faults.is_empty()));
        assert!(plans.iter().any(BackupPlan::loses_objects));
    }
}
