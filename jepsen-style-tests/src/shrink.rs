//! Shrinks a failing plan for as long as it fails with the same kind of violation.
//!
//! It removes whole fault kinds, then ever smaller ranges of faults, then clients, then time. Each
//! candidate is a different run, which may fail for another reason or not at all, so the result
//! depends on luck. The number of tries is limited.

use crate::nemesis::KINDS;
use crate::plan::Plan;

/// Returns the smallest failing plan, and the number of tries. `fails` runs a plan and returns
/// whether it violates the same guarantee; its errors are passed on.
pub fn shrink<E>(
    plan: &Plan,
    tries_max: u32,
    mut fails: impl FnMut(&Plan) -> Result<bool, E>,
) -> Result<(Plan, u32), E> {
    let mut best = plan.clone();
    let mut tries = 0;
    let mut progress = true;
    while progress {
        progress = false;
        for smaller in candidates(&best) {
            if tries == tries_max {
                return Ok((best, tries));
            }
            tries += 1;
            if fails(&smaller)? {
                best = smaller;
                progress = true;
                break;
            }
        }
    }
    Ok((best, tries))
}

/// The plans that are one step smaller, with the largest reductions first.
fn candidates(plan: &Plan) -> Vec<Plan> {
    let mut smaller = Vec::new();
    let with_faults = |keep: &dyn Fn(usize) -> bool| {
        let faults = plan.faults.iter().enumerate().filter(|(index, _)| keep(*index));
        Plan { faults: faults.map(|(_, fault)| fault.clone()).collect(), ..plan.clone() }
    };
    for kind in KINDS {
        let is_other = |index: usize| plan.faults[index].fault.name() != kind.name;
        smaller.push(with_faults(&is_other));
    }
    let mut size = plan.faults.len() / 2;
    while size > 0 {
        for start in (0..plan.faults.len()).step_by(size) {
            smaller.push(with_faults(&|index| !(start..start + size).contains(&index)));
        }
        size /= 2;
    }
    smaller.push(Plan { versions: None, ..plan.clone() });
    smaller.push(Plan { stay_dead: [].into(), ..plan.clone() });
    smaller.push(Plan { churns_topics: false, ..plan.clone() });
    smaller.push(Plan { reads_after_writes: false, ..plan.clone() });
    smaller.push(Plan { consumers: 0, ..plan.clone() });
    smaller.push(Plan { readers: plan.readers.min(1), ..plan.clone() });
    for index in 0..plan.producers.len() {
        let mut producers = plan.producers.clone();
        producers.remove(index);
        smaller.push(Plan { producers, ..plan.clone() });
    }
    for until_ms in [plan.until_ms / 2, plan.until_ms * 3 / 4] {
        let mut shorter = Plan { until_ms, ..plan.clone() };
        shorter.faults.retain(|fault| fault.at_ms < until_ms);
        smaller.push(shorter);
    }
    smaller.retain(|candidate| {
        candidate != plan && candidate.until_ms >= 500 && !candidate.producers.is_empty()
    });
    smaller
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;
    use std::time::Duration;

    use super::*;
    use crate::plan::{FaultChoice, PlanOptions, Workload};

    fn plan() -> Plan {
        let until = Duration::from_secs(60);
        let faults = FaultChoice::Swarm;
        Plan::draw(&PlanOptions {
            seed: 5,
            until,
            nodes: None,
            faults,
            workload: Workload::Mixed,
            mixed_versions: false,
            racks: false,
            without_segments: false,
        })
    }

    #[test]
    fn shrinking_removes_what_the_failure_does_not_need() {
        let whole = plan();
        let needed = whole.faults[whole.faults.len() / 2].clone();
        let fails = |plan: &Plan| Ok::<_, Infallible>(plan.faults.contains(&needed));
        let (small, tries) = shrink(&whole, 1_000, fails).expect("it can't fail");
        assert_eq!(small.faults, [needed]);
        assert_eq!((small.producers.len(), small.readers), (1, 1));
        assert!(tries < 300, "{tries}");
    }

    #[test]
    fn it_stops_after_so_many_tries() {
        let (_, tries) = shrink(&plan(), 7, |_| Ok::<_, Infallible>(true)).expect("it can't fail");
        assert_eq!(tries, 7);
    }
}
