//! The invariants of a replica's storage after a power cut and recovery.
//!
//! - An acknowledged vote has not regressed.
//! - An acknowledged entry is intact, unless a later truncation, purge or snapshot may have removed
//!   it.
//! - Every stored entry was appended, and no entry survives an acknowledged removal.
//! - The applied state matches the reference log, and the stored log reaches the applied index.
//! - Checkpoints are intact, and the offset index points only to stored entries.
//! - The replica can continue, and reaches the same state as the other replicas.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use node::harness::{HarnessEntry, ReplicaHarness};
use node::storage::log_writer::{LogWriter, SyncDelay};
use node::storage::{Engine, keys, row};
use node_core::partition::{IndexRecord, PartitionState};
use node_core::position::RaftPosition;

use super::reference_log::ReferenceLog;
use super::workload::{JournalEntry, Step};

/// Entries appended after recovery, to show that the replica can continue.
const ENTRIES_AFTER_RECOVERY: u64 = 6;

/// A replica's state after recovery.
struct Recovered {
    vote: u64,
    purged: Option<u64>,
    last: Option<RaftPosition>,
    applied: Option<RaftPosition>,
    entries: BTreeMap<u64, HarnessEntry>,
}

/// Reopens a replica and checks it. Every step in `records` that was acknowledged within the
/// engine's first `writes` writes must have survived. The error describes the violation.
pub(super) async fn check(
    engine: &Arc<dyn Engine>,
    reference: &ReferenceLog,
    records: &[JournalEntry],
    writes: u64,
) -> Result<(), String> {
    let writer = LogWriter::on_task(engine.clone(), SyncDelay::fixed(Duration::ZERO));
    let of = |what: &str| format!("group {}: {what}", reference.group);
    let failed = |doing: &str, error: std::io::Error| of(&format!("{doing}: {error}"));
    let harness =
        node::harness::open(engine.clone(), writer, reference.group, reference.kind()).await;
    let mut harness = harness.map_err(|error| failed("it does not open", error))?;
    let found = inspect(&mut harness).await.map_err(|error| failed("it can't be read", error))?;
    check_vote(&found, records, writes).map_err(|what| of(&what))?;
    check_entries(&found, records, writes).map_err(|what| of(&what))?;
    check_applied(&found, reference, records, writes).map_err(|what| of(&what))?;
    harness.settle().await.map_err(|error| failed("it can't write", error))?;
    let began = installed_snapshot(&found, records);
    check_rows(&**engine, reference, &found, began).map_err(|what| of(&what))?;
    continue_log(&mut harness, reference, &found)
        .await
        .map_err(|error| failed("it can't go on", error))?;
    let applied = harness.applied().await.map_err(|error| failed("it can't be read", error))?;
    if applied.map(|at| at.index) != Some(goal(&found, reference)) {
        return Err(of(&format!("it went on to {applied:?}, not to {}", goal(&found, reference))));
    }
    let found = Recovered { applied, ..found };
    check_rows(&**engine, reference, &found, began).map_err(|what| of(&what))
}

async fn inspect(harness: &mut ReplicaHarness) -> std::io::Result<Recovered> {
    let vote = harness.vote().await?.map_or(0, |(term, _)| term);
    let purged = harness.purged().await?.map(|at| at.index);
    let last = harness.last().await?;
    let applied = harness.applied().await?;
    let mut next = purged.map_or(0, |at| at + 1);
    let end = last.map_or(0, |at| at.index + 1);
    let mut entries = BTreeMap::new();
    while next < end {
        let read = harness.entries(next, end).await?;
        let Some(last) = read.last() else {
            return Err(std::io::Error::other(format!("entry {next} is missing")));
        };
        next = last.at.index + 1;
        entries.extend(read.into_iter().map(|entry| (entry.at.index, entry)));
    }
    Ok(Recovered { vote, purged, last, applied, entries })
}

fn must(record: &JournalEntry, writes: u64) -> bool {
    record.acked.is_some_and(|acked| acked <= writes)
}

fn check_vote(found: &Recovered, records: &[JournalEntry], writes: u64) -> Result<(), String> {
    let terms = |acked: bool| {
        let terms = records.iter().filter(move |record| !acked || must(record, writes));
        terms
            .filter_map(|record| if let Step::Vote(term) = record.step { Some(term) } else { None })
    };
    let least = terms(true).max().unwrap_or(0);
    let greatest = terms(false).max().unwrap_or(0);
    if (least..=greatest).contains(&found.vote) {
        Ok(())
    } else {
        Err(format!("it voted in term {least} and now knows {}", found.vote))
    }
}

/// The entries that are allowed at one index.
#[derive(Default)]
struct AllowedEntries {
    /// Oldest first.
    candidates: Vec<HarnessEntry>,
    /// The last candidate must be present: it was acknowledged, and no later step may remove it.
    must: bool,
}

fn allowed_entries(records: &[JournalEntry], writes: u64) -> BTreeMap<u64, AllowedEntries> {
    let mut allowed_entries: BTreeMap<u64, AllowedEntries> = BTreeMap::new();
    for record in records {
        match &record.step {
            Step::Append(entries) => {
                for entry in entries {
                    let allowed = allowed_entries.entry(entry.at.index).or_default();
                    allowed.candidates.push(entry.clone());
                    allowed.must = must(record, writes);
                }
            }
            Step::TruncateAfter(last) => {
                let first = last.map_or(0, |last| last.index + 1);
                for allowed in allowed_entries.range_mut(first..).map(|(_, allowed)| allowed) {
                    allowed.must = false;
                    if must(record, writes) {
                        allowed.candidates.clear();
                    }
                }
            }
            // A snapshot may purge any applied entry; an install purges the entries that it
            // replaces.
            Step::Snapshot => allowed_entries.values_mut().for_each(|allowed| allowed.must = false),
            Step::Install(at) => {
                for allowed in allowed_entries.range_mut(..=at.index).map(|(_, allowed)| allowed) {
                    allowed.must = false;
                }
            }
            Step::Vote(_) | Step::Await | Step::Commit(_) => {}
        }
    }
    allowed_entries
}

fn check_entries(found: &Recovered, records: &[JournalEntry], writes: u64) -> Result<(), String> {
    let allowed_entries = allowed_entries(records, writes);
    let mut term = 0;
    for (index, entry) in &found.entries {
        let known =
            allowed_entries.get(index).is_some_and(|allowed| allowed.candidates.contains(entry));
        if !known {
            return Err(format!("entry {} is one that nobody appended there", entry.at));
        }
        if entry.at.term < term {
            return Err(format!("entry {} follows one of term {term}", entry.at));
        }
        term = entry.at.term;
    }
    for (index, allowed) in &allowed_entries {
        let purged = found.purged.is_some_and(|purged| *index <= purged);
        if allowed.must && !purged && found.entries.get(index) != allowed.candidates.last() {
            let last = found.last;
            return Err(format!("acknowledged entry {index} is gone; the log ends at {last:?}"));
        }
    }
    Ok(())
}

/// The index of the last installed snapshot at or below the applied index, if any.
fn installed_snapshot(found: &Recovered, records: &[JournalEntry]) -> Option<u64> {
    let applied = found.applied?.index;
    let installs = records.iter().filter_map(|record| match record.step {
        Step::Install(at) => Some(at.index),
        _ => None,
    });
    installs.filter(|at| *at <= applied).max()
}

fn check_applied(
    found: &Recovered,
    reference: &ReferenceLog,
    records: &[JournalEntry],
    writes: u64,
) -> Result<(), String> {
    let applied = found.applied;
    if applied.is_some_and(|at| reference.entry(at.index).is_none_or(|entry| entry.at != at)) {
        return Err(format!("it applied {applied:?}, which is not in the true log"));
    }
    if applied.map(|at| at.index) > found.last.map(|at| at.index) {
        return Err(format!("it applied {applied:?} and its log ends at {:?}", found.last));
    }
    if found.purged > applied.map(|at| at.index) {
        return Err(format!("it purged {:?} and applied {applied:?}", found.purged));
    }
    let committed = records.iter().filter_map(|record| match record.step {
        Step::Commit(at) | Step::Install(at) => Some(at.index),
        _ => None,
    });
    if applied.map(|at| at.index) > committed.max() {
        return Err(format!("it applied {applied:?}, which nobody said was committed"));
    }
    let done =
        records.iter().filter(|record| must(record, writes)).filter_map(|record| {
            match record.step {
                Step::Install(at) => Some(at.index),
                _ => None,
            }
        });
    if applied.map(|at| at.index) < done.max() {
        return Err(format!("it installed a snapshot and applied only {applied:?}"));
    }
    Ok(())
}

/// Compares a partition's stored rows with the state that its applied entries produce.
fn check_rows(
    engine: &dyn Engine,
    reference: &ReferenceLog,
    found: &Recovered,
    began: Option<u64>,
) -> Result<(), String> {
    if !reference.is_partition() {
        return check_snapshot(engine, reference, found);
    }
    let applied = found.applied.map(|at| at.index);
    let expected = reference.expected(applied, began).ok_or("the story has no such state")?;
    let group = reference.group;
    let text = |error: node::storage::StorageError| error.to_string();
    let Some(head) = row::get(engine, &keys::head(group)).map_err(text)? else {
        let nothing = applied.is_none();
        return if nothing { Ok(()) } else { Err("its head row is missing".to_owned()) };
    };
    let checkpoint_list = row::get(engine, &keys::checkpoint_list(group)).map_err(text)?;
    let checkpoint_list = checkpoint_list.ok_or("its checkpoint list is missing")?;
    let producers = row::list(engine, &keys::producers(group)).map_err(text)?;
    let state = PartitionState::restore(head, checkpoint_list, producers)
        .map_err(|error| error.to_string())?;
    if state.checkpoint() != expected.state {
        return Err(format!("its state at {applied:?} is not what the log makes of it"));
    }
    for checkpoint in state.checkpoints() {
        let index = checkpoint.position.index;
        let stored = row::get(engine, &keys::checkpoint(group, index)).map_err(text)?;
        if stored.is_none() || stored.as_ref() != expected.checkpoints.get(&index) {
            return Err(format!("the checkpoint at {} is not whole", checkpoint.position));
        }
    }
    check_offset_index(engine, reference, found, &state)
}

fn check_offset_index(
    engine: &dyn Engine,
    reference: &ReferenceLog,
    found: &Recovered,
    state: &PartitionState,
) -> Result<(), String> {
    let rows = row::list(engine, &keys::indexes_from(reference.group, state.log_start()));
    let mut next = state.log_start();
    for body in rows.map_err(|error| error.to_string())? {
        let record = IndexRecord::decode(body).map_err(|error| error.to_string())?;
        let at = record.position;
        if record.base_offset != next {
            return Err(format!("offset {next} is not indexed, {} is", record.base_offset));
        }
        let purged = found.purged.is_some_and(|purged| at.index <= purged);
        if purged || reference.entry(at.index).is_none_or(|entry| entry.at != at) {
            return Err(format!("offset {next} is indexed in entry {at}, which is gone"));
        }
        next = record.next_offset();
    }
    if next == state.next_offset() {
        Ok(())
    } else {
        Err(format!("the index ends at {next}, the log at {}", state.next_offset()))
    }
}

fn check_snapshot(
    engine: &dyn Engine,
    reference: &ReferenceLog,
    found: &Recovered,
) -> Result<(), String> {
    let stored =
        row::get(engine, &keys::snapshot(reference.group)).map_err(|error| error.to_string())?;
    let Some(stored) = stored else {
        return match found.purged {
            None => Ok(()),
            Some(purged) => Err(format!("its log is purged to {purged} without a snapshot")),
        };
    };
    let same = |(_, (at, snapshot)): &(&u64, &(RaftPosition, Bytes))| {
        *snapshot == stored && found.purged.is_none_or(|purged| purged <= at.index)
    };
    match reference.snapshots.iter().find(same) {
        Some(_) => Ok(()),
        None => Err("its snapshot is not whole, or older than what was purged".to_owned()),
    }
}

/// The last index, including purged entries, up to which the log matches the reference log.
fn last_matching_index(found: &Recovered, reference: &ReferenceLog) -> Option<u64> {
    let is_true = |(index, entry): &(&u64, &HarnessEntry)| reference.entry(**index) == Some(*entry);
    let last = found.entries.iter().rev().find(is_true).map(|(index, _)| *index);
    last.max(found.purged)
}

/// The index that the replica must reach after recovery.
fn goal(found: &Recovered, reference: &ReferenceLog) -> u64 {
    let applied = found.applied.map(|at| at.index);
    let from = applied.max(last_matching_index(found, reference)).unwrap_or(0);
    (from + ENTRIES_AFTER_RECOVERY).min(reference.last_index())
}

/// Appends and applies the reference log from the point where the replica diverges.
async fn continue_log(
    harness: &mut ReplicaHarness,
    reference: &ReferenceLog,
    found: &Recovered,
) -> std::io::Result<()> {
    let kept = last_matching_index(found, reference).and_then(|index| reference.entry(index));
    let kept = kept.map(|entry| entry.at);
    if found.last.map(|at| at.index) > kept.map(|at| at.index) {
        harness.truncate_after(kept).await?;
    }
    let next = kept.map_or(0, |at| at.index + 1);
    let goal = goal(found, reference);
    let entries: Vec<HarnessEntry> =
        (next..=goal).filter_map(|index| reference.entry(index).cloned()).collect();
    if !entries.is_empty() && !harness.append(&entries).await?.is_durable().await {
        return Err(std::io::Error::other("an append failed"));
    }
    if let Some(entry) = reference.entry(goal) {
        harness.commit(entry.at).await?;
    }
    harness.settle().await
}
