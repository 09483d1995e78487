//! The limits of reads: their memory, and the work for one response.

use std::time::Duration;

/// Bytes of records that all of a node's unsent responses may hold (64 MiB). Each is copied once,
/// so the process uses up to twice that.
pub const READ_MEMORY_BYTES: usize = 64 << 20;
/// Extra memory for small responses (16 MiB), so that tailing consumers don't queue behind those
/// that catch up.
pub const READ_MEMORY_SMALL_BYTES: usize = 16 << 20;
/// The size up to which a response counts as small.
pub const SMALL_ANSWER_BYTES_MAX: usize = 256 << 10;
/// Concurrent large responses of one connection, so that one client can't fill the queue.
pub const LARGE_ANSWERS_PER_CONNECTION_MAX: usize = 8;
/// With more bytes than this in other responses, the node is busy and reads on the blocking pool.
pub const READ_MEMORY_BUSY_BYTES: usize = 4 << 20;
/// Threads for reads on a busy node. Each retains the memory of its last reads for a while.
pub const BUSY_DISK_READS_MAX: usize = 16;
/// With more bytes than this in large responses, freed memory returns to the system at once.
pub const READ_MEMORY_HEAVY_BYTES: u64 = 16 << 20;
/// How often that threshold is checked.
pub const READ_MEMORY_POLL: Duration = Duration::from_millis(100);
/// How long memory keeps being returned at once after the threshold was last exceeded.
pub const READ_MEMORY_HEAVY_LASTS: Duration = Duration::from_secs(2);
/// How long a Kafka fetch or a stream waits for memory, and a Kafka client's search by time runs.
/// Kafka clients give up after 30 s.
pub const READ_WAIT_MAX: Duration = Duration::from_secs(20);

/// While other reads wait for memory, a client must receive this many bytes of its response in
/// [`ANSWER_STALL_MAX`]: about 1 Mbit/s.
pub const ANSWER_STEP_BYTES: usize = 256 << 10;
/// See [`ANSWER_STEP_BYTES`]. Half of the time for which a gRPC call waits for memory.
pub const ANSWER_STALL_MAX: Duration = Duration::from_secs(2);
/// How often a stalled response checks whether other reads are waiting.
pub const ANSWER_STALL_POLL: Duration = Duration::from_millis(250);
/// Bytes of a response that are handed to HTTP/2 at once. They can't be freed until they are sent.
pub const ANSWER_CHUNK_BYTES: usize = 64 << 10;
/// Read-ahead data for a Kafka consumer is dropped after this long.
pub const KAFKA_AHEAD_KEPT: Duration = Duration::from_secs(1);

/// Batches with repeated event ids in one read. Each is decompressed and encoded again.
pub const DEDUPLICATED_BATCHES_PER_READ_MAX: usize = 16;
/// Decompressed bytes after which a read by key or an event search returns a partial result.
pub const DECODED_BYTES_PER_ANSWER_MAX: usize = 64 << 20;
/// Partitions of one Kafka request whose offsets are looked up at once.
pub const OFFSET_LOOKUPS_AT_ONCE: usize = 256;
/// Bytes that searches by time scan before the replica stores the time ranges that they found.
pub const TIME_RANGES_UNSTORED_BYTES_MAX: u64 = 1 << 20;
