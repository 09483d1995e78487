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
const REFUSALS: [&str; 3] = ["SEQUENCE_OUT_OF_ORDER", "UNKNOWN_PRODUCER", FENCED];

pub fn check(case: &Case<'_>) -> Result<(), Violation> {
    let refused = |append: u64, error: &crate::history::Failure| {
        let reason = format!("{}: {}", error.code, error.message);
        Err(Violation::ProducerRefused { append, reason })
    };
    for append in &case.observed.appends {
        if let AppendOutcome::Refused(error) = &append.outcome
            && REFUSALS.contains(&error.code.as_str())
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
    use crate::checkers::story::Story;

    #[test]
    fn a_sequence_that_is_said_to_be_missing_is_a_violation() {
        let story = Story::new();
        let append = story.append(&[1]);
        story.refused(append, "SEQUENCE_OUT_OF_ORDER");
        let found = story.judge(check).expect_err("a violation");
        assert_eq!(found.operations(), [append]);
    }

    #[test]
    fn other_refusals_are_honest() {
        let story = Story::new();
        let append = story.append(&[1]);
        story.refused(append, "OVERLOADED");
        assert_eq!(story.judge(check), Ok(()));
    }

    #[test]
    fn only_a_session_that_has_a_newer_one_is_told_that_it_is_fenced() {
        let story = Story::new();
        let old = story.numbered(7, 1, 0, &[1]);
        story.refused(old, "PRODUCER_FENCED");
        assert!(story.judge(check).is_err());
        let newer = story.numbered(7, 2, 0, &[2]);
        story.acked(newer, 0);
        assert_eq!(story.judge(check), Ok(()));
    }
}
