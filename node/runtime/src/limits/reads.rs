//! The bounds of reads: their memory, and the work for one answer.

use std::time::Duration;

/// Bytes of records that all answers of a node hold until they are written (64 MiB). Each is copied
/// once, so the process takes up to twice that.
pub const READ_MEMORY_BYTES: usize = 64 << 20;
/// Extra memory for small answers (16 MiB), so that consumers at the end of a log don't queue
/// behind those that catch up.
pub const READ_MEMORY_SMALL_BYTES: usize = 16 << 20;
/// Bytes of a small answer.
pub const SMALL_ANSWER_BYTES_MAX: usize = 256 << 10;
/// Larger answers of one connection at once, so that one client can't fill the queue.
pub const LARGE_ANSWERS_PER_CONNECTION_MAX: usize = 8;
/// With more bytes than this in other answers, the node is busy, and reads on threads of a pool.
pub const READ_MEMORY_BUSY_BYTES: usize = 4 << 20;
/// Threads of that pool. Each keeps the memory of its last reads for a while.
pub const BUSY_DISK_READS_MAX: usize = 16;
/// With more bytes than this in large answers, freed memory returns to the system at once.
pub const READ_MEMORY_HEAVY_BYTES: u64 = 16 << 20;
/// Between two checks of that.
pub const READ_MEMORY_POLL: Duration = Duration::from_millis(100);
/// For so long after the last check that found it so.
pub const READ_MEMORY_HEAVY_LASTS: Duration = Duration::from_secs(2);
/// How long a Kafka fetch or a stream waits for memory, and a Kafka client's search by time runs.
/// Kafka clients give up after 30 s.
pub const READ_WAIT_MAX: Duration = Duration::from_secs(20);

/// While other reads wait for memory, a client must take this many bytes of its answer in
/// [`ANSWER_STALL_MAX`]: about 1 Mbit/s.
pub const ANSWER_STEP_BYTES: usize = 256 << 10;
/// See [`ANSWER_STEP_BYTES`]. Half of the time for which a gRPC call waits for memory.
pub const ANSWER_STALL_MAX: Duration = Duration::from_secs(2);
/// Between two checks whether a stalled answer keeps other reads waiting.
pub const ANSWER_STALL_POLL: Duration = Duration::from_millis(250);
/// Bytes of an answer that are handed to HTTP/2 at once. They can't be freed until they are sent.
pub const ANSWER_CHUNK_BYTES: usize = 64 << 10;
/// What was read ahead for a Kafka consumer is dropped after this long.
pub const KAFKA_AHEAD_KEPT: Duration = Duration::from_secs(1);

/// Batches with repeated event ids in one read. Each is decompressed and encoded again.
pub const THINNED_BATCHES_PER_READ_MAX: usize = 16;
/// Decompressed bytes after which a read by key or a search for events answers with what it has.
pub const DECODED_BYTES_PER_ANSWER_MAX: usize = 64 << 20;
/// Partitions of one Kafka request whose offsets are looked up at once.
pub const OFFSET_LOOKUPS_AT_ONCE: usize = 256;
/// Bytes that searches by time read before the replica stores what they have found.
pub const TIME_RANGES_UNSTORED_BYTES_MAX: u64 = 1 << 20;
