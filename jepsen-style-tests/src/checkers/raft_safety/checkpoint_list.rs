//! Tracks one replica's on-disk log between probes, reading only the entries that changed.

use super::probe::Checkpoint;

/// The entries last read from one replica's log.
#[derive(Debug, Clone, Default)]
pub struct CheckpointList {
    /// Consecutive entries.
    checkpoints: Vec<Checkpoint>,
    start: u64,
}

impl CheckpointList {
    /// Reads the changes to a log that now spans `start..end`. Returns the first changed index and
    /// all entries from there on.
    ///
    /// Only a suffix can change, and a rewritten entry has a different term. The backward scan
    /// therefore stops at the first unchanged entry.
    pub fn follow(
        &mut self,
        (start, end): (u64, u64),
        mut read: impl FnMut(u64) -> Option<Checkpoint>,
    ) -> (u64, Vec<Checkpoint>) {
        let purged = usize::try_from(start.saturating_sub(self.start)).unwrap_or(usize::MAX);
        self.checkpoints.drain(..purged.min(self.checkpoints.len()));
        if self.checkpoints.is_empty() || start < self.start {
            self.checkpoints.clear();
        }
        self.start = start;
        while let Some(last) = self.checkpoints.last() {
            if last.id.index < end && read(last.id.index) == Some(*last) {
                break;
            }
            self.checkpoints.pop();
        }
        let changed = self.checkpoints.last().map_or(start, |last| last.id.index + 1);
        // Stop at the first unreadable entry.
        let new: Vec<Checkpoint> = (changed..end).map_while(read).collect();
        self.checkpoints.extend(&new);
        (changed, new)
    }
}

#[cfg(test)]
mod tests {
    use super::super::probe::LogId;
    use super::*;

    fn log(terms: &[u64]) -> Vec<Checkpoint> {
        let checkpoints = terms.iter().zip(0_u64..);
        checkpoints
            .map(|(term, index)| Checkpoint { id: LogId { term: *term, index }, hash: *term })
            .collect()
    }

    fn follow(
        checkpoint_list: &mut CheckpointList,
        start: u64,
        terms: &[u64],
    ) -> (u64, usize, usize) {
        let (log, mut reads) = (log(terms), 0);
        let end = u64::try_from(log.len()).expect("short");
        let (changed, new) = checkpoint_list.follow((start, end), |index| {
            reads += 1;
            log.get(usize::try_from(index).expect("short")).copied()
        });
        (changed, new.len(), reads)
    }

    #[test]
    fn only_what_is_new_is_read() {
        let mut checkpoint_list = CheckpointList::default();
        assert_eq!(follow(&mut checkpoint_list, 0, &[1, 1, 2]), (0, 3, 3));
        assert_eq!(follow(&mut checkpoint_list, 0, &[1, 1, 2]), (3, 0, 1));
        assert_eq!(follow(&mut checkpoint_list, 0, &[1, 1, 2, 2]), (3, 1, 2));
    }

    #[test]
    fn a_suffix_that_was_replaced_is_read_again() {
        let mut checkpoint_list = CheckpointList::default();
        follow(&mut checkpoint_list, 0, &[1, 1, 2, 2]);
        assert_eq!(follow(&mut checkpoint_list, 0, &[1, 1, 3]), (2, 1, 3));
        assert_eq!(follow(&mut checkpoint_list, 0, &[1]), (1, 0, 1));
    }

    #[test]
    fn a_purged_prefix_is_let_go() {
        let mut checkpoint_list = CheckpointList::default();
        follow(&mut checkpoint_list, 0, &[1, 1, 2]);
        assert_eq!(follow(&mut checkpoint_list, 2, &[1, 1, 2, 2]), (3, 1, 2));
        assert_eq!(follow(&mut checkpoint_list, 4, &[1, 1, 2, 2, 2]), (4, 1, 1));
    }
}
