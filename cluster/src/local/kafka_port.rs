//! Chooses the Kafka ports of a local cluster: 9092 for node 1 if it is free, and the following
//! ports for the other nodes.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use local_nodes::ports::{self, Claim};

/// Kafka's default broker port.
const KAFKA_PORT: u16 = 9092;

/// A port reserved against other `quipu` commands until this is dropped. Without that, concurrent
/// commands would all find the same port free, because no node listens yet.
#[derive(Debug)]
pub(crate) struct KafkaPort {
    pub(crate) number: u16,
    _claim: Claim,
}

impl KafkaPort {
    /// Claims the node's previous port, else the default for its id, else any free port. The other
    /// nodes' ports in `neighbours` are excluded.
    pub(crate) fn choose(
        node_id: u64,
        before: Option<u16>,
        neighbours: &[u16],
    ) -> anyhow::Result<KafkaPort> {
        let index = u16::try_from(node_id.saturating_sub(1)).ok();
        let own = index.and_then(|index| KAFKA_PORT.checked_add(index));
        let known = before.into_iter().chain(own);
        let chosen = known.filter(|port| !neighbours.contains(port)).find_map(KafkaPort::claim);
        if let Some(port) = chosen {
            return Ok(port);
        }
        let free = ports::free(neighbours.len() + 1)?;
        let free = free.into_iter().filter(|port| !neighbours.contains(port));
        free.into_iter().find_map(KafkaPort::claim).context("no port is free for Kafka clients")
    }

    /// Returns `None` if the port is claimed or in use.
    fn claim(number: u16) -> Option<KafkaPort> {
        let claim = Claim::take(&format!("quipu-kafka-port-{number}"))?;
        ports::probe(number).ok()?;
        Some(KafkaPort { number, _claim: claim })
    }
}

/// Whether this `quipud` supports the Kafka protocol. Release 0.2 rejects the flag.
pub(crate) fn is_served_by(quipud: &Path) -> bool {
    let help = Command::new(quipud).arg("--help").stdin(Stdio::null()).output();
    help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains("--kafka-listen"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_port_is_kept_by_its_node_and_given_to_nobody_else() {
        let before = ports::free(1).unwrap()[0];
        let first = KafkaPort::choose(1, Some(before), &[]).unwrap();
        assert_eq!(first.number, before);
        let other = KafkaPort::choose(1, Some(before), &[]).unwrap();
        assert_ne!(other.number, before, "another command has claimed it");
        drop(first);
        let neighbours = [before, other.number];
        let third = KafkaPort::choose(3, Some(before), &neighbours).unwrap();
        assert!(!neighbours.contains(&third.number));
    }

    #[test]
    fn a_port_on_which_a_program_listens_is_not_taken() {
        let busy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = busy.local_addr().unwrap().port();
        assert_ne!(KafkaPort::choose(1, Some(port), &[]).unwrap().number, port);
    }
}
