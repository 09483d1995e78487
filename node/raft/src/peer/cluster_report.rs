//! Converts a [`NodeReport`] to and from protobuf.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use node_core::cluster_report::{
    LeaderReport, NodeReport, ReplicaProgress, ReplicaReport, Table, TableUsage,
};
use node_core::ids::{GroupId, NodeUuid, ReplicaId};
use quipu_proto::peer::v1 as pb;
use uuid::Uuid;

/// Encodes the local node's report.
pub fn write(report: &NodeReport) -> pb::SurveyResponse {
    let replicas = report.replicas.iter().map(|(group, replica)| pb::ReplicaSurvey {
        group: group.0,
        replica: replica.replica.0,
        runs: replica.runs,
        bytes: replica.bytes,
        time_ahead_ms: replica.time_ahead_ms,
        leads: replica.leads.as_ref().map(write_leader),
    });
    pb::SurveyResponse {
        disk_free_bytes: report.disk_free_bytes,
        disk_total_bytes: report.disk_total_bytes,
        disk_reserve_bytes: report.disk_reserve_bytes,
        sync_p99_us: report.sync_p99_us,
        unreachable: report.unreachable.iter().map(|node| Bytes::from(*node)).collect(),
        replicas: replicas.collect(),
        tables: report.tables.iter().map(write_table).collect(),
        unreachable_targets_us: report.unreachable_targets_us.clone(),
        misplaced_keys: report.misplaced_keys.iter().map(|group| group.0).collect(),
    }
}

fn write_table(usage: &TableUsage) -> pb::TableUsage {
    let TableUsage { table, group, used, limit } = *usage;
    pb::TableUsage { table: table.name().to_owned(), group: group.0, used, limit }
}

/// `None` for a kind of table that only newer releases know.
fn read_table(usage: &pb::TableUsage) -> Option<TableUsage> {
    let table = Table::from_name(&usage.table)?;
    Some(TableUsage { table, group: GroupId(usage.group), used: usage.used, limit: usage.limit })
}

fn write_leader(lead: &LeaderReport) -> pb::LeadSurvey {
    let members = lead.members.iter().map(|(replica, member)| pb::MemberSurvey {
        replica: replica.0,
        node: Bytes::from(member.node),
        voter: member.voter,
        matched_index: member.matched,
        snapshot_percent: member.snapshot_percent,
    });
    pb::LeadSurvey { term: lead.term, last_index: lead.last_index, members: members.collect() }
}

/// Decodes another node's report; `None` if it is malformed.
pub fn read(response: pb::SurveyResponse) -> Option<NodeReport> {
    let unreachable: Option<BTreeSet<NodeUuid>> =
        response.unreachable.iter().map(|uuid| node_of(uuid)).collect();
    let mut replicas = BTreeMap::new();
    for replica in response.replicas {
        let leads = match replica.leads {
            Some(lead) => Some(read_leader(&lead)?),
            None => None,
        };
        let read = ReplicaReport {
            replica: ReplicaId(replica.replica),
            runs: replica.runs,
            bytes: replica.bytes,
            time_ahead_ms: replica.time_ahead_ms,
            leads,
        };
        replicas.insert(GroupId(replica.group), read);
    }
    Some(NodeReport {
        disk_free_bytes: response.disk_free_bytes,
        disk_total_bytes: response.disk_total_bytes,
        disk_reserve_bytes: response.disk_reserve_bytes,
        sync_p99_us: response.sync_p99_us,
        clock_skew_ms: None,
        unreachable: unreachable?,
        replicas,
        tables: response.tables.iter().filter_map(read_table).collect(),
        unreachable_targets_us: response.unreachable_targets_us,
        misplaced_keys: response.misplaced_keys.into_iter().map(GroupId).collect(),
    })
}

fn read_leader(lead: &pb::LeadSurvey) -> Option<LeaderReport> {
    let members: Option<BTreeMap<ReplicaId, ReplicaProgress>> = lead
        .members
        .iter()
        .map(|member| {
            let node = node_of(&member.node)?;
            let matched = member.matched_index;
            let snapshot_percent = member.snapshot_percent;
            Some((
                ReplicaId(member.replica),
                ReplicaProgress { node, voter: member.voter, matched, snapshot_percent },
            ))
        })
        .collect();
    Some(LeaderReport { term: lead.term, last_index: lead.last_index, members: members? })
}

fn node_of(uuid: &[u8]) -> Option<NodeUuid> {
    Uuid::from_slice(uuid).ok().map(NodeUuid)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_report_survives_a_round_trip() {
        let node = NodeUuid(Uuid::from_u128(7));
        let member =
            ReplicaProgress { node, voter: true, matched: None, snapshot_percent: Some(7) };
        let lead =
            LeaderReport { term: 3, last_index: 9, members: [(ReplicaId(4), member)].into() };
        let replica = ReplicaReport {
            replica: ReplicaId(4),
            runs: true,
            bytes: 77,
            time_ahead_ms: 5,
            leads: Some(lead),
        };
        let report = NodeReport {
            disk_free_bytes: Some(1),
            disk_total_bytes: Some(9),
            disk_reserve_bytes: 2,
            sync_p99_us: None,
            unreachable_targets_us: [("orders".to_owned(), 7_000)].into(),
            clock_skew_ms: None,
            unreachable: [node].into(),
            replicas: [(GroupId(1_000), replica)].into(),
            tables: vec![TableUsage { table: Table::Groups, group: GroupId(2), used: 8, limit: 9 }],
            misplaced_keys: [GroupId(1_000)].into(),
        };
        assert_eq!(read(write(&report)), Some(report));
        let malformed = pb::SurveyResponse {
            unreachable: vec![Bytes::from_static(b"no uuid")],
            ..pb::SurveyResponse::default()
        };
        assert_eq!(read(malformed), None);
    }
}
