//! Checks bounded staleness: a read sees every append acknowledged more than the bound before the
//! read was invoked. The bound is the one requested or the one that the node reported.
//!
//! The check uses simulated time. It allows one extra millisecond, because nodes round the
//! staleness that they report to milliseconds.

use super::layout::{Case, returned};
use crate::violation::Violation;

const ROUNDING_MS: u64 = 1;

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    if case.observed.lagging_reads.iter().all(|read| read.staleness_ms.is_none()) {
        return Ok(());
    }
    let times_us = &case.observed.timeline.times_us;
    let time_us = |moment: usize| times_us.get(moment).copied().unwrap_or(u64::MAX);
    // (time of the acknowledgement, end offset after the append, operation).
    let mut acked: Vec<(u64, u64, u64)> = Vec::new();
    for append in &case.observed.appends {
        if let Some(returned) = returned(append)
            && let Some((last, _)) = append.offsets().last()
        {
            acked.push((time_us(returned), last.saturating_add(1), append.op));
        }
    }
    acked.sort_unstable();
    // The running maximum of the end offset, with the append that reached it.
    let mut highest: Vec<(u64, u64)> = Vec::with_capacity(acked.len());
    for (_, end, append) in &acked {
        let before = highest.last().copied().unwrap_or((0, *append));
        highest.push(if *end > before.0 { (*end, *append) } else { before });
    }
    for read in &case.observed.lagging_reads {
        let Some(staleness_ms) = read.staleness_ms else { continue };
        let staleness_us = staleness_ms.saturating_add(ROUNDING_MS).saturating_mul(1_000);
        let Some(fresh_from) = time_us(read.invoked).checked_sub(staleness_us) else { continue };
        let before = acked.partition_point(|(at, ..)| *at < fresh_from);
        let Some((needed, append)) = before.checked_sub(1).map(|last| highest[last]) else {
            continue;
        };
        if read.end < needed {
            let partition = case.number;
            let end = read.end;
            let read = read.op;
            return Err(Violation::TooStale { partition, read, end, staleness_ms, needed, append });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;
    use crate::history::Level;

    fn read_after(
        ms: u64,
        level: Level,
        reported_ms: Option<u64>,
    ) -> (Result<(), Violation>, [u64; 2]) {
        let scenario = Scenario::new();
        let append = scenario.appended(&[1], 0);
        scenario.wait_ms(ms);
        let read = scenario.read_at(2, 0, level);
        scenario.records_as_of(read, &[], 0, reported_ms);
        (scenario.run_check(check), [append, read])
    }

    #[test]
    fn a_read_that_misses_what_was_acknowledged_before_its_bound_is_a_violation() {
        let (result, operations) = read_after(150, Level::Bounded { max_ms: 100 }, None);
        assert_eq!(result.expect_err("a violation").operations(), operations);
    }

    #[test]
    fn a_read_may_miss_what_was_acknowledged_within_its_bound() {
        assert_eq!(read_after(100, Level::Bounded { max_ms: 100 }, None).0, Ok(()));
    }

    #[test]
    fn a_node_must_not_be_staler_than_it_reports() {
        assert!(read_after(150, Level::Committed, Some(20)).0.is_err());
        assert_eq!(read_after(150, Level::Committed, Some(200)).0, Ok(()));
        assert_eq!(read_after(150, Level::Committed, None).0, Ok(()));
    }
}
