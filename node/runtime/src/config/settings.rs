//! The table of all settings: each one's key, help text, parser and formatter.
//!
//! One row defines the flag, the environment variable, the file's key, the line of `--print-config`
//! and the row of docs/operating/configuration.md, so these can't drift apart. A new setting is a
//! field of [`NodeConfig`] and a row here.

use toml::Value;

use crate::config::issuers;
use crate::config::node_config::{LogFormat, NodeConfig};
use crate::config::values::{
    addresses, bytes, directory, file, integer, joined, listeners, log_format, log_level, logins,
    logins_text, milliseconds, number, optional_file, optional_listeners, optional_socket,
    optional_uuid, origins, parsed, rack, socket, string, whole_milliseconds,
};
use crate::limits;

/// One setting.
pub struct Setting {
    /// The name in the file, and on the command line after `--`.
    pub key: &'static str,
    /// Stands for the value in `--help`.
    pub placeholder: &'static str,
    /// One sentence without a full stop.
    pub help: &'static str,
    /// Whether the setting must be set; otherwise it has a default.
    pub required: bool,
    /// Parses and stores a value. The error describes what would be accepted.
    pub(super) set: fn(&mut NodeConfig, &str) -> Result<(), String>,
    /// Formats the current value as TOML that `set` accepts.
    pub(super) show: fn(&NodeConfig) -> Value,
}

/// The prefix of every setting's environment variable.
pub const ENVIRONMENT_PREFIX: &str = "QUIPUD_";

/// Every setting, in the order in which they are shown.
pub const SETTINGS: &[Setting] = &[
    Setting {
        key: "node-id",
        placeholder: "N",
        help: "Number of this node in the cluster, 1 or more",
        required: true,
        set: |config, text| number(text, 1..=u64::MAX).map(|id| config.node_id = id),
        show: |config| integer(config.node_id),
    },
    Setting {
        key: "listen",
        placeholder: "IP:PORT,…",
        help: "IP address and port for clients and other nodes (gRPC); more for other networks",
        required: false,
        set: |config, text| {
            listeners(text, socket)
                .map(|addresses| (config.listen, config.more_listeners.listen) = addresses)
        },
        show: |config| joined(Some(&config.listen), &config.more_listeners.listen),
    },
    Setting {
        key: "advertise",
        placeholder: "HOST:PORT,…",
        help: "What others connect to, for each listener; unless set, the value of listen",
        required: false,
        set: |config, text| {
            listeners(text, parsed)
                .map(|addresses| (config.advertise, config.more_listeners.advertise) = addresses)
        },
        show: |config| joined(Some(&config.advertise), &config.more_listeners.advertise),
    },
    Setting {
        key: "data-dir",
        placeholder: "DIR",
        help: "Directory for the data of this node only; created if missing",
        required: true,
        set: |config, text| directory(text).map(|directory| config.data_dir = directory),
        show: |config| string(config.data_dir.display()),
    },
    Setting {
        key: "join",
        placeholder: "HOST:PORT,…",
        help: "Nodes of the cluster to join; may include this node",
        required: false,
        set: |config, text| addresses(text).map(|join| config.join = join),
        show: |config| Value::Array(config.join.iter().map(string).collect()),
    },
    Setting {
        key: "replace-after-ms",
        placeholder: "MS",
        help: "Time on an empty data directory before it replaces the one that had this node id",
        required: false,
        set: |config, text| {
            milliseconds(text, limits::REPLACE_AFTER_MS).map(|time| config.replace_after = time)
        },
        show: |config| whole_milliseconds(config.replace_after),
    },
    Setting {
        key: "replaces",
        placeholder: "UUID",
        help: "Lost data directory to replace at once, even if groups lose their majority with it",
        required: false,
        set: |config, text| optional_uuid(text).map(|uuid| config.replaces = uuid),
        show: |config| config.replaces.map_or_else(|| string("none"), string),
    },
    Setting {
        key: "rack",
        placeholder: "NAME",
        help: "Rack or zone of this node; replicas are placed in different ones if possible",
        required: false,
        set: |config, text| rack(text).map(|rack| config.rack = rack),
        show: |config| config.rack.as_ref().map_or_else(|| string("none"), string),
    },
    Setting {
        key: "http-listen",
        placeholder: "IP:PORT",
        help: "IP address and port for /metrics, /healthz and /readyz, or `none`",
        required: false,
        set: |config, text| optional_socket(text).map(|http| config.http_listen = http),
        show: |config| config.http_listen.map_or_else(|| string("none"), string),
    },
    Setting {
        key: "kafka-listen",
        placeholder: "IP:PORT,…",
        help: "Where Kafka clients are served, once for each network, or `none`",
        required: false,
        set: |config, text| {
            optional_listeners(text, socket).map(|addresses| {
                (config.kafka_listen, config.more_listeners.kafka_listen) = addresses
            })
        },
        show: |config| joined(config.kafka_listen.as_ref(), &config.more_listeners.kafka_listen),
    },
    Setting {
        key: "kafka-advertise",
        placeholder: "HOST:PORT,…",
        help: "What Kafka clients connect to, for each listener; `none`: the value of kafka-listen",
        required: false,
        set: |config, text| {
            optional_listeners(text, parsed).map(|addresses| {
                (config.kafka_advertise, config.more_listeners.kafka_advertise) = addresses
            })
        },
        show: |config| {
            joined(config.kafka_advertise.as_ref(), &config.more_listeners.kafka_advertise)
        },
    },
    Setting {
        key: "api-listen",
        placeholder: "IP:PORT",
        help: "IP address and port for the HTTP API and the console, or `none`",
        required: false,
        set: |config, text| optional_socket(text).map(|api| config.api_listen = api),
        show: |config| config.api_listen.map_or_else(|| string("none"), string),
    },
    Setting {
        key: "api-origins",
        placeholder: "URL,…",
        help: "Other URLs of the HTTP API, and sites whose pages may call it, or `none`",
        required: false,
        set: |config, text| origins(text).map(|origins| config.api_origins = origins),
        show: |config| match &config.api_origins[..] {
            [] => string("none"),
            origins => string(origins.join(",")),
        },
    },
    Setting {
        key: "security",
        placeholder: "STEP",
        help: "`off`; `offer` TLS and logins; `require` logins; `closed` to all without TLS",
        required: false,
        set: |config, text| parsed(text).map(|mode| config.security.mode = mode),
        show: |config| string(config.security.mode),
    },
    Setting {
        key: "tls-authority",
        placeholder: "FILE",
        help: "PEM file with the authorities that sign the certificates of nodes and users",
        required: false,
        set: |config, text| optional_file(text).map(|path| config.security.authority = path),
        show: |config| file(config.security.authority.as_deref()),
    },
    Setting {
        key: "tls-certificate",
        placeholder: "FILE",
        help: "PEM file with this node's certificate and its chain; read again when it changes",
        required: false,
        set: |config, text| optional_file(text).map(|path| config.security.certificate = path),
        show: |config| file(config.security.certificate.as_deref()),
    },
    Setting {
        key: "tls-key",
        placeholder: "FILE",
        help: "PEM file with the key of that certificate",
        required: false,
        set: |config, text| optional_file(text).map(|path| config.security.key = path),
        show: |config| file(config.security.key.as_deref()),
    },
    Setting {
        key: "tls-peer-certificate",
        placeholder: "FILE",
        help: "PEM file with a certificate for use between nodes, or `none` for tls-certificate",
        required: false,
        set: |config, text| optional_file(text).map(|path| config.security.peer_certificate = path),
        show: |config| file(config.security.peer_certificate.as_deref()),
    },
    Setting {
        key: "tls-peer-key",
        placeholder: "FILE",
        help: "PEM file with the key of that certificate",
        required: false,
        set: |config, text| optional_file(text).map(|path| config.security.peer_key = path),
        show: |config| file(config.security.peer_key.as_deref()),
    },
    Setting {
        key: "tls-node-subject",
        placeholder: "PART",
        help: "A certificate whose subject has this part is a node's, and may do everything",
        required: false,
        set: |config, text| parsed(text).map(|subject| config.security.node_subject = subject),
        show: |config| string(&config.security.node_subject),
    },
    Setting {
        key: "tls-user-subject",
        placeholder: "PATTERN",
        help: "Matches a name in a client's certificate; its group is the user's name",
        required: false,
        set: |config, text| parsed(text).map(|pattern| config.security.user_subject = pattern),
        show: |config| string(&config.security.user_subject),
    },
    Setting {
        key: "oidc-issuers",
        placeholder: "FILE",
        help: "TOML file with the OpenID Connect issuers whose tokens log in, or `none`",
        required: false,
        set: |config, text| {
            let path = optional_file(text)?;
            config.security.issuers = path.as_deref().map_or(Ok(Vec::new()), issuers::read)?;
            config.security.issuers_file = path;
            Ok(())
        },
        show: |config| file(config.security.issuers_file.as_deref()),
    },
    Setting {
        key: "logins",
        placeholder: "METHODS,…",
        help: "Logins of each gRPC listener, such as `certificate,oidc+token`, or `any`",
        required: false,
        set: |config, text| logins(text).map(|logins| config.security.logins.grpc = logins),
        show: |config| logins_text(&config.security.logins.grpc),
    },
    Setting {
        key: "kafka-logins",
        placeholder: "METHODS,…",
        help: "Logins of each Kafka listener, or `any`",
        required: false,
        set: |config, text| logins(text).map(|logins| config.security.logins.kafka = logins),
        show: |config| logins_text(&config.security.logins.kafka),
    },
    Setting {
        key: "api-logins",
        placeholder: "METHODS",
        help: "Logins of the HTTP API and the console, or `any`",
        required: false,
        set: |config, text| parsed(text).map(|logins| config.security.logins.api = logins),
        show: |config| string(config.security.logins.api),
    },
    Setting {
        key: "schema-registry-authority",
        placeholder: "FILE",
        help: "PEM file with the authority of the schema registry, or `none` for the system's",
        required: false,
        set: |config, text| optional_file(text).map(|path| config.schema_registry.authority = path),
        show: |config| file(config.schema_registry.authority.as_deref()),
    },
    Setting {
        key: "schema-registry-login",
        placeholder: "FILE",
        help: "File with USER:PASSWORD for the schema registry, or `none`",
        required: false,
        set: |config, text| optional_file(text).map(|path| config.schema_registry.login = path),
        show: |config| file(config.schema_registry.login.as_deref()),
    },
    Setting {
        key: "max-connections-per-address",
        placeholder: "N",
        help: "Connections that one IP address may have open",
        required: false,
        set: |config, text| {
            number(text, 16..=1 << 20).map(|max| config.security.connections_per_address_max = max)
        },
        show: |config| integer(config.security.connections_per_address_max),
    },
    Setting {
        key: "audit-retention-days",
        placeholder: "DAYS",
        help: "How long the topic _audit keeps its events",
        required: false,
        set: |config, text| number(text, 1..=36_500).map(|days| config.security.audit_days = days),
        show: |config| integer(config.security.audit_days),
    },
    Setting {
        key: "log-format",
        placeholder: "FORMAT",
        help: "Format of the log, which goes to standard error: `text` or `json`",
        required: false,
        set: |config, text| log_format(text).map(|format| config.log.format = format),
        show: |config| {
            string(match config.log.format {
                LogFormat::Text => "text",
                LogFormat::Json => "json",
            })
        },
    },
    Setting {
        key: "log-level",
        placeholder: "FILTER",
        help: "Log level, such as `info`, or by module: `info,node=debug`",
        required: false,
        set: |config, text| log_level(text).map(|level| config.log.level = level),
        show: |config| string(&config.log.level),
    },
    Setting {
        key: "max-append-in-flight-bytes",
        placeholder: "BYTES",
        help: "Bytes of unanswered appends from all clients; more are refused for a while",
        required: false,
        set: |config, text| {
            bytes(text, limits::APPEND_IN_FLIGHT_BYTES_MIN..=limits::SETTING_BYTES_MAX)
                .map(|bytes| config.append_in_flight_bytes_max = bytes)
        },
        show: |config| integer(config.append_in_flight_bytes_max),
    },
    Setting {
        key: "disk-reserve-bytes",
        placeholder: "BYTES",
        help: "Free disk space below which appends are refused",
        required: false,
        set: |config, text| {
            bytes(text, limits::DISK_RESERVE_BYTES_MIN..=limits::SETTING_BYTES_MAX)
                .map(|bytes| config.disk_reserve_bytes = bytes)
        },
        show: |config| integer(config.disk_reserve_bytes),
    },
    Setting {
        key: "memory-bytes",
        placeholder: "BYTES",
        help: "Memory that the node may use, which limits its replicas; 0: all that it is allowed",
        required: false,
        set: |config, text| {
            bytes(text, 0..=limits::SETTING_BYTES_MAX).map(|bytes| config.memory_bytes = bytes)
        },
        show: |config| integer(config.memory_bytes),
    },
    Setting {
        key: "key-read-cache-bytes",
        placeholder: "BYTES",
        help: "Memory for records that were read by their keys",
        required: false,
        set: |config, text| {
            bytes(text, 0..=limits::SETTING_BYTES_MAX)
                .map(|bytes| config.key_read_cache_bytes = bytes)
        },
        show: |config| integer(config.key_read_cache_bytes),
    },
    Setting {
        key: "storage-cache-bytes",
        placeholder: "BYTES",
        help: "Memory for blocks read from disk",
        required: false,
        set: |config, text| {
            bytes(text, limits::STORAGE_BUFFER_BYTES_MIN..=limits::SETTING_BYTES_MAX)
                .map(|bytes| config.storage.cache_bytes = bytes)
        },
        show: |config| integer(config.storage.cache_bytes),
    },
    Setting {
        key: "storage-write-buffer-bytes",
        placeholder: "BYTES",
        help: "Memory for each of three write buffers; a full one is written to disk as a file",
        required: false,
        set: |config, text| {
            bytes(text, limits::STORAGE_BUFFER_BYTES_MIN..=limits::SETTING_BYTES_MAX)
                .map(|bytes| config.storage.write_buffer_bytes = bytes)
        },
        show: |config| integer(config.storage.write_buffer_bytes),
    },
    Setting {
        key: "election-timeout-ms",
        placeholder: "MS",
        help: "How long a leader may be silent before a follower may call an election",
        required: false,
        set: |config, text| {
            milliseconds(text, limits::ELECTION_TIMEOUT_MS)
                .map(|timeout| config.election_timeout = timeout)
        },
        show: |config| whole_milliseconds(config.election_timeout),
    },
    Setting {
        key: "heartbeat-ms",
        placeholder: "MS",
        help: "Time between two heartbeats of a partition's leader to its followers",
        required: false,
        set: |config, text| {
            milliseconds(text, limits::HEARTBEAT_MS).map(|pause| config.heartbeat = pause)
        },
        show: |config| whole_milliseconds(config.heartbeat),
    },
];

impl Setting {
    /// The name of the setting's environment variable.
    pub fn environment_variable(&self) -> String {
        let name = self.key.to_ascii_uppercase().replace('-', "_");
        format!("{ENVIRONMENT_PREFIX}{name}")
    }

    /// The default value, as TOML.
    pub fn default_value(&self) -> Value {
        (self.show)(&NodeConfig::default())
    }

    /// The default value as it would be typed; `None` if there is none to show.
    pub(super) fn default_text(&self) -> Option<String> {
        match self.default_value() {
            // The help text of `advertise` already describes its default.
            _ if self.key == "advertise" || self.required => None,
            Value::Array(_) => None,
            Value::String(text) => Some(text),
            value => Some(value.to_string()),
        }
    }
}

/// Finds a setting by its key.
pub(super) fn setting(key: &str) -> Option<&'static Setting> {
    SETTINGS.iter().find(|setting| setting.key == key)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text_of(value: &Value) -> String {
        match value {
            Value::String(text) => text.clone(),
            Value::Array(items) => items.iter().map(text_of).collect::<Vec<_>>().join(","),
            other => other.to_string(),
        }
    }

    #[test]
    fn every_setting_parses_its_own_output() {
        let changed = NodeConfig {
            node_id: u64::MAX,
            join: vec!["a:1".parse().unwrap(), "[::1]:2".parse().unwrap()],
            http_listen: Some("127.0.0.1:0".parse().unwrap()),
            kafka_listen: Some("127.0.0.1:9092".parse().unwrap()),
            kafka_advertise: Some("kafka.example:9092".parse().unwrap()),
            more_listeners: crate::config::MoreListeners {
                listen: vec!["[::1]:1".parse().unwrap()],
                advertise: vec!["a:1".parse().unwrap()],
                kafka_listen: vec!["[::1]:2".parse().unwrap(), "[::1]:3".parse().unwrap()],
                kafka_advertise: vec!["a:2".parse().unwrap()],
            },
            ..NodeConfig::default()
        };
        for config in [NodeConfig::default(), changed] {
            let mut read = NodeConfig::default();
            for setting in SETTINGS {
                (setting.set)(&mut read, &text_of(&(setting.show)(&config))).expect(setting.key);
            }
            assert_eq!(read, config);
        }
    }

    #[test]
    fn sizes_are_read_in_bytes_and_in_binary_units() {
        let any = 0..=u64::MAX;
        assert_eq!(bytes("67108864", any.clone()), Ok(64 << 20));
        assert_eq!(bytes("64MiB", any.clone()), Ok(64 << 20));
        assert_eq!(bytes("1 GiB", any.clone()), Ok(1 << 30));
        for bad in ["", "MiB", "-1", "1.5MiB", "64MB", "18446744073709551615KiB"] {
            assert!(bytes(bad, any.clone()).is_err(), "{bad}");
        }
        assert!(bytes("9", 10..=20).is_err());
    }

    #[test]
    fn a_log_level_that_cannot_be_parsed_is_refused() {
        for bad in ["", " ", "info,node=loud", "=debug="] {
            assert!(log_level(bad).is_err(), "{bad}");
        }
        assert_eq!(log_level("info,node=debug"), Ok("info,node=debug".to_owned()));
    }

    #[test]
    fn keys_are_unique_and_make_environment_variables() {
        for (index, setting) in SETTINGS.iter().enumerate() {
            assert!(SETTINGS[..index].iter().all(|other| other.key != setting.key));
            assert!(setting.key.bytes().all(|byte| byte.is_ascii_lowercase() || byte == b'-'));
        }
        let heartbeat = setting("heartbeat-ms").unwrap();
        assert_eq!(heartbeat.environment_variable(), "QUIPUD_HEARTBEAT_MS");
    }
}
