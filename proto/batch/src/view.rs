//! Zero-copy record views, for filters and indexes, which skip most of what they read.
//!
//! Nothing is copied or allocated, and headers are parsed lazily. So a view does not detect every
//! defect that `records` does: iterating over malformed headers simply stops at the defect.

use bytes::Bytes;

use crate::error::{BatchError, RecordFault};
use crate::header::BatchHeader;
use crate::limits::HEADERS_MAX;
use crate::record::{Header, Record};
use crate::varint;

/// A record that borrows its bytes.
#[derive(Debug, Clone, Default)]
pub struct RecordView<'a> {
    /// The record's offset in its partition.
    pub offset: u64,
    /// Milliseconds since 1970 by the producer's clock, or the leader's if it stamped the batch.
    pub timestamp_ms: i64,
    /// The key. An empty key counts as a key.
    pub key: Option<&'a [u8]>,
    /// The payload.
    pub value: Option<&'a [u8]>,
    /// The headers, in the producer's order. Names may repeat.
    pub headers: Headers<'a>,
}

/// An iterator over the names and values of a record's headers, encoded or already decoded.
#[derive(Debug, Clone, Default)]
pub struct Headers<'a> {
    encoded: Rest<'a>,
    listed: &'a [Header],
}

/// The records of one batch. Ends after the first error.
#[derive(Debug, Clone)]
pub struct Views<'a> {
    header: &'a BatchHeader,
    rest: Rest<'a>,
    index: u32,
}

/// Bytes that are not read yet.
#[derive(Debug, Clone, Copy, Default)]
struct Rest<'a>(&'a [u8]);

impl RecordView<'_> {
    /// Copies the record, so that it does not keep the rest of the batch in memory.
    #[must_use]
    pub fn to_record(&self) -> Record {
        let copy = Bytes::copy_from_slice;
        let encoded = copy(self.headers.encoded.0);
        let share = |part| encoded.slice_ref(part);
        let headers = Headers { encoded: Rest(&encoded), listed: &[] }.zip(0..HEADERS_MAX);
        let headers =
            headers.map(|((name, value), _)| Header { name: share(name), value: value.map(share) });
        Record {
            timestamp_ms: self.timestamp_ms,
            key: self.key.map(copy),
            value: self.value.map(copy),
            headers: headers.chain(self.headers.listed.iter().cloned()).collect(),
        }
    }

    /// Returns the approximate size of the key, value and headers.
    #[must_use]
    #[inline]
    pub fn size_bytes(&self) -> usize {
        let length = |field: Option<&[u8]>| field.map_or(0, <[u8]>::len);
        length(self.key) + length(self.value) + self.headers.size_bytes()
    }
}

impl<'a> Headers<'a> {
    pub(crate) fn encoded(bytes: &'a [u8]) -> Self {
        Headers { encoded: Rest(bytes), listed: &[] }
    }

    /// The value of the last header called `name`, as [`Record::header`] chooses it.
    #[must_use]
    #[inline]
    pub fn get(&self, name: &str) -> Option<&'a [u8]> {
        self.clone().filter(|(found, _)| *found == name.as_bytes()).last()?.1
    }

    /// Returns the approximate size of the headers.
    #[must_use]
    #[inline]
    pub fn size_bytes(&self) -> usize {
        let bytes =
            |header: &Header| 2 + header.name.len() + header.value.as_ref().map_or(0, Bytes::len);
        self.encoded.0.len() + self.listed.iter().map(bytes).sum::<usize>()
    }
}

impl<'a> From<&'a [Header]> for Headers<'a> {
    fn from(listed: &'a [Header]) -> Self {
        Headers { encoded: Rest::default(), listed }
    }
}

impl<'a> Iterator for Headers<'a> {
    type Item = (&'a [u8], Option<&'a [u8]>);

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.encoded.0.is_empty() {
            let header = self.listed.split_off_first()?;
            return Some((&header.name, header.value.as_deref()));
        }
        Some((self.encoded.field().ok()??, self.encoded.field().ok()?))
    }
}

impl<'a> Views<'a> {
    pub(crate) fn new(header: &'a BatchHeader, body: &'a [u8]) -> Self {
        Views { header, rest: Rest(body), index: 0 }
    }

    #[inline]
    fn read(&mut self) -> Result<RecordView<'a>, RecordFault> {
        let mut record = Rest(self.rest.field()?.unwrap_or_default());
        let _attributes = record.take(1)?;
        let timestamp_ms = self.header.base_timestamp_ms.saturating_add(record.number()?);
        let timestamp_ms = self.header.timestamp_of(timestamp_ms);
        let offset_delta = record.number()?;
        let key = record.field()?;
        let value = record.field()?;
        let _header_count = record.number()?;
        let offset_delta = u32::try_from(offset_delta).ok().filter(|_| self.header.has_gaps());
        let offset = self.header.base_offset + u64::from(offset_delta.unwrap_or(self.index));
        let headers = Headers { encoded: record, listed: &[] };
        Ok(RecordView { offset, timestamp_ms, key, value, headers })
    }
}

impl<'a> Iterator for Views<'a> {
    type Item = Result<RecordView<'a>, BatchError>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let index = self.index;
        if index == self.header.record_count {
            return None;
        }
        let read = self.read();
        self.index = if read.is_ok() { index + 1 } else { self.header.record_count };
        Some(read.map_err(|fault| BatchError::Record { index, fault }))
    }
}

impl<'a> Rest<'a> {
    #[inline(always)]
    fn take(&mut self, needed_bytes: usize) -> Result<&'a [u8], RecordFault> {
        let short = RecordFault::Truncated { needed_bytes, actual_bytes: self.0.len() };
        self.0.split_off(..needed_bytes).ok_or(short)
    }

    #[inline(always)]
    fn number(&mut self) -> Result<i64, RecordFault> {
        // Fast paths: most numbers are lengths below 8,192, which are even in zigzag encoding.
        let (number, taken) = match *self.0 {
            [byte, ..] if byte & 0x81 == 0 => (i64::from(byte >> 1), 1),
            [low, high @ ..0x80, ..] if low & 1 == 0 => {
                (i64::from(high) << 6 | i64::from((low & 0x7f) >> 1), 2)
            }
            _ => varint::read_i64(self.0)?,
        };
        self.0 = &self.0[taken..];
        Ok(number)
    }

    /// Reads a length-prefixed field; a length of -1 means null.
    #[inline(always)]
    fn field(&mut self) -> Result<Option<&'a [u8]>, RecordFault> {
        match self.number()? {
            -1 => Ok(None),
            length => self.take(usize::try_from(length).unwrap_or(usize::MAX)).map(Some),
        }
    }
}
