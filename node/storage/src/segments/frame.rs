//! The encoding of a frame: one write batch in a segment. See docs/formats/segment.md.
//!
//! A frame consists of a label, the large entries, and a second copy of the label. The label holds
//! the header, every change of the batch, and a checksum for each large entry. Damage to an entry
//! therefore loses only that entry, and damage to one label loses nothing.

use bytes::Bytes;
use node_core::codec::{DecodeError, Reader, Writer};

use super::rows::{LogPosition, ValuePointer};
use super::{Segment, u64_of, usize_of};
use crate::{KeyRange, Space, Write, WriteBatch, keys};

/// The first bytes of each label; the digit is the format version.
const MAGIC: [u8; 4] = *b"QSF1";
/// The magic, five u64 and two u32.
const HEADER_BYTES: usize = 4 + 5 * 8 + 2 * 4;
const CHECKSUM_BYTES: usize = 4;

/// The largest batch, so that lengths fit 32 bits. The log writer's batches have about 8 MiB.
pub(super) const WRITE_BYTES_MAX: usize = 1 << 30;

const PUT: u8 = 1;
const DELETE: u8 = 2;
const DELETE_RANGE: u8 = 3;
const SEPARATED: u8 = 4;

/// Identifies a frame and the position where it belongs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) store: u64,
    pub(super) segment: Segment,
    pub(super) position: u64,
    /// The frame's sequence number across all segments, starting at 1.
    pub(super) number: u64,
    /// The newest frame that was synced when this one was written.
    pub(super) synced: u64,
}

/// A frame without its large entries.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Frame {
    pub(super) header: Header,
    pub(super) changes: Vec<Change>,
    pub(super) label: Bytes,
    values_bytes: u32,
}

/// One change of a write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Change {
    /// A change that is applied to the row store as it is.
    Row(Write),
    /// A large entry that stays in the segment; its row holds only a pointer (key-value
    /// separation).
    Separated { key: Bytes, pointer: ValuePointer },
}

impl Frame {
    /// Encodes `batch`. Returns the frame and the entries that go between its two labels.
    pub(super) fn of(
        header: Header,
        batch: &WriteBatch,
        separated_bytes_min: usize,
    ) -> (Self, Vec<&[u8]>) {
        let mut changes = Writer::with_capacity(512);
        let mut values: Vec<&[u8]> = Vec::new();
        for write in batch.writes() {
            match write {
                Write::Put { space: Space::Log, key, value }
                    if is_separated(key, value, separated_bytes_min) =>
                {
                    changes.u8(SEPARATED);
                    changes.bytes(key);
                    changes.count(value.len());
                    changes.u32(ValuePointer::checksum_of(key, value));
                    values.push(value);
                }
                row => write_row(&mut changes, row),
            }
        }
        let mut label = Writer::with_capacity(HEADER_BYTES + changes.len() + CHECKSUM_BYTES);
        label.raw(&MAGIC);
        let Header { store, segment, position, number, synced } = header;
        for field in [store, segment.0, position, number, synced] {
            label.u64(field);
        }
        label.count(changes.len());
        label.count(values.iter().map(|value| value.len()).sum());
        label.raw(&changes.finish());
        let mut label = Vec::from(label.finish());
        label.extend(crc32c::crc32c(&label).to_be_bytes());
        // Decode the label again, so that a write and its replay always produce the same rows.
        (Self::decode(label.into()).expect("a label that was just written is whole"), values)
    }

    /// The log position just after this frame.
    pub(super) fn end(&self) -> LogPosition {
        let Header { store, segment, number, .. } = self.header;
        let position = self.second_label().saturating_add(u64_of(self.label.len()));
        LogPosition { store, segment, position, frame: number }
    }

    /// The position of its second label.
    pub(super) fn second_label(&self) -> u64 {
        let before = u64_of(self.label.len()) + u64::from(self.values_bytes);
        self.header.position.saturating_add(before)
    }

    /// The keys and pointers of the frame's large entries.
    pub(super) fn pointers(&self) -> impl Iterator<Item = (&Bytes, &ValuePointer)> {
        self.changes.iter().filter_map(|change| match change {
            Change::Separated { key, pointer } => Some((key, pointer)),
            Change::Row(_) => None,
        })
    }

    fn decode(label: Bytes) -> Result<Self, DecodeError> {
        let mut reader = Reader::new("label of a frame", label.clone());
        let LabelPrefix { header, values_bytes, .. } = LabelPrefix::read(&mut reader)?;
        let mut position = header.position.saturating_add(u64_of(label.len()));
        let mut changes = Vec::new();
        while reader.remaining() > CHECKSUM_BYTES {
            changes.push(match reader.u8()? {
                SEPARATED => {
                    let key = reader.bytes(WRITE_BYTES_MAX)?;
                    let bytes = reader.u32()?;
                    let checksum = reader.u32()?;
                    let pointer =
                        ValuePointer { segment: header.segment, position, bytes, checksum };
                    position = pointer.end();
                    Change::Separated { key, pointer }
                }
                kind => Change::Row(read_row(&mut reader, kind)?),
            });
        }
        reader.u32()?;
        Ok(Self { header, changes, label, values_bytes })
    }
}

/// A byte range of a segment, read into memory.
pub(super) struct SegmentSlice {
    /// The offset of the first byte in the segment.
    pub(super) start: u64,
    pub(super) bytes: Bytes,
}

impl SegmentSlice {
    /// Finds every frame with an intact label whose header `is_wanted`, skipping damaged bytes.
    pub(super) fn frames(&self, mut is_wanted: impl FnMut(&Header) -> bool) -> Vec<Frame> {
        let finder = memchr::memmem::Finder::new(&MAGIC);
        let mut frames = Vec::new();
        let mut at = 0;
        while let Some(skipped) = self.bytes.get(at..).and_then(|rest| finder.find(rest)) {
            at += skipped;
            match self.frame_at(at, &mut is_wanted) {
                Some(frame) => {
                    at = usize_of(frame.end().position - self.start);
                    frames.push(frame);
                }
                None => at += 1,
            }
        }
        frames
    }

    /// Returns the entry of `key`, if it lies in this slice and its checksum is valid.
    pub(super) fn value(&self, key: &[u8], pointer: &ValuePointer) -> Option<Bytes> {
        let value = self.slice(pointer.position, usize_of(pointer.bytes))?;
        (ValuePointer::checksum_of(key, &value) == pointer.checksum).then_some(value)
    }

    pub(super) fn slice(&self, position: u64, bytes: usize) -> Option<Bytes> {
        let start = usize_of(position.checked_sub(self.start)?);
        let end = start.checked_add(bytes).filter(|end| *end <= self.bytes.len())?;
        Some(self.bytes.slice(start..end))
    }

    fn frame_at(&self, at: usize, is_wanted: impl FnOnce(&Header) -> bool) -> Option<Frame> {
        let position = self.start + u64_of(at);
        let mut reader = Reader::new("label of a frame", self.slice(position, HEADER_BYTES)?);
        let prefix =
            LabelPrefix::read(&mut reader).ok().filter(|prefix| is_wanted(&prefix.header))?;
        let bytes = usize_of(prefix.changes_bytes).checked_add(HEADER_BYTES + CHECKSUM_BYTES)?;
        let behind = position.checked_sub(prefix.header.position)?;
        if behind != 0 && behind != u64_of(bytes) + u64::from(prefix.values_bytes) {
            return None;
        }
        let label = self.slice(position, bytes)?;
        let (checked, checksum) = label.split_last_chunk()?;
        if crc32c::crc32c(checked) != u32::from_be_bytes(*checksum) {
            return None;
        }
        // Copy the label, so that the frame does not keep the whole slice in memory.
        Frame::decode(Bytes::copy_from_slice(&label)).ok()
    }
}

/// The fixed-length start of a label.
struct LabelPrefix {
    header: Header,
    changes_bytes: u32,
    values_bytes: u32,
}

impl LabelPrefix {
    fn read(reader: &mut Reader) -> Result<Self, DecodeError> {
        reader.array::<{ MAGIC.len() }>()?;
        let header = Header {
            store: reader.u64()?,
            segment: Segment(reader.u64()?),
            position: reader.u64()?,
            number: reader.u64()?,
            synced: reader.u64()?,
        };
        Ok(Self { header, changes_bytes: reader.u32()?, values_bytes: reader.u32()? })
    }
}

/// Whether a value stays in the segment. That includes a small value that looks like a pointer, so
/// that no row can be misread.
fn is_separated(key: &[u8], value: &[u8], separated_bytes_min: usize) -> bool {
    let is_large = value.len() >= separated_bytes_min && keys::parse_log_entry(key).is_some();
    is_large || ValuePointer::in_row(key, value).is_some()
}

fn write_row(writer: &mut Writer, row: &Write) {
    let (kind, space, first, second) = match row {
        Write::Put { space, key, value } => (PUT, space, key, Some(value)),
        Write::Delete { space, key } => (DELETE, space, key, None),
        Write::DeleteRange { space, range } => {
            (DELETE_RANGE, space, &range.start, Some(&range.end))
        }
    };
    writer.u8(kind);
    writer.bool(*space == Space::State);
    writer.bytes(first);
    if let Some(second) = second {
        writer.bytes(second);
    }
}

fn read_row(reader: &mut Reader, kind: u8) -> Result<Write, DecodeError> {
    let space = if reader.bool()? { Space::State } else { Space::Log };
    let key = reader.bytes(WRITE_BYTES_MAX)?;
    match kind {
        PUT => Ok(Write::Put { space, key, value: reader.bytes(WRITE_BYTES_MAX)? }),
        DELETE => Ok(Write::Delete { space, key }),
        DELETE_RANGE => {
            let range = KeyRange { start: key, end: reader.bytes(WRITE_BYTES_MAX)? };
            Ok(Write::DeleteRange { space, range })
        }
        unknown => Err(reader.unknown_kind(unknown)),
    }
}
