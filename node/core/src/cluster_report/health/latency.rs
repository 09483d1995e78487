//! Health check for topics that miss their latency target even without other work.

use super::{Checker, Finding, HealthIssueKind, Severity};

impl Checker<'_> {
    /// One finding for each topic. It is advice, so that it does not block a rolling restart.
    pub(super) fn check_latency(&self, found: &mut Vec<Finding>) {
        for (name, topic) in self.metadata.topics() {
            let Some(target_ms) = topic.config.latency_p99_ms() else { continue };
            let reached = self.metadata.members().filter_map(|(uuid, node)| {
                let report = self.cluster_report.nodes.get(&uuid)?;
                Some((
                    report.unreachable_targets_us.get(name.as_str())?.div_ceil(1_000),
                    node.label,
                ))
            });
            found.extend(reached.max().map(|(ms, label)| Finding {
                kind: HealthIssueKind::TargetUnreachable,
                severity: Severity::Advice,
                node: Some(label),
                what: format!(
                    "topic {name} has latency.p99={target_ms}ms, but its p99 on node {label} is \
                     {ms} ms with all other work at its minimum"
                ),
                advice: "`quipu latency` shows where the time goes; raise the target, lower the \
                         topic's own load, or use faster disks"
                    .to_owned(),
            }));
        }
    }
}
