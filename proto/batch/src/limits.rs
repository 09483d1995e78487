//! The limits of the format, each with its unit and its reason.
//!
//! They belong to the format, not to a node's configuration: a node may allow less but never more,
//! because readers reject anything beyond them.

/// Greatest size of a whole batch as stored and sent, in bytes (32 MiB).
///
/// Chosen: one batch fits in one Raft entry and one gRPC message with room to spare.
/// Kafka's default is 1 MiB. Below feature level 5 no topic takes more than 8 MiB.
pub const BATCH_BYTES_MAX: usize = 32 * 1024 * 1024;

/// Greatest size of the records of one batch after decompression, in bytes (64 MiB).
///
/// Chosen: twice the largest batch. Decompression stops at this limit, so that a few kilobytes
/// cannot exhaust a reader's memory.
pub const DECOMPRESSED_BYTES_MAX: usize = 64 * 1024 * 1024;

/// Greatest number of records in one batch.
///
/// Chosen: 8 MiB of records of 32 bytes. A reader that collects them all spends about
/// 27 MiB on the records themselves.
pub const RECORDS_MAX: u32 = 262_144;

/// Greatest number of record headers in one batch, summed over its records.
///
/// Chosen: an empty header takes 2 bytes on the wire and about 64 in memory; this keeps what a
/// reader spends on them below 64 MiB.
pub const HEADERS_MAX: u32 = 1_048_576;

/// Smallest size of one record in bytes: its length, attributes, two deltas, two lengths and the
/// header count, a byte each.
pub const RECORD_BYTES_MIN: usize = 7;

const _: () = assert!(DECOMPRESSED_BYTES_MAX >= BATCH_BYTES_MAX);
