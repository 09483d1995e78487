//! Every bound of this crate, with its unit and the reason for its size.
//!
//! A bound that apply checks is part of the replicated behaviour: changing it between versions
//! makes replicas diverge, unless a feature level guards the change.

use std::ops::RangeInclusive;

use crate::ids::GroupId;

/// Bytes of a topic's name, as in Kafka.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Bytes of a node's address: the longest DNS name, and a port.
pub const NODE_ADDRESS_BYTES_MAX: usize = 255;
/// Bytes of a node's version text.
pub const NODE_VERSION_BYTES_MAX: usize = 64;
/// Bytes of the name of a node's rack.
pub const RACK_NAME_BYTES_MAX: usize = 64;
/// Bytes of a consumer group's name.
pub const GROUP_NAME_BYTES_MAX: usize = 255;
/// Bytes of a group member's id, of its instance id and of the name of its client.
pub const GROUP_MEMBER_NAME_BYTES_MAX: usize = 255;

/// Batches that one log entry may hold. Apply visits each, so this bounds the work of an entry.
pub const ENTRY_BATCHES_MAX: usize = 4_096;
/// Bytes of one encoded log command. Fits the largest batch plus smaller ones, and still fits in
/// one message between nodes. Builds without feature level 5 accept only 16 MiB; below that level,
/// batches have at most 8 MiB, so entries stay under it.
pub const ENTRY_BYTES_MAX: usize = 40 * 1024 * 1024;
/// Records that one batch may claim to hold. Bounds how far one batch can move a sequence.
pub const BATCH_RECORDS_MAX: u32 = 1_000_000;

/// Keys of a partition that keeps them in memory, below feature level 6; records with further keys
/// are rejected. Chosen for 35 MB of memory, and a checkpoint that fits in one message.
pub const KEYS_MAX: usize = 500_000;
/// Event ids of such a partition; beyond this, the oldest batch is evicted early.
pub const IDS_MAX: usize = 500_000;
/// Stored rows in one page of a snapshot: about 1 MiB of keys.
pub const PAGE_ROWS_MAX: usize = 16_384;
/// Records in one row of back pointers: 8 KiB, which a read by key decodes for one pointer.
pub const POINTER_ROW_RECORDS: usize = 1_024;

/// Expected key versions in one append.
pub const EXPECTED_VERSIONS_MAX: usize = 1_000;
/// Key hashes stored with one batch; enough for the most records that a batch may have.
pub const KEYED_RECORDS_MAX: usize = 262_144;

/// The greatest offset or byte total that a stored state may claim: 2^62. No partition reaches it,
/// and it leaves enough headroom that sums need no overflow checks.
pub const OFFSET_MAX: u64 = 1 << 62;

/// Batches remembered per producer and partition: twice what a client may have in flight (32),
/// so that a retry finds its first copy.
pub const PRODUCER_BATCHES_REMEMBERED: usize = 64;
/// Log time after which an idle producer is forgotten: 7 days.
pub const PRODUCER_IDLE_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// Producers remembered per partition; beyond this, the longest idle one is evicted. Keeps
/// checkpoints small when many short-lived processes are each a producer.
pub const PRODUCERS_MAX: usize = 10_000;
/// Idle producers forgotten by one entry. Bounds what the first entry after a long pause writes.
pub const PRODUCERS_FORGOTTEN_PER_ENTRY: usize = 100;

/// The number of newest checkpoints that are all kept; older ones are thinned out. At one
/// checkpoint per 10 minutes, that is three and a half days.
pub const CHECKPOINTS_FINE: u64 = 512;
/// Checkpoints in a stored checkpoint list. Thinning keeps lists far below this: 2^24 checkpoints
/// (one per minute for 30 years) leave about 4,400.
pub const CHECKPOINTS_MAX: usize = 16_384;
/// Bytes of a Raft membership as stored beside the state.
pub const MEMBERSHIP_BYTES_MAX: usize = 64 * 1024;

/// Offsets that one commit of a group may have.
pub const COMMIT_OFFSETS_MAX: usize = 10_000;
/// Bytes of one encoded commit; it is one log entry.
pub const COMMIT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Bytes of the text that a consumer may leave with an offset.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4 * 1024;
/// The accounted size of one coordinator's table. Its snapshot must fit in one message.
pub const GROUP_TABLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Rows in a stored table. Each row accounts for over 64 bytes.
pub const GROUP_TABLE_ROWS_MAX: usize = GROUP_TABLE_BYTES_MAX / 64;
/// Members of one consumer group. Applying one entry computes the assignment of all of them.
pub const GROUP_MEMBERS_MAX: usize = 1_000;
/// The accounted size of one classic group, and the size of its leader's assignment. Each must fit
/// in one log entry, and four such groups fit in a table.
pub const CLASSIC_GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Classic groups in the memory of one coordinator's leader, including those still in their first
/// join round. Each replicated group accounts for over 300 bytes, so the table fills up first.
pub const CLASSIC_GROUPS_MAX: usize = 100_000;
/// Protocols that one member of a classic group knows; clients have one to three.
pub const CLASSIC_PROTOCOLS_MAX: usize = 100;
/// The highest generation of a classic group. Kafka's clients read it as an `i32`.
pub const CLASSIC_GENERATION_MAX: u32 = 0x7fff_ffff;
/// Topics that one member subscribes to; the list travels with each of its heartbeats.
pub const SUBSCRIPTION_TOPICS_MAX: usize = 1_000;
/// Bytes of a subscription's regular expression, which is matched against all topic names.
pub const TOPIC_PATTERN_BYTES_MAX: usize = 1_000;
/// Topics in one topic update of a coordinator.
pub const TOPIC_UPDATES_MAX: usize = 10_000;
/// The allowed session timeouts: from a pause of a busy process to a slow restart of a static
/// member.
pub const SESSION_MS: RangeInclusive<u32> = 1_000..=30 * 60 * 1_000;
/// The allowed rebalance timeouts: how long a member may take to release a partition, including the
/// record that it is processing.
pub const REBALANCE_MS: RangeInclusive<u32> = 1_000..=24 * 60 * 60 * 1_000;

/// Nodes of a cluster. Every pair exchanges node heartbeats, so the work grows quadratically.
pub const NODES_MAX: usize = 256;
/// Listeners of one node for one protocol: one for each network from which clients come.
pub const LISTENERS_MAX: usize = 8;
/// Node records, including replaced nodes that still have retiring replicas.
pub const NODE_RECORDS_MAX: usize = 2 * NODES_MAX;
/// Removed nodes that are remembered so that their old disks are rejected. Beyond this, the oldest
/// is forgotten.
pub const REMOVED_NODES_MAX: usize = 1_024;
/// Voters of the metadata group; further nodes are learners. Five survive two failures, and more
/// would only slow down commits.
pub const METADATA_VOTERS_MAX: usize = 5;
/// Coordinator groups; their ids lie below those of partitions.
pub const COORDINATORS_MAX: u32 = 900;
/// Partitions of one topic. One command makes them all.
pub const TOPIC_PARTITIONS_MAX: u32 = 4_096;
/// Raft groups of a cluster that exist at one time.
pub const GROUPS_MAX: usize = 100_000;
/// Current replicas of one group, and separately its retiring replicas.
pub const GROUP_REPLICAS_MAX: usize = NODE_RECORDS_MAX;
/// Retiring replicas of one group above which a damaged replica is not replaced. Half of the
/// overall limit, so that lost nodes can still be replaced.
pub const GROUP_RETIRING_MAX: usize = GROUP_REPLICAS_MAX / 2;
/// Settings changed by one command.
pub const CONFIG_CHANGES_MAX: usize = 100;
/// Bytes of a setting's name.
pub const SETTING_NAME_BYTES_MAX: usize = 255;
/// Bytes of a setting's value, as in Kafka. Only lists of throttled replicas come near it.
pub const SETTING_VALUE_BYTES_MAX: usize = 32_767;
/// Stored bytes of all setting overrides of topics, nodes and groups. They are part of the metadata
/// snapshot, which must fit in one message.
pub const SETTINGS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Nodes and consumer groups that have settings of their own. Each change copies their table.
pub const SETTINGS_SCOPES_MAX: usize = 10_000;
/// Producer ids given out at once. A node takes a block and hands them out from memory.
pub const PRODUCER_IDS_PER_BLOCK_MAX: u32 = 100_000;

// One batch of the greatest size fits into an entry, with room for its row.
const _: () = assert!(ENTRY_BYTES_MAX >= quipu_batch::BATCH_BYTES_MAX + 1_024);
const _: () = assert!(COMMIT_BYTES_MAX <= ENTRY_BYTES_MAX);
const _: () = assert!(CLASSIC_GROUP_BYTES_MAX < ENTRY_BYTES_MAX);
// The batch also fits together with the key hashes of all its records.
const _: () = assert!(KEYED_RECORDS_MAX >= quipu_batch::RECORDS_MAX as usize);
const _: () = assert!(
    ENTRY_BYTES_MAX
        >= quipu_batch::BATCH_BYTES_MAX
            + 16 * KEYED_RECORDS_MAX
            + 24 * EXPECTED_VERSIONS_MAX
            + 1_024
);
// Coordinators are numbered from 2, partitions from 1,000.
const _: () =
    assert!(GroupId::COORDINATOR_FIRST.0 + COORDINATORS_MAX <= GroupId::PARTITION_FIRST.0);
// Apply must not reject a batch that passed request validation.
const _: () = assert!(BATCH_RECORDS_MAX >= quipu_batch::RECORDS_MAX);
// The remembered batches must span far less than half the sequence space, or old and new sequences
// could not be distinguished.
const _: () = assert!(PRODUCER_BATCHES_REMEMBERED as u64 * (BATCH_RECORDS_MAX as u64) < 1 << 30);

/// Users, tokens, rules and quotas together. Each change copies them.
pub const ACCESS_ROWS_MAX: usize = 50_000;

/// Access changes in one command.
pub const ACCESS_CHANGES_MAX: usize = 500;

/// Bytes of a user's name, a client id, or a name in a rule.
pub const ACCESS_NAME_BYTES_MAX: usize = 256;

/// Bytes of a password's salt; Kafka's tools send about 26.
pub const SALT_BYTES_MAX: usize = 128;

/// Bytes of a transactional id.
pub const TRANSACTIONAL_ID_BYTES_MAX: usize = 255;
/// Transactional ids that one coordinator remembers; beyond this, the longest idle one is evicted.
pub const TRANSACTIONAL_IDS_MAX: usize = 40_000;
/// The leader keeps this many of them free, so that it chooses which ids are forgotten.
pub const TRANSACTIONAL_IDS_SPARE: usize = 1_000;
/// Of the ids that differ only in their numbers, the newest this many are forgotten last.
pub const TRANSACTIONAL_IDS_ALIKE_KEPT: usize = 1_000;
/// Transactions of one coordinator that are open or have undelivered markers, and open ones of one
/// participant. Below [`PRODUCERS_MAX`], so that some producer can always be evicted.
pub const TRANSACTIONS_ACTIVE_MAX: usize = 8_000;
/// Participants of all those transactions of one coordinator.
pub const PARTICIPANTS_MAX: usize = 500_000;
/// Commands of transactions in one entry of a coordinator.
pub const TRANSACTION_COMMANDS_MAX: usize = 512;
/// Partitions of one atomic append.
pub const ATOMIC_PARTS_MAX: usize = 64;
/// Encoded bytes of one partition's open transactions, which are part of its checkpoints: about
/// 400,000 locked keys.
pub const INTENT_BYTES_MAX: usize = 16 * 1024 * 1024;
/// The accounted size of one coordinator's group offsets that wait for a marker.
pub const PENDING_OFFSET_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Records in one block, whose index is decoded for each lookup.
pub const BLOCK_RECORDS_MAX: usize = 8_192;
/// Erasures that are not complete, in the whole cluster.
pub const ERASURES_OPEN_MAX: usize = 10_000;
/// Complete erasures that the metadata remembers.
pub const ERASURES_DONE_MAX: usize = 1_000;
/// The digests of erased keys that wait for the backup's next round; further erasures are refused.
pub const ERASED_KEYS_UNRECORDED_MAX: usize = 100_000;

/// The earlier topics whose offsets a restored one remembers.
pub const ANCESTORS_MAX: usize = 32;
/// The folders of other backups whose stores the cluster remembers.
pub const BACKUP_SOURCES_MAX: usize = 256;
/// What the metadata keeps of a round's status, or of a job's failure.
pub const BACKUP_NOTE_BYTES_MAX: usize = 1024 * 1024;
/// Group ids stay below this, because the store keeps blocks under the higher ones.
pub const GROUP_IDS_MAX: u32 = 1 << 30;
/// An append of this size before compression, and half as many records, is not split in blocks.
pub const WHOLE_APPEND_BYTES: usize = 1024 * 1024;
