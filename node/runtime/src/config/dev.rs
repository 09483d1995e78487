//! The settings of `quipud --dev`, which needs none and may have the system choose its ports.

use std::net::{Ipv4Addr, SocketAddr};

use super::error::Origin;
use super::node_config::{InvalidConfigError, NodeConfig, invalid};
use super::raw::RawSetting;

/// The ports are those of node 1 of a local cluster, where clients look by default. `quipud`
/// replaces the directory by a temporary one.
const DEFAULTS: [(&str, &str); 4] = [
    ("node-id", "1"),
    ("data-dir", "temporary"),
    ("api-listen", "127.0.0.1:9600"),
    ("kafka-listen", "127.0.0.1:9092"),
];

impl NodeConfig {
    /// The bind addresses of the first listeners for gRPC, HTTP and Kafka.
    pub fn first_listeners(&mut self) -> impl Iterator<Item = &mut SocketAddr> {
        [&mut self.listen].into_iter().chain(&mut self.api_listen).chain(&mut self.kafka_listen)
    }

    /// Advertises `listen` again, if the advertised address has followed its port 0.
    pub fn advertise_chosen_port(&mut self) {
        if self.advertise.port() == 0 {
            self.advertise = self.listen.into();
        }
    }
}

pub(super) fn defaults() -> Vec<RawSetting> {
    DEFAULTS.map(|(key, value)| default(key, value)).into()
}

/// If gRPC listens on all interfaces, as in a container, so do the others. Clients reach them at
/// the same ports of their own host.
pub(super) fn defaults_in_container(listen: SocketAddr) -> [RawSetting; 3] {
    [
        default("api-listen", SocketAddr::new(listen.ip(), 9600)),
        default("kafka-listen", SocketAddr::new(listen.ip(), 9092)),
        default("advertise", loopback(listen)),
    ]
}

pub(super) fn advertise_kafka_on_loopback(config: &mut NodeConfig) {
    let wildcard = config.kafka_listen.filter(|it| it.ip().is_unspecified() && it.port() > 0);
    if let Some(listen) = wildcard {
        config.kafka_advertise.get_or_insert(loopback(listen).into());
    }
}

fn loopback(listen: SocketAddr) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, listen.port()).into()
}

fn default(key: &str, value: impl ToString) -> RawSetting {
    RawSetting { key: key.to_owned(), value: value.to_string(), origin: Origin::Default }
}

/// Checks the configuration as it will be once each port 0 has been bound.
pub(super) fn check(config: &NodeConfig) -> Result<(), InvalidConfigError> {
    if !config.join.is_empty() {
        return invalid("join", "can't be used with --dev, which forms its own cluster");
    }
    let mut bound = config.clone();
    for (address, port) in bound.first_listeners().filter(|it| it.port() == 0).zip(1..) {
        address.set_port(port);
    }
    bound.advertise_chosen_port();
    bound.check()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use crate::config::{NodeConfig, load};

    fn loaded(line: &str) -> Result<NodeConfig, String> {
        let loaded = load(line.split(' ').map(OsString::from), []);
        loaded.map(|loaded| loaded.config).map_err(|error| error.to_string())
    }

    #[test]
    fn it_has_the_ports_of_a_local_clusters_first_node() {
        let mut config = loaded("quipud --dev").unwrap();
        let addresses = Vec::from_iter(config.first_listeners().map(|it| it.to_string()));
        assert_eq!(addresses, ["127.0.0.1:9400", "127.0.0.1:9600", "127.0.0.1:9092"]);
    }

    #[test]
    fn in_a_container_all_listeners_are_open_and_advertise_the_loopback_address() {
        let mut config = loaded("quipud --dev --listen 0.0.0.0:1 --api-listen 0.0.0.0:2").unwrap();
        let addresses = Vec::from_iter(config.first_listeners().map(|it| it.to_string()));
        assert_eq!(addresses, ["0.0.0.0:1", "0.0.0.0:2", "0.0.0.0:9092"]);
        assert_eq!(config.advertise.to_string(), "127.0.0.1:1");
        assert_eq!(config.kafka_address().unwrap().to_string(), "127.0.0.1:9092");
    }

    #[test]
    fn ports_may_be_0_and_the_other_rules_stay() {
        let any = "--listen 127.0.0.1:0 --api-listen 127.0.0.1:0 --kafka-listen 127.0.0.1:0";
        assert_eq!(loaded(&format!("quipud --dev {any}")).unwrap().listen.port(), 0);
        for (flags, message) in [
            ("--join a:1", "forms its own cluster"),
            ("--listen 0.0.0.0:0", "nobody can connect"),
            ("--api-listen 127.0.0.1:9092", "served twice"),
        ] {
            let error = loaded(&format!("quipud --dev {flags}")).unwrap_err();
            assert!(error.contains(message), "{flags}: {error}");
        }
    }
}
