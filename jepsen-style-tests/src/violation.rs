//! The violations that checkers report.
//!
//! [`Violation::kind`] is the short name by which `zoo` matches a violation to a planted bug.
//! [`Violation::operations`] are the operations in the history that prove it.

mod evidence;
mod messages;

pub use crate::checkers::levels_are_kept::LevelViolation;
pub use crate::checkers::raft_safety::RaftViolation;

/// A violated guarantee.
///
/// Fields such as `append`, `read`, `fetch`, `commit`, `final_read` and `shown_by` are operation
/// numbers in the history. `node` is a node id, `value` identifies a record, and `end` is the end
/// offset in a response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Violation {
    /// An acknowledged record is missing from a node's final log.
    Lost { position: LogPosition, value: u64, append: u64, final_read: u64, node: u64 },
    /// Two different records were observed at one offset.
    TwoValuesAtOffset { position: LogPosition, seen: [Seen; 2] },
    /// One record was observed at two offsets: a retry was written twice.
    ValueAtTwoOffsets { partition: u32, value: u64, seen: [SeenAt; 2] },
    /// A record that was read is missing from a node's final log: it was uncommitted or lost.
    SeenThenGone { position: LogPosition, value: u64, read: u64, final_read: u64, node: u64 },
    /// The log extends past an offset that no append can have filled.
    OffsetMissing { position: LogPosition, shown_by: u64 },
    /// Two batches cover the same offset, although no operation saw both records there.
    BatchesOverlap {
        partition: u32,
        appends: [u64; 2],
        /// The operations that revealed the two appends' offsets.
        shown_by: [u64; 2],
    },
    /// A conditional append was written at offset `found` instead of `expected`.
    ConditionIgnored {
        partition: u32,
        append: u64,
        expected: u64,
        found: u64,
        /// The operation that revealed the append's offset.
        shown_by: u64,
    },
    /// A conditional append was rejected although the end offset in the error was the expected one.
    ConditionHeld { partition: u32, append: u64, end: u64 },
    /// Two attempts of one idempotent batch were acknowledged with different offsets.
    RetryMoved { partition: u32, reported: [SeenAt; 2] },
    /// A producer's batches are not in sequence order.
    SequencesReordered {
        partition: u32,
        /// The append with the lower sequence and the higher offset.
        first: u64,
        /// The append with the higher sequence and the lower offset.
        second: u64,
    },
    /// An older session of a producer was accepted after a newer one.
    ZombieAccepted {
        partition: u32,
        /// The append of the newer session, which was acknowledged first.
        newer: u64,
        /// The append of the older session, which was invoked later and also acknowledged.
        zombie: u64,
    },
    /// An append that returned before another was invoked has the higher offset.
    AppendsReordered {
        partition: u32,
        /// The earlier append.
        first: u64,
        /// The later append, which has the lower offset.
        second: u64,
        /// The operations that revealed the two appends' offsets.
        shown_by: [u64; 2],
    },
    /// A read's end offset includes an append that was invoked only after the read returned.
    EndFromFuture {
        partition: u32,
        read: u64,
        end: u64,
        append: u64,
        /// The operation that revealed the append's offset.
        shown_by: u64,
    },
    /// The records of one append are not contiguous, or did not become visible together.
    TornBatch {
        partition: u32,
        append: u64,
        /// The operation that saw a part.
        operation: u64,
        /// The operation that revealed the append's offset.
        shown_by: u64,
    },
    /// A linearizable read did not see what had been acknowledged or read before it began.
    StaleRead {
        partition: u32,
        read: u64,
        /// `None` if the client library chose the node.
        node: Option<u64>,
        end: u64,
        /// The end offset that the read had to reach.
        needed: u64,
        /// The earlier operation that proves `needed`.
        shown_by: u64,
    },
    /// A node returned a lower end offset than before, without a restart.
    AppliedFell {
        partition: u32,
        node: u64,
        read: u64,
        end: u64,
        /// The end offset that the node had returned before.
        needed: u64,
        /// The earlier operation that proves `needed`.
        shown_by: u64,
    },
    /// A read was staler than its requested or reported bound.
    TooStale {
        partition: u32,
        read: u64,
        end: u64,
        staleness_ms: u64,
        /// The end offset of the append.
        needed: u64,
        /// An append that was acknowledged more than `staleness_ms` before the read.
        append: u64,
    },
    /// A consumer skipped or repeated a record.
    PollJumped {
        consumer: String,
        /// The consumer's expected position.
        position: LogPosition,
        /// The offset that the poll returned instead.
        found: u64,
        /// The poll or seek that set the expected position.
        before: u64,
        poll: u64,
    },
    /// A read returned a record that was never sent, or whose append failed definitely.
    PhantomRead {
        position: LogPosition,
        value: u64,
        read: u64,
        why: &'static str,
        /// The append that sent it, if there is one.
        append: Option<u64>,
    },
    /// A response fails its checksum or has a gap.
    DamagedRead { read: u64, reason: String },
    /// A well-behaved idempotent producer got a sequence, unknown-producer or fencing error.
    ProducerRefused { append: u64, reason: String },
    /// A group offset was lower than what had been committed or seen before.
    GroupOffsetFell {
        group: String,
        partition: u32,
        fetch: u64,
        /// `None` if the fetch found no offset.
        seen: Option<u64>,
        needed: u64,
        /// The earlier operation that proves `needed`.
        shown_by: u64,
    },
    /// A fetch returned an offset that no client had committed by then.
    GroupOffsetFromNowhere { group: String, partition: u32, fetch: u64, seen: u64 },
    /// A commit that lowers the offset was accepted, or another was rejected as a regression.
    CommitMisjudged {
        group: String,
        partition: u32,
        commit: u64,
        /// The operation that proves the current offset.
        shown_by: u64,
        why: &'static str,
    },
    /// The commits and fetches of a group offset are not linearizable.
    GroupOffsetDisorder {
        group: String,
        partition: u32,
        /// The operations that show two commits as current at the same time.
        operations: Vec<u64>,
    },
    /// A member's commit was accepted after another member's, without a higher generation.
    TwoOwners { group: String, partition: u32, commits: [u64; 2] },
    /// An acknowledged record was not delivered to any member of a group.
    NeverDelivered { group: String, position: LogPosition, value: u64, append: u64 },
    /// Two replicas have different chain hashes at one offset.
    ReplicasDiffer { position: LogPosition, nodes: [u64; 2], final_reads: [u64; 2] },
    /// Two replicas hold different bytes for a batch.
    BatchesDiffer {
        /// The batch's position on the first node.
        position: LogPosition,
        nodes: [u64; 2],
        final_reads: [u64; 2],
    },
    /// Two nodes derived different metadata from the same log.
    MetadataDiffer {
        /// Index of the last entry that both had applied.
        index: u64,
        nodes: [u64; 2],
    },
    /// A violation that a workload detects from its own records, not from the history.
    Other { kind: &'static str, what: String },
    /// A rule for feature levels was violated.
    Level(LevelViolation),
    /// A Raft safety property was violated.
    Raft(RaftViolation),
    /// The cluster did not recover after all faults were healed.
    NotServing {
        /// The operation that did not succeed, and its deadline.
        what: String,
    },
    /// A node exited although its disk was healthy.
    NodeStopped { reason: String },
    /// A node logged an error, which no simulated fault should require.
    ErrorLogged { line: String },
    /// The code of a node or of the client library panicked.
    Panicked {
        /// The panic's message and location.
        what: String,
    },
}

/// An offset of a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub partition: u32,
    pub offset: u64,
}

/// A record, and the operation that wrote or read it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Seen {
    pub value: u64,
    pub operation: u64,
}

/// An offset, and the operation that wrote or read a record there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeenAt {
    pub offset: u64,
    pub operation: u64,
}
