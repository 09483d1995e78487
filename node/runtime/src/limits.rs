//! Every size limit, timeout and interval of the process, with its unit and the reason for its
//! value.
//!
//! Work beyond a limit is rejected (OVERLOADED, INVALID_ARGUMENT), delayed or truncated, never
//! queued without bound. Limits of the batch format are in `quipu_batch`, and those that replicas
//! must agree on in `node_core::limits`. Configurable limits are in [`crate::config::NodeConfig`];
//! only their allowed ranges are here.

mod access;
mod admin;
mod backup;
mod cleaning;
mod events;
mod gateway;
mod keys;
mod latency;
mod operations;
mod order;
mod pacing;
mod reads;
mod records;
mod transactions;

use std::ops::RangeInclusive;
use std::time::Duration;

pub use self::access::*;
pub use self::admin::*;
pub use self::backup::*;
pub use self::cleaning::*;
pub use self::events::*;
pub use self::gateway::*;
pub use self::keys::*;
pub use self::latency::*;
pub use self::operations::*;
pub use self::order::*;
pub use self::pacing::*;
pub use self::reads::*;
pub use self::records::*;
pub use self::transactions::*;

use quipu_batch::BATCH_BYTES_MAX;
use quipu_proto::MESSAGE_BYTES_MAX;

// Allowed ranges of settings.

/// Greatest value of a setting in bytes (1 TiB): beyond what any node has, far below an overflow.
pub const SETTING_BYTES_MAX: u64 = 1 << 40;
/// Minimum budget for appends in flight, in bytes (24 MiB): three batches of 8 MiB. A larger append
/// counts as this much, so that it fits.
pub const APPEND_IN_FLIGHT_BYTES_MIN: u64 = 24 << 20;
/// Minimum disk reserve in bytes (16 MiB): writes that were already accepted must still fit.
pub const DISK_RESERVE_BYTES_MIN: u64 = 16 << 20;
/// Minimum size of the cache and of a write buffer (1 MiB). Smaller ones make thousands of files.
pub const STORAGE_BUFFER_BYTES_MIN: u64 = 1 << 20;
/// Election timeout in milliseconds. With less, a busy processor looks like a dead leader; with
/// more, a dead leader costs over a minute.
pub const ELECTION_TIMEOUT_MS: RangeInclusive<u64> = 100..=60_000;
/// Raft heartbeat interval in milliseconds. With less, heartbeats load even an idle cluster.
pub const HEARTBEAT_MS: RangeInclusive<u64> = 10..=10_000;
/// Minimum heartbeats per election timeout, so that two may be late or lost.
pub const HEARTBEATS_PER_ELECTION_TIMEOUT_MIN: u32 = 3;
/// `replace-after-ms`: up to a year, which in effect leaves replacements to the operator.
pub const REPLACE_AFTER_MS: RangeInclusive<u64> = 0..=365 * 86_400_000;
/// Addresses in `join`. One that responds is enough.
pub const JOIN_ADDRESSES_MAX: usize = 64;
/// Size of the configuration file (1 MiB), so that a wrong path is not read to its end.
pub const CONFIG_FILE_BYTES_MAX: u64 = 1 << 20;

// The process.

/// The open file limit that the process requests: 400 for RocksDB, 64 segments, and connections.
pub const OPEN_FILES_MAX: u64 = 65_536;

/// How long the allocator keeps freed memory. A group commit takes less time, and the next one
/// needs the same memory again. Longer saves little and retains more.
pub const FREED_MEMORY_KEPT: Duration = Duration::from_millis(300);

/// How long an idle blocking thread, and its memory, is kept. Threads take turns, so with tokio's
/// default of 10 s, one read a second would keep ten of them alive.
pub const IDLE_THREAD_KEPT: Duration = Duration::from_millis(1_500);
/// Time for transferring leaderships and closing the store at shutdown. Anything unfinished is
/// recovered as after a crash. Service managers wait longer (systemd: 90 s, Kubernetes: 30 s).
pub const STOP_WITHIN: Duration = Duration::from_secs(10);
/// How long a node that stops still tells Kafka clients the new leaders. Otherwise they reconnect,
/// and wait for 30 s if its address has vanished meanwhile, as a pod's does.
pub const STOP_LINGER: Duration = Duration::from_secs(1);

/// Time for requests in flight to complete when the node stops.
pub const CALLS_END_WITHIN: Duration = Duration::from_millis(200);
/// Interval and number of checks whether the store has closed at shutdown: 2 s in total.
pub const STORE_CLOSE_POLL: Duration = Duration::from_millis(10);
/// See [`STORE_CLOSE_POLL`].
pub const STORE_CLOSE_POLLS: usize = 200;

// Metrics and health over HTTP.

/// Concurrent connections; further ones are closed. A scraper uses one or two.
pub const HTTP_CONNECTIONS_MAX: usize = 64;
/// Timeout for a request's headers, and for an idle connection between requests.
pub const HTTP_HEAD_WITHIN: Duration = Duration::from_secs(90);
/// Files in the data directory that a scrape visits. With more, the reported size is too low.
pub const SCRAPE_FILES_MAX: usize = 100_000;

// Client requests.

/// Concurrent client requests over all connections; further ones get OVERLOADED. Enough for a
/// thousand consumers that each wait on ten partitions. Small Produce requests deep in a Kafka
/// connection's queue count only against that connection's limit.
pub const CALLS_AT_ONCE_MAX: usize = 10_000;
/// Open client streams (append, follow); further ones get OVERLOADED.
pub const STREAMS_OPEN_MAX: usize = 10_000;
/// Size of a consumer group request (6 MiB): 1,000 offsets with full metadata. A repeated field
/// can take forty times its encoded size in memory, so the limit is tight.
pub const GROUPS_REQUEST_BYTES_MAX: usize = 6 << 20;
/// Bytes of an administrative request (1 MiB).
pub const ADMIN_REQUEST_BYTES_MAX: usize = 1 << 20;
/// Size of an error message, which may quote the request. It is sent three times in HTTP headers,
/// of which a client accepts 16 KiB.
pub const ERROR_MESSAGE_BYTES_MAX: usize = 1_000;
/// Default timeout of a request. Below the client library's 5 s, so that the client gets the
/// reason.
pub const CALL_WITHIN: Duration = Duration::from_secs(4);
/// How long describing a topic waits for fresh metadata before it uses the local copy. A healthy
/// leader needs a few milliseconds; a failover must not wait for this.
pub const METADATA_FRESH_WITHIN: Duration = Duration::from_millis(100);
/// How often creating a topic checks whether its partitions have leaders.
pub const LEADERS_POLL: Duration = Duration::from_millis(20);
/// Minimum interval at which a bounded-staleness follow stream rechecks the replica's lag.
pub const FOLLOW_RECHECK_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// Partitions that one fetch of group offsets may name.
pub const GROUP_PARTITIONS_PER_FETCH_MAX: usize = 10_000;
/// Group names in one page of a listing.
pub const GROUPS_LISTED_MAX: usize = 10_000;
/// Timeout for looking up partition ends, to compute consumer lag and to check a commit. Longer
/// than an election, and also the most that a commit waits for one.
pub const POSITIONS_WITHIN: Duration = Duration::from_millis(1_000);
/// Partition ends looked up concurrently.
pub const POSITIONS_AT_ONCE: usize = 256;
/// Pending requests of one append stream; at the limit, the stream is not read.
pub const APPEND_STREAM_UNANSWERED_MAX: usize = 256;
/// Appends of one stream that are authorized and routed together; later ones begin another run.
pub const APPEND_RUN_MAX: usize = 64;
/// Pending requests of one read stream; at the limit, the stream is not read.
pub const READ_STREAM_UNANSWERED_MAX: usize = 256;
/// Default timeout of an append.
pub const APPEND_WITHIN_DEFAULT: Duration = Duration::from_secs(30);
/// Maximum timeout of an append, which holds its bytes in memory for that long.
pub const APPEND_WITHIN_MAX: Duration = Duration::from_secs(120);
/// Default size limit of a fetch (1 MiB).
pub const FETCH_BYTES_DEFAULT: usize = 1 << 20;
/// Maximum size limit of a fetch (8 MiB). At least one batch is always returned.
pub const FETCH_BYTES_MAX: usize = 8 << 20;
/// Maximum time that a fetch waits for data. Below the idle timeouts of proxies.
pub const FETCH_WAIT_MAX: Duration = Duration::from_secs(30);
/// How often a waiting linearizable or bounded fetch passes its read barrier again.
pub const FETCH_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Group offsets in one commit: more than a topic has partitions, so that a seek moves them all.
pub const GROUP_OFFSETS_PER_COMMIT_MAX: usize = node_core::limits::COMMIT_OFFSETS_MAX;
/// Size of the metadata text of a committed offset (4 KiB), as documented in the API.
pub const GROUP_OFFSET_METADATA_BYTES_MAX: usize = 4 << 10;

// A response may hold FETCH_BYTES_MAX plus one more batch.
const _: () = assert!(FETCH_BYTES_MAX + BATCH_BYTES_MAX < MESSAGE_BYTES_MAX);
const _: () = assert!(GROUP_OFFSETS_PER_COMMIT_MAX * 512 < GROUPS_REQUEST_BYTES_MAX);

// The log of a group.

/// Concurrent disk reads for clients, and as many again for Raft. Enough to keep any disk busy;
/// tokio has 512 blocking threads.
pub const DISK_READS_MAX: usize = 64;

/// Bytes of stored and applied entries that one group keeps in memory, so that tailing readers and
/// caught-up followers never read from disk.
pub const TAIL_BYTES_MAX: usize = 2 << 20;
/// The same limit as a number of entries.
pub const TAIL_ENTRIES_MAX: usize = 4_096;
/// Entries that one scan of the store reads.
pub const SCAN_ENTRIES_MAX: usize = 4_096;
/// Bytes of entries in one append to a follower; at least one entry is sent, whatever its size.
pub const REPLICATE_BYTES_MAX: usize = 1 << 20;
/// How long a damaged entry is requested from peers before it counts as lost: two seconds for a
/// hung peer, plus time for the others to elect a leader and commit it.
pub const REPAIR_WITHIN: Duration = Duration::from_secs(3);
/// The remaining wait once a peer has reported that it purged the entry.
pub const REPAIR_OF_PURGED_WITHIN: Duration = Duration::from_millis(500);
/// The pause between two repair requests to one peer.
pub const REPAIR_PAUSE: Duration = Duration::from_millis(100);
/// Timeout of one repair request, which is then retried.
pub const REPAIR_REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// Entries searched before a damaged, possibly uncommitted entry, for an intact one that shows
/// where this log diverges from the others.
pub const REPAIR_LOOK_BACK_MAX: u64 = 64;
/// Bytes of entries read ahead of applying them.
pub const APPLY_BYTES_MAX: usize = 2 << 20;
/// Entries in one append to a follower.
pub const REPLICATE_ENTRIES_MAX: u64 = 1_024;

// Between nodes.

/// Bytes of the largest message between nodes: one append, or a checkpoint.
pub const PEER_MESSAGE_BYTES_MAX: usize = 64 << 20;
const _: () =
    assert!(node_core::limits::ENTRY_BYTES_MAX + REPLICATE_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
const _: () = assert!(node_core::partition::CHECKPOINT_BYTES_MAX < PEER_MESSAGE_BYTES_MAX);
/// HTTP/2 window of one stream between nodes.
pub const PEER_STREAM_WINDOW_BYTES: u32 = 4 << 20;
/// HTTP/2 window of one connection between nodes.
pub const PEER_CONNECTION_WINDOW_BYTES: u32 = 16 << 20;
/// Size of an HTTP/2 frame that clients and nodes may send. Each frame is a system call on both
/// sides. With 1 KiB records, the default of 16 KiB costs the nodes a tenth more processor time.
pub const FRAME_BYTES_MAX: u32 = 64 << 10;
/// Raft heartbeats in one call from a node of an older release.
pub const HEARTBEATS_QUEUED_MAX: usize = 1_024;
/// A peer that does not acknowledge an append for this long counts as hung, and the stream is
/// closed.
pub const PEER_APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of one group's entries that a follower was sent but has not acknowledged.
pub const APPEND_STREAM_BYTES_MAX: usize = 8 << 20;
/// Bytes of one group's entries in a follower's memory at which it applies before it acknowledges.
pub const UNAPPLIED_BYTES_MAX: usize = APPEND_STREAM_BYTES_MAX + TAIL_BYTES_MAX;
/// Timeout for sending and installing a snapshot, which is then sent again.
pub const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(60);
/// What a Raft stream reads or writes in one system call, unless a message is larger.
pub const PEER_BUFFER_BYTES: usize = 64 << 10;
/// Timeout for connecting to a peer.
pub const CONNECT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// After a failed connect, calls other than node heartbeats fail fast for this long. Heartbeats
/// have the same interval, so a recovered node is noticed no later.
pub const CONNECT_BACKOFF: Duration = Duration::from_millis(100);
/// The same for calls that were queued behind the failed connect. Less than
/// [`NODE_HEARTBEAT_RETRY`], so that one attempt never fails two consecutive heartbeats.
pub const CONNECT_BACKOFF_QUEUED: Duration = Duration::from_millis(10);
/// Interval of pings on an idle connection; generous, since busy processors delay them.
pub const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of a ping, after which the connection is closed.
pub const KEEP_ALIVE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a commit notification to followers waits for an entry that would carry the commit index
/// anyway. Followers that are read lag by this much when no entries arrive.
pub const COMMIT_NOTICE_HELD: Duration = Duration::from_millis(50);
/// For this long after a read, a follower gets commit notices, and its group heartbeats.
pub const READER_COUNTED_FOR: Duration = Duration::from_secs(60);
/// For this long after a follower requests a read index, it is notified of commits at once.
pub const COMMIT_NOTICE_EAGER_FOR: Duration = Duration::from_secs(1);

// Kafka clients.

/// Connections of Kafka clients; further ones are closed at once.
pub const KAFKA_CONNECTIONS_MAX: usize = 10_000;
/// Bytes of one request (100 MiB): Kafka's own limit, which some producers fill under load.
pub const KAFKA_REQUEST_BYTES_MAX: usize = 100 << 20;
/// Memory allocated for a request before its body arrives; the buffer then grows with the data.
pub const KAFKA_REQUEST_PREALLOCATED_BYTES: usize = 64 << 10;
/// Topics, partitions and settings in one request, added up.
pub const KAFKA_REQUEST_ELEMENTS_MAX: usize = 200_000;
/// The same for a request that writes to partitions, each of which needs a task of a few kilobytes.
pub const KAFKA_REQUEST_WRITES_MAX: usize = 20_000;
/// Requests in flight on one connection. Idempotent producers send five at once.
pub const KAFKA_REQUESTS_IN_FLIGHT_MAX: usize = 16;
/// Small Produce requests that count as one of those. librdkafka sends one for each partition.
pub const KAFKA_SMALL_PRODUCES_PER_REQUEST: u16 = 16;
/// The largest such request, and the size of a connection's read and write buffers.
pub const KAFKA_SMALL_PRODUCE_BYTES: usize = 4 << 10;
/// An idle connection is closed gracefully after this long. Java clients close theirs after nine
/// minutes.
pub const KAFKA_IDLE_MAX: Duration = Duration::from_secs(10 * 60);
/// Timeout for receiving the rest of a request, and for sending a response.
pub const KAFKA_TRANSFER_MAX: Duration = Duration::from_secs(60);
/// The interval between two attempts to get a permit for a request.
pub const KAFKA_PERMIT_POLL: Duration = Duration::from_millis(20);
/// Fetches larger than this get no read-ahead. Most request 1 MiB.
pub const KAFKA_AHEAD_BYTES_MAX: usize = 4 << 20;
/// How long FindCoordinator waits for an election.
pub const KAFKA_COORDINATOR_WITHIN: Duration = Duration::from_secs(3);
/// Size at which a response about several groups includes no further group (16 MiB).
pub const KAFKA_GROUPS_ANSWER_BYTES_MAX: usize = 16 << 20;

/// How long a Metadata response waits for elections in progress.
pub const KAFKA_LEADERS_WITHIN: Duration = Duration::from_secs(2);

/// The interval between two checks of those elections.
pub const KAFKA_LEADERS_POLL: Duration = Duration::from_millis(20);
/// Minimum timeout of an append. Clients that send less only mean that they won't wait.
pub const KAFKA_APPEND_WITHIN_MIN: Duration = Duration::from_secs(1);

// Leadership.

/// A leader whose last quorum acknowledgement is older than this, or than the minimum election
/// timeout, confirms its leadership before it accepts a write.
/// For an append, node heartbeats suffice.
pub const QUORUM_FRESH_MAX: Duration = Duration::from_millis(1_000);
/// The first retry interval of that confirmation; it doubles up to [`QUORUM_RETRY_MAX`].
pub const QUORUM_RETRY: Duration = Duration::from_millis(10);
/// How often a node checks whether a leadership transfer has completed.
pub const QUORUM_POLL: Duration = Duration::from_millis(5);

// Reading partitions.

/// Index records of a partition that stay in memory after the store has them.
pub const INDEX_RECORDS_RECENT_MAX: usize = 1_024;
/// Index records that one scan of the store reads.
pub const INDEX_RECORDS_SCANNED_MAX: usize = 256;
/// Entries applied before their effects are published and their rows queued.
pub const APPLY_ENTRIES_MAX: usize = 256;
/// Entries of a metadata or coordinator group's log after which a snapshot is made.
pub const TABLE_SNAPSHOT_ENTRIES: u64 = 10_000;
/// Entries kept before a table's snapshot, for followers that are just a little behind.
pub const TABLE_ENTRIES_KEPT: u64 = 1_000;

// Appending.

/// Appends queued for one partition. Their bytes are limited separately, for the whole node.
pub const APPENDS_WAITING_MAX: usize = 4_096;
/// Proposed entries of one partition in flight. More would add latency, not throughput.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 8;
/// Queued batches combined into one entry; `node_core::limits` has the format's limit.
pub const GATHERED_BATCHES_MAX: usize = 1_024;
/// Bytes combined into one entry; a single batch may be larger.
pub const GATHERED_BYTES_MAX: usize = 1 << 20;
/// An entry of at least this size (16 KiB) is proposed without waiting for earlier entries.
pub const ENTRY_BYTES_SMALL: usize = 16 << 10;
/// The longest that a smaller entry waits. With a longer round trip, several small entries are in
/// flight.
pub const SMALL_ENTRY_LINGER: Duration = Duration::from_millis(20);
/// How often a leader with queued appends checks whether it still leads.
pub const LEADERSHIP_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a proposal that the node itself makes.
pub const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(5);

// Read index.

/// A leader without a majority's confirmation after this long falls back to Raft heartbeats.
pub const CONFIRMATION_TIMEOUT: Duration = Duration::from_millis(500);
/// After this long, ten times the usual latency, the leader hedges by contacting more replicas than
/// a majority needs.
pub const CONFIRMATION_HEDGE: Duration = Duration::from_millis(2);
/// Timeout of one read index request, which is then retried.
pub const READ_INDEX_TIMEOUT: Duration = Duration::from_millis(1_500);
/// The pause before that retry while the leader is unknown.
pub const READ_INDEX_RETRY: Duration = Duration::from_millis(20);

// Liveness.

/// The interval of node heartbeats between each pair of nodes.
pub const NODE_HEARTBEAT_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a node heartbeat. Failure detection uses the time since the last response, not this
/// error.
pub const NODE_HEARTBEAT_TIMEOUT: Duration = Duration::from_millis(1_000);
/// The shorter interval after a refused connection: two refusals mark a node as dead.
pub const NODE_HEARTBEAT_RETRY: Duration = Duration::from_millis(20);
const _: () = assert!(CONNECT_BACKOFF_QUEUED.as_millis() < NODE_HEARTBEAT_RETRY.as_millis());
/// Commit index samples kept per group to compute a follower's lag: 3 s of node heartbeats.
pub const LAG_SAMPLES_MAX: usize = 32;
/// A greater lag is reported as unknown. A bounded read that would allow it uses the read index.
pub const LAG_REPORTED_MAX: Duration = Duration::from_secs(10);
/// Nodes remembered that send heartbeats to this one but are not known as members.
pub const UNKNOWN_PEERS_MAX: usize = 64;
/// Nodes listed as unreachable in one node heartbeat.
pub const UNREACHABLE_MAX: usize = 64;
/// How often the failover monitor checks the local replicas, unless many are active.
pub const FAILOVER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A group that is idle for this long is quiesced.
pub const QUIESCE_AFTER: Duration = Duration::from_secs(5);
/// How long a replica without a known leader, as after opening, waits before it starts an election.
pub const LEADERLESS_GRACE: Duration = Duration::from_millis(400);
/// The additional wait of each further replica, which avoids split votes.
pub const ELECTION_SPREAD: Duration = Duration::from_millis(200);
/// A takeover election that is undecided after this long has probably split the vote: a vote takes
/// one synced write and a round trip.
pub const ELECTION_DECIDED_WITHIN: Duration = Duration::from_millis(50);
/// A failed election is retried after one to two times this many milliseconds. The delay doubles up
/// to [`ELECTION_DOUBLINGS`] times.
pub const ELECTION_RETRY_MS: u64 = 200;
/// How often the wait for the next election is doubled.
pub const ELECTION_DOUBLINGS: u32 = 3;
/// Retention runs only if the node's clock is within this many milliseconds of a majority's.
pub const CLOCK_SKEW_MAX_MS: u64 = 10_000;

// Opening replicas.

/// Replicas opened concurrently from the local disk alone; each reads little.
pub const OPENINGS_MAX: usize = 16;
/// Replicas opened concurrently with repair from peers. They never delay intact replicas.
pub const REPAIRING_OPENINGS_MAX: usize = 4;
/// Timeout of one attempt to open a replica, so that others get their turn. Entries repaired by
/// then stay repaired.
pub const OPEN_ATTEMPT_MAX: Duration = Duration::from_secs(30);
/// Minimum and maximum backoff before a replica that failed to open is retried.
pub const OPEN_PAUSE_MIN: Duration = Duration::from_secs(1);
/// See [`OPEN_PAUSE_MIN`].
pub const OPEN_PAUSE_MAX: Duration = Duration::from_secs(60);
/// Failed attempts before a damaged replica may be replaced. The first contacts no peer, and peers
/// may still be starting.
pub const OPEN_ATTEMPTS_MIN: u32 = 3;
/// A damaged replica that stays closed so long is reported as an error.
pub const OPEN_ALARM_AFTER: Duration = Duration::from_secs(120);
/// A replica that stops sooner than this after opening counts as having failed to open.
pub const OPEN_STABLE_AFTER: Duration = Duration::from_secs(120);
/// How long a starting node waits for its replicas before it reports that it has started.
pub const OPEN_AT_START_MAX: Duration = Duration::from_secs(10);

// Membership and maintenance.

/// How often a node reconciles its replicas with the metadata, in addition to every change.
pub const RECONCILE_INTERVAL: Duration = Duration::from_millis(1_000);
/// The interval while a group that the node leads is being moved, since the next step waits only
/// for a replica to catch up.
pub const RECONCILE_MOVING: Duration = Duration::from_millis(200);
/// Replicas deleted concurrently, so that they share synced writes and metadata proposals. More
/// than most topics have partitions on one node.
pub const DELETIONS_AT_ONCE: usize = 64;
/// How long the other founders wait for the first one to initialize a group.
pub const FIRST_FOUNDER_TIMEOUT: Duration = Duration::from_secs(3);
/// Timeout of a `Hello` request.
pub const HELLO_TIMEOUT: Duration = Duration::from_secs(2);
/// Coordinator groups of a new cluster.
pub const COORDINATORS: u32 = 4;
/// How often a drained node checks for leaderships to transfer.
pub const DRAIN_CHECK_INTERVAL: Duration = Duration::from_millis(200);
/// Concurrent leadership transfers of one node. Each pauses its group for a few milliseconds.
pub const HAND_OVERS_AT_ONCE: usize = 8;
/// How long a transfer holds back proposals while the target catches up, and again for its
/// election.
pub const HAND_OVER_HOLD: Duration = Duration::from_millis(100);
/// How long a transfer waits for the local replica to step down.
pub const HAND_OVER_SEEN_MAX: Duration = Duration::from_millis(1_000);
/// Concurrent replica moves in the whole cluster. Each reads a log on one node and writes it on
/// another, on top of the clients' load.
pub const MOVES_AT_ONCE: usize = 4;
/// Timeout for a peer's node report.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(2);
/// Samples of the log writer's statistics that are kept, one each [`MAINTENANCE_INTERVAL`]: a
/// minute.
pub const SYNCS_REMEMBERED: usize = 60;
/// Nodes named in one request to place replicas: more than any group has.
pub const PLACEMENT_NODES_MAX: usize = 64;
/// Group names in one response about a node; the rest are only counted.
pub const NAMES_LISTED_MAX: usize = 10;
/// Producer ids that a node takes from the metadata at once.
pub const PRODUCER_IDS_TAKEN: u32 = 1_000;
/// How often a coordinator's leader checks for expired sessions and topic changes.
pub const GROUPS_CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a majority's confirmation lets a coordinator's leader serve heartbeats from memory.
pub const GROUPS_LEAD_CONFIRMED: Duration = Duration::from_millis(1_000);
/// How often a coordinator's leader checks for groups whose offsets expire.
pub const OFFSETS_EXPIRY_INTERVAL: Duration = Duration::from_secs(10);
/// Least time between two warnings in the log about a full table of groups.
pub const TABLE_FULL_LOG_INTERVAL: Duration = Duration::from_secs(60);
/// How long a classic group's first join round waits for more members, extended by each that joins.
/// Kafka uses 3 s; a second is enough for processes started together, and keeps a console consumer
/// responsive.
pub const CLASSIC_FIRST_DELAY_MS: u64 = 1_000;
/// How long a new member of a classic group may wait for its join round, as in Kafka. It sends no
/// heartbeats meanwhile, and may be gone.
pub const CLASSIC_NEWCOMER_MS: u64 = 5 * 60 * 1_000;
/// Session timeout of KIP-848 consumers, which cannot choose one: 45 s, as in Kafka. A client that
/// waits for a dead node's response notices after 30 s.
pub const KAFKA_SESSION_MS: u32 = 45_000;
/// Heartbeat interval of KIP-848 consumers, as in Kafka. librdkafka also uses it as the timeout of
/// a heartbeat.
pub const KAFKA_HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The interval while the consumer's assignment is changing: its heartbeats do not long-poll.
pub const KAFKA_HEARTBEAT_INTERVAL_MOVING: Duration = Duration::from_secs(2);
/// Subscription patterns whose matching topics are cached until the metadata changes.
pub const TOPIC_PATTERNS_KEPT_MAX: usize = 1_000;
/// Memory of one such pattern, compiled (256 KiB): the time to match a name grows with it.
pub const TOPIC_PATTERN_COMPILED_BYTES_MAX: usize = 256 << 10;
/// Maximum time that a member's heartbeat waits for a change. Below the idle timeouts of proxies.
pub const GROUP_HEARTBEAT_WAIT_MAX: Duration = Duration::from_secs(10);
/// Maximum interval of heartbeats that do not wait; a third of the session timeout if that is less.
pub const GROUP_HEARTBEAT_INTERVAL_MAX: Duration = Duration::from_secs(3);
/// Default session timeout of a member: 10 s, so that a crash is noticed quickly.
pub const GROUP_SESSION_DEFAULT_MS: u32 = 10_000;
/// Default rebalance timeout of a member: 5 min, as in Kafka.
pub const GROUP_REBALANCE_DEFAULT_MS: u32 = 5 * 60 * 1_000;
/// Once a disk is below its reserve, appends resume when the reserve plus this fraction of it is
/// free: a sixth, more than the next write-ahead log needs.
pub const DISK_RESERVE_STEP: u64 = 6;
/// How often free disk space is checked and the log writer's statistics are sampled.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// How often retention runs.
pub const RETENTION_INTERVAL: Duration = Duration::from_secs(5);
/// The interval between a node's attempts to contact its `--join` nodes.
pub const JOIN_RETRY: Duration = Duration::from_millis(500);
/// How long one readiness check waits for membership or fresh metadata.
pub const READINESS_CHECK_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a node keeps running, and voting, after it learns that it was removed.
pub const REMOVED_EXIT_DELAY: Duration = Duration::from_secs(2);
/// The pause between two readiness checks of a member.
pub const READINESS_RETRY: Duration = Duration::from_millis(100);
/// A starting node logs why it is not ready only after this long.
pub const NOT_READY_LOG_AFTER: Duration = Duration::from_secs(3);
