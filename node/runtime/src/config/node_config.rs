//! A node's configuration: one plain struct, in the units in which the values are used.
//!
//! `settings` defines how flags, environment and file set it. A test or a simulation writes
//! `NodeConfig { node_id: 2, ..NodeConfig::default()
//! }` and calls [`NodeConfig::check`], as `quipud` does, so the same rules apply to both.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use node_core::ids::{NodeUuid, RackName};
use quipu_secure::NodeTls;

use crate::config::address::Address;
use crate::config::listeners::MoreListeners;
use crate::config::security::SecurityConfig;
use crate::limits;
use crate::version::Release;
use node_storage::rocks::StorageConfig;

/// The configuration of one node. [`NodeConfig::check`] validates it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NodeConfig {
    /// The node's label for operators, at least 1. Its identity is a UUID in `data_dir`.
    pub node_id: u64,
    /// Where gRPC is served, for clients and peers alike. The port is above 0.
    pub listen: SocketAddr,
    /// The address that other nodes and clients are told to connect to.
    pub advertise: Address,
    /// The directory that the node owns. Created if it is missing.
    pub data_dir: PathBuf,
    /// Nodes of the cluster to join. May include this node, so that all nodes can share one list.
    pub join: Vec<Address>,
    /// How long the node runs on an empty directory before it replaces a dead node with its id.
    pub replace_after: Duration,
    /// The node that this one, if its directory is empty, replaces at once, even if groups still
    /// need that node's replicas.
    pub replaces: Option<NodeUuid>,
    /// The node's failure domain: its rack, room or zone.
    pub rack: Option<RackName>,
    /// The HTTP address for metrics and health; `None` disables it. Port 0 picks a free port.
    pub http_listen: Option<SocketAddr>,
    /// Where the HTTP API and the console are served, if anywhere.
    pub api_listen: Option<SocketAddr>,
    /// The origins whose pages may call the HTTP API, and whose hosts it answers to; lower case.
    pub api_origins: Vec<String>,
    /// The address for Kafka clients; `None` disables the Kafka protocol.
    pub kafka_listen: Option<SocketAddr>,
    /// The address that Kafka clients are told to connect to; defaults to `kafka_listen`.
    pub kafka_advertise: Option<Address>,
    /// Listeners in addition to the first of each protocol.
    pub more_listeners: MoreListeners,
    /// TLS and logins.
    pub security: SecurityConfig,
    pub schema_registry: RegistryAccess,
    pub log: LogConfig,
    /// The limit on the bytes of unacknowledged appends, over all connections. Further appends get
    /// OVERLOADED.
    pub append_in_flight_bytes_max: u64,
    /// Free bytes on the disk of `data_dir` below which appends get DISK_FULL.
    pub disk_reserve_bytes: u64,
    /// The memory that the node may use; it limits the replicas. 0: `quipud` asks the system.
    pub memory_bytes: u64,
    /// Memory for the entries that reads by key have needed.
    pub key_read_cache_bytes: u64,
    /// The storage engine's cache and buffer sizes.
    pub storage: StorageConfig,
    /// A follower may start an election after this long without a message from its leader.
    pub election_timeout: Duration,
    /// The interval of Raft heartbeats in a group that is not quiesced.
    pub heartbeat: Duration,
    /// The release that the node announces. Not a setting: only tests change it.
    pub release: Release,
    /// Not a setting: simulations lower these lengths to get snapshots sooner.
    pub table_logs: TableLogs,
}

/// How the node connects to the schema registry, whose URL is a setting of the cluster.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RegistryAccess {
    /// A PEM file with the authorities to trust; `None`: those of the system.
    pub authority: Option<PathBuf>,
    /// A file with `USER:PASSWORD`.
    pub login: Option<PathBuf>,
}

/// The log lengths of the metadata and coordinator groups, in entries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TableLogs {
    /// The number of applied entries that triggers a snapshot.
    pub snapshot_after: u64,
    /// The number of entries kept before a snapshot, for followers that are slightly behind.
    pub kept: u64,
}

/// The filter and format of the log on standard error.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogConfig {
    pub format: LogFormat,
    /// A filter in the syntax of tracing-subscriber's `EnvFilter`: "info", "info,node=debug".
    pub level: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// Human-readable lines.
    Text,
    /// One JSON object a line.
    Json,
}

/// A rule that a setting violates, alone or together with another.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{key}: {reason}")]
pub struct InvalidConfigError {
    /// The setting to change.
    pub key: &'static str,
    /// What is wrong with its value, and what to do.
    pub reason: String,
}

impl Default for TableLogs {
    fn default() -> Self {
        Self { snapshot_after: limits::TABLE_SNAPSHOT_ENTRIES, kept: limits::TABLE_ENTRIES_KEPT }
    }
}

impl Default for NodeConfig {
    /// A valid single node on loopback. `quipud` itself requires `node_id` and `data_dir`.
    fn default() -> NodeConfig {
        let listen = SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), 9400);
        NodeConfig {
            node_id: 1,
            listen,
            advertise: listen.into(),
            data_dir: PathBuf::from("quipu-data"),
            join: Vec::new(),
            replace_after: Duration::from_secs(20),
            replaces: None,
            rack: None,
            http_listen: None,
            api_listen: None,
            api_origins: Vec::new(),
            kafka_listen: None,
            kafka_advertise: None,
            more_listeners: MoreListeners::default(),
            security: SecurityConfig::default(),
            schema_registry: RegistryAccess::default(),
            log: LogConfig { format: LogFormat::Text, level: "info".to_owned() },
            append_in_flight_bytes_max: 64 << 20,
            disk_reserve_bytes: 512 << 20,
            memory_bytes: 0,
            key_read_cache_bytes: 64 << 20,
            storage: StorageConfig { cache_bytes: 64 << 20, write_buffer_bytes: 64 << 20 },
            election_timeout: Duration::from_millis(1500),
            heartbeat: Duration::from_millis(300),
            release: Release::default(),
            table_logs: TableLogs::default(),
        }
    }
}

impl NodeConfig {
    /// The memory for the versions of recently written keys.
    pub fn head_cache_bytes(&self) -> u64 {
        self.key_read_cache_bytes / 8
    }

    /// Validates the configuration; `quipud` does not start if this fails.
    pub fn check(&self) -> Result<(), InvalidConfigError> {
        self.check_addresses()?;
        self.check_kafka()?;
        self.check_more_listeners()?;
        self.security.check()?;
        self.check_logins()?;
        if self.node_id == 0 {
            return invalid("node-id", "must be 1 or more");
        }
        if self.data_dir.as_os_str().is_empty() {
            return invalid("data-dir", "must not be empty");
        }
        if self.append_in_flight_bytes_max < limits::APPEND_IN_FLIGHT_BYTES_MIN {
            return invalid(
                "max-append-in-flight-bytes",
                format!(
                    "must be at least {}, so that the greatest batch can be appended at all",
                    limits::APPEND_IN_FLIGHT_BYTES_MIN
                ),
            );
        }
        if self.election_timeout < self.heartbeat * limits::HEARTBEATS_PER_ELECTION_TIMEOUT_MIN {
            return invalid(
                "election-timeout-ms",
                format!(
                    "must be at least {} times heartbeat-ms ({}), so that one late heartbeat \
                     does not cause an election",
                    limits::HEARTBEATS_PER_ELECTION_TIMEOUT_MIN,
                    self.heartbeat.as_millis()
                ),
            );
        }
        Ok(())
    }

    /// The node's TLS configuration; `None` if TLS is off.
    pub fn tls(&self) -> Option<NodeTls> {
        let security = &self.security;
        let listeners = self.grpc_listeners().into_iter().chain(self.kafka_listeners());
        Some(NodeTls {
            files: security.files()?,
            peer: security.peer_certificate.clone().zip(security.peer_key.clone()),
            hosts: listeners.map(|listener| listener.advertise.host()).collect(),
            node_subject: security.node_subject.clone(),
        })
    }

    /// The advertised address of the first Kafka listener, if there is one.
    pub fn kafka_address(&self) -> Option<Address> {
        let listen = self.kafka_listen?;
        Some(self.kafka_advertise.clone().unwrap_or_else(|| listen.into()))
    }

    /// Kafka clients connect to the advertised address, whatever their bootstrap address was. An
    /// unreachable one looks like a hung cluster, so reject it early.
    fn check_kafka(&self) -> Result<(), InvalidConfigError> {
        let (Some(listen), Some(advertise)) = (self.kafka_listen, self.kafka_address()) else {
            return match self.kafka_advertise {
                Some(_) => invalid("kafka-advertise", "has no effect; set kafka-listen, too"),
                None => Ok(()),
            };
        };
        if listen.port() == 0 {
            return invalid("kafka-listen", "needs a port above 0, because clients are told it");
        }
        if advertise.is_unspecified() {
            let reason = format!(
                "{advertise} can be listened on but not connected to; set kafka-advertise to an \
                 address of this host that Kafka clients reach"
            );
            return invalid("kafka-advertise", reason);
        }
        if advertise.is_loopback() && !self.advertise.is_loopback() {
            let reason = format!(
                "clients on other hosts would look for {advertise} on their own; set it to an \
                 address of this host that they reach, and give a published port a second listener"
            );
            return invalid("kafka-advertise", reason);
        }
        if collide(listen, self.listen)
            || self.http_listen.is_some_and(|http| collide(http, listen))
        {
            let reason = format!("{listen} is served for something else; take another port");
            return invalid("kafka-listen", reason);
        }
        if i32::try_from(self.node_id).is_err() {
            let reason =
                format!("must be at most {}, the greatest that Kafka clients know", i32::MAX);
            return invalid("node-id", reason);
        }
        Ok(())
    }

    fn check_addresses(&self) -> Result<(), InvalidConfigError> {
        if self.listen.port() == 0 {
            return invalid("listen", "needs a port above 0, because other nodes must find it");
        }
        if self.advertise.is_unspecified() {
            let reason = format!(
                "nobody can connect to {}; set advertise to an address at which clients and other \
                 nodes reach this host",
                self.advertise
            );
            return invalid("advertise", reason);
        }
        if self.advertise.port() == 0 {
            return invalid("advertise", "needs a port above 0");
        }
        if self.http_listen.is_some_and(|http| collide(http, self.listen)) {
            let reason = format!("{} is the address of `listen`; choose another port", self.listen);
            return invalid("http-listen", reason);
        }
        Ok(())
    }
}

/// Whether two addresses cannot both be bound. A wildcard covers the port on every address.
pub(super) fn collide(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && (a.ip() == b.ip() || a.ip().is_unspecified() || b.ip().is_unspecified())
}

pub(super) fn invalid(
    key: &'static str,
    reason: impl Into<String>,
) -> Result<(), InvalidConfigError> {
    Err(InvalidConfigError { key, reason: reason.into() })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refused_key(config: &NodeConfig) -> &'static str {
        config.check().expect_err("refused").key
    }

    #[test]
    fn the_default_is_valid() {
        assert_eq!(NodeConfig::default().check(), Ok(()));
    }

    #[test]
    fn a_wildcard_may_be_listened_on_but_not_advertised() {
        let listen: SocketAddr = "0.0.0.0:9400".parse().unwrap();
        let config = NodeConfig { listen, ..NodeConfig::default() };
        assert_eq!(config.check(), Ok(()));
        let advertised = NodeConfig { advertise: listen.into(), ..config };
        assert_eq!(refused_key(&advertised), "advertise");
    }

    #[test]
    fn http_and_grpc_cannot_share_a_port() {
        let wildcard = NodeConfig {
            http_listen: Some("0.0.0.0:9400".parse().unwrap()),
            ..NodeConfig::default()
        };
        assert_eq!(refused_key(&wildcard), "http-listen");
        let other_host = NodeConfig {
            http_listen: Some("127.0.0.2:9400".parse().unwrap()),
            ..NodeConfig::default()
        };
        assert_eq!(other_host.check(), Ok(()));
    }

    #[test]
    fn kafka_clients_are_told_only_what_they_can_reach() {
        let on = |listen: &str, advertise: Option<&str>| NodeConfig {
            advertise: "node-1.example:9400".parse().unwrap(),
            kafka_listen: Some(listen.parse().unwrap()),
            kafka_advertise: advertise.map(|address| address.parse().unwrap()),
            ..NodeConfig::default()
        };
        assert_eq!(on("0.0.0.0:9092", Some("node-1.example:9092")).check(), Ok(()));
        assert_eq!(on("10.0.0.1:9092", None).check(), Ok(()));
        for (listen, advertise) in [
            ("0.0.0.0:9092", None),
            ("10.0.0.1:9092", Some("0.0.0.0:9092")),
            ("10.0.0.1:9092", Some("localhost:9092")),
            ("127.0.0.1:9092", None),
        ] {
            assert_eq!(refused_key(&on(listen, advertise)), "kafka-advertise", "{listen}");
        }
        assert_eq!(refused_key(&on("127.0.0.1:9400", Some("a:9092"))), "kafka-listen");
        let listen = Some("127.0.0.1:9092".parse().unwrap());
        let local = NodeConfig { kafka_listen: listen, ..NodeConfig::default() };
        assert_eq!(local.check(), Ok(()), "a cluster on one host");
        let unknown = NodeConfig { node_id: 1 << 31, ..local };
        assert_eq!(refused_key(&unknown), "node-id");
        let alone =
            NodeConfig { kafka_advertise: Some("a:1".parse().unwrap()), ..NodeConfig::default() };
        assert_eq!(refused_key(&alone), "kafka-advertise");
    }

    #[test]
    fn an_election_timeout_close_to_the_heartbeat_is_refused() {
        let config = NodeConfig {
            election_timeout: Duration::from_millis(899),
            heartbeat: Duration::from_millis(300),
            ..NodeConfig::default()
        };
        assert_eq!(refused_key(&config), "election-timeout-ms");
    }

    #[test]
    fn the_greatest_batch_must_fit_in_flight() {
        let config = NodeConfig {
            append_in_flight_bytes_max: limits::APPEND_IN_FLIGHT_BYTES_MIN - 1,
            ..NodeConfig::default()
        };
        assert_eq!(refused_key(&config), "max-append-in-flight-bytes");
    }
}
