//! Judges the versions of keys: each committed record counts once, and no other does.
//!
//! A conditional append claims a version for its record, as a read by key does. So a condition that
//! was ignored shows here too.

use std::collections::BTreeSet;

use super::log::Log;
use super::{Feature, Findings, Selector};

pub(super) fn check(log: &Log<'_>, findings: &mut Findings) {
    let keys = log.entries.keys().map(|number| log.model.records[*number].key);
    // An index that was added later has not counted what was removed before it.
    let counts_all = log.life.since(Feature::Keys) == 0;
    for key in BTreeSet::from_iter(keys) {
        let placed = log.of_key(key).filter(|(_, it)| it.is_certain && it.offset.is_some());
        let mut placed = Vec::from_iter(placed);
        placed.sort_by_key(|(_, entry)| entry.offset);
        // For each placed record, when it was committed, and the least version that it can have.
        let (mut least, mut reached) = (counts_all.then_some(0), Vec::new());
        for (number, entry) in placed {
            least = least.map(|it| it + 1);
            if let Some(version) = entry.version {
                let earlier = log.of_key(key).filter(|(_, it)| it.offset <= entry.offset);
                let most = earlier.count() as u64;
                if !(least.unwrap_or(1)..=most).contains(&version) {
                    findings.add("wrong-version", || {
                        let record = log.model.describe(number);
                        format!("{record} has version {version}, not {least:?} to {most}")
                    });
                }
                least = Some(version);
            }
            reached.extend(least.map(|version| (entry.span.ended, version)));
        }
        for read in log.reads.iter().filter(|read| read.selector == Selector::Key(key)) {
            let Some(version) = read.version else { continue };
            let before = reached.iter().filter(|(ended, _)| *ended < read.span.began);
            let least = before.map(|(_, version)| *version).max().unwrap_or(0);
            let most = log.of_key(key).filter(|(_, it)| it.span.began < read.span.ended).count();
            if !(least..=most as u64).contains(&version) {
                findings.add("wrong-version", || {
                    format!("{} gives version {version}, not {least} to {most}", read.describe())
                });
            }
        }
    }
}
