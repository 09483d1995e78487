//! What can be seen of consensus from outside: what open replicas say of themselves, and what a
//! disk holds of a group. Read-only, for simulations that check Raft's promises; no node uses it.

use crate::member::LocalReplica;
pub use node_raft::probe::{DiskEntry, DiskReplica, DiskVote, LiveReplica, entry};
use node_storage::{Engine, StorageError, manifest};

/// The replicas that a disk holds.
///
/// # Errors
/// If the manifest can't be read.
pub fn replicas(disk: &dyn Engine) -> Result<Vec<DiskReplica>, StorageError> {
    let records = manifest::list(disk)?;
    let local_replica = records.iter().filter_map(|record| LocalReplica::of_manifest(record).ok());
    local_replica
        .map(|local_replica| DiskReplica::read(disk, local_replica.group, local_replica.replica))
        .collect()
}
