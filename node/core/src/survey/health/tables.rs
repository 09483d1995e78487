//! Replicated tables with a size limit: health warns before one is full.
//!
//! To watch another table, add a variant to [`Table`] and report its [`TableUsage`] from the node
//! that leads its Raft group.

use std::collections::BTreeMap;

use super::{Finding, Look, Severity, Trouble, name_of, named};
use crate::ids::GroupId;

/// Usage from which health warns, in percent.
const NEARLY_FULL_PERCENT: u64 = 80;
/// Usage from which a table counts as full, in percent: ordinary writes may not fit any more.
const FULL_PERCENT: u64 = 99;

/// A kind of table with a size limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Table {
    /// A coordinator's consumer groups, in bytes.
    Groups,
}

/// How full one table is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableUsage {
    /// Its kind.
    pub table: Table,
    /// The Raft group that replicates it.
    pub group: GroupId,
    /// Its size, in the unit of its kind.
    pub used: u64,
    /// Its greatest size, in the same unit.
    pub limit: u64,
}

/// What a finding says about a kind of table.
struct Description {
    when_full: Severity,
    /// What a full table does.
    effect: &'static str,
    advice: &'static str,
}

impl Table {
    const ALL: &[Table] = &[Table::Groups];

    /// What the table holds. Nodes send this name to each other, so it never changes.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Table::Groups => "consumer groups",
        }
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
        }
    }
}

impl TableUsage {
    /// Whether health reports it. Nodes leave other tables out of their surveys.
    #[must_use]
    pub fn is_nearly_full(&self) -> bool {
        self.percent() >= NEARLY_FULL_PERCENT
    }

    fn percent(&self) -> u64 {
        self.used.saturating_mul(100).checked_div(self.limit).unwrap_or(0)
    }
}

impl Look<'_> {
    /// One finding for each kind of table, with the fullest tables named first.
    pub(super) fn at_tables(&self, found: &mut Vec<Finding>) {
        let mut by_kind: BTreeMap<Table, BTreeMap<GroupId, u64>> = BTreeMap::new();
        let usages = self.survey.nodes.values().flat_map(|node| &node.tables);
        for usage in usages.filter(|usage| usage.is_nearly_full()) {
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
            let (severity, state) = match percents.iter().any(|it| it.1 >= FULL_PERCENT) {
                true => (when_full, "full"),
                false => (Severity::Warning, "nearly full"),
            };
            found.push(Finding {
                trouble: Trouble::TableFull,
                severity,
                node: None,
                what: format!(
                    "the table of {} is {state} in {}; a full table {effect}",
                    table.name(),
                    named(&names)
                ),
                advice: advice.to_owned(),
            });
        }
    }
}
