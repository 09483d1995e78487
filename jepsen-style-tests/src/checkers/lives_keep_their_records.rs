//! Checks the reads of a family of topics that are deleted, created again and restored from each
//! other. A *life* is a topic from its creation or restore to its deletion.
//!
//! A life has the records that were acknowledged in it, and those of its source at the restore's
//! moment. An erasure takes a key's earlier records from all lives that share a name with its own,
//! where a restored life also has the names of its sources. A life without the tier never needs the
//! store. Times are milliseconds since 1970 by the true clock.

use std::collections::BTreeSet;

use crate::violation::Violation;

/// Lives and writes are numbered by their indexes.
#[derive(Debug, Default)]
pub struct Observed {
    pub may_be_tiered: bool,
    pub lives: Vec<Life>,
    pub writes: Vec<Operation>,
    pub erasures: Vec<Operation>,
    pub reads: Vec<Read>,
}

#[derive(Debug, Clone, Default)]
pub struct Life {
    pub name: String,
    pub source: Option<Source>,
    /// When its creation or restore was acknowledged.
    pub since_ms: u64,
    /// When its deletion began. An operation that ends later may have met another life of the name.
    pub until_ms: Option<u64>,
}

#[derive(Debug, Clone, Copy)]
pub struct Source {
    pub life: usize,
    /// The restore must have what was acknowledged there before this time.
    pub complete_ms: u64,
}

/// The append of one record, or an erasure.
#[derive(Debug, Clone, Copy)]
pub struct Operation {
    pub life: usize,
    pub key: u32,
    pub began_ms: u64,
    pub acknowledged_ms: Option<u64>,
}

/// A read of all partitions.
#[derive(Debug, Clone)]
pub struct Read {
    pub life: usize,
    pub began_ms: u64,
    pub ended_ms: u64,
    /// The writes that it has found, or its error.
    pub answer: Result<BTreeSet<usize>, String>,
}

type Finding = (&'static str, String);

pub fn check(observed: &Observed) -> Vec<Violation> {
    let reads = observed.reads.iter().filter(|read| observed.lasts(read.life, read.ended_ms));
    Violation::first_of_each_kind(reads.flat_map(|read| {
        let findings = match &read.answer {
            Ok(found) => observed.compare(read, found),
            Err(error) if !observed.may_be_tiered && error.contains("object store") => {
                vec![("untiered-needs-store", format!("was never tiered, but: {error}"))]
            }
            Err(_) => Vec::new(),
        };
        findings.into_iter().map(move |(kind, what)| {
            (kind, format!("{}, read at {}, {what}", observed.describe(read.life), read.began_ms))
        })
    }))
}

impl Observed {
    /// The life itself, its source, that one's source and so on. Each has the time before which its
    /// acknowledged operations are in the first life at `at_ms`.
    pub fn lineage(&self, life: usize, at_ms: u64) -> impl Iterator<Item = Source> {
        let own = Source { life, complete_ms: at_ms };
        std::iter::successors(Some(own), |it| self.lives[it.life].source)
    }

    pub fn describe(&self, life: usize) -> String {
        let each = |it: Source| format!("{} (life {})", self.lives[it.life].name, it.life);
        Vec::from_iter(self.lineage(life, 0).map(each)).join(" from ")
    }

    fn compare(&self, read: &Read, found: &BTreeSet<usize>) -> Vec<Finding> {
        let lineage = Vec::from_iter(self.lineage(read.life, read.began_ms));
        let mut findings = Vec::new();
        for (number, write) in self.writes.iter().enumerate() {
            let Some(written_ms) = self.acknowledged_ms(write) else { continue };
            let source = lineage.iter().find(|it| it.life == write.life);
            let mut erasures = self.erasures.iter().filter(|it| it.key == write.key);
            let is_found = found.contains(&number);
            if is_found && source.is_none() {
                findings.push(("life-differs", format!("has write {number}, {write:?}")));
            } else if is_found {
                let erasure = erasures.find(|it| written_ms < it.began_ms && self.hides(it, read));
                findings.extend(erasure.map(|it| self.unerased(it, read, number)));
            } else if source.is_some_and(|it| written_ms < it.complete_ms)
                && erasures.all(|it| it.acknowledged_ms.is_some_and(|ms| ms < write.began_ms))
            {
                findings.push(("life-differs", format!("lacks write {number}, {write:?}")));
            }
        }
        let invented = found.range(self.writes.len()..).next();
        findings
            .extend(invented.map(|it| ("life-differs", format!("has {it}, which nobody sent"))));
        findings
    }

    /// Whether the erasure ended before the read, and reached its life or a source of that.
    fn hides(&self, erasure: &Operation, read: &Read) -> bool {
        let names = |life| self.lineage(life, 0).map(|it| &self.lives[it.life].name);
        let is_reached = |it: Source| {
            self.lives[it.life].since_ms < erasure.began_ms
                && names(it.life).any(|name| names(erasure.life).any(|other| name == other))
        };
        self.acknowledged_ms(erasure).is_some_and(|ms| ms < read.began_ms)
            && self.lineage(read.life, 0).any(is_reached)
    }

    fn unerased(&self, erasure: &Operation, read: &Read, write: usize) -> Finding {
        let Operation { life, key, began_ms, .. } = *erasure;
        let was_alive =
            |it: Source| self.lives[it.life].since_ms < began_ms && self.lasts(it.life, began_ms);
        let is_from_earlier = !self.lineage(read.life, 0).any(was_alive);
        let kind = if is_from_earlier { "erased-back" } else { "erased-in-copy" };
        let erased = self.describe(life);
        (kind, format!("has write {write}, whose key {key} was erased at {began_ms} in {erased}"))
    }

    /// `None` unless it is certain that the operation took effect in its life.
    fn acknowledged_ms(&self, operation: &Operation) -> Option<u64> {
        operation.acknowledged_ms.filter(|ms| self.lasts(operation.life, *ms))
    }

    fn lasts(&self, life: usize, ms: u64) -> bool {
        self.lives[life].until_ms.is_none_or(|until_ms| ms < until_ms)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn operation(life: usize, began_ms: u64) -> Operation {
        Operation { life, key: 1, began_ms, acknowledged_ms: Some(began_ms + 1) }
    }

    /// `a` gets a record, and is copied to `b`, deleted, created again, and restored as `c` from
    /// its first life. `d` is unrelated. The read is of `c`.
    fn kinds_after(change: impl FnOnce(&mut Observed)) -> Vec<String> {
        let life = |name: &str, source, since_ms, until_ms| Life {
            name: name.to_owned(),
            source,
            since_ms,
            until_ms,
        };
        let first = Some(Source { life: 0, complete_ms: 20 });
        let mut observed = Observed {
            lives: vec![
                life("a", None, 0, Some(40)),
                life("b", first, 30, None),
                life("a", None, 50, None),
                life("c", first, 70, None),
                life("d", None, 0, None),
            ],
            writes: vec![operation(0, 10)],
            reads: vec![Read { life: 3, began_ms: 90, ended_ms: 91, answer: Ok([0].into()) }],
            ..Observed::default()
        };
        change(&mut observed);
        check(&observed).iter().map(|violation| violation.kind().to_owned()).collect()
    }

    fn lose(observed: &mut Observed) {
        observed.reads[0].answer = Ok(BTreeSet::new());
    }

    #[test]
    fn a_life_has_the_records_of_its_moment_and_none_of_another_life() {
        assert!(kinds_after(|_| {}).is_empty());
        assert_eq!(kinds_after(lose), ["life-differs"]);
        assert_eq!(kinds_after(|it| it.reads[0].life = 2), ["life-differs"]);
        let after_the_moment = kinds_after(|it| {
            it.writes[0] = operation(0, 25);
            lose(it);
        });
        assert!(after_the_moment.is_empty());
    }

    #[test]
    fn an_erasure_reaches_every_life_that_shares_a_name() {
        assert_eq!(kinds_after(|it| it.erasures.push(operation(2, 60))), ["erased-back"]);
        assert_eq!(kinds_after(|it| it.erasures.push(operation(1, 60))), ["erased-back"]);
        assert_eq!(kinds_after(|it| it.erasures.push(operation(1, 80))), ["erased-in-copy"]);
        assert!(kinds_after(|it| it.erasures.push(operation(4, 60))).is_empty());
    }

    #[test]
    fn an_erasure_takes_no_later_record() {
        for (erased_ms, count) in [(5, 1), (60, 0)] {
            let kinds = kinds_after(|it| {
                it.erasures.push(operation(0, erased_ms));
                lose(it);
            });
            assert_eq!(kinds.len(), count);
        }
    }

    #[test]
    fn only_a_tiered_life_may_need_the_store() {
        for (may_be_tiered, count) in [(false, 1), (true, 0)] {
            let kinds = kinds_after(|it| {
                it.may_be_tiered = may_be_tiered;
                it.reads[0].answer = Err("the object store has failed".to_owned());
            });
            assert_eq!(kinds.len(), count);
        }
    }
}
