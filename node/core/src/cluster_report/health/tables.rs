//! Replicated tables with a size limit: health warns before one is full.
//!
//! To watch another table, add a variant to [`Table`] and report its [`TableUsage`] from the node
//! that leads its Raft group. The tables of the metadata need no report: health has the metadata.

use std::collections::BTreeMap;

use super::{Checker, Finding, HealthIssueKind, Severity, join_names, name_of};
use crate::ids::GroupId;
use crate::limits::{
    ACCESS_ROWS_MAX, GROUP_TABLE_BYTES_MAX, GROUPS_MAX, IDS_MAX, KEYS_MAX, NODES_MAX,
    PRODUCERS_MAX, SETTINGS_BYTES_MAX, SETTINGS_SCOPES_MAX,
};
use crate::metadata::MetadataState;

/// Health warns at this usage or above.
const NEARLY_FULL_PERCENT: u64 = 80;
/// A table counts as full at this usage or above, because ordinary writes may no longer fit.
const FULL_PERCENT: u64 = 99;

/// A kind of table with a size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// A coordinator's consumer groups, in bytes.
    Groups,
    /// The Raft groups of all topics, with the metadata and the coordinators.
    Partitions,
    /// The members of the cluster.
    Nodes,
    /// Users, tokens, rules and quotas together.
    Access,
    /// The setting overrides, in bytes.
    Settings,
    /// The nodes and groups that have settings.
    SettingScopes,
    /// The producers that a partition remembers.
    Producers,
    /// The keys whose versions a partition tracks.
    Keys,
    /// The event ids that a partition remembers.
    EventIds,
}

/// How full one table is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableUsage {
    pub table: Table,
    /// The Raft group that replicates it.
    pub group: GroupId,
    /// The current size: bytes or rows, depending on `table`.
    pub used: u64,
    /// The maximum size, in the same unit.
    pub limit: u64,
}

/// The severity and texts of a finding about one kind of table.
struct Description {
    when_full: Severity,
    /// Describes the behaviour of a full table.
    effect: &'static str,
    advice: &'static str,
}

impl Table {
    const ALL: &[Table] = &[
        Table::Groups,
        Table::Partitions,
        Table::Nodes,
        Table::Access,
        Table::Settings,
        Table::SettingScopes,
        Table::Producers,
        Table::Keys,
        Table::EventIds,
    ];

    /// The table's display name. Nodes also send it to each other, so it must never change.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Table::Groups => "consumer groups",
            Table::Partitions => "topics and partitions",
            Table::Nodes => "nodes",
            Table::Access => "users, tokens, rules and quotas",
            Table::Settings => "settings",
            Table::SettingScopes => "nodes and groups with settings",
            Table::Producers => "producers",
            Table::Keys => "keys",
            Table::EventIds => "event ids",
        }
    }

    /// The usage of this table in `group`, where it has the size `used`.
    #[must_use]
    pub fn usage(self, group: GroupId, used: usize) -> TableUsage {
        let limit = match self {
            Table::Groups => GROUP_TABLE_BYTES_MAX,
            Table::Partitions => GROUPS_MAX,
            Table::Nodes => NODES_MAX,
            Table::Access => ACCESS_ROWS_MAX,
            Table::Settings => SETTINGS_BYTES_MAX,
            Table::SettingScopes => SETTINGS_SCOPES_MAX,
            Table::Producers => PRODUCERS_MAX,
            Table::Keys => KEYS_MAX,
            Table::EventIds => IDS_MAX,
        };
        let [used, limit] = [used, limit].map(|size| u64::try_from(size).unwrap_or(u64::MAX));
        TableUsage { table: self, group, used, limit }
    }

    /// The table with this name; `None` for one that only newer releases know.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Table> {
        Table::ALL.iter().copied().find(|table| table.name() == name)
    }

    fn description(self) -> Description {
        match self {
            Table::Groups => Description {
                when_full: Severity::Critical,
                effect: "refuses new groups, members and offsets",
                advice: "delete unused groups (`quipu group ls`, `quipu group rm`), or let \
                         them expire with the cluster setting offsets.retention.minutes",
            },
            Table::Partitions => Description {
                when_full: Severity::Critical,
                effect: "refuses new topics and partitions",
                advice: "delete unused topics (`quipu topic ls`, `quipu topic rm`)",
            },
            Table::Nodes => Description {
                when_full: Severity::Warning,
                effect: "refuses new nodes",
                advice: "remove nodes that are gone (`quipu node remove`)",
            },
            Table::Access => Description {
                when_full: Severity::Critical,
                effect: "refuses more of them",
                advice: "remove unused users and tokens, and replace rules for single names by \
                         rules for prefixes",
            },
            Table::Settings | Table::SettingScopes => Description {
                when_full: Severity::Warning,
                effect: "refuses more settings",
                advice: "delete settings of groups that are gone, and lists of throttled replicas",
            },
            Table::Producers => Description {
                when_full: Severity::Warning,
                effect: "forgets the producer that has been idle longest, whose retries are then \
                         no longer recognized",
                advice: "let applications keep one producer instead of creating one for each \
                         request; idle producers expire after 7 days",
            },
            Table::Keys => Description {
                when_full: Severity::Critical,
                effect: "refuses records with new keys",
                advice: "finalize feature level 6, which has no such limit",
            },
            Table::EventIds => Description {
                when_full: Severity::Warning,
                effect: "forgets ids before ids.window.ms has passed, and then appends their \
                         repeats",
                advice: "finalize feature level 6, which has no such limit",
            },
        }
    }
}

impl TableUsage {
    /// Whether health warns about the table. Nodes omit all other tables from their reports.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.percent() >= NEARLY_FULL_PERCENT
    }

    fn percent(&self) -> u64 {
        self.used.saturating_mul(100).checked_div(self.limit).unwrap_or(0)
    }
}

fn metadata_usages(metadata: &MetadataState) -> [TableUsage; 5] {
    let sizes = [
        (Table::Partitions, metadata.groups().len()),
        (Table::Nodes, metadata.members().count()),
        (Table::Access, metadata.access().row_count()),
        (Table::Settings, metadata.settings_bytes()),
        (Table::SettingScopes, metadata.settings().scopes().count()),
    ];
    sizes.map(|(table, used)| table.usage(GroupId::METADATA, used))
}

impl Checker<'_> {
    /// One finding for each kind of table, with the fullest tables named first.
    pub(super) fn check_tables(&self, found: &mut Vec<Finding>) {
        let mut by_kind: BTreeMap<Table, BTreeMap<GroupId, u64>> = BTreeMap::new();
        let reported =
            self.cluster_report.nodes.values().flat_map(|node| node.tables.iter().copied());
        let usages = reported.chain(metadata_usages(self.metadata));
        for usage in usages.filter(TableUsage::is_nearly_full) {
            by_kind.entry(usage.table).or_default().insert(usage.group, usage.percent());
        }
        for (table, percents) in by_kind {
            let mut percents: Vec<(GroupId, u64)> = percents.into_iter().collect();
            percents.sort_by_key(|(_, percent)| std::cmp::Reverse(*percent));
            let name = |(id, percent): &(GroupId, u64)| {
                let group = self.metadata.groups().get(id)?;
                Some(format!("{} ({percent} %)", name_of(self.metadata, *id, group)))
            };
            let names: Vec<String> = percents.iter().filter_map(name).collect();
            let Description { when_full, effect, advice } = table.description();
            let (severity, state) = if percents.iter().any(|(_, percent)| *percent >= FULL_PERCENT)
            {
                (when_full, "full")
            } else {
                (Severity::Warning, "nearly full")
            };
            found.push(Finding {
                kind: match table {
                    Table::Producers | Table::EventIds => HealthIssueKind::TableEvicts,
                    _ => HealthIssueKind::TableFull,
                },
                severity,
                node: None,
                what: format!(
                    "the table of {} is {state} in {}; a full table {effect}",
                    table.name(),
                    join_names(&names)
                ),
                advice: advice.to_owned(),
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use uuid::Uuid;

    use super::*;
    use crate::cluster_report::{ClusterReport, findings};
    use crate::ids::{ClusterId, NodeAddress, NodeLabel, NodeUuid, NodeVersion};
    use crate::metadata::{Bootstrap, MetadataCommand, NodeSpec};
    use crate::position::RaftPosition;

    fn cluster_of(nodes: u64) -> MetadataState {
        let node = |number: u64| NodeSpec {
            uuid: NodeUuid(Uuid::from_u64_pair(1, number)),
            label: NodeLabel(number),
            address: NodeAddress::new(format!("host-{number}:9400")).expect("an address"),
            version: NodeVersion::new("0.2.0").expect("a version"),
        };
        let cluster_id = ClusterId(Uuid::from_u128(7));
        let members = (1..=nodes).map(node).collect();
        let bootstrap =
            MetadataCommand::Bootstrap(Bootstrap { cluster_id, members, coordinators: 4 });
        let mut state = MetadataState::default();
        state.apply(RaftPosition { term: 1, index: 0 }, &bootstrap);
        state
    }

    #[test]
    fn the_tables_of_the_metadata_are_reported_without_a_survey() {
        let figures = metadata_usages(&cluster_of(3)).map(|usage| (usage.used, usage.limit));
        assert_eq!(figures, [(5, 100_000), (3, 256), (0, 50_000), (0, 16 << 20), (0, 10_000)]);
        let reported = |nodes| {
            let found = findings(&cluster_of(nodes), &ClusterReport::default());
            found
                .into_iter()
                .find(|finding| finding.kind == HealthIssueKind::TableFull)
                .map(|finding| finding.what)
        };
        assert_eq!(reported(204), None);
        let what = reported(205).expect("a finding");
        assert!(what.contains("nodes is nearly full in metadata (80 %)"), "{what}");
    }

    #[test]
    fn each_table_is_found_by_its_name() {
        for table in Table::ALL {
            assert_eq!(Table::from_name(table.name()), Some(*table));
        }
    }
}
