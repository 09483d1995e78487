//! What a node advertises for its listeners beyond the first of each protocol.

use super::{MetadataOutcome, MetadataState, NodeRecord};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{NodeAddress, NodeUuid};
use crate::limits::LISTENERS_MAX;

/// Addresses in the order of the listeners, from the second on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoreAddresses {
    /// Of gRPC.
    pub grpc: Vec<NodeAddress>,
    /// Of Kafka's protocol.
    pub kafka: Vec<NodeAddress>,
}

impl NodeRecord {
    /// One for each of its gRPC listeners.
    pub fn grpc_addresses(&self) -> impl Iterator<Item = &NodeAddress> {
        [&self.address].into_iter().chain(&self.more_addresses.grpc)
    }

    /// One for each of its Kafka listeners.
    pub fn kafka_addresses(&self) -> impl Iterator<Item = &NodeAddress> {
        let first = self.kafka_address.iter();
        first.flat_map(move |first| [first].into_iter().chain(&self.more_addresses.kafka))
    }
}

impl MetadataState {
    pub(super) fn set_more_addresses(
        &mut self,
        node: NodeUuid,
        addresses: &MoreAddresses,
    ) -> MetadataOutcome {
        match self.nodes.get_mut(&node).filter(|record| record.is_member()) {
            Some(record) => {
                record.more_addresses = addresses.clone();
                MetadataOutcome::NodeUpdated
            }
            None => MetadataOutcome::UnknownNode,
        }
    }
}

impl MoreAddresses {
    pub(super) fn write(&self, writer: &mut Writer) {
        for addresses in [&self.grpc, &self.kafka] {
            writer.list(addresses, LISTENERS_MAX - 1, |writer, address| address.write(writer));
        }
    }

    pub(super) fn read(reader: &mut Reader) -> Result<MoreAddresses, DecodeError> {
        let grpc = reader.list(LISTENERS_MAX - 1, 4, NodeAddress::read)?;
        Ok(MoreAddresses { grpc, kafka: reader.list(LISTENERS_MAX - 1, 4, NodeAddress::read)? })
    }
}
