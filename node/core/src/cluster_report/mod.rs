//! What the nodes of a cluster say of themselves at one moment, and what follows from it.
//!
//! - here: the survey itself, as data;
//! - `health`: what is wrong, what it means, what to do;
//! - `status`: one node's way through its life, and whether it may be stopped.
//!
//! Pure: a survey and the metadata in, conclusions out, so that each of them is tested without a
//! cluster.

mod health;
mod status;

use std::collections::{BTreeMap, BTreeSet};

pub use self::health::{
    Finding, HealthIssueKind, Severity, Table, TableUsage, findings, groups_needing,
    mixed_versions, name_of, not_served, worst,
};
pub use self::status::{NodeStatus, Phase, node_status};
use crate::ids::{GroupId, NodeUuid, ReplicaId};

/// Entries that a replica may miss and still count as one that has the log: what is on its way
/// under load.
pub const CAUGHT_UP_ENTRIES: u64 = 1_000;

/// The same in bytes, for a thousand entries may be gigabytes. Two steps of retention, which the
/// nodes take one after the other.
pub const CAUGHT_UP_BYTES: u64 = 128 << 20;

/// What every node that answered said.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ClusterReport {
    /// By node; who did not answer is not there.
    pub nodes: BTreeMap<NodeUuid, NodeReport>,
    /// The members at whose address another node answers.
    pub occupants: BTreeMap<NodeUuid, Occupant>,
}

/// Who answers at a member's address in its place.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Occupant {
    /// A node that belongs to no cluster: its data directory is empty.
    EmptyNode,
    /// Another node of this cluster, or a node of another one.
    OtherNode,
}

/// What one node said of itself.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeReport {
    /// Free bytes of its disk, where that can be told.
    pub disk_free_bytes: Option<u64>,
    /// Free bytes below which it takes no appends.
    pub disk_reserve_bytes: u64,
    /// 99th percentile of its synced writes of the last minute, in microseconds.
    pub sync_p99_us: Option<u64>,
    /// How far its clock is from that of the node that asked, in milliseconds.
    pub clock_skew_ms: Option<i64>,
    /// Nodes that it can't reach.
    pub unreachable: BTreeSet<NodeUuid>,
    /// What it holds.
    pub replicas: BTreeMap<GroupId, ReplicaReport>,
    /// Tables of the groups it leads that are nearly full.
    pub tables: Vec<TableUsage>,
    /// Partitions with keys that belong to another one, in topics without a partitioner.
    pub misplaced_keys: BTreeSet<GroupId>,
}

/// What a node said of one of its replicas.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplicaReport {
    /// Its id.
    pub replica: ReplicaId,
    /// It is open, and its Raft core runs.
    pub runs: bool,
    /// What it keeps, in bytes.
    pub bytes: u64,
    /// By how many milliseconds the time of its log is ahead of the node's clock.
    pub time_ahead_ms: u64,
    /// Where it leads.
    pub leads: Option<LeaderReport>,
}

/// What a leader said of its group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaderReport {
    /// Since when it leads.
    pub term: u64,
    /// The last entry of its log.
    pub last_index: u64,
    /// Who belongs to the group, this replica too.
    pub members: BTreeMap<ReplicaId, ReplicaProgress>,
}

/// What a leader said of a member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ReplicaProgress {
    /// Where it is.
    pub node: NodeUuid,
    /// It votes; otherwise it only learns.
    pub voter: bool,
    /// The last entry it is known to have.
    pub matched: Option<u64>,
}

impl ClusterReport {
    /// Who leads a group. Two may say so for a moment; the later one does.
    #[must_use]
    pub fn lead(&self, group: GroupId) -> Option<(NodeUuid, &LeaderReport)> {
        let leads = self.nodes.iter().filter_map(|(node, cluster_report)| {
            let lead = cluster_report.replicas.get(&group)?.leads.as_ref()?;
            Some((*node, lead))
        });
        leads.max_by_key(|(_, lead)| lead.term)
    }

    /// The replica on this node keeps so much less than the leader's that it can't have the log.
    #[must_use]
    pub fn lacks_bytes(&self, group: GroupId, node: NodeUuid) -> bool {
        let bytes = |node| {
            let replica = self.nodes.get(&node)?.replicas.get(&group)?;
            Some(replica.bytes)
        };
        let leader = self.lead(group).and_then(|(leader, _)| bytes(leader));
        bytes(node).zip(leader).is_some_and(|(own, all)| own.saturating_add(CAUGHT_UP_BYTES) < all)
    }

    /// The greatest size that a replica of a group told, in bytes.
    #[must_use]
    pub fn bytes_of(&self, group: GroupId) -> u64 {
        let replicas = self.nodes.values().filter_map(|node| node.replicas.get(&group));
        replicas.map(|replica| replica.bytes).max().unwrap_or(0)
    }
}

impl LeaderReport {
    /// Entries that a member misses; `None` where it is no member, or was not heard of.
    #[must_use]
    pub fn behind(&self, replica: ReplicaId) -> Option<u64> {
        let matched = self.members.get(&replica)?.matched?;
        Some(self.last_index.saturating_sub(matched))
    }

    /// The voters that have the log but for its newest entries.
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
