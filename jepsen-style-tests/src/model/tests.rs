//! Short histories of one topic with one partition: each right one passes, and a change fails it.

use super::*;
use Feature as F;

struct History {
    model: Model,
    clock: Tick,
    end: u64,
}

impl History {
    fn with(settings: &[Feature]) -> Self {
        let mut history = Self { model: Model::default(), clock: 0, end: 0 };
        history.begin_life(settings, None);
        history
    }

    fn span(&mut self) -> Span {
        self.clock += 2;
        Span { began: self.clock - 1, ended: self.clock }
    }

    fn begin_life(&mut self, settings: &[Feature], restore: Option<Restore>) {
        let change = self.span();
        self.model.lives.last_mut().into_iter().for_each(|it| it.span.ended = change.began);
        self.end = restore.as_ref().map_or(0, |it| it.shared_ends[0]);
        let settings = settings.iter().map(|it| (*it, 0)).collect();
        self.model.lives.push(Life {
            topic: 0,
            span: Span::since(change.ended),
            settings,
            restore,
        });
    }

    fn write(&mut self, key: u32, features: &[Feature], outcome: Outcome) -> Number {
        let (number, mut span) = (self.model.records.len(), self.span());
        if outcome == Outcome::Unknown {
            span.ended = NEVER;
        }
        let offset = (outcome == Outcome::Acknowledged).then_some(self.end);
        let (append, features) = (self.model.appends.len(), features.iter().copied().collect());
        let record = Record { append, key, id: number, offset, features, ..Record::default() };
        self.model.records.push(record);
        let records = number..number + 1;
        self.model.appends.push(Append { span, outcome, records, is_resent: false });
        self.end += 1;
        number
    }

    fn append(&mut self, key: u32) -> Number {
        self.write(key, &[], Outcome::Acknowledged)
    }

    /// A complete read, in which a record's offset is its number unless it was acknowledged.
    fn read(&mut self, path: Feature, numbers: &[Number]) -> &mut Read {
        let span = self.span();
        let records = numbers.iter().map(|&number| {
            let offset = self.model.records[number].offset.unwrap_or(number as u64);
            Seen { number, offset, version: None }
        });
        self.model.reads.push(Read {
            span,
            covered: 0..self.end,
            is_complete: true,
            log_start: Some(0),
            high_watermark: Some(self.end),
            records: records.collect(),
            ..Read::new(path, (0, 0), span.began)
        });
        self.model.reads.last_mut().unwrap()
    }

    /// Appends a record of key 0 with these tags.
    fn tagged(&mut self, tags: &[&str], outcome: Outcome) -> Number {
        let number = self.write(0, &[], outcome);
        self.model.records[number].tags = tags.iter().map(ToString::to_string).collect();
        self.end -= u64::from(outcome == Outcome::Refused);
        number
    }

    /// Appends unless a record from this offset on has the tags `a` and `b`.
    fn append_if(&mut self, from_offset: u64, token: Option<Token>, outcome: Outcome) -> Number {
        let (append, query) = (self.model.appends.len(), both_tags());
        self.model.conditions.push(Condition { append, query, from_offset, token, conflict: None });
        self.tagged(&["a", "b"], outcome)
    }

    /// Answers the last condition.
    fn conflict(&mut self, offset: Option<u64>) {
        let at = self.span().ended;
        self.model.conditions.last_mut().unwrap().conflict = Some(Conflict { at, offset });
    }

    fn token(&mut self, is_speculative: bool) -> Token {
        Token { span: self.span(), is_speculative }
    }

    fn erase(&mut self, key: u32) {
        let span = self.span();
        self.model.erasures.push(Erasure { topic: 0, key, span });
    }

    fn call(&mut self, number: Number, is_handled: bool) {
        let at = self.span().ended;
        self.model.handler_calls.push(HandlerCall { number, at, is_handled });
    }

    fn audit(&mut self, letters: &[Number]) {
        let (span, offsets) = (self.span(), [(0, self.end)].into());
        let letters = letters.iter().copied().collect();
        self.model.audits.push(Audit { topic: 0, span, offsets, letters });
    }

    fn kinds(&self) -> Vec<&'static str> {
        self.model.check().findings.0.into_keys().collect()
    }

    #[track_caller]
    fn assert_right(&self) {
        assert_eq!(self.model.check().findings.0, BTreeMap::new());
    }
}

fn both_tags() -> Query {
    Query(vec![Item { tags: ["a", "b"].map(String::from).into(), ..Item::default() }])
}

#[test]
fn only_an_unacknowledged_record_may_be_missing_without_a_reason() {
    let mut history = History::with(&[]);
    let (kept, _) = (history.append(1), history.write(2, &[], Outcome::Unknown));
    history.read(F::Fetch, &[kept]);
    history.assert_right();
    history.read(F::Find, &[]);
    assert_eq!(history.kinds(), ["record-missing"]);
}

#[test]
fn one_visible_record_proves_the_rest_of_its_append() {
    let mut history = History::with(&[]);
    let [one, other] = [1, 2].map(|key| history.write(key, &[F::Atomic], Outcome::Unknown));
    (history.model.records[other].append, history.model.appends[0].records) = (0, 0..2);
    history.read(F::Fetch, &[one]);
    history.read(F::Fetch, &[one]);
    assert_eq!(history.kinds(), ["record-missing"]);
}

#[test]
fn only_kafkas_own_aborted_records_may_be_read_uncommitted() {
    let mut history = History::with(&[]);
    let aborted = history.write(1, &[F::KafkaTransaction], Outcome::Aborted);
    let refused = history.write(1, &[F::Atomic], Outcome::Refused);
    history.read(F::KafkaUncommitted, &[aborted]);
    history.assert_right();
    history.read(F::KafkaUncommitted, &[refused]);
    history.read(F::KeyForward, &[aborted]);
    assert_eq!(history.kinds(), ["aborted-read", "refused-append-consumed"]);
}

#[test]
fn an_erasure_takes_the_earlier_records_of_its_key_and_no_later_one() {
    let mut history = History::with(&[]);
    let erased = history.append(1);
    history.erase(1);
    let later = history.append(1);
    history.read(F::Fetch, &[later]);
    history.read(F::CommittedFetch, &[erased]).is_linearizable = false;
    history.model.reads[1].covered = 0..1;
    history.model.reads[1].is_complete = false;
    history.assert_right();
    history.read(F::CommittedFetch, &[erased, later]).is_linearizable = false;
    history.read(F::Fetch, &[]);
    assert_eq!(history.kinds(), ["erased-record-read", "record-missing"]);
}

#[test]
fn compaction_keeps_the_last_record_of_a_partition_even_if_it_is_a_tombstone() {
    let mut history = History::with(&[F::Compaction]);
    history.append(1);
    let tombstone = history.write(1, &[F::Tombstone], Outcome::Acknowledged);
    history.read(F::Fetch, &[tombstone]);
    history.assert_right();
    history.read(F::Fetch, &[]);
    assert_eq!(history.kinds(), ["last-record-compacted"]);
}

#[test]
fn a_value_does_not_outlive_its_tombstone() {
    let mut history = History::with(&[F::Compaction]);
    let value = history.append(1);
    history.write(1, &[F::Tombstone], Outcome::Acknowledged);
    let other = history.append(2);
    history.read(F::Fetch, &[value, other]);
    history.read(F::Filter, &[value, other]);
    assert_eq!(history.kinds(), ["removed-record-returned"]);
}

#[test]
fn an_update_stays_for_as_long_as_the_settings_say() {
    for (setting, kinds) in [
        (F::Compaction, &[][..]),
        (F::LongSegments, &["compacted-before-segment-ms"]),
        (F::CompactionLag, &["compacted-before-lag"]),
        (F::Keys, &["record-missing"]),
    ] {
        let mut history = History::with(&[setting]);
        let [_, last] = [1, 1].map(|key| history.append(key));
        history.read(F::Fetch, &[last]);
        assert_eq!(history.kinds(), kinds);
    }
}

#[test]
fn retention_explains_only_what_is_below_the_log_start() {
    let mut history = History::with(&[F::Retention]);
    let [_, last] = [1, 2].map(|key| history.append(key));
    history.read(F::Fetch, &[last]).log_start = Some(1);
    history.assert_right();
    history.read(F::Fetch, &[]).log_start = Some(1);
    assert_eq!(history.kinds(), ["record-missing"]);
}

#[test]
fn an_id_is_stored_once_and_is_free_again_after_an_abort() {
    let with_repeat = |first: Outcome, seen: &[Number]| {
        let mut history = History::with(&[F::UniqueIds]);
        history.write(1, &[F::KafkaTransaction], first);
        let repeat = history.append(1);
        history.model.records[repeat].id = 0;
        history.read(F::Fetch, seen);
        history.kinds()
    };
    assert!(with_repeat(Outcome::Acknowledged, &[0]).is_empty());
    assert_eq!(with_repeat(Outcome::Acknowledged, &[0, 1]), ["id-twice"]);
    assert!(with_repeat(Outcome::Aborted, &[1]).is_empty());
    assert_eq!(with_repeat(Outcome::Aborted, &[]), ["record-missing"]);
}

#[test]
fn a_version_counts_the_committed_records_and_a_condition_claims_one() {
    let with = |expected: u64, version: u64| {
        let mut history = History::with(&[F::Keys]);
        let first = history.append(1);
        history.write(1, &[F::Atomic], Outcome::Refused);
        let second = history.append(1);
        history.model.records[second].expected_version = Some(expected);
        let read = history.read(F::KeyForward, &[first, second]);
        (read.selector, read.version) = (Selector::Key(1), Some(version));
        history.kinds()
    };
    assert!(with(1, 2).is_empty());
    for (expected, version) in [(0, 2), (2, 3), (1, 1), (1, 3)] {
        assert_eq!(with(expected, version), ["wrong-version"], "{expected}, {version}");
    }
}

#[test]
fn an_erased_key_can_be_loaded() {
    let mut history = History::with(&[F::Keys]);
    history.append(1);
    history.erase(1);
    let read = history.read(F::Aggregate, &[]);
    (read.selector, read.is_gone) = (Selector::Key(1), true);
    assert_eq!(history.kinds(), ["erased-key-unusable"]);
}

#[test]
fn a_restore_keeps_what_was_backed_up_and_what_was_erased_stays_erased() {
    let restored = |shared_end: u64, seen: &[Number]| {
        let mut history = History::with(&[]);
        let _ = [1, 2].map(|key| history.append(key));
        let complete = history.span().ended;
        history.append(3);
        history.erase(1);
        history
            .begin_life(&[], Some(Restore { parent: 0, shared_ends: vec![shared_end], complete }));
        history.read(F::Fetch, seen);
        history.kinds()
    };
    assert!(restored(2, &[1]).is_empty() && restored(3, &[1, 2]).is_empty());
    assert_eq!(restored(2, &[0, 1]), ["erased-record-read"]);
    assert_eq!(restored(2, &[]), ["record-missing"]);
    assert_eq!(restored(1, &[]), ["restore-lost-record"]);
}

#[test]
fn a_record_waits_behind_a_letter_of_its_own_life_until_a_seek() {
    let mut history = History::with(&[]);
    let both = [1, 1].map(|key| history.append(key));
    history.call(both[0], false);
    history.audit(&both);
    history.read(F::Fetch, &both);
    history.assert_right();

    let at = history.span().ended;
    history.model.seeks.push((0, at));
    history.audit(&both);
    history.read(F::Fetch, &both);
    history.begin_life(&[], None);
    let new = history.append(1);
    history.audit(&[new]);
    history.audit(&both);
    history.read(F::Fetch, &[new]);
    let kinds = ["handler-skipped-record", "held-by-foreign-letter", "letter-skipped-after-seek"];
    assert_eq!(history.kinds(), kinds);
}

#[test]
fn a_new_topic_has_no_offset_of_the_old_one() {
    let mut history = History::with(&[]);
    let old = history.append(1);
    let note = |history: &mut History, seen: &[Number]| {
        let offset = GroupOffset {
            group: "g".into(),
            topic: 0,
            partition: 0,
            offset: 1,
            span: history.span(),
        };
        history.model.group_offsets.push(offset);
        history.read(F::Fetch, seen);
    };
    note(&mut history, &[old]);
    history.assert_right();
    history.begin_life(&[], None);
    note(&mut history, &[]);
    assert_eq!(history.kinds(), ["group-beyond-end"]);
}

#[test]
fn a_snapshot_outlasts_a_trim_but_no_erasure() {
    let mut history = History::with(&[F::Keys]);
    let (record, span) = (history.append(1), history.span());
    history.model.trims.push(Trim { topic: 0, partition: 0, before: 1, span });
    history.read(F::Snapshot, &[record]);
    history.assert_right();
    history.read(F::Fetch, &[record]);
    history.erase(1);
    history.read(F::Snapshot, &[record]);
    assert_eq!(history.kinds(), ["erased-in-snapshot", "trimmed-record-read"]);
}

#[test]
fn rules_emit_once_and_go_on_after_an_expiry() {
    let mut history = History::with(&[]);
    let both = [1, 2].map(|key| history.append(key));
    let outputs = |at, first: &[Number], second: &[Number]| Outputs {
        at,
        sources: first.to_vec(),
        first: first.to_vec(),
        second: second.iter().copied().collect(),
    };
    history.model.outputs.push(outputs(100, &both[..1], &both[..1]));
    history.assert_right();
    history.model.expiries.push(101);
    history.model.outputs.push(outputs(102, &[0, 0, 1], &both[..1]));
    assert_eq!(history.kinds(), ["rule-output-twice", "rule-stalled-after-expiry"]);
}

#[test]
fn an_erasure_reaches_the_copies_of_its_key() {
    let left = |numbers: &[Number]| {
        let mut history = History::with(&[]);
        let both = [1, 2].map(|key| history.append(key));
        for (numbers, is_after_erasures) in [(&both[..], false), (numbers, true)] {
            let (span, numbers) = (history.span(), numbers.iter().copied().collect());
            let copies = Copies { holder: F::Handler, span, numbers, is_after_erasures };
            history.model.copies.push(copies);
            history.erase(1);
        }
        history.kinds()
    };
    assert!(left(&[1]).is_empty());
    assert_eq!(left(&[0, 1]), ["erased-in-letters"]);
}

#[test]
fn two_features_meet_only_on_one_record() {
    let mut history = History::with(&[]);
    history.write(1, &[F::Gzip], Outcome::Acknowledged);
    history.write(2, &[F::Zstd], Outcome::Acknowledged);
    history.erase(2);
    let text = history.model.check().pairs.describe();
    let lacks_erasure = |codec| text.lines().any(|it| it.contains(codec) && it.contains("Erasure"));
    assert!(text.starts_with("1 of "), "{text}");
    assert!(lacks_erasure("Gzip never") && !lacks_erasure("Zstd never"), "{text}");
}

#[test]
fn a_race_on_tags_has_one_winner_unless_its_record_is_erased() {
    let mut history = History::with(&[]);
    history.tagged(&["a"], Outcome::Acknowledged);
    history.append_if(0, None, Outcome::Acknowledged);
    history.erase(0);
    history.append_if(0, None, Outcome::Acknowledged);
    history.append_if(3, None, Outcome::Acknowledged);
    let unknown = history.append_if(3, None, Outcome::Unknown);
    history.assert_right();
    history.read(F::Fetch, &[2, 3, unknown]);
    assert_eq!(history.kinds(), ["race-won-twice"]);
}

#[test]
fn a_conflict_needs_a_matching_record_from_its_offset_on() {
    let kinds = |from_offset, blamed| {
        let mut history = History::with(&[]);
        history.tagged(&["a", "b", "c"], Outcome::Acknowledged);
        history.tagged(&["a"], Outcome::Acknowledged);
        history.tagged(&["a", "b"], Outcome::Unknown);
        history.append_if(from_offset, None, Outcome::Refused);
        history.conflict(Some(blamed));
        history.kinds()
    };
    assert_eq!([kinds(0, 0), kinds(1, 2)], [[""; 0]; 2]);
    assert_eq!([kinds(1, 0), kinds(0, 1)], [["false-conflict"]; 2]);
}

#[test]
fn a_token_conflicts_in_another_life_and_in_its_own_only_if_it_is_speculative() {
    let kinds = |is_speculative, is_replaced, outcome| {
        let mut history = History::with(&[]);
        let token = history.token(is_speculative);
        if is_replaced {
            history.begin_life(&[], None);
        }
        history.append_if(0, Some(token), outcome);
        if outcome == Outcome::Refused {
            history.conflict(None);
        }
        history.kinds()
    };
    assert!(kinds(true, false, Outcome::Refused).is_empty());
    assert!(kinds(false, true, Outcome::Refused).is_empty());
    assert!(kinds(false, false, Outcome::Acknowledged).is_empty());
    assert_eq!(kinds(false, false, Outcome::Refused), ["false-conflict"]);
    assert_eq!(kinds(false, true, Outcome::Acknowledged), ["old-token-accepted"]);
}

#[test]
fn the_repeat_of_a_stored_append_has_no_conflict_on_tags() {
    let mut history = History::with(&[]);
    history.append_if(0, None, Outcome::Acknowledged);
    history.conflict(Some(0));
    assert_eq!(history.kinds(), ["retry-conflicts"]);
}

#[test]
fn a_page_of_tags_has_the_matches_in_its_range_and_the_last_one_reaches_the_end() {
    let kinds = |numbers: &[Number], covered, is_complete| {
        let mut history = History::with(&[]);
        for tags in [["a", "b"], ["a", "c"], ["a", "b"], ["a", "b"]] {
            history.tagged(&tags, Outcome::Acknowledged);
        }
        let page = history.read(F::TagQuery, numbers);
        (page.selector, page.covered) = (Selector::Tags(both_tags()), covered);
        page.is_complete = is_complete;
        history.kinds()
    };
    assert_eq!([kinds(&[2, 3], 1..4, true), kinds(&[2], 1..3, false)], [[""; 0]; 2]);
    assert_eq!([kinds(&[2], 1..4, false), kinds(&[2], 1..3, true)], [["record-missing"]; 2]);
    assert_eq!(kinds(&[1, 2, 3], 1..4, true), ["record-not-asked-for"]);
}
