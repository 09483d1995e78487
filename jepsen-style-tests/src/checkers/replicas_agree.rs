//! Checks that all replicas have the same chain hash at the same offset, and identical batches.
//!
//! The chain hash covers every accepted batch and its offset, so one comparison covers the whole
//! log, including records that no client read. It only shows what each replica applied, so the
//! stored batches are compared too. Logs of different lengths are compared where they overlap.

use std::collections::BTreeMap;

use crate::history::BatchSum;
use crate::observations::{FinalLog, PartitionObservations};
use crate::violation::{LogPosition, Violation};

pub fn check(partition: u32, observed: &PartitionObservations) -> Result<(), Violation> {
    chain_hashes_agree(partition, observed)?;
    batches_agree(partition, observed)
}

fn chain_hashes_agree(partition: u32, observed: &PartitionObservations) -> Result<(), Violation> {
    let mut first_at: BTreeMap<u64, (&FinalLog, &str)> = BTreeMap::new();
    for final_read in &observed.final_reads {
        let Some(hash) = &final_read.chain_hash else { continue };
        let (first, first_hash) =
            *first_at.entry(final_read.end()).or_insert((final_read, hash.as_str()));
        if first_hash != hash {
            let position = LogPosition { partition, offset: final_read.end() };
            let nodes = [first.node, final_read.node];
            let final_reads = [first.op, final_read.op];
            return Err(Violation::ReplicasDiffer { position, nodes, final_reads });
        }
    }
    Ok(())
}

fn batches_agree(partition: u32, observed: &PartitionObservations) -> Result<(), Violation> {
    let mut final_reads = observed.batch_listings.iter();
    let Some(first) = final_reads.next() else { return Ok(()) };
    for other in final_reads {
        // Retention may have advanced further on one replica.
        let from = start(&first.batches).max(start(&other.batches));
        let kept = |batches: &'_ [BatchSum]| -> usize {
            batches.partition_point(|batch| batch.base_offset < from)
        };
        let ours = first.batches.iter().skip(kept(&first.batches));
        let theirs = other.batches.iter().skip(kept(&other.batches));
        if let Some((differs, _)) = ours.zip(theirs).find(|(ours, theirs)| ours != theirs) {
            let position = LogPosition { partition, offset: differs.base_offset };
            let nodes = [first.node, other.node];
            return Err(Violation::BatchesDiffer {
                position,
                nodes,
                final_reads: [first.op, other.op],
            });
        }
    }
    Ok(())
}

fn start(batches: &[BatchSum]) -> u64 {
    batches.first().map_or(0, |batch| batch.base_offset)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::scenario::Scenario;

    #[test]
    fn two_hashes_below_one_offset_are_a_violation() {
        let scenario = Scenario::new();
        let final_reads =
            [scenario.final_read(1, &[1, 2], "a"), scenario.final_read(2, &[1, 2], "b")];
        let position = LogPosition { partition: 0, offset: 2 };
        let expected = Violation::ReplicasDiffer { position, nodes: [1, 2], final_reads };
        assert_eq!(check(0, &scenario.partition()), Err(expected));
    }

    #[test]
    fn hashes_below_different_offsets_are_not_compared() {
        let scenario = Scenario::new();
        scenario.final_read(1, &[1, 2], "a");
        scenario.final_read(2, &[1], "b");
        assert_eq!(check(0, &scenario.partition()), Ok(()));
    }

    #[test]
    fn other_bytes_of_one_batch_are_a_violation() {
        let scenario = Scenario::new();
        let first = scenario.batches(1, &[(0, 2, "a"), (2, 1, "b")]);
        let second = scenario.batches(2, &[(0, 2, "a"), (2, 1, "c")]);
        let position = LogPosition { partition: 0, offset: 2 };
        let final_reads = [first, second];
        let expected = Violation::BatchesDiffer { position, nodes: [1, 2], final_reads };
        assert_eq!(check(0, &scenario.partition()), Err(expected));
    }

    #[test]
    fn batches_are_compared_where_both_replicas_have_them() {
        let scenario = Scenario::new();
        scenario.batches(1, &[(0, 2, "a"), (2, 1, "b"), (3, 1, "c")]);
        scenario.batches(2, &[(2, 1, "b")]);
        assert_eq!(check(0, &scenario.partition()), Ok(()));
    }
}
