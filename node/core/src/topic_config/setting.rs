//! The settings of a topic that have an effect: names, stored numbers, bounds and units.

use std::fmt;

use super::{CleanupPolicy, ConfigError};

pub(super) const NO_LIMIT: i64 = -1;
const DAY_MS: i64 = 24 * 60 * 60 * 1_000;
const MIB: i64 = 1024 * 1024;
/// The greatest `max.batch.bytes`.
pub(crate) const MAX_BATCH_BYTES_MAX: i64 = 32 * MIB;
/// The greatest `max.batch.bytes` below feature level
/// [`SETTINGS`](crate::features::FeatureLevel::SETTINGS).
pub(super) const MAX_BATCH_BYTES_MAX_FIRST: i64 = 8 * MIB;
/// The values of `message.timestamp.type`, in the order of their numbers.
pub(crate) const TIMESTAMP_TYPES: [&str; 2] = ["CreateTime", "LogAppendTime"];

/// A setting, apart from its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Setting {
    /// `retention.ms`: records whose entry is older may be deleted. -1: no limit.
    RetentionMs,
    /// `retention.bytes`: the oldest records may be deleted while this much remains. -1: no limit.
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
    /// `partitioner`: none (0), murmur2 (1) or crc32 (2).
    Partitioner,
    /// `message.timestamp.type`: CreateTime (0) or LogAppendTime (1).
    TimestampType,
    /// `message.timestamp.before.max.ms`.
    TimestampBeforeMaxMs,
    /// `message.timestamp.after.max.ms`.
    TimestampAfterMaxMs,
}

impl Setting {
    /// All settings, in display order.
    pub const ALL: [Setting; 14] = [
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
        Setting::Partitioner,
        Setting::TimestampType,
        Setting::TimestampBeforeMaxMs,
        Setting::TimestampAfterMaxMs,
    ];

    /// The settings that feature level 5 added.
    pub(super) const FIFTH: [Setting; 4] = [
        Setting::Partitioner,
        Setting::TimestampType,
        Setting::TimestampBeforeMaxMs,
        Setting::TimestampAfterMaxMs,
    ];

    /// The settings of feature level 1.
    pub(super) const FIRST: [Setting; 5] = [
        Setting::RetentionMs,
        Setting::RetentionBytes,
        Setting::MaxBatchBytes,
        Setting::CheckpointBytes,
        Setting::CheckpointMs,
    ];

    /// The name that users write.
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
            Setting::Partitioner => "partitioner",
            Setting::TimestampType => "message.timestamp.type",
            Setting::TimestampBeforeMaxMs => "message.timestamp.before.max.ms",
            Setting::TimestampAfterMaxMs => "message.timestamp.after.max.ms",
        }
    }

    pub fn from_name(name: &str) -> Result<Setting, ConfigError> {
        let found = Setting::ALL.into_iter().find(|setting| setting.name() == name);
        found.ok_or_else(|| ConfigError::Unknown { name: name.to_owned() })
    }

    /// Whether only the topic's creation can set it.
    #[must_use]
    pub fn is_fixed(self) -> bool {
        matches!(self, Setting::CheckpointBytes | Setting::CheckpointMs)
            || matches!(self, Setting::Ids | Setting::IdsWindowMs)
    }

    /// The number that identifies the setting in stored commands.
    pub(super) fn number(self) -> u16 {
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
            Setting::Partitioner => 11,
            Setting::TimestampType => 12,
            Setting::TimestampBeforeMaxMs => 13,
            Setting::TimestampAfterMaxMs => 14,
        }
    }

    /// Smallest and greatest value; [`NO_LIMIT`] is the smallest where it is allowed.
    fn bounds(self) -> (i64, i64) {
        match self {
            Setting::RetentionMs | Setting::RetentionBytes => (NO_LIMIT, i64::MAX),
            Setting::MaxBatchBytes => (128, MAX_BATCH_BYTES_MAX),
            Setting::CheckpointBytes => (1, 1024 * 1024 * MIB),
            Setting::CheckpointMs | Setting::IdsWindowMs => (1, 365 * DAY_MS),
            Setting::Keys | Setting::Events | Setting::Ids | Setting::TimestampType => (0, 1),
            Setting::CleanupPolicy => (0, 4),
            Setting::Partitioner => (0, 2),
            Setting::TimestampBeforeMaxMs | Setting::TimestampAfterMaxMs => (0, i64::MAX),
        }
    }

    /// The values of a setting that has words for them, in the order of their numbers.
    pub(super) fn words(self) -> &'static [&'static str] {
        match self {
            Setting::Keys | Setting::Events => &["none", "indexed"],
            Setting::Ids => &["any", "unique"],
            Setting::CleanupPolicy => &CleanupPolicy::WORDS,
            Setting::Partitioner => &["none", "murmur2", "crc32"],
            Setting::TimestampType => &TIMESTAMP_TYPES,
            _ => &[],
        }
    }

    fn expected(self) -> String {
        let words: Vec<&str> =
            self.words().iter().copied().filter(|word| !word.is_empty()).collect();
        if let [others @ .., last] = words.as_slice() {
            return format!("{} or {last}", others.join(", "));
        }
        let (least, most) = self.bounds();
        let range = match (least, most) {
            (NO_LIMIT, _) => "a whole number from 0, or -1 for no limit".to_owned(),
            (least, most) => format!("a whole number from {least} to {most}"),
        };
        format!("{range}, with or without a unit ({})", self.units())
    }

    pub(crate) fn units(self) -> &'static str {
        if self.is_time() { "ms, s, m, h or d" } else { "KiB, MiB or GiB" }
    }

    fn is_time(self) -> bool {
        matches!(self, Setting::RetentionMs | Setting::CheckpointMs | Setting::IdsWindowMs)
            || matches!(self, Setting::TimestampBeforeMaxMs | Setting::TimestampAfterMaxMs)
    }

    /// Parses a value, or returns an error that describes the valid ones.
    pub(super) fn read_text(self, text: &str) -> Result<i64, ConfigError> {
        self.parse(text).ok_or_else(|| ConfigError::Value {
            name: self.name(),
            value: text.to_owned(),
            expected: self.expected(),
        })
    }

    /// Clamps a value from Kafka's wider bounds to ours: any negative `retention.bytes` means no
    /// limit, and `max.message.bytes` may be smaller than any batch.
    pub(super) fn nearest(self, text: &str) -> Option<i64> {
        let (least, most) = self.bounds();
        self.parse(text).or_else(|| Some(text.parse::<i64>().ok()?.clamp(least, most)))
    }

    pub(crate) fn parse(self, text: &str) -> Option<i64> {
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

    pub(super) fn allows(self, value: i64) -> bool {
        let (least, most) = self.bounds();
        (least..=most).contains(&value)
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
