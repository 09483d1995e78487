//! `quipud --print-segment`: verifies the frames of one segment file and prints them.
//!
//! It reads only that file and the sync marker beside it, so it works on a copy and while the node
//! is running.

use std::fmt::Write as _;
use std::io;
use std::path::{Path, PathBuf};

use super::doublewrite::FRAMES_START;
use super::frame::{Change, Frame, SegmentSlice};
use super::recovery::read_around_damage;
use super::rows::LogPosition;
use super::{Directory, Files, Segment};
use crate::{Space, StorageError, Write, keys};

/// Larger files are rejected: a segment has at most 64 MiB plus one frame.
const FILE_BYTES_MAX: u64 = 3 << 30;

/// The report on one segment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Inspection {
    /// A line for each frame and each change, and a verdict.
    pub text: String,
    /// The number of defects in bytes that are known to have been synced.
    pub damaged: usize,
}

/// Why a file could not be inspected.
#[derive(Debug, thiserror::Error)]
pub enum InspectError {
    #[error("{}: {source}", file.display())]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{}: not a segment, such as segments/000000000001.seg", file.display())]
    NotASegment { file: PathBuf },
    #[error(transparent)]
    Storage(#[from] StorageError),
}

/// Reads and verifies the segment in `file`.
///
/// # Errors
/// Fails if the file can't be read or is not named like a segment.
pub fn file(file: &Path) -> Result<Inspection, InspectError> {
    let unreadable = |source| InspectError::Unreadable { file: file.to_owned(), source };
    let size = std::fs::metadata(file).map_err(unreadable)?.len();
    let named = Directory::of_file(file).filter(|_| size <= FILE_BYTES_MAX);
    let (files, segment) =
        named.ok_or_else(|| InspectError::NotASegment { file: file.to_owned() })?;
    Ok(inspect(&files, segment)?)
}

pub(super) fn inspect(files: &dyn Files, segment: Segment) -> Result<Inspection, StorageError> {
    // Read the marker BEFORE the file, since a running node may sync more in between.
    let marker = files.read_marker().and_then(LogPosition::of_marker);
    let bytes = read_around_damage(files, segment, 0..files.size(segment)?)?;
    Ok(Inspection::of(&SegmentSlice { start: 0, bytes }, segment, marker))
}

impl Inspection {
    fn of(slice: &SegmentSlice, segment: Segment, marker: Option<LogPosition>) -> Self {
        let frames = slice.frames(|header| {
            header.segment == segment && marker.is_none_or(|marker| marker.store == header.store)
        });
        // A marker in a later segment proves nothing here: a power cut may have ended this segment.
        let marker = marker.filter(|marker| marker.segment == segment);
        let sync_proofs =
            frames.iter().map(|frame| frame.header.synced).chain(marker.map(|marker| marker.frame));
        let synced = sync_proofs.max().unwrap_or(0);
        let mut found = Self::default();
        let mut end = LogPosition::default();
        if frames.first().is_some_and(|first| first.header.position == FRAMES_START) {
            found.line(&format!("doublewrite slots up to byte {FRAMES_START}"));
            end.position = FRAMES_START;
        }
        for frame in &frames {
            if frame.header.position > end.position {
                let what = format!("no frame from byte {} on", end.position);
                found.defect(&what, frame.header.number <= synced.saturating_add(1));
            }
            found.frame(slice, frame, frame.header.number <= synced);
            end = frame.end();
        }
        if marker.is_some_and(|marker| marker.position > end.position) {
            found.defect(&format!("no frame from byte {} on", end.position), true);
        }
        let count = frames.len();
        let bytes = end.position;
        let damaged = found.damaged;
        found.line(&format!("{segment}: frames {count}, bytes {bytes}, damaged {damaged}"));
        found
    }

    fn frame(&mut self, slice: &SegmentSlice, frame: &Frame, was_synced: bool) {
        let header = frame.header;
        let number = header.number;
        let position = header.position;
        let synced = header.synced;
        self.line(&format!("frame {number} at byte {position}, after the sync of frame {synced}"));
        for at in [position, frame.second_label()] {
            if slice.slice(at, frame.label.len()).as_ref() != Some(&frame.label) {
                self.defect(&format!("the label at byte {at}"), was_synced);
            }
        }
        for change in &frame.changes {
            self.line(&format!("  {}", describe(change)));
            if let Change::Separated { key, pointer } = change
                && slice.value(key, pointer).is_none()
            {
                self.defect(&name(Space::Log, key), was_synced);
            }
        }
    }

    fn defect(&mut self, what: &str, was_synced: bool) {
        self.damaged += usize::from(was_synced);
        let kind = if was_synced { "DAMAGED" } else { "TORN, not known to have been synced" };
        self.line(&format!("{kind}: {what}"));
    }

    fn line(&mut self, line: &str) {
        writeln!(self.text, "{line}").expect("a string takes all");
    }
}

fn describe(change: &Change) -> String {
    match change {
        Change::Separated { key, pointer } => {
            format!(
                "put {}: {} bytes at byte {}",
                name(Space::Log, key),
                pointer.bytes,
                pointer.position
            )
        }
        Change::Row(Write::Put { space, key, value }) => {
            format!("put {}: {} bytes", name(*space, key), value.len())
        }
        Change::Row(Write::Delete { space, key }) => format!("delete {}", name(*space, key)),
        Change::Row(Write::DeleteRange { space, range }) => {
            format!("delete from {} up to {}", name(*space, &range.start), name(*space, &range.end))
        }
    }
}

fn name(space: Space, key: &[u8]) -> String {
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    let known = match space {
        Space::Log if let Some((table, last)) = keys::BlockTable::of_data(key) => {
            Some(format!("block up to offset {last} of group {}", table.group.0))
        }
        Space::Log => keys::parse_log_entry(key)
            .map(|(group, index)| format!("entry {index} of group {}", group.0)),
        Space::State => keys::parse_state(key).map(|key| format!("{:?} {hex}", key.kind)),
    };
    known.unwrap_or_else(|| format!("{space:?} {hex}"))
}
