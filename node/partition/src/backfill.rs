//! Builds the key index of a topic that got `keys=indexed` after it had records: the leader reads
//! the log, and proposes the hashes of the keys (docs/adr/0012-keys-on-disk.md).

use node_core::partition::{IndexKeys, KeyHash};
use quipu_batch::{BatchError, BatchHeader, Records};
use tokio::time::{Instant, sleep, timeout_at};

use super::read::BatchReader;
use super::scan::{self, Visitor};
use crate::Keys;
use node_raft::{RaftGroupError, Role};
use node_runtime::admission::Work;
use node_runtime::env::WorkClass;
use node_runtime::limits;

impl Keys<'_> {
    /// Waits until the topic has `keys=indexed`, which it then keeps.
    pub async fn wait_for_keys_setting(self) {
        drop(self.partition.config.subscribe().wait_for(|config| config.keys_indexed).await);
    }

    /// Waits until the index covers the whole log, for at most [`limits::KEY_INDEX_WAIT`].
    pub async fn wait_for_key_index(self, deadline: Instant) {
        let mut views = self.partition.shared.view.subscribe();
        let built = views.wait_for(|view| view.keys_end == view.high_watermark);
        drop(timeout_at(deadline.min(Instant::now() + limits::KEY_INDEX_WAIT), built).await);
    }

    /// Indexes all records that were appended without their keys, for as long as the replica is
    /// open: a leader that has not heard of the setting yet may add more.
    pub async fn backfill_keys(self) {
        let mut left_min = u64::MAX;
        loop {
            let left = self.unindexed();
            if left == 0 {
                left_min = u64::MAX;
                self.partition.shared.keys_behind.notified().await;
                continue;
            }
            // The index never reaches an end that keeps moving, so appends pause once it gains
            // nothing on them.
            let indexed = if left < left_min {
                self.index_next().await
            } else {
                self.index_without_appends(left_min).await
            };
            left_min = left_min.min(left);
            if indexed.is_none() {
                left_min = u64::MAX;
                sleep(limits::EVENT_INDEX_RETRY).await;
            }
        }
    }

    /// The number of records whose keys are not indexed.
    fn unindexed(self) -> u64 {
        let view = self.partition.shared.view.borrow();
        view.high_watermark - view.keys_end
    }

    /// Returns with fewer than `left_min` records left, so that every pause brings the end nearer.
    async fn index_without_appends(self, left_min: u64) -> Option<()> {
        let _paused = self.partition.append_pause.write().await;
        let mut steps = 0;
        while self.unindexed() > 0 && steps < limits::BACKFILL_PAUSED_STEPS {
            self.index_next().await?;
            steps += usize::from(self.unindexed() < left_min);
        }
        Some(())
    }

    /// Proposes no keys, which makes the replicas move tables that are still in memory to disk.
    pub(crate) async fn move_tables_to_disk(self) -> Result<(), RaftGroupError> {
        let time = self.partition.stamp(self.partition.context.clock.now_ms());
        let keys_end = self.partition.view().keys_end;
        let command = IndexKeys { time, keys_end, base_offset: keys_end, keys: Vec::new() };
        self.partition.activity.touch();
        let deadline = Instant::now() + limits::PROPOSAL_TIMEOUT;
        self.partition.raft.execute(command.encode(), deadline).await.map(drop)
    }

    /// Proposes the keys of the next records. `None` on a follower, and after a failure.
    async fn index_next(self) -> Option<()> {
        if self.partition.raft.role() != Role::Leader {
            return None;
        }
        let log = |failure: &dyn std::fmt::Display| {
            tracing::debug!(group = %self.partition.group(), %failure, "keys were not indexed");
        };
        let view = self.partition.view();
        let base_offset = view.keys_end.max(view.log_start);
        let time = self.partition.stamp(self.partition.context.clock.now_ms());
        let mut command =
            IndexKeys { time, keys_end: view.keys_end, base_offset, keys: Vec::new() };
        if base_offset < view.stable_offset {
            // While appends are paused for these steps, they wait for nothing else.
            let is_paused = self.partition.append_pause.try_read().is_err();
            let _permit =
                if is_paused { None } else { Some(self.partition.admit(Work::Index, 0).await) };
            let reader = BatchReader { disk: WorkClass::Index, ..self.partition.reader.clone() };
            let run = reader.read(base_offset, view.stable_offset, limits::SCANNED_BYTES_AT_ONCE);
            let run = run.await.inspect_err(|failure| log(failure)).ok()?;
            let batches = self
                .partition
                .transactions()
                .hide_aborted(run.bytes)
                .await
                .inspect_err(|failure| log(failure))
                .ok()?;
            command = scan::visit(quipu_batch::split(batches).flatten().collect(), command).await;
        }
        if command.end() == view.keys_end {
            return None;
        }
        self.partition.activity.touch();
        let proposed = self
            .partition
            .raft
            .execute(command.encode(), Instant::now() + limits::PROPOSAL_TIMEOUT);
        proposed.await.inspect_err(|failure| log(failure)).ok().map(drop)
    }
}

impl Visitor for IndexKeys {
    fn visit(&mut self, header: &BatchHeader, records: Result<Records, BatchError>) -> bool {
        let offsets = self.end()..=header.last_offset();
        let mut views = records.iter().flat_map(|records| records.views().flatten()).peekable();
        // The records of a malformed batch, which older releases accepted, count as keyless.
        let key_at = |offset| scan::advance_to(&mut views, offset)?.key.map(KeyHash::of);
        let room = limits::BACKFILL_RECORDS_MAX - self.keys.len();
        self.keys.extend(offsets.take(room).map(key_at));
        self.keys.len() < limits::BACKFILL_RECORDS_MAX
    }
}
