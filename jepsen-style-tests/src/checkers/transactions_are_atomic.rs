//! A transaction has all its records in the final logs or none, no reader ever got others, and a
//! copy between topics has each input once.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::violation::Violation;

pub type Partition = (&'static str, u32);

/// What the clients of `workload::transactions` have done and seen.
#[derive(Debug, Default)]
pub struct Observed {
    pub operations: Vec<Operation>,
    pub reads: Vec<Read>,
    /// The final logs by offset, of the topics without retention.
    pub logs: BTreeMap<Partition, BTreeMap<u64, Value>>,
    /// The final group offset of each input partition.
    pub copied: BTreeMap<u32, u64>,
}

/// A transaction, or a linearizable read of an account.
#[derive(Debug, Clone, Default)]
pub struct Operation {
    /// How many operations had begun when this one was acknowledged.
    pub acknowledged: Option<usize>,
    pub is_refused: bool,
    /// Its records in `logs`, if it commits.
    pub record_count: usize,
    /// The versions of accounts that it has read or expected.
    pub versions: Vec<(u32, u64)>,
}

/// A record's content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct Value {
    /// An index into `operations`.
    pub by: usize,
    pub fact: Fact,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Fact {
    Balance { account: u32, balance: i64 },
    Copy { input: u32, offset: u64 },
    Note,
}

/// All committed records in a range, according to one reader.
#[derive(Debug)]
pub struct Read {
    pub partition: Partition,
    pub offsets: Range<u64>,
    pub records: BTreeMap<u64, Value>,
}

impl Observed {
    pub(super) fn values(&self) -> impl Iterator<Item = Value> {
        self.logs.values().flat_map(BTreeMap::values).copied()
    }
}

pub fn check(observed: &Observed) -> Result<(), Violation> {
    let fail = |kind, what| Err(Violation::Other { kind, what });
    let mut counts = vec![0; observed.operations.len()];
    observed.values().for_each(|value| counts[value.by] += 1);
    for (number, (operation, &count)) in observed.operations.iter().zip(&counts).enumerate() {
        let is_committed = count == operation.record_count && !operation.is_refused;
        if !(is_committed || count == 0 && operation.acknowledged.is_none()) {
            return fail("torn-transaction", format!("{count} records of {number}: {operation:?}"));
        }
    }
    for read in &observed.reads {
        let log = observed.logs.get(&read.partition);
        if read.records.values().any(|value| counts[value.by] == 0)
            || log.is_some_and(|log| log.range(read.offsets.clone()).ne(&read.records))
        {
            return fail("aborted-read", format!("the final log contradicts {read:?}"));
        }
    }
    for (&partition, &end) in &observed.copied {
        let mut offsets = Vec::from_iter(observed.values().filter_map(|value| match value.fact {
            Fact::Copy { input, offset } if input == partition => Some(offset),
            _ => None,
        }));
        offsets.sort_unstable();
        if offsets.iter().copied().ne(0..end) {
            let what = format!("input {partition} is committed up to {end}; copies: {offsets:?}");
            return fail("not-copied-once", what);
        }
    }
    Ok(())
}
