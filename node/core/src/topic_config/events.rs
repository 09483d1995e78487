//! `events`, `ids` and `ids.window.ms`: the topic settings that treat records as events.

use super::{ConfigChange, Setting, TopicConfig};
use crate::codec::{DecodeError, Reader, Writer};

const SETTINGS: [Setting; 3] = [Setting::Events, Setting::Ids, Setting::IdsWindowMs];

/// The event settings of one topic.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventSettings {
    /// `events`: each replica keeps an index of ids, causes and correlation ids. Default: no.
    pub indexed: bool,
    /// `ids`: records are deduplicated by event id. Fixed at creation. Default: no.
    pub ids_unique: bool,
    /// `ids.window.ms`: how long ids are remembered. Fixed at creation, so that all leaders use the
    /// same value. Default: a day.
    pub ids_window_ms: u64,
}

impl Default for EventSettings {
    fn default() -> EventSettings {
        EventSettings { indexed: false, ids_unique: false, ids_window_ms: 24 * 60 * 60 * 1_000 }
    }
}

impl TopicConfig {
    /// Appends the settings that came with
    /// [`FeatureLevel::EVENTS`](crate::features::FeatureLevel::EVENTS): 24 bytes.
    pub fn write_events(&self, writer: &mut Writer) {
        self.write_values(&SETTINGS, writer);
    }

    /// Reads what [`TopicConfig::write_events`] wrote.
    pub fn read_events(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.read_values(&SETTINGS, reader)
    }
}

impl ConfigChange {
    pub(super) fn is_about_events(self) -> bool {
        SETTINGS.contains(&self.setting)
    }
}
