//! The settings of compaction and of proofs. They are kept as text among the overrides.

use std::str::FromStr;

use super::{ConfigError, Setting, TopicConfig};
use crate::features::FeatureLevel;
use crate::settings::{Definition, Edit, EditKind, Settings};

pub(super) const PROOFS: &str = "proofs";
/// Marks a policy with `compact` that was set when it removed records. Earlier feature levels kept
/// them all, and an upgrade must not delete what a user may rely on. Clients never see it.
pub(super) const COMPACTS: &str = "cleanup.compacts";
/// Marks a topic that no longer compacts. Clients never see it.
pub(super) const COMPACTED: &str = "cleanup.compacted";

/// When a topic is compacted. Times are those of entries, not the producers' timestamps.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Compaction {
    pub dirty_ratio_min: f64,
    pub lag_ms_min: u64,
    pub lag_ms_max: u64,
    pub delete_retention_ms: u64,
    /// New records wait for this size or age, as they do in Kafka's active segment.
    pub segment_bytes: u64,
    pub segment_ms: u64,
}

impl TopicConfig {
    /// Whether compaction removes records.
    #[must_use]
    pub fn compacts(&self) -> bool {
        self.cleanup.is_compact() && self.overrides.get(COMPACTS).is_some()
    }

    /// Whether anything but the erasure of a key can have removed its records from the middle of
    /// the log: compaction, or the erasure of an original.
    #[must_use]
    pub fn may_remove_others(&self) -> bool {
        [COMPACTS, COMPACTED, super::COPIES_OF]
            .iter()
            .any(|name| self.overrides.get(name).is_some())
    }

    /// `None` unless the topic [compacts](Self::compacts).
    #[must_use]
    pub fn compaction(&self, cluster: &Settings) -> Option<Compaction> {
        let number = |name| self.compacts().then(|| self.parsed::<u64>(name, cluster)).flatten();
        Some(Compaction {
            lag_ms_min: number("min.compaction.lag.ms")?,
            lag_ms_max: number("max.compaction.lag.ms")?,
            delete_retention_ms: number("delete.retention.ms")?,
            segment_bytes: number("segment.bytes")?,
            segment_ms: number("segment.ms")?,
            dirty_ratio_min: self.parsed("min.cleanable.dirty.ratio", cluster)?,
        })
    }

    /// Whether the partitions have Merkle trees.
    #[must_use]
    pub fn has_proofs(&self) -> bool {
        self.overrides.get(PROOFS).is_some()
    }

    /// Starts or ends compaction if `edits` have set the policy; `None` stands for a new topic.
    pub fn confirm_cleanup(&mut self, edits: Option<&[Edit]>, level: FeatureLevel) {
        let is_policy = |edit: &Edit| edit.name == Setting::CleanupPolicy.name();
        if level >= FeatureLevel::BLOCKS && edits.is_none_or(|edits| edits.iter().any(is_policy)) {
            let ends = self.overrides.get(COMPACTS).is_some() && !self.cleanup.is_compact();
            if ends && level >= FeatureLevel::COPIES {
                self.overrides.set(COMPACTED, Some(String::new()));
            }
            self.overrides.set(COMPACTS, self.cleanup.is_compact().then(String::new));
        }
    }

    pub(super) fn edit_proofs(&mut self, edit: &Edit) -> Result<(), ConfigError> {
        let name = PROOFS;
        match (edit.kind, edit.value.trim()) {
            (EditKind::Set, "on") => self.overrides.set(name, Some("on".to_owned())),
            (EditKind::Set, "off") | (EditKind::Delete, _) if self.has_proofs() => {
                let reason = "proofs=on can't be turned off: signed heads would prove nothing";
                return Err(ConfigError::Conflict { reason });
            }
            (EditKind::Set, "off") | (EditKind::Delete, _) => {}
            (EditKind::Set, value) => {
                let (value, expected) = (value.to_owned(), "on or off".to_owned());
                return Err(ConfigError::Value { name, value, expected });
            }
            (EditKind::Append | EditKind::Subtract, _) => {
                return Err(ConfigError::NotList { name });
            }
        }
        Ok(())
    }

    pub(super) fn parsed<T: FromStr>(&self, name: &str, cluster: &Settings) -> Option<T> {
        self.kafka_value(Definition::of_topic(name)?, cluster).0.parse().ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_remembers_that_it_was_compacted() {
        let mut config = TopicConfig::default();
        for (policy, expected) in [("delete", false), ("compact", true), ("delete", true)] {
            let edits = [Edit::parse("cleanup.policy", policy)];
            config = config.edited(&edits, &Settings::default()).unwrap();
            config.confirm_cleanup(Some(&edits), FeatureLevel::COPIES);
            assert_eq!(config.may_remove_others(), expected, "{policy}");
        }
        assert!(config.pairs().iter().all(|(name, _)| *name != COMPACTED));
    }
}
