//! The health check for groups that would lose their majority with one rack.

use std::collections::BTreeMap;

use super::{Checker, Finding, HealthIssueKind, Severity};
use crate::ids::{GroupId, RackName};

impl Checker<'_> {
    /// A cluster in one rack is not meant to survive it. `check_replication` reports single copies.
    pub(super) fn check_racks(&self, found: &mut Vec<Finding>) {
        let (severity, advice) = match self.metadata.racks().len() {
            0 | 1 => return,
            2 => (Severity::Advice, "only nodes in three racks survive the loss of any one"),
            _ => (
                Severity::Warning,
                "with balance=all the cluster spreads them, or else `quipu rebalance apply` does; \
                 five replicas need two nodes in two of the racks",
            ),
        };
        let mut at_risk: BTreeMap<&RackName, Vec<GroupId>> = BTreeMap::new();
        for (id, group) in self.metadata.groups().iter().filter(|(_, it)| it.replicas.len() > 1) {
            let sets = self.voter_sets(*id, group);
            if let Some(rack) = sets.iter().find_map(|voters| self.metadata.critical_rack(voters)) {
                at_risk.entry(rack).or_default().push(*id);
            }
        }
        found.extend(at_risk.into_iter().map(|(rack, groups)| Finding {
            kind: HealthIssueKind::RackRisk,
            severity,
            node: None,
            what: format!(
                "{} Raft groups would lose their majority with rack {rack} ({})",
                groups.len(),
                self.names(&groups)
            ),
            advice: advice.to_owned(),
        }));
    }
}
