//! Derives the ports of a local cluster from its base port, and checks that they are free.

use anyhow::bail;
use local_nodes::ports::{API_PORT_DISTANCE, HTTP_PORT_DISTANCE, KAFKA_PORT_DISTANCE, probe};

/// The default of `cluster up --base-port`.
pub const BASE_PORT: u16 = 9400;

/// A cluster at the default base port has Kafka's default, and the port beside PostgreSQL's.
const KAFKA_PORT: u16 = 9092;
const SQL_PORT: u16 = 5433;
/// Between the nodes' ports for the HTTP API and for Kafka.
const SQL_PORT_DISTANCE: u16 = 250;

/// The range searched for a free base port.
const BASE_PORTS: std::ops::Range<u16> = BASE_PORT..20_000;

/// The two ports of one node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NodePorts {
    /// gRPC, for clients and for the other nodes.
    pub listen: u16,
    /// Metrics and health.
    pub http: u16,
}

/// Returns consecutive ports for `count` nodes, starting at `base_port`.
pub fn counted_from(base_port: u16, count: u16) -> anyhow::Result<Vec<NodePorts>> {
    (0..count)
        .map(|index| {
            let listen = base_port.checked_add(index);
            let http = listen.and_then(|port| port.checked_add(HTTP_PORT_DISTANCE));
            match (listen, http) {
                (Some(listen), Some(http)) => Ok(NodePorts { listen, http }),
                _ => bail!("{count} nodes from port {base_port} on go beyond port 65535"),
            }
        })
        .collect()
}

/// The usual port for Kafka clients of the node that listens at `listen`.
pub fn for_kafka(base_port: u16, listen: u16) -> Option<u16> {
    match listen.checked_sub(BASE_PORT) {
        Some(index @ ..HTTP_PORT_DISTANCE) if base_port == BASE_PORT => Some(KAFKA_PORT + index),
        _ => listen.checked_add(KAFKA_PORT_DISTANCE),
    }
}

/// Likewise for its HTTP API.
pub fn for_api(listen: u16) -> Option<u16> {
    listen.checked_add(API_PORT_DISTANCE)
}

/// The usual port of a cluster's SQL server.
pub fn for_sql(base_port: u16) -> Option<u16> {
    if base_port == BASE_PORT { Some(SQL_PORT) } else { base_port.checked_add(SQL_PORT_DISTANCE) }
}

/// Allocates unused ports for `count` nodes, reserved against other commands while this one runs.
pub fn free(count: u16) -> anyhow::Result<Vec<NodePorts>> {
    let ports = local_nodes::ports::free(usize::from(count) * 2)?;
    Ok(ports.as_chunks().0.iter().map(|&[listen, http]| NodePorts { listen, http }).collect())
}

/// The first port at which `cluster up --base-port` could start three nodes now.
pub fn free_base() -> Option<u16> {
    let mut bases = BASE_PORTS.step_by(usize::from(KAFKA_PORT_DISTANCE + HTTP_PORT_DISTANCE));
    bases.find(|base| {
        let nodes = [0, 1, 2].map(|index| base + index);
        nodes.iter().all(|port| probe(*port).is_ok() && probe(port + HTTP_PORT_DISTANCE).is_ok())
    })
}

/// Fails if any of the ports is in use. Call it before starting nodes.
pub fn check_free(ports: impl IntoIterator<Item = u16>) -> anyhow::Result<()> {
    for port in ports {
        if let Err(error) = probe(port) {
            bail!(
                "port {port} is in use ({error}); nothing was started. Stop the program that \
                 listens there. Or choose other ports with `quipu cluster up`: --base-port for a \
                 new cluster, and --kafka-port, --api-port or --sql-port for one that is down"
            );
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ports_are_counted_from_the_base() {
        let ports = counted_from(9400, 2).unwrap();
        assert_eq!(ports[1], NodePorts { listen: 9401, http: 9501 });
        assert!(counted_from(65_500, 3).is_err());
    }

    #[test]
    fn another_base_moves_the_ports_for_clients_too() {
        let ports = |base| [for_kafka(base, base + 1), for_api(base + 1), for_sql(base)];
        assert_eq!(ports(BASE_PORT), [9093, 9601, 5433].map(Some));
        assert_eq!(ports(9410), [9711, 9611, 9660].map(Some));
    }

    #[test]
    fn a_busy_port_is_named_before_anything_starts() {
        let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = taken.local_addr().unwrap().port();
        let error = check_free([port]).unwrap_err().to_string();
        assert!(error.starts_with(&format!("port {port} is in use")), "{error}");
        assert!(check_free(local_nodes::ports::free(1).unwrap()).is_ok());
    }
}
