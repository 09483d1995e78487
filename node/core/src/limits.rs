//! Every bound of this crate, with its unit and the reason for its size.
//!
//! A bound that apply looks at is part of the replicated behaviour: changing it between versions
//! makes replicas differ unless a feature level guards the change.

use std::ops::RangeInclusive;

use crate::ids::GroupId;

/// Bytes of a topic's name, as in Kafka.
pub const TOPIC_NAME_BYTES_MAX: usize = 249;
/// Bytes of a node's address; the longest name of the domain name system, and a port.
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
/// Bytes of one encoded log command. The largest batch and its neighbours fit, and one entry
/// still fits a message between nodes. Builds without feature level 5 take 16 MiB; until that
/// level, batches have at most 8 MiB, so entries stay below.
pub const ENTRY_BYTES_MAX: usize = 40 * 1024 * 1024;
/// Records that one batch may claim to hold. Bounds how far one batch can move a sequence.
pub const BATCH_RECORDS_MAX: u32 = 1_000_000;

/// Keys whose versions one partition remembers; a record of one more is refused. They are never
/// forgotten. Chosen: 35 MB of memory on each replica, and a checkpoint of 20 MB, which still
/// travels in one message.
pub const KEYS_MAX: usize = 500_000;
/// Event ids that one partition remembers where each is taken once; beyond them the oldest batch is
/// forgotten before its time. Chosen as [`KEYS_MAX`] is: 30 to 60 MB of memory on each replica.
pub const IDS_MAX: usize = 500_000;

/// Versions that one append may expect.
pub const EXPECTED_VERSIONS_MAX: usize = 1_000;
/// Records of one batch whose keys can stand beside it; all that a batch may have.
pub const KEYED_RECORDS_MAX: usize = 262_144;

/// Greatest offset, and greatest total of bytes, that a stored state may claim: 2^62. No
/// partition gets there, so sums beyond it need not be checked for overflow everywhere.
pub const OFFSET_MAX: u64 = 1 << 62;

/// Batches remembered per producer and partition: twice what a client may have in flight (32),
/// so that a retry finds its first copy.
pub const PRODUCER_BATCHES_REMEMBERED: usize = 64;
/// Log time after which an idle producer is forgotten: 7 days.
pub const PRODUCER_IDLE_MS: u64 = 7 * 24 * 60 * 60 * 1_000;
/// Producers remembered per partition; past it the one idle for longest is forgotten. Keeps a
/// checkpoint small where every short-lived process is a producer of its own.
pub const PRODUCERS_MAX: usize = 10_000;
/// Idle producers forgotten by one entry. Bounds what the first entry after a long pause writes.
pub const PRODUCERS_FORGOTTEN_PER_ENTRY: usize = 100;

/// The newest rungs of a ladder that are all kept; older ones thin out. At one rung in 10 minutes
/// that is three and a half days.
pub const CHECKPOINTS_FINE: u64 = 512;
/// Rungs a stored ladder may have. Thinning keeps it far below: 2^24 rungs ever made (30 years of
/// one in a minute) leave about 4,400.
pub const CHECKPOINTS_MAX: usize = 16_384;
/// Bytes of a Raft membership as stored beside the state.
pub const MEMBERSHIP_BYTES_MAX: usize = 64 * 1024;

/// Offsets that one commit of a group may have.
pub const COMMIT_OFFSETS_MAX: usize = 10_000;
/// Bytes of one encoded commit; it is one log entry.
pub const COMMIT_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Bytes of the text that a consumer may leave with an offset.
pub const OFFSET_METADATA_BYTES_MAX: usize = 4 * 1024;
/// Bytes of one coordinator's table by its own account: its snapshot travels in one message.
pub const GROUP_TABLE_BYTES_MAX: usize = 32 * 1024 * 1024;
/// Rows a stored table may have. Each takes over 64 bytes of the table's account.
pub const GROUP_TABLE_ROWS_MAX: usize = GROUP_TABLE_BYTES_MAX / 64;
/// Members of one consumer group. One entry computes what all of them should have.
pub const GROUP_MEMBERS_MAX: usize = 1_000;
/// Bytes of one classic group by the table's account, and of what its leader assigns: either is one
/// log entry, and four such groups fit into a table.
pub const CLASSIC_GROUP_BYTES_MAX: usize = 8 * 1024 * 1024;
/// Classic groups of one coordinator that its leader remembers, with those whose members have not
/// met. Each takes over 300 bytes of the table, which is full before.
pub const CLASSIC_GROUPS_MAX: usize = 100_000;
/// Protocols that one member of a classic group knows; clients have one to three.
pub const CLASSIC_PROTOCOLS_MAX: usize = 100;
/// The last generation of a classic group. Kafka's clients read a signed number of 32 bits.
pub const CLASSIC_GENERATION_MAX: u32 = 0x7fff_ffff;
/// Topics that one member subscribes to; the list travels with each of its heartbeats.
pub const SUBSCRIPTION_TOPICS_MAX: usize = 1_000;
/// Bytes of a pattern by which a Kafka client chooses topics. It is matched against all names.
pub const TOPIC_PATTERN_BYTES_MAX: usize = 1_000;
/// Topics that one command tells a coordinator about.
pub const TOPIC_UPDATES_MAX: usize = 10_000;
/// Silence after which a member is expired: at least a pause of a busy process, at most what a
/// slow restart of a member with an instance id takes.
pub const SESSION_MS: RangeInclusive<u32> = 1_000..=30 * 60 * 1_000;
/// Time that a member may take to give up a partition, the record in hand included.
pub const REBALANCE_MS: RangeInclusive<u32> = 1_000..=24 * 60 * 60 * 1_000;

/// Nodes of a cluster. Each beats with each other, so the work grows with the square.
pub const NODES_MAX: usize = 256;
/// Listeners of one node for one protocol: one for each network from which clients come.
pub const LISTENERS_MAX: usize = 8;
/// Nodes known, with those that were replaced and still have retiring replicas.
pub const NODE_RECORDS_MAX: usize = 2 * NODES_MAX;
/// Removed nodes that are remembered, so that their old disks are refused; then the first is
/// forgotten.
pub const REMOVED_NODES_MAX: usize = 1_024;
/// Voters of the metadata group; further nodes learn. Five survive two losses, and more would
/// only make its commits slower.
pub const METADATA_VOTERS_MAX: usize = 5;
/// Coordinator groups; their ids lie below those of partitions.
pub const COORDINATORS_MAX: u32 = 900;
/// Partitions of one topic. One command makes them all.
pub const TOPIC_PARTITIONS_MAX: u32 = 4_096;
/// Raft groups of a cluster that exist at one time.
pub const GROUPS_MAX: usize = 100_000;
/// Replicas of one group, and likewise those that are retiring.
pub const GROUP_REPLICAS_MAX: usize = NODE_RECORDS_MAX;
/// Replicas of one group that retire while another one is replaced on its node. Half of what a
/// group may have at all, so that lost nodes can be replaced beside it.
pub const GROUP_RETIRING_MAX: usize = GROUP_REPLICAS_MAX / 2;
/// Settings changed by one command.
pub const CONFIG_CHANGES_MAX: usize = 100;
/// Bytes of a setting's name.
pub const SETTING_NAME_BYTES_MAX: usize = 255;
/// Bytes of a setting's value, as in Kafka. Only lists of throttled replicas come near it.
pub const SETTING_VALUE_BYTES_MAX: usize = 32_767;
/// Stored bytes of the settings that were set on all topics, nodes and groups together. The
/// snapshot of the metadata has them, and travels in one message.
pub const SETTINGS_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Nodes and consumer groups that have settings of their own. Each change copies their table.
pub const SETTINGS_SCOPES_MAX: usize = 10_000;
/// Producer ids given out at once. A node takes a block and hands them out from memory.
pub const PRODUCER_IDS_PER_BLOCK_MAX: u32 = 100_000;

// One batch of the greatest size fits into an entry, with room for its row.
const _: () = assert!(ENTRY_BYTES_MAX >= quipu_batch::BATCH_BYTES_MAX + 1_024);
const _: () = assert!(COMMIT_BYTES_MAX <= ENTRY_BYTES_MAX);
const _: () = assert!(CLASSIC_GROUP_BYTES_MAX < ENTRY_BYTES_MAX);
// With the keys of all its records beside it, too.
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
// Apply must not refuse what the edge lets in.
const _: () = assert!(BATCH_RECORDS_MAX >= quipu_batch::RECORDS_MAX);
// A window must stay far below half the sequence space, or old and new could not be told apart.
const _: () = assert!(PRODUCER_BATCHES_REMEMBERED as u64 * (BATCH_RECORDS_MAX as u64) < 1 << 30);

/// Users, tokens, rules and quotas together. Each change copies them.
pub const ACCESS_ROWS_MAX: usize = 50_000;

/// Changes of them in one command.
pub const ACCESS_CHANGES_MAX: usize = 500;

/// Bytes of a user's name, a client id, or a name in a rule.
pub const ACCESS_NAME_BYTES_MAX: usize = 256;

/// Bytes of a password's salt; Kafka's tools send about 26.
pub const SALT_BYTES_MAX: usize = 128;
