//! A topic's settings as clients edit and read them: ours, and all of Kafka's.

use super::compaction::PROOFS;
use super::latency::LATENCY_P99;
use super::{ConfigChange, ConfigError, Partitioner, Setting, TopicConfig, event_format_setting};
use crate::features::FeatureLevel;
use crate::settings::{Definition, Edit, EditKind, Settings, Source, TIMESTAMP_DIFFERENCE};

impl TopicConfig {
    /// The settings of a new topic in a cluster at `level`: the cluster's defaults, edited.
    pub fn of_new_topic(
        edits: &[Edit],
        cluster: &Settings,
        level: FeatureLevel,
    ) -> Result<TopicConfig, ConfigError> {
        let mut config = TopicConfig::default();
        for setting in Setting::ALL {
            config.set(default_of(setting, cluster));
        }
        config.edit(edits, cluster)?;
        let is_chosen =
            |edit: &Edit| edit.name == Setting::Partitioner.name() && edit.kind == EditKind::Set;
        if config.keys_indexed && level >= FeatureLevel::SETTINGS && !edits.iter().any(is_chosen) {
            config.partitioner = Some(Partitioner::Murmur2);
        }
        config.default_ids_scope(level);
        config.default_conditions(false, level);
        config.confirm_cleanup(None, level);
        Ok(config)
    }

    /// The settings of an existing topic after the edits. A deleted setting gets the default that
    /// the cluster has now.
    pub fn edited(&self, edits: &[Edit], cluster: &Settings) -> Result<TopicConfig, ConfigError> {
        let mut fixed = Setting::ALL.into_iter().filter(|setting| setting.is_fixed());
        if let Some(setting) =
            fixed.find(|setting| edits.iter().any(|edit| edit.name == setting.name()))
        {
            return Err(ConfigError::Fixed { setting });
        }
        let mut next = self.clone();
        next.edit(edits, cluster)?;
        self.check_change(&next)?;
        self.check_event_identity(&next)?;
        next.note_stored_conditions(self);
        Ok(next)
    }

    /// The value of one of Kafka's settings, and where it comes from. A value with an effect counts
    /// as the topic's own once it differs from the cluster's default.
    #[must_use]
    pub fn kafka_value(&self, definition: &Definition, cluster: &Settings) -> (String, Source) {
        if let Some(value) = self.overrides.get(definition.name) {
            return (value.to_owned(), Source::Own);
        }
        let (default, source) = cluster.topic_default(definition);
        match definition.setting {
            Some(setting) if setting.nearest(default) != Some(self.value(setting)) => {
                (self.text(setting), Source::Own)
            }
            Some(_) | None => (default.to_owned(), source),
        }
    }

    fn edit(&mut self, edits: &[Edit], cluster: &Settings) -> Result<(), ConfigError> {
        let had_difference = self.overrides.get(TIMESTAMP_DIFFERENCE.name).is_some();
        for edit in edits {
            if let Some(definition) = Definition::of_topic(&edit.name) {
                self.edit_kafka(definition, edit, cluster)?;
            } else if let Some(name) = event_format_setting(&edit.name) {
                self.edit_event_format(name, edit)?;
            } else if edit.name == LATENCY_P99 {
                self.edit_latency(edit)?;
            } else if edit.name == PROOFS {
                self.edit_proofs(edit)?;
            } else if edit.name == super::conditions::HEADER {
                self.edit_conditions(edit)?;
            } else if edit.name == super::COPIES_OF {
                self.edit_copies(edit)?;
            } else if edit.name == super::accept::ACCEPT {
                self.edit_accept(edit)?;
            } else if [super::tags::TAGS, super::tags::PATHS].contains(&edit.name.as_str()) {
                self.edit_tags(edit)?;
            } else {
                self.edit_own(Setting::from_name(&edit.name)?, edit, cluster)?;
            }
        }
        if had_difference || self.overrides.get(TIMESTAMP_DIFFERENCE.name).is_some() {
            self.follow_timestamp_difference(cluster);
        }
        let lag = |name| self.overrides.get(name).and_then(|ms| ms.parse::<i64>().ok());
        let lags = lag("min.compaction.lag.ms").zip(lag("max.compaction.lag.ms"));
        if lags.is_some_and(|(least, most)| least > most) {
            let reason = "min.compaction.lag.ms can't be greater than max.compaction.lag.ms";
            return Err(ConfigError::Conflict { reason });
        }
        self.check_tags()
    }

    /// As in Kafka 3, the older setting gives both bounds that are not set themselves.
    fn follow_timestamp_difference(&mut self, cluster: &Settings) {
        for setting in [Setting::TimestampBeforeMaxMs, Setting::TimestampAfterMaxMs] {
            if self.overrides.get(setting.name()).is_none() {
                let difference = self.overrides.get(TIMESTAMP_DIFFERENCE.name);
                self.set(match difference.and_then(|text| setting.nearest(text)) {
                    Some(value) => ConfigChange { setting, value },
                    None => default_of(setting, cluster),
                });
            }
        }
    }

    fn edit_kafka(
        &mut self,
        definition: &Definition,
        edit: &Edit,
        cluster: &Settings,
    ) -> Result<(), ConfigError> {
        let text = definition.edited(&self.kafka_value(definition, cluster).0, edit)?;
        if let Some(setting) = definition.setting {
            self.set(match text.as_deref().and_then(|text| setting.nearest(text)) {
                Some(value) => ConfigChange { setting, value },
                None => default_of(setting, cluster),
            });
        }
        self.overrides.set(definition.name, text);
        Ok(())
    }

    fn edit_own(
        &mut self,
        setting: Setting,
        edit: &Edit,
        cluster: &Settings,
    ) -> Result<(), ConfigError> {
        self.replace(match edit.kind {
            EditKind::Set => ConfigChange { setting, value: setting.read_text(&edit.value)? },
            EditKind::Delete => default_of(setting, cluster),
            EditKind::Append | EditKind::Subtract => {
                return Err(ConfigError::NotList { name: setting.name() });
            }
        });
        Ok(())
    }
}

fn default_of(setting: Setting, cluster: &Settings) -> ConfigChange {
    let default =
        Definition::of_setting(setting).map(|definition| cluster.topic_default(definition).0);
    let value = default.and_then(|text| setting.nearest(text));
    ConfigChange { setting, value: value.unwrap_or_else(|| TopicConfig::default().value(setting)) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Scope;

    fn edits(pairs: &[(&str, &str)]) -> Vec<Edit> {
        pairs.iter().map(|(name, value)| Edit::parse(name, value)).collect()
    }

    fn created(pairs: &[(&str, &str)], cluster: &Settings) -> TopicConfig {
        TopicConfig::of_new_topic(&edits(pairs), cluster, FeatureLevel::SETTINGS).unwrap()
    }

    #[test]
    fn both_tables_have_the_same_defaults() {
        assert_eq!(created(&[], &Settings::default()), TopicConfig::default());
    }

    #[test]
    fn a_topic_that_indexes_keys_gets_a_partitioner_once() {
        let cluster = Settings::default();
        let keyed = ("keys", "indexed");
        assert_eq!(created(&[keyed], &cluster).partitioner, Some(Partitioner::Murmur2));
        assert_eq!(created(&[keyed, ("partitioner", "none")], &cluster).partitioner, None);
        let old = TopicConfig::of_new_topic(&edits(&[keyed]), &cluster, FeatureLevel::EVENTS);
        let old = old.unwrap();
        assert_eq!(old.known_since(), FeatureLevel::KEY_INDEX);
        let set = |config: &TopicConfig, value| {
            config.edited(&edits(&[("partitioner", value)]), &cluster)
        };
        let crc32 = set(&old, "crc32").unwrap();
        assert_eq!(crc32.partitioner, Some(Partitioner::Crc32));
        assert_eq!(set(&crc32, "crc32").as_ref(), Ok(&crc32));
        for other in ["murmur2", "none", ""] {
            assert_eq!(set(&crc32, other), Err(ConfigError::PartitionerFixed));
        }
    }

    #[test]
    fn unique_ids_stay_in_the_partitions_that_remember_them() {
        let cluster = Settings::default();
        let unique = ("ids", "unique");
        let set =
            |config: TopicConfig, value| config.edited(&edits(&[("partitioner", value)]), &cluster);
        let refused = set(created(&[unique], &cluster), "crc32");
        assert!(matches!(refused, Err(ConfigError::Conflict { .. })), "{refused:?}");
        assert!(set(created(&[unique], &cluster), "murmur2").is_ok());
        assert!(set(created(&[unique, ("partitioner", "crc32")], &cluster), "crc32").is_ok());
    }

    #[test]
    fn a_default_of_the_cluster_never_shortens_the_retention_of_an_existing_topic() {
        let mut cluster = Settings::default();
        let existing = created(&[], &cluster);
        let overrides = cluster.edited(&Scope::Cluster, &edits(&[("log.retention.ms", "1s")]));
        cluster.set(&Scope::Cluster, overrides.unwrap());
        let definition = Definition::of_topic("retention.ms").unwrap();
        let existing = existing.edited(&edits(&[("segment.ms", "5")]), &cluster).unwrap();
        assert_eq!(existing.kafka_value(definition, &cluster), ("-1".to_owned(), Source::Own));
        let reset = existing.edited(&edits(&[("retention.ms", "")]), &cluster).unwrap();
        for config in [created(&[], &cluster), reset] {
            assert_eq!(config.retention.ms, Some(1_000));
            let inherited = ("1000".to_owned(), Source::Cluster);
            assert_eq!(config.kafka_value(definition, &cluster), inherited);
        }
    }

    #[test]
    fn both_names_of_the_size_limit_report_the_same_value() {
        let cluster = Settings::default();
        let config = created(&[("max.message.bytes", "10485760")], &cluster);
        assert_eq!(config.max_batch_bytes, 10_485_760);
        let config = config.edited(&edits(&[("max.batch.bytes", "1KiB")]), &cluster).unwrap();
        let definition = Definition::of_topic("max.message.bytes").unwrap();
        assert_eq!(config.kafka_value(definition, &cluster), ("1024".to_owned(), Source::Own));
    }

    #[test]
    fn the_timestamp_difference_of_kafka_3_gives_the_bounds_that_are_not_set() {
        let (cluster, difference) = (Settings::default(), TIMESTAMP_DIFFERENCE.name);
        let mut config = created(&[(difference, "5")], &cluster);
        let (after, no_limit) = ("message.timestamp.after.max.ms", i64::MAX.unsigned_abs());
        for (edit, bounds) in [
            ((after, "7"), (5, 7)),
            ((after, ""), (5, 5)),
            ((difference, ""), (no_limit, no_limit)),
        ] {
            config = config.edited(&edits(&[edit]), &cluster).unwrap();
            assert_eq!((config.timestamps.before_max_ms, config.timestamps.after_max_ms), bounds);
        }
    }

    #[test]
    fn compaction_waits_for_the_segment_settings_that_are_reported() {
        let (cluster, policy) = (Settings::default(), edits(&[("cleanup.policy", "compact")]));
        let config = TopicConfig::of_new_topic(&policy, &cluster, FeatureLevel::BLOCKS).unwrap();
        let compaction = config.compaction(&cluster).unwrap();
        assert_eq!((compaction.segment_ms, compaction.segment_bytes), (604_800_000, 1 << 30));
    }

    #[test]
    fn an_empty_cleanup_policy_keeps_all_records() {
        let pairs = [("retention.ms", "1"), ("cleanup.policy-", "delete")];
        let config = created(&pairs, &Settings::default());
        assert_eq!((config.retention_in_force().ms, config.cleanup.is_compact()), (None, false));
    }
}
