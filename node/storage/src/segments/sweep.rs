//! A sweep: removes from the files every entry and block of a partition that was deleted before it.
//!
//! Garbage collection leaves such bytes in segments that are mostly live, in the labels of frames,
//! in spare files, behind the end of a recycled file, and in the row store's files. A sweep closes
//! the newest segment and reads all older ones. It rewrites those with a deleted record or with
//! damage, and cuts the others off after their last frame.

use std::sync::Arc;

use bytes::Bytes;
use node_core::ids::GroupId;
use node_core::zoo::{self, Bug};

use super::doublewrite::FRAMES_START;
use super::frame::{Change, Frame, SegmentSlice};
use super::gc::delete_spare;
use super::recovery::read_around_damage;
use super::{Segment, Store, u64_of, usize_of};
use crate::{Space, StorageError, Write, keys};

const READ_BYTES_MAX: u64 = 1 << 20;

/// The progress of one sweep. After an error, begin a new one.
#[derive(Default)]
pub struct Sweep {
    stage: Stage,
    /// The segments that are left, the next one last.
    segments: Vec<Segment>,
    store_id: u64,
    /// A segment that can't be rewritten fails the sweep, but only after the others.
    damage: Option<StorageError>,
    _prevents_recycling: Option<Arc<()>>,
}

#[derive(Default)]
enum Stage {
    #[default]
    New,
    /// With the bytes of the next segment so far.
    Reading(Vec<u8>),
    Rewriting,
    Done,
}

impl Sweep {
    pub fn is_done(&self) -> bool {
        matches!(self.stage, Stage::Done)
    }

    pub(crate) fn finish(&mut self) {
        *self = Self { stage: Stage::Done, ..Self::default() };
    }

    pub(super) fn step(&mut self, store: &Store) -> Result<(), StorageError> {
        // Held throughout, so that no segment is freed while it is examined.
        let mut gc = store.gc.lock();
        match (&mut self.stage, self.segments.last().copied()) {
            (Stage::Done, _) => {}
            (Stage::New, _) => {
                self._prevents_recycling = Some(store.sweeps.clone());
                let newest = self.roll(store)?;
                // No recovery reads the closed segments after this, so they may be changed.
                store.rows.flush()?;
                gc.step(store)?;
                self.segments =
                    store.files.list()?.into_iter().rev().filter(|it| *it < newest).collect();
                self.stage = Stage::Reading(Vec::new());
            }
            (_, Some(segment)) if !gc.holds(segment) => self.next_segment(),
            (Stage::Rewriting, Some(segment)) => match gc.evacuate(store, segment) {
                Err(error @ StorageError::Damaged { .. }) => {
                    self.damage = Some(error);
                    self.next_segment();
                }
                other => other?,
            },
            (Stage::Reading(bytes), Some(segment)) => {
                let (start, size) = (u64_of(bytes.len()), store.files.size(segment)?);
                if start < size {
                    bytes.reserve_exact(usize_of(size - start));
                    let range = start..size.min(start + READ_BYTES_MAX);
                    bytes.extend_from_slice(&read_around_damage(&*store.files, segment, range)?);
                } else if keep(store, self.store_id, segment, std::mem::take(bytes).into())? {
                    self.next_segment();
                } else {
                    self.stage = Stage::Rewriting;
                }
            }
            (_, None) if !zoo::is(Bug::SpareNotSwept) && delete_spare(store, 0)? => {}
            (_, None) => {
                drop(gc);
                // Creating a file syncs the directory, so no power cut brings a deleted one back.
                self.roll(store)?;
                store.rows.drop_deleted()?;
                self.damage.take().map_or(Ok(()), Err)?;
                self.finish();
            }
        }
        Ok(())
    }

    /// Continues the log in a new file, and returns that.
    fn roll(&mut self, store: &Store) -> Result<Segment, StorageError> {
        let Some(writer) = &mut *store.writer() else {
            let what = "the store has no segments yet".to_owned();
            return Err(StorageError::Io { what, source: None });
        };
        self.store_id = writer.end().store;
        writer.roll_to(store, writer.end().segment.next()).map(|()| writer.end().segment)
    }

    fn next_segment(&mut self) {
        self.segments.pop();
        self.stage = Stage::Reading(Vec::new());
    }
}

/// Clears all but the frames of a segment that may stay. Returns `false` if it must be rewritten.
fn keep(store: &Store, id: u64, segment: Segment, bytes: Bytes) -> Result<bool, StorageError> {
    let slice = SegmentSlice { start: 0, bytes };
    let frames = slice.frames(|header| header.store == id && header.segment == segment);
    let has_slots = frames.first().is_some_and(|first| first.header.position == FRAMES_START);
    let start = if has_slots { FRAMES_START } else { 0 };
    let (mut end, mut live) = (start, 0);
    for frame in &frames {
        match live_bytes(store, &slice, frame)?.filter(|_| frame.header.position == end) {
            Some(bytes) => (end, live) = (frame.end().position, live + bytes),
            None => return Ok(false),
        }
    }
    // A frame that has lost both labels may follow, with live entries.
    if live == 0 || live != store.count(segment)? {
        return Ok(false);
    }
    let slots = &slice.bytes[..usize_of(start)];
    if end < u64_of(slice.bytes.len()) || slots.iter().any(|byte| *byte != 0) {
        store.files.write_blocks(segment, 0, &vec![0; slots.len()])?;
        store.files.truncate(segment, end)?;
        store.files.sync(segment)?;
    }
    store.files.uncache(segment);
    Ok(true)
}

/// The size of a frame's large entries that are live; `None` if it has damage or a deleted record.
fn live_bytes(
    store: &Store,
    slice: &SegmentSlice,
    frame: &Frame,
) -> Result<Option<u64>, StorageError> {
    let is_label = |at| slice.slice(at, frame.label.len()).as_ref() == Some(&frame.label);
    let mut live = 0;
    for change in &frame.changes {
        let (key, row, bytes) = match change {
            Change::Separated { key, pointer } if slice.value(key, pointer).is_none() => {
                return Ok(None);
            }
            Change::Separated { key, pointer } => (key, pointer.to_row(), pointer.bytes),
            Change::Row(Write::Put { space: Space::Log, key, value }) => (key, value.clone(), 0),
            Change::Row(_) => continue,
        };
        if store.rows.get(Space::Log, key)? == Some(row) {
            live += u64::from(bytes);
        } else if keys::parse_log_entry(key).is_none_or(|(it, _)| it >= GroupId::PARTITION_FIRST) {
            return Ok(None);
        }
    }
    Ok((is_label(frame.header.position) && is_label(frame.second_label())).then_some(live))
}
