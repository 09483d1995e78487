//! Records as an application writes and reads them.
//!
//! Three types, because a record to send has no offset yet and may leave partition and time to
//! the library, while a record that was read has all of them.

use bytes::Bytes;
use quipu_batch::Header;

/// A record for [`Client::append`](crate::Client::append), which names the topic and partition.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AppendRecord {
    /// The record's key, if it has one.
    pub key: Option<Bytes>,
    /// The payload. `None` is a tombstone: the key no longer has a value.
    pub value: Option<Bytes>,
    /// The headers, in order. Names may repeat.
    pub headers: Vec<Header>,
    /// Milliseconds since 1970. `None`: the time of the append by this client's clock.
    pub timestamp_ms: Option<i64>,
}

/// A record for a [`Producer`](crate::Producer).
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ProduceRecord {
    /// The topic to append to.
    pub topic: String,
    /// The partition to append to. `None` chooses it by key; records without a key fill a batch of
    /// one partition at a time.
    pub partition: Option<u32>,
    /// The key. Records with the same key go to the same partition. An empty key counts as a key.
    pub key: Option<Bytes>,
    /// The payload. `None` is a tombstone: the key no longer has a value.
    pub value: Option<Bytes>,
    /// The headers, in order. Names may repeat.
    pub headers: Vec<Header>,
    /// Milliseconds since 1970. `None`: the time of the send by this client's clock.
    pub timestamp_ms: Option<i64>,
}

/// A record that was read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ConsumedRecord {
    /// The topic that the record was read from.
    pub topic: String,
    /// The partition that the record was read from.
    pub partition: u32,
    /// The record's offset in the partition.
    pub offset: u64,
    /// The timestamp that the producer set, in milliseconds since 1970.
    pub timestamp_ms: i64,
    /// The record's key, if it has one.
    pub key: Option<Bytes>,
    /// The payload. `None` is a tombstone: the key no longer has a value.
    pub value: Option<Bytes>,
    /// The headers, in order. Names may repeat.
    pub headers: Vec<Header>,
    /// The Raft term in which the record's batch was appended.
    pub leader_epoch: u64,
}

/// One partition of a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TopicPartition {
    /// The topic's name.
    pub topic: String,
    /// The partition number, starting at 0.
    pub partition: u32,
}

impl AppendRecord {
    /// A record with a value and nothing else.
    pub fn new(value: impl Into<Bytes>) -> AppendRecord {
        AppendRecord { value: Some(value.into()), ..AppendRecord::default() }
    }
}

impl ProduceRecord {
    /// A record with a value and nothing else.
    pub fn new(topic: impl Into<String>, value: impl Into<Bytes>) -> ProduceRecord {
        ProduceRecord { topic: topic.into(), value: Some(value.into()), ..ProduceRecord::default() }
    }

    /// A record whose key chooses its partition.
    pub fn keyed(
        topic: impl Into<String>,
        key: impl Into<Bytes>,
        value: impl Into<Bytes>,
    ) -> ProduceRecord {
        ProduceRecord { key: Some(key.into()), ..ProduceRecord::new(topic, value) }
    }
}

impl TopicPartition {
    /// Partition `partition` of `topic`.
    pub fn new(topic: impl Into<String>, partition: u32) -> TopicPartition {
        TopicPartition { topic: topic.into(), partition }
    }
}
