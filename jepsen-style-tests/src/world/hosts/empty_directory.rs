//! Runs a node on an empty directory, as when its volume is not mounted.
//!
//! Other faults treat the host as down meanwhile. `raft_safety` probes both directories, so it
//! detects a duplicate replica id.

use std::time::Duration;

use node::Node;
use node::config::NodeConfig;
use node::env::Env;
use node::http::Readiness;
use node::metrics::Metrics;
use tokio::sync::watch;

use super::{FOUNDERS, NodeHost, address};
use crate::checkers::raft_safety::NodeProbe;
use crate::world::World;
use crate::world::disk::HostDisk;
use crate::world::versions::Mixed;

/// Checkers identify a host's empty directory by the node id plus this offset.
const LABEL_OFFSET: u64 = 1_000;

/// A node that is about to start on an empty directory.
pub(super) struct EmptyStart {
    config: NodeConfig,
    disk: HostDisk,
}

impl EmptyStart {
    /// Runs the node with the network and the clock of `env`. Any exit is an error.
    pub(super) async fn run(self, env: Env) -> turmoil::Result {
        let label = self.config.node_id;
        let env = Env { disk: self.disk.for_node(Duration::from_millis(1)), ..env };
        let readiness = watch::Sender::new(Readiness::NotReady("starting".into()));
        let reason = match Node::start(self.config, env, Metrics::new(), readiness).await {
            Ok(node) => node.failed().await,
            Err(error) => error.to_string(),
        };
        Err(format!("node {label} on an empty directory: {reason}").into())
    }
}

impl NodeHost {
    /// The Raft state in the empty directory, if the node runs on one.
    pub(in crate::world) fn probe_empty_directory(&self) -> Option<NodeProbe<'_>> {
        let disk = self.empty.as_ref()?.model();
        Some(NodeProbe { node: self.label + LABEL_OFFSET, run: self.run(), live: Vec::new(), disk })
    }
}

impl World {
    /// The ids of the founders that still have their original disk mounted.
    pub fn intact_founders(&self) -> Vec<u64> {
        let intact = self.nodes.iter().filter(|host| {
            let is_first = !host.lost && !host.away && !host.joins && host.join_count == 0;
            host.label <= FOUNDERS && is_first && host.empty.is_none()
        });
        intact.map(NodeHost::label).collect()
    }

    /// Kills a running node and starts it on an empty directory, with `--join` if `joins`. The
    /// caller must schedule [`World::mount_volume`].
    pub fn start_empty(&mut self, label: u64, joins: bool) {
        self.kill(label);
        let others = (1..=self.labels_end()).filter(|other| joins && *other != label);
        let index = self.index(label);
        let host = &mut self.nodes[index];
        let config = NodeConfig {
            join: others.map(address).collect(),
            replace_after: NodeConfig::default().replace_after,
            // The older release would exit if the newer one's level is finalized.
            release: self.mixed.as_ref().map(Mixed::newer).unwrap_or_default(),
            ..host.config.borrow().clone()
        };
        let disk = HostDisk::new(true);
        host.empty = Some(disk.clone());
        host.empty_start.set(Some(EmptyStart { config, disk }));
        self.sim.bounce(host.name.as_str());
    }

    /// Kills the node on the empty directory, and starts it with its volume.
    pub fn mount_volume(&mut self, label: u64) {
        let index = self.index(label);
        let host = &mut self.nodes[index];
        self.sim.crash(host.name.as_str());
        host.empty = None;
        self.raft.disk_lost(label + LABEL_OFFSET);
        self.restart(label);
    }
}
