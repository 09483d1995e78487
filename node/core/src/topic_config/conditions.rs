//! `expected.version.header`: whether readers get a record's condition under the name that acts. It
//! is kept as text among the overrides; a topic without it is one of an earlier feature level.

use super::{ConfigError, TopicConfig};
use crate::features::FeatureLevel;
use crate::settings::{Edit, EditKind};

pub(super) const HEADER: &str = "expected.version.header";
/// Marks a topic that may have stored conditions before it renamed them. Clients never see it.
pub(super) const STORED: &str = "expected.version.stored";
const RENAMED: &str = "renamed";
const KEPT: &str = "kept";

impl TopicConfig {
    /// Whether a condition is stored under a name that has no effect.
    #[must_use]
    pub fn renames_conditions(&self) -> bool {
        self.overrides.get(HEADER) == Some(RENAMED)
    }

    /// Whether older records may have conditions, which Kafka's consumers get renamed.
    #[must_use]
    pub fn renames_stored_conditions(&self) -> bool {
        self.renames_conditions() && self.overrides.get(STORED).is_some()
    }

    /// Makes a topic that has just got its key index rename conditions, unless it was told not to.
    /// One that `was_indexed` has readers which may rely on the name.
    pub fn default_conditions(&mut self, was_indexed: bool, level: FeatureLevel) {
        let is_new = self.keys_indexed && !was_indexed && self.overrides.get(HEADER).is_none();
        if is_new && level >= FeatureLevel::RENAMED_CONDITIONS {
            self.overrides.set(HEADER, Some(RENAMED.to_owned()));
        }
    }

    pub(super) fn edit_conditions(&mut self, edit: &Edit) -> Result<(), ConfigError> {
        let name = HEADER;
        let value = match (edit.kind, edit.value.trim()) {
            (EditKind::Set, value @ (RENAMED | KEPT)) => value,
            (EditKind::Delete, _) => RENAMED,
            (EditKind::Set, value) => {
                let (value, expected) = (value.to_owned(), format!("{RENAMED} or {KEPT}"));
                return Err(ConfigError::Value { name, value, expected });
            }
            (EditKind::Append | EditKind::Subtract, _) => {
                return Err(ConfigError::NotList { name });
            }
        };
        self.overrides.set(name, Some(value.to_owned()));
        Ok(())
    }

    /// Remembers that the topic has kept conditions until this change from `before`.
    pub(super) fn note_stored_conditions(&mut self, before: &TopicConfig) {
        if before.keys_indexed && !before.renames_conditions() && self.renames_conditions() {
            self.overrides.set(STORED, Some(String::new()));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    const LEVEL: FeatureLevel = FeatureLevel::RENAMED_CONDITIONS;

    fn edits(pairs: &str) -> Vec<Edit> {
        let pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| Edit::parse(name, value)).collect()
    }

    #[test]
    fn a_new_index_renames_conditions_and_an_older_one_only_once_it_is_told_to() {
        let (older, switch) = (FeatureLevel::OBJECT_STORE, "expected.version.header=renamed");
        for (level, created, edited, expected) in [
            (LEVEL, "keys=indexed", "", (true, false)),
            (LEVEL, "keys=indexed", switch, (true, false)),
            (LEVEL, "keys=indexed expected.version.header=kept", "", (false, false)),
            (LEVEL, "keys=indexed expected.version.header=kept", switch, (true, true)),
            (older, "", "keys=indexed", (true, false)),
            (older, "keys=indexed", "keys=indexed retention.ms=5", (false, false)),
            (older, "keys=indexed", switch, (true, true)),
        ] {
            let cluster = Settings::default();
            let before = TopicConfig::of_new_topic(&edits(created), &cluster, level).unwrap();
            let mut config = before.edited(&edits(edited), &cluster).unwrap();
            config.default_conditions(before.keys_indexed, LEVEL);
            let found = (config.renames_conditions(), config.renames_stored_conditions());
            assert_eq!(found, expected, "{created}, then {edited}");
            assert!(config.pairs().iter().all(|(name, _)| *name != STORED));
        }
        let unknown = edits("expected.version.header=off");
        assert!(TopicConfig::default().edited(&unknown, &Settings::default()).is_err());
    }
}
