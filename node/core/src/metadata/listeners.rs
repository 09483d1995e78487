//! The addresses that a node advertises beyond the first listener of each protocol.

use super::{MetadataOutcome, MetadataState, NodeRecord};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{NodeAddress, NodeUuid};
use crate::limits::LISTENERS_MAX;

/// Addresses in the order of the listeners, starting with the second.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoreAddresses {
    pub grpc: Vec<NodeAddress>,
    pub kafka: Vec<NodeAddress>,
}

impl NodeRecord {
    /// The advertised address of each gRPC listener.
    pub fn grpc_addresses(&self) -> impl Iterator<Item = &NodeAddress> {
        [&self.address].into_iter().chain(&self.more_addresses.grpc)
    }

    /// The advertised address of each Kafka listener.
    pub fn kafka_addresses(&self) -> impl Iterator<Item = &NodeAddress> {
        let first = self.kafka_address.iter();
        first.flat_map(move |first| [first].into_iter().chain(&self.more_addresses.kafka))
    }
}

pub(super) fn set_more_addresses(
    metadata: &mut MetadataState,
    node: NodeUuid,
    addresses: &MoreAddresses,
) -> MetadataOutcome {
    match metadata.nodes.get_mut(&node).filter(|record| record.is_member()) {
        Some(record) => {
            record.more_addresses = addresses.clone();
            MetadataOutcome::NodeUpdated
        }
        None => MetadataOutcome::UnknownNode,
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
