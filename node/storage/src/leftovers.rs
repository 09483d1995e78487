//! Deletes a group's data without writing range tombstones for ranges that are empty.
//!
//! RocksDB processes every range tombstone of a memtable again on the first read after each write.
//! If a thousand new replicas each deleted a dozen empty ranges, that would take half of the node's
//! memory and most of its time.

use node_core::ids::GroupId;

use super::keys::ranges_of_group;
use super::{Engine, ScanLimit, StorageError, WriteBatch};

/// Adds to `batch` the deletion of everything stored for `group`, its manifest record included.
///
/// # Errors
/// Returns the engine's read errors, except for damage: a damaged range is deleted.
pub fn delete(
    engine: &dyn Engine,
    batch: &mut WriteBatch,
    group: GroupId,
) -> Result<(), StorageError> {
    for (space, range) in ranges_of_group(group) {
        let is_empty = match engine.scan(space, &range, ScanLimit::items(1)) {
            Ok(found) => found.is_empty(),
            Err(StorageError::Damaged { .. }) => false,
            Err(error) => return Err(error),
        };
        if !is_empty {
            batch.delete_range(space, range);
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::memory::MemoryEngine;
    use crate::{Durability, Space, keys};

    #[test]
    fn ranges_that_hold_something_are_deleted_and_no_others() {
        let engine = MemoryEngine::new();
        let group = GroupId(7);
        let left = |engine: &MemoryEngine| {
            let mut batch = WriteBatch::new();
            delete(engine, &mut batch, group).expect("it can be read");
            batch
        };
        assert!(left(&engine).is_empty(), "a new group has nothing");
        let mut batch = WriteBatch::new();
        batch.put(Space::Log, keys::log_entry(group, 3), Bytes::from_static(b"entry"));
        batch.put(Space::State, keys::vote(group), Bytes::from_static(b"vote"));
        batch.put(Space::State, keys::vote(GroupId(8)), Bytes::from_static(b"another's"));
        engine.write(batch, Durability::Synced).expect("it has room");
        assert_eq!(left(&engine).writes().len(), 2);
        engine.write(left(&engine), Durability::Synced).expect("it has room");
        assert!(left(&engine).is_empty());
        let other = engine.get(Space::State, &keys::vote(GroupId(8)));
        assert!(other.expect("it can be read").is_some());
    }
}
