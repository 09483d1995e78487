//! The cluster report: collects each node's report on its replicas and disk, and builds this node's
//! own.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use node_core::cluster_report::{
    ClusterReport, LeaderReport, NodeReport, ReplicaProgress, ReplicaReport, Table, TableUsage,
};
use node_core::ids::{GroupId, NodeUuid};
use quipu_proto::peer::v1 as pb;

use super::ReplicaHost;
use super::replica::Replica;
use node_raft::Role;
use node_raft::peer::cluster_report as wire;
use node_runtime::limits;
use node_storage::LogWriterStats;

impl ReplicaHost {
    /// Collects the reports of this node and of every peer that responds in time.
    pub async fn cluster_report(&self) -> ClusterReport {
        let metadata = self.metadata();
        let cluster_id = Bytes::copy_from_slice(self.cluster_id.0.as_bytes());
        let others = metadata.members().map(|(node, _)| node).filter(|node| *node != self.me());
        // Skip dead nodes, which would only delay the report.
        let others = others.filter(|node| self.liveness.is_alive(*node));
        let requests = others.map(|node| {
            let request = pb::SurveyRequest { cluster_id: cluster_id.clone() };
            async move {
                let link = self.node_ctx.peers.get(node)?;
                let response = link.cluster_report(request, limits::REPORT_TIMEOUT).await.ok()?;
                Some((node, wire::read(response)?))
            }
        });
        let requests: Vec<_> = requests.collect();
        let mut nodes: BTreeMap<NodeUuid, NodeReport> =
            futures::future::join_all(requests).await.into_iter().flatten().collect();
        for (node, skew_ms) in self.liveness.clock_skews() {
            if let Some(report) = nodes.get_mut(&node) {
                report.clock_skew_ms = Some(skew_ms);
            }
        }
        nodes.insert(self.me(), self.own_report());
        ClusterReport { nodes, occupants: self.liveness.occupants() }
    }

    /// Builds this node's report.
    pub fn own_report(&self) -> NodeReport {
        let mut replicas: BTreeMap<GroupId, ReplicaReport> = BTreeMap::new();
        for local_replica in self.registry.local_replicas() {
            let closed = ReplicaReport {
                replica: local_replica.replica,
                runs: false,
                bytes: 0,
                time_ahead_ms: 0,
                leads: None,
            };
            replicas.insert(local_replica.group, closed);
        }
        let mut tables = Vec::new();
        let mut misplaced_keys = BTreeSet::new();
        for replica in self.registry.all() {
            let report = replica_report(&replica);
            if report.leads.is_some() {
                tables.extend(table_usages(&replica).filter(TableUsage::is_nearly_full));
            }
            if replica.partition().is_some_and(|partition| partition.has_misplaced_keys()) {
                misplaced_keys.insert(replica.local_replica().group);
            }
            replicas.insert(replica.local_replica().group, report);
        }
        let targets = self.own_latency().targets.into_iter();
        let unreachable = targets.filter_map(|it| Some((it.topic, it.unreachable_p99_us?)));
        NodeReport {
            unreachable_targets_us: unreachable.collect(),
            disk_free_bytes: self.node_ctx.engine.space_left().ok().flatten(),
            disk_total_bytes: self.node_ctx.engine.space_total(),
            disk_reserve_bytes: self.disk_reserve_bytes(),
            sync_p99_us: self.recent_syncs.lock().p99_us(),
            clock_skew_ms: None,
            unreachable: self.liveness.found_dead(),
            replicas,
            tables,
            misplaced_keys,
        }
    }
}

/// The usage of the replica's size-limited tables.
fn table_usages(replica: &Replica) -> impl Iterator<Item = TableUsage> {
    let groups = replica.groups().map(|table| (Table::Groups, table.read().bytes()));
    let of_partition = replica.partition().map(|partition| partition.view()).map(|view| {
        [
            (Table::Producers, view.producers),
            (Table::Keys, view.keys),
            (Table::EventIds, view.event_ids),
        ]
    });
    let group = replica.local_replica().group;
    let sizes = of_partition.into_iter().flatten().chain(groups);
    sizes.map(move |(table, used)| table.usage(group, used))
}

fn replica_report(replica: &Replica) -> ReplicaReport {
    let summary = replica.raft().summary();
    let leads = (summary.role == Role::Leader).then(|| {
        let status = replica.raft().status();
        let members = status.members.iter().map(|(id, node)| {
            let matched = status.matched.get(id).copied().flatten();
            let snapshot_percent = replica.raft().snapshot_percent(*id);
            let voter = status.voters.contains(id);
            (*id, ReplicaProgress { node: *node, voter, matched, snapshot_percent })
        });
        LeaderReport {
            term: status.term,
            last_index: status.last_index.unwrap_or(0),
            members: members.collect(),
        }
    });
    ReplicaReport {
        replica: replica.raft().replica(),
        runs: summary.role != Role::Stopped,
        bytes: replica.partition().map_or(0, |partition| partition.view().local_bytes()),
        time_ahead_ms: replica.partition().map_or(0, |partition| partition.time_ahead_ms()),
        leads,
    }
}

/// The log writer's statistics over the last minute, for the latency of synced writes.
#[derive(Debug, Default)]
pub(super) struct RecentSyncs(VecDeque<LogWriterStats>);

impl RecentSyncs {
    /// Adds a sample. Call it every [`limits::MAINTENANCE_INTERVAL`].
    pub(super) fn note(&mut self, stats: LogWriterStats) {
        if self.0.len() > limits::SYNCS_REMEMBERED {
            self.0.pop_front();
        }
        self.0.push_back(stats);
    }

    /// The 99th percentile in microseconds, rounded up to a power of two if it is below 8.4 s;
    /// `None` without a sync.
    fn p99_us(&self) -> Option<u64> {
        let (first, last) = (self.0.front()?, self.0.back()?);
        let counts: Vec<u64> = last
            .sync_latency
            .iter()
            .zip(first.sync_latency)
            .map(|(now, then)| now - then)
            .collect();
        let total: u64 = counts.iter().sum();
        let rank = total - total / 100;
        let mut seen = 0;
        let bucket = counts.iter().position(|count| {
            seen += count;
            total > 0 && seen >= rank
        })?;
        u64::try_from(last.bucket_latency(bucket).as_micros()).ok()
    }
}
