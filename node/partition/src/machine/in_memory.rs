//! The rows and snapshots of a partition whose keys and event ids are in memory, as they are below
//! feature level 6. `pages` has those of the others.

use std::io;

use bytes::Bytes;
use node_core::ids::GroupId;
use node_core::partition::{KeyTable, PartitionState, checkpoint_with_ids, checkpoint_with_keys};

use super::{PartitionMachine, invalid_data};
use node_runtime::limits;
use node_storage::{Engine, ScanLimit, Space, WriteBatch, keys, row};

/// Loads the keys and ids of a replica that is opened.
pub(super) fn restore(
    state: &mut PartitionState,
    group: GroupId,
    engine: &dyn Engine,
) -> io::Result<()> {
    let record_keys = row::list(engine, &keys::record_keys(group)).map_err(io::Error::other)?;
    state.restore_keys(record_keys).map_err(invalid_data)?;
    restore_ids(state, group, engine).map(drop)
}

/// Writes the keys and ids of a snapshot.
pub(super) fn install(state: &PartitionState, group: GroupId, batch: &mut WriteBatch) {
    // Without keys, write no row that an older build would not know.
    if !state.keys().is_empty() {
        row::put(batch, keys::start_keys(group), &state.keys().encode());
    }
    for key in state.keys().keys() {
        if let Some(head) = state.encode_key(key) {
            row::put(batch, keys::record_key(group, key), &head);
        }
    }
    batch.delete_range(Space::State, keys::event_ids_within(group, 0..state.ids_missing().end));
    for ids in state.id_rows() {
        row::put(batch, keys::event_ids(group, ids.base_offset), &ids.encode());
    }
}

impl PartitionMachine {
    /// Adds its keys and ids to the checkpoint at the log start.
    pub(super) fn with_tables(
        &self,
        mut start: PartitionState,
        state_bytes: Bytes,
        rows: &mut WriteBatch,
    ) -> io::Result<Bytes> {
        let forgotten = keys::event_ids_within(self.group, 0..start.ids_missing().start);
        rows.delete_range(Space::State, forgotten);
        let ids = restore_ids(&mut start, self.group, &*self.engine)?;
        let record_keys = match start.applied() {
            Some(at) if self.state.keys_end() > 0 => self.start_keys(at.index, rows)?,
            _ => KeyTable::default(),
        };
        Ok(checkpoint_with_ids(checkpoint_with_keys(state_bytes, &record_keys), &ids))
    }

    /// The key table at the log start checkpoint: the table at the previous start plus the changes
    /// of each checkpoint since. The result replaces both in the store, so no change is merged
    /// twice.
    fn start_keys(&self, start_index: u64, rows: &mut WriteBatch) -> io::Result<KeyTable> {
        let key = keys::start_keys(self.group);
        let before = row::get(&*self.engine, &key).map_err(io::Error::other)?;
        let before = before.map(KeyTable::decode).transpose().map_err(invalid_data)?;
        let mut table = before.unwrap_or_default();
        let passed = keys::checkpoint_keys_through(self.group, start_index);
        let mut rest = passed.clone();
        loop {
            let limit = ScanLimit::items(limits::CHECKPOINT_KEYS_SCANNED_MAX);
            let changes = self.engine.scan(Space::State, &rest, limit).map_err(io::Error::other)?;
            let Some((last, _)) = changes.last() else { break };
            rest.start = keys::after(last);
            for (key, value) in changes {
                let changed = row::open(&key, value).map_err(io::Error::other)?;
                table.absorb(KeyTable::decode(changed).map_err(invalid_data)?);
            }
        }
        if rest != passed {
            row::put(rows, key, &table.encode());
            rows.delete_range(Space::State, passed);
        }
        Ok(table)
    }
}

/// Loads the event ids that `state` remembers from the store, and returns their rows.
fn restore_ids(
    state: &mut PartitionState,
    group: GroupId,
    engine: &dyn Engine,
) -> io::Result<Vec<Bytes>> {
    let missing = keys::event_ids_within(group, state.ids_missing());
    if missing.is_empty() {
        return Ok(Vec::new());
    }
    let rows = row::list(engine, &missing).map_err(io::Error::other)?;
    state.restore_ids(&rows).map_err(invalid_data)?;
    Ok(rows)
}
