//! Access to the Raft state and the partitions on a disk, for the simulator's checkers.

use crate::cluster_node::LocalReplica;
pub use node_partition::PartitionMachine;
pub use node_raft::StateMachine;
pub use node_raft::probe::{DiskEntry, DiskReplica, DiskVote, LiveReplica, entry};
use node_storage::{Engine, StorageError, manifest};

/// The replicas that a disk holds.
///
/// # Errors
/// If the manifest can't be read.
pub fn replicas(disk: &dyn Engine) -> Result<Vec<DiskReplica>, StorageError> {
    let records = manifest::list(disk)?;
    let replicas = records.iter().filter_map(|record| LocalReplica::of_manifest(record).ok());
    replicas.map(|local| DiskReplica::read(disk, local.group, local.replica)).collect()
}
