//! Presents settings to Kafka's tools, with source, type and synonyms. The settings are defined in
//! [`node_core::settings`], and the requests are handled in `configs`.

use kafka_protocol::messages::create_topics_response::CreatableTopicConfigs;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsSynonym,
};
use kafka_protocol::protocol::StrBytes;
use node_core::settings::{Definition, REMOVED_IN_KAFKA_4, Scope, Settings, Source, TOPIC, Values};
use node_core::topic_config::TopicConfig;

use super::broker_settings::BrokerSetting;

// Kafka's config sources.
const SOURCE_TOPIC: i8 = 1;
const SOURCE_BROKER: i8 = 2;
const SOURCE_BROKER_DEFAULT: i8 = 3;
const SOURCE_STATIC: i8 = 4;
const SOURCE_DEFAULT: i8 = 5;
const SOURCE_GROUP: i8 = 8;

// Kafka's config types.
const BOOLEAN: i8 = 1;
const STRING: i8 = 2;
const INT: i8 = 3;
const LONG: i8 = 5;
const DOUBLE: i8 = 6;
const LIST: i8 = 7;

/// Kafka has no default under these names, so it reports none among the synonyms.
const WITHOUT_DEFAULT: [&str; 4] =
    ["log.retention.ms", "log.roll.ms", "log.roll.jitter.ms", "log.flush.interval.ms"];

const WITHOUT_EFFECT: &str = "Stored for Kafka's tools; it has no effect here.";

/// One setting with its value.
pub(super) struct Entry {
    pub(super) name: &'static str,
    value: String,
    source: i8,
    read_only: bool,
    kind: i8,
    documentation: &'static str,
    /// The name, value and source of each synonym that this value overrides or is inherited from.
    inherited: Vec<(&'static str, String, i8)>,
}

/// All settings of a topic. Those that Kafka 4 has removed are shown only where they are set.
pub(super) fn of_topic(config: &TopicConfig, replicas: u32, cluster: &Settings) -> Vec<Entry> {
    let entry = |definition: &Definition| {
        let default = default_of(definition, replicas);
        let (value, source) = match config.kafka_value(definition, cluster) {
            (_, Source::Default) => (default.clone(), Source::Default),
            set => set,
        };
        let mut entry = Entry::new(definition, value, number(source, SOURCE_TOPIC));
        if let Some(name) = definition.cluster_name {
            entry.inherit(name, cluster.topic_default(definition), default);
        }
        entry
    };
    let is_shown =
        |entry: &Entry| entry.source == SOURCE_TOPIC || !REMOVED_IN_KAFKA_4.contains(&entry.name);
    TOPIC.iter().map(entry).filter(is_shown).collect()
}

/// All settings of a scope. A node also shows the cluster's. The cluster shows only those that were
/// set, like Kafka's default broker. `replicas` is the default for new topics.
pub(super) fn of_scope(scope: &Scope, replicas: u32, settings: &Settings) -> Vec<Entry> {
    let (definitions, own) = match scope {
        Scope::Cluster | Scope::Node(_) => (Scope::Cluster.definitions(), SOURCE_BROKER),
        Scope::Group(_) => (scope.definitions(), SOURCE_GROUP),
    };
    let entry = |definition: &Definition| {
        let default = default_of(definition, replicas);
        let (value, source) = settings.value(scope, definition);
        let value = if source == Source::Default { default.clone() } else { value.to_owned() };
        let mut entry = Entry::new(definition, value, number(source, own));
        let of_cluster = settings.value(&Scope::Cluster, definition);
        entry.inherit(definition.name, of_cluster, default);
        if *scope == Scope::Cluster {
            entry.inherited.truncate(1);
        }
        entry
    };
    let entries = definitions.iter().map(entry);
    entries.filter(|entry| *scope != Scope::Cluster || entry.source != SOURCE_DEFAULT).collect()
}

impl Entry {
    fn new(definition: &Definition, value: String, source: i8) -> Entry {
        let kind = match definition.values {
            Values::Boolean => BOOLEAN,
            Values::Word(_) | Values::Url | Values::Address | Values::Store | Values::Version => {
                STRING
            }
            Values::Int(..) => INT,
            Values::Long(_) => LONG,
            Values::Ratio => DOUBLE,
            Values::Words(_) | Values::Replicas => LIST,
        };
        let name = definition.name;
        let documentation = definition.effect.unwrap_or(WITHOUT_EFFECT);
        Entry { name, value, source, read_only: false, kind, documentation, inherited: Vec::new() }
    }

    /// A read-only setting from the node's configuration.
    pub(super) fn of_configuration(setting: BrokerSetting) -> Entry {
        let BrokerSetting { name, value, is_set, documentation } = setting;
        let source = if is_set { SOURCE_STATIC } else { SOURCE_DEFAULT };
        let inherited = vec![(name, value.clone(), source)];
        let kind = match name {
            "node.id" | "broker.id" | "default.replication.factor" => INT,
            "delete.topic.enable" => BOOLEAN,
            _ => STRING,
        };
        Entry { name, value, source, read_only: true, kind, documentation, inherited }
    }

    fn inherit(&mut self, name: &'static str, of_cluster: (&str, Source), default: String) {
        if let (value, Source::Cluster) = of_cluster {
            self.inherited.push((name, value.to_owned(), SOURCE_BROKER_DEFAULT));
        }
        if !WITHOUT_DEFAULT.contains(&name) {
            self.inherited.push((name, default, SOURCE_DEFAULT));
        }
    }

    /// Converts the entry for a DescribeConfigs response.
    pub(super) fn described(
        self,
        with_synonyms: bool,
        with_documentation: bool,
    ) -> DescribeConfigsResourceResult {
        let is_own = matches!(self.source, SOURCE_TOPIC | SOURCE_BROKER | SOURCE_GROUP);
        let own = is_own.then(|| (self.name, self.value.clone(), self.source));
        let synonyms = own.into_iter().chain(self.inherited).filter(|_| with_synonyms);
        let synonyms = synonyms.map(|(name, value, source)| {
            DescribeConfigsSynonym::default()
                .with_name(StrBytes::from_static_str(name))
                .with_value(Some(value.into()))
                .with_source(source)
        });
        let documentation = StrBytes::from_static_str(self.documentation);
        DescribeConfigsResourceResult::default()
            .with_name(StrBytes::from_static_str(self.name))
            .with_value(Some(self.value.into()))
            .with_read_only(self.read_only)
            .with_config_source(self.source)
            .with_synonyms(synonyms.collect())
            .with_config_type(self.kind)
            .with_documentation(with_documentation.then_some(documentation))
    }

    /// Converts the entry for a CreateTopics response.
    pub(super) fn created(self) -> CreatableTopicConfigs {
        CreatableTopicConfigs::default()
            .with_name(StrBytes::from_static_str(self.name))
            .with_value(Some(self.value.into()))
            .with_read_only(self.read_only)
            .with_config_source(self.source)
    }
}

fn default_of(definition: &Definition, replicas: u32) -> String {
    match definition.name {
        // Tools that restart brokers use this to compute how many may be down.
        "min.insync.replicas" => (replicas / 2 + 1).to_string(),
        _ => definition.default.to_owned(),
    }
}

fn number(source: Source, own: i8) -> i8 {
    match source {
        Source::Own => own,
        Source::Cluster => SOURCE_BROKER_DEFAULT,
        Source::Default => SOURCE_DEFAULT,
    }
}

#[cfg(test)]
mod tests {
    use node_core::ids::NodeLabel;
    use node_core::settings::Edit;

    use super::*;

    fn value(entries: Vec<Entry>, name: &str) -> Option<String> {
        entries.into_iter().find(|entry| entry.name == name).map(|entry| entry.value)
    }

    #[test]
    fn a_node_reports_the_majority_that_appends_wait_for() {
        let entries = of_scope(&Scope::Node(NodeLabel(1)), 3, &Settings::default());
        assert_eq!(value(entries, "min.insync.replicas").as_deref(), Some("2"));
    }

    #[test]
    fn a_setting_that_kafka_4_has_removed_is_shown_only_where_it_is_set() {
        let (cluster, name) = (Settings::default(), "message.format.version");
        let unset = TopicConfig::default();
        let set = unset.edited(&[Edit::parse(name, "2.8-IV1")], &cluster).unwrap();
        assert_eq!(value(of_topic(&unset, 3, &cluster), name), None);
        assert_eq!(value(of_topic(&set, 3, &cluster), name).as_deref(), Some("2.8-IV1"));
    }
}
