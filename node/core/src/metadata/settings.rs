//! Applies the commands that replace settings. Each is a compare-and-set against the settings that
//! its proposer read, so that a concurrent change is never lost.

use super::{Configure, ConfigureTopic, MetadataOutcome, MetadataState, backup};
use crate::limits::{SETTINGS_BYTES_MAX, SETTINGS_SCOPES_MAX};
use crate::settings::{Overrides, Settings};

impl MetadataState {
    /// The settings of the cluster, of its nodes and of consumer groups.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// The stored size of all overrides, including those of topics.
    #[must_use]
    pub fn settings_bytes(&self) -> usize {
        let of_topics = self.all_topics().map(|(_, topic)| topic.config.overrides.bytes());
        of_topics.sum::<usize>() + self.settings.bytes()
    }

    /// Validates new settings for a topic.
    ///
    /// # Errors
    ///
    /// The outcome with which apply would reject the command.
    pub fn may_configure_topic(&self, configure: &ConfigureTopic) -> Result<(), MetadataOutcome> {
        let topic = self.topics.get(&configure.name).filter(|topic| topic.id == configure.id);
        let topic = topic.ok_or(MetadataOutcome::UnknownTopic)?;
        if configure.config.has_tags() && topic.partitions.len() > 1 {
            return Err(MetadataOutcome::SettingsStale);
        }
        let current = &topic.config;
        if *current != configure.expected && *current != configure.config {
            return Err(MetadataOutcome::SettingsStale);
        }
        current.check_change(&configure.config).map_err(|_| MetadataOutcome::SettingFixed)?;
        check_settings_limit(self, &current.overrides, &configure.config.overrides)
    }

    /// Validates new settings for a scope.
    ///
    /// # Errors
    ///
    /// The outcome with which apply would reject the command.
    pub fn may_configure(&self, configure: &Configure) -> Result<(), MetadataOutcome> {
        let current = self.settings.overrides(&configure.scope);
        if current != configure.expected && current != configure.overrides {
            return Err(MetadataOutcome::SettingsStale);
        }
        let is_new = current.is_empty() && !configure.overrides.is_empty();
        if is_new && self.settings.scopes().count() >= SETTINGS_SCOPES_MAX {
            return Err(MetadataOutcome::SettingsFull);
        }
        check_settings_limit(self, &current, &configure.overrides)
    }
}

pub(super) fn configure_topic(
    metadata: &mut MetadataState,
    configure: &ConfigureTopic,
) -> MetadataOutcome {
    if let Err(refused) = metadata.may_configure_topic(configure) {
        return refused;
    }
    let topic = metadata.topics.get_mut(&configure.name).expect("it was just there");
    topic.config = configure.config.clone();
    MetadataOutcome::Configured
}

pub(super) fn configure(metadata: &mut MetadataState, configure: &Configure) -> MetadataOutcome {
    if let Err(refused) = metadata.may_configure(configure) {
        return refused;
    }
    let store = metadata.settings.object_store().map(str::to_owned);
    metadata.settings.set(&configure.scope, configure.overrides.clone());
    backup::note_store_change(metadata, store.as_deref());
    MetadataOutcome::Configured
}

/// Checks that replacing `old` by `new` stays within the size limit of all settings.
pub(super) fn check_settings_limit(
    metadata: &MetadataState,
    old: &Overrides,
    new: &Overrides,
) -> Result<(), MetadataOutcome> {
    let more = new.bytes().saturating_sub(old.bytes());
    if more > 0 && metadata.settings_bytes() + more > SETTINGS_BYTES_MAX {
        return Err(MetadataOutcome::SettingsFull);
    }
    Ok(())
}
