//! Allocates ports for nodes on this machine.
//!
//! A port is chosen before its node listens, and a node may be down for a while. A port without a
//! listener may therefore already belong to another process that uses this crate. To avoid such
//! collisions, each process claims a block of ports first and allocates within it.

use std::collections::VecDeque;
use std::io;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};

use anyhow::Context as _;
use parking_lot::Mutex;
use tokio::net::TcpSocket;

/// Offset of a node's HTTP port (metrics and health) from its gRPC port in `quipu cluster up`.
pub const HTTP_PORT_DISTANCE: u16 = 100;

/// The same for its HTTP API, and for its Kafka port unless the cluster has the default ports.
pub const API_PORT_DISTANCE: u16 = 2 * HTTP_PORT_DISTANCE;
/// See [`API_PORT_DISTANCE`].
pub const KAFKA_PORT_DISTANCE: u16 = 3 * HTTP_PORT_DISTANCE;

/// Below Linux's ephemeral port range, where an outgoing connection could take the port of a node
/// that is briefly down.
const PORTS: Range<u16> = 15_000..29_000;

/// Only the first quarter of a block is allocated. The rest is reserved for the nodes' other ports.
const BLOCK_PORTS: u16 = KAFKA_PORT_DISTANCE + HTTP_PORT_DISTANCE;

/// A process that starts many clusters in turn releases its oldest blocks beyond this count.
const BLOCKS_KEPT_MAX: usize = 8;

/// Allocates `count` unused ports, consecutive if possible. This crate gives them to no process
/// again until this one exits or has allocated several hundred more. The other ports
/// that `quipu cluster up --base-port` derives from each are reserved too.
///
/// # Errors
/// If not enough ports are free.
pub fn free(count: usize) -> anyhow::Result<Vec<u16>> {
    static BLOCKS: Mutex<Blocks> = Mutex::new(Blocks::new(PORTS));
    let ports = BLOCKS.lock().take(count);
    ports.with_context(|| {
        let (first, last) = (PORTS.start, PORTS.end - 1);
        format!("this machine has no {count} free ports between {first} and {last}")
    })
}

/// Checks whether a node could listen on this port of the loopback address.
///
/// # Errors
/// The error that the node would get.
pub fn probe(port: u16) -> io::Result<()> {
    bind_only(port).map(drop)
}

/// Binds without listening, so a node can still bind the port (socket(7), `SO_REUSEADDR`).
fn bind_only(port: u16) -> io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind((Ipv4Addr::LOCALHOST, port).into())?;
    Ok(socket)
}

/// A machine-wide named lock, held as an abstract Unix socket. It is released on drop or when the
/// process exits.
#[derive(Debug)]
pub struct Claim {
    _socket: UnixListener,
}

impl Claim {
    /// Returns `None` if the name is already claimed.
    #[must_use]
    pub fn take(name: &str) -> Option<Claim> {
        let name = SocketAddr::from_abstract_name(name).ok()?;
        Some(Claim { _socket: UnixListener::bind_addr(&name).ok()? })
    }
}

/// The port blocks that this process has claimed.
struct Blocks {
    within: Range<u16>,
    claims: VecDeque<Claim>,
    /// The unallocated ports of the newest block.
    unused: Range<u16>,
}

impl Blocks {
    const fn new(within: Range<u16>) -> Blocks {
        Blocks { within, claims: VecDeque::new(), unused: 0..0 }
    }

    /// Allocates `count` ports, from a single block if they fit into one.
    fn take(&mut self, count: usize) -> Option<Vec<u16>> {
        if self.unused.len() < count {
            self.claim_another()?;
        }
        let is_free = |port: &u16| probe(*port).and(probe(port + HTTP_PORT_DISTANCE)).is_ok();
        let mut ports = Vec::new();
        for _ in 0..BLOCKS_KEPT_MAX {
            let missing = count - ports.len();
            ports.extend(self.unused.by_ref().filter(is_free).take(missing));
            if ports.len() == count {
                return Some(ports);
            }
            self.claim_another()?;
        }
        None
    }

    /// Claims a random block, not the lowest: nodes may outlive the process that claimed their
    /// ports.
    fn claim_another(&mut self) -> Option<()> {
        let mut firsts: Vec<u16> = self.within.clone().step_by(BLOCK_PORTS.into()).collect();
        fastrand::shuffle(&mut firsts);
        let claim = |first| Some((first, Claim::take(&format!("quipu-ports-{first}"))?));
        let (first, claim) = firsts.into_iter().find_map(claim)?;
        if self.claims.len() == BLOCKS_KEPT_MAX {
            self.claims.pop_front();
        }
        self.claims.push_back(claim);
        self.unused = first..first + HTTP_PORT_DISTANCE;
        Some(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::net::TcpListener;

    use super::*;

    /// Returns blocks above the range of `free`. Each test uses its own numbers.
    fn blocks(numbers: Range<u16>) -> Blocks {
        Blocks::new(PORTS.end + numbers.start * BLOCK_PORTS..PORTS.end + numbers.end * BLOCK_PORTS)
    }

    #[test]
    fn two_programs_get_no_port_in_common_before_any_node_listens() {
        let mut programs = [blocks(0..4), blocks(0..4)];
        let mut given = BTreeSet::new();
        for turn in 0..50 {
            for port in programs[turn % 2].take(6).unwrap() {
                assert!(given.insert(port), "{port} was given before");
                for distance in [HTTP_PORT_DISTANCE, API_PORT_DISTANCE, KAFKA_PORT_DISTANCE] {
                    assert!(given.insert(port + distance), "above {port}");
                }
            }
        }
        assert_eq!(given.len(), 1_200);
        assert_eq!(blocks(0..4).take(1), None, "all four blocks are claimed");
    }

    #[test]
    fn a_port_is_skipped_if_it_or_its_http_port_is_in_use() {
        let mut own = blocks(4..5);
        let first = own.take(1).unwrap()[0];
        let _listeners = [first + 1, first + 2 + HTTP_PORT_DISTANCE]
            .map(|port| TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap());
        assert_eq!(own.take(2).unwrap(), [first + 3, first + 4]);
    }

    #[test]
    fn a_program_that_runs_long_leaves_blocks_for_others() {
        let mut own = blocks(5..15);
        for _ in 0..30 {
            assert_eq!(own.take(60).unwrap().len(), 60);
        }
        assert_eq!(blocks(5..15).take(150).unwrap().len(), 150);
    }

    #[test]
    fn a_probe_keeps_no_node_from_its_port() {
        let port = free(1).unwrap()[0];
        let _probing = bind_only(port).unwrap();
        let _node = TcpListener::bind((Ipv4Addr::LOCALHOST, port)).unwrap();
        assert_eq!(probe(port).unwrap_err().kind(), io::ErrorKind::AddrInUse);
    }
}
