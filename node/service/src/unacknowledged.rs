//! Tracks the oldest unacknowledged batch that each Kafka producer sent to each partition.
//!
//! Kafka accepts any sequence number from a producer that a partition does not know. But a new
//! producer is unknown too: if its first batch fails with a retriable error and its second is
//! accepted, they are reordered. So only a batch with no unacknowledged predecessor may have an
//! arbitrary sequence number.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_core::ids::TopicName;
use parking_lot::Mutex;
use quipu_batch::ProducerIdentity;
use tokio::time::Instant;

use super::names::TopicPartition;
use node_runtime::limits;

/// Producer id, topic and partition.
type Key = (u64, TopicName, u32);

/// The node's table of unacknowledged batches.
#[derive(Debug, Clone, Default)]
pub(super) struct Unacknowledged(Arc<Mutex<Table>>);

#[derive(Debug, Default)]
struct Table {
    /// The epoch and sequence of each oldest batch, and when it last arrived.
    oldest: BTreeMap<Key, (ProducerIdentity, Instant)>,
    swept_at: Option<Instant>,
}

/// A received batch. If this is just dropped, the batch stays unacknowledged until it expires.
#[derive(Debug)]
pub(super) struct Arrival {
    table: Unacknowledged,
    key: Key,
    pub(super) turn: Turn,
}

/// A batch's position among those of its producer that this node has seen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Turn {
    /// The batch is the oldest unacknowledged one.
    First,
    /// The batch is a retry of the oldest one. Producers retry in order.
    Retry,
    /// An earlier batch is unacknowledged, or the table is full.
    Later,
}

impl Unacknowledged {
    pub(super) fn arrive(&self, name: &TopicPartition, batch: ProducerIdentity) -> Arrival {
        let key = (batch.id, name.topic.clone(), name.number);
        let now = Instant::now();
        let is_fresh = |at: &Instant| now < *at + limits::UNACKNOWLEDGED_KEPT;
        let mut table = self.0.lock();
        if !table.swept_at.as_ref().is_some_and(is_fresh) {
            table.swept_at = Some(now);
            table.oldest.retain(|_, (_, at)| is_fresh(at));
        }
        let turn = match table.oldest.get(&key).filter(|(_, at)| is_fresh(at)) {
            Some((oldest, _)) if *oldest == batch => Turn::Retry,
            Some((oldest, _)) if oldest.epoch >= batch.epoch && *oldest < batch => Turn::Later,
            None if table.oldest.len() >= limits::UNACKNOWLEDGED_MAX => Turn::Later,
            _ => Turn::First,
        };
        if turn != Turn::Later {
            table.oldest.insert(key.clone(), (batch, now));
        }
        Arrival { table: self.clone(), key, turn }
    }
}

impl Arrival {
    /// Stops tracking: the batch is in the log, so the partition knows its producer.
    pub(super) fn acknowledged(&self) {
        self.table.0.lock().oldest.remove(&self.key);
    }

    /// Stops tracking a batch that the producer will not send again.
    pub(super) fn failed(&self) {
        if self.turn != Turn::Later {
            self.acknowledged();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names;

    #[tokio::test(start_paused = true)]
    async fn a_batch_waits_for_earlier_ones_until_they_are_settled_or_expire() {
        let table = Unacknowledged::default();
        let name = names::partition("t", 0).unwrap();
        let arrive = |epoch, sequence_first| {
            table.arrive(&name, ProducerIdentity { id: 7, epoch, sequence_first })
        };
        let turns = [5, 9, 5, 0, 5].map(|sequence| arrive(0, sequence).turn);
        assert_eq!(turns, [Turn::First, Turn::Later, Turn::Retry, Turn::First, Turn::Later]);
        arrive(0, 5).failed();
        assert_eq!(arrive(0, 9).turn, Turn::Later);
        arrive(0, 0).failed();
        assert_eq!(arrive(0, 9).turn, Turn::First);
        arrive(0, 10).acknowledged();
        assert_eq!(arrive(0, 11).turn, Turn::First);
        assert_eq!(arrive(1, 12).turn, Turn::First, "a new epoch gives up the old one");
        tokio::time::advance(limits::UNACKNOWLEDGED_KEPT).await;
        assert_eq!(arrive(1, 13).turn, Turn::First);
    }
}
