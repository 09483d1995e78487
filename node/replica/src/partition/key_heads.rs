//! The head of each record key: its version and the offset of its newest record. Recent changes are
//! in memory, the rest in the store.
//!
//! As with the offset index, applying an entry queues the rows without waiting, so a head stays in
//! memory until it is stored.

use std::collections::BTreeMap;
use std::sync::Arc;

use node_core::ids::GroupId;
use node_core::partition::{KeyHash, KeyHead, KeyTable};
use parking_lot::{Mutex, MutexGuard};

use super::index::IndexError;
use node_storage::{Engine, keys, row};

/// The record keys of one partition replica.
pub struct KeyHeads {
    group: GroupId,
    engine: Arc<dyn Engine>,
    /// Heads that may not be stored yet. Bounded by how far applying is ahead of the store.
    recent: Mutex<BTreeMap<KeyHash, KeyHead>>,
}

impl KeyHeads {
    pub fn new(group: GroupId, engine: Arc<dyn Engine>) -> Self {
        Self { group, engine, recent: Mutex::default() }
    }

    /// Adds a key's new head. Call it BEFORE its record is published.
    pub fn push(&self, key: KeyHash, head: KeyHead) {
        self.lock().insert(key, head);
    }

    /// Notes that the store has the rows of all records below `end`, and evicts their heads.
    pub fn stored(&self, end: u64) {
        self.lock().retain(|_, head| head.offset_last >= end);
    }

    /// Forgets all that is in memory, after a checkpoint was installed.
    pub fn clear(&self) {
        self.lock().clear();
    }

    /// A key's head, if it is still in memory.
    pub(crate) fn recent(&self, key: KeyHash) -> Option<KeyHead> {
        self.lock().get(&key).copied()
    }

    /// A key's head; `None` if the key was never written. May block on the disk.
    pub fn get(&self, key: KeyHash) -> Result<Option<KeyHead>, IndexError> {
        if let Some(head) = self.recent(key) {
            return Ok(Some(head));
        }
        let Some(row) = row::get(&*self.engine, &keys::record_key(self.group, key))? else {
            return Ok(None);
        };
        let damaged = |_| IndexError::DamagedKey { group: self.group };
        Ok(KeyTable::decode(row).map_err(damaged)?.get(key))
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<KeyHash, KeyHead>> {
        self.recent.lock()
    }
}
