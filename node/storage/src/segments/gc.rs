//! Garbage collection of segments, in short steps: frees dead segments and rewrites sparse ones.
//!
//! In the steady state, closed segments take at most 1.25 times their live bytes plus one segment.
//! The newest segment and two spare files come on top. `usage` counts the live bytes.
//!
//! Invariant: a segment is freed only AFTER a flush of the row store in which no row points into it
//! and the replay position is past it.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::atomic::Ordering;

use super::writer::Progress;
use super::{Segment, Store, u64_of};
use crate::limits::GROUP_COMMIT_BYTES_MAX;
use crate::{Durability, Space, StorageError, WriteBatch};

/// The most freed files that are kept for recycling; others are deleted.
const SPARE_FILES_MAX: usize = 2;

/// Closed segments may exceed their live bytes by this fraction: a quarter.
const WASTE_DIVISOR: u64 = 4;

/// A file whose last frame overshot the segment size by this fraction is truncated before it is
/// recycled. Otherwise the excess would count as garbage in every later use.
const OVERSIZE_DIVISOR: u64 = 16;

/// The bytes that one step copies, which bounds how long an append waits for it.
const COPY_BYTES_MAX: usize = 1 << 20;

/// If garbage exceeds its bound by this many segments, collection has fallen behind the appends. A
/// step then copies as much as one group commit.
const BEHIND_SEGMENTS: u64 = 4;

/// A store that has freed this many segments, and more than it has, shrinks after this many idle
/// steps without a sync: it closes the newest segment, and collects without the slack of one.
const SHRINK_AFTER_SEGMENTS: usize = 8;
const SHRINK_AFTER_STEPS: u32 = 12;

/// The number of closed segments that stay in the page cache. Older ones are evicted, because
/// reusing pages costs far less than allocating new ones, above all in a virtual machine.
const CACHED_SEGMENTS: u64 = 2;

/// The free space needed to flush the row store. A flush that runs out of space stops the node.
const FLUSH_FREE_BYTES_MIN: u64 = 16 << 20;

/// The most segments that one step counts, and the most files that it deletes.
const STEP_SEGMENTS_MAX: usize = 16;

/// The row store is flushed after this many segments or changes, which bounds replay at startup.
const UNFLUSHED_SEGMENTS_MAX: u64 = 2;
const UNFLUSHED_CHANGES_MAX: u64 = 100_000;

/// Counters of garbage collection.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcOutcome {
    /// Segments that were freed.
    pub freed: u64,
    /// Live entries that were copied to the end of the log.
    pub moved: u64,
}

/// What a step did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// There was nothing to do.
    Idle,
    /// The step counted or freed segments, and there may be more to do.
    Worked,
    /// The step copied entries, which competes with appends for the disk.
    Copied { bytes: usize, is_behind: bool },
}

#[derive(Default)]
pub(super) struct GarbageCollector {
    /// The closed segments that are not freed yet. The usage is `None` until it is counted.
    closed: BTreeMap<Segment, Option<Usage>>,
    /// The newest segment at the last step.
    newest: Option<Segment>,
    /// The writer's deletion count when all were last processed. It starts as `None`, because an
    /// earlier process may have left some pending.
    deletions: Option<u64>,
    flushed: Progress,
    /// The newest synced frame at the last idle step.
    synced_when_idle: u64,
    /// The newest synced frame when the marker was last synced.
    synced_in_marker: u64,
    /// Idle steps since the last sync.
    quiet_steps: u32,
    freed_since_shrinking: usize,
    is_shrinking: bool,
    is_reviewing: bool,
    pub(super) outcome: GcOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Usage {
    size: u64,
    live: u64,
}

impl Usage {
    /// The usage of a segment that can't be counted or copied because of damage. It looks fully
    /// live, so the segment is left alone until the next review.
    const UNKNOWN: Self = Self { size: 1, live: 1 };
}

impl GarbageCollector {
    pub(super) fn step(&mut self, store: &Store) -> Result<Step, StorageError> {
        let Some(progress) = store.writer().as_ref().map(|writer| writer.progress()).transpose()?
        else {
            return Ok(Step::Idle);
        };
        let left = store.rows.space_left()?.unwrap_or(u64::MAX);
        let is_short = left < store.options.free_bytes_wanted;
        self.track_closed_segments(store, progress)?;
        // Each stage runs even if an earlier one fails.
        let stages = [
            delete_spare(store, if is_short { 0 } else { SPARE_FILES_MAX }),
            self.process_deletions(store, progress, is_short),
            self.count(store),
            if left < FLUSH_FREE_BYTES_MIN { Ok(false) } else { self.free(store, progress) },
        ];
        let worked = stages.into_iter().collect::<Result<Vec<bool>, _>>()?.contains(&true);
        let slack = if is_short { 0 } else { store.options.segment_bytes };
        let wasteful = self.most_wasteful(if self.is_shrinking { 0 } else { slack });
        // A copy that runs out of space would stop the node.
        let Some((segment, _)) = wasteful.filter(|(_, usage)| usage.live < left / 2) else {
            if worked {
                return Ok(Step::Worked);
            }
            self.sync_marker_if_quiet(store, progress.synced);
            return if is_short { Ok(Step::Idle) } else { self.shrink_if_due(store) };
        };
        let is_behind = self.most_wasteful(slack * BEHIND_SEGMENTS).is_some();
        let bytes_max = if is_behind { GROUP_COMMIT_BYTES_MAX } else { COPY_BYTES_MAX };
        self.copy(store, segment, bytes_max).map(|bytes| Step::Copied { bytes, is_behind })
    }

    /// Whether `segment` was closed at the last step, and is not freed yet.
    pub(super) fn holds(&self, segment: Segment) -> bool {
        self.closed.contains_key(&segment)
    }

    /// Does one step towards freeing a closed segment, however much of it is live.
    pub(super) fn evacuate(&mut self, store: &Store, segment: Segment) -> Result<(), StorageError> {
        let left = store.rows.space_left()?.unwrap_or(u64::MAX);
        if left < FLUSH_FREE_BYTES_MIN + 2 * store.count(segment)? {
            let what = format!("too little space is left to rewrite {segment}");
            return Err(StorageError::Io { what, source: None });
        }
        if self.copy(store, segment, COPY_BYTES_MAX)? > 0 {
            return Ok(());
        }
        if self.closed.get(&segment) == Some(&Some(Usage::UNKNOWN)) {
            let advice = "a scrub repairs it; if all replicas are damaged, delete its topic";
            return Err(StorageError::Damaged { what: format!("an entry in {segment}"), advice });
        }
        self.step(store).map(drop)
    }

    /// Makes the next step flush all new rows, so that a quiet node soon needs no label for replay,
    /// and recount damaged segments, which may have been repaired.
    pub(super) fn review(&mut self) {
        self.is_reviewing = true;
        for usage in self.closed.values_mut() {
            usage.take_if(|usage| *usage == Usage::UNKNOWN);
        }
    }

    /// Syncs the marker if the log was not synced since the last idle step. In a quiet store no
    /// later frame proves the last sync; a busy store is spared the second sync.
    fn sync_marker_if_quiet(&mut self, store: &Store, synced: u64) {
        let is_quiet = synced == self.synced_when_idle;
        self.quiet_steps = if is_quiet { self.quiet_steps.saturating_add(1) } else { 0 };
        if is_quiet && synced != self.synced_in_marker {
            store.files.sync_marker();
            self.synced_in_marker = synced;
        }
        self.synced_when_idle = synced;
    }

    fn shrink_if_due(&mut self, store: &Store) -> Result<Step, StorageError> {
        self.is_shrinking = self.quiet_steps >= SHRINK_AFTER_STEPS
            && self.freed_since_shrinking >= SHRINK_AFTER_SEGMENTS.max(self.closed.len());
        if self.is_shrinking
            && let Some(writer) = &mut *store.writer()
        {
            self.freed_since_shrinking = 0;
            return writer.roll_to(store, writer.end().segment.next()).map(|()| Step::Worked);
        }
        Ok(Step::Idle)
    }

    fn track_closed_segments(
        &mut self,
        store: &Store,
        progress: Progress,
    ) -> Result<(), StorageError> {
        let mut segments = match self.newest {
            Some(known) => (known.0..progress.newest.0).map(Segment).collect(),
            None => store.files.list()?,
        };
        segments.retain(|segment| *segment < progress.newest);
        for segment in segments.iter().filter(|_| self.newest.is_some()) {
            store.files.uncache(Segment(segment.0.saturating_sub(CACHED_SEGMENTS)));
        }
        self.closed.extend(segments.into_iter().map(|segment| (segment, None)));
        self.newest = Some(progress.newest);
        Ok(())
    }

    fn process_deletions(
        &mut self,
        store: &Store,
        progress: Progress,
        is_short: bool,
    ) -> Result<bool, StorageError> {
        if self.deletions == Some(progress.deletions) {
            return Ok(false);
        }
        let Some(touched) = store.process_deletions()? else {
            self.deletions = Some(progress.deletions);
            return Ok(false);
        };
        for segment in &touched {
            self.closed.entry(*segment).and_modify(|usage| *usage = None);
        }
        // A nearly full disk rejects appends, so the newest segment would never close by itself.
        if is_short
            && let Some(writer) = &mut *store.writer()
            && touched.contains(&writer.end().segment)
            && writer.end().position >= store.options.segment_bytes / WASTE_DIVISOR
        {
            writer.roll_to(store, writer.end().segment.next())?;
        }
        Ok(true)
    }

    fn count(&mut self, store: &Store) -> Result<bool, StorageError> {
        let mut worked = false;
        let uncounted = self.closed.iter_mut().filter(|(_, usage)| usage.is_none());
        for (segment, usage) in uncounted.take(STEP_SEGMENTS_MAX) {
            let counted = store.count(*segment);
            *usage = match counted.and_then(|live| Ok((store.files.size(*segment)?, live))) {
                Ok((size, live)) => Some(Usage { size, live }),
                Err(StorageError::Damaged { .. }) => Some(Usage::UNKNOWN),
                Err(error) => return Err(error),
            };
            worked = true;
        }
        Ok(worked)
    }

    /// Flushes the row store if that is due or some segment is dead, and then frees the dead ones.
    fn free(&mut self, store: &Store, progress: Progress) -> Result<bool, StorageError> {
        let dead =
            self.closed.iter().filter(|(_, usage)| usage.is_some_and(|usage| usage.live == 0));
        let dead: Vec<Segment> = dead.map(|(segment, _)| *segment).collect();
        let changes_max = if take(&mut self.is_reviewing) { 1 } else { UNFLUSHED_CHANGES_MAX };
        let is_due = progress.newest.0 >= self.flushed.newest.0 + UNFLUSHED_SEGMENTS_MAX
            || progress.changes >= self.flushed.changes + changes_max;
        if dead.is_empty() && !is_due {
            return Ok(false);
        }
        store.rows.flush()?;
        self.flushed = progress;
        for segment in dead {
            let size = self.closed.remove(&segment).flatten().map_or(0, |usage| usage.size);
            // BEFORE the file can change, so that concurrent reads know to retry.
            store.segments_freed.fetch_add(1, Ordering::SeqCst);
            let usual = store.options.segment_bytes;
            if size > usual + usual / OVERSIZE_DIVISOR {
                store.files.truncate(segment, usual)?;
            }
            store.spare.lock().push(segment);
            self.outcome.freed += 1;
            self.freed_since_shrinking += 1;
        }
        Ok(true)
    }

    /// The segment with the smallest live fraction, if the total garbage exceeds its bound by
    /// `slack`.
    fn most_wasteful(&self, slack: u64) -> Option<(Segment, Usage)> {
        let counted =
            || self.closed.iter().filter_map(|(segment, usage)| Some((*segment, (*usage)?)));
        let size: u64 = counted().map(|(_, usage)| usage.size).sum();
        let live: u64 = counted().map(|(_, usage)| usage.live).sum();
        if size <= live + live / WASTE_DIVISOR + slack {
            return None;
        }
        counted()
            .min_by_key(|(_, usage)| (u128::from(usage.live) << 32) / u128::from(usage.size + 1))
    }

    /// Copies some live entries of `segment` to the end of the log. Returns the bytes written.
    fn copy(
        &mut self,
        store: &Store,
        segment: Segment,
        bytes_max: usize,
    ) -> Result<usize, StorageError> {
        let entries = match store.read_live_entries(segment, bytes_max) {
            Err(StorageError::Damaged { .. }) => Vec::new(),
            gathered => gathered?,
        };
        if entries.is_empty() && store.count(segment) != Ok(0) {
            self.closed.insert(segment, Some(Usage::UNKNOWN));
            tracing::warn!(%segment, "a damaged entry keeps this segment until a read repairs it");
            return Ok(0);
        }
        self.closed.insert(segment, None);
        let Some(writer) = &mut *store.writer() else { return Ok(0) };
        // Publish staged frames first: an entry deleted or replaced since it was read must not
        // return.
        writer.write(store, &WriteBatch::new(), Durability::Buffered)?;
        let mut batch = WriteBatch::new();
        for (pointer, (key, value)) in entries {
            if store.rows.get(Space::Log, &key)? == Some(pointer.to_row()) {
                batch.put(Space::Log, key, value);
            }
        }
        self.outcome.moved += u64_of(batch.writes().len());
        writer.write(store, &batch, Durability::Synced).map(|()| batch.bytes())
    }
}

pub(super) fn delete_spare(store: &Store, kept: usize) -> Result<bool, StorageError> {
    let surplus: Vec<Segment> = {
        let mut spare = store.spare.lock();
        let count = spare.len().saturating_sub(kept).min(STEP_SEGMENTS_MAX);
        spare.drain(..count).collect()
    };
    surplus.iter().try_for_each(|segment| store.files.remove(*segment))?;
    Ok(!surplus.is_empty())
}
