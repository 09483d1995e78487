//! Which addresses a caller is told: those of the listener that it connected to.

use node_core::ids::NodeAddress;
use node_core::metadata::NodeRecord;

use super::Door;
use super::refusal::{Detail, Refusal};

/// What a node advertises for one of its Kafka listeners, counted from 0.
pub(crate) fn kafka_address(node: &NodeRecord, listener: usize) -> Option<&NodeAddress> {
    node.kafka_address.as_ref().filter(|_| listener == 0)
}

impl Door {
    /// The gRPC address for this caller of the node that other nodes reach at `address`.
    pub(crate) fn advertised(&self, address: String) -> String {
        address
    }

    /// Gives a refusal that names a leader the leader's address for this caller.
    pub(crate) fn redirect(&self, mut refusal: Refusal) -> Refusal {
        if let Detail::Leader { address } = &mut refusal.detail {
            *address = self.advertised(std::mem::take(address));
        }
        refusal
    }
}
