//! Chooses the partition of a record that `quipu read -o json` exported.
//!
//! A restored record returns to its original partition. That preserves the order of keyless
//! records, and the placement that a Kafka client's partitioner chose for a key.

use quipu_client::AppendRecord;

/// The target topic's layout, and the partitions seen in the export so far.
#[derive(Debug)]
pub(crate) struct Placement {
    partition_count: u32,
    /// Reads by key look only in the partition that the topic's partitioner chooses.
    has_key_index: bool,
    /// The highest partition in the export.
    exported_last: Option<u32>,
}

impl Placement {
    pub(crate) fn new(partition_count: u32, has_key_index: bool) -> Placement {
        Placement { partition_count, has_key_index, exported_last: None }
    }

    /// Returns the partition for a record exported from partition `exported`, or `None` to let the
    /// producer choose.
    pub(crate) fn partition_of(&mut self, record: &AppendRecord, exported: u32) -> Option<u32> {
        self.exported_last = self.exported_last.max(Some(exported));
        if self.has_key_index && record.key.is_some() {
            return None;
        }
        Some(exported).filter(|partition| *partition < self.partition_count)
    }

    /// Returns a warning if the export seems to come from a topic with another partition count. New
    /// records of a key could then go to a different partition than the restored ones.
    pub(crate) fn mismatch(&self) -> Option<String> {
        let last = self.exported_last?;
        let count = self.partition_count;
        if self.has_key_index {
            return None;
        }
        let effect = match u64::from(count).cmp(&(u64::from(last) + 1)) {
            std::cmp::Ordering::Equal => return None,
            std::cmp::Ordering::Less => "records of the missing partitions were placed by key",
            std::cmp::Ordering::Greater => "all records kept their partitions",
        };
        Some(format!(
            "the input's last partition is {last}, and the topic's is {}: {effect}; \
             --repartition places every record by its key",
            count.saturating_sub(1)
        ))
    }
}
