//! The remote segments of a partition that the store may have lost. The leader checks each, and
//! [mends](crate::cleaner) it; the rounds of the backup report what remains.

use std::collections::BTreeMap;

use node_core::blocks::{RemoteSegment, SegmentName};
use node_core::ids::ClusterId;
use tokio::time::Instant;

use node_runtime::limits;

#[derive(Default)]
pub struct LostSegments {
    /// Each with the time of its next check.
    segments: BTreeMap<SegmentName, (RemoteSegment, Instant)>,
    /// The term in which this replica has taken over those of the last manifest.
    pub term: u64,
    /// One was replaced or found, so the backup needs a base that shows it.
    pub wants_base: bool,
    /// The folder and the round that have last asked for such a base.
    pub base_number: Option<(ClusterId, u64)>,
}

impl LostSegments {
    /// Beyond the limit, the next scrub reports it again.
    pub fn suspect(&mut self, segment: &RemoteSegment) {
        if self.segments.len() < limits::LOST_SEGMENTS_MAX {
            self.segments.entry(segment.name).or_insert_with(|| (segment.clone(), Instant::now()));
        }
    }

    pub fn all(&self) -> impl Iterator<Item = &RemoteSegment> {
        self.segments.values().map(|(segment, _)| segment)
    }

    /// A follower passes them on.
    pub fn take(&mut self) -> Vec<RemoteSegment> {
        std::mem::take(&mut self.segments).into_values().map(|(segment, _)| segment).collect()
    }

    /// The one that has waited longest for its check, which it then gets again after a pause.
    pub(crate) fn next_due(&mut self) -> Option<RemoteSegment> {
        let (segment, due) = self.segments.values_mut().min_by_key(|(_, due)| *due)?;
        let is_due = *due <= Instant::now();
        is_due.then(|| {
            *due = Instant::now() + limits::LOST_SEGMENT_PAUSE;
            segment.clone()
        })
    }

    pub fn forget(&mut self, segment: &RemoteSegment) {
        self.wants_base |= self.segments.remove(&segment.name).is_some();
    }
}
