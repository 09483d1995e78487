//! The settings of a topic: names, defaults, units, bounds.
//!
//! Users set them as text by name; all other code uses [`TopicConfig`]. Every value is stored, so
//! changing a default never changes an existing topic.
//!
//! - `setting`: the settings that have an effect; `stored`: their encoding;
//! - `event_formats`: the settings that say how events are written; `latency`: the latency target;
//! - `compaction`: the settings of compaction and proofs; `conditions`: the header of a condition;
//! - `copies`: the topics of whose events it has copies; `accept`: the condition on its events;
//! - `tags`: the index of its events' types and tags;
//! - `edits`: client requests, which may use all of [Kafka's settings](crate::settings).

mod accept;
mod cleanup;
mod compaction;
mod conditions;
mod copies;
mod edits;
mod event_formats;
mod events;
mod latency;
mod remote;
mod setting;
mod stored;
mod tags;

pub use self::cleanup::CleanupPolicy;
pub use self::compaction::Compaction;
pub use self::copies::COPIES_OF;
pub use self::event_formats::event_format_setting;
pub use self::events::EventSettings;
pub use self::setting::Setting;
pub(crate) use self::setting::{MAX_BATCH_BYTES_MAX, TIMESTAMP_TYPES};
use self::setting::{MAX_BATCH_BYTES_MAX_FIRST, NO_LIMIT};
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::limits::SETTING_VALUE_BYTES_MAX;
use crate::partition::CheckpointLimits;
use crate::partition::retention::Retention;
use crate::settings::{Definition, Overrides, Scope};

/// The settings of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicConfig {
    /// `retention.ms`, `retention.bytes`: how long records are kept. Default: for ever.
    pub retention: Retention,
    /// `max.batch.bytes`: the largest accepted batch, and so the largest record. Default: 5 MiB, so
    /// that a value of 4 MiB fits with its key and headers.
    pub max_batch_bytes: u32,
    /// `checkpoint.bytes`, `checkpoint.ms`: the checkpoint intervals. Fixed at creation, because
    /// every replica must use the same values from the first entry on.
    pub checkpoint_list: CheckpointLimits,
    /// `keys`: whether key versions are tracked, so that an append can expect a version and a key's
    /// records are found without a scan. Fixed at creation, because earlier records would be
    /// missing from the index. Default: no.
    pub keys_indexed: bool,
    /// `cleanup.policy`: whether retention deletes records at all. Default: yes.
    pub cleanup: CleanupPolicy,
    /// `events`, `ids`, `ids.window.ms`.
    pub events: EventSettings,
    /// `partitioner`: how producers must map keys to partitions. It can be set once. `None`: not
    /// known, and a key is accepted in any partition.
    pub partitioner: Option<Partitioner>,
    /// `message.timestamp.*`.
    pub timestamps: TimestampSettings,
    /// Kafka's settings that were set explicitly at level [`SETTINGS`](FeatureLevel::SETTINGS) or
    /// above. Those with an effect are also in the fields above. Values set at a lower level are
    /// only in those fields.
    pub overrides: Overrides,
}

/// The hash of a key that chooses its partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Partitioner {
    /// The default of Kafka's Java client, and of ours.
    Murmur2,
    /// The default of librdkafka.
    Crc32,
}

impl Partitioner {
    /// The number of the partition in which clients look for `key`.
    #[must_use]
    pub fn partition_of(partitioner: Option<Partitioner>, key: &[u8], count: u32) -> u32 {
        match partitioner {
            None | Some(Partitioner::Murmur2) => quipu_batch::partition_of_key(key, count),
            Some(Partitioner::Crc32) => quipu_batch::partition_of_key_crc32(key, count),
        }
    }
}

/// Which timestamps a topic's records get.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TimestampSettings {
    /// `message.timestamp.type` is `LogAppendTime`: the leader's time replaces the producer's.
    pub log_append_time: bool,
    /// `message.timestamp.before.max.ms`: how far a producer's time may lie before the leader's.
    /// Default: `i64::MAX`, no limit.
    pub before_max_ms: u64,
    /// `message.timestamp.after.max.ms`: how far a producer's time may lie after the leader's.
    pub after_max_ms: u64,
}

impl Default for TimestampSettings {
    fn default() -> TimestampSettings {
        let no_limit = i64::MAX.unsigned_abs();
        TimestampSettings {
            log_append_time: false,
            before_max_ms: no_limit,
            after_max_ms: no_limit,
        }
    }
}

impl Default for TopicConfig {
    fn default() -> TopicConfig {
        TopicConfig {
            retention: Retention::default(),
            max_batch_bytes: 5 * 1024 * 1024,
            checkpoint_list: CheckpointLimits::default(),
            keys_indexed: false,
            cleanup: CleanupPolicy::default(),
            events: EventSettings::default(),
            partitioner: None,
            timestamps: TimestampSettings::default(),
            overrides: Overrides::default(),
        }
    }
}

/// A new value for one setting; made by [`parse_changes`], which checks the bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigChange {
    setting: Setting,
    value: i64,
}

/// Why settings were rejected. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// No setting has this name.
    #[error("unknown setting {name:?}; known are {}, and Kafka's topic settings", known_names())]
    Unknown { name: String },
    /// The text is not a valid value for this setting.
    #[error("{name} can't be {value:?}; it is {expected}")]
    Value {
        name: &'static str,
        value: String,
        /// Describes the valid values.
        expected: String,
    },
    /// The cluster, a node or a group has no setting of this name.
    #[error("{name} is not a setting of {scope} that can be changed here; these are: {known}")]
    NotInScope {
        name: String,
        scope: Scope,
        /// The names of the scope's settings.
        known: String,
    },
    /// The value is longer than can be stored.
    #[error("{name} can't have more than {} bytes", SETTING_VALUE_BYTES_MAX)]
    TooLong { name: &'static str },
    /// Items were appended to or subtracted from a single value.
    #[error("{name} is not a list; set its whole value")]
    NotList { name: &'static str },
    /// Two values, each valid, contradict each other.
    #[error("{reason}")]
    Conflict {
        /// The rule that they break.
        reason: &'static str,
    },
    /// The topic has another partitioner.
    #[error("partitioner is fixed once it is set: another one would look for keys elsewhere")]
    PartitionerFixed,
    /// The setting can be given only when the topic is made.
    #[error("{setting} is fixed when the topic is made")]
    Fixed { setting: Setting },
}

/// Parses changes of settings. An empty value restores the default.
pub fn parse_changes<'a>(
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Vec<ConfigChange>, ConfigError> {
    let mut changes = Vec::new();
    for (name, text) in pairs {
        let setting = Setting::from_name(name)?;
        let value = match text {
            "" => TopicConfig::default().value(setting),
            text => setting.read_text(text)?,
        };
        changes.push(ConfigChange { setting, value });
    }
    Ok(changes)
}

impl TopicConfig {
    /// The default settings, with the user's values for a new topic applied.
    pub fn from_pairs<'a>(
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<TopicConfig, ConfigError> {
        let mut config = TopicConfig::default();
        for change in parse_changes(pairs)? {
            config.set(change);
        }
        Ok(config)
    }

    /// Every setting that has an effect, including those at their default, then the other
    /// overrides.
    #[must_use]
    pub fn pairs(&self) -> Vec<(&str, String)> {
        let own = Setting::ALL.into_iter().map(|setting| (setting.name(), self.text(setting)));
        let is_other =
            |(name, _): &(&str, &str)| Setting::ALL.iter().all(|setting| setting.name() != *name);
        let is_shown = |it: &(&str, &str)| {
            ![compaction::COMPACTS, compaction::COMPACTED, conditions::STORED, remote::RESTORED]
                .contains(&it.0)
        };
        let others = self.overrides.iter().filter(is_other).filter(is_shown);
        let mut pairs: Vec<(&str, String)> = own.collect();
        pairs.extend(others.map(|(name, value)| (name, value.to_owned())));
        pairs.extend(self.implied_ids_scope());
        pairs
    }

    /// The value of one setting, without a unit.
    #[must_use]
    pub fn text(&self, setting: Setting) -> String {
        let value = self.value(setting);
        let word = usize::try_from(value).ok().and_then(|index| setting.words().get(index));
        word.map_or_else(|| value.to_string(), |word| (*word).to_owned())
    }

    /// The effective retention, which the cleanup policy may disable.
    #[must_use]
    pub fn retention_in_force(&self) -> Retention {
        match self.cleanup {
            CleanupPolicy::Compact | CleanupPolicy::Empty => Retention::default(),
            CleanupPolicy::Delete | CleanupPolicy::CompactDelete | CleanupPolicy::DeleteCompact => {
                self.retention
            }
        }
    }

    /// Changes the settings of an existing topic atomically.
    pub fn alter(&mut self, changes: &[ConfigChange]) -> Result<(), ConfigError> {
        // Older releases apply this command too, and none of them changes `keys`.
        let is_fixed = |setting: Setting| setting.is_fixed() || setting == Setting::Keys;
        if let Some(change) = changes.iter().find(|change| is_fixed(change.setting)) {
            return Err(ConfigError::Fixed { setting: change.setting });
        }
        let mut next = self.clone();
        for change in changes {
            next.replace(*change);
        }
        self.check_change(&next)?;
        *self = next;
        Ok(())
    }

    /// Rejects `next` if it changes a setting that is fixed.
    pub fn check_change(&self, next: &TopicConfig) -> Result<(), ConfigError> {
        if self.keys_indexed && !next.keys_indexed {
            let reason = "keys=indexed can't be turned off: the versions of keys would be lost";
            return Err(ConfigError::Conflict { reason });
        }
        if let Some(change) = self.changes_to(next).iter().find(|change| change.setting.is_fixed())
        {
            return Err(ConfigError::Fixed { setting: change.setting });
        }
        let is_new_crc32 =
            self.partitioner.is_none() && next.partitioner == Some(Partitioner::Crc32);
        if is_new_crc32 && self.events.ids_unique {
            let reason = "a topic with ids=unique can't change to partitioner=crc32: its events \
                          are placed by murmur2, and another partition would append their repeats";
            return Err(ConfigError::Conflict { reason });
        }
        if self.partitioner.is_none() || self.partitioner == next.partitioner {
            Ok(())
        } else {
            Err(ConfigError::PartitionerFixed)
        }
    }

    /// The values in which `next` differs, apart from its overrides.
    #[must_use]
    pub fn changes_to(&self, next: &TopicConfig) -> Vec<ConfigChange> {
        let differing =
            Setting::ALL.into_iter().filter(|setting| self.value(*setting) != next.value(*setting));
        differing.map(|setting| ConfigChange { setting, value: next.value(setting) }).collect()
    }

    /// The lowest feature level that supports all these settings.
    #[must_use]
    pub fn known_since(&self) -> FeatureLevel {
        if !self.overrides.is_empty() {
            return FeatureLevel::SETTINGS;
        }
        let changes = TopicConfig::default().changes_to(self);
        changes.into_iter().map(ConfigChange::known_since).max().unwrap_or(FeatureLevel::FIRST)
    }

    fn value(&self, setting: Setting) -> i64 {
        let optional = |limit: Option<u64>| limit.map_or(NO_LIMIT, signed);
        match setting {
            Setting::RetentionMs => optional(self.retention.ms),
            Setting::RetentionBytes => optional(self.retention.bytes),
            Setting::MaxBatchBytes => i64::from(self.max_batch_bytes),
            Setting::CheckpointBytes => signed(self.checkpoint_list.bytes),
            Setting::CheckpointMs => signed(self.checkpoint_list.ms),
            Setting::Keys => i64::from(self.keys_indexed),
            Setting::CleanupPolicy => i64::from(self.cleanup.number()),
            Setting::Events => i64::from(self.events.indexed),
            Setting::Ids => i64::from(self.events.ids_unique),
            Setting::IdsWindowMs => signed(self.events.ids_window_ms),
            Setting::Partitioner => match self.partitioner {
                None => 0,
                Some(Partitioner::Murmur2) => 1,
                Some(Partitioner::Crc32) => 2,
            },
            Setting::TimestampType => i64::from(self.timestamps.log_append_time),
            Setting::TimestampBeforeMaxMs => signed(self.timestamps.before_max_ms),
            Setting::TimestampAfterMaxMs => signed(self.timestamps.after_max_ms),
        }
    }

    /// Sets a value, and drops the override that would report the old one.
    fn replace(&mut self, change: ConfigChange) {
        self.set(change);
        if let Some(definition) = Definition::of_setting(change.setting) {
            self.overrides.set(definition.name, None);
        }
    }

    fn set(&mut self, change: ConfigChange) {
        let ConfigChange { setting, value } = change;
        assert!(setting.allows(value), "{setting} = {value}");
        let value = u64::try_from(value).ok();
        let in_bounds = "only retention can be without a limit; the bounds were checked";
        match setting {
            Setting::RetentionMs => self.retention.ms = value,
            Setting::RetentionBytes => self.retention.bytes = value,
            Setting::MaxBatchBytes => {
                let bytes = value.and_then(|bytes| u32::try_from(bytes).ok());
                self.max_batch_bytes = bytes.expect(in_bounds);
            }
            Setting::CheckpointBytes => self.checkpoint_list.bytes = value.expect(in_bounds),
            Setting::CheckpointMs => self.checkpoint_list.ms = value.expect(in_bounds),
            Setting::Keys => self.keys_indexed = value == Some(1),
            Setting::Events => self.events.indexed = value == Some(1),
            Setting::Ids => self.events.ids_unique = value == Some(1),
            Setting::IdsWindowMs => self.events.ids_window_ms = value.expect(in_bounds),
            Setting::Partitioner => {
                self.partitioner = match value {
                    Some(1) => Some(Partitioner::Murmur2),
                    Some(2) => Some(Partitioner::Crc32),
                    _ => None,
                };
            }
            Setting::TimestampType => self.timestamps.log_append_time = value == Some(1),
            Setting::TimestampBeforeMaxMs => {
                self.timestamps.before_max_ms = value.expect(in_bounds)
            }
            Setting::TimestampAfterMaxMs => self.timestamps.after_max_ms = value.expect(in_bounds),
            Setting::CleanupPolicy => {
                let number = value.and_then(|number| u8::try_from(number).ok());
                self.cleanup = number.and_then(CleanupPolicy::from_number).expect(in_bounds);
            }
        }
    }
}

impl ConfigChange {
    /// The lowest feature level that supports the setting and its value.
    #[must_use]
    pub fn known_since(self) -> FeatureLevel {
        let is_empty_policy = self.value == i64::from(CleanupPolicy::Empty.number());
        match self.setting {
            setting if Setting::FIFTH.contains(&setting) => FeatureLevel::SETTINGS,
            Setting::MaxBatchBytes if self.value > MAX_BATCH_BYTES_MAX_FIRST => {
                FeatureLevel::SETTINGS
            }
            Setting::CleanupPolicy if is_empty_policy => FeatureLevel::SETTINGS,
            _ if self.is_about_events() => FeatureLevel::EVENTS,
            Setting::CleanupPolicy => FeatureLevel::KAFKA,
            Setting::Keys => FeatureLevel::KEY_INDEX,
            _ => FeatureLevel::FIRST,
        }
    }

    /// Appends 10 bytes.
    pub fn write(self, writer: &mut Writer) {
        writer.u16(self.setting.number());
        writer.i64(self.value);
    }

    /// Reads what [`ConfigChange::write`] wrote.
    pub fn read(reader: &mut Reader) -> Result<ConfigChange, DecodeError> {
        let number = reader.u16()?;
        let value = reader.i64()?;
        let setting = Setting::ALL.into_iter().find(|setting| setting.number() == number);
        let setting = setting.ok_or_else(|| reader.unknown_kind(number))?;
        if setting.allows(value) {
            Ok(ConfigChange { setting, value })
        } else {
            Err(reader.invalid("a setting is out of its bounds"))
        }
    }
}

/// Converts to the stored type. Saturates, because a config built in code may exceed its range.
fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Whether this is a topic setting of ours, as opposed to one that only Kafka has.
#[must_use]
pub fn is_own_setting(name: &str) -> bool {
    Setting::from_name(name).is_ok()
        || event_format_setting(name).is_some()
        || [latency::LATENCY_P99, compaction::PROOFS, conditions::HEADER, COPIES_OF].contains(&name)
        || [accept::ACCEPT, tags::TAGS, tags::PATHS].contains(&name)
}

fn known_names() -> String {
    let paths = quipu_event::Attribute::ALL.iter().map(|attribute| attribute.setting());
    let names = Setting::ALL.map(Setting::name).into_iter().chain([
        event_formats::IDS_SCOPE,
        latency::LATENCY_P99,
        compaction::PROOFS,
        conditions::HEADER,
        COPIES_OF,
        accept::ACCEPT,
        tags::TAGS,
        tags::PATHS,
    ]);
    Vec::from_iter(names.chain(paths)).join(", ")
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn parse(name: &str, value: &str) -> Result<TopicConfig, ConfigError> {
        TopicConfig::from_pairs([(name, value)])
    }

    #[test]
    fn by_default_records_are_kept_for_ever() {
        let pairs: Vec<String> = TopicConfig::default()
            .pairs()
            .into_iter()
            .map(|(name, value)| format!("{name}={value}"))
            .collect();
        let expected = [
            "retention.ms=-1",
            "retention.bytes=-1",
            "max.batch.bytes=5242880",
            "checkpoint.bytes=67108864",
            "checkpoint.ms=600000",
            "keys=none",
            "cleanup.policy=delete",
            "events=none",
            "ids=any",
            "ids.window.ms=86400000",
            "partitioner=none",
            "message.timestamp.type=CreateTime",
            "message.timestamp.before.max.ms=9223372036854775807",
            "message.timestamp.after.max.ms=9223372036854775807",
        ];
        assert_eq!(pairs, expected);
    }

    #[test]
    fn values_may_have_units() {
        assert_eq!(parse("retention.ms", "7d").unwrap().retention.ms, Some(604_800_000));
        assert_eq!(parse("retention.ms", "90s").unwrap().retention.ms, Some(90_000));
        assert_eq!(parse("retention.bytes", "2GiB").unwrap().retention.bytes, Some(2 << 30));
        assert_eq!(parse("max.batch.bytes", "64KiB").unwrap().max_batch_bytes, 65_536);
        assert!(parse("retention.ms", "7KiB").is_err());
        assert!(parse("retention.bytes", "7d").is_err());
    }

    #[test]
    fn minus_one_is_no_limit_where_there_may_be_none() {
        assert_eq!(parse("retention.ms", "-1").unwrap().retention.ms, None);
        assert!(parse("checkpoint.ms", "-1").is_err());
        assert!(parse("retention.ms", "-2").is_err());
    }

    #[test]
    fn an_unknown_name_is_answered_with_the_known_ones() {
        let error = parse("retention.hours", "1").expect_err("no such setting").to_string();
        let text = "unknown setting \"retention.hours\"; known are retention.ms, \
                    retention.bytes, max.batch.bytes, checkpoint.bytes, checkpoint.ms, keys, \
                    cleanup.policy, events, ids, ids.window.ms, partitioner, \
                    message.timestamp.type, message.timestamp.before.max.ms, \
                    message.timestamp.after.max.ms, ids.scope, latency.p99, proofs, \
                    expected.version.header, copies.of, accept, tags, event.tags.paths, \
                    event.id.path, event.source.path, event.type.path, event.subject.path, \
                    event.time.path, event.correlation.path, event.cause.path, and Kafka's topic \
                    settings";
        assert_eq!(error, text);
    }

    #[test]
    fn a_wrong_value_is_answered_with_what_is_right() {
        let error = parse("max.batch.bytes", "1GiB").expect_err("over the limit").to_string();
        let text = "max.batch.bytes can't be \"1GiB\"; it is a whole number from 128 to \
                    33554432, with or without a unit (KiB, MiB or GiB)";
        assert_eq!(error, text);
        for value in ["", "1", "99999999999999999999", "9223372036854775807d", "x", "ms", "1.5h"] {
            let parsed = parse("retention.ms", value);
            assert_eq!(parsed.is_ok(), matches!(value, "" | "1"), "{value:?}");
        }
    }

    #[test]
    fn an_empty_value_sets_the_default_again() {
        let mut config = parse("retention.ms", "1h").unwrap();
        let changes = parse_changes([("retention.ms", "")]).expect("a known setting");
        assert_eq!(config.alter(&changes), Ok(()));
        assert_eq!(config, TopicConfig::default());
    }

    #[test]
    fn keys_are_indexed_from_the_first_record_on_or_never() {
        let mut config = parse("keys", "indexed").expect("a known value");
        assert!(config.keys_indexed);
        let changes = parse_changes([("keys", "none")]).expect("a known value");
        let fixed = ConfigError::Fixed { setting: Setting::Keys };
        assert_eq!(config.alter(&changes), Err(fixed));
        let error = parse("keys", "1").expect_err("a word is wanted").to_string();
        assert_eq!(error, "keys can't be \"1\"; it is none or indexed");
    }

    #[test]
    fn a_compacted_topic_keeps_all_records_and_remembers_its_retention() {
        let mut config = parse("retention.ms", "1h").unwrap();
        for (policy, is_kept) in
            [("compact", true), ("compact,delete", false), ("delete,compact", false)]
        {
            let changes = parse_changes([("cleanup.policy", policy)]).expect("a known policy");
            assert_eq!(config.alter(&changes), Ok(()));
            assert_eq!(config.retention_in_force().ms.is_none(), is_kept, "{policy}");
            assert_eq!(config.text(Setting::CleanupPolicy), policy);
            assert_eq!(config.text(Setting::RetentionMs), "3600000");
        }
        let error = parse("cleanup.policy", "shrink").expect_err("no policy").to_string();
        let expected = "it is delete, compact, compact,delete or delete,compact";
        assert!(error.ends_with(expected), "{error}");
    }

    #[test]
    fn checkpoint_settings_of_an_existing_topic_stay() {
        let mut config = TopicConfig::default();
        let changes = parse_changes([("retention.ms", "1h"), ("checkpoint.ms", "1s")]);
        let fixed = ConfigError::Fixed { setting: Setting::CheckpointMs };
        assert_eq!(config.alter(&changes.expect("known settings")), Err(fixed));
        assert_eq!(config, TopicConfig::default(), "all of them or none");
    }

    proptest! {
        #[test]
        fn what_was_written_is_read_again(
            ms in proptest::option::of(0..=i64::MAX as u64),
            bytes in proptest::option::of(0..=i64::MAX as u64),
            max_batch_bytes in 128..8_388_608_u32,
            checkpoint_list in (1..1_u64 << 40, 1..1_000_000_u64),
            keys_indexed in any::<bool>(),
            cleanup in (0..4_u8).prop_map(|number| CleanupPolicy::from_number(number).unwrap()),
        ) {
            let config = TopicConfig {
                retention: Retention { ms, bytes },
                max_batch_bytes,
                checkpoint_list: CheckpointLimits {
                    bytes: checkpoint_list.0,
                    ms: checkpoint_list.1,
                },
                keys_indexed,
                cleanup,
                ..TopicConfig::default()
            };
            let mut writer = Writer::default();
            config.write(&mut writer);
            config.write_keys(&mut writer);
            config.write_cleanup(&mut writer);
            let mut reader = Reader::new("config", writer.finish());
            let mut read = TopicConfig::read(&mut reader).expect("as written");
            prop_assert_eq!(read.read_keys(&mut reader), Ok(()));
            prop_assert_eq!(read.read_cleanup(&mut reader), Ok(()));
            prop_assert_eq!(&read, &config);
            let pairs = config.pairs();
            let pairs = pairs.iter().map(|(name, value)| (*name, value.as_str()));
            prop_assert_eq!(TopicConfig::from_pairs(pairs), Ok(read));
        }
    }
}
