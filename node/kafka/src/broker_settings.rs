//! This node's static configuration under Kafka's names, for tools that show it. It is read at
//! startup, so these settings are read-only.

use node_runtime::config::{ListenerConfig, NodeConfig, Security};

/// A setting with its value.
pub(super) struct BrokerSetting {
    pub(super) name: &'static str,
    pub(super) value: String,
    /// Whether the value comes from the node's configuration; otherwise it is a constant.
    pub(super) is_set: bool,
    pub(super) documentation: &'static str,
}

/// Returns the configured values that have a name in Kafka, and constants that tools look for.
/// `replicas` is the default for new topics.
pub(super) fn of_node(config: &NodeConfig, replicas: u32) -> Vec<BrokerSetting> {
    let set = |name, value: String, documentation| BrokerSetting {
        name,
        value,
        is_set: true,
        documentation,
    };
    let same = |name, value: &str, documentation| BrokerSetting {
        name,
        value: value.to_owned(),
        is_set: false,
        documentation,
    };
    // Kafka requires a distinct name for each listener.
    let urls = |address: fn(&ListenerConfig) -> String| {
        let all = (1..).zip(config.kafka_listeners()).map(|(number, listener)| match number {
            1 => format!("PLAINTEXT://{}", address(&listener)),
            _ => format!("LISTENER{number}://{}", address(&listener)),
        });
        Vec::from_iter(all).join(",")
    };
    let id = config.node_id.to_string();
    let mut settings = vec![
        set("node.id", id.clone(), "node-id of the configuration."),
        set("broker.id", id, "node-id of the configuration."),
        set(
            "listeners",
            urls(|listener| listener.listen.to_string()),
            "kafka-listen of the configuration.",
        ),
        set(
            "advertised.listeners",
            urls(|listener| listener.advertise.to_string()),
            "kafka-advertise of the configuration.",
        ),
        set("log.dirs", config.data_dir.display().to_string(), "data-dir of the configuration."),
        same("delete.topic.enable", "true", "Topics can be deleted."),
        same(
            "default.replication.factor",
            &replicas.to_string(),
            "3, or 1 in a cluster of fewer than three nodes.",
        ),
        same(
            "authorizer.class.name",
            if config.security.mode == Security::Off { "" } else { "quipu" },
            "Empty unless ACLs apply; see security of the configuration.",
        ),
    ];
    if let Some(rack) = &config.rack {
        settings.push(set("broker.rack", rack.to_string(), "rack of the configuration."));
    }
    settings
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_are_told_where_they_connect_to() {
        let mut config = NodeConfig {
            kafka_listen: Some("0.0.0.0:9092".parse().unwrap()),
            kafka_advertise: Some("node-1.example:9092".parse().unwrap()),
            ..NodeConfig::default()
        };
        let advertised = |config: &NodeConfig| {
            let settings = of_node(config, 3);
            let found = settings.into_iter().find(|setting| setting.name == "advertised.listeners");
            found.map(|setting| setting.value)
        };
        assert_eq!(advertised(&config).as_deref(), Some("PLAINTEXT://node-1.example:9092"));
        config.kafka_advertise = None;
        assert_eq!(advertised(&config).as_deref(), Some("PLAINTEXT://0.0.0.0:9092"));
        config.more_listeners.kafka_listen.push("127.0.0.1:9093".parse().unwrap());
        let both = "PLAINTEXT://0.0.0.0:9092,LISTENER2://127.0.0.1:9093";
        assert_eq!(advertised(&config).as_deref(), Some(both));
    }
}
