//! Remembers when the tables' commands without a time were applied, until the backup has them.
//!
//! Only a cluster below level 10 has such commands. A restart dates them anew.

use std::collections::BTreeMap;

use node_core::features::FeatureLevel;
use node_core::ids::GroupId;
use parking_lot::Mutex;

use super::Archive;
use node_runtime::limits;

/// By group and index.
#[derive(Default)]
pub(super) struct AppliedTimes(Mutex<BTreeMap<(u32, u64), u64>>);

impl Archive {
    pub fn note_applied(&self, group: GroupId, index: u64) {
        if self.is_on() && self.parts.metadata.borrow().level() < FeatureLevel::BACKUP_RECORD {
            let times = &mut *self.times.0.lock();
            times.insert((group.0, index), self.parts.clock.now_ms());
            // The coordinators' commands mostly have times of their own.
            if times.len() > limits::BACKUP_TIMES_MAX {
                times.pop_last();
            }
        }
    }

    pub fn applied_ms(&self, group: GroupId, index: u64) -> Option<u64> {
        self.times.0.lock().get(&(group.0, index)).copied()
    }
}

impl AppliedTimes {
    /// Forgets each group's entries below its end.
    pub(super) fn forget(&self, ends: &BTreeMap<u32, u64>) {
        self.0.lock().retain(|(group, index), _| Some(index) >= ends.get(group));
    }
}
