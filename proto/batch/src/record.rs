//! A record, and its encoding inside a batch.
//!
//! Keys, values and headers are opaque bytes. Header names may repeat and keep their order, as in
//! Kafka, because the log must preserve the exact bytes.

use std::borrow::Cow;

use bytes::Bytes;

use crate::error::RecordFault;
use crate::header::BatchHeader;
use crate::limits::HEADERS_MAX;
use crate::varint;
use crate::view::{Headers, RecordView};

/// A record without an offset.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default)]
pub struct Record {
    /// Milliseconds since 1970 by the producer's clock.
    pub timestamp_ms: i64,
    /// The key, which determines the partition. An empty key counts as a key.
    pub key: Option<Bytes>,
    /// The payload. `None` is a tombstone: the key no longer has a value.
    pub value: Option<Bytes>,
    /// The headers, in the producer's order. Names may repeat.
    pub headers: Vec<Header>,
}

/// A named attribute of a record.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Header {
    /// The name. Kafka requires UTF-8, which the builder checks and readers do not.
    pub name: Bytes,
    /// The value: arbitrary bytes, or none.
    pub value: Option<Bytes>,
}

/// A record with its offset.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct OffsetRecord {
    /// The record's offset in its partition.
    pub offset: u64,
    /// The record.
    pub record: Record,
}

impl Header {
    /// A header with a value.
    pub fn new(name: impl Into<Bytes>, value: impl Into<Bytes>) -> Header {
        Header { name: name.into(), value: Some(value.into()) }
    }

    /// Returns the name as text, with invalid UTF-8 replaced by U+FFFD.
    #[must_use]
    pub fn name_lossy(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.name)
    }
}

impl Record {
    /// The value of the last header called `name`, as Kafka's `lastHeader` chooses it.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&Bytes> {
        let last = self.headers.iter().rev().find(|header| header.name == name)?;
        last.value.as_ref()
    }
}

/// A record's timestamp and offset relative to its batch, as they are encoded.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Deltas {
    /// Relative to the batch's base timestamp, in milliseconds.
    pub(crate) timestamp_ms: i64,
    /// Relative to the base offset.
    pub(crate) offset: u32,
}

/// Returns the encoded size of `record` without its length prefix. Saturates instead of
/// overflowing, so that a limit check is safe.
pub(crate) fn body_bytes(record: &Record, deltas: Deltas) -> usize {
    let headers = record.headers.iter().fold(varint_of(record.headers.len()), |sum, header| {
        sum.saturating_add(field_bytes(Some(&header.name)))
            .saturating_add(field_bytes(header.value.as_ref()))
    });
    1_usize
        .saturating_add(varint::size_bytes(deltas.timestamp_ms))
        .saturating_add(varint::size_bytes(i64::from(deltas.offset)))
        .saturating_add(field_bytes(record.key.as_ref()))
        .saturating_add(field_bytes(record.value.as_ref()))
        .saturating_add(headers)
}

/// Bytes of the whole record, its length included, for a body of `body_bytes`.
pub(crate) fn size_bytes(body_bytes: usize) -> usize {
    body_bytes.saturating_add(varint_of(body_bytes))
}

/// Appends the record. The caller has checked that it fits into a batch.
pub(crate) fn write(record: &Record, deltas: Deltas, body_bytes: usize, out: &mut Vec<u8>) {
    write_count(body_bytes, out);
    let body_start = out.len();
    out.push(0); // attributes: none are defined
    varint::write(deltas.timestamp_ms, out);
    varint::write(i64::from(deltas.offset), out);
    write_field(record.key.as_ref(), out);
    write_field(record.value.as_ref(), out);
    write_count(record.headers.len(), out);
    for header in &record.headers {
        write_field(Some(&header.name), out);
        write_field(header.value.as_ref(), out);
    }
    assert_eq!(out.len() - body_start, body_bytes, "a record's size and its bytes disagree");
}

fn write_count(count: usize, out: &mut Vec<u8>) {
    varint::write(i64::try_from(count).expect("checked against the limit of a batch"), out);
}

fn write_field(field: Option<&Bytes>, out: &mut Vec<u8>) {
    match field {
        None => varint::write(-1, out),
        Some(bytes) => {
            write_count(bytes.len(), out);
            out.extend_from_slice(bytes);
        }
    }
}

fn field_bytes(field: Option<&Bytes>) -> usize {
    field.map_or(1, |bytes| bytes.len().saturating_add(varint_of(bytes.len())))
}

fn varint_of(count: usize) -> usize {
    i64::try_from(count).map_or(usize::MAX, varint::size_bytes)
}

/// A reader's position in the records of a batch.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ReadPosition {
    /// Byte offset of the next record.
    pub(crate) start: usize,
    /// Index of the next record.
    pub(crate) index: u32,
    /// The least offset delta of the next record.
    delta_min: u32,
    /// Number of headers in the earlier records.
    header_count: u32,
}

/// Reads and checks the record at `position`, and moves `position` to the next one.
#[inline]
pub(crate) fn read<'a>(
    batch: &BatchHeader,
    records: &'a [u8],
    position: &mut ReadPosition,
    on_header: impl FnMut(&'a [u8], Option<&'a [u8]>),
) -> Result<RecordView<'a>, RecordFault> {
    let mut cursor = Cursor { bytes: records, at: position.start, end: records.len() };
    let length = cursor.varint()?;
    let length = usize::try_from(length)
        .map_err(|_| RecordFault::Negative { field: "record length", value: length })?;
    cursor.end = cursor.reach(length)?;

    cursor.attributes()?;
    let base_timestamp_ms = batch.base_timestamp_ms;
    let delta_ms = cursor.varlong()?;
    let created_ms = base_timestamp_ms
        .checked_add(delta_ms)
        .ok_or(RecordFault::Timestamp { base_timestamp_ms, delta_ms })?;
    let offset_delta = cursor.varint()?;
    // The later records need their offsets too, so a batch without gaps allows one value.
    let delta_max = batch.last_offset_delta - (batch.record_count - position.index - 1);
    let delta = offset_delta.cast_unsigned();
    if !(position.delta_min..=delta_max).contains(&delta) {
        return Err(RecordFault::OffsetDelta { offset_delta, expected: position.delta_min });
    }
    let key = cursor.field("key length")?;
    let value = cursor.field("value length")?;
    let header_count = cursor.header_count(position.header_count)?;
    let headers = Headers::encoded(cursor.rest());
    cursor.headers(header_count, on_header)?;
    if cursor.at != cursor.end {
        return Err(RecordFault::BytesAfterFields { extra_bytes: cursor.end - cursor.at });
    }
    let offset = batch.base_offset + u64::from(delta);
    position.delta_min = delta + 1;
    position.start = cursor.end;
    position.index += 1;
    position.header_count += header_count;
    Ok(RecordView { offset, timestamp_ms: batch.timestamp_of(created_ms), key, value, headers })
}

/// Invariant: `at <= end <= bytes.len()`.
struct Cursor<'a> {
    bytes: &'a [u8],
    at: usize,
    end: usize,
}

impl<'a> Cursor<'a> {
    #[inline]
    fn rest(&self) -> &'a [u8] {
        &self.bytes[self.at..self.end]
    }

    /// Returns the position after `needed_bytes` more bytes, if there are that many.
    #[inline]
    fn reach(&self, needed_bytes: usize) -> Result<usize, RecordFault> {
        let actual_bytes = self.end - self.at;
        if needed_bytes > actual_bytes {
            return Err(RecordFault::Truncated { needed_bytes, actual_bytes });
        }
        Ok(self.at + needed_bytes)
    }

    /// Skips the attributes byte, which Kafka does not use.
    #[inline]
    fn attributes(&mut self) -> Result<(), RecordFault> {
        self.at = self.reach(1)?;
        Ok(())
    }

    #[inline]
    fn varint(&mut self) -> Result<i32, RecordFault> {
        let (value, taken) = varint::read_i32(self.rest())?;
        self.at += taken;
        Ok(value)
    }

    #[inline]
    fn varlong(&mut self) -> Result<i64, RecordFault> {
        let (value, taken) = varint::read_i64(self.rest())?;
        self.at += taken;
        Ok(value)
    }

    /// Reads a length-prefixed field; a length of -1 means null.
    #[inline]
    fn field(&mut self, name: &'static str) -> Result<Option<&'a [u8]>, RecordFault> {
        let length = self.varint()?;
        if length == -1 {
            return Ok(None);
        }
        let length = usize::try_from(length)
            .map_err(|_| RecordFault::Negative { field: name, value: length })?;
        let end = self.reach(length)?;
        let field = &self.bytes[self.at..end];
        self.at = end;
        Ok(Some(field))
    }

    #[inline]
    fn header_count(&mut self, header_count_before: u32) -> Result<u32, RecordFault> {
        let count = self.varint()?;
        let count = u32::try_from(count)
            .map_err(|_| RecordFault::Negative { field: "header count", value: count })?;
        if count > HEADERS_MAX - header_count_before.min(HEADERS_MAX) {
            return Err(RecordFault::TooManyHeaders { header_count_max: HEADERS_MAX });
        }
        Ok(count)
    }

    #[inline]
    fn headers(
        &mut self,
        count: u32,
        mut on_header: impl FnMut(&'a [u8], Option<&'a [u8]>),
    ) -> Result<(), RecordFault> {
        for _ in 0..count {
            let name = "header name length";
            let found = self.field(name)?;
            let name = found.ok_or(RecordFault::Negative { field: name, value: -1 })?;
            on_header(name, self.field("header value length")?);
        }
        Ok(())
    }
}
