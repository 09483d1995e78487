//! Node to node: who the other nodes are, and the few connections that all groups share.
//!
//! Between two nodes there are three connections a direction, whatever the number of groups:
//! appends, control (beats, heartbeats, votes, read index) and bulk (snapshots, repairs), so that
//! no vote waits behind a megabyte of entries. Heartbeats of many groups travel in one call, and
//! their leaders' questions for linearizable reads in one stream.
//!
//! Not here: what a node answers to others (`peer_server.rs`).

pub mod cluster_report;
mod confirmations;
mod connection;
mod error;
#[cfg(test)]
pub(crate) mod followers;
mod groups;
mod link;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use node_core::ids::NodeUuid;

pub use connection::NodeCheck;
pub use error::{LABEL_HELD, NOT_LEADER, PURGED, PeerError, UNREADABLE};
pub use groups::{GroupNames, GroupsPage};
pub use link::PeerLink;

use node_runtime::env::Network;

/// Every other node that this one knows, and how to reach it.
///
/// An address is where a node is looked for and never who it is: it may move, and another one may
/// answer in its place. So every call names the node that it is meant for (`connection`).
pub struct Peers {
    network: Arc<dyn Network>,
    // Ordered: it is walked when beats are sent.
    known: Mutex<BTreeMap<NodeUuid, Known>>,
}

struct Known {
    link: Arc<PeerLink>,
    /// Where the metadata say that it is.
    recorded: Option<String>,
    /// It has said itself where it is.
    told: bool,
}

impl Peers {
    pub fn new(network: Arc<dyn Network>) -> Self {
        Self { network, known: Mutex::default() }
    }

    /// The link to a node; `address` is used where the directory knows none.
    pub fn link(&self, node: NodeUuid, address: &str) -> Arc<PeerLink> {
        self.known().entry(node).or_insert_with(|| self.new_at(node, address)).link.clone()
    }

    /// Sets where a node is by the metadata. Only news of theirs count: until they have the node's
    /// new address, its own word goes before what they say.
    pub fn set_recorded(&self, uuid: NodeUuid, address: &str) {
        let mut known = self.known();
        let node = known.entry(uuid).or_insert_with(|| self.new_at(uuid, address));
        let is_news = match &node.recorded {
            Some(recorded) => recorded != address,
            None => !node.told,
        };
        node.recorded = Some(address.to_owned());
        if is_news {
            self.point(node, uuid, address);
        }
    }

    /// Sets where a node is by its own word of this moment.
    pub fn set_told(&self, uuid: NodeUuid, address: &str) {
        let mut known = self.known();
        let node = known.entry(uuid).or_insert_with(|| self.new_at(uuid, address));
        node.told = true;
        self.point(node, uuid, address);
    }

    fn new_at(&self, uuid: NodeUuid, address: &str) -> Known {
        let link = PeerLink::new(self.network.clone(), address.to_owned(), Some(uuid));
        Known { link, recorded: None, told: false }
    }

    fn point(&self, node: &mut Known, uuid: NodeUuid, address: &str) {
        if node.link.address() != address {
            node.link = self.new_at(uuid, address).link;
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

    /// A link to an address of which nothing is known yet.
    pub fn link_to(&self, address: &str) -> Arc<PeerLink> {
        PeerLink::new(self.network.clone(), address.to_owned(), None)
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<NodeUuid, Known>> {
        self.known.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
