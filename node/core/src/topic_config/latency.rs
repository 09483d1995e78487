//! `latency.p99`: a topic's latency target. It is kept as text among the overrides, so it needs no
//! format of its own; a node of an older release stores it without effect.

use super::{ConfigError, Setting, TopicConfig};
use crate::settings::{Edit, EditKind};

pub(super) const LATENCY_P99: &str = "latency.p99";

impl TopicConfig {
    /// The time within which 99 % of the topic's appends should be committed.
    #[must_use]
    pub fn latency_p99_ms(&self) -> Option<u64> {
        milliseconds(self.overrides.get(LATENCY_P99)?)
    }

    pub(super) fn edit_latency(&mut self, edit: &Edit) -> Result<(), ConfigError> {
        let name = LATENCY_P99;
        let invalid = || {
            let expected = "a time from 1ms to 60s in whole units, such as 20ms".to_owned();
            ConfigError::Value { name, value: edit.value.clone(), expected }
        };
        let ms = match edit.kind {
            EditKind::Set => Some(milliseconds(edit.value.trim()).ok_or_else(invalid)?),
            EditKind::Delete => None,
            EditKind::Append | EditKind::Subtract => return Err(ConfigError::NotList { name }),
        };
        self.overrides.set(name, ms.map(|ms| format!("{ms}ms")));
        Ok(())
    }
}

fn milliseconds(text: &str) -> Option<u64> {
    let ms = u64::try_from(Setting::RetentionMs.parse(text)?).ok()?;
    (1..=60_000).contains(&ms).then_some(ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Settings;

    #[test]
    fn a_target_takes_units_and_has_bounds() {
        let target = |value| {
            let edits = [Edit::parse(LATENCY_P99, "5"), Edit::parse(LATENCY_P99, value)];
            let edited = TopicConfig::default().edited(&edits, &Settings::default());
            edited.map(|config| config.latency_p99_ms())
        };
        let valid = ["20ms", " 1 ", "60s", ""].map(target);
        assert_eq!(valid, [Some(20), Some(1), Some(60_000), None].map(Ok));
        for invalid in ["0", "-1", "61s", "1.5ms", "20KiB", "fast"] {
            assert!(matches!(target(invalid), Err(ConfigError::Value { .. })), "{invalid}");
        }
    }
}
