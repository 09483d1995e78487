//! Checks a compacted topic: survivors are unchanged, every absence has a reason, and nothing that
//! was removed returns.
//!
//! Every write expects a version of its key, so its place among the key's records is known. Times
//! are those of a counter that every call and answer advances.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::violation::Violation;

#[derive(Debug, Default)]
pub struct Observed {
    /// A write's number is its index.
    pub writes: Vec<Write>,
    /// In the order of their answers.
    pub reads: Vec<Read>,
    pub erasures: Vec<Erasure>,
}

#[derive(Debug, Clone)]
pub struct Write {
    pub key: u32,
    pub version: u64,
    pub is_tombstone: bool,
    pub began: u64,
    pub acknowledged: Option<u64>,
    /// It was refused or aborted.
    pub is_void: bool,
    /// Partition and offset, once a read has shown them.
    pub place: Option<(u32, u64)>,
}

#[derive(Debug, Clone)]
pub struct Read {
    pub times: Range<u64>,
    pub is_linearizable: bool,
    pub partition: u32,
    /// The read has returned all records that are here.
    pub offsets: Range<u64>,
    pub writes: Vec<usize>,
}

#[derive(Debug, Clone, Copy)]
pub struct Erasure {
    pub key: u32,
    pub began: u64,
    pub acknowledged: Option<u64>,
}

impl Erasure {
    pub fn must_remove(&self, write: &Write) -> bool {
        self.acknowledged.is_some()
            && self.key == write.key
            && write.acknowledged.is_some_and(|at| at < self.began)
    }
}

/// Returns the number of records that were seen to be removed.
pub fn check(Observed { writes, reads, erasures }: &Observed) -> Result<usize, Violation> {
    let by_place =
        BTreeMap::from_iter((0..).zip(writes).filter_map(|(number, it)| Some((it.place?, number))));
    // When a key's version was first missed.
    let mut missed = BTreeMap::new();
    for read in reads {
        let broken = |kind, number: usize| {
            let what = format!("write {number}, {:?}, in {read:?}", writes[number]);
            Err(Violation::Other { kind, what })
        };
        for &number in &read.writes {
            let write = &writes[number];
            let mut later = missed.range((write.key, write.version)..(write.key, u64::MAX));
            let was_gone = later.any(|(_, at)| *at < read.times.start)
                || erasures
                    .iter()
                    .any(|it| it.must_remove(write) && it.acknowledged < Some(read.times.start));
            if write.is_void || (read.is_linearizable && was_gone) {
                return broken("returned", number);
            }
        }
        let covered = by_place
            .range((read.partition, read.offsets.start)..(read.partition, read.offsets.end));
        for (_, &number) in covered.filter(|(_, number)| !read.writes.contains(number)) {
            let Write { key, version, began, is_tombstone, .. } = writes[number];
            let supersedes = |it: &Write| {
                it.key == key && it.version > version && !it.is_void && it.began < read.times.end
            };
            let erases = |it: &Erasure| {
                it.key == key
                    && it.began < read.times.end
                    && it.acknowledged.is_none_or(|at| began < at)
            };
            let is_first =
                *missed.entry((key, version)).or_insert(read.times.end) == read.times.end;
            if is_first
                && !(is_tombstone || writes.iter().any(supersedes) || erasures.iter().any(erases))
            {
                return broken("removed-wrongly", number);
            }
        }
    }
    Ok(missed.len())
}
