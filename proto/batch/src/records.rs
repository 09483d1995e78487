//! Decodes a batch: verifies the checksum, then reads the records in order.
//!
//! Uncompressed records share the batch's memory. Allocation follows the bytes actually present,
//! never a count that the batch claims.

use bytes::Bytes;

use crate::codec;
use crate::error::BatchError;
use crate::header::{BatchHeader, HEADER_BYTES};
use crate::limits::DECOMPRESSED_BYTES_MAX;
use crate::record::{self, Header, OffsetRecord, ReadPosition, Record};
use crate::stored::verify;
use crate::view::{RecordView, Views};

/// Checks `batch` as [`verify`] does, and returns an iterator over its records.
///
/// A fetch from the middle of a batch returns the whole batch; skip the earlier records.
///
/// # Errors
/// The errors of [`verify`], and records that cannot be decompressed.
pub fn records(batch: Bytes) -> Result<Records, BatchError> {
    records_within(batch, DECOMPRESSED_BYTES_MAX)
}

/// As [`records`], but compressed records may expand to `bytes_max` bytes only.
///
/// # Errors
/// As [`records`].
pub fn records_within(batch: Bytes, bytes_max: usize) -> Result<Records, BatchError> {
    let header = verify(&batch)?;
    let bytes_max = bytes_max.min(DECOMPRESSED_BYTES_MAX);
    let body = if header.is_control() {
        Bytes::new()
    } else {
        codec::decompress(header.compression, batch.slice(HEADER_BYTES..), bytes_max)?
    };
    Ok(Records { header, body, next: ReadPosition::default(), failed: false })
}

/// Decodes all records of `batch`. The format's limits bound the memory that this takes.
///
/// # Errors
/// The first defect of the batch or of a record; then no record is returned.
pub fn decode(batch: Bytes) -> Result<Vec<OffsetRecord>, BatchError> {
    records(batch)?.collect()
}

/// The records of one batch; see [`records`]. Ends after the first error.
#[derive(Debug, Clone)]
pub struct Records {
    header: BatchHeader,
    body: Bytes,
    next: ReadPosition,
    failed: bool,
}

impl Records {
    /// The header of the batch.
    #[must_use]
    pub fn header(&self) -> &BatchHeader {
        &self.header
    }

    /// Iterates over the records without copying. Several times faster if most are skipped.
    #[must_use]
    pub fn views(&self) -> Views<'_> {
        Views::new(&self.header, &self.body)
    }

    /// Validates all records as iterating does, without allocating, and passes each to `visit`.
    ///
    /// # Errors
    /// The first error that iterating would return.
    #[inline]
    pub fn validate(&self, mut visit: impl FnMut(RecordView<'_>)) -> Result<(), BatchError> {
        let mut position = ReadPosition::default();
        for index in 0..self.header.record_count {
            let read = record::read(&self.header, &self.body, &mut position, |_, _| {});
            visit(read.map_err(|fault| BatchError::Record { index, fault })?);
        }
        match self.body.len() - position.start {
            0 => Ok(()),
            extra_bytes => Err(BatchError::BytesAfterRecords { extra_bytes }),
        }
    }

    /// The size that the batch would have without compression.
    #[must_use]
    pub fn plain_bytes(&self) -> usize {
        HEADER_BYTES + self.body.len()
    }

    /// The encoded records, of which every view is a slice.
    pub(crate) fn body(&self) -> &[u8] {
        &self.body
    }
}

impl Iterator for Records {
    type Item = Result<OffsetRecord, BatchError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        let index = self.next.index;
        if index == self.header.record_count {
            let extra_bytes = self.body.len() - self.next.start;
            self.failed = extra_bytes > 0;
            return self.failed.then_some(Err(BatchError::BytesAfterRecords { extra_bytes }));
        }
        let body = &self.body;
        let share = |part: &[u8]| body.slice_ref(part);
        // Grow as headers are read, so that a claimed count alone allocates nothing.
        let mut headers = Vec::new();
        let read = record::read(&self.header, body, &mut self.next, |name, value| {
            headers.push(Header { name: share(name), value: value.map(share) });
        });
        self.failed = read.is_err();
        Some(match read {
            Ok(RecordView { offset, timestamp_ms, key, value, .. }) => {
                let key = key.map(share);
                let value = value.map(share);
                Ok(OffsetRecord { offset, record: Record { timestamp_ms, key, value, headers } })
            }
            Err(fault) => Err(BatchError::Record { index, fault }),
        })
    }
}

impl std::iter::FusedIterator for Records {}
