//! Finds the end of a stored log, even if the block of its last entry is unreadable.
//!
//! A replica whose log is shorter than it acknowledged can vote for a leader that lacks committed
//! entries. So an index is the end only if the store confirms that nothing follows it; an
//! unreadable block counts as holding entries.

use node_core::ids::GroupId;

use node_storage::{Engine, ScanLimit, Space, StorageError, keys};

/// The index of the last stored entry, intact or damaged; `None` if there is none.
///
/// # Errors
/// Fails if a damaged block extends past this log, so that its end is unknown, or if the disk can't
/// be read at all.
pub(crate) fn last_index(engine: &dyn Engine, group: GroupId) -> Result<Option<u64>, StorageError> {
    match engine.last_before(Space::Log, &keys::log(group)) {
        Ok(None) => Ok(None),
        Ok(Some((key, _))) => Ok(keys::parse_log_entry(&key).map(|(_, index)| index)),
        Err(damaged @ StorageError::Damaged { .. }) => last_held(engine, group, damaged),
        Err(error) => Err(error),
    }
}

/// Finds the greatest index for which `holds_from` is true, by exponential and then binary search.
fn last_held(
    engine: &dyn Engine,
    group: GroupId,
    damaged: StorageError,
) -> Result<Option<u64>, StorageError> {
    if !holds_from(engine, group, 0)? {
        return Ok(None);
    }
    let mut held = 0;
    let mut free = 1;
    while holds_from(engine, group, free)? {
        held = free;
        free = free.checked_mul(2).ok_or_else(|| damaged.clone())?;
    }
    while free - held > 1 {
        let middle = held + (free - held) / 2;
        if holds_from(engine, group, middle)? {
            held = middle;
        } else {
            free = middle;
        }
    }
    Ok(Some(held))
}

fn holds_from(engine: &dyn Engine, group: GroupId, index: u64) -> Result<bool, StorageError> {
    match engine.scan(Space::Log, &keys::log_from(group, index), ScanLimit::items(1)) {
        Ok(rows) => Ok(!rows.is_empty()),
        Err(StorageError::Damaged { .. }) => Ok(true),
        Err(error) => Err(error),
    }
}
