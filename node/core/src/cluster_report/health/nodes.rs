//! Health check for unreachable members: what responds at their address, and how to restore them.

use super::{Checker, Finding, HealthIssueKind, Severity};
use crate::cluster_report::Occupant;
use crate::ids::{GroupId, NodeLabel, NodeUuid};

const MOUNT: &str = "mount its volume or correct its --data-dir, and restart it";
const NO_METADATA: &str = "No node can be replaced while the metadata have no majority. If that \
    majority is lost for good, so is the cluster: save each partition from a node that has it, \
    with `quipu read T -p P --level committed --node N -o json`, and append it to a new cluster";

impl Checker<'_> {
    pub(super) fn check_nodes(&self, found: &mut Vec<Finding>) {
        let metadata = self.metadata.groups().get(&GroupId::METADATA);
        let can_replace = metadata.is_some_and(|group| self.has_majority(GroupId::METADATA, group));
        for (uuid, node) in self.metadata.members().filter(|(uuid, _)| !self.answers(*uuid)) {
            let label = node.label;
            let address = &node.address;
            let held = Vec::from_iter(self.metadata.replicas_on(uuid).map(|(id, ..)| id));
            let occupant = self.cluster_report.occupants.get(&uuid).copied();
            let state = match occupant {
                None => "does not answer",
                Some(Occupant::EmptyNode) => "runs on an empty data directory",
                Some(Occupant::OtherNode) => "is not at its address, where another node answers",
            };
            found.push(Finding {
                kind: HealthIssueKind::NodeDown,
                severity: Severity::Warning,
                node: Some(label),
                what: format!(
                    "node {label} ({address}) {state}: {} Raft groups have one live replica less \
                     ({})",
                    held.len(),
                    self.names(&held)
                ),
                advice: match occupant {
                    Some(Occupant::EmptyNode) if !can_replace => format!("{MOUNT}. {NO_METADATA}"),
                    _ => advice(uuid, label, occupant, self.is_needed(uuid)),
                },
            });
        }
    }
}

/// `is_needed`: some group has no majority without the node.
fn advice(uuid: NodeUuid, label: NodeLabel, occupant: Option<Occupant>, is_needed: bool) -> String {
    match (occupant, is_needed) {
        (Some(Occupant::EmptyNode), true) => format!(
            "{MOUNT}: the groups without a majority need its data. If the disk is lost for good, \
             starting it with `--replaces {uuid}` gives those groups up"
        ),
        (Some(Occupant::EmptyNode), false) => format!(
            "{MOUNT}. If its disk is lost, leave it running with --join: it gets new replicas \
             after `replace-after-ms`"
        ),
        (Some(Occupant::OtherNode), _) => "check what the name resolves to, and the node's \
            `advertise` and --data-dir; if its directory was replaced, start it with the new one \
            or an empty one"
            .to_owned(),
        (None, true) => "start it with the data that it had: what lost its majority needs them, \
            and an empty directory would not bring them back"
            .to_owned(),
        (None, false) => format!(
            "start it, or look at its log and network; if its disk is lost or was replaced start \
             it with an empty one and --join; if it shall not come back `quipu node remove {label}`"
        ),
    }
}
