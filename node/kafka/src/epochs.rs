//! Maps Raft terms to Kafka's leader epochs: the term plus a base for each topic.
//!
//! Clients remember a partition's highest epoch by topic name, and ignore a leader with a lower
//! one. A topic that is deleted and recreated has new Raft groups, whose terms restart. So the base
//! is derived from the topic's creation time: it grows by two a second, faster than elections raise
//! terms. Epochs fit 31 bits until 2058.

use bytes::{Bytes, BytesMut};
use node_core::metadata::TopicRecord;

/// 2025-01-01, in milliseconds since 1970.
const BEGIN_MS: u64 = 1_735_689_600_000;
/// The base grows by one in this many milliseconds.
const STEP_MS: u64 = 500;

/// The mapping between terms and epochs for one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Epochs {
    base: u64,
}

impl Epochs {
    pub(super) fn of(topic: &TopicRecord) -> Self {
        Self::since(topic.created_at.ms())
    }

    fn since(created_ms: u64) -> Self {
        Self { base: created_ms.saturating_sub(BEGIN_MS) / STEP_MS }
    }

    /// The epoch of a Raft term.
    pub(super) fn epoch(self, term: u64) -> i32 {
        i32::try_from(self.base.saturating_add(term)).unwrap_or(i32::MAX)
    }

    /// The Raft term of an epoch. `None` if the epoch is from an earlier topic of the same name.
    pub(super) fn term(self, epoch: i32) -> Option<u64> {
        u64::try_from(epoch).ok()?.checked_sub(self.base)
    }

    /// Replaces the Raft term in each batch header by the epoch. The checksum does not cover that
    /// field.
    pub(super) fn stamp(self, record_set: Bytes) -> Bytes {
        if record_set.is_empty() {
            return record_set;
        }
        // Copies nothing: a record set that was just read has no other owner.
        let mut stamped = BytesMut::from(record_set);
        let mut at = 0;
        while let Some(Ok(header)) = stamped.get(at..).map(quipu_batch::BatchHeader::parse) {
            let end = at + header.size_bytes();
            // An empty batch has no term. With a false epoch, a client would see a truncation.
            if let Some(batch) = stamped.get_mut(at..end)
                && let Ok(term) = u64::try_from(header.partition_leader_epoch)
            {
                let epoch = u32::try_from(self.epoch(term)).unwrap_or(0);
                quipu_batch::patch(batch, header.base_offset, epoch);
            }
            at = end;
        }
        stamped.freeze()
    }
}

#[cfg(test)]
mod tests {
    use quipu_batch::{BatchBuilder, Compression, Record};

    use super::*;

    #[test]
    fn a_topic_made_again_has_greater_epochs_though_its_terms_begin_anew() {
        let first = Epochs::since(BEGIN_MS + 60_000);
        let again = Epochs::since(BEGIN_MS + 70_000);
        assert!(first.epoch(19) < again.epoch(1));
        assert_eq!(again.term(again.epoch(7)), Some(7));
        assert_eq!(again.term(first.epoch(7)), None);
        assert_eq!(again.term(-1), None);
        let last = Epochs::since(u64::MAX);
        assert_eq!(last.epoch(u64::MAX), i32::MAX);
    }

    #[test]
    fn batches_keep_all_but_their_epoch() {
        let batch = |offset: u64| {
            let mut builder = BatchBuilder::new(Compression::None, 1 << 20);
            builder.push(&Record::default()).unwrap();
            let mut batch = builder.build(None).unwrap().to_vec();
            quipu_batch::patch(&mut batch, offset, 3);
            batch
        };
        let epochs = Epochs::since(BEGIN_MS + 5_000);
        let stamped = epochs.stamp([batch(0), batch(1)].concat().into());
        let headers = quipu_batch::split(stamped).map(|batch| quipu_batch::verify(&batch.unwrap()));
        let found: Vec<(u64, i32)> = headers
            .map(|header| header.unwrap())
            .map(|header| (header.base_offset, header.partition_leader_epoch))
            .collect();
        assert_eq!(found, [(0, 13), (1, 13)]);
        assert!(epochs.stamp(Bytes::new()).is_empty());
        let empty = quipu_batch::sparse::SparseBatch::new(2).finish(5).unwrap();
        assert_eq!(epochs.stamp(empty.clone()), empty);
    }
}
