//! Judges what runs behind the topics: a handler with dead letters, and a chain of two rules.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::log::Log;
use super::{Feature, Findings, Model, NEVER, Number, Outcome, Read, Seen, Span, Tick};

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct HandlerCall {
    pub number: Number,
    pub at: Tick,
    /// Otherwise the record must become a dead letter.
    pub is_handled: bool,
}

/// What a fetch of any group's offsets has returned for a partition.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct GroupOffset {
    pub group: String,
    pub topic: usize,
    pub partition: u32,
    pub offset: u64,
    pub span: Span,
}

/// The offsets of the handler's group in a topic, and its dead letters as read AFTER those.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Audit {
    pub topic: usize,
    pub span: Span,
    /// By partition.
    pub offsets: BTreeMap<u32, u64>,
    pub letters: BTreeSet<Number>,
}

/// What the rules have emitted, once they have had enough time.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Outputs {
    pub at: Tick,
    /// The records that the topics still have.
    pub sources: Vec<Number>,
    /// The outputs of the first rule, which copies all records.
    pub first: Vec<Number>,
    /// The outputs and rejections of the second, which passes those on.
    pub second: BTreeSet<Number>,
}

/// The records whose data is in a topic that Quipu writes for itself.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Copies {
    /// [`Feature::Handler`] for dead letters, [`Feature::Rule`] for states and rejected events.
    pub holder: Feature,
    pub span: Span,
    pub numbers: BTreeSet<Number>,
    /// The cluster had reported all erasures as complete.
    pub is_after_erasures: bool,
}

impl Outputs {
    /// A record that a rule has not passed on, and that rule's place in the chain.
    pub fn missing(&self) -> Option<(Number, &'static str)> {
        let first = BTreeSet::from_iter(&self.first);
        let uncopied = self.sources.iter().find(|it| !first.contains(it)).map(|it| (*it, "first"));
        let unpassed = self.first.iter().find(|it| !self.second.contains(it));
        uncopied.or(unpassed.map(|it| (*it, "second")))
    }
}

/// No group is beyond a partition's end, as it would be with an offset of an earlier life.
pub(super) fn check_offsets(log: &Log<'_>, findings: &mut Findings) {
    for it in &log.model.group_offsets {
        let end = next_fetch(log, it.partition, it.span.ended).and_then(|read| read.high_watermark);
        if log.model.life_during(it.topic, it.span) == Some(log.index)
            && end.is_some_and(|end| end < it.offset)
        {
            findings.add("group-beyond-end", || format!("{it:?}, but the end is {end:?}"));
        }
    }
}

/// The group's offset passes only records that were handled since the last seek, or are letters.
pub(super) fn check_handler(log: &Log<'_>, findings: &mut Findings) {
    let model = log.model;
    let is_own = |topic, span| model.life_during(topic, span) == Some(log.index);
    for audit in model.audits.iter().filter(|it| is_own(it.topic, it.span)) {
        let seeks = model.seeks.iter().filter(|(topic, at)| {
            *at < audit.span.began && is_own(*topic, Span { began: *at, ended: *at })
        });
        let seek = seeks.map(|(_, at)| *at).max();
        let calls = model.handler_calls.iter();
        let calls = calls.filter(|it| (seek.unwrap_or(0)..audit.span.ended).contains(&it.at));
        let numbers = |is_handled| {
            let calls = calls.clone().filter(|it| it.is_handled == is_handled);
            BTreeSet::from_iter(calls.map(|it| it.number))
        };
        let (handled, failed) = (numbers(true), numbers(false));
        for (&partition, &end) in &audit.offsets {
            // What a later read has was there when the group passed it.
            let records =
                next_fetch(log, partition, audit.span.ended).into_iter().flat_map(|it| &it.records);
            for &Seen { number, offset, .. } in records.filter(|it| it.offset < end) {
                let mut of_key = log.of_key(model.records[number].key);
                let kind = match (handled.contains(&number), audit.letters.contains(&number)) {
                    (true, _) => continue,
                    (false, false) => "handler-skipped-record",
                    _ if of_key
                        .any(|(it, at)| failed.contains(&it) && at.offset <= Some(offset)) =>
                    {
                        continue;
                    }
                    _ if seek.is_some() => "letter-skipped-after-seek",
                    _ => "held-by-foreign-letter",
                };
                findings.add(kind, || {
                    let (record, at) = (model.describe(number), audit.span.began);
                    format!("at tick {at} the group is at {end}, past the unhandled {record}")
                });
            }
        }
    }
    for call in model.handler_calls.iter().filter(|it| model.is_refused(it.number)) {
        findings.add("aborted-read", || format!("a handler got {}", model.describe(call.number)));
    }
}

/// Each committed record passes the first rule once, and then the second.
pub(super) fn check_rules(model: &Model, findings: &mut Findings) {
    for (index, outputs) in model.outputs.iter().enumerate() {
        if let Some((number, rule)) = outputs.missing() {
            let previous = index.checked_sub(1).map(|it| &model.outputs[it]);
            let expired = previous.filter(|it| it.missing().is_none()).is_some_and(|previous| {
                model.expiries.iter().any(|at| (previous.at..outputs.at).contains(at))
            });
            let kind = if expired { "rule-stalled-after-expiry" } else { "rule-output-missing" };
            findings.add(kind, || format!("the {rule} rule lacks {}", model.describe(number)));
        }
        let mut copied = BTreeSet::new();
        for &number in &outputs.first {
            let append = model.append_of(number);
            // Any other append may have been committed to two lives.
            let is_single = append.outcome == Outcome::Acknowledged
                && !append.is_resent
                && model.life_during(model.records[number].topic, append.span).is_some();
            if model.is_refused(number) {
                findings.add("aborted-read", || format!("a rule got {}", model.describe(number)));
            } else if !copied.insert(number) && is_single {
                findings.add("rule-output-twice", || model.describe(number));
            }
        }
    }
}

/// A complete erasure has removed the copies that were there when it began.
pub(super) fn check_copies(model: &Model, logs: &[Log<'_>], findings: &mut Findings) {
    for last in model.copies.iter().filter(|it| it.is_after_erasures) {
        for &number in &last.numbers {
            let record = &model.records[number];
            let copies = model.copies.iter().filter(|it| it.holder == last.holder);
            let copies = copies.filter(|it| it.numbers.contains(&number));
            let copied = copies.map(|it| it.span.ended).min().unwrap_or(NEVER);
            let has_it =
                |life: usize| logs[life].entries.get(&number).is_some_and(|it| it.is_certain);
            let is_erased = model.erasures.iter().any(|it| {
                (it.topic, it.key) == (record.topic, record.key)
                    && copied < it.span.began
                    && it.span.ended < last.span.began
                    && model.life_during(it.topic, it.span).is_some_and(has_it)
            });
            if is_erased {
                let is_letter = last.holder == Feature::Handler;
                let kind = if is_letter { "erased-in-letters" } else { "erased-in-rules" };
                findings.add(kind, || format!("a copy of {} is left", model.describe(number)));
            }
        }
    }
}

fn next_fetch<'a>(log: &Log<'a>, partition: u32, after: Tick) -> Option<&'a Read> {
    let mut fetches = log.reads.iter().copied().filter(|read| read.path == Feature::Fetch);
    fetches.find(|read| read.partition == partition && read.span.began > after)
}
