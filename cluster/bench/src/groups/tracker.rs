//! Tracks which member consumes each partition, and how long records are delayed during a
//! rebalance.
//!
//! A delay runs from a record's scheduled append to its delivery to a member, so a stall shows as
//! many late records, not one. Only the first delivery counts, not a redelivery after its owner
//! crashed without committing.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;

/// Partition owners and delays, shared by all members.
#[derive(Debug)]
pub(super) struct OwnerTracker {
    state: Mutex<State>,
    owner_changed: Notify,
}

#[derive(Debug)]
struct State {
    partitions: Vec<Partition>,
    changing: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Partition {
    /// The member that received the latest record.
    owner: Option<u64>,
    /// All records below this offset have been delivered.
    next_offset: u64,
    /// The owner when the change began. `waited` is the longest delay since then.
    owner_before: Option<u64>,
    waited: Duration,
    /// The longest append latency since the change began.
    appended: Duration,
}

/// The effect of one membership change on a partition.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct PartitionDelay {
    /// The partition has a different owner than before.
    pub(super) moved: bool,
    /// The longest delay from scheduled append to delivery.
    pub(super) waited: Duration,
    /// The longest delay from scheduled append to acknowledgement.
    pub(super) appended: Duration,
}

impl OwnerTracker {
    pub(super) fn new(partitions: usize) -> OwnerTracker {
        let partitions = vec![Partition::default(); partitions];
        OwnerTracker {
            state: Mutex::new(State { partitions, changing: false }),
            owner_changed: Notify::new(),
        }
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Records the delivery of a record to a member.
    pub(super) fn on_delivered(
        &self,
        member: u64,
        partition: usize,
        offset: u64,
        waited: Duration,
    ) {
        let mut state = self.state();
        let changing = state.changing;
        let Some(entry) = state.partitions.get_mut(partition) else { return };
        let is_new_owner = entry.owner.replace(member) != Some(member);
        if offset >= entry.next_offset {
            entry.next_offset = offset + 1;
            if changing {
                entry.waited = entry.waited.max(waited);
            }
        }
        if is_new_owner {
            self.owner_changed.notify_waiters();
        }
    }

    /// Records the acknowledgement of an append.
    pub(super) fn appended(&self, partition: usize, waited: Duration) {
        let mut state = self.state();
        let changing = state.changing;
        if let Some(entry) = state.partitions.get_mut(partition).filter(|_| changing) {
            entry.appended = entry.appended.max(waited);
        }
    }

    /// Starts measuring a membership change.
    pub(super) fn begin(&self) {
        let mut state = self.state();
        state.changing = true;
        for entry in &mut state.partitions {
            entry.owner_before = entry.owner;
            entry.waited = Duration::ZERO;
            entry.appended = Duration::ZERO;
        }
    }

    /// Counts the partitions whose latest record went to `member`.
    pub(super) fn owned_by(&self, member: u64) -> usize {
        self.state().partitions.iter().filter(|partition| partition.owner == Some(member)).count()
    }

    /// Waits until `condition` holds, rechecking whenever a partition changes its owner.
    pub(super) async fn until(&self, condition: impl Fn(&OwnerTracker) -> bool) {
        loop {
            let owner_changed = self.owner_changed.notified();
            tokio::pin!(owner_changed);
            owner_changed.as_mut().enable();
            if condition(self) {
                return;
            }
            owner_changed.await;
        }
    }

    /// Whether every partition has delivered a record to some member.
    pub(super) fn all_owned(&self) -> bool {
        self.state().partitions.iter().all(|partition| partition.owner.is_some())
    }

    /// Stops measuring, and returns the result for each partition.
    pub(super) fn end(&self) -> Vec<PartitionDelay> {
        let mut state = self.state();
        state.changing = false;
        let delay = |partition: &Partition| PartitionDelay {
            moved: partition.owner != partition.owner_before,
            waited: partition.waited,
            appended: partition.appended,
        };
        state.partitions.iter().map(delay).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_partition_has_moved_if_another_member_was_given_its_records() {
        let tracker = OwnerTracker::new(2);
        tracker.on_delivered(1, 0, 0, MS);
        assert!(!tracker.all_owned());
        tracker.on_delivered(2, 1, 0, MS);
        assert!(tracker.all_owned());
        tracker.begin();
        tracker.on_delivered(1, 0, 1, 7 * MS);
        tracker.on_delivered(1, 1, 1, 30 * MS);
        tracker.on_delivered(1, 1, 2, 20 * MS);
        assert_eq!((tracker.owned_by(1), tracker.owned_by(2)), (2, 0));
        let delays = tracker.end();
        let appended = Duration::ZERO;
        assert_eq!(delays[0], PartitionDelay { moved: false, waited: 7 * MS, appended });
        assert_eq!(delays[1], PartitionDelay { moved: true, waited: 30 * MS, appended });
    }

    #[test]
    fn a_record_that_is_given_again_has_not_waited() {
        let tracker = OwnerTracker::new(1);
        tracker.on_delivered(1, 0, 5, MS);
        tracker.begin();
        tracker.on_delivered(2, 0, 4, 900 * MS);
        tracker.on_delivered(2, 0, 5, 900 * MS);
        tracker.on_delivered(2, 0, 6, 3 * MS);
        assert_eq!(tracker.end()[0].waited, 3 * MS);
    }

    #[test]
    fn what_waited_before_the_change_does_not_count() {
        let tracker = OwnerTracker::new(1);
        tracker.on_delivered(1, 0, 0, 500 * MS);
        tracker.appended(0, 400 * MS);
        tracker.begin();
        tracker.on_delivered(1, 0, 1, 3 * MS);
        tracker.appended(0, 2 * MS);
        tracker.appended(0, MS);
        assert_eq!(
            tracker.end()[0],
            PartitionDelay { moved: false, waited: 3 * MS, appended: 2 * MS }
        );
    }
}
