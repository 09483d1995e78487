//! Brings the remote blocks of a partition without the tier back to its replicas. Segments whose
//! records the log still has are only forgotten, so that needs no store.

use node_core::blocks::Placed;
use node_core::partition::CleanStep;
use tokio::time::Instant;

use super::CleanError;
use crate::BatchReader;
use crate::Cleaner;
use crate::archive::Access;
use node_runtime::admission::Work;
use node_runtime::env::WorkClass;
use node_runtime::limits;

impl Cleaner<'_> {
    /// Goes on where an earlier call has stopped. Does nothing while a pass runs.
    pub async fn recall_blocks(self) -> Result<(), CleanError> {
        let Ok(_begun) = self.partition.cleaner.begun.try_lock() else { return Ok(()) };
        let began = Instant::now();
        let result = self.recall().await;
        self.note_pass(&result, began);
        result
    }

    async fn recall(self) -> Result<(), CleanError> {
        self.yield_to_transfer()?;
        let view =
            self.partition.linearizable_view(Instant::now() + limits::READ_INDEX_TIMEOUT).await?;
        let Some(sealed) = view.sealed.as_ref().filter(|_| view.is_remote()) else { return Ok(()) };
        // Only the blocks have the salts of a Merkle tree.
        let end = if sealed.frontier.is_some() { sealed.offsets.end } else { view.sealed_end() };
        let mut generation = sealed.generation;
        let mut offset = sealed.offsets.start;
        let mut bytes = 0;
        if end <= sealed.log_start {
            // No block stays. The log start may be inside one, so no separate step may drop up to
            // it: a restored replica can refuse `Localize`, and must then still have whole blocks.
            offset = offset.max(sealed.log_start.min(sealed.offsets.end));
        }
        let reader = BatchReader { disk: WorkClass::Upkeep, ..self.partition.reader.clone() };
        while offset < end {
            let placed = reader.placed_at(offset).await?;
            if let Placed::Local(index) = &placed {
                (offset, bytes) = (index.offsets.end, bytes + index.bytes());
            }
            while offset < placed.offsets().end {
                let permit = self.partition.admit(Work::Clean, limits::BLOCK_PLAIN_BYTES).await;
                let block = Box::new(reader.block_at(offset, Access::Scan).await?);
                drop(permit);
                if block.index.offsets.start != offset {
                    return Err(CleanError::Overtaken);
                }
                (offset, bytes) = (block.index.offsets.end, bytes + block.index.bytes());
                self.check_space(0)?;
                self.yield_to_transfer()?;
                // Apply would refuse a stale block, but its entry could have erased records.
                self.check_generation(generation).await?;
                generation = self.propose_clean(generation, CleanStep::Recall { block }).await?;
            }
        }
        self.yield_to_transfer()?;
        self.propose_clean(generation, CleanStep::Localize { end: offset, bytes }).await.map(drop)
    }

    async fn check_generation(self, generation: u64) -> Result<(), CleanError> {
        self.partition.raft.ensure_writable(Instant::now() + limits::PROPOSAL_TIMEOUT).await?;
        let is_newer = self.partition.view().generation() > generation;
        if is_newer { Err(CleanError::Overtaken) } else { Ok(()) }
    }
}
