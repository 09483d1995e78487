//! Tracks the release of each node start in a mixed-version run.
//!
//! A node that does not support the finalized level must exit with the reason. The world then
//! restarts it immediately with the newer release, as an operator would.

use std::collections::BTreeMap;

use node::config::TableLogs;
use node::version::Release;

use super::{NodeHost, World};
use crate::checkers::levels_are_kept::LevelWatch;
use crate::nemesis::FaultCounts;
use crate::plan::{Side, Versions};
use crate::violation::Violation;

/// The state of a mixed-version run.
pub(super) struct Mixed {
    versions: Versions,
    /// By node id.
    cycles: BTreeMap<u64, ReleaseCycle>,
    levels: LevelWatch,
    /// Older nodes that were rightly rejected.
    refused: u64,
    /// Batches acknowledged as of the last check; `batches_mixed` counts those while both releases
    /// ran.
    batches: u64,
    batches_mixed: u64,
}

/// A node's position in its cycle of releases.
#[derive(Default)]
struct ReleaseCycle {
    starts: usize,
    /// The release set by an upgrade, which overrides the cycle.
    chosen: Option<Side>,
    side: Option<Side>,
}

impl Mixed {
    pub(super) fn new(versions: &Versions) -> Self {
        Self {
            versions: versions.clone(),
            cycles: BTreeMap::new(),
            levels: LevelWatch::default(),
            refused: 0,
            batches: 0,
            batches_mixed: 0,
        }
    }

    /// Selects the release for a node's next start.
    pub(super) fn next(&mut self, label: u64) -> Release {
        let cycle = self.cycles.entry(label).or_default();
        let drawn = self.versions.starts.get(&label).filter(|sides| !sides.is_empty());
        let drawn = drawn.map_or(Side::Newer, |sides| sides[cycle.starts % sides.len()]);
        let side = cycle.chosen.unwrap_or(drawn);
        cycle.starts += 1;
        cycle.side = Some(side);
        self.versions.release(side)
    }

    pub(super) fn newer(&self) -> Release {
        self.versions.release(Side::Newer)
    }

    pub(super) fn table_logs(&self) -> TableLogs {
        self.versions.table_logs()
    }

    fn side(&self, label: u64) -> Option<Side> {
        let cycle = self.cycles.get(&label)?;
        cycle.chosen.or(cycle.side)
    }

    /// Whether the node's release does not support the finalized level.
    pub(super) fn is_too_old(&self, label: u64) -> bool {
        let side = self.cycles.get(&label).and_then(|cycle| cycle.side);
        side.is_some_and(|side| !self.levels.admits(&self.versions.release(side)))
    }

    fn observe(&mut self, nodes: &[NodeHost]) -> Result<(), Violation> {
        for host in nodes {
            if let Some(metadata) = host.metadata() {
                self.levels.observe(host.label(), &metadata).map_err(Violation::Level)?;
            }
        }
        Ok(())
    }

    fn count_batches(&mut self, nodes: &[NodeHost]) {
        let batches =
            nodes.iter().map(|host| host.counted(|metrics| metrics.append.batches.get())).sum();
        let running = nodes.iter().filter(|host| host.is_up() && !host.is_away());
        let sides = running.filter_map(|host| self.cycles.get(&host.label())?.side);
        let (older, newer): (Vec<Side>, Vec<Side>) = sides.partition(|side| *side == Side::Older);
        if !older.is_empty() && !newer.is_empty() {
            self.batches_mixed += batches - self.batches;
        }
        self.batches = batches;
    }
}

impl World {
    /// The node's current or chosen release; `None` unless the run has mixed versions.
    pub fn release_of(&self, label: u64) -> Option<Side> {
        self.mixed.as_ref()?.side(label)
    }

    /// The feature level that only the newer release supports; `None` unless the run has mixed
    /// versions.
    pub fn newer_level(&self) -> Option<u32> {
        let versions = &self.mixed.as_ref()?.versions;
        Some(versions.release(Side::Newer).levels.max.0.into())
    }

    /// Sets the release for all later starts of the node.
    pub fn choose_release(&mut self, label: u64, side: Side) {
        if let Some(mixed) = &mut self.mixed {
            mixed.cycles.entry(label).or_default().chosen = Some(side);
        }
    }

    /// Whether the finalized level is one that the older release does not support.
    pub fn has_finalized_newer(&self) -> bool {
        let older = |mixed: &Mixed| !mixed.levels.admits(&mixed.versions.release(Side::Older));
        self.mixed.as_ref().is_some_and(older)
    }

    /// Adds the effects of running mixed versions to `counts`.
    pub fn count_versions(&self, counts: &mut FaultCounts) {
        let Some(mixed) = &self.mixed else { return };
        counts.count("batches acknowledged while both releases ran", mixed.batches_mixed);
        counts.count("levels finalized under load", mixed.levels.raised());
        counts.count("older nodes refused after that", mixed.refused);
    }

    /// Configures a node's release before it starts.
    pub(super) fn assign_release(&mut self, index: usize) {
        if let Some(mixed) = &mut self.mixed {
            let host = &self.nodes[index];
            host.set_release(mixed.next(host.label()));
        }
    }

    /// Tracks the finalized level, and checks and restarts the nodes that exited because of it.
    pub(super) fn follow_levels(&mut self) -> Result<(), Violation> {
        if let Some(mixed) = &mut self.mixed {
            mixed.observe(&self.nodes)?;
            self.notes.set_finalized(mixed.levels.finalized());
        }
        for index in 0..self.nodes.len() {
            let Some(reason) = self.nodes[index].take_too_old_error() else { continue };
            let label = self.nodes[index].label();
            let Some(mixed) = &mut self.mixed else {
                return Err(Violation::NodeStopped { reason: format!("node {label}: {reason}") });
            };
            if !mixed.is_too_old(label) {
                let refused = mixed.levels.refused_wrongly(label, reason);
                return Err(Violation::Level(refused));
            }
            mixed.refused += 1;
            self.choose_release(label, Side::Newer);
            self.kill(label);
            self.restart(label);
        }
        Ok(())
    }

    pub(super) fn count_batches(&mut self) {
        if let Some(mixed) = &mut self.mixed {
            mixed.count_batches(&self.nodes);
        }
    }
}
