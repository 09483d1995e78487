//! The limits of filters, event indexes and unique ids.

use std::time::Duration;

/// Bytes of the log that a filter or an indexer reads at once; they fit the processor's cache.
pub const SCANNED_BYTES_AT_ONCE: usize = 1 << 20;

/// Filters cache one pair of timestamps for at least this many bytes of records.
pub const TIME_BOUNDS_BYTES_MIN: u64 = 128 << 10;

/// Evaluation steps after which a filtered read returns a partial result: about 20 ms.
pub const SELECT_STEPS_MAX: usize = 2_000_000;

/// Size of one record copied out of its batch, so that it fits a message.
pub const PICKED_BYTES_MAX: usize = 40 << 20;

/// Compiled filters that a node caches. Most take a few kilobytes.
pub const FILTERS_KEPT_MAX: usize = 128;

/// Compiled conditions of the topic setting `accept` that a process caches.
pub const ACCEPTS_KEPT_MAX: usize = 512;

/// Steps that `accept` may take for a batch: more than for any one event, and an amount for each
/// uncompressed byte. A step takes some tens of nanoseconds.
pub const ACCEPT_STEPS_MIN: usize = 5_000_000;
pub const ACCEPT_STEPS_PER_BYTE: usize = 8;

/// Threads that evaluate filters.
pub const FILTER_THREADS_MAX: usize = 8;
/// Threads that build event indexes.
pub const INDEXER_THREADS_MAX: usize = 2;

/// Size of a request with a filter or a search.
pub const EVENTS_REQUEST_BYTES_MAX: usize = 1 << 20;

/// Terms in one search.
pub const FIND_TERMS_MAX: usize = 1_000;

/// Events that one search reads; each may require reading a whole entry.
pub const FOUND_EVENTS_MAX: usize = 256;

/// The indexer's pause between chunks of [`SCANNED_BYTES_AT_ONCE`] while no search waits. An index
/// thus keeps up with 20 MB of appends a second, and lags beyond that.
pub const EVENT_INDEX_PAUSE: Duration = Duration::from_millis(40);

/// The pause before an indexer retries an entry that it could not read.
pub const EVENT_INDEX_RETRY: Duration = Duration::from_millis(200);

/// Postings of one partition that wait in memory: 512 KiB.
pub const EVENT_POSTINGS_FRESH_MAX: usize = 65_536;

/// Pages of each run that one merge step reads: more than indexing one chunk of the log adds.
pub const EVENT_PAGES_MERGED_AT_ONCE: usize = 128;

/// Pages that one step reads for the summary of a run: 2 MiB.
pub const EVENT_PAGES_SUMMARIZED_AT_ONCE: usize = 512;

/// The largest run whose summary has a filter, of a byte for each posting. A larger one has most
/// tags anyway. Runs grow geometrically, so a replica's filters take a few times this size.
pub const TAG_FILTERED_POSTINGS_MAX: usize = 1 << 21;

/// Events in one page of a query by tags, and those that it looks up at once.
pub const TAG_PAGE_EVENTS_MAX: usize = 10_000;
pub const TAG_CANDIDATES_MAX: usize = 1_024;

/// Lookups of postings after which a query by tags returns to its caller: some milliseconds.
pub const TAG_JOIN_STEPS_MAX: usize = 100_000;

/// Events of one tag that a query reads before it also looks up their types in the index.
pub const TAG_UNTYPED_MAX: usize = 16;

/// The newest events that queries index themselves: 1 MiB of postings at most. If the indexer lacks
/// more, they wait for it, and look again after the interval.
pub const TAG_TAIL_EVENTS_MAX: u64 = 4_096;
pub const TAG_INDEX_POLL: Duration = Duration::from_millis(2);

/// Records of a batch with unique ids. With the hashes of ids and keys it still fits an entry.
pub const UNIQUE_RECORDS_MAX: u32 = 250_000;
const _: () = assert!(
    quipu_batch::BATCH_BYTES_MAX + 32 * UNIQUE_RECORDS_MAX as usize + (64 << 10)
        <= node_core::limits::ENTRY_BYTES_MAX
);

/// Bytes of a schema from a registry, with those that it references.
pub const SCHEMA_BYTES_MAX: usize = 2 << 20;
/// Schemas that one schema references, directly or not.
pub const SCHEMA_REFERENCES_MAX: usize = 100;

/// Schemas that a node caches, and the bytes of their texts.
pub const SCHEMAS_KEPT_MAX: usize = 2_000;
pub const SCHEMAS_KEPT_BYTES_MAX: usize = 16 << 20;

/// How long a node remembers that the registry lacks a schema.
pub const MISSING_SCHEMA_KEPT: Duration = Duration::from_secs(10);

/// For this long after an outage, a registry that lacks a schema may still be loading them.
pub const REGISTRY_LOADS_WITHIN: Duration = Duration::from_secs(60);

/// The time for fetching a schema with its references.
pub const SCHEMA_FETCH_WITHIN: Duration = Duration::from_secs(3);

/// After a failed fetch, calls get its error for this long instead of asking the registry.
pub const REGISTRY_RETRY_AFTER: Duration = Duration::from_secs(1);

/// Bytes of one Avro or Protobuf value as JSON.
pub const DECODED_VALUE_BYTES_MAX: usize = 32 << 20;

/// Size of a request to decode values.
pub const DECODE_REQUEST_BYTES_MAX: usize = 2 * quipu_event::ENCODED_BYTES_MAX;
