//! The record batch: Kafka's version 2 layout, read and written byte for byte.
//!
//! A batch is the unit of append. The producer builds it, and it is stored and served unchanged
//! except for its base offset and leader epoch, so the producer's checksum holds end to end.
//! `docs/formats/record-batch.md` has the grammar and an annotated example.
//!
//! - `header` parses the header; `stored` verifies, patches and splits batches without decoding.
//! - `record` and `varint` encode one record; `codec` compresses within limits.
//! - `builder` encodes records into a batch; `records` decodes them.
//! - `view` reads records without copying; `thinned` removes records from a batch.
//! - `sparse` builds the batches with gaps that compaction and erasure leave.
//! - `envelope` has the headers that make a record an event.
//! - `partitioner` maps a key to its partition.
//! - `limits` has all bounds, and `error` all decoding errors.
//!
//! Everything here is a pure function of its arguments. No input can make a reader panic or
//! allocate beyond the limits.

#![warn(missing_docs)]

mod builder;
mod codec;
pub mod conditions;
mod envelope;
mod error;
mod header;
mod limits;
mod partitioner;
mod record;
mod records;
pub mod sparse;
mod stored;
mod thinned;
pub mod transactional;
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
    Batches, content, edited, patch, split, verify, with_log_append_time, with_max_timestamp,
};
pub use thinned::without;
pub use view::{Headers, RecordView, Views};
