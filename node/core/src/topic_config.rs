//! The settings of a topic: names, defaults, units, bounds.
//!
//! People set them as text by name; everything else uses [`TopicConfig`]. The stored form is the
//! full set of values, so that a change of a default never changes an existing topic.

mod cleanup;
mod events;
mod stored;

use std::fmt;

pub use self::cleanup::CleanupPolicy;
pub use self::events::EventSettings;
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::partition::LadderLimits;
use crate::partition::retention::Retention;

const NO_LIMIT: i64 = -1;
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;
const MIB: i64 = 1024 * 1024;

/// The settings of one topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicConfig {
    /// `retention.ms`, `retention.bytes`: how long records are kept. Default: for ever.
    pub retention: Retention,
    /// `max.batch.bytes`: the largest batch that is taken in, and so the largest record. Default:
    /// 5 MiB, so that a value of 4 MiB fits with its key and headers.
    pub max_batch_bytes: u32,
    /// `checkpoint.bytes`, `checkpoint.ms`: when a rung is due. Fixed when the topic is made,
    /// because every replica must use the same from the first entry on.
    pub ladder: LadderLimits,
    /// `keys`: whether the versions of keys are kept, so that an append may expect one and a key's
    /// records are found without reading all others. Fixed when the topic is made: what came
    /// before it was switched on would be missing. Default: no.
    pub keys_indexed: bool,
    /// `cleanup.policy`: whether retention deletes records at all. Default: yes.
    pub cleanup: CleanupPolicy,
    /// `events`, `ids`, `ids.window.ms`.
    pub events: EventSettings,
}

impl Default for TopicConfig {
    fn default() -> TopicConfig {
        TopicConfig {
            retention: Retention::default(),
            max_batch_bytes: 5 * 1024 * 1024,
            ladder: LadderLimits::default(),
            keys_indexed: false,
            cleanup: CleanupPolicy::default(),
            events: EventSettings::default(),
        }
    }
}

/// A setting, apart from its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// `retention.ms`: records whose entry is older may go. -1: no limit.
    RetentionMs,
    /// `retention.bytes`: the oldest records may go while so much stays. -1: no limit.
    RetentionBytes,
    /// `max.batch.bytes`.
    MaxBatchBytes,
    /// `checkpoint.bytes`.
    CheckpointBytes,
    /// `checkpoint.ms`.
    CheckpointMs,
    /// `keys`: none (0) or indexed (1).
    Keys,
    /// `cleanup.policy`: the number of a [`CleanupPolicy`].
    CleanupPolicy,
    /// `events`: none (0) or indexed (1).
    Events,
    /// `ids`: any (0) or unique (1).
    Ids,
    /// `ids.window.ms`.
    IdsWindowMs,
}

/// A new value for one setting; made by [`parse_changes`], which checks the bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConfigChange {
    setting: Setting,
    value: i64,
}

/// Why settings were refused. Nothing was changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    /// No setting has this name.
    #[error("unknown setting {name:?}; known are {}", known_names())]
    Unknown {
        /// As given.
        name: String,
    },
    /// The text is no value of this setting.
    #[error("{setting} can't be {value:?}; it is {}", setting.expected())]
    Value {
        /// Which.
        setting: Setting,
        /// As given.
        value: String,
    },
    /// The setting can be given only when the topic is made.
    #[error("{setting} is fixed when the topic is made")]
    Fixed {
        /// Which.
        setting: Setting,
    },
}

impl Setting {
    /// All of them, in the order they are shown.
    pub const ALL: [Setting; 10] = [
        Setting::RetentionMs,
        Setting::RetentionBytes,
        Setting::MaxBatchBytes,
        Setting::CheckpointBytes,
        Setting::CheckpointMs,
        Setting::Keys,
        Setting::CleanupPolicy,
        Setting::Events,
        Setting::Ids,
        Setting::IdsWindowMs,
    ];

    /// Those that the first feature level has.
    const FIRST: [Setting; 5] = [
        Setting::RetentionMs,
        Setting::RetentionBytes,
        Setting::MaxBatchBytes,
        Setting::CheckpointBytes,
        Setting::CheckpointMs,
    ];

    /// As people write it.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Setting::RetentionMs => "retention.ms",
            Setting::RetentionBytes => "retention.bytes",
            Setting::MaxBatchBytes => "max.batch.bytes",
            Setting::CheckpointBytes => "checkpoint.bytes",
            Setting::CheckpointMs => "checkpoint.ms",
            Setting::Keys => "keys",
            Setting::CleanupPolicy => "cleanup.policy",
            Setting::Events => "events",
            Setting::Ids => "ids",
            Setting::IdsWindowMs => "ids.window.ms",
        }
    }

    /// The setting of this name.
    pub fn from_name(name: &str) -> Result<Setting, ConfigError> {
        let found = Setting::ALL.into_iter().find(|setting| setting.name() == name);
        found.ok_or_else(|| ConfigError::Unknown { name: name.to_owned() })
    }

    /// Whether only the topic's creation can set it.
    #[must_use]
    pub fn is_fixed(self) -> bool {
        matches!(self, Setting::CheckpointBytes | Setting::CheckpointMs | Setting::Keys)
            || matches!(self, Setting::Ids | Setting::IdsWindowMs)
    }

    /// Its number in stored commands.
    fn number(self) -> u16 {
        match self {
            Setting::RetentionMs => 1,
            Setting::RetentionBytes => 2,
            Setting::MaxBatchBytes => 3,
            Setting::CheckpointBytes => 4,
            Setting::CheckpointMs => 5,
            Setting::Keys => 6,
            Setting::CleanupPolicy => 7,
            Setting::Events => 8,
            Setting::Ids => 9,
            Setting::IdsWindowMs => 10,
        }
    }

    /// Smallest and greatest value; [`NO_LIMIT`] is the smallest where it is allowed.
    fn bounds(self) -> (i64, i64) {
        match self {
            Setting::RetentionMs | Setting::RetentionBytes => (NO_LIMIT, i64::MAX),
            Setting::MaxBatchBytes => (128, BATCH_BYTES_MAX),
            Setting::CheckpointBytes => (1, 1024 * 1024 * MIB),
            Setting::CheckpointMs | Setting::IdsWindowMs => (1, 365 * DAY_MS),
            Setting::Keys | Setting::Events | Setting::Ids => (0, 1),
            Setting::CleanupPolicy => (0, 3),
        }
    }

    /// The values of a setting that has words for them, in the order of their numbers.
    fn words(self) -> &'static [&'static str] {
        match self {
            Setting::Keys | Setting::Events => &["none", "indexed"],
            Setting::Ids => &["any", "unique"],
            Setting::CleanupPolicy => &CleanupPolicy::WORDS,
            _ => &[],
        }
    }

    fn expected(self) -> String {
        if let [others @ .., last] = self.words() {
            return format!("{} or {last}", others.join(", "));
        }
        let (least, most) = self.bounds();
        let units = if self.is_time() { "ms, s, m, h or d" } else { "KiB, MiB or GiB" };
        let range = match (least, most) {
            (NO_LIMIT, _) => "a whole number from 0, or -1 for no limit".to_owned(),
            (least, most) => format!("a whole number from {least} to {most}"),
        };
        format!("{range}, with or without a unit ({units})")
    }

    fn is_time(self) -> bool {
        matches!(self, Setting::RetentionMs | Setting::CheckpointMs | Setting::IdsWindowMs)
    }

    fn parse(self, text: &str) -> Option<i64> {
        let words = self.words();
        if !words.is_empty() {
            return words
                .iter()
                .zip(0..)
                .find_map(|(word, value)| (*word == text).then_some(value));
        }
        if text == "-1" {
            return (self.bounds().0 == NO_LIMIT).then_some(NO_LIMIT);
        }
        let unit_start = text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
        let (digits, unit) = text.split_at(unit_start);
        let factor = match (unit, self.is_time()) {
            ("", _) | ("ms", true) => 1,
            ("s", true) => 1_000,
            ("m", true) => 60 * 1_000,
            ("h", true) => 60 * 60 * 1_000,
            ("d", true) => DAY_MS,
            ("KiB", false) => 1024,
            ("MiB", false) => MIB,
            ("GiB", false) => 1024 * MIB,
            _ => return None,
        };
        let value = digits.parse::<i64>().ok()?.checked_mul(factor)?;
        self.allows(value).then_some(value)
    }

    fn allows(self, value: i64) -> bool {
        let (least, most) = self.bounds();
        (least..=most).contains(&value)
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The largest batch at all, as a setting's value.
#[expect(clippy::cast_possible_wrap, reason = "8 MiB; try_from is not const")]
const BATCH_BYTES_MAX: i64 = quipu_batch::BATCH_BYTES_MAX as i64;

/// Reads changes of settings; an empty text sets the default again.
pub fn parse_changes<'a>(
    pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
) -> Result<Vec<ConfigChange>, ConfigError> {
    let mut changes = Vec::new();
    for (name, text) in pairs {
        let setting = Setting::from_name(name)?;
        let value = match text {
            "" => TopicConfig::default().value(setting),
            text => setting
                .parse(text)
                .ok_or_else(|| ConfigError::Value { setting, value: text.to_owned() })?,
        };
        changes.push(ConfigChange { setting, value });
    }
    Ok(changes)
}

impl TopicConfig {
    /// The defaults, changed by settings that people gave for a new topic.
    pub fn from_pairs<'a>(
        pairs: impl IntoIterator<Item = (&'a str, &'a str)>,
    ) -> Result<TopicConfig, ConfigError> {
        let mut config = TopicConfig::default();
        for change in parse_changes(pairs)? {
            config.set(change);
        }
        Ok(config)
    }

    /// Every setting with its value, those at their default too.
    #[must_use]
    pub fn pairs(&self) -> Vec<(&'static str, String)> {
        Setting::ALL.into_iter().map(|setting| (setting.name(), self.text(setting))).collect()
    }

    /// The value of one setting, without a unit.
    #[must_use]
    pub fn text(&self, setting: Setting) -> String {
        let value = self.value(setting);
        let word = usize::try_from(value).ok().and_then(|place| setting.words().get(place));
        word.map_or_else(|| value.to_string(), |word| (*word).to_owned())
    }

    /// How long records are kept in fact.
    #[must_use]
    pub fn retention_in_force(&self) -> Retention {
        match self.cleanup {
            CleanupPolicy::Compact => Retention::default(),
            CleanupPolicy::Delete | CleanupPolicy::CompactDelete | CleanupPolicy::DeleteCompact => {
                self.retention
            }
        }
    }

    /// Changes the settings of an existing topic: all of them, or none.
    pub fn alter(&mut self, changes: &[ConfigChange]) -> Result<(), ConfigError> {
        if let Some(change) = changes.iter().find(|change| change.setting.is_fixed()) {
            return Err(ConfigError::Fixed { setting: change.setting });
        }
        for change in changes {
            self.set(*change);
        }
        Ok(())
    }

    /// The first level whose builds know all that is set here.
    #[must_use]
    pub fn known_since(&self) -> FeatureLevel {
        match (self.cleanup, self.keys_indexed) {
            _ if self.events != EventSettings::default() => FeatureLevel::EVENTS,
            (CleanupPolicy::Delete, false) => FeatureLevel::FIRST,
            (CleanupPolicy::Delete, true) => FeatureLevel::KEY_INDEX,
            _ => FeatureLevel::KAFKA,
        }
    }

    fn value(&self, setting: Setting) -> i64 {
        let optional = |limit: Option<u64>| limit.map_or(NO_LIMIT, signed);
        match setting {
            Setting::RetentionMs => optional(self.retention.ms),
            Setting::RetentionBytes => optional(self.retention.bytes),
            Setting::MaxBatchBytes => i64::from(self.max_batch_bytes),
            Setting::CheckpointBytes => signed(self.ladder.bytes),
            Setting::CheckpointMs => signed(self.ladder.ms),
            Setting::Keys => i64::from(self.keys_indexed),
            Setting::CleanupPolicy => i64::from(self.cleanup.number()),
            Setting::Events => i64::from(self.events.indexed),
            Setting::Ids => i64::from(self.events.ids_unique),
            Setting::IdsWindowMs => signed(self.events.ids_window_ms),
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
            Setting::CheckpointBytes => self.ladder.bytes = value.expect(in_bounds),
            Setting::CheckpointMs => self.ladder.ms = value.expect(in_bounds),
            Setting::Keys => self.keys_indexed = value == Some(1),
            Setting::Events => self.events.indexed = value == Some(1),
            Setting::Ids => self.events.ids_unique = value == Some(1),
            Setting::IdsWindowMs => self.events.ids_window_ms = value.expect(in_bounds),
            Setting::CleanupPolicy => {
                let number = value.and_then(|number| u8::try_from(number).ok());
                self.cleanup = number.and_then(CleanupPolicy::from_number).expect(in_bounds);
            }
        }
    }
}

impl ConfigChange {
    /// The first level whose builds know the setting.
    #[must_use]
    pub fn known_since(self) -> FeatureLevel {
        match self.setting {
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

/// The values of a config made by hand may lie beyond what can be stored; they count as the most.
fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn known_names() -> String {
    Setting::ALL.map(Setting::name).join(", ")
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
                    cleanup.policy, events, ids, ids.window.ms";
        assert_eq!(error, text);
    }

    #[test]
    fn a_wrong_value_is_answered_with_what_is_right() {
        let error = parse("max.batch.bytes", "1GiB").expect_err("over the limit").to_string();
        let text = "max.batch.bytes can't be \"1GiB\"; it is a whole number from 128 to \
                    8388608, with or without a unit (KiB, MiB or GiB)";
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
            ladder in (1..1_u64 << 40, 1..1_000_000_u64),
            keys_indexed in any::<bool>(),
            cleanup in (0..4_u8).prop_map(|number| CleanupPolicy::from_number(number).unwrap()),
        ) {
            let config = TopicConfig {
                retention: Retention { ms, bytes },
                max_batch_bytes,
                ladder: LadderLimits { bytes: ladder.0, ms: ladder.1 },
                keys_indexed,
                cleanup,
                events: EventSettings::default(),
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
            prop_assert_eq!(TopicConfig::from_pairs(pairs), Ok(config));
        }
    }
}
