//! The bounds of decompressing, parsing and validating record batches.

/// A small batch has at most so many bytes after decompression (4 MiB): some milliseconds of work.
pub const SMALL_BATCH_PLAIN_BYTES_MAX: usize = 4 << 20;
/// Threads that decode small batches. Together they hold 32 MiB of records.
pub const SMALL_BATCHES_AT_WORK_MAX: usize = 8;
/// Threads that decode all other batches. Together they hold 128 MiB of records.
pub const LARGE_BATCHES_AT_WORK_MAX: usize = 2;
