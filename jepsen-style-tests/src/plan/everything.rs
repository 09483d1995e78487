//! What a seed decides for the workload `everything`: the features that its run leaves out.
//!
//! A run with all of them finds less, because each removal excuses what another has lost.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Plan;
use crate::model::Feature;

/// Each is left out of a third of the runs.
const OPTIONAL: [Feature; 13] = [
    Feature::Compaction,
    Feature::LongSegments,
    Feature::CompactionLag,
    Feature::Retention,
    Feature::Proofs,
    Feature::Tier,
    Feature::Erasure,
    Feature::Trim,
    Feature::Recreation,
    Feature::Restore,
    Feature::Seek,
    Feature::Expiry,
    Feature::Rule,
];

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EverythingPlan {
    pub without: BTreeSet<Feature>,
    /// The later records of a dead letter's key wait behind it.
    pub letters_hold_keys: bool,
    /// A rule's offsets expire by themselves, in over a minute. Otherwise they are deleted.
    pub waits_for_expiry: bool,
    /// There is a third topic, with tags. Recorded plans that lack it keep their runs.
    #[serde(default)]
    pub has_tags: bool,
}

impl EverythingPlan {
    pub fn has(&self, feature: Feature) -> bool {
        !self.without.contains(&feature)
    }
}

impl Plan {
    /// Most seeds keep few of their faults, because under all of them few steps would end.
    pub(super) fn with_everything(mut self, rng: &mut fastrand::Rng) -> Self {
        let mut without = BTreeSet::from_iter(OPTIONAL.into_iter().filter(|_| rng.u8(..3) == 0));
        // One such record would stop all rules of a runner that copied its header.
        without.extend(rng.bool().then_some(Feature::VersionHeader));
        let everything = EverythingPlan {
            without,
            letters_hold_keys: rng.bool(),
            waits_for_expiry: rng.u8(..8) == 0,
            has_tags: true,
        };
        let count = self.faults.len();
        let kept = [2, 4, 8, count][rng.usize(..4)];
        self.faults.retain(|_| rng.usize(..count) < kept);
        self.producers.clear();
        Self {
            everything: Some(everything),
            readers: 0,
            consumers: 0,
            committers: 1,
            churns_topics: false,
            ..self
        }
    }
}
