//! `copies.of`: the topics of whose events this one has copies, so that their erasures and
//! permissions apply to it. It is kept as text among the overrides.

use std::collections::BTreeSet;

use super::{ConfigError, TopicConfig};
use crate::ids::TopicName;
use crate::limits::SETTING_VALUE_BYTES_MAX;
use crate::settings::{Edit, EditKind};

pub const COPIES_OF: &str = "copies.of";

impl TopicConfig {
    /// The names in `copies.of`. Those topics need not exist.
    pub fn origins(&self) -> impl Iterator<Item = &str> {
        self.overrides.get(COPIES_OF).into_iter().flat_map(|names| names.split(','))
    }

    pub(super) fn edit_copies(&mut self, edit: &Edit) -> Result<(), ConfigError> {
        let name = COPIES_OF;
        let given = edit.value.split(',').map(str::trim).filter(|item| !item.is_empty());
        let given = BTreeSet::from_iter(given);
        let current = BTreeSet::from_iter(self.origins());
        let origins = Vec::from_iter(match edit.kind {
            EditKind::Set => given,
            EditKind::Delete => BTreeSet::new(),
            EditKind::Append => &current | &given,
            EditKind::Subtract => &current - &given,
        });
        let text = origins.join(",");
        if text.len() > SETTING_VALUE_BYTES_MAX {
            return Err(ConfigError::TooLong { name });
        }
        if origins.iter().any(|origin| origin.parse::<TopicName>().is_err()) {
            let (value, expected) = (edit.value.clone(), "a list of topics".to_owned());
            return Err(ConfigError::Value { name, value, expected });
        }
        self.overrides.set(name, Some(text).filter(|text| !text.is_empty()));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn the_origins_are_a_set_of_topic_names() {
        let mut config = TopicConfig::default();
        for (name, value, expected) in [
            ("copies.of", "b, a", Some("a b")),
            ("copies.of+", "c,a", Some("a b c")),
            ("copies.of-", "b,x", Some("a c")),
            ("copies.of+", "no/name", None),
            ("copies.of", "", Some("")),
        ] {
            let edited = config.edited(&[Edit::parse(name, value)], &Settings::default()).ok();
            let origins = edited.as_ref().map(|it| Vec::from_iter(it.origins()).join(" "));
            assert_eq!(origins.as_deref(), expected, "{name}={value}");
            config = edited.unwrap_or(config);
        }
        assert_eq!(config, TopicConfig::default());
    }
}
