//! Checks that all nodes derive byte-identical metadata from the same log, regardless of their
//! release and of whether they started from a snapshot.
//!
//! The checker hashes each node's applied state and compares the hashes at equal log indexes.

use std::collections::BTreeMap;

use node_core::metadata::MetadataState;
use xxhash_rust::xxh3::xxh3_128;

use crate::violation::Violation;

/// Tracks the hashes of the nodes' metadata.
#[derive(Debug, Default)]
pub struct MetadataWatch {
    /// For each log index, the first node seen there and the hash of its state.
    seen: BTreeMap<u64, (u64, u128)>,
    /// For each node, the last index that was checked.
    last: BTreeMap<u64, u64>,
}

impl MetadataWatch {
    /// Checks a node's applied metadata. Fails if another node had a different state at this index.
    pub fn observe(&mut self, node: u64, metadata: &MetadataState) -> Result<(), Violation> {
        let Some(applied) = metadata.applied() else { return Ok(()) };
        if self.last.insert(node, applied.index) == Some(applied.index) {
            return Ok(());
        }
        let hash = xxh3_128(&metadata.encode_snapshot());
        let (first, known) = *self.seen.entry(applied.index).or_insert((node, hash));
        if known == hash {
            Ok(())
        } else {
            Err(Violation::MetadataDiffer { index: applied.index, nodes: [first, node] })
        }
    }

    /// Forgets a node's last index, because a restarted node re-applies its log.
    pub fn restarted(&mut self, node: u64) {
        self.last.remove(&node);
    }
}

#[cfg(test)]
mod tests {
    use node_core::position::RaftPosition;

    use super::*;

    #[test]
    fn different_metadata_at_one_index_is_a_violation() {
        let at = |index| RaftPosition { term: 1, index };
        let [mut one, mut other] = [MetadataState::default(), MetadataState::default()];
        let mut watch = MetadataWatch::default();
        for metadata in [&mut one, &mut other] {
            metadata.apply_blank(at(0));
        }
        watch.observe(1, &one).expect("the first");
        watch.observe(2, &other).expect("the same");
        one.apply_blank(at(1));
        other.apply_blank(RaftPosition { term: 2, index: 1 });
        watch.observe(1, &one).expect("nobody else is there");
        let found = watch.observe(2, &other).expect_err("another entry");
        assert_eq!(found.kind(), "metadata-differ");
    }
}
