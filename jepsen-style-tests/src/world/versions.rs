//! Which release each node is of, start by start, and what the cluster makes of it.
//!
//! A node that does not speak the finalized level must end and say why; then its operator starts
//! it with the newer release, here at once.

use std::collections::BTreeMap;

use node::config::TableLogs;
use node::version::Release;

use super::{NodeHost, World};
use crate::checkers::levels_are_kept::LevelWatch;
use crate::nemesis::FaultCounts;
use crate::plan::{Side, Versions};
use crate::violation::Violation;

/// The nodes of a world with two releases.
pub(super) struct Mixed {
    versions: Versions,
    /// By label.
    turns: BTreeMap<u64, Turn>,
    levels: LevelWatch,
    /// Older nodes that were refused, as they should be.
    refused: u64,
    /// Batches that nodes had acknowledged at the last look, and those of them while both releases
    /// ran.
    batches: u64,
    batches_mixed: u64,
}

/// Where a node is in its list of releases.
#[derive(Default)]
struct Turn {
    starts: usize,
    /// An operator has exchanged it.
    chosen: Option<Side>,
    side: Option<Side>,
}

impl Mixed {
    pub(super) fn new(versions: &Versions) -> Self {
        Self {
            versions: versions.clone(),
            turns: BTreeMap::new(),
            levels: LevelWatch::default(),
            refused: 0,
            batches: 0,
            batches_mixed: 0,
        }
    }

    /// What a node that is about to start says it is.
    pub(super) fn next(&mut self, label: u64) -> Release {
        let turn = self.turns.entry(label).or_default();
        let drawn = self.versions.starts.get(&label).filter(|sides| !sides.is_empty());
        let drawn = drawn.map_or(Side::Newer, |sides| sides[turn.starts % sides.len()]);
        let side = turn.chosen.unwrap_or(drawn);
        turn.starts += 1;
        turn.side = Some(side);
        self.versions.release(side)
    }

    pub(super) fn newer(&self) -> Release {
        self.versions.release(Side::Newer)
    }

    pub(super) fn table_logs(&self) -> TableLogs {
        self.versions.table_logs()
    }

    fn side(&self, label: u64) -> Option<Side> {
        let turn = self.turns.get(&label)?;
        turn.chosen.or(turn.side)
    }

    /// Whether the node runs a release that does not speak what is finalized.
    pub(super) fn is_too_old(&self, label: u64) -> bool {
        let side = self.turns.get(&label).and_then(|turn| turn.side);
        side.is_some_and(|side| !self.levels.admits(&self.versions.release(side)))
    }

    fn look(&mut self, nodes: &[NodeHost]) -> Result<(), Violation> {
        for host in nodes {
            if let Some(metadata) = host.metadata() {
                self.levels.look(host.label(), &metadata).map_err(Violation::Level)?;
            }
        }
        Ok(())
    }

    fn count_batches(&mut self, nodes: &[NodeHost]) {
        let batches = nodes.iter().map(|host| host.counted(|it| it.append.batches.get())).sum();
        let running = nodes.iter().filter(|host| host.is_up() && !host.is_away());
        let sides = running.filter_map(|host| self.turns.get(&host.label())?.side);
        let (older, newer): (Vec<Side>, Vec<Side>) = sides.partition(|it| *it == Side::Older);
        if !older.is_empty() && !newer.is_empty() {
            self.batches_mixed += batches - self.batches;
        }
        self.batches = batches;
    }
}

impl World {
    /// The release that a node is of, or will be of when it starts; `None` where all are of one.
    pub fn release_of(&self, label: u64) -> Option<Side> {
        self.mixed.as_ref()?.side(label)
    }

    /// The feature level that only the newer release speaks; `None` where all are of one.
    pub fn newer_level(&self) -> Option<u32> {
        let versions = &self.mixed.as_ref()?.versions;
        Some(versions.release(Side::Newer).levels.max.0.into())
    }

    /// From its next start on the node is of this release.
    pub fn choose_release(&mut self, label: u64, side: Side) {
        if let Some(mixed) = &mut self.mixed {
            mixed.turns.entry(label).or_default().chosen = Some(side);
        }
    }

    /// Whether a level is finalized that the older release does not speak.
    pub fn has_finalized_newer(&self) -> bool {
        let older = |mixed: &Mixed| !mixed.levels.admits(&mixed.versions.release(Side::Older));
        self.mixed.as_ref().is_some_and(older)
    }

    /// What came of two releases in one cluster.
    pub fn count_versions(&self, counts: &mut FaultCounts) {
        let Some(mixed) = &self.mixed else { return };
        counts.count("batches acknowledged while both releases ran", mixed.batches_mixed);
        counts.count("levels finalized under load", mixed.levels.raised());
        counts.count("older nodes refused after that", mixed.refused);
    }

    /// Gives the node that starts next the release that it is of.
    pub(super) fn dress(&mut self, index: usize) {
        if let Some(mixed) = &mut self.mixed {
            let host = &self.nodes[index];
            host.set_release(mixed.next(host.label()));
        }
    }

    /// Sees which level is finalized, and judges the ends of nodes that did not speak it.
    pub(super) fn follow_levels(&mut self) -> Result<(), Violation> {
        if let Some(mixed) = &mut self.mixed {
            mixed.look(&self.nodes)?;
            self.notes.set_finalized(mixed.levels.finalized());
        }
        for index in 0..self.nodes.len() {
            let Some(reason) = self.nodes[index].take_refusal() else { continue };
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
