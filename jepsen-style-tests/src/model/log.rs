//! Derives the records of each life of a topic from acknowledgements, reads and restores.
//!
//! It reports what no log can explain, such as one record at two offsets. Whether a record may be
//! missing from a read is decided in `reads`.

use std::collections::{BTreeMap, BTreeSet};

use super::{Feature, Findings, Life, Model, NEVER, Number, Outcome, Read, Seen, Span, Tick};

/// All records that were ever committed to one life, or may have been.
pub(super) struct Log<'a> {
    pub model: &'a Model,
    /// Its index in [`Model::lives`].
    pub index: usize,
    pub life: &'a Life,
    pub entries: BTreeMap<Number, Entry>,
    /// The reads that this life has answered.
    pub reads: Vec<&'a Read>,
    /// The lives that it was restored from, and itself.
    pub lineage: Vec<usize>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Entry {
    /// Otherwise the record may have been committed here, or not.
    pub is_certain: bool,
    pub offset: Option<u64>,
    pub version: Option<u64>,
    /// It was written and committed within this time.
    pub span: Span,
    pub is_tombstone: bool,
}

impl<'a> Log<'a> {
    pub(super) fn derive_all(model: &'a Model, findings: &mut Findings) -> Vec<Self> {
        let (commits, mut logs) = (commits(model), Vec::<Self>::new());
        for (index, life) in model.lives.iter().enumerate() {
            let is_first = model.lives[..index].iter().all(|it| it.topic != life.topic);
            // A replica that lags may still serve an earlier life.
            let is_new = |it: &Seen| model.append_of(it.number).span.began > life.span.began;
            let reads = model.reads.iter().filter(|read| {
                model.life_during(read.topic, read.span) == Some(index)
                    && (read.is_linearizable || is_first || read.records.iter().any(is_new))
            });
            let (entries, reads, lineage) = (BTreeMap::new(), reads.collect(), vec![index]);
            let mut log = Self { model, index, life, entries, reads, lineage };
            log.inherit(&logs, findings);
            log.add_writes(&commits);
            for read in log.reads.clone() {
                read.records.iter().for_each(|seen| log.add_seen(read, seen, findings));
            }
            log.check_places(findings);
            if life.has(Feature::UniqueIds) {
                log.merge_repeats(findings);
            }
            logs.push(log);
        }
        logs
    }

    pub(super) fn of_key(&self, key: u32) -> impl Iterator<Item = (Number, &Entry)> + Clone {
        let entries = self.entries.iter().map(|(number, entry)| (*number, entry));
        entries.filter(move |(number, _)| self.model.records[*number].key == key)
    }

    fn inherit(&mut self, logs: &[Self], findings: &mut Findings) {
        let Some(restore) = &self.life.restore else { return };
        let parent = &logs[restore.parent];
        self.lineage.extend(&parent.lineage);
        for (&number, entry) in &parent.entries {
            let end = restore.shared_ends[self.model.records[number].partition as usize];
            let is_certain = entry.is_certain && entry.span.ended < restore.complete;
            if entry.offset.is_none_or(|offset| offset < end) {
                // An index that is built again counts only what is retained by then.
                let version = entry.version.filter(|_| self.life.since(Feature::Keys) == 0);
                self.entries.insert(number, Entry { is_certain, version, ..*entry });
            } else if is_certain {
                findings.add("restore-lost-record", || {
                    let record = self.model.describe(number);
                    format!("life {} ends at {end}, before {record}: {entry:?}", self.index)
                });
            }
        }
    }

    fn add_writes(&mut self, commits: &[Tick]) {
        let model = self.model;
        let repeated = model.records.iter().enumerate().filter(|(number, it)| it.id != *number);
        let repeated = BTreeSet::from_iter(repeated.map(|(_, record)| record.id));
        for (number, record) in model.records.iter().enumerate() {
            let append = model.append_of(number);
            let span = Span { ended: commits[record.append], ..append.span };
            if record.topic != self.life.topic || model.is_refused(number) {
                continue;
            }
            let is_tombstone = record.features.contains(&Feature::Tombstone);
            let entry = Entry { is_certain: true, offset: None, version: None, span, is_tombstone };
            let home = model.life_during(record.topic, span);
            if home == Some(self.index) {
                // A repeat is acknowledged with its first copy's offset, whatever it expects.
                let mut batch = model.records[append.records.clone()].iter();
                let is_exact = !self.life.has(Feature::UniqueIds)
                    || batch.all(|it| !repeated.contains(&it.id));
                let offset = record.offset.filter(|_| is_exact);
                let version = record.expected_version.filter(|_| is_exact).map(|it| it + 1);
                self.entries.insert(number, Entry { offset, version, ..entry });
            } else if (home.is_none() || append.is_resent) && span.began < self.life.span.ended {
                let span = Span::since(span.began);
                self.entries.entry(number).or_insert(Entry { is_certain: false, span, ..entry });
            }
        }
    }

    fn add_seen(&mut self, read: &Read, seen: &Seen, findings: &mut Findings) {
        let (model, Seen { number, offset, version }) = (self.model, *seen);
        let (record, append) = (&model.records[number], model.append_of(number));
        let what = || format!("{} has {} at {offset}", read.describe(), model.describe(number));
        if read.path == Feature::KafkaUncommitted {
            if record.features.contains(&Feature::Atomic) && model.is_refused(number) {
                findings.add("refused-append-consumed", what);
            }
            if record.features.contains(&Feature::KafkaTransaction)
                || record.features.contains(&Feature::Atomic)
            {
                return;
            }
        }
        if model.is_refused(number) {
            return findings.add("aborted-read", what);
        }
        let span = Span { ended: read.span.ended, ..append.span };
        let is_tombstone = record.features.contains(&Feature::Tombstone);
        let new = Entry { is_certain: true, offset: Some(offset), version, span, is_tombstone };
        let entry = self.entries.entry(number).or_insert(new);
        if entry.offset.is_some_and(|it| it != offset) {
            if entry.is_certain {
                return findings.add("written-twice", || format!("{}; {entry:?}", what()));
            }
            *entry = new;
        }
        if entry.version.zip(version).is_some_and(|(known, seen)| known != seen) {
            findings.add("wrong-version", || format!("{} as {version:?}; {entry:?}", what()));
        }
        let span = Span { ended: entry.span.ended.min(span.ended), ..span };
        *entry = Entry { version: entry.version.or(version), span, ..new };
    }

    fn check_places(&self, findings: &mut Findings) {
        let mut places = BTreeMap::new();
        for (&number, entry) in self.entries.iter().filter(|(_, it)| it.is_certain) {
            let place = entry.offset.map(|it| (self.model.records[number].partition, it));
            if let Some(other) = place.and_then(|place| places.insert(place, number)) {
                findings.add("two-records-at-offset", || {
                    format!("life {} has records {other} and {number} at {place:?}", self.index)
                });
            }
        }
    }

    /// Leaves one entry for each id: the one that was read, or else one that stands for them all.
    fn merge_repeats(&mut self, findings: &mut Findings) {
        let mut by_id = BTreeMap::<Number, Vec<(Number, Entry)>>::new();
        for (number, entry) in std::mem::take(&mut self.entries) {
            by_id.entry(self.model.records[number].id).or_default().push((number, entry));
        }
        for (id, copies) in by_id {
            let certain = || copies.iter().filter(|(_, it)| it.is_certain);
            let placed = Vec::from_iter(certain().filter(|(_, it)| it.offset.is_some()));
            if placed.len() > 1 {
                findings.add("id-twice", || format!("life {} has id {id}: {placed:?}", self.index));
            }
            let (number, mut kept) = *placed.first().copied().unwrap_or(&copies[0]);
            if placed.is_empty() && copies.len() > 1 {
                let began = copies.iter().map(|(_, it)| it.span.began).min().unwrap_or(0);
                let is_tombstone = copies.iter().any(|(_, it)| it.is_tombstone);
                let (is_certain, span) = (certain().count() > 0, Span::since(began));
                kept = Entry { is_certain, offset: None, version: None, span, is_tombstone };
            }
            kept.span.ended =
                certain().map(|(_, it)| it.span.ended).fold(kept.span.ended, Tick::min);
            self.entries.insert(number, kept);
        }
    }
}

/// For each append, when it was known to be committed. One visible record proves all the others.
fn commits(model: &Model) -> Vec<Tick> {
    let mut commits = Vec::from_iter(model.appends.iter().map(|append| match append.outcome {
        Outcome::Acknowledged => append.span.ended,
        Outcome::Unknown | Outcome::Refused | Outcome::Aborted => NEVER,
    }));
    for read in model.reads.iter().filter(|read| read.path != Feature::KafkaUncommitted) {
        for seen in &read.records {
            let append = model.records[seen.number].append;
            if model.appends[append].outcome == Outcome::Unknown {
                commits[append] = commits[append].min(read.span.ended);
            }
        }
    }
    // Further attempts of an append that has failed may have reached the topic's next life.
    for (commit, append) in commits.iter_mut().zip(&model.appends) {
        let topics = model.records[append.records.clone()].iter().map(|it| it.topic);
        let mut lives = topics.map(|topic| model.lives.iter().filter(move |it| it.topic == topic));
        let is_replaced = |life: &Life| (append.span.began..NEVER).contains(&life.span.ended);
        if append.outcome == Outcome::Unknown && lives.any(|mut it| it.any(is_replaced)) {
            *commit = NEVER;
        }
    }
    commits
}
