//! The product's features, and which pairs of them have met. Two meet if one record has had both.

use std::collections::BTreeSet;

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

use super::log::Log;
use super::{Number, Span, Tick};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, ValueEnum)]
pub enum Feature {
    // Writers.
    Append,
    Atomic,
    KafkaProduce,
    KafkaTransaction,
    // Codecs.
    Gzip,
    Snappy,
    Lz4,
    Zstd,
    // Records.
    Condition,
    VersionHeader,
    /// Its append has an earlier record of its key.
    KeyTwice,
    RepeatedId,
    Tombstone,
    LateTimestamp,
    /// A request was delivered again after its answer.
    LateRequest,
    /// Refused or aborted.
    Refused,
    // Settings.
    Keys,
    UniqueIds,
    EventIndex,
    /// Within about a second.
    Compaction,
    /// Compaction with a `segment.ms` that is longer than any run.
    LongSegments,
    /// Compaction with such a `min.compaction.lag.ms`.
    CompactionLag,
    Retention,
    Proofs,
    Tier,
    // The operator's steps.
    Erasure,
    Trim,
    Recreation,
    Restore,
    Seek,
    Expiry,
    // Followers.
    Handler,
    Rule,
    // Read paths.
    Fetch,
    CommittedFetch,
    Filter,
    Find,
    TimeSearch,
    KeyForward,
    KeyBackward,
    KeyList,
    Aggregate,
    /// An aggregate that is loaded from its snapshot.
    Snapshot,
    Proof,
    KafkaCommitted,
    KafkaUncommitted,
    /// Only the topic with tags has it.
    TagQuery,
}

/// Each pair has its lesser feature first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pairs(BTreeSet<(Feature, Feature)>);

impl Feature {
    /// The read paths of the topics without tags.
    pub fn paths() -> impl Iterator<Item = Self> {
        Self::value_variants()
            .iter()
            .copied()
            .filter(|it| (Self::Fetch..Self::TagQuery).contains(it))
    }

    /// Whether one record can have this feature and a greater one.
    fn can_meet(self, greater: Self) -> bool {
        use Feature as F;
        let alternatives =
            [F::Append..=F::KafkaTransaction, F::Gzip..=F::Zstd, F::Fetch..=F::TagQuery];
        let is_impossible = match (self, greater) {
            // The client library writes neither codec, and Kafka's protocol has only the header.
            (F::Append | F::Atomic, F::Gzip | F::Snappy) => true,
            (F::KafkaProduce | F::KafkaTransaction | F::Gzip | F::Snappy, F::Condition) => true,
            (F::Condition, F::VersionHeader) => true,
            // The topic with tags has no versions, unique ids or followers.
            (F::Condition | F::VersionHeader | F::Keys | F::UniqueIds, F::TagQuery) => true,
            (F::Seek | F::Expiry | F::Handler | F::Rule, F::TagQuery) => true,
            _ => alternatives.iter().any(|it| it.contains(&self) && it.contains(&greater)),
        };
        self < greater && !is_impossible
    }
}

impl Pairs {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn add(&mut self, other: &Self) {
        self.0.extend(&other.0);
    }

    /// The count of the pairs that have met, and a line for each feature that has missed others.
    pub fn describe(&self) -> String {
        let (all, mut lines, mut count) = (Feature::value_variants(), String::new(), 0);
        for &one in all {
            let possible = all.iter().filter(|other| one.can_meet(**other));
            count += possible.clone().count();
            let never = Vec::from_iter(possible.filter(|other| !self.0.contains(&(one, **other))));
            if !never.is_empty() {
                lines += &format!("\n  {one:?} never met {never:?}");
            }
        }
        format!("{} of {count} pairs of features met{lines}", self.0.len())
    }

    pub(super) fn add_log(&mut self, log: &Log<'_>) {
        let model = log.model;
        let certain = log.entries.iter().filter(|(_, it)| it.is_certain).map(|(it, _)| *it);
        let refused = (0..model.records.len()).filter(|&number| {
            let Span { began, .. } = model.append_of(number).span;
            let life = model.life_during(model.records[number].topic, Span { began, ended: began });
            life == Some(log.index) && model.is_refused(number)
        });
        for features in BTreeSet::from_iter(certain.chain(refused).map(|it| features_of(log, it))) {
            for &one in &features {
                let others = features.iter().filter(|other| one.can_meet(**other));
                self.0.extend(others.map(|other| (one, *other)));
            }
        }
    }
}

/// How a record was written, and all that was done to it in this life.
fn features_of(log: &Log<'_>, number: Number) -> BTreeSet<Feature> {
    let (model, life) = (log.model, log.life);
    let (record, append) = (&model.records[number], model.append_of(number));
    let is_later = |at: Tick| (append.span.began..life.span.ended).contains(&at);
    let follows = |topic: usize, at: Tick| topic == life.topic && is_later(at);
    let offset = log.entries.get(&number).and_then(|entry| entry.offset);
    let mut trims = model.trims.iter().filter(|it| follows(it.topic, it.span.began));
    let mut erasures = model.erasures.iter().filter(|it| follows(it.topic, it.span.began));
    let root = log.lineage.iter().min().map_or(0, |it| *it);
    let steps = [
        (Feature::LateRequest, append.is_resent),
        (Feature::Refused, model.is_refused(number)),
        (Feature::Erasure, erasures.any(|it| it.key == record.key)),
        (
            Feature::Trim,
            trims.any(|it| it.partition == record.partition && offset < Some(it.before)),
        ),
        (Feature::Recreation, model.lives[..root].iter().any(|it| it.topic == life.topic)),
        (Feature::Restore, life.restore.is_some()),
        (Feature::Seek, model.seeks.iter().any(|(topic, at)| follows(*topic, *at))),
        (Feature::Expiry, model.expiries.iter().any(|at| is_later(*at))),
        (Feature::Handler, model.audits.iter().any(|it| follows(it.topic, it.span.began))),
        (Feature::Rule, !model.outputs.is_empty()),
    ];
    let mut features = record.features.clone();
    features.extend(life.settings.keys());
    features.extend(steps.iter().filter(|(_, has)| *has).map(|(step, _)| step));
    for read in &log.reads {
        if is_later(read.span.began) && read.selects(record) {
            features.insert(read.path);
        }
    }
    features
}
