//! Crash consistency of the log writer, with a power cut at every write.
//!
//! Replicas of several groups vote, append, truncate and index through one writer. The disk fails
//! at write number N, for every N, and keeps the first K unsynced batches, for every K. After each
//! restart no acknowledged vote or entry is lost, no log has a hole, and the store equals the
//! result of SOME prefix of the submitted requests.
//!
//! The same checks run on RocksDB for a few N, on a copy of the directory as a kill would leave it.

use std::collections::BTreeMap;
use std::future::Future;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use bytes::Bytes;
use node::storage::entry::{self, EntryKind, StoredEntry};
use node::storage::log_writer::{LogWriter, SyncDelay, WriteRequest};
use node::storage::memory::MemoryEngine;
use node::storage::rocks::{RocksEngine, RocksOptions};
use node::storage::{
    Durability, Engine, KeyRange, KeyValue, ScanLimit, Space, StorageError, WriteBatch, keys,
    sealed,
};
use node_core::ids::GroupId;
use parking_lot::Mutex;
use tokio::sync::oneshot;

const GROUPS: u32 = 3;
const TERMS: u64 = 4;

/// Differs between groups, or they would stay in step and always share a write.
fn entries_per_term(group: GroupId) -> u64 {
    3 + u64::from(group.0)
}

/// A submitted request, and whether it was acknowledged.
#[derive(Clone)]
struct Submitted {
    batch: WriteBatch,
    sync: bool,
    acked: bool,
}

/// All requests in the order of submission.
type History = Arc<Mutex<Vec<Submitted>>>;

/// Submits a write and waits for it. Returns `false` if the disk failed first.
async fn write(writer: &LogWriter, history: &History, batch: WriteBatch, sync: bool) -> bool {
    let (sender, receiver) = oneshot::channel();
    {
        // Holding the lock keeps the history in submission order.
        let mut submitted = history.lock();
        let number = submitted.len();
        submitted.push(Submitted { batch: batch.clone(), sync, acked: false });
        let history = Arc::clone(history);
        let done = Box::new(move |outcome: Result<(), StorageError>| {
            history.lock()[number].acked = outcome.is_ok();
            // The waiting replica may be gone.
            let _ = sender.send(outcome.is_ok());
        });
        writer.submit(WriteRequest { batch, sync, done });
    }
    receiver.await.unwrap_or(false)
}

fn vote(group: GroupId, term: u64) -> WriteBatch {
    let key = keys::vote(group);
    let value = sealed::seal(&key, 1, &term.to_be_bytes());
    let mut batch = WriteBatch::new();
    batch.put(Space::State, key, value);
    batch
}

fn append(batch: &mut WriteBatch, group: GroupId, index: u64, term: u64) {
    // Every second entry is large enough for a blob file.
    let payload = Bytes::from(vec![1; if index.is_multiple_of(2) { 10 } else { 600 }]);
    let stored = StoredEntry { term, kind: EntryKind::Command, payload };
    batch.put(Space::Log, keys::log_entry(group, index), entry::encode(group, index, &stored));
}

/// Acts as one replica. In each term it votes, truncates its log by one entry and appends, with up
/// to two writes in flight. It indexes each append without a sync.
async fn replica(group: GroupId, writer: LogWriter, history: History) {
    let mut index_next = 1;
    for term in 1..=TERMS {
        if !write(&writer, &history, vote(group, term), true).await {
            return;
        }
        let mut truncation = WriteBatch::new();
        index_next = (index_next - 1).max(1);
        truncation.delete_range(Space::Log, keys::log_from(group, index_next));
        append(&mut truncation, group, index_next, term);
        index_next += 1;
        let mut in_flight = vec![truncation];
        for _ in 0..entries_per_term(group) {
            let mut batch = WriteBatch::new();
            append(&mut batch, group, index_next, term);
            index_next += 1;
            in_flight.push(batch);
            let writes = in_flight.drain(..).map(|batch| write(&writer, &history, batch, true));
            if !futures::future::join_all(writes).await.into_iter().all(|acked| acked) {
                return;
            }
            let mut indexed = WriteBatch::new();
            let key = keys::index(group, index_next);
            let value = sealed::seal(&key, 1, &term.to_be_bytes());
            indexed.put(Space::State, key, value);
            if !write(&writer, &history, indexed, false).await {
                return;
            }
        }
    }
}

async fn all_replicas(writer: LogWriter, history: &History) {
    let replicas: Vec<_> = (1..=GROUPS)
        .map(|group| tokio::spawn(replica(GroupId(group), writer.clone(), Arc::clone(history))))
        .collect();
    for replica in replicas {
        replica.await.expect("no panic");
    }
    writer.close().await;
}

fn on_one_thread<T>(run: impl Future<Output = T>) -> T {
    tokio::runtime::Builder::new_current_thread().build().expect("no drivers").block_on(run)
}

/// An engine whose writes fail without effect from write number `fails_at` on. `before_write` is
/// called with the number of each earlier write.
struct FailingDisk<E, F> {
    engine: E,
    writes: AtomicUsize,
    fails_at: usize,
    /// Acknowledges synced writes without syncing: a planted bug that the checks must find.
    skips_syncs: bool,
    before_write: F,
}

impl<E: Engine, F: Fn(usize) + Send + Sync> Engine for FailingDisk<E, F> {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.engine.get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        self.engine.scan(space, range, limit)
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        self.engine.last_before(space, range)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError> {
        let number = self.writes.fetch_add(1, Ordering::SeqCst);
        if number >= self.fails_at {
            return Err(StorageError::Io { what: "no power".to_owned(), source: None });
        }
        (self.before_write)(number);
        self.engine.write(batch, if self.skips_syncs { Durability::Buffered } else { durability })
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        self.engine.bytes_used()
    }

    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        self.engine.space_left()
    }
}

/// Runs all replicas on a disk that fails at write `fails_at`. Deterministic.
fn run_until_cut(disk: &MemoryEngine, fails_at: usize, skips_syncs: bool) -> Vec<Submitted> {
    let engine = disk.clone();
    let before_write = |_| {};
    let failing =
        FailingDisk { engine, writes: AtomicUsize::new(0), fails_at, skips_syncs, before_write };
    let history = History::default();
    on_one_thread(async {
        let no_delay = SyncDelay::fixed(Duration::ZERO);
        all_replicas(LogWriter::on_task(Arc::new(failing), no_delay), &history).await;
    });
    history.lock().clone()
}

fn contents(engine: &dyn Engine) -> Vec<Vec<KeyValue>> {
    let everything = KeyRange { start: Bytes::new(), end: Bytes::from_static(&[0xff; 16]) };
    let all = ScanLimit::items(usize::MAX);
    [Space::Log, Space::State]
        .map(|space| engine.scan(space, &everything, all).expect("undamaged"))
        .to_vec()
}

/// Checks that the store equals the result of a prefix of the requests, and that this prefix
/// includes every acknowledged synced request.
fn check_is_prefix(found: &dyn Engine, history: &[Submitted]) -> Result<(), String> {
    let acked = history.iter().rposition(|request| request.acked && request.sync);
    let must_have = acked.map_or(0, |last| last + 1);
    let found = contents(found);
    let model = MemoryEngine::new();
    for (number, request) in history.iter().enumerate() {
        if number >= must_have && contents(&model) == found {
            return Ok(());
        }
        model.write(request.batch.clone(), Durability::Synced).expect("memory");
    }
    if contents(&model) == found {
        return Ok(());
    }
    Err(format!("no first part of {} requests that has the first {must_have}", history.len()))
}

/// Checks Raft's requirements directly: no acknowledged vote is lost, and no log has a hole.
fn check_raft_state(found: &dyn Engine, history: &[Submitted]) -> Result<(), String> {
    let mut votes_acked = BTreeMap::new();
    for request in history.iter().filter(|request| request.acked) {
        for group in (1..=GROUPS).map(GroupId) {
            for term in 1..=TERMS {
                if request.batch == vote(group, term) {
                    votes_acked.insert(group, term);
                }
            }
        }
    }
    for group in (1..=GROUPS).map(GroupId) {
        let key = keys::vote(group);
        let term = found.get(Space::State, &key).expect("undamaged").map_or(0, |value| {
            let body = sealed::open(&key, value).expect("undamaged").body;
            u64::from_be_bytes(body.as_ref().try_into().expect("a term"))
        });
        let acked = votes_acked.get(&group).copied().unwrap_or(0);
        if term < acked {
            return Err(format!("group {group} voted in term {acked} and now knows {term}"));
        }
        let log = found.scan(Space::Log, &keys::log(group), ScanLimit::items(usize::MAX));
        let mut term_last = 0;
        for (expected, (key, value)) in (1..).zip(log.expect("undamaged")) {
            let (_, index) = keys::parse_log_entry(&key).expect("a log key");
            let entry = entry::decode(group, index, value).map_err(|damage| damage.to_string())?;
            if index != expected || entry.term < term_last || entry.term > term {
                return Err(format!("group {group}, term {term}: {index} follows {expected} - 1"));
            }
            term_last = entry.term;
        }
    }
    Ok(())
}

fn check(found: &dyn Engine, history: &[Submitted]) -> Result<(), String> {
    check_raft_state(found, history)?;
    check_is_prefix(found, history)
}

/// Cuts the power at every write, keeping every prefix of the unsynced batches. Returns the number
/// of cuts, or the first violation.
fn cut_everywhere(skips_syncs: bool) -> Result<usize, String> {
    let mut cuts = 0;
    for fails_at in 0.. {
        let whole = MemoryEngine::new();
        let history = run_until_cut(&whole, fails_at, skips_syncs);
        for keep in 0..=whole.pending_batches() {
            let disk = MemoryEngine::new();
            let history = run_until_cut(&disk, fails_at, skips_syncs);
            assert_eq!(disk.pending_batches(), whole.pending_batches(), "runs repeat");
            disk.power_cut(keep);
            check(&disk, &history)
                .map_err(|violated| format!("cut at write {fails_at}, {keep} kept: {violated}"))?;
            cuts += 1;
        }
        let complete =
            history.iter().all(|request| request.acked) && history.len() == all_requests();
        if complete {
            return Ok(cuts);
        }
    }
    unreachable!("the range has no end")
}

fn all_requests() -> usize {
    // Each term has a vote, a truncation, and an append and an index write for each entry.
    let per_term = |group| 1 + 1 + 2 * entries_per_term(GroupId(group));
    usize::try_from((1..=GROUPS).map(per_term).sum::<u64>() * TERMS).expect("small")
}

#[test]
fn nothing_acknowledged_is_lost_wherever_the_power_is_cut() {
    let cuts = cut_everywhere(false).expect("no violation");
    assert!(cuts > 100, "only {cuts} cuts: the workload has become too small");
}

#[test]
fn a_disk_that_acknowledges_before_it_syncs_is_detected() {
    let violated = cut_everywhere(true).expect_err("un-synced votes are lost");
    assert!(violated.contains("voted in term") || violated.contains("no first part"));
}

#[test]
fn a_process_killed_during_writes_finds_all_acknowledged_ones_in_rocksdb() {
    let live = tempfile::tempdir().expect("a temporary directory");
    let images = tempfile::tempdir().expect("a temporary directory");
    let history = History::default();
    let killed = Arc::new(Mutex::new(Vec::new()));
    let before_write = {
        let from = live.path().to_owned();
        let to = images.path().to_owned();
        let history = Arc::clone(&history);
        let killed = Arc::clone(&killed);
        move |number: usize| {
            if [1, 5, 11, 20].contains(&number) {
                // This runs on the writer's thread, so no write is in progress or being
                // acknowledged.
                copy_directory(&from, &to.join(number.to_string()));
                let submitted = history.lock().clone();
                killed.lock().push((number, submitted));
            }
        }
    };
    let engine = RocksEngine::open(live.path(), RocksOptions::default()).expect("opens");
    let writes = AtomicUsize::new(0);
    let failing =
        FailingDisk { engine, writes, fails_at: usize::MAX, skips_syncs: false, before_write };
    on_one_thread(async {
        let writer = LogWriter::on_thread(Arc::new(failing)).expect("a thread can be started");
        all_replicas(writer, &history).await;
    });

    let killed = killed.lock().clone();
    assert_eq!(killed.len(), 4);
    for (number, submitted) in killed {
        let image = images.path().join(number.to_string());
        let found = RocksEngine::open(&image, RocksOptions::default()).expect("opens");
        check(&found, &submitted).unwrap_or_else(|error| panic!("killed at {number}: {error}"));
    }
    let found = RocksEngine::open(live.path(), RocksOptions::default()).expect("opens");
    check(&found, &history.lock()).expect("no violation");
}

fn copy_directory(from: &Path, to: &Path) {
    std::fs::create_dir(to).expect("a new directory");
    for file in std::fs::read_dir(from).expect("readable") {
        let file = file.expect("readable");
        // The only subdirectory holds obsolete WAL files.
        if file.file_type().expect("readable").is_file() {
            std::fs::copy(file.path(), to.join(file.file_name())).expect("copied");
        }
    }
}
