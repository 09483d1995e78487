//! Applies one rule to events and to the passing of time. It does no I/O and reads no clock.
//!
//! Invariant: an event that the rule selects has its effect, or is rejected whole: it is counted,
//! and copied to the rule's topic for late events or errors.
//!
//! `kinds` has what each kind of rule does with its state, which is in `store`. `output` builds
//! the events that they emit, and `refused` diverts one that its topic does not take.
//! `originals` says which erasures reach a state.

mod kinds;
pub(crate) mod originals;
pub(crate) mod output;
mod refused;
pub(crate) mod store;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::sync::Arc;

use quipu_cel::{Filter, Outcome};
use quipu_client::ProduceRecord;
use quipu_event::{Attribute, Event};
use serde::{Deserialize, Serialize};
use serde_json::Value as Json;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use self::output::{Cause, Draft, Input, size_bytes, text_of};
pub(crate) use self::refused::is_rejection;
use self::store::Store;
use crate::rule::{By, Rule};

/// An event further ahead of the clock is an error: its timers would stay for that long.
const AHEAD_MS_MAX: i64 = 3_600_000;
/// The year 0.
const TIME_MS_MIN: i64 = -62_167_219_200_000;
const STATE_KEY_BYTES_MAX: usize = 4 << 10;

pub(crate) struct Engine {
    pub(crate) rule: Arc<Rule>,
    pub(crate) store: Store,
    pub(crate) progress: Progress,
    /// What was emitted, until the caller takes it.
    pub(crate) outputs: Vec<ProduceRecord>,
    /// The newest error, until the caller takes it.
    pub(crate) last_error: Option<String>,
    /// The lines of the rule's fold that have applied to an event.
    pub(crate) applied: BTreeSet<usize>,
    pub(crate) limits: Limits,
    /// Differs between all tasks, so that their outputs have different ids.
    id_seed: u64,
    /// Names the event or timer that is being applied. The ids of its outputs follow from this, so
    /// they are the same if a restore makes the rule apply it again.
    trigger: [u64; 3],
    /// How many outputs the current trigger has produced.
    output_count: u64,
}

/// What the topics of the outputs accept.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    pub(crate) record_bytes_max: usize,
    pub(crate) needs_key: bool,
}

/// The part of an engine that its checkpoints store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    /// The greatest time of an event.
    pub(crate) event_time_ms: Option<i64>,
    /// The rule's time: `event_time_ms`, or later if a timer has fired while its topics were idle.
    pub(crate) time_ms: Option<i64>,
    pub(crate) counts: Counts,
    /// How often its group was set back. Events that are read again have outputs with new ids.
    #[serde(default)]
    pub(crate) rewinds: u64,
}

/// What a rule has done since its first start.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Events in its topics.
    pub read: u64,
    pub emitted: u64,
    pub late: u64,
    pub errors: u64,
    /// Events that had no effect, or did not make `when` true, for lack of a field of a condition.
    pub undecided: u64,
    /// Matches that were incomplete when their time had passed.
    pub expired: u64,
    /// Offsets that retention deleted before it had read them.
    pub missed: u64,
}

/// Why an event has no effect.
enum Rejection {
    Late,
    Error(String),
}

impl From<String> for Rejection {
    fn from(error: String) -> Rejection {
        Rejection::Error(error)
    }
}

impl Engine {
    pub(crate) fn new(rule: Arc<Rule>, progress: Progress, limits: Limits, id_seed: u64) -> Engine {
        let (store, outputs, applied, trigger, output_count) = Default::default();
        Engine {
            rule,
            store,
            progress,
            outputs,
            last_error: None,
            applied,
            limits,
            id_seed,
            trigger,
            output_count,
        }
    }

    /// Moves the time to that of the next event, which the caller has limited to its append's.
    pub(crate) fn advance(&mut self, event_ms: Option<i64>) {
        let Progress { event_time_ms, time_ms, .. } = &mut self.progress;
        *event_time_ms = (*event_time_ms).max(event_ms);
        *time_ms = (*time_ms).max(*event_time_ms);
    }

    /// Fires the earliest timer, if it is due at the rule's time or by `until_ms`. Call it until it
    /// returns `false` BEFORE the next event.
    pub(crate) fn fire_next(&mut self, until_ms: i64) -> bool {
        let until_ms = until_ms.max(self.time_ms());
        let timer = self.store.next_timer().filter(|(due_ms, _)| *due_ms <= until_ms);
        let Some((due_ms, key)) = timer.map(|(ms, key)| (ms, key.to_vec())) else { return false };
        self.progress.time_ms = self.progress.time_ms.max(Some(due_ms));
        let state = self.store.get(&key).map_or(0, |entry| xxh3_64(&entry.value));
        (self.trigger, self.output_count) = ([xxh3_64(&key), state, due_ms.cast_unsigned()], 0);
        self.fire(&key);
        true
    }

    /// `time_ms` is the event's [`checked_time`].
    pub(crate) fn apply(&mut self, input: Input<'_, '_>, time_ms: Option<i64>) {
        self.progress.counts.read += 1;
        let (partition, offset) = (input.event.partition.into(), input.event.record.offset);
        self.trigger = [xxh3_64(input.topic_id.as_bytes()), partition, offset];
        self.output_count = 0;
        if let Err(rejection) = self.try_apply(input, time_ms) {
            let mut copy = Draft::copy(input);
            copy.set("ce_origin", input.origin());
            self.reject(copy, rejection);
        }
    }

    fn try_apply(&mut self, input: Input<'_, '_>, time_ms: Option<i64>) -> Result<(), Rejection> {
        let rule = self.rule.clone();
        let event = input.event;
        if rule.outputs().contains(&input.topic)
            && event.attribute(Attribute::Source).as_deref() == Some(rule.source.as_bytes())
        {
            return Ok(());
        }
        match rule
            .filter
            .as_ref()
            .map_or(Ok(Some(true)), |filter| decide("where", filter, event))?
        {
            Some(true) => self.step(&rule, input, time_ms),
            decided => {
                self.progress.counts.undecided += u64::from(decided.is_none());
                Ok(())
            }
        }
    }

    fn time_ms(&self) -> i64 {
        self.progress.time_ms.unwrap_or(i64::MIN)
    }

    fn emit(&mut self, draft: Draft) -> Result<(), String> {
        let id = self.next_id();
        let output = &self.rule.output;
        let record = draft.finish(&self.rule, output.event_type.as_ref(), id, &output.to);
        let bytes = size_bytes(&record);
        let bytes_max = self.limits.record_bytes_max;
        if bytes > bytes_max {
            return Err(format!("its output has {bytes} bytes, and at most {bytes_max} fit"));
        }
        if self.limits.needs_key && record.key.is_none() {
            return Err(format!("its output has no key, which topic {} needs", output.to));
        }
        self.progress.counts.emitted += 1;
        self.outputs.push(record);
        Ok(())
    }

    fn reject(&mut self, mut draft: Draft, rejection: Rejection) {
        let id = self.next_id();
        let counts = &mut self.progress.counts;
        let (topic, count, reason) = match rejection {
            Rejection::Late => (&self.rule.late_topic, &mut counts.late, "late".to_owned()),
            Rejection::Error(mut error) => {
                error.truncate(error.floor_char_boundary(500));
                self.last_error = Some(error.clone());
                (&self.rule.error_topic, &mut counts.errors, error)
            }
        };
        *count += 1;
        draft.set("ce_rejected", reason);
        let mut record = draft.finish(&self.rule, None, id, topic);
        let is_too_large = size_bytes(&record) > self.limits.record_bytes_max;
        self.name_original(&mut record, is_too_large);
        // The origin and the reason must arrive, whatever the event's size.
        if is_too_large {
            (record.key, record.value) = (None, Some("null".into()));
            record
                .headers
                .retain(|header| header.value.as_ref().is_some_and(|value| value.len() <= 600));
        }
        record.key.get_or_insert_with(|| format!("{id:032x}").into());
        self.outputs.push(record);
    }

    fn next_id(&mut self) -> u128 {
        self.output_count += 1;
        let [first, second, third] = self.trigger;
        let parts = [first, second, third, self.output_count, self.progress.rewinds];
        xxh3_128_with_seed(parts.map(u64::to_be_bytes).as_flattened(), self.id_seed)
    }
}

impl Counts {
    pub(crate) fn add(&mut self, other: &Counts) {
        self.read = self.read.saturating_add(other.read);
        self.emitted = self.emitted.saturating_add(other.emitted);
        self.late = self.late.saturating_add(other.late);
        self.errors = self.errors.saturating_add(other.errors);
        self.undecided = self.undecided.saturating_add(other.undecided);
        self.expired = self.expired.saturating_add(other.expired);
        self.missed = self.missed.saturating_add(other.missed);
    }
}

/// Returns an event's time; `None` if it is invalid or far in the future.
pub(crate) fn checked_time(event: &Event<'_>, now_ms: i64) -> Option<i64> {
    event.valid_time_ms().filter(|ms| (TIME_MS_MIN..=now_ms + AHEAD_MS_MAX).contains(ms))
}

/// Evaluates the condition of the file's key `name`; `None` if the event lacks a field.
pub(crate) fn decide(
    name: &str,
    filter: &Filter,
    event: &Event<'_>,
) -> Result<Option<bool>, String> {
    match filter.evaluate(event).map(|verdict| verdict.outcome) {
        Ok(Outcome::True) => Ok(Some(true)),
        Ok(Outcome::False) => Ok(Some(false)),
        Ok(Outcome::Undecided) => Ok(None),
        Ok(Outcome::Unreadable(reason)) => Err(format!("`{name}` fails: {reason}")),
        Err(error) => Err(format!("`{name}` fails: {error}")),
    }
}

/// Returns what the rule keeps this event's state by.
fn state_key<'a>(rule: &Rule, input: Input<'a, '_>) -> Result<Cow<'a, [u8]>, String> {
    let key = match &rule.by {
        By::Key => Cow::Borrowed(input.event.record.key.ok_or("it has no key")?),
        By::Correlation => Cause::of(input).into_correlation().into_bytes().into(),
        By::Value { expression, .. } => {
            text_of("by", expression, input.event, &Json::Null)?.into_bytes().into()
        }
    };
    if key.len() > STATE_KEY_BYTES_MAX {
        return Err(format!("its key has more than {STATE_KEY_BYTES_MAX} bytes"));
    }
    Ok(key)
}
