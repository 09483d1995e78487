//! Checks that a well-behaved idempotent producer never gets a sequence, unknown-producer or
//! fencing error.
//!
//! The simulated producers send a batch only after the previous one was acknowledged, and take a
//! new producer id after an unknown outcome. A partition that rejects such a producer has lost or
//! corrupted producer state. The exception is a session that a newer epoch has really fenced.

use super::layout::Case;
use crate::observations::{AppendOutcome, PartitionObservations};
use crate::violation::Violation;

/// The error code for a producer session with an outdated epoch.
const FENCED: &str = "PRODUCER_FENCED";
/// The error codes for a batch that does not match the partition's producer state.
const PRODUCER_STATE_ERRORS: [&str; 3] = ["SEQUENCE_OUT_OF_ORDER", "UNKNOWN_PRODUCER", FENCED];

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let refused = |append: u64, error: &crate::history::Failure| {
        let reason = format!("{}: {}", error.code, error.message);
        Err(Violation::ProducerRefused { append, reason })
    };
    for append in &case.observed.appends {
        if let AppendOutcome::Refused(error) = &append.outcome
            && PRODUCER_STATE_ERRORS.contains(&error.code.as_str())
            && !(error.code == FENCED && is_superseded(case.observed, append.op))
        {
            return refused(append.op, error);
        }
    }
    Ok(())
}

/// Whether the operation's producer has sent a batch with a higher epoch.
fn is_superseded(observed: &PartitionObservations, op: u64) -> bool {
    let attempts = &observed.attempts;
    let Some(old) = attempts.iter().find(|attempt| attempt.op == op) else { return false };
    let same = attempts.iter().filter(|attempt| attempt.stamp.id == old.stamp.id);
    same.into_iter().any(|attempt| attempt.stamp.epoch > old.stamp.epoch)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn a_sequence_error_is_a_violation() {
        let scenario = Scenario::new();
        let append = scenario.append(&[1]);
        scenario.refused(append, "SEQUENCE_OUT_OF_ORDER");
        let found = scenario.run_check(check).expect_err("a violation");
        assert_eq!(found.operations(), [append]);
    }

    #[test]
    fn other_errors_are_allowed() {
        let scenario = Scenario::new();
        let append = scenario.append(&[1]);
        scenario.refused(append, "OVERLOADED");
        assert_eq!(scenario.run_check(check), Ok(()));
    }

    #[test]
    fn only_a_superseded_session_may_be_fenced() {
        let scenario = Scenario::new();
        let old = scenario.numbered(7, 1, 0, &[1]);
        scenario.refused(old, "PRODUCER_FENCED");
        assert!(scenario.run_check(check).is_err());
        let newer = scenario.numbered(7, 2, 0, &[2]);
        scenario.acked(newer, 0);
        assert_eq!(scenario.run_check(check), Ok(()));
    }
}
