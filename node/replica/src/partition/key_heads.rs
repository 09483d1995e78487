//! Which version a record key has, and where its newest record is: what changed last in memory, the
//! rest in the store.
//!
//! As with the offset index, apply queues the rows for the store un-waited; what they say stays
//! here until the store has them.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use node_core::ids::GroupId;
use node_core::partition::{KeyHash, KeyHead, KeyTable};

use super::index::IndexError;
use node_storage::{Engine, keys, row};

/// The record keys of one partition replica.
pub struct KeyHeads {
    group: GroupId,
    engine: Arc<dyn Engine>,
    /// Those whose newest record may not be in the store yet; as many as apply is ahead of it.
    recent: Mutex<BTreeMap<KeyHash, KeyHead>>,
}

impl KeyHeads {
    pub fn new(group: GroupId, engine: Arc<dyn Engine>) -> Self {
        Self { group, engine, recent: Mutex::default() }
    }

    /// Takes in what apply made of a key, BEFORE its record is announced.
    pub fn push(&self, key: KeyHash, head: KeyHead) {
        self.lock().insert(key, head);
    }

    /// The store has the rows of all records below `end`.
    pub fn stored(&self, end: u64) {
        self.lock().retain(|_, head| head.offset_last >= end);
    }

    /// Forgets all that is in memory, after a checkpoint was installed.
    pub fn clear(&self) {
        self.lock().clear();
    }

    /// What is known of a key that changed a moment ago.
    pub(crate) fn recent(&self, key: KeyHash) -> Option<KeyHead> {
        self.lock().get(&key).copied()
    }

    /// What is known of a key; `None`: it was never written. May wait for the disk.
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
        // Whole between statements; a panic elsewhere ends the process.
        self.recent.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
