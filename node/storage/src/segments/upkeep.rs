//! Gives space back, in short steps: which segments are given up, and which are rewritten.
//!
//! At rest the segments that have ended take at most 1.25 times their living bytes and one segment.
//! Beside them are the newest one and two spare files. What lives where is found by `census`.
//!
//! Invariant: a segment is given up only AFTER a flush of rows that neither name it nor would have
//! it replayed.

use std::collections::BTreeMap;
use std::mem::take;
use std::sync::atomic::Ordering;

use super::writer::Progress;
use super::{Segment, Store, locked, u64_of};
use crate::limits::GROUP_COMMIT_BYTES_MAX;
use crate::{Durability, Space, StorageError, WriteBatch};

/// Files that wait to be used again; others are deleted.
const SPARE_FILES_MAX: usize = 2;

/// Segments may take their living bytes and this part of them: a quarter.
const WASTE_DIVISOR: u64 = 4;

/// A file that its last frame made longer by this part is shortened before it is used again. It
/// would else be wasteful in every life.
const OVERSIZE_DIVISOR: u64 = 16;

/// Copied by one step, and so the most that an append waits for.
const COPY_BYTES_MAX: usize = 1 << 20;

/// Where the waste is beyond its bound by so many segments, appends make it faster than it is
/// removed. A step then copies as much as the log writer writes at once.
const BEHIND_SEGMENTS: u64 = 4;

/// So many segments stay in the page cache after they have ended. Pages that are used again cost
/// far less than new ones, above all in a virtual machine.
const CACHED_SEGMENTS: u64 = 2;

/// With less left the rows are not flushed: a flush that finds no space stops the node.
const FLUSH_ROOM_BYTES: u64 = 16 << 20;

/// Segments that one step counts, and files that it deletes.
const STEP_SEGMENTS_MAX: usize = 16;

/// The rows are flushed after so many segments or changes, which bounds what a start replays.
const UNFLUSHED_SEGMENTS_MAX: u64 = 2;
const UNFLUSHED_CHANGES_MAX: u64 = 100_000;

/// What was done to give space back.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct GcOutcome {
    /// Segments that were given up.
    pub freed: u64,
    /// Living entries that were copied to the end of the log.
    pub moved: u64,
}

/// What a step did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Step {
    /// There was nothing to do.
    Idle,
    /// It counted or freed, and there may be more.
    Worked,
    /// It took the disk from appends for a moment.
    Copied { bytes: usize, is_behind: bool },
}

#[derive(Default)]
pub(super) struct Upkeep {
    /// The segments that have ended and are not given up; `None` until one is counted.
    ended: BTreeMap<Segment, Option<Usage>>,
    /// The newest segment at the last step.
    newest: Option<Segment>,
    /// So many deletions are taken in; `None` at first, for an earlier run may have left some.
    deletions: Option<u64>,
    flushed: Progress,
    /// The newest synced frame at the last idle step, and when the note was last synced.
    synced_when_idle: u64,
    synced_in_note: u64,
    is_reviewing: bool,
    pub(super) tended: GcOutcome,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Usage {
    size: u64,
    living: u64,
}

impl Usage {
    /// Of a segment in which damage hides what lives. It is left alone until the next review.
    const UNKNOWN: Self = Self { size: 1, living: 1 };
}

impl Upkeep {
    pub(super) fn step(&mut self, store: &Store) -> Result<Step, StorageError> {
        let Some(progress) = store.writer().as_ref().map(|it| it.progress()).transpose()? else {
            return Ok(Step::Idle);
        };
        let left = store.rows.space_left()?.unwrap_or(u64::MAX);
        let is_short = left < store.options.free_bytes_wanted;
        self.meet_segments(store, progress)?;
        // Each is tried though one before it fails.
        let stages = [
            delete_spare(store, if is_short { 0 } else { SPARE_FILES_MAX }),
            self.take_in_deletions(store, progress, is_short),
            self.count(store),
            if left < FLUSH_ROOM_BYTES { Ok(false) } else { self.free(store, progress) },
        ];
        let worked = stages.into_iter().collect::<Result<Vec<bool>, _>>()?.contains(&true);
        let slack = if is_short { 0 } else { store.options.segment_bytes };
        // A copy that finds no space would stop the node.
        let Some((segment, _)) = self.most_wasteful(slack).filter(|(_, it)| it.living < left / 2)
        else {
            if worked {
                return Ok(Step::Worked);
            }
            self.sync_note_if_quiet(store, progress.synced);
            return Ok(Step::Idle);
        };
        let is_behind = self.most_wasteful(slack * BEHIND_SEGMENTS).is_some();
        let bytes_max = if is_behind { GROUP_COMMIT_BYTES_MAX } else { COPY_BYTES_MAX };
        self.copy(store, segment, bytes_max).map(|bytes| Step::Copied { bytes, is_behind })
    }

    /// Has the next step flush what is new, so that a quiet node soon depends on no label, and look
    /// again at segments with damage, which may have been repaired.
    pub(super) fn review(&mut self) {
        self.is_reviewing = true;
        for usage in self.ended.values_mut() {
            usage.take_if(|usage| *usage == Usage::UNKNOWN);
        }
    }

    /// Syncs the note if the log was not synced since the last idle step. No later frame proves the
    /// last sync of a quiet store, and a busy one does not pay for a second sync.
    fn sync_note_if_quiet(&mut self, store: &Store, synced: u64) {
        if synced == self.synced_when_idle && synced != self.synced_in_note {
            store.files.sync_note();
            self.synced_in_note = synced;
        }
        self.synced_when_idle = synced;
    }

    fn meet_segments(&mut self, store: &Store, progress: Progress) -> Result<(), StorageError> {
        let mut segments = match self.newest {
            Some(known) => (known.0..progress.newest.0).map(Segment).collect(),
            None => store.files.list()?,
        };
        segments.retain(|segment| *segment < progress.newest);
        for segment in segments.iter().filter(|_| self.newest.is_some()) {
            store.files.uncache(Segment(segment.0.saturating_sub(CACHED_SEGMENTS)));
        }
        self.ended.extend(segments.into_iter().map(|segment| (segment, None)));
        self.newest = Some(progress.newest);
        Ok(())
    }

    fn take_in_deletions(
        &mut self,
        store: &Store,
        progress: Progress,
        is_short: bool,
    ) -> Result<bool, StorageError> {
        if self.deletions == Some(progress.deletions) {
            return Ok(false);
        }
        let Some(touched) = store.take_in_deletions()? else {
            self.deletions = Some(progress.deletions);
            return Ok(false);
        };
        for segment in &touched {
            self.ended.entry(*segment).and_modify(|usage| *usage = None);
        }
        // Appends are refused on such a disk, so the newest segment would never end.
        if is_short
            && let Some(writer) = &mut *store.writer()
            && touched.contains(&writer.end().segment)
            && writer.end().position >= store.options.segment_bytes / WASTE_DIVISOR
        {
            writer.begin(store, writer.end().segment.next())?;
        }
        Ok(true)
    }

    fn count(&mut self, store: &Store) -> Result<bool, StorageError> {
        let mut worked = false;
        let uncounted = self.ended.iter_mut().filter(|(_, usage)| usage.is_none());
        for (segment, usage) in uncounted.take(STEP_SEGMENTS_MAX) {
            let counted = store.count(*segment);
            *usage = match counted.and_then(|living| Ok((store.files.size(*segment)?, living))) {
                Ok((size, living)) => Some(Usage { size, living }),
                Err(StorageError::Damaged { .. }) => Some(Usage::UNKNOWN),
                Err(error) => return Err(error),
            };
            worked = true;
        }
        Ok(worked)
    }

    /// Flushes the rows if that is due or frees a segment.
    fn free(&mut self, store: &Store, progress: Progress) -> Result<bool, StorageError> {
        let dead = self.ended.iter().filter(|(_, usage)| usage.is_some_and(|it| it.living == 0));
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
            let size = self.ended.remove(&segment).flatten().map_or(0, |usage| usage.size);
            // BEFORE the file can change.
            store.freeings.fetch_add(1, Ordering::SeqCst);
            let usual = store.options.segment_bytes;
            if size > usual + usual / OVERSIZE_DIVISOR {
                store.files.shorten(segment, usual)?;
            }
            locked(&store.spare).push(segment);
            self.tended.freed += 1;
        }
        Ok(true)
    }

    /// The segment with the smallest living part, if all together waste more than they may.
    fn most_wasteful(&self, slack: u64) -> Option<(Segment, Usage)> {
        let counted =
            || self.ended.iter().filter_map(|(segment, usage)| Some((*segment, (*usage)?)));
        let size: u64 = counted().map(|(_, usage)| usage.size).sum();
        let living: u64 = counted().map(|(_, usage)| usage.living).sum();
        if size <= living + living / WASTE_DIVISOR + slack {
            return None;
        }
        counted()
            .min_by_key(|(_, usage)| (u128::from(usage.living) << 32) / u128::from(usage.size + 1))
    }

    /// Copies some living entries of `segment` to the end of the log. Answers their bytes.
    fn copy(
        &mut self,
        store: &Store,
        segment: Segment,
        bytes_max: usize,
    ) -> Result<usize, StorageError> {
        let entries = match store.gather(segment, bytes_max) {
            Err(StorageError::Damaged { .. }) => Vec::new(),
            gathered => gathered?,
        };
        if entries.is_empty() && store.count(segment) != Ok(0) {
            self.ended.insert(segment, Some(Usage::UNKNOWN));
            tracing::warn!(%segment, "a damaged entry keeps this segment until a read repairs it");
            return Ok(0);
        }
        self.ended.insert(segment, None);
        let Some(writer) = &mut *store.writer() else { return Ok(0) };
        // An entry that was deleted or replaced since it was read must not come back.
        writer.write(store, &WriteBatch::new(), Durability::Buffered)?;
        let mut batch = WriteBatch::new();
        for (place, (key, value)) in entries {
            if store.rows.get(Space::Log, &key)? == Some(place.to_row()) {
                batch.put(Space::Log, key, value);
            }
        }
        self.tended.moved += u64_of(batch.writes().len());
        writer.write(store, &batch, Durability::Synced).map(|()| batch.bytes())
    }
}

fn delete_spare(store: &Store, kept: usize) -> Result<bool, StorageError> {
    let surplus: Vec<Segment> = {
        let mut spare = locked(&store.spare);
        let count = spare.len().saturating_sub(kept).min(STEP_SEGMENTS_MAX);
        spare.drain(..count).collect()
    };
    surplus.iter().try_for_each(|segment| store.files.remove(*segment))?;
    Ok(!surplus.is_empty())
}
