//! The definition of a setting under Kafka's name: its type, its valid values, and how it is
//! edited.

use std::collections::BTreeSet;
use std::fmt;
use std::num::NonZeroU16;

use super::TOPIC;
use crate::limits::SETTING_VALUE_BYTES_MAX;
use crate::topic_config::{ConfigError, Setting};

/// A setting as Kafka's tools see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Definition {
    pub name: &'static str,
    /// For a topic's setting, the cluster's setting that holds its default.
    pub cluster_name: Option<&'static str>,
    /// The value if nothing sets it. It is valid even outside the bounds of `values`.
    pub default: &'static str,
    pub values: Values,
    /// The setting of [`TopicConfig`](crate::topic_config::TopicConfig) that gives it its effect.
    pub setting: Option<Setting>,
    /// Describes the effect; `None` if the setting is only stored.
    pub effect: Option<&'static str>,
}

/// The type of a setting, and its bounds with both ends included.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Values {
    /// `true` or `false`, in any case.
    Boolean,
    /// A 32-bit integer, with its minimum and maximum.
    Int(i64, i64),
    /// A 64-bit integer, with its minimum.
    Long(i64),
    /// A fraction from 0 to 1.
    Ratio,
    /// One of these words.
    Word(&'static [&'static str]),
    /// A list of these words.
    Words(&'static [&'static str]),
    /// A list of `PARTITION:NODE`, or `*`.
    Replicas,
    /// An HTTP or HTTPS URL without a login, or nothing.
    Url,
    /// `HOST:PORT`, or nothing.
    Address,
    /// The URL of an object store without a login, an absolute path, or nothing.
    Store,
    /// A version of Kafka, such as `2.8` or `0.10.2-IV0`.
    Version,
}

/// Where a value comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Source {
    /// The topic, node or group itself.
    Own,
    /// The settings of the cluster.
    Cluster,
    /// The built-in default.
    Default,
}

/// A client's request to change one setting.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Edit {
    /// Not validated yet.
    pub name: String,
    pub kind: EditKind,
    /// Not validated yet; [`EditKind::Delete`] ignores it.
    pub value: String,
}

/// What an [`Edit`] does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EditKind {
    /// Replaces the value.
    Set,
    /// Restores the default.
    Delete,
    /// Adds the items that a list lacks.
    Append,
    /// Removes items from a list.
    Subtract,
}

impl Edit {
    /// Reads the notation of gRPC and the command line: `NAME=VALUE` sets, `NAME=` deletes,
    /// `NAME+=ITEMS` appends and `NAME-=ITEMS` subtracts.
    #[must_use]
    pub fn parse(name: &str, value: &str) -> Edit {
        let (name, kind) = match (name.strip_suffix('+'), name.strip_suffix('-')) {
            (Some(name), _) => (name, EditKind::Append),
            (_, Some(name)) => (name, EditKind::Subtract),
            _ if value.is_empty() => (name, EditKind::Delete),
            _ => (name, EditKind::Set),
        };
        Edit { name: name.to_owned(), kind, value: value.to_owned() }
    }
}

impl fmt::Display for Edit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Edit { name, kind, value } = self;
        match kind {
            EditKind::Set => write!(f, "{name}={value}"),
            EditKind::Delete => write!(f, "{name}="),
            EditKind::Append => write!(f, "{name}+={value}"),
            EditKind::Subtract => write!(f, "{name}-={value}"),
        }
    }
}

impl Definition {
    /// The setting of topics that has this name in Kafka.
    #[must_use]
    pub fn of_topic(name: &str) -> Option<&'static Definition> {
        TOPIC.iter().find(|definition| definition.name == name)
    }

    /// The setting of topics that Kafka has for one of ours.
    #[must_use]
    pub fn of_setting(setting: Setting) -> Option<&'static Definition> {
        TOPIC.iter().find(|definition| definition.setting == Some(setting))
    }

    /// This topic setting under the name of its cluster-wide default, if it has one.
    pub(super) fn as_cluster_default(&self) -> Option<Definition> {
        Some(Definition { name: self.cluster_name?, cluster_name: None, ..*self })
    }

    /// The value after an edit, in the form that Kafka reports; `None`: the default.
    pub(crate) fn edited(&self, current: &str, edit: &Edit) -> Result<Option<String>, ConfigError> {
        let is_list = matches!(self.values, Values::Words(_) | Values::Replicas);
        let text = match edit.kind {
            EditKind::Delete => return Ok(None),
            _ if edit.value.len() > SETTING_VALUE_BYTES_MAX => {
                return Err(ConfigError::TooLong { name: self.name });
            }
            EditKind::Set => edit.value.clone(),
            _ if !is_list => return Err(ConfigError::NotList { name: self.name }),
            EditKind::Append => format!("{current},{}", edit.value),
            EditKind::Subtract => {
                let removed: BTreeSet<&str> = items(&edit.value).collect();
                items(current).filter(|item| !removed.contains(item)).collect::<Vec<_>>().join(",")
            }
        };
        match self.normalized(text.trim()) {
            Some(value) if value.len() <= SETTING_VALUE_BYTES_MAX => Ok(Some(value)),
            Some(_) => Err(ConfigError::TooLong { name: self.name }),
            None => {
                let value = edit.value.clone();
                let expected = self.expected();
                Err(ConfigError::Value { name: self.name, value, expected })
            }
        }
    }

    fn normalized(&self, text: &str) -> Option<String> {
        let number = |least, most| {
            let alike = match self.name {
                name if name.ends_with(".ms") => Some(Setting::RetentionMs),
                name => name.contains(".bytes").then_some(Setting::RetentionBytes),
            };
            let with_unit = || self.setting.or(alike)?.parse(text);
            let number = text.parse::<i64>().ok().or_else(with_unit)?;
            ((least..=most).contains(&number) || text == self.default).then(|| number.to_string())
        };
        let list = |is_valid: &dyn Fn(&str) -> bool| {
            let mut seen = BTreeSet::new();
            let items: Vec<&str> = items(text).filter(|item| seen.insert(*item)).collect();
            items.iter().all(|item| is_valid(item)).then(|| items.join(","))
        };
        match self.values {
            Values::Boolean => {
                Some(text.to_ascii_lowercase()).filter(|text| text == "true" || text == "false")
            }
            Values::Int(least, most) => number(least, most),
            Values::Long(least) => number(least, i64::MAX),
            Values::Ratio => {
                let ratio = text.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
                ratio.map(|ratio| format!("{ratio:?}"))
            }
            Values::Word(words) => words.contains(&text).then(|| text.to_owned()),
            Values::Words(words) => list(&|item| words.contains(&item)),
            Values::Url => (text.is_empty() || is_url(text)).then(|| text.to_owned()),
            Values::Address => (text.is_empty() || is_address(text)).then(|| text.to_owned()),
            Values::Store => (text.is_empty() || is_store(text)).then(|| text.to_owned()),
            Values::Version => is_version(text).then(|| text.to_owned()),
            Values::Replicas if text == "*" => Some(text.to_owned()),
            Values::Replicas => list(&|item| {
                item.split_once(':').is_some_and(|(a, b)| is_number(a) && is_number(b))
            }),
        }
    }

    fn expected(&self) -> String {
        let number = |least: i64, most: i64| {
            let mut text = match (least, most) {
                (i64::MIN, _) => "a whole number".to_owned(),
                (_, i64::MAX) => format!("a whole number from {least}"),
                _ => format!("a whole number from {least} to {most}"),
            };
            if self.default.parse().is_ok_and(|default: i64| default < least) {
                text = format!("{text}, or {}", self.default);
            }
            match self.setting {
                Some(setting) => format!("{text}, with or without a unit ({})", setting.units()),
                None => text,
            }
        };
        match self.values {
            Values::Boolean => "true or false".to_owned(),
            Values::Int(least, most) => number(least, most),
            Values::Long(least) => number(least, i64::MAX),
            Values::Ratio => "a number from 0 to 1".to_owned(),
            Values::Word(words) => format!("one of {}", words.join(", ")),
            Values::Words(words) => format!("a list of {}", words.join(" and ")),
            Values::Replicas => "a list of PARTITION:NODE, or *".to_owned(),
            Values::Version => "a version of Kafka, such as 2.8-IV1".to_owned(),
            Values::Address => "one HOST:PORT, such as sql.example:5433".to_owned(),
            Values::Store => "s3://BUCKET/FOLDER, gs://BUCKET/FOLDER, az://CONTAINER/FOLDER or an \
                              absolute path; credentials belong into each node's environment"
                .to_owned(),
            Values::Url => "one URL such as http://registry:8081; a login belongs into each \
                            node's schema-registry-login"
                .to_owned(),
        }
    }
}

fn is_address(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._:[]".contains(&byte);
    text.rsplit_once(':').is_some_and(|(host, port)| {
        !host.is_empty() && host.bytes().all(is_allowed) && port.parse::<NonZeroU16>().is_ok()
    })
}

fn is_number(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

fn is_version(text: &str) -> bool {
    let (release, revision) = text.split_once("-IV").unwrap_or((text, "0"));
    release.contains('.') && release.split('.').chain([revision]).all(is_number)
}

fn is_store(text: &str) -> bool {
    let rest = ["s3://", "gs://", "az://"].iter().find_map(|scheme| text.strip_prefix(scheme));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._/".contains(&byte);
    match rest {
        Some(rest) => rest.bytes().all(is_allowed) && rest.starts_with(char::is_alphanumeric),
        None => text.strip_prefix("file://").unwrap_or(text).starts_with('/'),
    }
}

fn is_url(text: &str) -> bool {
    let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte);
    rest.is_some_and(|rest| {
        rest.bytes().all(is_allowed) && rest.starts_with(|c| c != '/' && c != ':')
    })
}

fn items(list: &str) -> impl Iterator<Item = &str> {
    list.split(',').map(str::trim).filter(|item| !item.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Scope;

    fn edited(current: &str, name: &str, value: &str) -> Option<String> {
        let edit = Edit::parse(name, value);
        Definition::of_topic(&edit.name).unwrap().edited(current, &edit).ok().flatten()
    }

    #[test]
    fn every_default_is_valid_and_in_the_form_that_is_reported() {
        let group = Scope::Group("g".parse().unwrap()).definitions();
        for definition in TOPIC.iter().chain(&Scope::Cluster.definitions()).chain(&group) {
            let normalized = definition.normalized(definition.default);
            assert_eq!(normalized.as_deref(), Some(definition.default), "{}", definition.name);
        }
    }

    #[test]
    fn values_are_validated_and_reported_as_kafka_does() {
        for (name, value, expected) in [
            ("segment.ms", " +5 ", Some("5")),
            ("segment.ms", "0", None),
            ("segment.ms", "1s", Some("1000")),
            ("segment.ms", "1KiB", None),
            ("segment.bytes", "2147483648", None),
            ("retention.ms", "7d", Some("604800000")),
            ("retention.ms", "-2", None),
            ("retention.bytes", "-2", Some("-2")),
            ("max.message.bytes", "32MiB", Some("33554432")),
            ("max.message.bytes", "33554433", None),
            ("message.format.version", "0.10.2-IV0", Some("0.10.2-IV0")),
            ("message.format.version", "2.8", Some("2.8")),
            ("message.format.version", "2.8-", None),
            ("message.downconversion.enable", "False", Some("false")),
            ("preallocate", "TRUE", Some("true")),
            ("preallocate", "yes", None),
            ("min.cleanable.dirty.ratio", "1", Some("1.0")),
            ("min.cleanable.dirty.ratio", "NaN", None),
            ("compression.gzip.level", "-1", Some("-1")),
            ("compression.gzip.level", "0", None),
            ("compression.type", "LZ4", None),
            ("cleanup.policy", "compact, delete", Some("compact,delete")),
            ("cleanup.policy", "shrink", None),
            ("leader.replication.throttled.replicas", "0:1, 1:2", Some("0:1,1:2")),
            ("leader.replication.throttled.replicas", "*", Some("*")),
            ("leader.replication.throttled.replicas", "0:1,*", None),
            ("leader.replication.throttled.replicas", "0:", None),
        ] {
            assert_eq!(edited("", name, value).as_deref(), expected, "{name}={value}");
        }
    }

    #[test]
    fn only_lists_are_appended_to_and_subtracted_from() {
        let policy = |current, name, value| edited(current, name, value).unwrap();
        assert_eq!(policy("delete", "cleanup.policy+", "compact,delete"), "delete,compact");
        assert_eq!(policy("delete,compact", "cleanup.policy-", "delete"), "compact");
        assert_eq!(policy("delete", "cleanup.policy-", "delete"), "");
        assert_eq!(edited("1", "segment.ms+", "1"), None);
        let items: Vec<String> = (0..4_000).map(|number| format!("{number}:1")).collect();
        let name = "leader.replication.throttled.replicas+";
        let long = items.join(",");
        assert_eq!(edited(&long, name, &long), Some(long.clone()));
        assert_eq!(edited(&long, name, &long.replace(":1", ":2")), None, "too long together");
    }
}
