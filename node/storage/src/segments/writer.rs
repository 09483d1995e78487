//! The write path: appends each batch as a frame, and then publishes it to the row store.
//!
//! Invariant: a pointer is published only AFTER its frame is synced. The row store may flush at any
//! moment, and must never point to bytes that a power cut can lose. A frame without pointers is
//! published at once, since its rows do not depend on it.
//!
//! Invariant: a segment is synced BEFORE the next one gets a frame.

use std::collections::BTreeSet;
use std::sync::Arc;

use node_core::zoo::{self, Bug};

use super::doublewrite::{Doublewrite, FRAMES_START};
use super::frame::{Change, Frame, Header, WRITE_BYTES_MAX};
use super::rows::{Bucket, BucketRef, LogPosition, PendingDeletion};
use super::{Segment, Store};
use crate::{Durability, KeyRange, Space, StorageError, Write, WriteBatch, keys};

/// Appends frames. After an error every call fails, because the state of the disk is unknown.
pub(super) struct Writer {
    end: LogPosition,
    /// The newest frame on stable storage.
    synced: u64,
    /// Frames that are written but not yet published to the row store.
    staged: Vec<Frame>,
    /// Buckets that are known to have a [`BucketRef`] for the newest segment.
    buckets: BTreeSet<Bucket>,
    /// `None` until the feature level `DOUBLEWRITE` is reached.
    doublewrite: Option<Doublewrite>,
    progress: Progress,
    failure: Option<StorageError>,
}

/// The writer's progress since the store was opened, for garbage collection.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Progress {
    /// The segment that receives frames. All frames of earlier segments are published.
    pub(super) newest: Segment,
    /// The newest frame on stable storage.
    pub(super) synced: u64,
    pub(super) changes: u64,
    pub(super) deletions: u64,
}

impl Writer {
    /// Creates a store's first segment and its writer. Call [`Self::replace_rows_wal`] next.
    pub(super) fn first(store: &Store) -> Result<Self, StorageError> {
        // An earlier attempt may have left an empty file.
        let segment = store.files.list()?.pop().unwrap_or_default().next();
        store.files.create(segment, None)?;
        Ok(Self::at(LogPosition { store: store.options.id_if_new, segment, position: 0, frame: 0 }))
    }

    /// A writer for a log that is synced and published up to `end`.
    pub(super) fn at(end: LogPosition) -> Self {
        Self {
            end,
            synced: end.frame,
            staged: Vec::new(),
            buckets: BTreeSet::new(),
            doublewrite: None,
            progress: Progress::default(),
            failure: None,
        }
    }

    /// Switches from the row store's write-ahead log, whose last write is the replay position.
    pub(super) fn replace_rows_wal(&mut self, store: &Store) -> Result<(), StorageError> {
        self.unless_failed(|writer| {
            writer.write_rows(store, WriteBatch::new(), Durability::Synced)?;
            store.rows.flush()?;
            store.rows.disable_wal();
            Ok(())
        })
    }

    /// Gives all further segments doublewrite slots, and ends one that has frames without them.
    pub(super) fn enable_doublewrite(&mut self, store: &Store) -> Result<(), StorageError> {
        if self.doublewrite.is_none() {
            if self.end.position > 0 {
                self.roll_to(store, self.end.segment.next())?;
            }
            self.doublewrite = Some(Doublewrite::default());
        }
        Ok(())
    }

    pub(super) fn end(&self) -> LogPosition {
        self.end
    }

    pub(super) fn progress(&self) -> Result<Progress, StorageError> {
        let progress = Progress { newest: self.end.segment, synced: self.synced, ..self.progress };
        self.failure.clone().map_or(Ok(progress), Err)
    }

    /// Writes `batch`, and makes it and all that is staged visible.
    pub(super) fn write(
        &mut self,
        store: &Store,
        batch: &WriteBatch,
        durability: Durability,
    ) -> Result<(), StorageError> {
        self.stage(store, batch)?;
        self.unless_failed(|writer| {
            let has_pointers = writer.staged.iter().any(|frame| frame.pointers().next().is_some());
            if durability == Durability::Synced || has_pointers {
                writer.sync(store)?;
            }
            writer.publish(store)
        })
    }

    /// Writes the frame of `batch`, and neither syncs it nor makes it visible.
    pub(super) fn stage(&mut self, store: &Store, batch: &WriteBatch) -> Result<(), StorageError> {
        if batch.bytes() > WRITE_BYTES_MAX {
            let what =
                format!("a write has {} bytes; the most is {WRITE_BYTES_MAX}", batch.bytes());
            return Err(StorageError::Io { what, source: None });
        }
        self.unless_failed(|writer| {
            if batch.is_empty() {
                return Ok(());
            }
            if writer.end.position >= store.options.segment_bytes {
                writer.roll_to(store, writer.end.segment.next())?;
            }
            let LogPosition { store: id, segment, position, frame: last } = writer.end;
            let position = position.max(writer.doublewrite.as_ref().map_or(0, |_| FRAMES_START));
            let header =
                Header { store: id, segment, position, number: last + 1, synced: writer.synced };
            let (frame, values) = Frame::of(header, batch, store.options.separated_bytes_min);
            let label: &[&[u8]] = &[&frame.label];
            let parts = [label, &values, label].concat();
            store.files.write(segment, position, &parts)?;
            if let Some(doublewrite) = &mut writer.doublewrite {
                doublewrite.append(&parts);
            }
            writer.end = frame.end();
            writer.staged.push(frame);
            if zoo::is(Bug::PlacesBeforeValues) { writer.publish(store) } else { Ok(()) }
        })
    }

    /// Publishes a frame that recovery has found on stable storage.
    pub(super) fn replay(&mut self, store: &Store, frame: Frame) -> Result<(), StorageError> {
        if frame.header.segment != self.end.segment {
            self.buckets.clear();
        }
        self.end = frame.end();
        self.synced = frame.header.number;
        self.staged.push(frame);
        self.publish(store)
    }

    /// Closes the newest segment and continues in `segment`.
    pub(super) fn roll_to(&mut self, store: &Store, segment: Segment) -> Result<(), StorageError> {
        self.unless_failed(|writer| {
            writer.sync(store)?;
            writer.publish(store)?;
            let reused = store.spare.lock().pop_if(|_| Arc::strong_count(&store.sweeps) == 1);
            store.files.create(segment, reused)?;
            writer.end = LogPosition { segment, position: 0, ..writer.end };
            writer.buckets.clear();
            writer.doublewrite = writer.doublewrite.as_ref().map(|_| Doublewrite::default());
            writer.write_rows(store, WriteBatch::new(), Durability::Buffered)
        })
    }

    fn sync(&mut self, store: &Store) -> Result<(), StorageError> {
        if self.synced < self.end.frame {
            if let Some(doublewrite) = &mut self.doublewrite {
                doublewrite.write(&*store.files, self.end)?;
            }
            store.files.sync(self.end.segment)?;
            self.synced = self.end.frame;
            store.files.write_marker(&self.end.to_marker());
        }
        Ok(())
    }

    /// Turns the staged frames into rows.
    fn publish(&mut self, store: &Store) -> Result<(), StorageError> {
        if self.staged.is_empty() {
            return Ok(());
        }
        let mut rows = WriteBatch::new();
        for frame in self.staged.drain(..) {
            for (change, number) in frame.changes.into_iter().zip(0..) {
                self.progress.changes += 1;
                match change {
                    Change::Separated { key, pointer } => {
                        let bucket = Bucket::of(&key);
                        if self.buckets.insert(bucket) {
                            BucketRef { segment: pointer.segment, bucket }.add(&mut rows);
                        }
                        rows.put(Space::Log, key, pointer.to_row());
                    }
                    Change::Row(write) => {
                        if let Some(entries) = deleted_entries(&write) {
                            PendingDeletion::new(frame.header.number, number, &entries)
                                .put(&mut rows);
                            self.progress.deletions += 1;
                        }
                        rows.push(write);
                    }
                }
            }
        }
        self.write_rows(store, rows, Durability::Buffered)
    }

    /// Writes `rows` atomically with the replay position that they reach.
    fn write_rows(
        &self,
        store: &Store,
        mut rows: WriteBatch,
        durability: Durability,
    ) -> Result<(), StorageError> {
        self.end.put(&mut rows);
        store.rows.write(rows, durability)
    }

    fn unless_failed(
        &mut self,
        work: impl FnOnce(&mut Self) -> Result<(), StorageError>,
    ) -> Result<(), StorageError> {
        if self.failure.is_none() {
            self.failure = work(self).err();
        }
        self.failure.clone().map_or(Ok(()), Err)
    }
}

fn deleted_entries(write: &Write) -> Option<KeyRange> {
    match write {
        Write::DeleteRange { space: Space::Log, range } => Some(range.clone()),
        Write::Delete { space: Space::Log, key } => {
            Some(KeyRange { start: key.clone(), end: keys::after(key) })
        }
        Write::Put { .. } | Write::Delete { .. } | Write::DeleteRange { .. } => None,
    }
}
