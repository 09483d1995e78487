//! Persists the progress of an upgrade, so that a later command can resume, roll back or show it.
//!
//! A step is recorded before it is executed, and a half-done step is repeated. That is safe,
//! because stopping a stopped node and starting one with the right binary are idempotent.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, bail};
use serde::{Deserialize, Serialize};

use super::binary::Binary;

const FILE_NAME: &str = "upgrade.json";
const VERSION: u32 = 1;

/// The state of a running or finished upgrade.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Progress {
    version: u32,
    /// The binary that the nodes ran before.
    pub(crate) from: Option<Binary>,
    /// The binary to upgrade to.
    pub(crate) to: Binary,
    pub(crate) direction: Direction,
    /// In the order of the upgrade.
    pub(crate) nodes: Vec<NodeStep>,
    /// The reason why the upgrade halted.
    pub(crate) halted: Option<String>,
}

/// Upgrade or rollback.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Direction {
    Forward,
    Back,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NodeStep {
    pub(crate) node_id: u64,
    pub(crate) address: String,
    pub(crate) state: NodeState,
}

/// Which binary a node runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum NodeState {
    Old,
    /// The binary is being replaced, in either direction.
    Changing,
    New,
}

impl Progress {
    /// Creates an upgrade in which all nodes still run the old binary.
    pub(crate) fn new(from: Option<Binary>, to: Binary, order: Vec<(u64, String)>) -> Progress {
        let step = |(node_id, address)| NodeStep { node_id, address, state: NodeState::Old };
        let nodes = order.into_iter().map(step).collect();
        Progress { version: VERSION, from, to, direction: Direction::Forward, nodes, halted: None }
    }

    /// Returns the node to replace next: an unfinished one, else the next in order (reversed for a
    /// rollback).
    pub(crate) fn next(&self) -> Option<&NodeStep> {
        let begun = self.nodes.iter().find(|node| node.state == NodeState::Changing);
        begun.or_else(|| match self.direction {
            Direction::Forward => self.nodes.iter().find(|node| node.state == NodeState::Old),
            Direction::Back => self.nodes.iter().rfind(|node| node.state == NodeState::New),
        })
    }

    /// Returns the binary to install in the current direction; `None` if the old binary is unknown.
    pub(crate) fn goal(&self) -> Option<&Binary> {
        match self.direction {
            Direction::Forward => Some(&self.to),
            Direction::Back => self.from.as_ref(),
        }
    }

    /// Why the old binary can't run in a cluster that has finalized `level`, if it can't.
    pub(crate) fn why_no_rollback(&self, level: u32) -> Option<String> {
        let old = &self.from.as_ref().filter(|old| !old.supports(level))?.version;
        Some(format!("feature level {level} is finalized, and {old} does not support it"))
    }

    /// Marks a node as being replaced.
    pub(crate) fn begin(&mut self, node_id: u64) {
        self.halted = None;
        self.set(node_id, NodeState::Changing);
    }

    /// Marks a node as running the wanted binary and caught up.
    pub(crate) fn finish(&mut self, node_id: u64) {
        let state = match self.direction {
            Direction::Forward => NodeState::New,
            Direction::Back => NodeState::Old,
        };
        self.set(node_id, state);
    }

    /// Sets the direction and clears a halt.
    pub(crate) fn turn(&mut self, direction: Direction) {
        self.direction = direction;
        self.halted = None;
    }

    /// Counts the nodes that run the new binary.
    pub(crate) fn done(&self) -> usize {
        self.nodes.iter().filter(|node| node.state == NodeState::New).count()
    }

    fn set(&mut self, node_id: u64, state: NodeState) {
        for node in self.nodes.iter_mut().filter(|node| node.node_id == node_id) {
            node.state = state;
        }
    }

    /// The file of an upgrade in a folder.
    pub(crate) fn path(folder: &Path) -> PathBuf {
        folder.join(FILE_NAME)
    }

    /// Reads the progress file, or returns `None` if no upgrade was started.
    pub(crate) fn load(folder: &Path) -> anyhow::Result<Option<Progress>> {
        let path = Progress::path(folder);
        let text = match fs::read_to_string(&path) {
            Ok(text) => text,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(error).context(format!("can't read {}", path.display())),
        };
        let progress: Progress = serde_json::from_str(&text)
            .with_context(|| format!("{} is damaged", path.display()))?;
        if progress.version != VERSION {
            let path = path.display();
            let found = progress.version;
            bail!("{path} has version {found}, this quipu knows {VERSION}");
        }
        Ok(Some(progress))
    }

    /// Replaces the progress file atomically.
    pub(crate) fn save(&self, folder: &Path) -> anyhow::Result<()> {
        let path = Progress::path(folder);
        let draft = folder.join(format!("{FILE_NAME}.new"));
        let text = serde_json::to_string_pretty(self).context("can't encode the progress")?;
        fs::create_dir_all(folder)
            .and_then(|()| fs::write(&draft, text + "\n"))
            .and_then(|()| fs::rename(&draft, &path))
            .with_context(|| format!("can't write {}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn binary(version: &str) -> Binary {
        let path = PathBuf::from(format!("/opt/{version}/quipud"));
        Binary { path, version: version.to_owned(), level_min: 1, level_max: 2 }
    }

    fn upgrade() -> Progress {
        let order = [3, 1, 2].map(|node| (node, format!("127.0.0.1:940{node}")));
        Progress::new(Some(binary("0.1.0")), binary("0.2.0"), order.into())
    }

    fn replace_node(progress: &mut Progress) -> Option<u64> {
        let node = progress.next()?.node_id;
        progress.begin(node);
        assert_eq!(progress.next().map(|next| next.node_id), Some(node), "what is begun is next");
        progress.finish(node);
        Some(node)
    }

    #[test]
    fn nodes_are_upgraded_in_order_and_rolled_back_in_reverse() {
        let mut progress = upgrade();
        assert_eq!(replace_node(&mut progress), Some(3));
        assert_eq!(replace_node(&mut progress), Some(1));
        progress.turn(Direction::Back);
        assert_eq!(replace_node(&mut progress), Some(1));
        assert_eq!(replace_node(&mut progress), Some(3));
        assert_eq!(replace_node(&mut progress), None);
        progress.turn(Direction::Forward);
        let order: Vec<u64> = std::iter::from_fn(|| replace_node(&mut progress)).collect();
        assert_eq!((order, progress.done()), (vec![3, 1, 2], 3));
    }

    #[test]
    fn a_node_that_was_begun_is_the_first_to_be_taken_back() {
        let mut progress = upgrade();
        replace_node(&mut progress);
        progress.begin(1);
        progress.turn(Direction::Back);
        assert_eq!(progress.goal().unwrap().version, "0.1.0");
        assert_eq!(replace_node(&mut progress), Some(1));
        assert_eq!(replace_node(&mut progress), Some(3));
        assert_eq!(progress.done(), 0);
    }

    #[test]
    fn what_was_saved_is_loaded_and_a_damaged_file_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        assert_eq!(Progress::load(folder.path()).unwrap(), None);
        let mut progress = upgrade();
        progress.begin(3);
        progress.halted = Some("node 1 does not answer".to_owned());
        progress.save(folder.path()).unwrap();
        assert_eq!(Progress::load(folder.path()).unwrap(), Some(progress));
        fs::write(Progress::path(folder.path()), "{").unwrap();
        assert!(Progress::load(folder.path()).unwrap_err().to_string().contains("is damaged"));
    }
}
