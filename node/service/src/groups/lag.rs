//! Computes consumer lag from the partitions' high watermarks.

use std::collections::{BTreeMap, BTreeSet};

use node_core::groups::GroupTable;
use node_core::groups::classic::{ClassicGroup, ClassicMember};
use node_core::ids::{GroupName, MemberId, TopicName};
use node_core::metadata::MetadataState;
use tokio::time::Instant;

use node_replica::cluster_node::{ClusterNode, MeasuredPosition, PositionQuery};
use node_runtime::limits;

/// A group's lag in one partition.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Lag {
    pub topic: TopicName,
    pub partition: u32,
    /// The group's committed offset.
    pub offset: Option<u64>,
    /// The member to which the partition is assigned.
    pub owner: Option<MemberId>,
    /// The partition's offsets. `None` if no node that knows them was reachable.
    pub measured: Option<MeasuredPosition>,
}

impl Lag {
    /// The number of records left to consume, not counting those that were deleted.
    pub fn records(&self) -> Option<u64> {
        let MeasuredPosition { log_start, high_watermark, .. } = self.measured?;
        let next = self.offset.unwrap_or(0).max(log_start);
        Some(high_watermark.saturating_sub(next))
    }
}

/// A group's committed offset and assigned member for one partition.
#[derive(Debug, Clone, Default)]
struct PartitionState {
    offset: Option<u64>,
    owner: Option<MemberId>,
}

/// A group's state for each of its partitions.
#[derive(Debug, Clone, Default)]
pub(super) struct PartitionStates(BTreeMap<(TopicName, u32), PartitionState>);

/// Collects the partitions that have a committed offset or that a member, alive or not, subscribes
/// to.
pub(super) fn states(
    table: &GroupTable,
    metadata: &MetadataState,
    group: &GroupName,
) -> PartitionStates {
    let mut states: BTreeMap<(TopicName, u32), PartitionState> = BTreeMap::new();
    for (key, committed) in table.offsets(group).into_iter().flatten() {
        if !table.has_other_incarnation(metadata, &key.0) {
            states.entry(key.clone()).or_default().offset = committed.position();
        }
    }
    for (classic, member) in members_of(table, group) {
        for (topic, partitions) in classic.assigned(member) {
            for partition in partitions {
                let state = states.entry((topic.clone(), partition)).or_default();
                state.owner = Some(member.id.clone());
            }
        }
    }
    let Some(consumer_group) = table.consumer_group(group) else { return PartitionStates(states) };
    let topics = consumer_group.members().values().flat_map(|member| &member.profile.topics);
    for topic in topics.collect::<BTreeSet<_>>() {
        let count = table.topics().get(topic).map_or(0, |fact| fact.partitions);
        for partition in 0..count {
            let state = states.entry((topic.clone(), partition)).or_default();
            let owner = consumer_group.owner(topic, partition);
            let owner = owner.and_then(|hold| consumer_group.members().get(&hold.member));
            state.owner = owner.map(|member| member.id.clone());
        }
    }
    PartitionStates(states)
}

/// Returns the members of a classic group. Their assignments are opaque to the coordinator, but
/// consumers encode them in a standard format.
fn members_of<'a>(
    table: &'a GroupTable,
    group: &GroupName,
) -> impl Iterator<Item = (&'a ClassicGroup, &'a ClassicMember)> {
    let classic = table.classic(group).into_iter();
    classic.flat_map(|classic| classic.members.iter().map(move |member| (classic, member)))
}

/// Measures the lag of each partition. Partitions of deleted topics are omitted.
pub(super) async fn lags(
    cluster_node: &ClusterNode,
    PartitionStates(states): PartitionStates,
) -> Vec<Lag> {
    let metadata = cluster_node.metadata();
    let mut queries = Vec::with_capacity(states.len());
    let mut rows = Vec::with_capacity(states.len());
    for ((topic, partition), state) in states {
        let Some(group) = metadata.partition_group(&topic, partition) else { continue };
        queries.push(PositionQuery { group, offset: state.offset });
        rows.push((topic, partition, state));
    }
    let deadline = Instant::now() + limits::POSITIONS_WITHIN;
    let measured = cluster_node.positions().measure(&queries, deadline).await;
    rows.into_iter()
        .zip(measured)
        .map(|((topic, partition, state), measured)| {
            let PartitionState { offset, owner } = state;
            Lag { topic, partition, offset, owner, measured }
        })
        .collect()
}
