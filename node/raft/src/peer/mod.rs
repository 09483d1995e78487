//! The directory of other nodes, and the connections to them that all groups share.
//!
//! A node opens up to five connections to each other node (see `Lane`), however many groups they
//! share, so no vote or heartbeat waits behind a megabyte of entries. On a connection the groups
//! share one stream (`exchange`, `confirmations`).
//!
//! The server side is in `node/grpc/src/peer_server.rs`.

pub mod cluster_report;
mod confirmations;
mod connection;
mod error;
mod exchange;
#[cfg(test)]
pub(crate) mod followers;
mod groups;
mod link;
mod pacing;

use std::collections::BTreeMap;
use std::sync::Arc;

use node_core::ids::NodeUuid;
use parking_lot::{Mutex, MutexGuard};

pub use connection::NodeCheck;
pub use error::{LABEL_HELD, NOT_LEADER, PURGED, PeerError, UNREADABLE};
pub(crate) use exchange::{Reply, payload_bytes};
pub use groups::{GroupNames, GroupsPage};
pub(crate) use link::Lane;
pub use link::PeerLink;
pub use pacing::Pacing;

use node_runtime::env::Network;

/// Every other node that this one knows, and how to reach it.
///
/// An address does not identify a node: a node may move, and another may take over its address. So
/// every call names its target node (see `connection`).
pub struct Peers {
    network: Arc<dyn Network>,
    // Ordered, so that iterating over the nodes is deterministic.
    known: Mutex<BTreeMap<NodeUuid, KnownPeer>>,
}

struct KnownPeer {
    link: Arc<PeerLink>,
    /// The node's address according to the cluster metadata.
    recorded: Option<String>,
    /// The node has announced its address itself.
    announced: bool,
}

impl Peers {
    pub fn new(network: Arc<dyn Network>) -> Self {
        Self { network, known: Mutex::default() }
    }

    pub fn network(&self) -> Arc<dyn Network> {
        self.network.clone()
    }

    /// Returns the link to a node. `address` is used only if the node is not known yet.
    pub fn link(&self, node: NodeUuid, address: &str) -> Arc<PeerLink> {
        self.known().entry(node).or_insert_with(|| self.new_at(node, address)).link.clone()
    }

    /// Sets a node's address from the metadata. Only a change takes effect, so that an address that
    /// the node has announced itself wins until the metadata catches up.
    pub fn set_recorded(&self, uuid: NodeUuid, address: &str) {
        let mut known = self.known();
        let node = known.entry(uuid).or_insert_with(|| self.new_at(uuid, address));
        let has_changed = match &node.recorded {
            Some(recorded) => recorded != address,
            None => !node.announced,
        };
        node.recorded = Some(address.to_owned());
        if has_changed {
            Self::point(node, address);
        }
    }

    /// Sets the address that a node has just announced itself.
    pub fn set_announced(&self, uuid: NodeUuid, address: &str) {
        let mut known = self.known();
        let node = known.entry(uuid).or_insert_with(|| self.new_at(uuid, address));
        node.announced = true;
        Self::point(node, address);
    }

    fn new_at(&self, uuid: NodeUuid, address: &str) -> KnownPeer {
        let link = PeerLink::new(self.network.clone(), address.to_owned(), Some(uuid));
        KnownPeer { link, recorded: None, announced: false }
    }

    fn point(node: &mut KnownPeer, address: &str) {
        if node.link.address() != address {
            node.link = node.link.moved_to(address);
        }
    }

    /// The links to all known nodes.
    pub fn all(&self) -> Vec<Arc<PeerLink>> {
        self.known().values().map(|node| node.link.clone()).collect()
    }

    /// The link to a known node.
    pub fn get(&self, node: NodeUuid) -> Option<Arc<PeerLink>> {
        self.known().get(&node).map(|node| node.link.clone())
    }

    /// Forgets a node that has left.
    pub fn forget(&self, node: NodeUuid) {
        self.known().remove(&node);
    }

    /// Creates a link to whichever node is at `address`.
    pub fn link_to(&self, address: &str) -> Arc<PeerLink> {
        PeerLink::new(self.network.clone(), address.to_owned(), None)
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<NodeUuid, KnownPeer>> {
        self.known.lock()
    }
}
