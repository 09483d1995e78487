//! Plans mixed-version clusters: the two releases, and which one each node start uses.
//!
//! All nodes run this build's code. A node that impersonates another release announces that
//! release, rejects newer features and writes no newer formats; see `node::version`.

use std::collections::BTreeMap;

use node::config::TableLogs;
use node::version::Release;
use node_core::features::{FeatureLevel, FeatureRange, SUPPORTED};
use serde::{Deserialize, Serialize};

use super::draw;

/// Two releases in one cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versions {
    pub pair: Pair,
    /// For each node id, the releases that its starts cycle through, until an upgrade fault sets
    /// one.
    pub starts: BTreeMap<u64, Vec<Side>>,
    /// Log entries between snapshots of the metadata and of each coordinator. It is small, so that
    /// both releases write and read snapshots.
    pub snapshot_after: u64,
}

/// This build and another release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Pair {
    /// Release 0.2, the last without segments, and this build.
    #[serde(rename = "0.2_and_this", alias = "second_last_and_this")]
    From02,
    /// Release 0.3 and this build.
    #[serde(rename = "0.3_and_this", alias = "last_and_this")]
    From03,
    /// Release 0.4 and this build.
    #[serde(rename = "0.4_and_this")]
    From04,
    /// This build, and a future release with one more feature level.
    ThisAndNext,
}

/// One release of a [`Pair`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Side {
    Older,
    Newer,
}

impl Versions {
    /// Draws the releases for the nodes with these ids.
    pub(super) fn draw(labels: impl Iterator<Item = u64>, rng: &mut fastrand::Rng) -> Self {
        let pair = Pair::ALL[usize::from(rng.u8(0..4))];
        // Bootstrap with older nodes, newer nodes, or a mix.
        let first = match rng.u8(0..8) {
            0..=4 => Some(Side::Older),
            5 => Some(Side::Newer),
            _ => None,
        };
        let starts = labels.map(|label| {
            let mut sides: Vec<Side> = (0..rng.usize(1..=5)).map(|_| Side::draw(rng)).collect();
            sides[0] = first.unwrap_or(sides[0]);
            (label, sides)
        });
        let starts = starts.collect();
        Self { pair, starts, snapshot_after: draw::log_uniform(rng, 4, 1_000) }
    }

    /// The release that a node on this side announces.
    pub fn release(&self, side: Side) -> Release {
        match (self.pair, side) {
            (Pair::From02, Side::Older) => earlier("0.2"),
            (Pair::From03, Side::Older) => earlier("0.3"),
            (Pair::From04, Side::Older) => earlier("0.4"),
            (Pair::ThisAndNext, Side::Newer) => next(),
            (Pair::ThisAndNext, Side::Older) | (_, Side::Newer) => Release::default(),
        }
    }

    /// The snapshot and purge thresholds of the metadata and coordinator logs.
    pub fn table_logs(&self) -> TableLogs {
        TableLogs { snapshot_after: self.snapshot_after, kept: self.snapshot_after / 2 }
    }
}

impl Pair {
    const ALL: [Self; 4] = [Self::ThisAndNext, Self::From02, Self::From03, Self::From04];
}

impl Side {
    fn draw(rng: &mut fastrand::Rng) -> Self {
        if rng.bool() { Self::Older } else { Self::Newer }
    }
}

fn earlier(release: &str) -> Release {
    Release::acting_as(release).expect("it stands in the list")
}

/// A future release with one more feature level.
fn next() -> Release {
    let max = FeatureLevel(SUPPORTED.max.0 + 1);
    Release { build: "next".to_owned(), levels: FeatureRange { max, ..SUPPORTED } }
}

#[cfg(test)]
mod tests {
    use node_core::features::LEVELS;

    use super::*;

    #[test]
    fn every_release_after_the_first_is_the_older_one_of_a_pair() {
        let older = Pair::ALL.map(|pair| {
            Versions { pair, starts: BTreeMap::new(), snapshot_after: 1 }.release(Side::Older)
        });
        for notes in &LEVELS[1..] {
            let levels = Release::acting_as(notes.release).unwrap_or_default().levels;
            assert!(older.iter().any(|it| it.levels == levels), "{}", notes.release);
        }
    }

    #[test]
    fn a_newer_release_supports_a_level_that_the_older_one_does_not() {
        for pair in Pair::ALL {
            let versions = Versions { pair, starts: BTreeMap::new(), snapshot_after: 1 };
            let [older, newer] = [Side::Older, Side::Newer].map(|side| versions.release(side));
            assert!(newer.levels.contains(older.levels.max), "{pair:?}");
            assert!(!older.levels.contains(newer.levels.max), "{pair:?}");
            assert_ne!(older.announced(), newer.announced());
        }
    }
}
