//! Tracks one replica's on-disk log between probes, reading only the entries that changed.

use super::probe::EntryDigest;

/// The entries last read from one replica's log.
#[derive(Debug, Clone, Default)]
pub struct LogTracker {
    /// Consecutive entries.
    digests: Vec<EntryDigest>,
    start: u64,
}

impl LogTracker {
    /// Reads the changes to a log that now spans `start..end`. Returns the first changed index and
    /// all entries from there on.
    ///
    /// Only a suffix can change, and a rewritten entry has a different term. The backward scan
    /// therefore stops at the first unchanged entry.
    pub fn follow(
        &mut self,
        (start, end): (u64, u64),
        mut read: impl FnMut(u64) -> Option<EntryDigest>,
    ) -> (u64, Vec<EntryDigest>) {
        let purged = usize::try_from(start.saturating_sub(self.start)).unwrap_or(usize::MAX);
        self.digests.drain(..purged.min(self.digests.len()));
        if self.digests.is_empty() || start < self.start {
            self.digests.clear();
        }
        self.start = start;
        while let Some(last) = self.digests.last() {
            if last.id.index < end && read(last.id.index) == Some(*last) {
                break;
            }
            self.digests.pop();
        }
        let changed = self.digests.last().map_or(start, |last| last.id.index + 1);
        // Stop at the first unreadable entry.
        let new: Vec<EntryDigest> = (changed..end).map_while(read).collect();
        self.digests.extend(&new);
        (changed, new)
    }
}

#[cfg(test)]
mod tests {
    use super::super::probe::LogId;
    use super::*;

    fn log(terms: &[u64]) -> Vec<EntryDigest> {
        let digests = terms.iter().zip(0_u64..);
        digests
            .map(|(term, index)| EntryDigest { id: LogId { term: *term, index }, hash: *term })
            .collect()
    }

    fn follow(log_tracker: &mut LogTracker, start: u64, terms: &[u64]) -> (u64, usize, usize) {
        let log = log(terms);
        let mut reads = 0;
        let end = u64::try_from(log.len()).expect("short");
        let (changed, new) = log_tracker.follow((start, end), |index| {
            reads += 1;
            log.get(usize::try_from(index).expect("short")).copied()
        });
        (changed, new.len(), reads)
    }

    #[test]
    fn only_what_is_new_is_read() {
        let mut log_tracker = LogTracker::default();
        assert_eq!(follow(&mut log_tracker, 0, &[1, 1, 2]), (0, 3, 3));
        assert_eq!(follow(&mut log_tracker, 0, &[1, 1, 2]), (3, 0, 1));
        assert_eq!(follow(&mut log_tracker, 0, &[1, 1, 2, 2]), (3, 1, 2));
    }

    #[test]
    fn a_suffix_that_was_replaced_is_read_again() {
        let mut log_tracker = LogTracker::default();
        follow(&mut log_tracker, 0, &[1, 1, 2, 2]);
        assert_eq!(follow(&mut log_tracker, 0, &[1, 1, 3]), (2, 1, 3));
        assert_eq!(follow(&mut log_tracker, 0, &[1]), (1, 0, 1));
    }

    #[test]
    fn a_purged_prefix_is_dropped() {
        let mut log_tracker = LogTracker::default();
        follow(&mut log_tracker, 0, &[1, 1, 2]);
        assert_eq!(follow(&mut log_tracker, 2, &[1, 1, 2, 2]), (3, 1, 2));
        assert_eq!(follow(&mut log_tracker, 4, &[1, 1, 2, 2, 2]), (4, 1, 1));
    }
}
