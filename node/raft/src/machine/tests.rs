//! Tests snapshots: installing one across a power cut, and opening a purged log without one.

use std::time::Duration;

use node_core::ids::GroupId;
use openraft::StorageHelper;
use openraft::storage::RaftLogStorage;

use super::*;
use crate::bare_machine::BareMachine;
use crate::harness::NoReplicas;
use crate::log_store::{LogParts, LogStore};
use node_runtime::metrics::Metrics;
use node_storage::entry::{self, EntryKind, StoredEntry};
use node_storage::log_writer::{LogWriter, SyncDelay};
use node_storage::memory::MemoryEngine;
use node_storage::{Durability, Engine, KeyRange, KeyValue, ScanLimit, Space, StorageError, keys};

const GROUP: GroupId = GroupId(2);

/// A disk that silently drops all writes after the first few, as a power cut would.
struct CutDisk {
    memory: MemoryEngine,
    writes_left: Mutex<usize>,
}

impl Engine for CutDisk {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.memory.get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        self.memory.scan(space, range, limit)
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        self.memory.last_before(space, range)
    }

    fn write(&self, batch: WriteBatch, _: Durability) -> Result<(), StorageError> {
        let mut left = self.writes_left.lock();
        if !batch.is_empty() && *left > 0 {
            *left -= 1;
            self.memory.write(batch, Durability::Synced)?;
        }
        Ok(())
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        self.memory.bytes_used()
    }

    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        self.memory.space_left()
    }
}

/// Opens a replica that keeps snapshots.
async fn open(engine: Arc<dyn Engine>) -> (Arc<GroupLog>, Machine) {
    let machine = BareMachine::with_snapshots(GROUP, engine.clone());
    open_as(machine, engine).await
}

async fn open_as(state: BareMachine, engine: Arc<dyn Engine>) -> (Arc<GroupLog>, Machine) {
    let parts = LogParts {
        group: GROUP,
        engine: engine.clone(),
        writer: LogWriter::on_task(engine.clone(), SyncDelay::fixed(Duration::ZERO)),
        repair: Arc::new(NoReplicas),
        keeps_committed: true,
        metrics: Arc::new(Metrics::new()),
    };
    let log = GroupLog::open_repairing(parts, true).await.expect("it opens");
    let (machine, _) = Machine::new(Box::new(state), log.clone(), Box::new(|_| {}));
    (log, machine)
}

fn with_five_entries() -> MemoryEngine {
    let memory = MemoryEngine::new();
    let mut entries = WriteBatch::new();
    for index in 0..5 {
        let stored = StoredEntry { term: 1, kind: EntryKind::Blank, payload: Bytes::new() };
        let value = entry::encode(GROUP, index, &stored);
        entries.put(Space::Log, keys::log_entry(GROUP, index), value);
    }
    memory.write(entries, Durability::Synced).expect("memory");
    memory
}

#[tokio::test]
async fn a_snapshot_and_the_log_it_replaces_change_together_wherever_the_power_is_cut() {
    let last = log_id(2, 9);
    let snapshot = BareMachine::snapshot_at(position(&log_id(2, 9)));
    let mut ends = Vec::new();
    for cut in 0..4 {
        let memory = with_five_entries();
        let disk = CutDisk { memory: memory.clone(), writes_left: Mutex::new(cut) };
        let (log, mut machine) = open(Arc::new(disk)).await;
        let meta = SnapshotMeta { last_log_id: Some(last), ..SnapshotMeta::default() };
        // openraft installs the snapshot and then purges the log.
        machine.install_snapshot(&meta, snapshot.clone()).await.expect("installed");
        let mut store = LogStore(log.clone());
        store.purge(last).await.expect("queued");
        log.write_and_wait(WriteBatch::new()).await.expect("written");

        let (log, mut machine) = open(Arc::new(memory)).await;
        let state = LogStore(log).get_log_state().await.expect("read");
        let (applied, _) = machine.applied_state().await.expect("read");
        ends.push((applied, state.last_purged_log_id, state.last_log_id));
    }
    let before = (None, None, Some(log_id(1, 4)));
    let after = (Some(last), Some(last), Some(last));
    assert_eq!(ends, [before, after, after, after]);
}

/// openraft requires a snapshot for a purged log, and the state machine has none.
#[tokio::test]
async fn a_replica_without_the_snapshot_that_openraft_must_have_does_not_open_and_nothing_panics() {
    let memory = with_five_entries();
    let (log, _) = open(Arc::new(memory.clone())).await;
    LogStore(log.clone()).purge(log_id(1, 2)).await.expect("queued");
    log.write_and_wait(WriteBatch::new()).await.expect("written");

    let engine: Arc<dyn Engine> = Arc::new(memory);
    let open_in_openraft = async |log: Arc<GroupLog>, mut machine: Machine| {
        machine.state().apply_blank(position(&log_id(1, 2)));
        let mut store = LogStore(log);
        let mut opening = StorageHelper::new(&mut store, &mut machine).with_id(1);
        opening.get_initial_state().await.map(drop).expect_err("it lacks a snapshot").to_string()
    };
    let machine = BareMachine::without_snapshots(GROUP, engine.clone());
    let (log, machine) = open_as(machine, engine.clone()).await;
    let refused = open_in_openraft(log, machine).await;
    assert!(refused.contains("nothing to make a snapshot of"), "{refused}");

    // This machine could build a snapshot, but the node is stopping.
    let (log, machine) = open(engine).await;
    log.close();
    let refused = open_in_openraft(log, machine).await;
    assert!(refused.contains("closed"), "{refused}");
}

#[tokio::test]
async fn a_request_for_a_partitions_snapshot_after_its_log_was_closed_is_no_error() {
    let engine: Arc<dyn Engine> = Arc::new(with_five_entries());
    let machine = BareMachine::without_snapshots(GROUP, engine.clone());
    let (log, mut machine) = open_as(machine, engine).await;
    log.close();
    assert!(machine.get_current_snapshot().await.is_ok());
}
