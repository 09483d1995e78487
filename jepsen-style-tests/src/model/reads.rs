//! Judges the reads of one life: a record is missing only for a reason, and then stays away.
//!
//! All paths obey these same rules, so they agree with each other too.

use std::collections::{BTreeMap, BTreeSet};

use super::log::{Entry, Log};
use super::{Feature, Findings, NEVER, Number, Read, Selector, Tick, Trim};

/// From when on a record may be missing, and from when on it must be.
#[derive(Debug, Clone, Copy)]
struct Fate {
    may_be_erased: Tick,
    may_be_trimmed: Tick,
    /// A later record of its key may exist.
    may_be_superseded: Tick,
    is_erased: Tick,
    is_trimmed: Tick,
    /// A read has lacked it, or a later record of its key.
    is_removed: Tick,
}

pub(super) fn check(log: &Log<'_>, findings: &mut Findings) {
    let fates = log.entries.iter().map(|(number, entry)| (*number, Fate::of(log, *number, entry)));
    let mut fates = BTreeMap::from_iter(fates);
    let mut removals = BTreeMap::<Number, Tick>::new();
    for read in &log.reads {
        let seen = BTreeSet::from_iter(read.records.iter().map(|it| it.number));
        for (&number, entry) in &log.entries {
            if seen.contains(&number) || !is_due(log, read, number, entry) {
                continue;
            }
            if let Some(kind) = fates[&number].objection(log, read, entry) {
                findings.add(kind, || {
                    let record = log.model.describe(number);
                    let found = Vec::from_iter(read.records.iter().map(|it| it.offset));
                    format!("{} lacks {record}: {entry:?}; it has {found:?}", read.describe())
                });
            } else {
                let since = removals.entry(number).or_insert(NEVER);
                *since = read.span.ended.min(*since);
            }
        }
    }
    for (number, since) in removals {
        let Some(offset) = log.entries[&number].offset else { continue };
        for (earlier, entry) in log.of_key(log.model.records[number].key) {
            if entry.offset.is_some_and(|it| it <= offset) {
                fates.entry(earlier).and_modify(|it| it.is_removed = it.is_removed.min(since));
            }
        }
    }
    for read in &log.reads {
        check_returned(log, read, &fates, findings);
        check_key(log, read, &fates, findings);
    }
}

/// The first record that this read must have, with its offset.
pub(super) fn first_required(log: &Log<'_>, read: &Read) -> Option<(Number, Option<u64>)> {
    let mut due = log.entries.iter().filter(|(number, entry)| is_due(log, read, **number, entry));
    due.find(|(number, entry)| Fate::of(log, **number, entry).objection(log, read, entry).is_some())
        .map(|(number, entry)| (*number, entry.offset))
}

/// Whether the read claims to have this record, unless it was removed.
fn is_due(log: &Log<'_>, read: &Read, number: Number, entry: &Entry) -> bool {
    let is_covered = entry.offset.is_some_and(|offset| read.covered.contains(&offset));
    let is_after_start = entry.offset.unwrap_or(0) >= read.covered.start;
    entry.is_certain
        && (is_covered || read.is_complete && is_after_start && entry.span.ended < read.span.began)
        && read.selects(&log.model.records[number])
}

fn check_returned(
    log: &Log<'_>,
    read: &Read,
    fates: &BTreeMap<Number, Fate>,
    findings: &mut Findings,
) {
    if !read.records.is_sorted_by(|one, next| one.offset < next.offset) {
        findings.add("read-out-of-order", || format!("{}: {:?}", read.describe(), read.records));
    }
    // A replica that has a record has also applied all that ended before its append began.
    let appends = read.records.iter().map(|it| log.model.append_of(it.number).span.began);
    let as_of = if read.is_linearizable { read.span.began } else { appends.max().unwrap_or(0) };
    // A snapshot exists in order to outlast retention.
    let is_snapshot = read.path == Feature::Snapshot;
    for seen in &read.records {
        let fate = fates.get(&seen.number);
        let kind = match fate {
            _ if !read.selects(&log.model.records[seen.number]) => "record-not-asked-for",
            Some(fate) if fate.is_erased < as_of && is_snapshot => "erased-in-snapshot",
            _ if is_snapshot => continue,
            Some(fate) if fate.is_erased < as_of => "erased-record-read",
            Some(fate) if fate.is_trimmed < as_of => "trimmed-record-read",
            Some(fate) if fate.is_removed < as_of => "removed-record-returned",
            _ => continue,
        };
        findings.add(kind, || {
            let record = log.model.describe(seen.number);
            format!("{} has {record} at {}: {fate:?}", read.describe(), seen.offset)
        });
    }
}

/// Judges the answers about a key that have no records: a list of keys, and a failed load.
fn check_key(log: &Log<'_>, read: &Read, fates: &BTreeMap<Number, Fate>, findings: &mut Findings) {
    let Selector::Key(key) = read.selector else { return };
    let (began, ended) = (read.span.began, read.span.ended);
    let written = log.of_key(key).filter(|(_, entry)| entry.span.began < ended);
    let mut fates = written.map(|(number, _)| fates[&number]);
    if read.path == Feature::KeyList && read.version.is_some() {
        if fates.all(|it| it.is_erased.min(it.is_trimmed).min(it.is_removed) < began) {
            findings.add("removed-key-listed", || read.describe());
        }
    } else if read.is_gone {
        let cleaners = [
            Feature::Retention,
            Feature::Compaction,
            Feature::LongSegments,
            Feature::CompactionLag,
        ];
        let is_cleaned = cleaners.iter().any(|it| log.life.since(*it) < ended);
        if !is_cleaned && fates.clone().all(|it| it.may_be_trimmed > ended) {
            let is_erased = fates.any(|it| it.may_be_erased < ended);
            let kind = if is_erased { "erased-key-unusable" } else { "record-missing" };
            findings.add(kind, || format!("{} fails, since records are gone", read.describe()));
        }
    }
}

impl Fate {
    fn of(log: &Log<'_>, number: Number, entry: &Entry) -> Self {
        let (model, record) = (log.model, &log.model.records[number]);
        let erasures = model.erasures.iter().filter(|it| it.topic == record.topic);
        let erasures = erasures.filter(|it| it.key == record.key).map(|it| it.span);
        let life_of = |trim: &Trim| model.life_during(trim.topic, trim.span);
        let trims = model.trims.iter().filter(|trim| {
            (trim.topic, trim.partition) == (record.topic, record.partition)
                && entry.offset.is_none_or(|offset| offset < trim.before)
                && life_of(trim).is_none_or(|life| log.lineage.contains(&life))
        });
        let own_trims = trims.clone().filter(|trim| life_of(trim) == Some(log.index));
        let later = log.of_key(record.key).filter(|(other, it)| match (it.offset, entry.offset) {
            (Some(later), Some(own)) => later > own,
            _ => *other != number && it.span.ended > entry.span.began,
        });
        let reaching = erasures.clone().filter(|it| it.ended > entry.span.began);
        Self {
            may_be_erased: first(reaching.map(|it| it.began)),
            may_be_trimmed: first(trims.map(|it| it.span.began)),
            may_be_superseded: first(later.map(|(_, it)| it.span.began)),
            is_erased: first(erasures.filter(|it| it.began > entry.span.ended).map(|it| it.ended)),
            is_trimmed: first(own_trims.filter(|_| entry.offset.is_some()).map(|it| it.span.ended)),
            is_removed: NEVER,
        }
    }

    /// The kind of violation, if this read must not lack the record.
    fn objection(&self, log: &Log<'_>, read: &Read, entry: &Entry) -> Option<&'static str> {
        let (life, ended) = (log.life, read.span.ended);
        let is_retained = entry.offset.zip(read.log_start).is_some_and(|(at, start)| at >= start);
        if self.may_be_erased.min(self.may_be_trimmed) < ended
            || life.since(Feature::Retention) < ended && !is_retained
        {
            return None;
        }
        let is_last = entry.offset.is_some_and(|at| Some(at + 1) == read.high_watermark);
        if self.may_be_superseded > ended && !entry.is_tombstone {
            Some("record-missing")
        } else if life.since(Feature::Compaction) < ended {
            is_last.then_some("last-record-compacted")
        } else if life.since(Feature::LongSegments) < ended {
            Some("compacted-before-segment-ms")
        } else if life.since(Feature::CompactionLag) < ended {
            Some("compacted-before-lag")
        } else {
            Some("record-missing")
        }
    }
}

fn first(ticks: impl Iterator<Item = Tick>) -> Tick {
    ticks.min().unwrap_or(NEVER)
}
