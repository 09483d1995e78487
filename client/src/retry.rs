//! Decides whether and when a failed attempt is retried.
//!
//! No I/O: time and randomness are arguments. Invariant: a call that may have taken effect is
//! retried only if it is idempotent.

use std::time::Duration;

use tokio::time::Instant;

use crate::config::Backoff;
use crate::error::{CallError, Code, ErrorCode, Outcome};

/// The retry state of one call.
#[derive(Debug, Clone)]
pub(crate) struct Attempts {
    backoff: Backoff,
    deadline: Instant,
    /// The call is idempotent, so it may be retried after an unknown outcome.
    idempotent: bool,
    failures: u32,
    /// An attempt ended without a definite answer.
    unresolved: bool,
    /// The message of the last error that came from a node.
    last_node_error: Option<String>,
}

/// What follows a failed attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Next {
    /// Retry, no earlier than this.
    RetryAt(Instant),
    /// Return this error to the caller.
    GiveUp(CallError),
}

impl Attempts {
    /// Starts tracking a call that must finish by `deadline`.
    pub(crate) fn new(backoff: Backoff, deadline: Instant, idempotent: bool) -> Attempts {
        Attempts {
            backoff,
            deadline,
            idempotent,
            failures: 0,
            unresolved: false,
            last_node_error: None,
        }
    }

    /// Records a failed attempt, and decides what follows.
    pub(crate) fn on_failure(
        &mut self,
        error: CallError,
        now: Instant,
        rng: &mut fastrand::Rng,
    ) -> Next {
        self.failures = self.failures.saturating_add(1);
        self.unresolved |= error.outcome == Outcome::Unknown;
        if error.detail.is_some() {
            self.last_node_error = Some(error.message.clone());
        }
        let may_repeat = error.retriable && (self.idempotent || !self.unresolved);
        if !may_repeat {
            return Next::GiveUp(self.final_error(error));
        }
        let at = now + wait_after(&error, self.backoff, self.failures, rng);
        if at >= self.deadline {
            return Next::GiveUp(self.final_error(error));
        }
        Next::RetryAt(at)
    }

    /// Builds the error for the caller. Its outcome is unknown if any attempt went unanswered. A
    /// timeout explains nothing by itself, so the last error from a node is added to its message.
    pub(crate) fn final_error(&self, mut error: CallError) -> CallError {
        if self.unresolved {
            error.outcome = Outcome::Unknown;
        }
        if let (Code::DeadlinePassed, Some(last_node_error)) = (error.code, &self.last_node_error) {
            error.message = format!("{}; before that: {last_node_error}", error.message);
        }
        error
    }
}

/// Longest backoff while a leader is being elected.
const ELECTION_PAUSE_MAX: Duration = Duration::from_millis(100);

/// Redirects followed without waiting. More in a row mean that two nodes point at each other.
const REDIRECTS_AT_ONCE: u32 = 2;

/// Returns the delay after `error`, the `failures`-th consecutive failure. The first few redirects
/// are followed immediately, and a node's `retry_after` is always honoured.
pub(crate) fn wait_after(
    error: &CallError,
    backoff: Backoff,
    failures: u32,
    rng: &mut fastrand::Rng,
) -> Duration {
    let is_redirect = error.is(ErrorCode::NotLeader) && error.leader_address().is_some();
    let wait = if is_redirect && failures <= REDIRECTS_AT_ONCE {
        Duration::ZERO
    } else if error.is_about_leadership() {
        // Elections are short and leader lookups are cheap, so keep the backoff low.
        delay(Backoff { max: backoff.max.min(ELECTION_PAUSE_MAX), ..backoff }, failures, rng)
    } else {
        delay(backoff, failures, rng)
    };
    wait.max(error.retry_after.unwrap_or_default())
}

/// Returns the exponential backoff after the `failures`-th consecutive failure. Jitter of 50 % to
/// 100 % keeps many clients from retrying at the same time.
fn delay(backoff: Backoff, failures: u32, rng: &mut fastrand::Rng) -> Duration {
    let doublings = failures.saturating_sub(1).min(16);
    let full = backoff.initial.saturating_mul(1 << doublings).min(backoff.max);
    full.mul_f64(0.5 + rng.f64() / 2.0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use quipu_proto::v1;

    use super::*;

    const BACKOFF: Backoff =
        Backoff { initial: Duration::from_millis(20), max: Duration::from_millis(500) };

    fn failure(outcome: Outcome, retriable: bool) -> CallError {
        CallError {
            code: Code::ConnectionLost,
            outcome,
            retriable,
            retry_after: None,
            message: String::new(),
            detail: None,
        }
    }

    fn attempts(idempotent: bool) -> (Attempts, Instant) {
        let now = Instant::now();
        (Attempts::new(BACKOFF, now + Duration::from_secs(10), idempotent), now)
    }

    fn rng() -> fastrand::Rng {
        fastrand::Rng::with_seed(1)
    }

    #[test]
    fn a_call_of_unknown_outcome_is_not_sent_again() {
        let (mut attempts, now) = attempts(false);
        let error = failure(Outcome::Unknown, true);
        let next = attempts.on_failure(error.clone(), now, &mut rng());
        assert_eq!(next, Next::GiveUp(error));
    }

    #[test]
    fn a_repeatable_call_of_unknown_outcome_is_sent_again() {
        let (mut attempts, now) = attempts(true);
        let next = attempts.on_failure(failure(Outcome::Unknown, true), now, &mut rng());
        assert!(matches!(next, Next::RetryAt(at) if at > now));
    }

    #[test]
    fn a_definite_rejection_after_an_unanswered_attempt_is_reported_as_unknown() {
        let (mut attempts, now) = attempts(true);
        attempts.on_failure(failure(Outcome::Unknown, true), now, &mut rng());
        let rejection = failure(Outcome::Definite, false);
        let Next::GiveUp(error) = attempts.on_failure(rejection, now, &mut rng()) else {
            panic!("a refusal is final");
        };
        assert_eq!(error.outcome, Outcome::Unknown);
    }

    #[test]
    fn a_redirect_is_followed_at_once_but_not_for_ever() {
        let (mut attempts, now) = attempts(false);
        let redirect = CallError::of_node(v1::Error {
            code: ErrorCode::NotLeader.into(),
            outcome: v1::Outcome::Definite.into(),
            retriable: true,
            leader_address: "b:1".to_owned(),
            ..v1::Error::default()
        });
        let mut waits = Vec::new();
        for _ in 0..4 {
            match attempts.on_failure(redirect.clone(), now, &mut rng()) {
                Next::RetryAt(at) => waits.push(at - now),
                Next::GiveUp(error) => panic!("gave up: {error}"),
            }
        }
        assert_eq!(waits[..2], [Duration::ZERO; 2]);
        assert!(waits[2..].iter().all(|wait| !wait.is_zero()), "{waits:?}");
    }

    #[test]
    fn retry_after_is_honoured() {
        let (mut attempts, now) = attempts(false);
        let mut error = failure(Outcome::Definite, true);
        error.retry_after = Some(Duration::from_secs(3));
        let next = attempts.on_failure(error, now, &mut rng());
        assert_eq!(next, Next::RetryAt(now + Duration::from_secs(3)));
    }

    #[test]
    fn a_timeout_includes_the_last_error_from_a_node() {
        let (mut attempts, now) = attempts(true);
        let rejection = CallError::of_node(v1::Error {
            code: ErrorCode::LeaderUnknown.into(),
            retriable: true,
            message: "no leader of t/0 is known".to_owned(),
            ..v1::Error::default()
        });
        attempts.on_failure(rejection, now, &mut rng());
        let late = now + Duration::from_secs(10);
        let unanswered = CallError::deadline_passed("a:1", Duration::from_micros(606_023));
        let Next::GiveUp(error) = attempts.on_failure(unanswered, late, &mut rng()) else {
            panic!("time is up");
        };
        assert_eq!(error.code, Code::DeadlinePassed);
        let expected = "a:1: no answer within 606 ms; before that: no leader of t/0 is known";
        assert_eq!(error.message, expected);
    }

    #[test]
    fn nothing_is_attempted_after_the_deadline() {
        let (mut attempts, now) = attempts(true);
        let late = now + Duration::from_secs(10);
        let next = attempts.on_failure(failure(Outcome::Definite, true), late, &mut rng());
        assert!(matches!(next, Next::GiveUp(_)));
    }

    proptest! {
        #[test]
        fn a_delay_lies_between_half_the_step_and_the_greatest(
            failures in 1_u32..100, seed: u64,
        ) {
            let wait = delay(BACKOFF, failures, &mut fastrand::Rng::with_seed(seed));
            let step = BACKOFF.initial * (1 << (failures - 1).min(5));
            prop_assert!(wait >= step.min(BACKOFF.max) / 2, "{wait:?}");
            prop_assert!(wait <= BACKOFF.max, "{wait:?}");
        }
    }
}
