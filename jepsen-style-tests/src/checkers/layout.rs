//! Reconstructs a partition's log from the history, once for all checkers.
//!
//! Acknowledgements give the offsets of appends, and reads locate the unacknowledged ones. If
//! operations contradict each other, the first one wins and the others are listed for
//! `one_value_per_offset`, so that every checker can run on any history.
//!
//! Offsets are dense, so they index a vector, which handles a million operations in a fraction of a
//! second. Offsets too high for a valid log of this size go into an overflow map.

use std::collections::BTreeMap;

use crate::observations::{Append, AppendOutcome, Moment, PartitionObservations};

/// The input of a partition checker.
pub struct Case<'a> {
    /// The partition number.
    pub number: u32,
    pub observed: &'a PartitionObservations,
    pub layout: Layout<'a>,
}

/// The reconstructed log of a partition.
pub struct Layout<'a> {
    slots: Vec<Option<Slot>>,
    /// Slots whose offsets are too high for `slots`.
    far: BTreeMap<u64, Slot>,
    /// Observations that disagree with a slot, in the order in which they were found.
    pub contradictions: Vec<Sighting>,
    /// Appends with a known offset, sorted by it.
    pub batches: Vec<Batch<'a>>,
    /// For each offset, the number of batches that begin below it.
    below: Vec<u32>,
    /// Appends that may have been written, but whose offset no operation revealed.
    pub unplaced: Vec<&'a Append>,
    /// Every end offset in a response: the log's end, and the end of the returned records.
    pub reported_ends: Vec<ReportedEnd>,
    senders: Senders<'a>,
}

/// The record at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Slot {
    pub value: u64,
    /// The operation that wrote or read the record.
    pub operation: u64,
    pub source: Source,
}

/// How the record at an offset is known, in order of precedence.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// An append was acknowledged.
    Acknowledged,
    /// A read returned the record.
    Read,
    /// The final read of a node's log returned the record.
    FinalLog,
}

/// One operation's observation of a record at an offset.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Sighting {
    pub offset: u64,
    pub value: u64,
    pub operation: u64,
    pub returned: Moment,
}

/// An append with a known offset.
#[derive(Debug, Clone, Copy)]
pub struct Batch<'a> {
    /// Offset of its first record.
    pub base: u64,
    pub append: &'a Append,
    /// The operation that revealed the offset.
    pub shown_by: u64,
}

impl<'a> Case<'a> {
    pub fn new(number: u32, observed: &'a PartitionObservations) -> Self {
        Self { number, observed, layout: Layout::of(observed) }
    }
}

impl Batch<'_> {
    /// The offset after its last record.
    pub fn end(&self) -> u64 {
        self.base.saturating_add(length(self.append.values.len()))
    }

    /// When the append was acknowledged, if it was.
    pub fn returned(&self) -> Option<Moment> {
        returned(self.append)
    }
}

/// When an append was acknowledged, if it was.
pub fn returned(append: &Append) -> Option<Moment> {
    match append.outcome {
        AppendOutcome::Acked { returned, .. } => Some(returned),
        AppendOutcome::Refused(_) | AppendOutcome::Unknown => None,
    }
}

/// Converts a record count to the type of offsets.
pub fn length(count: usize) -> u64 {
    u64::try_from(count).expect("a usize fits")
}

impl<'a> Layout<'a> {
    fn of(observed: &'a PartitionObservations) -> Self {
        let senders = Senders::of(&observed.appends);
        let mut layout = Self {
            slots: Vec::new(),
            far: BTreeMap::new(),
            contradictions: Vec::new(),
            batches: Vec::new(),
            below: Vec::new(),
            unplaced: Vec::new(),
            reported_ends: reported_ends(observed),
            senders,
        };
        // Larger than any valid log, but bounded by the size of the history.
        let dense = layout.senders.records.len() * 2 + 1_024;
        layout.slots.reserve(layout.senders.records.len());
        for_each_sighting(observed, |source, sighting| layout.put(dense, source, sighting));
        layout.locate_batches(observed);
        layout.count_below(dense);
        layout
    }

    fn put(&mut self, dense: usize, source: Source, sighting: Sighting) {
        let Sighting { offset, value, operation, .. } = sighting;
        let slot = Slot { value, operation, source };
        let known = match usize::try_from(offset) {
            Ok(index) if index < dense => {
                if self.slots.len() <= index {
                    self.slots.resize(index + 1, None);
                }
                self.slots[index].get_or_insert(slot)
            }
            _ => self.far.entry(offset).or_insert(slot),
        };
        if known.value != value {
            self.contradictions.push(sighting);
        }
    }

    fn locate_batches(&mut self, observed: &'a PartitionObservations) {
        let mut batches = Vec::with_capacity(observed.appends.len());
        let acked_at = |append: &Append| append.offsets().next().map(|(offset, _)| offset);
        let mut found: BTreeMap<usize, (u64, u64)> = BTreeMap::new();
        for (offset, slot) in self.slots() {
            if slot.source != Source::Acknowledged
                && let Some((append, at)) = self.senders.find(slot.value)
                && let Some(base) = offset.checked_sub(at)
            {
                found.entry(append).or_insert((base, slot.operation));
            }
        }
        for (index, append) in observed.appends.iter().enumerate() {
            let acked = acked_at(append).map(|base| (base, append.op));
            if let Some((base, shown_by)) = acked.or_else(|| found.get(&index).copied()) {
                batches.push(Batch { base, append, shown_by });
            } else if !matches!(append.outcome, AppendOutcome::Refused(_)) {
                self.unplaced.push(append);
            }
        }
        batches.sort_unstable_by_key(|batch| (batch.base, batch.append.op));
        self.batches = batches;
    }

    fn count_below(&mut self, dense: usize) {
        self.below.push(0);
        for (batch, index) in self.batches.iter().zip(0_u32..) {
            let base = usize::try_from(batch.base).unwrap_or(usize::MAX);
            if base >= dense {
                break;
            }
            self.below.resize(base + 1, index);
        }
    }

    /// The known records with their offsets, in ascending order.
    pub fn slots(&self) -> impl Iterator<Item = (u64, Slot)> + '_ {
        let near = self.slots.iter().zip(0_u64..);
        let near = near.filter_map(|(slot, offset)| Some((offset, (*slot)?)));
        near.chain(self.far.iter().map(|(offset, slot)| (*offset, *slot)))
    }

    /// The append that sent a record, and the record's index in it.
    pub fn sender(&self, value: u64) -> Option<(&'a Append, u64)> {
        let (append, at) = self.senders.find(value)?;
        Some((&self.senders.appends[append], at))
    }

    /// The number of batches that begin below `end`, which is also the index of the next batch.
    pub fn batches_below(&self, end: u64) -> usize {
        let known = usize::try_from(end).ok().and_then(|end| self.below.get(end));
        match known.copied().map(usize::try_from) {
            Some(Ok(count)) => count,
            _ => self.batches.partition_point(|batch| batch.base < end),
        }
    }

    /// A dense index from 0 for each record that was sent, for use in lookup tables.
    pub fn record_number(&self, value: u64) -> Option<usize> {
        self.senders.index_of(value)
    }

    /// How many records were sent.
    pub fn record_count(&self) -> usize {
        self.senders.records.len()
    }
}

/// Calls `each` for the acknowledged records, then for reads, then for final logs.
pub fn for_each_sighting(observed: &PartitionObservations, mut each: impl FnMut(Source, Sighting)) {
    for append in &observed.appends {
        let Some(returned) = returned(append) else { continue };
        for (offset, value) in append.offsets() {
            let sighting = Sighting { offset, value, operation: append.op, returned };
            each(Source::Acknowledged, sighting);
        }
    }
    for read in &observed.reads {
        for (offset, value) in read.offsets() {
            let operation = read.op;
            let returned = read.returned;
            each(Source::Read, Sighting { offset, value, operation, returned });
        }
    }
    for read in &observed.lagging_reads {
        for (offset, value) in read.offsets() {
            let operation = read.op;
            let returned = read.returned;
            each(Source::Read, Sighting { offset, value, operation, returned });
        }
    }
    for final_read in &observed.final_reads {
        for (offset, value) in final_read.offsets() {
            let operation = final_read.op;
            let returned = final_read.returned;
            each(Source::FinalLog, Sighting { offset, value, operation, returned });
        }
    }
}

/// An exclusive end offset in a response.
#[derive(Debug, Clone, Copy)]
pub struct ReportedEnd {
    pub end: u64,
    pub operation: u64,
    pub returned: Moment,
}

fn reported_ends(observed: &PartitionObservations) -> Vec<ReportedEnd> {
    let mut ends = Vec::new();
    let mut add = |from: u64, count: usize, end: u64, operation: u64, returned: Moment| {
        ends.push(ReportedEnd { end, operation, returned });
        let last = from.saturating_add(length(count));
        if count > 0 && last != end {
            ends.push(ReportedEnd { end: last, operation, returned });
        }
    };
    for read in &observed.reads {
        add(read.from, read.values.len(), read.end, read.op, read.returned);
    }
    for read in &observed.lagging_reads {
        add(read.from, read.values.len(), read.end, read.op, read.returned);
    }
    for final_read in &observed.final_reads {
        add(
            final_read.start,
            final_read.values.len(),
            final_read.end(),
            final_read.op,
            final_read.returned,
        );
    }
    ends
}

/// Maps each record to the append that sent it.
struct Senders<'a> {
    appends: &'a [Append],
    /// (value, index of the append, index within the append), sorted by value.
    records: Vec<(u64, u32, u32)>,
}

impl<'a> Senders<'a> {
    fn of(appends: &'a [Append]) -> Self {
        let count = appends.iter().map(|append| append.values.len()).sum();
        let mut records = Vec::with_capacity(count);
        for (append, index) in appends.iter().zip(0_u32..) {
            records
                .extend(append.values.iter().zip(0_u32..).map(|(value, at)| (*value, index, at)));
        }
        if !records.is_sorted() {
            records.sort_unstable();
        }
        Self { appends, records }
    }

    /// Values are mostly consecutive, so this tries a direct index before the binary search.
    fn index_of(&self, value: u64) -> Option<usize> {
        let guess = usize::try_from(value.checked_sub(self.records.first()?.0)?).ok()?;
        if self.records.get(guess).is_some_and(|record| record.0 == value) {
            return Some(guess);
        }
        self.records.binary_search_by_key(&value, |record| record.0).ok()
    }

    /// Returns the index of the append, and the record's index within it.
    fn find(&self, value: u64) -> Option<(usize, u64)> {
        let (_, append, at) = self.records[self.index_of(value)?];
        Some((usize::try_from(append).ok()?, u64::from(at)))
    }
}
