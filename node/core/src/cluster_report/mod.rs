//! The cluster report: a point-in-time status from every node, and the conclusions drawn from it.
//!
//! - here: the report's data types;
//! - `health`: problems, with their severity and advice;
//! - `status`: one node's lifecycle phase, and whether it is safe to stop.
//!
//! The conclusions are pure functions of the report and the metadata, so they are tested without a
//! cluster.

mod health;
mod status;

use std::collections::{BTreeMap, BTreeSet};

pub use self::health::{
    Finding, HealthIssueKind, Severity, Table, TableUsage, findings, group_name, groups_needing,
    mixed_versions, mixed_versions_among, name_of, not_served, worst,
};
pub use self::status::{NodeStatus, Phase, node_status};
use crate::ids::{GroupId, NodeUuid, ReplicaId};
use crate::metadata::{GroupRecord, Replica};

/// A replica that lags by at most this many entries counts as caught up. Allows for the entries in
/// flight under load.
pub const CAUGHT_UP_ENTRIES: u64 = 1_000;

/// The same bound in bytes, because a thousand entries may be gigabytes. Allows for two retention
/// steps, which the nodes don't take at the same moment.
pub const CAUGHT_UP_BYTES: u64 = 128 << 20;

/// Health warns when free space falls below this multiple of the disk reserve.
const DISK_WARNING_FACTOR: u64 = 2;

/// The reports of all nodes that responded.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// Nodes that did not respond are absent.
    pub nodes: BTreeMap<NodeUuid, NodeReport>,
    /// The members at whose address a different node responds.
    pub occupants: BTreeMap<NodeUuid, Occupant>,
}

/// The node that responds at a member's address instead of the member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occupant {
    /// A node that belongs to no cluster: its data directory is empty.
    EmptyNode,
    /// Another node of this cluster, or a node of another one.
    OtherNode,
}

/// One node's report about itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// `None` if the node can't determine its free space.
    pub disk_free_bytes: Option<u64>,
    /// The size of its file system; `None` if it is unknown.
    pub disk_total_bytes: Option<u64>,
    /// The node rejects appends when fewer bytes than this are free.
    pub disk_reserve_bytes: u64,
    /// The 99th percentile of its synced writes in the last minute.
    pub sync_p99_us: Option<u64>,
    /// The offset of its clock from that of the node that collects the reports.
    pub clock_skew_ms: Option<i64>,
    /// The peers that this node can't reach.
    pub unreachable: BTreeSet<NodeUuid>,
    pub replicas: BTreeMap<GroupId, ReplicaReport>,
    /// Tables of the groups it leads that are nearly full.
    pub tables: Vec<TableUsage>,
    /// Partitions with keys that belong to another one, in topics without a partitioner.
    pub misplaced_keys: BTreeSet<GroupId>,
    /// Topics whose latency target the node can't meet, with the p99 that it can.
    pub unreachable_targets_us: BTreeMap<String, u64>,
}

/// A node's report about one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaReport {
    pub replica: ReplicaId,
    /// Whether the replica is open and its Raft core is running.
    pub runs: bool,
    /// The size of the retained data.
    pub bytes: u64,
    /// How far the log time is ahead of the node's clock.
    pub time_ahead_ms: u64,
    /// `Some` if this replica is the leader.
    pub leads: Option<LeaderReport>,
}

/// A leader's report about its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderReport {
    pub term: u64,
    /// The index of the last entry in the leader's log.
    pub last_index: u64,
    /// The group's members, including the leader.
    pub members: BTreeMap<ReplicaId, ReplicaProgress>,
}

/// A leader's view of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    pub node: NodeUuid,
    /// `false` for a learner.
    pub voter: bool,
    /// The Raft match index: the last entry that the member is known to have.
    pub matched: Option<u64>,
    /// How much of a snapshot the member has, while it receives one in pages.
    pub snapshot_percent: Option<u32>,
}

impl ClusterReport {
    /// A group's leader. If two nodes claim leadership, the one with the higher term wins.
    #[must_use]
    pub fn lead(&self, group: GroupId) -> Option<(NodeUuid, &LeaderReport)> {
        let leads = self.nodes.iter().filter_map(|(node, report)| {
            let lead = report.replicas.get(&group)?.leads.as_ref()?;
            Some((*node, lead))
        });
        leads.max_by_key(|(_, lead)| lead.term)
    }

    /// Whether the replica on `node` is so much smaller than the leader's that it can't be caught
    /// up.
    #[must_use]
    pub fn lacks_bytes(&self, group: GroupId, node: NodeUuid) -> bool {
        let bytes = |node| {
            let replica = self.nodes.get(&node)?.replicas.get(&group)?;
            Some(replica.bytes)
        };
        let leader = self.lead(group).and_then(|(leader, _)| bytes(leader));
        bytes(node).zip(leader).is_some_and(|(own, all)| own.saturating_add(CAUGHT_UP_BYTES) < all)
    }

    /// The largest size that any replica of a group reported, in bytes.
    #[must_use]
    pub fn bytes_of(&self, group: GroupId) -> u64 {
        let replicas = self.nodes.values().filter_map(|node| node.replicas.get(&group));
        replicas.map(|replica| replica.bytes).max().unwrap_or(0)
    }

    /// Whether a group has replicas that must still leave it or get their intended role.
    #[must_use]
    pub fn is_moving(&self, id: GroupId, group: &GroupRecord) -> bool {
        !group.is_deleted() && (!group.retiring.is_empty() || !self.adding(id, group).is_empty())
    }

    /// The replicas to which the group's leader has not given their intended role (voter or
    /// learner) yet; none if the group has no leader.
    #[must_use]
    pub fn adding(&self, id: GroupId, group: &GroupRecord) -> Vec<Replica> {
        let Some((_, lead)) = self.lead(id) else { return Vec::new() };
        let is_new = |replica: &&Replica| {
            lead.members.get(&replica.id).is_none_or(|member| member.voter != replica.voter)
        };
        group.replicas.iter().filter(is_new).copied().collect()
    }
}

impl NodeReport {
    /// The bytes that the disk takes before health warns of it.
    #[must_use]
    pub fn bytes_until_warning(&self) -> Option<u64> {
        let kept_free = self.disk_reserve_bytes.saturating_mul(DISK_WARNING_FACTOR);
        Some(self.disk_free_bytes?.saturating_sub(kept_free))
    }
}

impl LeaderReport {
    /// A member's lag in entries; `None` if it is not a member or its match index is unknown.
    #[must_use]
    pub fn behind(&self, replica: ReplicaId) -> Option<u64> {
        let matched = self.members.get(&replica)?.matched?;
        Some(self.last_index.saturating_sub(matched))
    }

    /// The voters that lag by at most [`CAUGHT_UP_ENTRIES`].
    pub fn caught_up_voters(&self) -> impl Iterator<Item = NodeUuid> {
        let has = |member: &&ReplicaProgress| {
            let needed = self.last_index.saturating_sub(CAUGHT_UP_ENTRIES);
            member.voter && member.matched.is_some_and(|matched| matched >= needed)
        };
        self.members.values().filter(has).map(|member| member.node)
    }

    /// How many of the voters must have an entry for it to be committed.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.members.values().filter(|member| member.voter).count() / 2 + 1
    }
}
