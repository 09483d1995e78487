//! What racks mean for a group: how well its replicas are spread, and which nodes should vote in
//! the metadata group. A node without a rack is a failure domain of its own.

use std::collections::BTreeSet;

use super::{MetadataOutcome, MetadataState, NodeState, PlaceGroup, PlacementError, nodes};
use crate::features::FeatureLevel;
use crate::ids::{GroupId, NodeUuid, RackName};
use crate::limits::METADATA_VOTERS_MAX;

/// The fewest voters that survive the loss of one.
const VOTERS_MIN: usize = 3;

impl MetadataState {
    /// The racks of the members.
    #[must_use]
    pub fn racks(&self) -> BTreeSet<&RackName> {
        self.members().filter_map(|(_, node)| node.rack.as_ref()).collect()
    }

    #[must_use]
    pub fn rack_of(&self, node: NodeUuid) -> Option<&RackName> {
        self.nodes.get(&node)?.rack.as_ref()
    }

    /// A rack without which these voters are no majority.
    #[must_use]
    pub fn critical_rack(&self, voters: &[NodeUuid]) -> Option<&RackName> {
        let critical = voters.iter().find(|node| 2 * self.in_rack(**node, voters) >= voters.len());
        self.rack_of(*critical?)
    }

    /// How many of `nodes` are in the rack of `node`; 0 if it has none.
    pub(super) fn in_rack(&self, node: NodeUuid, nodes: &[NodeUuid]) -> usize {
        let Some(rack) = self.rack_of(node) else { return 0 };
        nodes.iter().filter(|other| self.rack_of(**other) == Some(rack)).count()
    }

    /// The nodes that should vote in the metadata group.
    #[must_use]
    pub fn metadata_voters(&self) -> Vec<NodeUuid> {
        let replicas = self.groups.get(&GroupId::METADATA).into_iter().flat_map(|it| &it.replicas);
        replicas.filter(|replica| replica.voter).map(|replica| replica.node).collect()
    }

    /// Plans voters of the metadata that are alive and spread over the racks; `None` if the present
    /// ones are. There are three instead of five if only that survives the loss of any rack.
    pub(super) fn better_voters(
        &self,
        may_join: impl Fn(NodeUuid) -> bool,
        is_dead: impl Fn(NodeUuid) -> bool,
    ) -> Option<PlaceGroup> {
        let expected = self.metadata_voters();
        let mut free = Vec::from_iter(self.members().filter(|(node, record)| {
            expected.contains(node) || may_join(*node) && record.node_state != NodeState::Removing
        }));
        let mut nodes = Vec::new();
        while nodes.len() < METADATA_VOTERS_MAX && !free.is_empty() {
            free.sort_by_key(|(node, record)| {
                let is_new = !expected.contains(node);
                (is_dead(*node), self.in_rack(*node, &nodes), is_new, record.label)
            });
            nodes.push(free.remove(0).0);
        }
        let survives = |nodes: &[NodeUuid]| self.critical_rack(nodes).is_none();
        if !survives(&nodes) && nodes.get(..VOTERS_MIN).is_some_and(survives) {
            nodes.truncate(VOTERS_MIN);
        }
        let is_new = BTreeSet::from_iter(&nodes) != BTreeSet::from_iter(&expected);
        let placement = PlaceGroup { group: GroupId::METADATA, expected, nodes, removal_of: None };
        (is_new && self.level >= FeatureLevel::BALANCER).then_some(placement)
    }
}

/// Applies a placement of the metadata group, whose nodes are its voters. The others stay learners.
pub(super) fn set_voters(metadata: &mut MetadataState, placement: &PlaceGroup) -> MetadataOutcome {
    if let Err(fault) = check_voters(metadata, placement) {
        return MetadataOutcome::NotPlaced { fault };
    }
    for replica in &mut nodes::metadata_group(metadata).replicas {
        replica.voter = placement.nodes.contains(&replica.node);
    }
    MetadataOutcome::Placed
}

fn check_voters(metadata: &MetadataState, placement: &PlaceGroup) -> Result<(), PlacementError> {
    let now = BTreeSet::from_iter(metadata.metadata_voters());
    let [expected, new] =
        [&placement.expected, &placement.nodes].map(|it| BTreeSet::from_iter(it.iter().copied()));
    let may_vote = |node: &NodeUuid| {
        let record = metadata.nodes.get(node).filter(|record| record.is_member());
        now.contains(node) || record.is_some_and(|it| it.node_state != NodeState::Removing)
    };
    if metadata.level < FeatureLevel::BALANCER {
        Err(PlacementError::Metadata)
    } else if now != expected && now != new {
        Err(PlacementError::Changed)
    } else if new.len() != placement.nodes.len() || !new.iter().all(may_vote) {
        Err(PlacementError::Node)
    } else if !(VOTERS_MIN.min(now.len())..=METADATA_VOTERS_MAX).contains(&new.len()) {
        Err(PlacementError::Count)
    } else {
        Ok(())
    }
}
