//! Limits on the work that all Raft groups of a node make together, so that a failure that affects
//! thousands of them never causes more work than the node finishes.

use std::time::Duration;

/// Tasks of Raft groups in tokio's run queue, for each worker thread: some tenths of a millisecond.
pub const RUNNABLE_TASKS_PER_WORKER: usize = 32;
/// One of this many tasks is of a normal group even if urgent ones wait, so that none starves.
pub const NORMAL_TASK_EVERY: u32 = 4;

/// Unacknowledged appends of one group to one follower.
pub const APPENDS_IN_FLIGHT_MAX: usize = 16;
/// Unacknowledged appends to one node from all groups that are catching up there.
pub const CATCH_UP_APPENDS_MAX: usize = 32;
/// How long such a group may take to read its entries before it loses its permit.
pub const CATCH_UP_READ_WITHIN: Duration = Duration::from_millis(500);
/// Bytes of appends queued for one node at which all groups count as catching up.
pub const PEER_QUEUE_BYTES_MAX: usize = 16 << 20;
/// Timeout of an append to a node that responds to other requests.
pub const BUSY_PEER_APPEND_TIMEOUT: Duration = Duration::from_secs(30);
/// Requests of one Raft stream that a node serves at a time; at the limit, the stream is not read.
pub const RAFT_REQUESTS_SERVED_MAX: usize = 16_384;
/// Requests in one unary call to a node of an older release.
pub const UNARY_BATCH_MAX: usize = 256;
/// Such calls in flight on one connection.
pub const UNARY_BATCHES_IN_FLIGHT_MAX: usize = 16;
/// The first pause before a failed replication stream is opened again.
pub const REPLICATION_BACKOFF: Duration = Duration::from_millis(100);
/// The first wait of a replication stream for a node that is down. It ends when the node is back.
pub const DOWN_NODE_WAIT: Duration = Duration::from_secs(1);
/// How often those two waits double.
pub const REPLICATION_DOUBLINGS: u32 = 4;

/// Elections that one node has started and that are not decided yet.
pub const ELECTIONS_AT_ONCE: usize = 128;
/// How long an undecided election counts towards that limit.
pub const ELECTION_COUNTED_FOR: Duration = Duration::from_millis(500);
/// How much longer a second candidate waits for each leaderless group, since the first may be
/// working through them all.
pub const ELECTION_SPREAD_PER_GROUP: Duration = Duration::from_millis(5);
/// Leaders of one node that confirm their leadership for a write at the same time.
pub const QUORUM_CHECKS_AT_ONCE: usize = 256;
/// The longest interval between two attempts of one leader.
pub const QUORUM_RETRY_MAX: Duration = Duration::from_millis(320);
/// A node sends the Raft heartbeats of one group in this time, on average, however many are active.
pub const HEARTBEAT_SPACING: Duration = Duration::from_millis(2);
/// The least pause between two failover checks, for each local replica.
pub const FAILOVER_PAUSE_PER_GROUP: Duration = Duration::from_micros(20);

/// Bytes of stored and applied entries that all groups together keep in memory.
pub const TAILS_BYTES_MAX: usize = 64 << 20;
/// What each group may keep beyond that limit, until it is quiesced.
pub const TAIL_BYTES_MIN: usize = 8 << 10;

/// Lines that one statement logs in [`LOG_INTERVAL`]; further ones are only counted.
pub const LOG_LINES_PER_STATEMENT_MAX: u64 = 20;
/// See [`LOG_LINES_PER_STATEMENT_MAX`].
pub const LOG_INTERVAL: Duration = Duration::from_secs(10);
