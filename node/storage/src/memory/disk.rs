//! The model of a simulated disk: visible state, durable state, and the unsynced writes between.
//!
//! It models a write-ahead log (WAL) in front of a sorted store, as in RocksDB. Each write is one
//! atomic WAL record, and recovery replays records up to the first missing one. A power cut
//! therefore keeps a prefix of the unsynced records. If the disk kept a later record but not an
//! earlier one, recovery detects the hole and the store does not open.
//!
//! The WAL spans up to two files, and a power cut keeps a prefix of each (see `unsynced`). If the
//! older file lost its end, the newer file's records are dropped. They were never synced, because
//! syncing them syncs the older file first.
//!
//! A synced record that is missing at the very end of the WAL is undetectable: it looks like a
//! record that was never written.

use std::time::Duration;

use node_core::zoo::{self, Bug};

use super::faults::{FaultKind, FaultStats, MemoryFault};
use super::image::{Image, pair_bytes};
use super::unsynced::{LogEnds, Unsynced};
use super::{MemoryCounts, PowerCut, Tear};
use crate::error::{ADVICE_STORE, ADVICE_VALUE};
use crate::{Durability, Space, StorageError, Write, WriteBatch};

#[derive(Debug, Clone, Default)]
pub(super) struct Disk {
    pub(super) visible: Image,
    pub(super) durable: Image,
    /// Writes that are visible but not durable.
    pub(super) pending: Unsynced,
    /// Writes that were acknowledged as synced but never reached the disk.
    lost: Vec<WriteBatch>,
    /// The number of synced writes after a lost one. They are on disk, but recovery can't reach
    /// them.
    behind_lost: usize,
    /// A sync has failed and left a hole in the WAL. Until the next power cut nothing becomes
    /// durable, even if later syncs succeed.
    wal_broken: bool,
    /// Why the store does not open, if it is damaged.
    open_error: Option<String>,
    pub(super) plan: FaultPlan,
    pub(super) counts: MemoryCounts,
    pub(super) stats: FaultStats,
}

/// Faults that are scheduled but have not happened yet.
#[derive(Debug, Clone, Default)]
pub(super) struct FaultPlan {
    pub(super) fail_next_write: Option<MemoryFault>,
    pub(super) fail_next_sync: Option<MemoryFault>,
    /// The number of upcoming reads that fail.
    pub(super) fail_reads: u32,
    /// The number of upcoming syncs that report success but do nothing.
    pub(super) lose_syncs: u64,
    /// This step and all later ones fail, as if the power were gone.
    pub(super) dies_at_step: Option<u64>,
    pub(super) capacity_bytes: Option<u64>,
    /// Added to the normal duration of each sync.
    pub(super) sync_delay: Duration,
}

impl Disk {
    /// Fails if the store is too damaged to open.
    pub(super) fn check_opens(&self) -> Result<(), StorageError> {
        match &self.open_error {
            None => Ok(()),
            Some(what) => Err(StorageError::Damaged { what: what.clone(), advice: ADVICE_STORE }),
        }
    }

    /// Records a read of a damaged `key`, and fails if its block is unreadable.
    pub(super) fn check_read(
        &mut self,
        space: Space,
        key: &bytes::Bytes,
    ) -> Result<(), StorageError> {
        let Some(corruption) = self.visible.corruption_of(space, key) else { return Ok(()) };
        let kind = corruption.kind;
        let unreadable = corruption.unreadable;
        let first = !corruption.met;
        if first {
            let value = self.visible.space(space).get(key);
            let detected = unreadable
                || value.is_some_and(|value| super::faults::is_detectable(space, key, value));
            self.visible.mark_met(space, key);
            self.durable.mark_met(space, key);
            let effects = self.stats.of(kind);
            effects.met += 1;
            effects.detected += u64::from(detected);
        }
        if !unreadable {
            return Ok(());
        }
        let what = format!("the block of key {key:02x?} can't be read");
        Err(StorageError::Damaged { what, advice: ADVICE_VALUE })
    }

    /// Fails if the store does not open or a read error is scheduled.
    pub(super) fn check_any_read(&mut self) -> Result<(), StorageError> {
        self.check_opens()?;
        if self.plan.fail_reads == 0 {
            return Ok(());
        }
        self.plan.fail_reads -= 1;
        self.stats.returned_error(FaultKind::ReadError);
        let what = "a block can't be read because a simulation said so".to_owned();
        Err(StorageError::Damaged { what, advice: ADVICE_VALUE })
    }

    pub(super) fn write(
        &mut self,
        batch: WriteBatch,
        durability: Durability,
    ) -> Result<(), StorageError> {
        self.check_opens()?;
        if !batch.is_empty() {
            self.step()?;
            self.accept(batch)?;
        }
        if durability == Durability::Synced {
            self.step()?;
            self.sync()?;
        }
        self.counts.writes += 1;
        Ok(())
    }

    /// Counts one step (a write or a sync), or fails if the power is gone.
    fn step(&mut self) -> Result<(), StorageError> {
        if self.plan.dies_at_step.is_some_and(|at| self.counts.steps >= at) {
            return Err(StorageError::Io { what: "the power is gone".to_owned(), source: None });
        }
        self.counts.steps += 1;
        Ok(())
    }

    fn accept(&mut self, batch: WriteBatch) -> Result<(), StorageError> {
        if let Some(fault) = self.plan.fail_next_write.take() {
            self.stats.returned_error(fault.kind(FaultKind::WriteError));
            return Err(fault.during("a write"));
        }
        let put = batch.writes().iter().map(put_bytes).sum::<u64>();
        // Deletions need no space, so that a full disk can be emptied.
        let too_much = |capacity| put > 0 && self.visible.bytes() + put > capacity;
        if self.plan.capacity_bytes.is_some_and(too_much) {
            self.stats.returned_error(FaultKind::Full);
            return Err(MemoryFault::Full.during("a write"));
        }
        self.visible.apply(&batch);
        self.pending.push(batch);
        Ok(())
    }

    fn sync(&mut self) -> Result<(), StorageError> {
        if let Some(fault) = self.plan.fail_next_sync.take() {
            self.stats.returned_error(fault.kind(FaultKind::SyncError));
            self.wal_broken = true;
            return Err(fault.during("a sync"));
        }
        if self.wal_broken || self.pending.count() == 0 {
            self.counts.syncs += 1;
            return Ok(());
        }
        if self.plan.lose_syncs > 0 {
            self.plan.lose_syncs -= 1;
            self.stats.of(FaultKind::LostWrite).injected += count(self.pending.count());
            self.lost.append(&mut self.pending.take());
        } else if self.lost.is_empty() {
            for batch in self.pending.take() {
                self.make_durable(&batch);
            }
        } else {
            self.behind_lost += self.pending.take().len();
        }
        self.counts.syncs += 1;
        Ok(())
    }

    fn make_durable(&mut self, batch: &WriteBatch) {
        for (kind, resolved) in self.durable.apply(batch) {
            self.stats.resolved(kind, resolved);
        }
    }

    /// See [`super::MemoryEngine::cut`].
    pub(super) fn cut(&mut self, cut: PowerCut) -> usize {
        let pending = self.pending.take();
        // A failed sync has dropped the pages of all unsynced writes.
        let keep = if self.wal_broken { 0 } else { cut.keep_batches.min(pending.len()) };
        let lost_synced = self.lost.len();
        if lost_synced > 0 {
            self.find_lost(keep > 0);
        } else {
            for batch in &pending[..keep] {
                self.make_durable(batch);
            }
            let taken = if self.wal_broken { &[] } else { &pending[keep..] };
            self.tear(cut.tear, taken);
        }
        self.visible = self.durable.clone();
        self.lost.clear();
        self.behind_lost = 0;
        self.wal_broken = false;
        let FaultPlan { capacity_bytes, sync_delay, .. } = self.plan;
        self.plan = FaultPlan { capacity_bytes, sync_delay, ..FaultPlan::default() };
        self.counts.power_cuts += 1;
        lost_synced + pending.len() - keep
    }

    /// See [`super::MemoryEngine::cut_logs`].
    pub(super) fn cut_logs(&mut self, keep: LogEnds) -> usize {
        let ends = self.pending.ends();
        let older_is_whole = keep.older >= ends.older;
        let newer = if older_is_whole || zoo::is(Bug::OlderLogUnverified) { keep.newer } else { 0 };
        let lost = self.pending.cut(LogEnds { newer, ..keep });
        let keep_batches = self.pending.count();
        lost + self.cut(PowerCut { keep_batches, tear: Tear::Dropped })
    }

    /// Recovery detects lost synced records only if a later record survived.
    fn find_lost(&mut self, something_kept: bool) {
        let lost = count(self.lost.len());
        let detected = something_kept || self.behind_lost > 0;
        let effects = self.stats.of(FaultKind::LostWrite);
        effects.met += lost;
        if detected {
            effects.detected += lost;
            let what = format!("the write-ahead log lacks {lost} records before its end");
            self.open_error = Some(what);
        }
    }

    /// Applies `tear` to the records that the power cut has `taken`.
    fn tear(&mut self, tear: Tear, taken: &[WriteBatch]) {
        let Some((first, later)) = taken.split_first() else { return };
        match tear {
            // A bad record with nothing after it looks like an ordinary truncated tail.
            Tear::Hole if later.is_empty() => {}
            Tear::Dropped => {}
            Tear::Hole => {
                self.stats.returned_error(FaultKind::HoleAtCut);
                let what = "the write-ahead log has a whole record behind a broken one";
                self.open_error = Some(what.to_owned());
            }
            Tear::HalfRecord => {
                self.stats.of(FaultKind::HalfWriteAtCut).injected += 1;
                self.durable.apply_half(first);
            }
            Tear::UnseenHole => {
                self.stats.of(FaultKind::UnseenHoleAtCut).injected += 1;
                for batch in later {
                    self.make_durable(batch);
                }
            }
        }
    }

    /// See [`super::MemoryEngine::restart_process`].
    pub(super) fn restart_process(&mut self) {
        if self.wal_broken {
            self.visible = self.durable.clone();
            self.pending.take();
            self.wal_broken = false;
        } else if self.lost.is_empty() {
            for batch in self.pending.take() {
                self.make_durable(&batch);
            }
        } else {
            self.stats.of(FaultKind::LostWrite).repaired += count(self.lost.len());
            self.durable = self.visible.clone();
            self.pending.take();
            self.lost.clear();
            self.behind_lost = 0;
        }
    }

    /// See [`super::MemoryEngine::settle`].
    pub(super) fn settle(&mut self, count: usize) {
        for batch in self.pending.take().iter().take(count) {
            self.make_durable(batch);
        }
        self.visible = self.durable.clone();
        self.wal_broken = false;
    }

    /// Replaces the disk's whole content with `image`.
    pub(super) fn replace(&mut self, image: Image, kind: FaultKind) {
        self.stats.of(kind).injected += 1;
        self.visible = image.clone();
        self.durable = image;
        self.pending.take();
        self.lost.clear();
        self.behind_lost = 0;
        self.wal_broken = false;
        self.open_error = None;
    }

    /// Whether `key` has an unsynced put.
    pub(super) fn is_pending(&self, space: Space, key: &[u8]) -> bool {
        let mut writes = self.pending.iter().flat_map(|batch| batch.writes());
        writes.any(|write| match write {
            Write::Put { space: of, key: to, .. } => *of == space && **to == *key,
            Write::Delete { .. } | Write::DeleteRange { .. } => false,
        })
    }
}

fn put_bytes(write: &Write) -> u64 {
    match write {
        Write::Put { key, value, .. } => pair_bytes(key, value),
        Write::Delete { .. } | Write::DeleteRange { .. } => 0,
    }
}

fn count(number: usize) -> u64 {
    u64::try_from(number).expect("a usize fits 64 bits")
}
