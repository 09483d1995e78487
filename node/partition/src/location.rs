//! Says where a record is: in the Raft log, in a block on this disk, or in the object store.
//!
//! The cleaner *seals* the oldest records of the log into blocks. It may upload blocks, which then
//! form a *remote segment*. The entries of uploaded records stay in the log for a while, and reads
//! prefer them to the store.
//!
//! [`PartitionView::locate`] tells the log from the blocks, from memory.
//! [`BatchReader::placed_at`] then tells a local block from a remote segment, by one lookup.

use std::ops::Range;

use node_core::blocks::{BlockIndex, Placed};

use crate::{BatchReadError, BatchReader, PartitionView};

/// Where a read finds a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Location {
    Log,
    /// Like all later records below `end`.
    Blocks {
        end: u64,
    },
}

impl PartitionView {
    pub(crate) fn locate(&self, offset: u64) -> Location {
        match self.sealed_end() {
            end if offset < end => Location::Blocks { end },
            _ => Location::Log,
        }
    }

    /// Whether the log has all readable records from `offset` on.
    pub(crate) fn log_has_from(&self, offset: u64) -> bool {
        self.locate(offset.max(self.log_start)) == Location::Log
    }

    /// The offsets that blocks cover, whether the log still has them or not.
    pub fn block_offsets(&self) -> Range<u64> {
        self.sealed.as_ref().map_or(0..0, |sealed| sealed.offsets.clone())
    }

    /// The records below this offset are read from blocks.
    pub fn sealed_end(&self) -> u64 {
        self.sealed.as_ref().map_or(0, |sealed| {
            let log_from = sealed.remote.map_or(u64::MAX, |it| it.log_from.max(self.stored_from));
            sealed.offsets.end.min(log_from)
        })
    }

    /// The first readable offset that is read from the log.
    pub(crate) fn log_read_start(&self) -> u64 {
        self.sealed_end().max(self.log_start)
    }

    /// Whether the partition has remote segments.
    pub fn is_remote(&self) -> bool {
        self.sealed.as_ref().is_some_and(|sealed| sealed.remote.is_some())
    }

    /// Whether the replicas have all records, whatever the object store has too.
    pub fn is_local(&self) -> bool {
        let has_tree = self.sealed.as_ref().is_some_and(|sealed| sealed.frontier.is_some());
        !self.is_remote() || (self.sealed_end() <= self.log_start && !has_tree)
    }
}

impl BatchReader {
    /// As of now: the cleaner may seal the record right afterwards.
    pub(crate) fn locate(&self, offset: u64) -> Location {
        self.shared.view.borrow().locate(offset)
    }

    /// The local block or the remote segment that covers `offset`.
    pub(crate) async fn placed_at(
        &self,
        offset: u64,
    ) -> Result<Placed<BlockIndex>, BatchReadError> {
        self.with_blocks(move |store| store.placed_at(offset)).await
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use node_core::ids::ClusterId;
    use node_core::partition::{CheckpointLimits, PartitionState, Remote, Sealed};

    use super::*;
    use crate::machine::view_of;

    /// Blocks cover the offsets below 30, and the log has those from `stored_from` on.
    fn view(stored_from: u64, log_from: Option<u64>) -> PartitionView {
        let cluster = ClusterId(uuid::Uuid::nil());
        let remote = log_from.map(|log_from| Remote { log_from, cluster, own_end: 30 });
        let sealed = Some(Arc::new(Sealed { offsets: 0..30, remote, ..Sealed::default() }));
        let empty = view_of(&PartitionState::new(CheckpointLimits::default()));
        PartitionView { stored_from, sealed, ..empty }
    }

    #[test]
    fn a_read_prefers_local_blocks_to_the_log_and_the_log_to_the_store() {
        for (name, view, end) in [
            ("local blocks", view(10, None), 30),
            ("uploaded, partly purged", view(10, Some(0)), 10),
            ("uploaded by a pass that has removed records", view(10, Some(20)), 20),
            ("uploaded and purged", view(30, Some(0)), 30),
        ] {
            assert_eq!(view.locate(end - 1), Location::Blocks { end }, "{name}");
            assert_eq!(view.locate(end), Location::Log, "{name}");
        }
    }
}
