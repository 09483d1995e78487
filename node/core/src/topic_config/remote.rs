//! The settings of tiered storage, and the mark of a restored topic. They are kept as text among
//! the overrides.

use super::TopicConfig;
use crate::partition::retention::Retention;
use crate::settings::Settings;

/// Where a restored topic's first replicas find their records. Clients never see it.
pub(super) const RESTORED: &str = "restored.from";

impl TopicConfig {
    /// Whether records may leave the nodes once the object store has them.
    #[must_use]
    pub fn is_tiered(&self) -> bool {
        self.overrides.get("remote.storage.enable") == Some("true")
    }

    /// What the nodes keep of the records in the object store. As in Kafka, -2 stands for the
    /// topic's retention, which applies anyway.
    #[must_use]
    pub fn local_retention(&self, cluster: &Settings) -> Retention {
        let limit = |name| self.parsed::<u64>(name, cluster).filter(|_| self.is_tiered());
        Retention { ms: limit("local.retention.ms"), bytes: limit("local.retention.bytes") }
    }

    /// The name of the plan by which the topic was restored, and the partitions that it had then.
    #[must_use]
    pub fn restored_from(&self) -> Option<(&str, u32)> {
        let (plan, partitions) = self.overrides.get(RESTORED)?.rsplit_once(' ')?;
        Some((plan, partitions.parse().ok()?))
    }

    pub(crate) fn forget_restore(&mut self) {
        self.overrides.set(RESTORED, None);
    }

    pub fn set_restored_from(&mut self, plan: &str, partitions: u32) {
        self.overrides.set(RESTORED, Some(format!("{plan} {partitions}")));
    }
}
