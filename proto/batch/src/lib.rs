//! The record batch: Kafka's version 2 layout, read and written byte for byte.
//!
//! A batch is the unit of append. It is made by the producer, stored as it came and handed to
//! consumers unchanged but for its place (base offset and leader epoch), so that the producer's
//! checksum holds to the end. `docs/formats/record-batch.md` has the grammar and worked bytes.
//!
//! - `header`: what a node reads of a batch; `stored`: check, place and split without opening;
//! - `record`, `varint`: one record and its bytes; `codec`: compression within limits;
//! - `builder`: records to a batch; `records`: a batch to records;
//! - `view`: records read in place; `thinned`: a batch without some of its records;
//! - `envelope`: the headers that make a record an event;
//! - `partitioner`: which partition a key belongs to;
//! - `limits`: every bound; `error`: every refusal.
//!
//! Everything here is a pure function of its arguments. No input, however made, makes a reader
//! panic or allocate beyond the limits.

#![warn(missing_docs)]

mod builder;
mod codec;
mod envelope;
mod error;
mod header;
mod limits;
mod partitioner;
mod record;
mod records;
mod stored;
mod thinned;
mod varint;
mod view;

pub use builder::{BatchBuilder, BuildError, PushError};
pub use envelope::{Envelope, names};
pub use error::{BatchError, RecordFault};
pub use header::{
    BatchHeader, CHECKSUM_START, Compression, HEADER_BYTES, LENGTH_PREFIX_BYTES, ProducerIdentity,
    SEQUENCE_MAX, sequence_add,
};
pub use limits::{
    BATCH_BYTES_MAX, DECOMPRESSED_BYTES_MAX, HEADERS_MAX, RECORD_BYTES_MIN, RECORDS_MAX,
};
pub use partitioner::{partition_of_key, partition_of_key_crc32};
pub use record::{Header, OffsetRecord, Record};
pub use records::{Records, decode, records, records_within};
pub use stored::{
    Batches, content, patch, split, verify, with_log_append_time, with_max_timestamp,
};
pub use thinned::without;
pub use view::{Headers, RecordView, Views};
