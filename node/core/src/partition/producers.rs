//! Idempotent producers: decides whether a batch is new, a retry, or out of order.
//!
//! A producer that gets no response must be able to resend a batch without writing it twice. It
//! numbers its records with a sequence, and each partition remembers each producer's last accepted
//! batches. The table is replicated state: every replica makes the same `check` and `record` calls
//! in the same order, so deduplication survives a leader change.
//!
//! A retry that is older than the remembered batches can still be distinguished from a gap, because
//! the number of records accepted in the epoch is kept: a sequence within that distance behind the
//! next one was accepted before. It is reported as a duplicate without an offset.
//!
//! Each [`ProducerId`] is allocated in `metadata`.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use quipu_batch::{SEQUENCE_MAX, sequence_add};

use super::OpenTransactions;
use crate::ids::{ProducerEpoch, ProducerId};
use crate::limits::{
    PRODUCER_BATCHES_REMEMBERED, PRODUCER_IDLE_MS, PRODUCERS_FORGOTTEN_PER_ENTRY, PRODUCERS_MAX,
};
use crate::time::EntryTime;
use crate::transactions::{Session, Transaction};
use crate::zoo::{self, Bug};

/// The producer fields of a batch header. Sequences count records, not batches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct BatchIdentity {
    pub(super) producer: ProducerId,
    pub(super) epoch: ProducerEpoch,
    /// Sequence of the first record, at most [`SEQUENCE_MAX`].
    pub(super) sequence_first: u32,
    /// At least one.
    pub(super) record_count: u32,
    /// If the producer is not remembered, it may go on at any sequence, as in Kafka.
    pub(super) any_sequence: bool,
}

/// The result of the sequence check of one batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// Not seen before and in order: append it, then call [`Producers::record`].
    New,
    /// Already in the log, at this base offset where that is still known.
    Duplicate { base_offset: Option<u64> },
    /// A newer session of this producer exists. Final: the sender must stop.
    Fenced { epoch_current: ProducerEpoch },
    /// The batch leaves a gap in the sequence, or overlaps accepted batches.
    OutOfOrder { sequence_expected: u32 },
    /// The producer is not remembered, and the batch does not start at sequence 0.
    UnknownProducer,
}

/// The remembered producers of one partition.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Producers {
    // Ordered, so that an encoded checkpoint is the same on every replica.
    by_id: BTreeMap<ProducerId, Producer>,
    /// An index derived from `by_id`, the longest idle producer first.
    by_last_use: BTreeSet<(EntryTime, ProducerId)>,
}

/// One remembered producer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Producer {
    pub(super) epoch: ProducerEpoch,
    /// When the last batch was accepted, by the log's time.
    pub(super) last_use: EntryTime,
    /// The number of records accepted in this epoch, including those in `batches`.
    pub(super) epoch_records: u64,
    /// Oldest first, up to [`PRODUCER_BATCHES_REMEMBERED`]; adjacent batches have adjacent
    /// sequences, and offsets grow.
    pub(super) batches: VecDeque<AcceptedBatch>,
    /// The epoch's transactions before this number have ended.
    pub(super) transaction_next: u64,
}

/// One remembered batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct AcceptedBatch {
    pub(super) sequence_first: u32,
    pub(super) record_count: u32,
    pub(super) base_offset: u64,
}

impl Producers {
    /// Checks a batch's epoch and sequence, without changing anything.
    pub(super) fn check(&self, batch: BatchIdentity) -> Verdict {
        assert!(batch.record_count > 0, "batch facts have at least one record");
        assert!(batch.sequence_first <= SEQUENCE_MAX, "sequence {}", batch.sequence_first);

        let known = self.by_id.get(&batch.producer);
        let epoch = known.map(|producer| producer.epoch).filter(|_| zoo::is(Bug::EpochIgnored));
        let batch = BatchIdentity { epoch: epoch.unwrap_or(batch.epoch), ..batch };
        match known {
            None if batch.sequence_first == 0 || batch.any_sequence => Verdict::New,
            None => Verdict::UnknownProducer,
            Some(producer) if batch.epoch < producer.epoch => {
                Verdict::Fenced { epoch_current: producer.epoch }
            }
            // A marker may have brought back a producer whose sequence was forgotten.
            Some(producer)
                if producer.batches.is_empty()
                    && batch.epoch == producer.epoch
                    && batch.any_sequence =>
            {
                Verdict::New
            }
            Some(producer) if batch.epoch > producer.epoch || producer.batches.is_empty() => {
                if batch.sequence_first == 0 {
                    Verdict::New
                } else {
                    Verdict::OutOfOrder { sequence_expected: 0 }
                }
            }
            Some(producer) => producer.check_in_epoch(batch),
        }
    }

    /// Remembers a batch that `check` called new and that now starts at `base_offset`.
    pub(super) fn record(&mut self, batch: BatchIdentity, base_offset: u64, now: EntryTime) {
        assert_eq!(self.check(batch), Verdict::New);

        let producer = self.touch(Session { producer: batch.producer, epoch: batch.epoch }, now);
        if producer.batches.len() == PRODUCER_BATCHES_REMEMBERED {
            producer.batches.pop_front();
        }
        producer.batches.push_back(AcceptedBatch {
            sequence_first: batch.sequence_first,
            record_count: batch.record_count,
            base_offset,
        });
        producer.epoch_records += u64::from(batch.record_count);
    }

    /// Notes that the session's transactions before `number` have ended.
    pub(super) fn advance(&mut self, session: Session, number: u64, now: EntryTime) {
        self.touch(session, now).transaction_next = number;
    }

    pub(super) fn has_ended(&self, transaction: &Transaction) -> bool {
        let producer = self.get(transaction.session.producer);
        producer.is_some_and(|it| transaction.rank() < (it.epoch, it.transaction_next))
    }

    /// A producer's row, which begins anew with each epoch.
    fn touch(&mut self, Session { producer: id, epoch }: Session, now: EntryTime) -> &mut Producer {
        let new = || Producer {
            epoch,
            last_use: now,
            epoch_records: 0,
            batches: VecDeque::new(),
            transaction_next: 0,
        };
        let producer = self.by_id.entry(id).or_insert_with(new);
        self.by_last_use.remove(&(producer.last_use, id));
        self.by_last_use.insert((now, id));
        if producer.epoch < epoch {
            *producer = new();
        }
        producer.last_use = now;
        producer
    }

    /// Evicts producers that have been idle too long or exceed the limit, the longest idle first.
    /// Keeps those with an open transaction.
    pub(super) fn forget_idle(
        &mut self,
        now: EntryTime,
        open: &OpenTransactions,
    ) -> Vec<ProducerId> {
        let mut forgotten = Vec::new();
        while let Some(&(last_use, id)) =
            self.by_last_use.iter().find(|(_, id)| open.of(*id).is_none())
        {
            let idle_ms = now.ms().saturating_sub(last_use.ms());
            let idle_too_long =
                idle_ms >= PRODUCER_IDLE_MS && forgotten.len() < PRODUCERS_FORGOTTEN_PER_ENTRY;
            if !idle_too_long && self.by_id.len() <= PRODUCERS_MAX {
                break;
            }
            self.by_last_use.remove(&(last_use, id));
            self.by_id.remove(&id);
            forgotten.push(id);
        }
        forgotten
    }

    /// Restores a producer from storage. Returns `false` if it already exists.
    pub(super) fn restore(&mut self, id: ProducerId, producer: Producer) -> bool {
        self.by_last_use.insert((producer.last_use, id));
        self.by_id.insert(id, producer).is_none()
    }

    /// The offset after the producer's last batch; 0 where it is not remembered.
    pub(super) fn end_of(&self, id: ProducerId) -> u64 {
        let last = self.get(id).and_then(|producer| producer.batches.back());
        last.map_or(0, |last| last.base_offset + u64::from(last.record_count))
    }

    /// Returns the others, which it forgets.
    pub(super) fn retain(&mut self, stays: impl Fn(ProducerId) -> bool) -> Vec<ProducerId> {
        self.by_last_use.retain(|(_, id)| stays(*id));
        self.by_id.extract_if(.., |id, _| !stays(*id)).map(|(id, _)| id).collect()
    }

    pub(super) fn get(&self, id: ProducerId) -> Option<&Producer> {
        self.by_id.get(&id)
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (ProducerId, &Producer)> {
        self.by_id.iter().map(|(id, producer)| (*id, producer))
    }

    pub(super) fn len(&self) -> usize {
        self.by_id.len()
    }
}

impl Producer {
    fn check_in_epoch(&self, batch: BatchIdentity) -> Verdict {
        let sequence_expected = self.sequence_next();
        if batch.sequence_first == sequence_expected {
            return Verdict::New;
        }
        if let Some(accepted) = self.batches.iter().find(|accepted| accepted.is(batch)) {
            let newest = self.batches.back().filter(|_| zoo::is(Bug::RetryGetsNewest));
            let base_offset = newest.unwrap_or(accepted).base_offset;
            return Verdict::Duplicate { base_offset: Some(base_offset) };
        }
        // How far the batch starts behind the next sequence. Sequences wrap around, so a distance
        // of more than half the range means that the batch is ahead.
        let behind = distance(batch.sequence_first, sequence_expected);
        let remembered = distance(self.oldest().sequence_first, sequence_expected);
        let ends_before_window =
            u64::from(behind) >= u64::from(remembered) + u64::from(batch.record_count);
        let once_accepted = behind <= SEQUENCE_MAX / 2 && u64::from(behind) <= self.epoch_records;
        if once_accepted && ends_before_window {
            return Verdict::Duplicate { base_offset: None };
        }
        Verdict::OutOfOrder { sequence_expected }
    }

    /// The sequence that continues this epoch.
    pub(super) fn sequence_next(&self) -> u32 {
        let newest = self.batches.back();
        newest.map_or(0, |newest| sequence_add(newest.sequence_first, newest.record_count))
    }

    fn oldest(&self) -> &AcceptedBatch {
        self.batches.front().expect("only an epoch with batches is searched")
    }
}

impl AcceptedBatch {
    fn is(self, batch: BatchIdentity) -> bool {
        self.sequence_first == batch.sequence_first && self.record_count == batch.record_count
    }
}

/// The forward distance between two sequences, modulo 2^31.
fn distance(from: u32, to: u32) -> u32 {
    to.wrapping_sub(from) & SEQUENCE_MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: EntryTime = EntryTime(1 << 40);

    fn batch(epoch: u16, sequence_first: u32, record_count: u32) -> BatchIdentity {
        BatchIdentity {
            producer: ProducerId(7),
            epoch: ProducerEpoch(epoch),
            sequence_first,
            record_count,
            any_sequence: false,
        }
    }

    fn table(batches: &[(BatchIdentity, u64)]) -> Producers {
        let mut table = Producers::default();
        for &(batch, base_offset) in batches {
            table.record(batch, base_offset, NOW);
        }
        table
    }

    /// A table whose producer is `ahead` records before the sequence wraps around.
    fn near_wrap(ahead: u32) -> Producers {
        let mut table = Producers::default();
        let first = AcceptedBatch {
            sequence_first: SEQUENCE_MAX - ahead - 9,
            record_count: 10,
            base_offset: 50,
        };
        let producer = Producer {
            transaction_next: 0,
            epoch: ProducerEpoch(0),
            last_use: NOW,
            epoch_records: u64::from(SEQUENCE_MAX - ahead) + 1,
            batches: VecDeque::from([first]),
        };
        assert!(table.restore(ProducerId(7), producer));
        table
    }

    #[test]
    fn a_retry_gets_the_offset_of_the_first_copy() {
        let table = table(&[(batch(0, 0, 3), 100), (batch(0, 3, 2), 110)]);
        let first = Verdict::Duplicate { base_offset: Some(100) };
        assert_eq!(table.check(batch(0, 0, 3)), first);
        assert_eq!(table.check(batch(0, 3, 2)), Verdict::Duplicate { base_offset: Some(110) });
        assert_eq!(table.check(batch(0, 5, 2)), Verdict::New);
    }

    #[test]
    fn a_gap_is_rejected_with_the_expected_sequence() {
        let table = table(&[(batch(0, 0, 3), 100)]);
        let gap = Verdict::OutOfOrder { sequence_expected: 3 };
        assert_eq!(table.check(batch(0, 4, 1)), gap);
        assert_eq!(table.check(batch(0, 1, 2)), gap, "cuts across an accepted batch");
        assert_eq!(table.check(batch(0, 2, 3)), gap, "cuts across the end");
    }

    #[test]
    fn a_sequence_before_the_first_was_never_accepted() {
        let table = table(&[(batch(0, 0, 3), 100)]);
        let never = Verdict::OutOfOrder { sequence_expected: 3 };
        assert_eq!(table.check(batch(0, SEQUENCE_MAX, 1)), never);
        assert_eq!(table.check(batch(0, SEQUENCE_MAX - 100, 5)), never);
    }

    #[test]
    fn a_newer_epoch_fences_the_older_and_starts_at_0() {
        let mut table = table(&[(batch(0, 0, 1), 100)]);
        let not_at_0 = Verdict::OutOfOrder { sequence_expected: 0 };
        assert_eq!(table.check(batch(1, 1, 1)), not_at_0);
        table.record(batch(1, 0, 1), 101, NOW);
        let fenced = Verdict::Fenced { epoch_current: ProducerEpoch(1) };
        assert_eq!(table.check(batch(0, 1, 1)), fenced);
        assert_eq!(table.check(batch(1, 1, 1)), Verdict::New);
    }

    #[test]
    fn an_unknown_producer_must_start_at_0() {
        let table = Producers::default();
        assert_eq!(table.check(batch(4, 0, 1)), Verdict::New);
        assert_eq!(table.check(batch(4, 1, 1)), Verdict::UnknownProducer);
    }

    #[test]
    fn any_sequence_is_taken_only_from_an_unknown_producer() {
        let any = |first, count| BatchIdentity { any_sequence: true, ..batch(0, first, count) };
        let table = table(&[(any(40, 2), 100)]);
        assert_eq!(table.check(any(40, 2)), Verdict::Duplicate { base_offset: Some(100) });
        assert_eq!(table.check(any(42, 1)), Verdict::New);
        let refused = Verdict::OutOfOrder { sequence_expected: 42 };
        assert_eq!(table.check(any(43, 1)), refused);
        assert_eq!(table.check(any(38, 2)), refused, "nothing says that it was ever accepted");
    }

    #[test]
    fn a_retry_older_than_the_window_is_a_duplicate_without_offset() {
        let mut table = Producers::default();
        for number in 0..100 {
            table.record(batch(0, number * 2, 2), u64::from(number), NOW);
        }
        let forgotten = Verdict::Duplicate { base_offset: None };
        assert_eq!(table.check(batch(0, 0, 2)), forgotten);
        assert_eq!(table.check(batch(0, 70, 2)), forgotten, "the youngest forgotten");
        assert_eq!(table.check(batch(0, 72, 2)), Verdict::Duplicate { base_offset: Some(36) });
        let cut_across = Verdict::OutOfOrder { sequence_expected: 200 };
        assert_eq!(table.check(batch(0, 71, 2)), cut_across);
    }

    #[test]
    fn sequences_go_on_at_0_behind_the_greatest() {
        let mut table = near_wrap(1);
        assert_eq!(table.check(batch(0, SEQUENCE_MAX, 4)), Verdict::New);
        table.record(batch(0, SEQUENCE_MAX, 4), 60, NOW);
        assert_eq!(table.check(batch(0, 3, 1)), Verdict::New);
        let retry = Verdict::Duplicate { base_offset: Some(60) };
        assert_eq!(table.check(batch(0, SEQUENCE_MAX, 4)), retry);
        assert_eq!(table.check(batch(0, 4, 1)), Verdict::OutOfOrder { sequence_expected: 3 });
    }

    #[test]
    fn a_retry_from_before_the_wrap_is_older_than_the_window() {
        let mut table = near_wrap(0);
        let mut sequence = 0;
        for _ in 0..PRODUCER_BATCHES_REMEMBERED {
            table.record(batch(0, sequence, 5), 60, NOW);
            sequence = sequence_add(sequence, 5);
        }
        let forgotten = Verdict::Duplicate { base_offset: None };
        assert_eq!(table.check(batch(0, SEQUENCE_MAX - 9, 10)), forgotten);
    }

    #[test]
    fn a_producer_idle_for_seven_days_is_forgotten() {
        let mut table = table(&[(batch(0, 0, 1), 0)]);
        let day_ms = 24 * 60 * 60 * 1_000;
        let after = |days: u64| EntryTime::from_ms(NOW.ms() + days * day_ms);
        assert_eq!(table.forget_idle(after(6), &OpenTransactions::default()), []);
        table.record(batch(0, 1, 1), 1, after(6));
        assert_eq!(table.forget_idle(after(12), &OpenTransactions::default()), []);
        assert_eq!(table.forget_idle(after(13), &OpenTransactions::default()), [ProducerId(7)]);
        assert_eq!(table, Producers::default());
    }

    #[test]
    fn past_the_limit_the_one_idle_for_longest_is_forgotten() {
        let mut table = Producers::default();
        for number in 0..=PRODUCERS_MAX as u64 {
            let identity = BatchIdentity { producer: ProducerId(number), ..batch(0, 0, 1) };
            table.record(identity, number, EntryTime(NOW.0 + number));
        }
        assert_eq!(table.forget_idle(NOW, &OpenTransactions::default()), [ProducerId(0)]);
        assert_eq!(table.len(), PRODUCERS_MAX);
    }
}
