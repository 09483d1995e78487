//! `tags` and `event.tags.paths`: the settings of queries and conditions on tags. They are kept as
//! text among the overrides.

use quipu_event::TagPaths;

use super::{ConfigError, TopicConfig};
use crate::settings::{Edit, EditKind};

pub(super) const TAGS: &str = "tags";
pub(super) const PATHS: &str = "event.tags.paths";
const INDEXED: &str = "indexed";
const NONE: &str = "none";
const PATHS_BYTES_MAX: usize = 1_024;

impl TopicConfig {
    /// Whether each replica indexes the types and tags of events. Such a topic has one partition.
    #[must_use]
    pub fn has_tags(&self) -> bool {
        self.overrides.get(TAGS).is_some()
    }

    /// Where a leader finds further tags of the events that it appends.
    #[must_use]
    pub fn tag_paths(&self) -> TagPaths {
        self.overrides.get(PATHS).and_then(|text| text.parse().ok()).unwrap_or_default()
    }

    pub(super) fn edit_tags(&mut self, edit: &Edit) -> Result<(), ConfigError> {
        let name = if edit.name == TAGS { TAGS } else { PATHS };
        let text = edit.value.trim();
        let invalid = |expected| ConfigError::Value { name, value: text.to_owned(), expected };
        let value = match (edit.kind, name, text) {
            (EditKind::Append | EditKind::Subtract, ..) => Err(ConfigError::NotList { name })?,
            (EditKind::Delete, ..) | (EditKind::Set, TAGS, NONE) => None,
            (EditKind::Set, TAGS, INDEXED) => Some(text),
            (EditKind::Set, TAGS, _) => Err(invalid(format!("{INDEXED} or {NONE}")))?,
            _ if text.len() <= PATHS_BYTES_MAX && text.parse::<TagPaths>().is_ok() => Some(text),
            _ => Err(invalid(format!(
                "a list such as order:.id,sku:.lines[].sku, of at most {PATHS_BYTES_MAX} bytes"
            )))?,
        };
        self.overrides.set(name, value.map(str::to_owned));
        Ok(())
    }

    pub(super) fn check_tags(&self) -> Result<(), ConfigError> {
        if self.overrides.get(PATHS).is_some() && !self.has_tags() {
            let reason = "event.tags.paths needs tags=indexed; set both, or unset both";
            return Err(ConfigError::Conflict { reason });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::features::FeatureLevel;
    use crate::settings::Settings;

    fn created(pairs: &str) -> Result<TopicConfig, ConfigError> {
        let pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
        let edits = Vec::from_iter(pairs.map(|(name, value)| Edit::parse(name, value)));
        TopicConfig::of_new_topic(&edits, &Settings::default(), FeatureLevel::TAGS)
    }

    #[test]
    fn paths_need_the_index_and_a_name() {
        let config = created("event.tags.paths=a:.b tags=indexed").unwrap();
        assert!(config.has_tags() && !config.tag_paths().is_empty());
        assert_eq!(created("tags=indexed tags=none"), created(""));
        for pairs in ["event.tags.paths=a:.b", "tags=indexed event.tags.paths=.b", "tags=true"] {
            assert!(created(pairs).is_err(), "{pairs}");
        }
    }
}
