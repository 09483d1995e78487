//! Generates the storage operations of a replica, runs them, and records their acknowledgements.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use node::harness::HarnessEntry;
use node::storage::Engine;
use node::storage::log_writer::LogWriter;
use node_core::position::RaftPosition;
use parking_lot::{Mutex, MutexGuard};
use tokio::task::JoinHandle;

use super::reference_log::ReferenceLog;

/// The most concurrent appends.
const IN_FLIGHT_MAX: usize = 3;

/// One storage operation, as openraft would request it.
#[derive(Debug, Clone)]
pub(super) enum Step {
    /// Vote in a term, before any of its entries.
    Vote(u64),
    /// Append, without waiting.
    Append(Vec<HarnessEntry>),
    /// Wait for all appends.
    Await,
    /// Commit and apply up to this position.
    Commit(RaftPosition),
    /// Remove a deposed leader's entries.
    TruncateAfter(Option<RaftPosition>),
    /// Take the snapshot at the log start, and purge the entries before it.
    Snapshot,
    /// Install a leader's snapshot.
    Install(RaftPosition),
}

/// A step that was started. `acked` is the engine's write count when the step was acknowledged.
#[derive(Debug, Clone)]
pub(super) struct JournalEntry {
    pub(super) step: Step,
    pub(super) acked: Option<u64>,
}

/// The steps of one replica, in order.
#[derive(Debug, Clone, Default)]
pub(super) struct Journal(Arc<Mutex<Vec<JournalEntry>>>);

impl Journal {
    pub(super) fn records(&self) -> MutexGuard<'_, Vec<JournalEntry>> {
        self.0.lock()
    }

    pub(super) fn copy(&self) -> Vec<JournalEntry> {
        self.records().clone()
    }

    fn begin(&self, step: &Step) -> usize {
        let mut records = self.records();
        records.push(JournalEntry { step: step.clone(), acked: None });
        records.len() - 1
    }

    fn ack(&self, number: usize, writes: u64) {
        self.records()[number].acked = Some(writes);
    }
}

/// Generates about `count` random steps that follow the reference log.
pub(super) fn draw(reference: &ReferenceLog, count: usize, rng: &mut fastrand::Rng) -> Vec<Step> {
    let mut generator =
        StepGenerator { reference, steps: Vec::new(), next: 0, committed: None, stale: 0 };
    generator.steps.push(Step::Vote(1));
    while generator.steps.len() < count && generator.next <= reference.last_index() {
        generator.step(rng);
    }
    generator.steps.push(Step::Await);
    generator.steps
}

struct StepGenerator<'a> {
    reference: &'a ReferenceLog,
    steps: Vec<Step>,
    /// The first index of the reference log that the replica lacks.
    next: u64,
    committed: Option<u64>,
    /// The number of a deposed leader's entries from `next` on.
    stale: u64,
}

impl StepGenerator<'_> {
    fn step(&mut self, rng: &mut fastrand::Rng) {
        match rng.u8(0..20) {
            0..10 => self.append(rng),
            10..13 => self.commit(rng),
            13..15 => self.steps.push(Step::Await),
            // openraft never requests a snapshot before the first commit.
            15..17 if self.committed.is_some() => self.steps.push(Step::Snapshot),
            15..17 => {}
            17..19 => self.append_stale(rng),
            _ => self.install(rng),
        }
    }

    fn at(&self, index: u64) -> Option<RaftPosition> {
        self.reference.entry(index).map(|entry| entry.at)
    }

    fn last(&self) -> Option<RaftPosition> {
        self.at(self.next.checked_sub(1)?)
    }

    fn begins_a_term(&self) -> bool {
        match (self.last(), self.at(self.next)) {
            (Some(last), Some(next)) => next.term > last.term,
            _ => false,
        }
    }

    fn append(&mut self, rng: &mut fastrand::Rng) {
        let Some(first) = self.at(self.next) else { return };
        if self.begins_a_term() {
            self.steps.push(Step::Vote(first.term));
        }
        if self.stale > 0 {
            self.steps.push(Step::TruncateAfter(self.last()));
            self.stale = 0;
        }
        let mut entries = Vec::new();
        for _ in 0..rng.u8(1..=5) {
            // End the batch at a term boundary, because the next leader requests a vote first.
            if !entries.is_empty() && self.begins_a_term() {
                break;
            }
            let Some(entry) = self.reference.entry(self.next) else { break };
            entries.push(entry.clone());
            self.next += 1;
        }
        self.steps.push(Step::Append(entries));
    }

    fn append_stale(&mut self, rng: &mut fastrand::Rng) {
        if self.stale > 0 || !self.begins_a_term() {
            return;
        }
        self.stale = rng.u64(1..=3);
        let entries = (self.next..self.next + self.stale)
            .filter_map(|index| self.reference.stale_entry(self.next, index));
        self.steps.push(Step::Append(entries.collect()));
    }

    /// Commits in small steps, to produce several consecutive unsynced writes.
    fn commit(&mut self, rng: &mut fastrand::Rng) {
        for _ in 0..rng.u8(1..=5) {
            let first = self.committed.map_or(0, |committed| committed + 1);
            if first < self.next {
                let index = rng.u64(first..self.next.min(first + 2));
                self.committed = Some(index);
                self.steps.extend(self.at(index).map(Step::Commit));
            }
        }
    }

    fn install(&mut self, rng: &mut fastrand::Rng) {
        let ahead = self.reference.snapshots.range(self.next + 2..self.next + 20);
        let ahead: Vec<RaftPosition> = ahead.map(|(_, (at, _))| *at).collect();
        let Some(at) = rng.choice(&ahead) else { return };
        if self.last().is_none_or(|last| at.term > last.term) {
            self.steps.push(Step::Vote(at.term));
        }
        self.steps.push(Step::Install(*at));
        (self.next, self.committed, self.stale) = (at.index + 1, Some(at.index), 0);
    }
}

/// Drives one replica through its steps until they end or its disk fails.
pub(super) async fn drive(
    engine: Arc<dyn Engine>,
    writer: LogWriter,
    reference: Arc<ReferenceLog>,
    steps: Vec<Step>,
    journal: Journal,
    writes: Arc<AtomicU64>,
) {
    let opened = node::harness::open(engine, writer, reference.group, reference.kind()).await;
    let Ok(mut harness) = opened else { return };
    let mut in_flight: Vec<JoinHandle<bool>> = Vec::new();
    for step in steps {
        let number = journal.begin(&step);
        let done = match &step {
            Step::Vote(term) => harness.save_vote(*term, 1).await,
            Step::Append(entries) => match harness.append(entries).await {
                Err(error) => Err(error),
                Ok(appended) => {
                    let journal = journal.clone();
                    let writes = writes.clone();
                    in_flight.push(tokio::spawn(async move {
                        let durable = appended.is_durable().await;
                        if durable {
                            journal.ack(number, writes.load(Ordering::SeqCst));
                        }
                        durable
                    }));
                    Ok(())
                }
            },
            Step::Await => Ok(()),
            Step::Commit(at) => harness.commit(*at).await,
            Step::TruncateAfter(last) => harness.truncate_after(*last).await,
            Step::Snapshot => harness.snapshot_and_purge().await.map(drop),
            Step::Install(at) => {
                let (_, data) = &reference.snapshots[&at.index];
                harness.install(*at, data.clone()).await
            }
        };
        if done.is_err() {
            return;
        }
        // Yield, so that the log writer takes the queued requests as one batch.
        tokio::task::yield_now().await;
        if !matches!(step, Step::Append(_) | Step::Await) {
            journal.ack(number, writes.load(Ordering::SeqCst));
        }
        if matches!(step, Step::Await) || in_flight.len() >= IN_FLIGHT_MAX {
            for appended in in_flight.drain(..) {
                if !appended.await.unwrap_or(false) {
                    return;
                }
            }
        }
    }
}
