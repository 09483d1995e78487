//! The reference model of the whole product: what clients did and saw, and what that must obey.
//!
//! It does no I/O and has no clock. A driver notes each call with the ticks of its start and end,
//! and [`Model::check`] judges them afterwards, so calls may overlap and have unknown outcomes.
//!
//! - `log`: derives which records each life of a topic has, and where.
//! - `reads`: what any read path may return or leave out. `versions`: the versions of keys.
//! - `tags`: which conditions on tags may hold, and which may fail.
//! - `followers`: handlers, rules, and the copies that they make.
//! - `features`: which pairs of features have met.
//!
//! `workload::everything` is the simulator's driver, and `client/scenes/everything` drives real
//! processes.

mod features;
mod followers;
mod log;
mod reads;
mod tags;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use serde::{Deserialize, Serialize};

pub use self::features::{Feature, Pairs};
pub use self::followers::{Audit, Copies, GroupOffset, HandlerCall, Outputs};
use self::log::Log;
pub use self::tags::{Condition, Conflict, Item, Query, Token};

/// Orders the starts and ends of all calls. No two are equal, and none is 0.
pub type Tick = u64;
/// The end of what has not ended, or may still take effect.
pub const NEVER: Tick = Tick::MAX;
/// A record's index in [`Model::records`]. The driver writes it into the record.
pub type Number = usize;

/// All that a run has done and seen. Topics and keys are small numbers.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Model {
    /// In the order of their starts.
    pub lives: Vec<Life>,
    pub appends: Vec<Append>,
    pub records: Vec<Record>,
    pub conditions: Vec<Condition>,
    pub erasures: Vec<Erasure>,
    pub trims: Vec<Trim>,
    pub reads: Vec<Read>,
    pub handler_calls: Vec<HandlerCall>,
    /// When the handler's group was sent back to the start of a topic.
    pub seeks: Vec<(usize, Tick)>,
    /// When the group of a rule lost its offsets.
    pub expiries: Vec<Tick>,
    pub group_offsets: Vec<GroupOffset>,
    pub audits: Vec<Audit>,
    pub outputs: Vec<Outputs>,
    pub copies: Vec<Copies>,
    /// For the reader of a failure: changes of settings, and what runners have reported.
    pub notes: Vec<(Tick, String)>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Span {
    pub began: Tick,
    pub ended: Tick,
}

/// A topic under one id.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Life {
    pub topic: usize,
    /// From after its creation to before its deletion. A call that is not inside it may have
    /// reached another life.
    pub span: Span,
    /// Since when each setting may be in effect; 0 for those that it began with.
    pub settings: BTreeMap<Feature, Tick>,
    pub restore: Option<Restore>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restore {
    /// Its index in [`Model::lives`].
    pub parent: usize,
    /// For each partition, the offset below which both lives have the same records.
    pub shared_ends: Vec<u64>,
    /// The restore must have all that was committed before this.
    pub complete: Tick,
}

/// Records that take effect together: a batch, an atomic append or a transaction.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Append {
    pub span: Span,
    pub outcome: Outcome,
    pub records: Range<Number>,
    /// Its request was sent again after the acknowledgement.
    pub is_resent: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Unknown,
    Acknowledged,
    /// The last attempt was refused. An earlier one may have reached an earlier life.
    Refused,
    /// A transaction whose commit was never sent.
    Aborted,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub struct Record {
    /// Its index in [`Model::appends`].
    pub append: usize,
    pub topic: usize,
    pub partition: u32,
    pub key: u32,
    /// The number of the first record with its event id. All of those have one topic and key.
    pub id: Number,
    /// Its event type.
    pub kind: u8,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub tags: BTreeSet<String>,
    pub timestamp_ms: i64,
    pub expected_version: Option<u64>,
    /// As the acknowledgement has it.
    pub offset: Option<u64>,
    /// How it was written, and whether it is a tombstone.
    pub features: BTreeSet<Feature>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Erasure {
    pub topic: usize,
    pub key: u32,
    pub span: Span,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Trim {
    pub topic: usize,
    pub partition: u32,
    pub before: u64,
    pub span: Span,
}

/// The answer of any read path about one partition.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Read {
    pub path: Feature,
    pub topic: usize,
    pub partition: u32,
    pub selector: Selector,
    pub span: Span,
    pub is_linearizable: bool,
    /// It claims to have all selected records at these offsets.
    pub covered: Range<u64>,
    /// It claims to have all selected records from the start of `covered` on that were committed
    /// before it began.
    pub is_complete: bool,
    /// It has failed, because records that it needs were removed.
    pub is_gone: bool,
    pub log_start: Option<u64>,
    pub high_watermark: Option<u64>,
    /// The current version of the selected key.
    pub version: Option<u64>,
    pub records: Vec<Seen>,
}

/// The records that a read asks for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selector {
    All,
    Key(u32),
    Ids(Range<Number>),
    Kind(u8),
    /// Those with at least this timestamp.
    Since(i64),
    Tags(Query),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub number: Number,
    pub offset: u64,
    pub version: Option<u64>,
}

/// The first violation of each kind, so that a frequent one hides no other.
#[derive(Debug, Clone, Default)]
pub struct Findings(pub BTreeMap<&'static str, String>);

#[derive(Debug, Clone, Default)]
pub struct Verdict {
    pub findings: Findings,
    pub pairs: Pairs,
}

impl Model {
    pub fn check(&self) -> Verdict {
        let mut verdict = Verdict::default();
        let logs = Log::derive_all(self, &mut verdict.findings);
        for log in &logs {
            reads::check(log, &mut verdict.findings);
            versions::check(log, &mut verdict.findings);
            tags::check(log, &mut verdict.findings);
            followers::check_offsets(log, &mut verdict.findings);
            followers::check_handler(log, &mut verdict.findings);
            verdict.pairs.add_log(log);
        }
        followers::check_rules(self, &mut verdict.findings);
        followers::check_copies(self, &logs, &mut verdict.findings);
        verdict
    }

    /// The life that a call has certainly reached, if it has reached any.
    fn life_during(&self, topic: usize, span: Span) -> Option<usize> {
        self.lives.iter().position(|life| life.topic == topic && life.span.contains(span))
    }

    fn append_of(&self, number: Number) -> &Append {
        &self.appends[self.records[number].append]
    }

    /// Whether a record has certainly never been committed.
    fn is_refused(&self, number: Number) -> bool {
        let append = self.append_of(number);
        let is_inside = |it: &Record| self.life_during(it.topic, append.span).is_some();
        match append.outcome {
            Outcome::Unknown | Outcome::Acknowledged => false,
            Outcome::Refused => self.records[append.records.clone()].iter().all(is_inside),
            Outcome::Aborted => true,
        }
    }

    fn describe(&self, number: Number) -> String {
        let Record { key, id, features, .. } = &self.records[number];
        format!("record {number} (key {key}, id {id}, {features:?})")
    }
}

impl Span {
    pub fn since(began: Tick) -> Self {
        Self { began, ended: NEVER }
    }

    fn contains(self, other: Self) -> bool {
        self.began < other.began && other.ended < self.ended
    }
}

impl Life {
    pub fn has(&self, setting: Feature) -> bool {
        self.settings.contains_key(&setting)
    }

    fn since(&self, setting: Feature) -> Tick {
        self.settings.get(&setting).copied().unwrap_or(NEVER)
    }
}

impl Read {
    /// A linearizable read that has begun, and claims nothing yet.
    pub fn new(path: Feature, (topic, partition): (usize, u32), began: Tick) -> Self {
        Self {
            path,
            topic,
            partition,
            selector: Selector::All,
            span: Span::since(began),
            is_linearizable: true,
            covered: 0..0,
            is_complete: false,
            is_gone: false,
            log_start: None,
            high_watermark: None,
            version: None,
            records: Vec::new(),
        }
    }

    fn selects(&self, record: &Record) -> bool {
        record.partition == self.partition
            && match &self.selector {
                Selector::All => true,
                Selector::Key(key) => record.key == *key,
                Selector::Ids(ids) => ids.contains(&record.id),
                Selector::Kind(kind) => record.kind == *kind,
                Selector::Since(timestamp_ms) => record.timestamp_ms >= *timestamp_ms,
                Selector::Tags(query) => query.matches(record),
            }
    }

    fn describe(&self) -> String {
        let Self { path, topic, partition, selector, span, .. } = self;
        format!("{path:?} of {selector:?} in {topic}/{partition} at tick {}", span.began)
    }
}

impl Findings {
    pub fn add(&mut self, kind: &'static str, what: impl FnOnce() -> String) {
        self.0.entry(kind).or_insert_with(what);
    }
}
