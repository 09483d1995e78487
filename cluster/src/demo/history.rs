//! The demo's history: what the clients observed and what the replicas reported afterwards.
//!
//! Times are relative to the start of the run.

use std::time::Duration;

use bytes::Bytes;

/// Everything the verdict is computed from.
#[derive(Debug, Clone, Default)]
pub(crate) struct History {
    /// Every record handed to the producer, in that order.
    pub(crate) sent: Vec<Sent>,
    /// Records that the consumer received during the run, in delivery order.
    pub(crate) consumed: Vec<ReadRecord>,
    /// Records of a fresh linearizable read after the run, in delivery order.
    pub(crate) read: Vec<ReadRecord>,
    /// What the group's members printed.
    pub(crate) group: GroupHistory,
    /// When which node was killed.
    pub(crate) kill: Option<Kill>,
    /// Nodes that hold a replica of every partition.
    pub(crate) nodes: Vec<u64>,
    /// The replicas' chain hashes after the run.
    pub(crate) replicas: Vec<ReplicaHash>,
}

/// The output of the consumer group while a node and a member were killed.
#[derive(Debug, Clone, Default)]
pub(crate) struct GroupHistory {
    /// In the order in which the demo read the lines, which preserves each member's order.
    pub(crate) reads: Vec<GroupRead>,
    /// The member that was killed.
    pub(crate) killed: Option<usize>,
}

/// One record printed by one member.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupRead {
    /// Numbered from 1.
    pub(crate) member: usize,
    pub(crate) partition: u32,
    pub(crate) offset: u64,
}

/// The content of a record, independent of its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Content {
    /// Unique among the records sent: the event's id.
    pub(crate) id: String,
    pub(crate) key: Bytes,
    /// The canonical encoding of value, headers and timestamp.
    pub(crate) body: Bytes,
}

/// One record handed to the producer.
#[derive(Debug, Clone)]
pub(crate) struct Sent {
    pub(crate) content: Content,
    pub(crate) outcome: Outcome,
}

/// The delivery result that the producer reported for a record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Outcome {
    Acked {
        partition: u32,
        /// `None` if the append was retried so late that the node no longer knew the offset.
        offset: Option<u64>,
        leader_epoch: u64,
        at: Duration,
    },
    /// The record was definitely not appended.
    Rejected(String),
    /// The record may or may not have been appended.
    Unknown(String),
}

/// A record that was read, with its position.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReadRecord {
    pub(crate) partition: u32,
    pub(crate) offset: u64,
    pub(crate) content: Content,
}

/// The kill of a node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Kill {
    pub(crate) node: u64,
    /// Taken just BEFORE the signal was sent.
    pub(crate) at: Duration,
    /// The partitions that the node led, each with its leader epoch at that time.
    pub(crate) led: Vec<(u32, u64)>,
}

/// The chain hash that a node reported for one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ReplicaHash {
    pub(crate) node: u64,
    pub(crate) partition: u32,
    /// The hash is over everything below this offset.
    pub(crate) offset: u64,
    /// Empty if the node did not have the hash.
    pub(crate) chain_hash: Bytes,
}
