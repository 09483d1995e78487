//! The bounds of filters, event indexes and unique ids.

use std::time::Duration;

/// Of the log, for a filter or an index: it stays in the processor's cache.
pub const SCANNED_BYTES_AT_ONCE: usize = 1 << 20;

/// Steps after which a read through a filter answers with what it has: about 20 ms.
pub const SELECT_STEPS_MAX: usize = 2_000_000;

/// One record that is taken out of its batch; it fits a message.
pub const PICKED_BYTES_MAX: usize = 40 << 20;

/// Checked filters that a node keeps. Most take a few kilobytes.
pub const FILTERS_KEPT_MAX: usize = 128;

/// Threads that run filters, and threads that make indexes.
pub const FILTERS_AT_WORK_MAX: usize = 8;
/// See [`FILTERS_AT_WORK_MAX`].
pub const INDEXERS_AT_WORK_MAX: usize = 2;

/// A request with a filter or a search.
pub const EVENTS_REQUEST_BYTES_MAX: usize = 1 << 20;

/// Values of one search.
pub const FIND_TERMS_MAX: usize = 1_000;

/// Events that one search reads; each may cost an entry.
pub const FOUND_EVENTS_MAX: usize = 256;

/// Between two stretches of [`SCANNED_BYTES_AT_ONCE`] while no search waits, so that an index
/// follows up to 20 MB of appends a second and falls behind more.
pub const EVENT_INDEX_PAUSE: Duration = Duration::from_millis(40);

/// Before an indexer reads an entry again that it could not read.
pub const EVENT_INDEX_RETRY: Duration = Duration::from_millis(200);

/// Postings of one partition that wait in memory: 512 KiB.
pub const EVENT_POSTINGS_FRESH_MAX: usize = 65_536;

/// Of each run. One step of a merge then outweighs what one stretch of the log adds.
pub const EVENT_PAGES_MERGED_AT_ONCE: usize = 128;

/// Records of a batch with unique ids. With the hashes of ids and keys it still fits an entry.
pub const UNIQUE_RECORDS_MAX: u32 = 250_000;
const _: () = assert!(
    quipu_batch::BATCH_BYTES_MAX + 32 * UNIQUE_RECORDS_MAX as usize + (64 << 10)
        <= node_core::limits::ENTRY_BYTES_MAX
);
