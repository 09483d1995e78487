//! The encoding of a topic's settings. Each feature level appends its settings to the earlier ones.

use super::{CleanupPolicy, ConfigChange, Setting, TopicConfig};
use crate::codec::{DecodeError, Reader, Writer};
use crate::features::FeatureLevel;
use crate::settings::Overrides;

impl TopicConfig {
    /// Appends the settings that came after the first level, up to `level`.
    pub fn write_up_to(&self, level: FeatureLevel, writer: &mut Writer) {
        if level >= FeatureLevel::KEY_INDEX {
            self.write_keys(writer);
        }
        if level >= FeatureLevel::KAFKA {
            self.write_cleanup(writer);
        }
        if level >= FeatureLevel::EVENTS {
            self.write_events(writer);
        }
        if level >= FeatureLevel::SETTINGS {
            self.write_overrides(writer);
        }
    }

    /// Reads what [`TopicConfig::write_up_to`] wrote.
    pub fn read_up_to(
        &mut self,
        level: FeatureLevel,
        reader: &mut Reader,
    ) -> Result<(), DecodeError> {
        if level >= FeatureLevel::KEY_INDEX {
            self.read_keys(reader)?;
        }
        if level >= FeatureLevel::KAFKA {
            self.read_cleanup(reader)?;
        }
        if level >= FeatureLevel::EVENTS {
            self.read_events(reader)?;
        }
        if level >= FeatureLevel::SETTINGS {
            self.read_overrides(reader)?;
        }
        Ok(())
    }

    /// Appends the settings that came with [`FeatureLevel::SETTINGS`]: 32 bytes, and the overrides.
    pub fn write_overrides(&self, writer: &mut Writer) {
        self.write_values(&Setting::FIFTH, writer);
        self.overrides.write(writer);
    }

    /// Reads what [`TopicConfig::write_overrides`] wrote.
    pub fn read_overrides(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.read_values(&Setting::FIFTH, reader)?;
        self.overrides = Overrides::read(reader)?;
        Ok(())
    }

    /// Appends the settings that came with [`FeatureLevel::KAFKA`]: one byte.
    pub fn write_cleanup(&self, writer: &mut Writer) {
        writer.u8(self.cleanup.number());
    }

    /// Reads what [`TopicConfig::write_cleanup`] wrote.
    pub fn read_cleanup(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        let policy = CleanupPolicy::from_number(reader.u8()?);
        self.cleanup = policy.ok_or_else(|| reader.invalid("there is no such cleanup policy"))?;
        Ok(())
    }

    /// Appends the settings that came with [`FeatureLevel::KEY_INDEX`]: one byte.
    pub fn write_keys(&self, writer: &mut Writer) {
        writer.bool(self.keys_indexed);
    }

    /// Reads what [`TopicConfig::write_keys`] wrote.
    pub fn read_keys(&mut self, reader: &mut Reader) -> Result<(), DecodeError> {
        self.keys_indexed = reader.bool()?;
        Ok(())
    }

    /// Appends the values of all settings that the first feature level has.
    ///
    /// # Panics
    /// If a value is out of its bounds: no replica could read it again.
    pub fn write(&self, writer: &mut Writer) {
        self.write_values(&Setting::FIRST, writer);
    }

    pub(super) fn write_values(&self, settings: &[Setting], writer: &mut Writer) {
        for &setting in settings {
            let value = self.value(setting);
            assert!(setting.allows(value), "{setting} = {value}");
            writer.i64(value);
        }
    }

    /// Reads what [`TopicConfig::write`] wrote.
    pub fn read(reader: &mut Reader) -> Result<TopicConfig, DecodeError> {
        let mut config = TopicConfig::default();
        config.read_values(&Setting::FIRST, reader).map(|()| config)
    }

    pub(super) fn read_values(
        &mut self,
        settings: &[Setting],
        reader: &mut Reader,
    ) -> Result<(), DecodeError> {
        for &setting in settings {
            let value = reader.i64()?;
            if !setting.allows(value) {
                return Err(reader.invalid("a setting is out of its bounds"));
            }
            self.set(ConfigChange { setting, value });
        }
        Ok(())
    }
}
