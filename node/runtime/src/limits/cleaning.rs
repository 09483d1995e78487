//! Limits of compaction, erasure, scrubbing and proofs.

use std::time::Duration;

use node_core::limits::BLOCK_RECORDS_MAX;

/// A block ends with the batch that reaches this size before compression, or this many records.
/// It is one Raft entry, behind which appends wait, and a read by key loads all of it.
pub const BLOCK_PLAIN_BYTES: usize = 256 << 10;
pub const BLOCK_RECORDS: usize = BLOCK_RECORDS_MAX / 2;

/// The keys that one pass compacts. Their map takes 50 MB.
pub const COMPACTED_KEYS_MAX: usize = 2_500_000;

/// The health check names a background job that has failed for this long.
pub const JOB_FAILING_AFTER: Duration = Duration::from_secs(5 * 60);
/// A background job logs at most one failure in this time.
pub const JOB_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How often the cleaner, the scrubber and the erasures look for work.
pub const CLEANER_INTERVAL: Duration = Duration::from_secs(1);
/// What each replica of the node adds to that.
pub const CLEANER_INTERVAL_EACH: Duration = Duration::from_millis(1);
/// How long a pass waits for open transactions, before other partitions get their turn.
pub const CLEANER_STABLE_WAIT: Duration = Duration::from_millis(500);
/// How long a pass waits for live followers. One that is slower then needs a snapshot.
pub const CLEANER_FOLLOWER_WAIT: Duration = Duration::from_secs(10);
/// The pause after a pass or a sweep that failed, as a multiple of the time that it took.
pub const CLEANER_RETRY_FACTOR: u32 = 2;
/// The pause after a step of a compaction while clients append, as a multiple of the step's time.
pub const CLEANER_PAUSE_FACTOR: u32 = 4;
/// The bytes that a compaction reads without a pause for each appended byte. At the default dirty
/// ratio it reads the new records twice and as many old ones once.
pub const CLEANER_READS_PER_APPEND: u64 = 4;
/// The concurrent reads of a compaction while no client appends, and their size.
pub const CLEANER_IDLE_READS: usize = 4;
pub const CLEANER_IDLE_READ_BYTES: usize = 1 << 20;
/// A step ends with the batch that has this many records. Small records gain nothing from more
/// reads, and each thread would keep memory for them.
pub const CLEANER_STEP_RECORDS: u64 = 8_192;
/// Blocks that one command of retention drops.
pub const BLOCKS_DROPPED_MAX: usize = 4_096;

/// Erasures wait for this part of their time, so that many share a pass and a sweep.
pub const ERASURE_PASS_DIVISOR: u64 = 8;
pub const ERASURE_SWEEP_DIVISOR: u64 = 2;
/// How often a node deletes the invalid files of SQL's columnar copy, besides after each sweep.
pub const SQL_COPY_COLLECTION_INTERVAL: Duration = Duration::from_secs(60);
/// A pass begins earlier once a partition hides this many keys.
pub const ERASED_KEYS_MAX: usize = 1_000;
/// How often an erasure or a proof checks whether it can be answered.
pub const INTEGRITY_POLL: Duration = Duration::from_millis(50);
/// Partitions that one node's report names for each topic or erasure.
pub const REPORTED_PARTITIONS_MAX: usize = 10;

/// How long a Kafka fetch looks for the next record of a partition, behind removed ones.
pub const KAFKA_GAP_SKIPPED_WITHIN: Duration = Duration::from_secs(1);

/// Topics whose verification a node queues or remembers.
pub const VERIFICATIONS_MAX: usize = 100;
/// Findings that wait to be stored as events. Further ones are only logged and counted.
pub const FINDINGS_WAITING_MAX: usize = 10_000;
/// How long health mentions a repair.
pub const REPAIR_MENTIONED: Duration = Duration::from_secs(24 * 60 * 60);
/// A scrub leaves a replica after this many entries that it could not repair.
pub const SCRUB_FAILURES_MAX: usize = 3;
/// The first wait before a replica that a scrub could not repair is scrubbed again.
pub const SCRUB_RETRY: Duration = Duration::from_secs(5);
