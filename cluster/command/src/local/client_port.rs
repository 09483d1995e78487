//! Chooses a local cluster's ports for Kafka, HTTP and SQL clients, once: each is stored, and kept.

use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::Context as _;
use local_nodes::ports::{self, Claim};

/// A port reserved against other `quipu` commands until this is dropped. Without that, concurrent
/// commands would all find the same port free, because no node listens yet.
#[derive(Debug)]
pub struct ClientPort {
    pub number: u16,
    _claim: Claim,
}

impl ClientPort {
    /// Claims the `usual` port, or else any free one. The cluster's `neighbours` are excluded.
    pub fn choose(usual: Option<u16>, neighbours: &[u16]) -> anyhow::Result<ClientPort> {
        let usual = usual.filter(|port| !neighbours.contains(port));
        if let Some(port) = usual.and_then(ClientPort::claim) {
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
pub fn help_of(quipud: &Path) -> String {
    let help = Command::new(quipud).arg("--help").stdin(Stdio::null()).output();
    help.map(|help| String::from_utf8_lossy(&help.stdout).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chosen_port_is_given_to_nobody_else() {
        let usual = ports::free(1).unwrap()[0];
        let first = ClientPort::choose(Some(usual), &[]).unwrap();
        assert_eq!(first.number, usual);
        let other = ClientPort::choose(Some(usual), &[]).unwrap();
        assert_ne!(other.number, usual, "another command has claimed it");
        drop(first);
        let neighbours = [usual, other.number];
        let third = ClientPort::choose(Some(usual), &neighbours).unwrap();
        assert!(!neighbours.contains(&third.number));
    }

    #[test]
    fn a_port_on_which_a_program_listens_is_not_taken() {
        let busy = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = busy.local_addr().unwrap().port();
        assert_ne!(ClientPort::choose(Some(port), &[]).unwrap().number, port);
    }
}
