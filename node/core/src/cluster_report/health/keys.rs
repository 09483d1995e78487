//! Health check for topics with `keys=indexed` and no partitioner that accepted keys in the wrong
//! partition.

use std::collections::BTreeSet;

use super::{Checker, Finding, HealthIssueKind, Severity};

impl Checker<'_> {
    /// One finding for each topic.
    pub(super) fn check_keys(&self, found: &mut Vec<Finding>) {
        let groups: BTreeSet<_> =
            self.cluster_report.nodes.values().flat_map(|node| &node.misplaced_keys).collect();
        for (name, topic) in self.metadata.topics() {
            let count = topic.partitions.iter().filter(|group| groups.contains(group)).count();
            if count == 0 {
                continue;
            }
            found.push(Finding {
                kind: HealthIssueKind::MisplacedKeys,
                severity: Severity::Warning,
                node: None,
                what: format!(
                    "topic {name} has keys in the wrong partition ({count} partitions have some): \
                     reads by key and expected versions miss their records"
                ),
                advice: format!(
                    "give librdkafka producers partitioner=murmur2_random, then run `quipu topic \
                     set {name} partitioner=murmur2`; if all records came from librdkafka's \
                     default, set partitioner=crc32 instead"
                ),
            });
        }
    }
}
