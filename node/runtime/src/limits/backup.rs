//! Limits of tiered storage, backups and restores.

use std::time::Duration;

/// A remote segment ends with the block that reaches this size. Its leader has it in memory.
pub const REMOTE_SEGMENT_BYTES: u64 = 32 << 20;
/// Smaller segments are merged, so that a slow partition does not get one for each checkpoint.
pub const REMOTE_SEGMENT_BYTES_MIN: u64 = REMOTE_SEGMENT_BYTES / 4;
/// Retention drops whole segments, so a merged one spans at most this part of it.
pub const REMOTE_SEGMENT_RETENTION_DIVISOR: u64 = 8;
/// The checkpoints that one pass uploads, before other partitions get their turn.
pub const CHECKPOINTS_UPLOADED_AT_ONCE: u64 = 4;

/// The blocks and indexes of remote segments that a node keeps in memory.
pub const REMOTE_CACHE_BYTES: u64 = 128 << 20;
/// The blocks of one request of a scan, and how many such requests it is ahead.
pub const REMOTE_BLOCKS_AT_ONCE: usize = 16;
pub const REMOTE_READS_AHEAD: usize = 3;
/// Concurrent requests for blocks; the rest wait.
pub const REMOTE_READS_MAX: usize = 32;
/// How long a client's read waits for the store. The request goes on, and fills the cache.
pub const REMOTE_READ_WAIT: Duration = Duration::from_secs(2);
/// After a failed request, passes leave the store alone for this long.
pub const STORE_FAILURE_PAUSE: Duration = Duration::from_secs(2);
/// The lost segments that a partition remembers, and how often it looks for each again.
pub const LOST_SEGMENTS_MAX: usize = 64;
pub const LOST_SEGMENT_PAUSE: Duration = Duration::from_secs(10);
/// The least time for each request of a scrub of the store.
pub const STORE_SCRUB_REQUEST: Duration = Duration::from_millis(20);
/// How long the first appends of a node wait to learn whether its cluster is fenced.
pub const FENCE_CHECK_WITHIN: Duration = Duration::from_secs(1);
/// How long the check of a new `object.store.url` may take.
pub const STORE_PROBE_WITHIN: Duration = Duration::from_secs(5);

/// The first pause before a round that was asked for or must be repeated. It doubles.
pub const BACKUP_PAUSE_MIN: Duration = Duration::from_millis(100);
/// An idle cluster writes a manifest this often.
pub const BACKUP_IDLE_MS: u64 = 60_000;
/// A node that has more to upload leaves it to the next round.
pub const BACKUP_UPLOAD_WITHIN: Duration = Duration::from_secs(60);
/// Groups whose ends a node confirms at a time, and how long each may take.
pub const BACKUP_MARKS_AT_ONCE: usize = 64;
pub const BACKUP_MARK_WITHIN: Duration = Duration::from_secs(2);
/// The entries of one chunk.
pub const BACKUP_CHUNK_BYTES: usize = 4 << 20;
/// How long a deletion or an erasure waits for the backup at most, and then goes on without it.
pub const BACKUP_AWAITED: Duration = Duration::from_secs(3);
/// How long a pass waits for the backup of the entries that it will purge.
pub const BACKUP_AWAITED_BY_PASS: Duration = Duration::from_secs(10);
/// A table keeps this many entries for the backup; older ones are purged without regard to it.
pub const BACKUP_TABLE_ENTRIES_MAX: u64 = 2_000_000;
/// The times of entries that a node remembers below level 10.
pub const BACKUP_TIMES_MAX: usize = 500_000;
/// Rounds that fail for this long count as a failure of their job; an election takes less.
pub const BACKUP_FAILING_AFTER: Duration = Duration::from_secs(3);
/// A job that has failed runs again after its interval, or after this time if that is shorter.
pub const BACKUP_JOB_RETRY_MS: u64 = 60_000;
/// The gaps that the metadata keeps for a status without the store.
pub const BACKUP_GAPS_RECORDED_MAX: usize = 100;
/// A group gets a new base once its entries have this size, and that of its base.
pub const BACKUP_BASE_AFTER_BYTES: u64 = 4 << 20;
/// A group also gets one when its entries are this old, so that their objects can be deleted.
pub const BACKUP_BASE_AFTER_MS: u64 = 60 * 60 * 1_000;
/// A base above this size is made that much less often.
pub const BACKUP_LARGE_BASE_BYTES: u64 = 128 << 20;
pub const BACKUP_LARGE_BASE_FACTOR: u64 = 24;
/// Bases that a node uploads at a time.
pub const BACKUP_BASES_AT_ONCE: usize = 2;
/// Old objects are deleted after this part of the window, and at least this often.
pub const BACKUP_COLLECT_DIVISOR: u64 = 4;
pub const BACKUP_COLLECT_MS_MAX: u64 = 6 * 60 * 60 * 1_000;

/// Replicas that a node fills from a backup at a time.
pub const RESTORED_REPLICAS_AT_ONCE: usize = 16;
/// How long a call waits for a restore to end, before it answers with the progress.
pub const RESTORE_POLL: Duration = Duration::from_millis(500);
/// A restore that has not begun stops if nobody has asked for its progress for this long.
pub const RESTORE_ABANDONED_AFTER: Duration = Duration::from_secs(30);
/// How often a restore checks its objects again while a replica can't read one.
pub const RESTORE_RECHECK: Duration = Duration::from_secs(5);
/// The idempotency keys that a restore sends to the coordinators at a time.
pub const RESTORED_KEYS_AT_ONCE: usize = 256;
