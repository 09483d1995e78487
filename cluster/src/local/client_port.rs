//! Chooses a local cluster's ports for Kafka and HTTP clients: the protocol's default for node 1 if
//! it is free, and the following ports for the other nodes.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use local_nodes::ports::{self, Claim};

/// Kafka's default broker port.
pub(crate) const KAFKA_PORT: u16 = 9092;
pub(crate) const API_PORT: u16 = 9600;

/// A port reserved against other `quipu` commands until this is dropped. Without that, concurrent
/// commands would all find the same port free, because no node listens yet.
#[derive(Debug)]
pub(crate) struct ClientPort {
    pub(crate) number: u16,
    _claim: Claim,
}

impl ClientPort {
    /// Claims the node's previous port, else the default for its id, else any free port. The other
    /// nodes' ports in `neighbours` are excluded.
    pub(crate) fn choose(
        first: u16,
        node_id: u64,
        before: Option<u16>,
        neighbours: &[u16],
    ) -> anyhow::Result<ClientPort> {
        let index = u16::try_from(node_id.saturating_sub(1)).ok();
        let own = index.and_then(|index| first.checked_add(index));
        let known = before.into_iter().chain(own);
        let chosen = known.filter(|port| !neighbours.contains(port)).find_map(ClientPort::claim);
        if let Some(port) = chosen {
            return Ok(port);
        }
        let free = ports::free(neighbours.len() + 1)?;
        let free = free.into_iter().filter(|port| !neighbours.contains(port));
        free.into_iter().find_map(ClientPort::claim).context("no port is free for clients")
    }

    /// Returns `None` if the port is claimed or in use.
    fn claim(number: u16) -> Option<ClientPort> {
        let claim = Claim::take(&format!("quipu-client-port-{number}"))?;
        ports::probe(number).ok()?;
        Some(ClientPort { number, _claim: claim })
    }
}

/// The help text of `quipud`, which shows its flags. Earlier releases reject the newer ones.
pub(crate) fn help_of(quipud: &Path) -> String {
    let help = Command::new(quipud).arg("--help").stdin(Stdio::null()).output();
    help.map(|help| String::from_utf8_lossy(&help.stdout).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_kept_by_its_node_and_given_to_nobody_else() {
        let before = ports::free(1).unwrap()[0];
        let first = ClientPort::choose(KAFKA_PORT, 1, Some(before), &[]).unwrap();
        assert_eq!(first.number, before);
        let other = ClientPort::choose(KAFKA_PORT, 1, Some(before), &[]).unwrap();
        assert_ne!(other.number, before, "another command has claimed it");
        drop(first);
        let neighbours = [before, other.number];
        let third = ClientPort::choose(KAFKA_PORT, 3, Some(before), &neighbours).unwrap();
        assert!(!neighbours.contains(&third.number));
    }

    #[test]
    fn a_port_on_which_a_program_listens_is_not_taken() {
        let busy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = busy.local_addr().unwrap().port();
        assert_ne!(ClientPort::choose(KAFKA_PORT, 1, Some(port), &[]).unwrap().number, port);
    }
}
