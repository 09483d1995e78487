//! The producers that a partition remembers, read from the store for tools.

use std::io;

use node_core::partition::ProducerSummary;

use super::Partition;
use node_runtime::env::{WorkClass, run_in_place};
use node_storage::{Engine, WriteBatch, keys, row};

impl Partition {
    /// The producers' state by id, including every append that this replica has acknowledged.
    pub async fn producers(&self, engine: &dyn Engine) -> io::Result<Vec<ProducerSummary>> {
        // Applied rows are queued without waiting; this empty write completes after them.
        self.raft.log().write_unsynced(WriteBatch::new()).await?;
        let read = || {
            let rows = row::list(engine, &keys::producers(self.group()));
            let rows = rows.map_err(io::Error::other)?.into_iter();
            rows.map(|row| ProducerSummary::decode(row).map_err(io::Error::other)).collect()
        };
        let producers = run_in_place(WorkClass::Client, read).await;
        self.ensure_open().map_err(io::Error::other)?;
        producers
    }
}
