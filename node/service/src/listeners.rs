//! Chooses the addresses advertised to a caller: those of the listener that it connected to. Also
//! finds misconfigured addresses for the health check.

use node_core::features::FeatureLevel;
use node_core::ids::NodeAddress;
use node_core::metadata::NodeRecord;

use super::RequestContext;
use super::error::{ApiError, Detail};
use node_replica::cluster_node::ClusterNode;

/// A problem with a node's addresses, and the remedy.
pub(super) type Problem = (String, &'static str);

/// Returns the address that a node advertises for its Kafka listener with this index.
pub fn kafka_address(node: &NodeRecord, listener: usize) -> Option<&NodeAddress> {
    node.kafka_addresses().nth(listener)
}

impl RequestContext {
    /// Translates a node's peer address to its gRPC address on the caller's listener. Returns
    /// `address` unchanged if the node lacks that listener.
    pub fn advertised(&self, address: String) -> String {
        if self.listener == 0 {
            return address;
        }
        let Some(metadata) = self.bootstrap.cluster_node().map(|node| node.metadata()) else {
            return address;
        };
        let node = metadata.members().find(|(_, node)| node.address.as_str() == address);
        let advertised = node.and_then(|(_, node)| node.grpc_addresses().nth(self.listener));
        advertised.map_or(address, ToString::to_string)
    }

    /// Translates the leader's address in an error to the caller's listener.
    pub fn redirect(&self, mut error: ApiError) -> ApiError {
        if let Detail::Leader { address } = &mut error.detail {
            *address = self.advertised(std::mem::take(address));
        }
        error
    }
}

/// Returns the problems with this node's addresses. Nodes with the same problem produce the same
/// text, so the health check lists it once.
pub(super) fn problems(ctx: &RequestContext, cluster_node: &ClusterNode) -> Vec<Problem> {
    let config = &ctx.node_ctx.config;
    let metadata = cluster_node.metadata();
    let mut found = Vec::new();
    let others = metadata.members().filter(|(uuid, _)| *uuid != cluster_node.me());
    let others = Vec::from_iter(others.map(|(_, node)| node));
    let of_others =
        others.iter().flat_map(|node| node.grpc_addresses().chain(node.kafka_addresses()));
    let of_others = Vec::from_iter(of_others);
    let grpc_max = others.iter().map(|node| node.grpc_addresses().count()).max();
    let kafka_max = others.iter().map(|node| node.kafka_addresses().count()).max();
    let (grpc, kafka) = (config.grpc_listeners(), config.kafka_listeners());
    // With a peer certificate and more than one listener, the first listener is only for nodes.
    let is_for_nodes = config.security.peer_certificate.is_some() && grpc.len() > 1;
    for (protocol, own, count_max, first_for_clients) in
        [("gRPC", grpc, grpc_max, usize::from(is_for_nodes)), ("Kafka", kafka, kafka_max, 0)]
    {
        if let Some(most) = count_max.filter(|most| *most > own.len()) {
            let what = format!("{} {protocol} listeners, where another node has {most}", own.len());
            found.push((what, "give all nodes the same listeners, in the same order"));
        }
        if own.len() > 1 && metadata.level() < FeatureLevel::LISTENERS {
            let what = format!("only the first {protocol} listener is advertised yet");
            found.push((what, "run `quipu upgrade finalize`"));
        }
        for (index, listener) in own.iter().enumerate() {
            let address = listener.advertise.to_string();
            let host = listener.advertise.host();
            if of_others.iter().any(|other| other.as_str().eq_ignore_ascii_case(&address)) {
                let what = format!("the {protocol} address {address} is shared by several nodes");
                found
                    .push((what, "clients must reach each leader: give each node its own address"));
            }
            let keyring = ctx.acceptor.keyring.as_ref().filter(|_| index >= first_for_clients);
            if keyring.is_some_and(|keyring| !keyring.has_host(&host)) {
                let what =
                    format!("tls-certificate is not valid for the {protocol} address {address}");
                found.push((what, "issue it with that host in its subjectAltName"));
            }
        }
    }
    found
}
