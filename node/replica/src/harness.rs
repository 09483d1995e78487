//! A replica's storage without Raft, for `quipu-sim cuts` only: the real log, and the real machine
//! of a partition or of a coordinator behind it.

use std::io;
use std::sync::Arc;

use node_core::groups::GroupTable;
use node_core::ids::GroupId;
use node_core::partition::CheckpointLimits;

use crate::partition::PartitionMachine;
use crate::tables::TableMachine;
pub use node_raft::harness::{Appended, HarnessEntry, ReplicaHarness};
use node_storage::Engine;
use node_storage::log_writer::LogWriter;

/// What the replica is of.
#[derive(Debug, Clone, Copy)]
pub enum HarnessKind {
    /// A log group: its entries are the data.
    Partition(CheckpointLimits),
    /// A table group: its snapshot is the data.
    Coordinator,
}

/// Opens the replica as the disk has it, and does what openraft does at a start: a log that
/// ends before what is applied (a snapshot was installed, and its log was not purged yet) is
/// purged up to there; a table applies what it knows to be committed.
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
