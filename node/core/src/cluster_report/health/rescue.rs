//! Builds the commands that save the remaining data of topics with unrecoverable partitions.

use super::{Checker, join_names};
use crate::ids::{GroupId, NodeLabel};

/// The most partitions that one command lists.
const PARTITIONS_MAX: usize = 16;

impl Checker<'_> {
    /// Each command names its partitions: a read of a whole topic fails if one is unavailable.
    pub(super) fn rescue_advice(&self, unrecoverable: &[GroupId]) -> String {
        let mut others = Vec::new();
        let mut remains = Vec::new();
        let mut gone = Vec::new();
        for (name, topic) in self.metadata.topics() {
            let mut flags = Vec::new();
            for (index, id) in topic.partitions.iter().enumerate() {
                if !unrecoverable.contains(id) {
                    flags.push(format!("-p {index}"));
                } else if let Some(node) = self.remaining_replica(*id) {
                    remains.push(format!(
                        "`quipu read {name} -p {index} --level committed --node {node} -o json`"
                    ));
                } else {
                    gone.push(*id);
                }
            }
            match flags.len() {
                count if count == 0 || count == topic.partitions.len() => {}
                ..=PARTITIONS_MAX => {
                    others.push(format!("`quipu read {name} {} -o json`", flags.join(" ")));
                }
                _ => others.push(format!("`quipu read {name} -p P -o json` for each other P")),
            }
        }
        let mut steps = vec!["they do not recover".to_owned()];
        if !gone.is_empty() {
            steps.push(format!("No other replica has records of {}", self.names(&gone)));
        }
        if !others.is_empty() {
            steps.push(format!("Save the other partitions of each topic: {}", join_names(&others)));
        }
        if !remains.is_empty() {
            steps.push(format!("Save what each remaining replica has: {}", join_names(&remains)));
        }
        if !(gone.is_empty() && remains.is_empty()) {
            steps.push(
                "When all that is left of a topic is saved, delete it and create it again".into(),
            );
        }
        steps.join(". ")
    }

    /// The node with the largest replica that was not replaced. An unreachable node counts too,
    /// because it may have records.
    fn remaining_replica(&self, id: GroupId) -> Option<NodeLabel> {
        let group = self.metadata.groups().get(&id)?;
        let replaced = self.replaced_voters(group);
        let replicas = group.replicas.iter().chain(&group.retiring).map(|replica| {
            let own = self
                .cluster_report
                .nodes
                .get(&replica.node)
                .and_then(|report| report.replicas.get(&id));
            (own.map(|own| own.bytes), self.label(replica.node))
        });
        let left = replicas.filter(|(bytes, label)| *bytes != Some(0) && !replaced.contains(label));
        left.max().map(|(_, label)| label)
    }
}
