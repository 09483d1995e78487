//! The listeners of a node. Each protocol has a primary listener and may have more, for clients in
//! other networks. A client receives the advertised addresses of the listener that it connected to,
//! so all nodes must list their listeners in the same order.

use std::net::SocketAddr;

use super::address::Address;
use super::node_config::{InvalidConfigError, NodeConfig, collide, invalid};

/// The additional listeners: the values after the first in the settings of the same names.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MoreListeners {
    /// The bind addresses of the gRPC listeners.
    pub listen: Vec<SocketAddr>,
    /// One for each of `listen`; a listener without one advertises its bind address.
    pub advertise: Vec<Address>,
    /// The bind addresses of the Kafka listeners.
    pub kafka_listen: Vec<SocketAddr>,
    /// Like `advertise`, for `kafka_listen`.
    pub kafka_advertise: Vec<Address>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ListenerConfig {
    /// The bind address.
    pub listen: SocketAddr,
    /// The address that clients are told to connect to.
    pub advertise: Address,
}

impl NodeConfig {
    /// The gRPC listeners, at least one. Other nodes connect to the first.
    pub fn grpc_listeners(&self) -> Vec<ListenerConfig> {
        let first = ListenerConfig { listen: self.listen, advertise: self.advertise.clone() };
        with_more(first, &self.more_listeners.listen, &self.more_listeners.advertise)
    }

    /// The Kafka listeners; empty if the node serves no Kafka clients.
    pub fn kafka_listeners(&self) -> Vec<ListenerConfig> {
        let Some((listen, advertise)) = self.kafka_listen.zip(self.kafka_address()) else {
            return Vec::new();
        };
        let MoreListeners { kafka_listen, kafka_advertise, .. } = &self.more_listeners;
        with_more(ListenerConfig { listen, advertise }, kafka_listen, kafka_advertise)
    }

    /// An additional listener may advertise a loopback address, such as a container's published
    /// port.
    pub(super) fn check_more_listeners(&self) -> Result<(), InvalidConfigError> {
        let more = &self.more_listeners;
        let grpc = self.grpc_listeners();
        let kafka = self.kafka_listeners();
        if more.advertise.len() > more.listen.len() {
            return invalid("advertise", "has more addresses than listen");
        }
        if more.kafka_advertise.len() > more.kafka_listen.len() {
            return invalid("kafka-advertise", "has more addresses than kafka-listen");
        }
        let grpc = grpc.iter().map(|listener| (listener, "listen", "advertise"));
        let kafka = kafka.iter().map(|listener| (listener, "kafka-listen", "kafka-advertise"));
        let mut bound = Vec::from_iter(self.http_listen);
        let mut advertised = Vec::new();
        for (ListenerConfig { listen, advertise }, listen_key, advertise_key) in grpc.chain(kafka) {
            if listen.port() == 0 {
                return invalid(listen_key, "needs ports above 0, because clients are told them");
            }
            if bound.iter().any(|other| collide(*other, *listen)) {
                return invalid(listen_key, format!("{listen} is served twice; take another port"));
            }
            if advertise.is_unspecified() {
                let reason = format!(
                    "nobody can connect to {advertise}; give an address for each one of \
                     {listen_key}, in the same order"
                );
                return invalid(advertise_key, reason);
            }
            if advertised.contains(&(advertise_key, advertise)) {
                let reason =
                    format!("{advertise} can lead to only one listener; give each its own");
                return invalid(advertise_key, reason);
            }
            bound.push(*listen);
            advertised.push((advertise_key, advertise));
        }
        match self.api_listen.filter(|api| bound.iter().any(|other| collide(*other, *api))) {
            Some(api) => invalid("api-listen", format!("{api} is served twice; take another port")),
            None => Ok(()),
        }
    }
}

fn with_more(
    first: ListenerConfig,
    listen: &[SocketAddr],
    advertise: &[Address],
) -> Vec<ListenerConfig> {
    let more = listen.iter().enumerate().map(|(index, &listen)| {
        let advertise = advertise.get(index).cloned().unwrap_or_else(|| listen.into());
        ListenerConfig { listen, advertise }
    });
    [first].into_iter().chain(more).collect()
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;
    use crate::config::load;

    fn loaded(flags: &str) -> Result<NodeConfig, String> {
        let line = format!("quipud --node-id 1 --data-dir d {flags}");
        let loaded = load(line.split(' ').map(OsString::from), []);
        loaded.map(|loaded| loaded.config).map_err(|error| error.to_string())
    }

    #[test]
    fn listeners_and_their_addresses_are_paired_in_order() {
        let config = loaded(
            "--listen 0.0.0.0:1,0.0.0.0:2,10.0.0.1:3 --advertise inside:1,localhost:12 \
             --kafka-listen 0.0.0.0:4,0.0.0.0:5 --kafka-advertise inside:4,localhost:15",
        );
        let config = config.unwrap();
        let all = config.grpc_listeners().into_iter().chain(config.kafka_listeners());
        let all = Vec::from_iter(
            all.map(|listener| format!("{} {}", listener.listen.port(), listener.advertise)),
        );
        let expected =
            ["1 inside:1", "2 localhost:12", "3 10.0.0.1:3", "4 inside:4", "5 localhost:15"];
        assert_eq!(all, expected);
    }

    #[test]
    fn a_listener_that_cannot_work_is_refused() {
        for (flags, message) in [
            ("--advertise a:1,b:1", "more addresses than listen"),
            ("--kafka-listen 127.0.0.1:1 --kafka-advertise a:1,b:1", "than kafka-listen"),
            ("--listen 127.0.0.1:1,0.0.0.0:2", "nobody can connect to 0.0.0.0:2"),
            ("--listen 127.0.0.1:1,127.0.0.1:0", "above 0"),
            ("--kafka-listen 127.0.0.1:1,127.0.0.1:9400", "served twice"),
            ("--api-listen 127.0.0.1:9400", "served twice"),
            ("--listen 127.0.0.1:1,127.0.0.1:2 --advertise a:1,a:1", "only one listener"),
            ("--advertise a:1,a:2,a:3,a:4,a:5,a:6,a:7,a:8,a:9", "at most 8"),
        ] {
            let error = loaded(flags).unwrap_err();
            assert!(error.contains(message), "{flags}: {error}");
        }
    }
}
