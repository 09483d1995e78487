//! Checks a restored topic against the history of its source: it has what was committed at its
//! moment and nothing later, at the same offsets and versions, no half of a transaction, and no
//! erased record. Times are milliseconds since 1970 by the true clock.

use std::collections::{BTreeMap, BTreeSet};

use crate::violation::Violation;

#[derive(Debug, Default)]
pub struct Observed {
    /// A write's number is its index.
    pub writes: Vec<Write>,
    pub erasures: Vec<Erasure>,
    pub restores: Vec<Restore>,
}

/// One append, or one transaction.
#[derive(Debug, Clone, Default)]
pub struct Write {
    /// Each record's key and version.
    pub records: Vec<(u32, u64)>,
    /// The group offset that it commits too. Its keys are never erased.
    pub commit: Option<u64>,
    pub began_ms: u64,
    pub acknowledged_ms: Option<u64>,
    /// Each record's partition and offset, if the answer had them.
    pub places: Vec<(u32, u64)>,
    pub is_refused: bool,
}

#[derive(Debug, Clone, Copy)]
pub struct Erasure {
    pub key: u32,
    pub began_ms: u64,
    pub acknowledged_ms: Option<u64>,
}

#[derive(Debug, Clone, Default)]
pub struct Restore {
    pub topic: String,
    pub began_ms: u64,
    /// What was acknowledged before this time must be there.
    pub complete_ms: u64,
    /// What began after this time must not.
    pub excluded_ms: u64,
    /// The place of each record, by its write and key.
    pub records: BTreeMap<(usize, u32), (u32, u64)>,
    pub versions: BTreeMap<u32, u64>,
    /// The group's offset in partition 0, and that partition's end.
    pub group_offset: Option<u64>,
    pub end: u64,
}

pub fn check(Observed { writes, erasures, restores }: &Observed) -> Result<(), Violation> {
    restores.iter().try_for_each(|restore| {
        check_restore(writes, erasures, restore).map_err(|(kind, what)| {
            let Restore { topic, began_ms, complete_ms, excluded_ms, .. } = restore;
            let what = format!("{topic} at {began_ms}, of {complete_ms}..{excluded_ms}: {what}");
            Violation::Other { kind, what }
        })
    })
}

fn check_restore(
    writes: &[Write],
    erasures: &[Erasure],
    restore: &Restore,
) -> Result<(), (&'static str, String)> {
    let numbers = BTreeSet::from_iter(restore.records.keys().map(|(number, _)| *number));
    for (number, write) in writes.iter().enumerate() {
        let fault = |kind, what: &str| Err((kind, format!("write {number}, {write:?}, {what}")));
        let is_there = numbers.contains(&number);
        if is_there && (write.is_refused || write.began_ms > restore.excluded_ms) {
            return fault("restore-differs", "is there");
        }
        for (index, (key, version)) in write.records.iter().enumerate() {
            let of_key = || erasures.iter().filter(|erasure| erasure.key == *key);
            let may_be_erased =
                of_key().any(|it| it.acknowledged_ms.is_none_or(|ms| write.began_ms <= ms));
            let must_be_erased = of_key().any(|it| {
                it.acknowledged_ms.is_some_and(|ms| ms < restore.began_ms)
                    && write.acknowledged_ms.is_some_and(|ms| ms < it.began_ms)
            });
            let is_due = write.acknowledged_ms.is_some_and(|ms| ms < restore.complete_ms);
            let place = restore.records.get(&(number, *key));
            if place.is_some() && must_be_erased {
                return fault("restore-unerased", &format!("has the erased key {key}"));
            }
            if place.is_none() && !may_be_erased && (is_there || is_due) {
                let kind = if is_there { "restore-torn" } else { "restore-differs" };
                return fault(kind, &format!("lacks key {key}"));
            }
            if place.zip(write.places.get(index)).is_some_and(|(place, known)| place != known) {
                return fault("restore-differs", &format!("is at {place:?}"));
            }
            let found = restore.versions.get(key).copied().unwrap_or(0);
            let is_counted = is_there || is_due;
            let is_missing = write.acknowledged_ms.is_some() && !is_there && !may_be_erased;
            if (is_counted && found < *version) || (is_missing && found >= *version) {
                return fault("restore-differs", &format!("but key {key} has version {found}"));
            }
        }
    }
    let committed = numbers.iter().filter_map(|number| writes[*number].commit).max();
    if committed.map(|offset| offset.min(restore.end)) != restore.group_offset {
        return Err((
            "restore-torn",
            format!("the group has {:?}, not {committed:?}", restore.group_offset),
        ));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One transaction of the keys 1 and 2, and a restore that has it.
    fn kind_after(change: impl FnOnce(&mut Observed)) -> Option<String> {
        let write = Write {
            records: vec![(1, 1), (2, 1)],
            began_ms: 10,
            acknowledged_ms: Some(20),
            places: vec![(0, 0), (1, 0)],
            ..Write::default()
        };
        let restore = Restore {
            began_ms: 100,
            complete_ms: 30,
            excluded_ms: 40,
            records: BTreeMap::from([((0, 1), (0, 0)), ((0, 2), (1, 0))]),
            versions: BTreeMap::from([(1, 1), (2, 1)]),
            ..Restore::default()
        };
        let mut observed =
            Observed { writes: vec![write], erasures: Vec::new(), restores: vec![restore] };
        change(&mut observed);
        check(&observed).err().map(|violation| violation.kind().to_owned())
    }

    #[test]
    fn each_difference_from_the_history_is_found() {
        let erasure = Erasure { key: 1, began_ms: 50, acknowledged_ms: Some(60) };
        assert_eq!(kind_after(|_| {}), None);
        for (found, kind) in [
            (kind_after(|it| it.restores[0].records.clear()), "restore-differs"),
            (kind_after(|it| it.restores[0].excluded_ms = 5), "restore-differs"),
            (kind_after(|it| it.restores[0].versions.clear()), "restore-differs"),
            (kind_after(|it| it.writes[0].places[1] = (1, 1)), "restore-differs"),
            (kind_after(|it| _ = it.restores[0].records.pop_last()), "restore-torn"),
            (kind_after(|it| it.writes[0].commit = Some(1)), "restore-torn"),
            (kind_after(|it| it.erasures.push(erasure)), "restore-unerased"),
        ] {
            assert_eq!(found.as_deref(), Some(kind));
        }
    }
}
