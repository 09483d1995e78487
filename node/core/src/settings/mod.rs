//! Settings under Kafka's names: their definitions, the values that were set, and the replicated
//! settings of the cluster, of its nodes and of consumer groups.
//!
//! The node that proposes a change validates it. Apply only stores the text, so a release can add a
//! setting or change its bounds without making replicas differ.
//!
//! - `definition`: types, validation and edits of one setting; `catalog`: all settings;
//! - `sql_copy`: the place of SQL's columnar copy, and the one that it has left;
//! - the settings of one topic are in [`topic_config`](crate::topic_config).

mod catalog;
mod definition;
mod sql_copy;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

pub(crate) use self::catalog::TIMESTAMP_DIFFERENCE;
use self::catalog::{
    AUTO_CREATE_TOPICS, BACKUP_INTERVAL, BACKUP_WINDOW, BALANCE, BALANCE_DEAD_AFTER, BALANCE_DELAY,
    CLUSTER, ERASE_WITHIN, GROUP, GROUP_HEARTBEAT_INTERVAL, GROUP_SESSION_TIMEOUT, LATENCY_MODE,
    NODE, OBJECT_STORE, OFFSETS_RETENTION, PARTITIONS, SCHEMA_REGISTRY, SCRUB_INTERVAL, SCRUB_RATE,
    SQL_ADDRESS, SQL_COPY, SQL_COPY_PREVIOUS, TRANSACTION_TIMEOUT,
};
pub use self::catalog::{REMOVED_IN_KAFKA_4, TOPIC};
pub use self::definition::{Definition, Edit, EditKind, Source, Values};
use crate::codec::{DecodeError, Reader, Writer};
use crate::ids::{GroupName, NodeLabel};
use crate::limits::{
    CONFIG_CHANGES_MAX, SETTING_NAME_BYTES_MAX, SETTING_VALUE_BYTES_MAX, SETTINGS_SCOPES_MAX,
};
use crate::topic_config::ConfigError;

/// The explicitly set values, by name. Clones share the map.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Overrides(Arc<BTreeMap<String, String>>);

/// The owner of a set of settings, other than a topic.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    /// The cluster; Kafka's tools call these the default settings of brokers.
    Cluster,
    /// One node.
    Node(NodeLabel),
    /// One consumer group, whether it exists or not.
    Group(GroupName),
}

/// The settings of all scopes. Invariant: no scope has empty overrides.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Settings(Arc<BTreeMap<Scope, Overrides>>);

/// Whether a setting of the cluster says where records or credentials are sent.
#[must_use]
pub fn is_destination(name: &str) -> bool {
    [OBJECT_STORE, SCHEMA_REGISTRY, SQL_ADDRESS, SQL_COPY, SQL_COPY_PREVIOUS]
        .iter()
        .any(|it| it.name == name)
}

impl Overrides {
    /// The value that was set.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Whether these settings of the cluster name a schema registry.
    #[must_use]
    pub fn has_schema_registry(&self) -> bool {
        self.get(SCHEMA_REGISTRY.name).is_some_and(|url| !url.is_empty())
    }

    /// Whether these settings of the cluster change the limit of transactions' timeouts.
    #[must_use]
    pub fn has_transaction_timeout(&self) -> bool {
        self.get(TRANSACTION_TIMEOUT.name).is_some()
    }

    /// The URL of the object store that these settings of the cluster name.
    #[must_use]
    pub fn object_store(&self) -> Option<&str> {
        self.get(OBJECT_STORE.name).filter(|url| !url.is_empty())
    }

    /// These settings of the cluster with another object store.
    #[must_use]
    pub fn with_object_store(mut self, url: Option<&str>) -> Overrides {
        self.set(OBJECT_STORE.name, url.map(str::to_owned));
        self
    }

    /// Whether these settings of the cluster let it move replicas by itself.
    #[must_use]
    pub fn balances_replicas(&self) -> bool {
        self.get(BALANCE.name) == Some("all")
    }

    /// Names and values, ascending by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Sets a value; `None` removes it.
    pub(crate) fn set(&mut self, name: &str, value: Option<String>) {
        let values = Arc::make_mut(&mut self.0);
        match value {
            Some(value) => values.insert(name.to_owned(), value),
            None => values.remove(name),
        };
    }

    /// Stored bytes of the names and values.
    pub(crate) fn bytes(&self) -> usize {
        self.iter().map(|(name, value)| 8 + name.len() + value.len()).sum()
    }

    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.count(self.0.len());
        for (name, value) in self.iter() {
            writer.text(name);
            writer.text(value);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Overrides, DecodeError> {
        let pairs = reader.list(CONFIG_CHANGES_MAX, 8, |reader| {
            Ok((reader.text(SETTING_NAME_BYTES_MAX)?, reader.text(SETTING_VALUE_BYTES_MAX)?))
        })?;
        if !pairs.is_sorted_by(|a, b| a.0 < b.0) {
            return Err(reader.invalid("the names of settings are not ascending"));
        }
        Ok(Overrides(Arc::new(pairs.into_iter().collect())))
    }
}

impl Scope {
    /// The settings that this scope has. The cluster has the defaults of topics too.
    #[must_use]
    pub fn definitions(&self) -> Vec<Definition> {
        match self {
            Scope::Cluster => {
                let defaults = TOPIC.iter().filter_map(Definition::as_cluster_default);
                CLUSTER.iter().copied().chain(defaults).chain(NODE.iter().copied()).collect()
            }
            Scope::Node(_) => NODE.to_vec(),
            Scope::Group(_) => GROUP.to_vec(),
        }
    }

    pub(crate) fn write(&self, writer: &mut Writer) {
        match self {
            Scope::Cluster => writer.u8(1),
            Scope::Node(label) => {
                writer.u8(2);
                label.write(writer);
            }
            Scope::Group(name) => {
                writer.u8(3);
                name.write(writer);
            }
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Scope, DecodeError> {
        match reader.u8()? {
            1 => Ok(Scope::Cluster),
            2 => NodeLabel::read(reader).map(Scope::Node),
            3 => GroupName::read(reader).map(Scope::Group),
            kind => Err(reader.unknown_kind(kind)),
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Scope::Cluster => f.write_str("the cluster"),
            Scope::Node(label) => write!(f, "node {label}"),
            Scope::Group(name) => write!(f, "group {name}"),
        }
    }
}

impl Settings {
    /// The settings with which a cluster is formed, from level
    /// [`BALANCER`](crate::features::FeatureLevel::BALANCER) on.
    pub(crate) fn of_new_cluster() -> Settings {
        let mut overrides = Overrides::default();
        overrides.set(BALANCE.name, Some("all".to_owned()));
        Settings(Arc::new([(Scope::Cluster, overrides)].into()))
    }

    /// Whether leaderships return to their preferred nodes by themselves.
    #[must_use]
    pub fn balances_leaders(&self) -> bool {
        self.get(&Scope::Cluster, BALANCE.name) != Some("off")
    }

    #[must_use]
    pub fn balances_replicas(&self) -> bool {
        self.0.get(&Scope::Cluster).is_some_and(Overrides::balances_replicas)
    }

    #[must_use]
    pub fn balance_delay_ms(&self) -> u64 {
        self.long(&BALANCE_DELAY)
    }

    #[must_use]
    pub fn balance_dead_after_ms(&self) -> u64 {
        self.long(&BALANCE_DEAD_AFTER)
    }

    /// Whether a Kafka client creates a topic by asking for its metadata.
    #[must_use]
    pub fn auto_create_topics(&self) -> bool {
        self.value(&Scope::Cluster, &AUTO_CREATE_TOPICS).0 == "true"
    }

    /// Partitions of a new topic for which a Kafka client gives no count.
    #[must_use]
    pub fn partitions_default(&self) -> u32 {
        self.number(&Scope::Cluster, &PARTITIONS).unwrap_or(1)
    }

    /// How long a group without members keeps its offsets; `None`: for ever.
    #[must_use]
    pub fn offsets_retention_ms(&self) -> Option<u64> {
        self.number(&Scope::Cluster, &OFFSETS_RETENTION).map(|minutes| u64::from(minutes) * 60_000)
    }

    /// The longest timeout that a producer may ask for its transactions.
    #[must_use]
    pub fn transaction_timeout_ms_max(&self) -> u64 {
        self.long(&TRANSACTION_TIMEOUT)
    }

    /// Whether admission control only reports what it would hold back.
    #[must_use]
    pub fn observes_latency(&self) -> bool {
        self.get(&Scope::Cluster, LATENCY_MODE.name) == Some("observe")
    }

    /// The time in which erased and deleted records must leave all files.
    #[must_use]
    pub fn erase_within_ms(&self) -> u64 {
        self.long(&ERASE_WITHIN)
    }

    #[must_use]
    pub fn scrub_interval_ms(&self) -> u64 {
        self.long(&SCRUB_INTERVAL)
    }

    #[must_use]
    pub fn scrub_bytes_per_second(&self) -> u64 {
        self.long(&SCRUB_RATE)
    }

    /// The URL of the cluster's schema registry.
    #[must_use]
    pub fn schema_registry(&self) -> Option<&str> {
        self.get(&Scope::Cluster, SCHEMA_REGISTRY.name).filter(|url| !url.is_empty())
    }

    #[must_use]
    pub fn object_store(&self) -> Option<&str> {
        self.0.get(&Scope::Cluster)?.object_store()
    }

    #[must_use]
    pub fn backup_interval_ms(&self) -> u64 {
        self.long(&BACKUP_INTERVAL)
    }

    #[must_use]
    pub fn backup_window_ms(&self) -> u64 {
        self.long(&BACKUP_WINDOW)
    }

    /// The `HOST:PORT` of the cluster's SQL server.
    #[must_use]
    pub fn sql_address(&self) -> Option<&str> {
        self.get(&Scope::Cluster, SQL_ADDRESS.name).filter(|address| !address.is_empty())
    }

    /// The session timeout of members with `group.protocol=consumer`, if the group sets one.
    #[must_use]
    pub fn group_session_timeout_ms(&self, group: &GroupName) -> Option<u32> {
        self.number(&Scope::Group(group.clone()), &GROUP_SESSION_TIMEOUT)
    }

    /// The heartbeat interval of members with `group.protocol=consumer`, if the group sets one.
    #[must_use]
    pub fn group_heartbeat_interval_ms(&self, group: &GroupName) -> Option<u32> {
        self.number(&Scope::Group(group.clone()), &GROUP_HEARTBEAT_INTERVAL)
    }

    /// The effective value in a scope, and its source. A node inherits the cluster's value.
    #[must_use]
    pub fn value(&self, scope: &Scope, definition: &Definition) -> (&str, Source) {
        if *scope != Scope::Cluster
            && let Some(value) = self.get(scope, definition.name)
        {
            return (value, Source::Own);
        }
        let inherited = self.get(&Scope::Cluster, definition.name);
        inherited.map_or((definition.default, Source::Default), |value| (value, Source::Cluster))
    }

    /// The value of a topic's setting for topics that don't set it.
    #[must_use]
    pub fn topic_default(&self, definition: &Definition) -> (&str, Source) {
        match definition.as_cluster_default() {
            Some(default) => self.value(&Scope::Cluster, &default),
            None => (definition.default, Source::Default),
        }
    }

    /// The explicitly set values of a scope.
    #[must_use]
    pub fn overrides(&self, scope: &Scope) -> Overrides {
        self.0.get(scope).cloned().unwrap_or_default()
    }

    /// The scopes in which something was set, ascending.
    pub fn scopes(&self) -> impl Iterator<Item = &Scope> {
        self.0.keys()
    }

    /// The overrides of a scope after the edits.
    pub fn edited(&self, scope: &Scope, edits: &[Edit]) -> Result<Overrides, ConfigError> {
        let definitions = scope.definitions();
        let mut next = Settings::default();
        next.set(scope, self.overrides(scope));
        for edit in edits {
            let Some(definition) =
                definitions.iter().find(|definition| definition.name == edit.name)
            else {
                let known: Vec<&str> =
                    definitions.iter().map(|definition| definition.name).collect();
                let name = edit.name.clone();
                let scope = scope.clone();
                let known = known.join(", ");
                return Err(ConfigError::NotInScope { name, scope, known });
            };
            let value = definition.edited(next.value(scope, definition).0, edit)?;
            let mut overrides = next.overrides(scope);
            overrides.set(definition.name, value);
            next.set(scope, overrides);
        }
        let number = |definition| next.value(scope, definition).0.parse::<i64>().ok();
        let interval = &GROUP_HEARTBEAT_INTERVAL;
        let timeout = &GROUP_SESSION_TIMEOUT;
        if number(interval) >= number(timeout) {
            let reason = "consumer.heartbeat.interval.ms must be less than \
                          consumer.session.timeout.ms";
            return Err(ConfigError::Conflict { reason });
        }
        next.overrides(scope).with_previous_sql_copy(&self.overrides(scope))
    }

    pub(crate) fn set(&mut self, scope: &Scope, overrides: Overrides) {
        let scopes = Arc::make_mut(&mut self.0);
        if overrides.is_empty() {
            scopes.remove(scope);
        } else {
            scopes.insert(scope.clone(), overrides);
        }
    }

    /// Stored bytes of all names and values.
    pub(crate) fn bytes(&self) -> usize {
        self.0.values().map(Overrides::bytes).sum()
    }

    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.count(self.0.len());
        for (scope, overrides) in self.0.iter() {
            scope.write(writer);
            overrides.write(writer);
        }
    }

    pub(crate) fn read(reader: &mut Reader) -> Result<Settings, DecodeError> {
        let scopes = reader.list(SETTINGS_SCOPES_MAX, 5, |reader| {
            Ok((Scope::read(reader)?, Overrides::read(reader)?))
        })?;
        if !scopes.is_sorted_by(|a, b| a.0 < b.0)
            || scopes.iter().any(|(_, overrides)| overrides.is_empty())
        {
            return Err(reader.invalid("the scopes of settings are not ascending, or one is empty"));
        }
        Ok(Settings(Arc::new(scopes.into_iter().collect())))
    }

    fn get(&self, scope: &Scope, name: &str) -> Option<&str> {
        self.0.get(scope)?.get(name)
    }

    /// A positive setting of the cluster.
    fn long(&self, definition: &Definition) -> u64 {
        self.value(&Scope::Cluster, definition).0.parse().unwrap_or(u64::MAX)
    }

    /// The number that was set, unless it is negative.
    fn number(&self, scope: &Scope, definition: &Definition) -> Option<u32> {
        self.get(scope, definition.name)?.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(scope: &Scope, pairs: &[(&str, &str)]) -> Result<Settings, String> {
        let edits: Vec<Edit> = pairs.iter().map(|(name, value)| Edit::parse(name, value)).collect();
        let mut settings = Settings::default();
        let overrides = settings.edited(scope, &edits).map_err(|error| error.to_string())?;
        settings.set(scope, overrides);
        Ok(settings)
    }

    #[test]
    fn a_cluster_creates_topics_and_keeps_offsets_by_default() {
        let read = |settings: &Settings| {
            (
                settings.auto_create_topics(),
                settings.partitions_default(),
                settings.offsets_retention_ms(),
            )
        };
        assert_eq!(read(&Settings::default()), (true, 1, None));
        let pairs = [
            ("auto.create.topics.enable", "FALSE"),
            ("num.partitions", "6"),
            ("offsets.retention.minutes", "2"),
        ];
        assert_eq!(read(&with(&Scope::Cluster, &pairs).unwrap()), (false, 6, Some(120_000)));
        let for_ever = with(&Scope::Cluster, &[("offsets.retention.minutes", "-1")]).unwrap();
        assert_eq!(for_ever.offsets_retention_ms(), None);
        assert!(with(&Scope::Cluster, &[("offsets.retention.minutes", "0")]).is_err());
    }

    #[test]
    fn one_node_cannot_differ_in_a_setting_of_the_cluster() {
        let refused = with(&Scope::Node(NodeLabel(1)), &[("num.partitions", "6")]).unwrap_err();
        assert!(refused.starts_with("num.partitions is not a setting of node 1"), "{refused}");
    }

    #[test]
    fn a_groups_session_outlasts_its_heartbeat_interval() {
        let name = GroupName::new("billing").unwrap();
        let scope = Scope::Group(name.clone());
        assert!(with(&scope, &[("consumer.session.timeout.ms", "5000")]).is_err());
        let settings = with(&scope, &[("consumer.session.timeout.ms", "50000")]).unwrap();
        assert_eq!(settings.group_session_timeout_ms(&name), Some(50_000));
        assert_eq!(settings.group_heartbeat_interval_ms(&name), None);
    }
}
