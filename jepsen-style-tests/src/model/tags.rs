//! Judges conditions on tags: no race is won twice, no conflict is false, and a retry is safe.
//!
//! The pages of queries are reads like any other, so `reads` judges them.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::log::Log;
use super::{Feature, Findings, Outcome, Read, Record, Selector, Span, Tick, reads};

/// A record matches if it matches any item, or if there is none.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query(pub Vec<Item>);

/// A record matches if it has all of the tags, and one of the kinds if there are any.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Item {
    pub kinds: BTreeSet<u8>,
    pub tags: BTreeSet<String>,
}

/// An append's demand that no record from `from_offset` on matches `query`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Condition {
    /// Its index in [`super::Model::appends`].
    pub append: usize,
    pub query: Query,
    pub from_offset: u64,
    pub token: Option<Token>,
    /// The answer to the append, or to its repeat after the acknowledgement.
    pub conflict: Option<Conflict>,
}

/// The page that a condition's token came with.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Token {
    pub span: Span,
    pub is_speculative: bool,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Conflict {
    pub at: Tick,
    /// That of the event which the error names; `None` if it blames the token.
    pub offset: Option<u64>,
}

impl Query {
    pub(super) fn matches(&self, record: &Record) -> bool {
        let matches = |Item { kinds, tags }: &Item| {
            tags.is_subset(&record.tags) && (kinds.is_empty() || kinds.contains(&record.kind))
        };
        self.0.is_empty() || self.0.iter().any(matches)
    }
}

pub(super) fn check(log: &Log<'_>, findings: &mut Findings) {
    for condition in &log.model.conditions {
        check_stored(log, condition, findings);
        if let Some(conflict) = condition.conflict {
            check_conflict(log, condition, conflict, findings);
        }
    }
}

/// A condition that has held is like a query that has found nothing up to its append.
fn check_stored(log: &Log<'_>, condition: &Condition, findings: &mut Findings) {
    let (model, topic) = (log.model, log.life.topic);
    let first = model.appends[condition.append].records.start;
    let Some(entry) = log.entries.get(&first).filter(|it| it.is_certain) else { return };
    let read = Read {
        selector: Selector::Tags(condition.query.clone()),
        span: entry.span,
        covered: condition.from_offset..entry.offset.unwrap_or(0),
        ..Read::new(Feature::TagQuery, (topic, 0), entry.span.began)
    };
    if let Some((missed, at)) = reads::first_required(log, &read) {
        findings.add("race-won-twice", || {
            let (own, missed) = (model.describe(first), model.describe(missed));
            format!("{own} is at {:?}, after {missed} at {at:?}: {condition:?}", entry.offset)
        });
    }
    let read_in = condition.token.and_then(|token| model.life_during(topic, token.span));
    if read_in.is_some_and(|life| !log.lineage.contains(&life))
        || read_in.zip(model.life_during(topic, entry.span)).is_some_and(|(of, is)| of != is)
    {
        findings.add("old-token-accepted", || format!("life {} has {condition:?}", log.index));
    }
}

fn check_conflict(
    log: &Log<'_>,
    condition: &Condition,
    conflict: Conflict,
    findings: &mut Findings,
) {
    let (model, append) = (log.model, &log.model.appends[condition.append]);
    let topic = model.records[append.records.start].topic;
    let is_inside =
        |began| model.life_during(topic, Span { began, ended: conflict.at }) == Some(log.index);
    if !is_inside(append.span.began) {
        return;
    }
    if append.outcome == Outcome::Acknowledged {
        return findings.add("retry-conflicts", || format!("{condition:?}"));
    }
    let has_cause = match conflict.offset {
        None => condition.token.is_some_and(|it| it.is_speculative || !is_inside(it.span.began)),
        Some(offset) => {
            // If nobody has seen that offset, any record without one may be there.
            let is_known = log.entries.values().any(|it| it.offset == Some(offset));
            let place = is_known.then_some(offset);
            offset >= condition.from_offset
                && log.entries.iter().any(|(number, it)| {
                    it.offset == place
                        && it.span.began < conflict.at
                        && condition.query.matches(&model.records[*number])
                })
        }
    };
    if !has_cause {
        findings.add("false-conflict", || format!("in life {}: {condition:?}", log.index));
    }
}
