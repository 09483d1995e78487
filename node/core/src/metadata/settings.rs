//! Applying the commands that replace settings. Each names the settings that its proposer edited,
//! so that of two concurrent changes neither is lost.

use super::{Configure, ConfigureTopic, MetadataOutcome, MetadataState};
use crate::limits::{SETTINGS_BYTES_MAX, SETTINGS_SCOPES_MAX};
use crate::settings::{Overrides, Settings};

impl MetadataState {
    /// The settings of the cluster, of its nodes and of consumer groups.
    #[must_use]
    pub fn settings(&self) -> &Settings {
        &self.settings
    }

    /// Stored bytes of all settings that were set, those of topics too.
    #[must_use]
    pub fn settings_bytes(&self) -> usize {
        let of_topics = self.topics.values().map(|topic| topic.config.overrides.bytes());
        of_topics.sum::<usize>() + self.settings.bytes()
    }

    /// Whether a topic can get these settings.
    ///
    /// # Errors
    /// What apply would answer.
    pub fn may_configure_topic(&self, configure: &ConfigureTopic) -> Result<(), MetadataOutcome> {
        let topic = self.topics.get(&configure.name).filter(|topic| topic.id == configure.id);
        let current = &topic.ok_or(MetadataOutcome::UnknownTopic)?.config;
        if *current != configure.expected && *current != configure.config {
            return Err(MetadataOutcome::SettingsStale);
        }
        current.check_change(&configure.config).map_err(|_| MetadataOutcome::SettingFixed)?;
        self.has_room_for_settings(&current.overrides, &configure.config.overrides)
    }

    /// Whether a scope can get these settings.
    ///
    /// # Errors
    /// What apply would answer.
    pub fn may_configure(&self, configure: &Configure) -> Result<(), MetadataOutcome> {
        let current = self.settings.overrides(&configure.scope);
        if current != configure.expected && current != configure.overrides {
            return Err(MetadataOutcome::SettingsStale);
        }
        let is_new = current.is_empty() && !configure.overrides.is_empty();
        if is_new && self.settings.scopes().count() >= SETTINGS_SCOPES_MAX {
            return Err(MetadataOutcome::SettingsFull);
        }
        self.has_room_for_settings(&current, &configure.overrides)
    }

    pub(super) fn configure_topic(&mut self, configure: &ConfigureTopic) -> MetadataOutcome {
        if let Err(refused) = self.may_configure_topic(configure) {
            return refused;
        }
        let topic = self.topics.get_mut(&configure.name).expect("it was just there");
        topic.config = configure.config.clone();
        MetadataOutcome::Configured
    }

    pub(super) fn configure(&mut self, configure: &Configure) -> MetadataOutcome {
        if let Err(refused) = self.may_configure(configure) {
            return refused;
        }
        self.settings.set(&configure.scope, configure.overrides.clone());
        MetadataOutcome::Configured
    }

    /// Whether `new` fits in the place of `old`.
    pub(super) fn has_room_for_settings(
        &self,
        old: &Overrides,
        new: &Overrides,
    ) -> Result<(), MetadataOutcome> {
        let more = new.bytes().saturating_sub(old.bytes());
        if more > 0 && self.settings_bytes() + more > SETTINGS_BYTES_MAX {
            return Err(MetadataOutcome::SettingsFull);
        }
        Ok(())
    }
}
