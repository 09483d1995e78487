//! Checks that a restore of a moment that the status has offered is refused only with a cause: the
//! moment has left the window, the store has lost an object, or the status names a gap that a fault
//! of the run explains. Times are milliseconds since 1970 by the true clock, unless they are
//! moments.
//!
//! What a restored topic must contain is in `restores_match_history` and
//! `lives_keep_their_records`.

use std::ops::RangeInclusive;

use crate::violation::Violation;

/// From the begin of something to its end, which is `u64::MAX` if it has none or that is unknown.
pub type Span = RangeInclusive<u64>;

#[derive(Debug, Default)]
pub struct Observed {
    pub window_ms: u64,
    /// How far any clock is from the truth; `None` if clocks jump.
    pub skew_ms: Option<u64>,
    pub refusals: Vec<Refusal>,
    /// When the store lacked objects that it had been given.
    pub losses: Vec<Span>,
    /// Restores into these topics, and deletions of them. The backup lacks a restored topic until
    /// its first snapshot, and a deleted one after its last round.
    pub changes: Vec<(String, Span)>,
    /// When a disk was full, or a replica installed a snapshot. Either purges entries that the
    /// backup may lack.
    pub purges: Vec<Span>,
}

#[derive(Debug, Clone)]
pub struct Refusal {
    pub topic: String,
    pub at_ms: u64,
    /// From the first request to the refusal.
    pub asked: Span,
    pub why: String,
    /// Whether the refusal, or a status after it, says that the backup begins after the moment.
    pub is_called_too_old: bool,
    /// The gaps that the status named before or after it.
    pub gaps: Vec<Gap>,
}

/// The moments between two others, which can't be restored.
#[derive(Debug, Clone, Default)]
pub struct Gap {
    /// Empty for all.
    pub topic: String,
    pub after_ms: u64,
    pub before_ms: Option<u64>,
}

impl Gap {
    fn is_of(&self, topic: &str) -> bool {
        self.topic.is_empty() || self.topic == topic
    }

    fn has(&self, topic: &str, at_ms: u64) -> bool {
        self.is_of(topic) && self.after_ms < at_ms && self.before_ms.is_none_or(|ms| at_ms < ms)
    }
}

pub fn check(observed: &Observed) -> Vec<Violation> {
    let unexplained = observed.refusals.iter().filter_map(|refusal| {
        let Refusal { topic, at_ms, asked, why, gaps, .. } = refusal;
        if has_left_the_window(observed, refusal)
            || observed.losses.iter().any(|loss| overlap(loss, asked))
        {
            return None;
        }
        let named = Vec::from_iter(gaps.iter().filter(|gap| gap.has(topic, *at_ms)));
        let what = format!("a restore of {topic} at {at_ms}, asked {asked:?}, was refused: {why}");
        match named.first() {
            None => Some(("moment-refused", what)),
            Some(_) if named.iter().any(|gap| has_cause(observed, gap)) => None,
            Some(gap) => Some(("gap-without-cause", format!("{what}; nothing explains {gap:?}"))),
        }
    });
    Violation::first_of_each_kind(unexplained)
}

pub fn overlap(one: &Span, other: &Span) -> bool {
    one.start() <= other.end() && other.start() <= one.end()
}

fn has_left_the_window(Observed { window_ms, skew_ms, .. }: &Observed, refusal: &Refusal) -> bool {
    let is_old = |skew_ms| refusal.at_ms + window_ms <= refusal.asked.end() + skew_ms;
    refusal.is_called_too_old && skew_ms.is_none_or(is_old)
}

fn has_cause(observed: &Observed, gap: &Gap) -> bool {
    let skew_ms = observed.skew_ms.unwrap_or(u64::MAX);
    let before_ms = gap.before_ms.unwrap_or(u64::MAX);
    let span = gap.after_ms.saturating_sub(skew_ms)..=before_ms.saturating_add(skew_ms);
    observed.purges.iter().any(|purge| overlap(purge, &span))
        || observed.changes.iter().any(|(topic, change)| gap.is_of(topic) && overlap(change, &span))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A refusal of the moment 1,000, soon after it.
    fn kinds_after(change: impl FnOnce(&mut Observed)) -> Vec<String> {
        let refusal = Refusal {
            topic: "a".to_owned(),
            at_ms: 1_000,
            asked: 2_000..=2_100,
            why: String::new(),
            is_called_too_old: false,
            gaps: Vec::new(),
        };
        let (window_ms, skew_ms, refusals) = (5_000, Some(10), vec![refusal]);
        let mut observed = Observed { window_ms, skew_ms, refusals, ..Observed::default() };
        change(&mut observed);
        check(&observed).iter().map(|violation| violation.kind().to_owned()).collect()
    }

    #[test]
    fn a_moment_is_too_old_only_if_the_window_has_passed() {
        for (window_ms, count) in [(5_000, 1), (1_000, 0)] {
            let kinds = kinds_after(|it| {
                (it.window_ms, it.refusals[0].is_called_too_old) = (window_ms, true);
            });
            assert_eq!(kinds.len(), count);
        }
        assert_eq!(kinds_after(|it| it.window_ms = 1_000), ["moment-refused"]);
    }

    #[test]
    fn a_loss_explains_a_refusal_while_it_lasts() {
        assert!(kinds_after(|it| it.losses.push(2_050..=u64::MAX)).is_empty());
        assert_eq!(kinds_after(|it| it.losses.push(500..=1_900)), ["moment-refused"]);
    }

    #[test]
    fn a_gap_must_be_named_and_have_a_cause() {
        let with_gap = |after_ms, change: fn(&mut Observed)| {
            kinds_after(|it| {
                let gap = Gap { topic: "a".to_owned(), after_ms, before_ms: Some(1_500) };
                it.refusals[0].gaps.push(gap);
                change(it);
            })
        };
        assert!(with_gap(900, |it| it.purges.push(1_200..=1_200)).is_empty());
        assert!(with_gap(900, |it| it.changes.push(("a".to_owned(), 800..=950))).is_empty());
        assert_eq!(with_gap(1_000, |it| it.purges.push(1_200..=1_200)), ["moment-refused"]);
        for kinds in [
            with_gap(900, |it| it.purges.push(1_600..=1_600)),
            with_gap(900, |it| it.changes.push(("a".to_owned(), 700..=800))),
            with_gap(900, |it| it.changes.push(("b".to_owned(), 800..=950))),
        ] {
            assert_eq!(kinds, ["gap-without-cause"]);
        }
    }
}
