//! The limits of decompressing, parsing and validating record batches.

use std::time::Duration;

/// The largest decompressed size of a batch that counts as small (4 MiB). Decoding it takes a few
/// milliseconds.
pub const SMALL_BATCH_PLAIN_BYTES_MAX: usize = 4 << 20;
/// Threads that decode small batches. Together they hold 32 MiB of records.
pub const SMALL_BATCH_THREADS_MAX: usize = 8;
/// Threads that decode all other batches. Together they hold 128 MiB of records.
pub const LARGE_BATCH_THREADS_MAX: usize = 2;

/// Uncompressed batches of one request that are validated on the request's own thread (256 KiB).
/// That costs about as much as their checksums, and less than changing threads.
pub const REQUEST_INLINE_BYTES_MAX: usize = 256 << 10;
/// Once the batches of one request have expanded to this (256 MiB), the rest get OVERLOADED and are
/// sent again. Kafka's clients send requests of 1 MiB unless told otherwise.
pub const REQUEST_PLAIN_BYTES_MAX: usize = 256 << 20;
/// The most invalid records that the error for a rejected batch lists.
pub const INVALID_RECORDS_LISTED_MAX: usize = 10_000;
/// Limits the uncompressed size of a batch in a topic with `ids=unique` (8 MiB), unless the topic
/// allows larger batches. Readers may get it uncompressed once its duplicates are removed.
pub const UNIQUE_PLAIN_BYTES_MAX: usize = 8 << 20;
/// Minimum interval, for each partition, between two warnings that a producer sends keys to the
/// wrong partition.
pub const MISPLACED_KEYS_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Limits the (Kafka producer, partition) pairs whose oldest unacknowledged batch a node tracks (15
/// MB). Tracking keeps a new producer's second batch from overtaking a retry of its first.
pub const UNACKNOWLEDGED_MAX: usize = 100_000;
/// An unacknowledged batch that is not resent for this long counts as abandoned: Java's
/// `delivery.timeout.ms`.
pub const UNACKNOWLEDGED_KEPT: Duration = Duration::from_secs(120);
