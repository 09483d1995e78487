//! `event.*.path` and `ids.scope`: the topic settings that say how its events are written.
//!
//! They are kept as text among the overrides, so they need no format of their own. The node that
//! proposes them checks [`FeatureLevel::EVENT_FORMATS`].

use quipu_event::{Attribute, Mapping, Path};

use super::{ConfigError, TopicConfig};
use crate::features::FeatureLevel;
use crate::settings::{Edit, EditKind};

/// The setting that says whether ids are unique within a `source` or within the `topic`.
pub(super) const IDS_SCOPE: &str = "ids.scope";
const BY_SOURCE: &str = "source";
const BY_TOPIC: &str = "topic";

/// Bytes of a path.
const PATH_BYTES_MAX: usize = 256;

/// Returns the setting's name if it is one of this file.
#[must_use]
pub fn event_format_setting(name: &str) -> Option<&'static str> {
    Attribute::of_setting(name).map(Attribute::setting).or((name == IDS_SCOPE).then_some(IDS_SCOPE))
}

impl TopicConfig {
    /// Where the topic's plain JSON has the attributes of its events.
    #[must_use]
    pub fn event_mapping(&self) -> Mapping {
        Mapping::of_settings(|name| self.overrides.get(name))
    }

    /// Whether events with the same id and different sources are different events.
    #[must_use]
    pub fn has_ids_by_source(&self) -> bool {
        self.overrides.get(IDS_SCOPE) == Some(BY_SOURCE)
    }

    /// Whether a setting needs [`FeatureLevel::EVENT_FORMATS`].
    #[must_use]
    pub fn has_event_formats(&self) -> bool {
        self.has_ids_by_source() || !self.event_mapping().is_empty()
    }

    /// The `ids.scope` of a topic with unique ids that was created without the setting.
    pub(super) fn implied_ids_scope(&self) -> Option<(&'static str, String)> {
        let is_implied = self.events.ids_unique && self.overrides.get(IDS_SCOPE).is_none();
        is_implied.then(|| (IDS_SCOPE, BY_TOPIC.to_owned()))
    }

    /// Gives a new topic with unique ids the scope of CloudEvents, unless another was chosen.
    pub(super) fn default_ids_scope(&mut self, level: FeatureLevel) {
        if level >= FeatureLevel::EVENT_FORMATS && self.implied_ids_scope().is_some() {
            self.overrides.set(IDS_SCOPE, Some(BY_SOURCE.to_owned()));
        }
    }

    pub(super) fn edit_event_format(
        &mut self,
        name: &'static str,
        edit: &Edit,
    ) -> Result<(), ConfigError> {
        let value = match edit.kind {
            EditKind::Set => Some(checked(name, edit.value.trim())?),
            EditKind::Delete => None,
            EditKind::Append | EditKind::Subtract => return Err(ConfigError::NotList { name }),
        };
        self.overrides.set(name, value);
        Ok(())
    }

    /// Rejects `next` if a repeated event would no longer be recognised under it.
    pub(super) fn check_event_identity(&self, next: &TopicConfig) -> Result<(), ConfigError> {
        let differs = |name| self.overrides.get(name) != next.overrides.get(name);
        let is_other = self.has_ids_by_source() != next.has_ids_by_source()
            || differs(Attribute::Id.setting())
            || (self.has_ids_by_source() && differs(Attribute::Source.setting()));
        if self.events.ids_unique && is_other {
            let reason = "with ids=unique, the settings ids.scope, event.id.path and \
                          event.source.path are fixed when the topic is made";
            return Err(ConfigError::Conflict { reason });
        }
        Ok(())
    }
}

fn checked(name: &'static str, value: &str) -> Result<String, ConfigError> {
    let expected = match name {
        IDS_SCOPE if [BY_SOURCE, BY_TOPIC].contains(&value) => return Ok(value.to_owned()),
        IDS_SCOPE => format!("{BY_SOURCE} or {BY_TOPIC}"),
        _ if value.len() <= PATH_BYTES_MAX && value.parse::<Path>().is_ok() => {
            return Ok(value.to_owned());
        }
        _ => format!("a path such as .id or .a.b[0], of at most {PATH_BYTES_MAX} bytes"),
    };
    Err(ConfigError::Value { name, value: value.to_owned(), expected })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    fn edits(pairs: &str) -> Vec<Edit> {
        let pairs = pairs.split(' ').filter_map(|pair| pair.split_once('='));
        pairs.map(|(name, value)| Edit::parse(name, value)).collect()
    }

    fn created(pairs: &str, level: FeatureLevel) -> Result<TopicConfig, ConfigError> {
        TopicConfig::of_new_topic(&edits(pairs), &Settings::default(), level)
    }

    #[test]
    fn new_topics_scope_ids_by_source_and_older_ones_say_that_they_do_not() {
        for (pairs, level, scope) in [
            ("ids=unique", FeatureLevel::EVENT_FORMATS, "source"),
            ("ids=unique ids.scope=topic", FeatureLevel::EVENT_FORMATS, "topic"),
            ("ids=unique", FeatureLevel::SETTINGS, "topic"),
        ] {
            let config = created(pairs, level).unwrap();
            assert_eq!(config.has_ids_by_source(), scope == "source");
            assert!(config.pairs().contains(&(IDS_SCOPE, scope.to_owned())), "{pairs}");
            assert_eq!(config.has_event_formats(), scope == "source");
        }
    }

    #[test]
    fn what_identifies_an_event_is_fixed_only_with_unique_ids() {
        let level = FeatureLevel::EVENT_FORMATS;
        let edited =
            |first, then| created(first, level)?.edited(&edits(then), &Settings::default());
        for then in ["event.id.path=", "event.id.path=.b", "event.source.path=.s", "ids.scope="] {
            assert!(edited("ids=unique event.id.path=.a", then).is_err(), "{then}");
            assert!(edited("event.id.path=.a", then).is_ok(), "{then}");
        }
        let typed = edited("ids=unique event.id.path=.a", "event.type.path=.t").unwrap();
        assert_eq!(typed.event_mapping().to_string(), "event.id.path=.a\nevent.type.path=.t\n");
    }

    #[test]
    fn an_invalid_value_is_refused() {
        for pairs in ["event.id.path=id", "event.id.path=$.id", "ids.scope=key", "ids.scope+=topic"]
        {
            assert!(created(pairs, FeatureLevel::EVENT_FORMATS).is_err(), "{pairs}");
        }
    }
}
