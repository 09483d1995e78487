//! Tests which repairs and writes a group's log accepts, and which it must reject.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::StreamExt;
use openraft::storage::{IOFlushed, RaftLogReader, RaftLogStorage};
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::*;
use crate::types::{Vote, log_id};
use node_storage::entry::EntryKind;
use node_storage::log_writer::SyncDelay;
use node_storage::memory::{Damage, MemoryEngine};
use node_storage::{Durability, Engine};

const GROUP: GroupId = GroupId(1_000);

/// The entries of the group's other replicas, by index.
struct Others {
    entries: BTreeMap<u64, StoredEntry>,
    /// Whether the entries are known to be committed. If not, only one of the requested term is
    /// served.
    committed: bool,
}

impl EntrySource for Others {
    fn fetch(
        &self,
        _: GroupId,
        index: u64,
        term: Option<u64>,
    ) -> BoxFuture<'static, Option<StoredEntry>> {
        let given = |entry: &&StoredEntry| self.committed || Some(entry.term) == term;
        Box::pin(std::future::ready(self.entries.get(&index).filter(given).cloned()))
    }
}

fn others(terms: &[u64]) -> Arc<Others> {
    Arc::new(Others { entries: entries(terms), committed: true })
}

fn entries(terms: &[u64]) -> BTreeMap<u64, StoredEntry> {
    let stored = |term: &u64| StoredEntry {
        term: *term,
        kind: EntryKind::Command,
        payload: Bytes::from(format!("of term {term}")),
    };
    (0..).zip(terms.iter().map(stored)).collect()
}

fn disk_with(entries: &BTreeMap<u64, StoredEntry>, damaged: &[u64]) -> Arc<MemoryEngine> {
    let engine = Arc::new(MemoryEngine::new());
    let mut batch = WriteBatch::new();
    for (index, stored) in entries {
        let value = entry::encode(GROUP, *index, stored);
        batch.put(Space::Log, keys::log_entry(GROUP, *index), value);
    }
    engine.write(batch, Durability::Synced).expect("memory");
    for index in damaged {
        let key = keys::log_entry(GROUP, *index);
        assert!(engine.damage(Space::Log, &key, Damage::FlipBit { bit: 77 }));
    }
    engine
}

async fn open(engine: &Arc<MemoryEngine>, others: &[u64]) -> io::Result<Arc<GroupLog>> {
    GroupLog::open_repairing(parts(engine, self::others(others)), true).await
}

fn parts(engine: &Arc<MemoryEngine>, repair: Arc<dyn EntrySource>) -> LogParts {
    let engine: Arc<dyn Engine> = engine.clone();
    LogParts {
        group: GROUP,
        engine: engine.clone(),
        writer: LogWriter::on_task(engine, SyncDelay::fixed(Duration::ZERO)),
        repair,
        keeps_committed: false,
        metrics: Arc::new(Metrics::new()),
    }
}

fn entry_at(index: u64, term: u64, bytes: usize) -> Entry {
    let payload = Bytes::from(vec![7; bytes]);
    let stored = StoredEntry { term, kind: EntryKind::Command, payload };
    wire::entry_from_stored(index, stored).expect("an entry")
}

fn terms(entries: &[Entry]) -> Vec<u64> {
    entries.iter().map(|entry| term_of(&entry.log_id)).collect()
}

#[tokio::test]
async fn damaged_entries_at_the_end_are_repaired_where_the_log_is_the_committed_one() {
    let disk = disk_with(&entries(&[1, 1, 2, 2, 2]), &[3, 4]);
    let log = open(&disk, &[1, 1, 2, 2, 2, 3]).await.expect("repaired");
    assert_eq!(terms(&log.read(0, 5, usize::MAX).await.expect("read")), [1, 1, 2, 2, 2]);
}

#[tokio::test]
async fn a_log_is_as_long_as_it_was_when_the_block_of_its_end_can_not_be_read() {
    for len in [1, 2, 5, 37] {
        let all = vec![1; len];
        let last = u64::try_from(len).expect("small") - 1;
        for first_damaged in last.saturating_sub(3)..=last {
            let disk = disk_with(&entries(&all), &[]);
            for index in first_damaged..=last {
                let key = keys::log_entry(GROUP, index);
                assert!(disk.damage(Space::Log, &key, Damage::Unreadable));
            }
            // The log must not open shorter: its last entry may have counted toward a commit.
            let refused = open(&disk, &all[..len - 1]).await.map(drop);
            assert_eq!(refused.map_err(|error| error.kind()), Err(io::ErrorKind::InvalidData));

            let log = open(&disk, &all).await.expect("repaired");
            assert_eq!(terms(&log.read(0, last + 1, usize::MAX).await.expect("read")), all);
        }
    }
}

#[tokio::test]
async fn a_conflicting_log_is_not_repaired_with_a_committed_entry() {
    // A later leader committed other entries at 2 and 3, and this replica does not know it yet.
    let disk = disk_with(&entries(&[1, 1, 1, 1]), &[3]);
    let refused = open(&disk, &[1, 1, 3, 3]).await.map(drop);
    assert_eq!(refused.map_err(|error| error.kind()), Err(io::ErrorKind::InvalidData));
}

/// Returns a disk and log on which a replica has voted in term 9 and appended entries of `terms`.
async fn appended_on(terms: &[u64]) -> (Arc<MemoryEngine>, LogStore) {
    let disk = Arc::new(MemoryEngine::new());
    let mut store = LogStore(open(&disk, &[]).await.expect("empty"));
    store.save_vote(&Vote::new(9, 1)).await.expect("written");
    for (index, term) in (0..).zip(terms) {
        append_on(&mut store, index, *term).await;
    }
    (disk, store)
}

async fn append_on(store: &mut LogStore, index: u64, term: u64) {
    store.append([entry_at(index, term, 8)], IOFlushed::noop()).await.expect("queued");
    store.0.write_and_wait(WriteBatch::new()).await.expect("written");
}

/// Damages the last entry and reopens the log, with uncommitted entries of the terms `others` on
/// the other replicas. Returns the log's terms, or `None` if it does not open.
async fn reopened(disk: &Arc<MemoryEngine>, last: u64, others: &[u64]) -> Option<Vec<u64>> {
    let key = keys::log_entry(GROUP, last);
    assert!(disk.damage(Space::Log, &key, Damage::FlipBit { bit: 77 }));
    let others = Arc::new(Others { entries: entries(others), committed: false });
    let log = GroupLog::open_repairing(parts(disk, others), true).await.ok()?;
    Some(terms(&log.read(0, last + 1, usize::MAX).await.expect("whole")))
}

/// This happens when one replica is dead and the third can't commit while this one is closed.
#[tokio::test]
async fn an_uncommitted_last_entry_is_repaired_by_its_term() {
    let (disk, _) = appended_on(&[1, 2, 2]).await;
    assert_eq!(reopened(&disk, 2, &[1, 2, 3]).await, None, "of another term it is another one");
    let (disk, _) = appended_on(&[1, 2, 2]).await;
    assert_eq!(reopened(&disk, 2, &[1, 2, 2]).await, Some(vec![1, 2, 2]));
}

#[tokio::test]
async fn an_uncommitted_entry_of_an_earlier_term_is_repaired_by_the_term_of_its_neighbours() {
    let read = async |own: &[u64], others: &[u64]| {
        let disk = disk_with(&entries(own), &[2, 3]);
        let others = Arc::new(Others { entries: entries(others), committed: false });
        let log = GroupLog::open_repairing(parts(&disk, others), true).await.ok()?;
        Some(terms(&log.read(0, 6, usize::MAX).await.ok()?))
    };
    let own = [1, 2, 2, 2, 2, 3];
    assert_eq!(read(&own, &own).await, Some(own.to_vec()));
    assert_eq!(read(&own, &[1, 2, 2, 4, 4, 4]).await, None, "another entry has that index");
    assert_eq!(read(&[1, 2, 2, 3, 3, 3], &own).await, None, "the neighbours' terms differ");
}

#[tokio::test]
async fn the_term_that_was_known_of_a_truncated_entry_is_not_that_of_its_successor() {
    let (disk, mut store) = appended_on(&[1, 1, 3]).await;
    store.truncate_after(Some(log_id(1, 1))).await.expect("written");
    append_on(&mut store, 2, 1).await;
    assert_eq!(reopened(&disk, 2, &[1, 1, 3]).await, None);
}

#[tokio::test]
async fn a_known_term_is_void_after_a_vote_of_a_build_that_keeps_none() {
    let (disk, _) = appended_on(&[1, 2, 2]).await;
    let mut batch = WriteBatch::new();
    row::put(&mut batch, keys::vote(GROUP), &wire::vote_to_bytes(&Vote::new(10, 1)));
    let newer = entries(&[1, 2, 10]).remove(&2).expect("an entry");
    batch.put(Space::Log, keys::log_entry(GROUP, 2), entry::encode(GROUP, 2, &newer));
    disk.write(batch, Durability::Synced).expect("memory");
    assert_eq!(reopened(&disk, 2, &[1, 2, 2]).await, None);
}

/// An older build runs between the vote for a leader and that leader's first entry.
#[tokio::test]
async fn a_known_term_is_void_once_a_leader_of_another_may_have_sent_entries() {
    let (disk, mut store) = appended_on(&[1, 2, 2]).await;
    store.save_vote(&Vote::new_committed(10, 1)).await.expect("written");
    let newer = entries(&[1, 2, 10]).remove(&2).expect("an entry");
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, keys::log_entry(GROUP, 2), entry::encode(GROUP, 2, &newer));
    disk.write(batch, Durability::Synced).expect("memory");
    assert_eq!(reopened(&disk, 2, &[1, 2, 2]).await, None);

    let (disk, mut store) = appended_on(&[1, 2]).await;
    store.save_vote(&Vote::new_committed(10, 1)).await.expect("written");
    append_on(&mut store, 2, 10).await;
    assert_eq!(reopened(&disk, 2, &[1, 2, 10]).await, Some(vec![1, 2, 10]));
}

#[tokio::test]
async fn an_applied_entry_is_repaired_without_looking_at_those_before_it() {
    let disk = disk_with(&entries(&[1, 1, 1, 1]), &[1]);
    let log = open(&disk, &[9, 1]).await.expect("its last entry is whole");
    log.applied(3);
    assert_eq!(terms(&log.read(0, 4, usize::MAX).await.expect("read")), [1, 1, 1, 1]);
}

#[tokio::test]
async fn a_missing_entry_fails_the_apply_stream_instead_of_ending_it() {
    let mut stored = entries(&[1, 1, 1, 1]);
    stored.remove(&2);
    let disk = disk_with(&stored, &[]);
    let log = open(&disk, &[]).await.expect("its last entry is whole");
    let mut store = LogStore(log);
    for end in [3, 4] {
        let applied: Vec<_> = store.entries_stream(0..end).await.collect().await;
        assert!(applied.last().is_some_and(Result::is_err));
    }
}

#[tokio::test]
async fn a_missing_entry_is_repaired_from_another_replica() {
    let mut stored = entries(&[1, 1, 1, 1]);
    stored.remove(&2);
    let disk = disk_with(&stored, &[]);
    let log = open(&disk, &[1, 1, 1, 1]).await.expect("its last entry is whole");
    assert_eq!(log.read(0, 3, usize::MAX).await.expect("read").len(), 3);
}

#[tokio::test]
async fn damage_is_an_error_while_repairs_are_disabled() {
    let disk = disk_with(&entries(&[1, 1]), &[1]);
    let others = others(&[1, 1]);
    let opened = GroupLog::open_repairing(parts(&disk, others.clone()), false).await.map(drop);
    assert_eq!(opened.map_err(|error| error.kind()), Err(io::ErrorKind::InvalidData));

    let disk = disk_with(&entries(&[1, 1]), &[0]);
    let log = GroupLog::open_repairing(parts(&disk, others), false).await.expect("its last is");
    assert!(log.read(0, 1, 1).await.is_err());
    assert!(log.unrepaired().is_some());
    log.allow_repair();
    assert_eq!(terms(&log.read(0, 1, 1).await.expect("repaired")), [1]);
    assert_eq!(log.unrepaired(), None);
}

#[tokio::test]
async fn a_closed_log_rejects_every_write() {
    let disk = disk_with(&entries(&[1]), &[]);
    let log = open(&disk, &[]).await.expect("whole");
    let writer = log.writer.clone();
    log.close();

    let mut rows = WriteBatch::new();
    row::put(&mut rows, keys::head(GROUP), b"applied");
    log.write_applied(AppliedRows { rows, stored: Box::new(|| panic!("it is not stored")) });
    let mut store = LogStore(log.clone());
    store.append([entry_at(1, 1, 1)], IOFlushed::noop()).await.expect("queued, or not");
    assert!(store.save_vote(&Vote::new(9, 9)).await.is_err());
    assert!(store.truncate_after(None).await.is_err());
    store.purge(log_id(1, 0)).await.expect("queued, or not");
    writer.close().await;

    assert_eq!(disk.get(Space::State, &keys::head(GROUP)), Ok(None));
    assert_eq!(disk.get(Space::State, &keys::vote(GROUP)), Ok(None));
    assert_eq!(disk.get(Space::State, &keys::last_purged(GROUP)), Ok(None));
    assert_eq!(disk.get(Space::Log, &keys::log_entry(GROUP, 1)), Ok(None));
    assert!(disk.get(Space::Log, &keys::log_entry(GROUP, 0)).is_ok_and(|value| value.is_some()));
}

/// A replica that serves entry 2 only when the test releases it.
struct Slow {
    entries: BTreeMap<u64, StoredEntry>,
    requested: Notify,
    release: Notify,
}

impl EntrySource for Arc<Slow> {
    fn fetch(
        &self,
        _: GroupId,
        index: u64,
        _: Option<u64>,
    ) -> BoxFuture<'static, Option<StoredEntry>> {
        let slow = self.clone();
        Box::pin(async move {
            if index == 2 {
                slow.requested.notify_one();
                slow.release.notified().await;
            }
            slow.entries.get(&index).cloned()
        })
    }
}

/// Starts a read of the damaged entry 2, and returns once the repair has requested it.
async fn read_damaged(
    disk: &Arc<MemoryEngine>,
) -> (Arc<GroupLog>, Arc<Slow>, JoinHandle<io::Result<Vec<Entry>>>) {
    let requested = Notify::new();
    let release = Notify::new();
    let slow = Arc::new(Slow { entries: entries(&[1, 1, 1, 1]), requested, release });
    let log = GroupLog::open_repairing(parts(disk, Arc::new(slow.clone())), true);
    let log = log.await.expect("its last entry is whole");
    let reader = log.clone();
    let reading = tokio::spawn(async move { reader.read(2, 3, 1).await });
    slow.requested.notified().await;
    (log, slow, reading)
}

#[tokio::test]
async fn a_repaired_entry_is_not_written_behind_a_truncation_or_purge_that_took_it_away() {
    for purges in [false, true] {
        let disk = disk_with(&entries(&[1, 1, 1, 1]), &[2]);
        let (log, slow, reading) = read_damaged(&disk).await;

        let mut store = LogStore(log.clone());
        if purges {
            store.purge(log_id(1, 2)).await.expect("queued");
        } else {
            store.truncate_after(Some(log_id(1, 1))).await.expect("written");
        }
        slow.release.notify_one();

        let read = reading.await.expect("it ends").expect("whoever began before gets it");
        assert_eq!(terms(&read), [1]);
        log.write_and_wait(WriteBatch::new()).await.expect("written");
        assert_eq!(disk.get(Space::Log, &keys::log_entry(GROUP, 2)), Ok(None));
    }
}

/// Otherwise openraft logs an error when a leader is closed while it reads a damaged entry for a
/// follower.
#[tokio::test]
async fn a_read_of_a_damaged_entry_succeeds_if_the_log_closes_meanwhile() {
    let disk = disk_with(&entries(&[1, 1, 1, 1]), &[2]);
    let (log, slow, reading) = read_damaged(&disk).await;
    log.close();
    slow.release.notify_one();
    let read = reading.await.expect("it ends").expect("it is had from another replica");
    assert_eq!(terms(&read), [1]);
}

#[tokio::test]
async fn an_append_never_waits_for_the_disk_because_votes_would_wait_behind_it() {
    let disk = Arc::new(MemoryEngine::new());
    let parts = parts(&disk, others(&[]));
    let engine: Arc<dyn Engine> = disk.clone();
    // No sync finishes during the test.
    let writer = LogWriter::on_task(engine, SyncDelay::fixed(Duration::from_secs(86_400)));
    let log = GroupLog::open_repairing(LogParts { writer, ..parts }, true).await.expect("empty");
    let mut store = LogStore(log.clone());
    let appends = async {
        for index in 0..40 {
            store.append([entry_at(index, 1, 1 << 20)], IOFlushed::noop()).await.expect("queued");
        }
    };
    assert!(tokio::time::timeout(Duration::from_secs(60), appends).await.is_ok());
    // Back-pressure applies to the callers that submit entries instead.
    assert!(
        tokio::time::timeout(Duration::from_millis(100), log.wait_for_capacity()).await.is_err()
    );
}

#[tokio::test]
async fn a_follower_that_lags_is_sent_what_one_scan_finds_and_a_client_all_that_it_asks_for() {
    let mut stored = entries(&[1; 9]);
    stored.values_mut().for_each(|entry| entry.payload = vec![7; 3_000].into());
    let log = open(&disk_with(&stored, &[]), &[]).await.expect("opened");
    assert_eq!(log.read(0, 9, 10_000).await.expect("read").len(), 3);
    let for_client = log.read_commands(WorkClass::Client, 0..9, 10_000).await;
    assert_eq!(for_client.expect("read").len(), 4);
}

#[tokio::test(start_paused = true)]
async fn under_load_rows_are_deferred_until_they_are_large_or_due_or_another_write_follows() {
    let disk = disk_with(&entries(&[1]), &[]);
    let log = open(&disk, &[]).await.expect("whole");
    let fill_queue =
        || (0..limits::WRITER_BACKLOG_MIN).for_each(|_| log.write_later(WriteBatch::new()));
    let apply = |bytes| {
        let mut rows = WriteBatch::new();
        rows.put(Space::State, keys::head(GROUP), vec![0; bytes].into());
        log.write_applied(AppliedRows { rows, stored: Box::new(|| {}) });
    };
    let stored_bytes = async || {
        tokio::time::sleep(limits::ROWS_DEFERRED_MAX / 10).await;
        disk.get(Space::State, &keys::head(GROUP)).expect("memory").map(|head| head.len())
    };
    apply(9);
    assert_eq!(stored_bytes().await, Some(9), "there is no backlog");
    fill_queue();
    apply(1);
    LogStore(log.clone()).append([entry_at(1, 1, 1)], IOFlushed::noop()).await.expect("queued");
    apply(2);
    assert_eq!(stored_bytes().await, Some(9));
    log.write_later(WriteBatch::new());
    assert_eq!(stored_bytes().await, Some(2));
    apply(limits::ROWS_DEFERRED_BYTES_MAX);
    assert_eq!(stored_bytes().await, Some(limits::ROWS_DEFERRED_BYTES_MAX));
    apply(3);
    tokio::time::sleep(limits::ROWS_DEFERRED_MAX).await;
    assert_eq!(stored_bytes().await, Some(3));
    fill_queue();
    apply(4);
    log.close();
    assert_eq!(stored_bytes().await, Some(4));
}
