//! A replica's storage without Raft, for `quipu-sim cuts` only: the real log with the real state
//! machine of a partition or a coordinator.

use std::io;
use std::sync::Arc;

use node_core::groups::GroupTable;
use node_core::ids::GroupId;
use node_core::partition::CheckpointLimits;

use crate::tables::TableMachine;
use node_partition::PartitionMachine;
pub use node_raft::harness::{Appended, HarnessEntry, ReplicaHarness};
use node_storage::Engine;
use node_storage::log_writer::LogWriter;

/// The kind of state machine behind the log.
#[derive(Debug, Clone, Copy)]
pub enum HarnessKind {
    /// A partition, whose data is its log entries.
    Partition(CheckpointLimits),
    /// A table, whose data is its snapshot.
    Coordinator,
}

/// Opens the stored replica and recovers it as openraft does at startup. A log that ends before the
/// applied position (a snapshot was installed, but the log not yet purged) is purged up to that
/// position. A table applies the entries that it knows to be committed.
pub async fn open(
    engine: Arc<dyn Engine>,
    writer: LogWriter,
    group: GroupId,
    kind: HarnessKind,
) -> io::Result<ReplicaHarness> {
    let keeps_committed = matches!(kind, HarnessKind::Coordinator);
    let log = ReplicaHarness::open_log(engine.clone(), writer, group, keeps_committed).await?;
    match kind {
        HarnessKind::Partition(limits) => {
            let (machine, _) = PartitionMachine::open(group, engine, limits)?;
            ReplicaHarness::start(log, Box::new(machine)).await
        }
        HarnessKind::Coordinator => {
            let (machine, _) = TableMachine::<GroupTable>::open(group, engine, Box::new(|_| {}))?;
            ReplicaHarness::start(log, Box::new(machine)).await
        }
    }
}
