//! Slow disk reads of old records delay only their readers, not Raft or appends.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use parking_lot::{Condvar, Mutex};

use super::key_versions::append_at;
use super::*;
use node_partition::{Isolation, OffsetPosition, OffsetQuery, Reservation};
use node_runtime::env::WorkClass;
use node_storage::{Durability, Engine, KeyRange, KeyValue, ScanLimit, WriteBatch};

/// An in-memory engine whose reads block while `cold` is set.
#[derive(Default)]
struct ColdDisk {
    memory: MemoryEngine,
    cold: Mutex<bool>,
    warmed: Condvar,
    waiting: AtomicUsize,
    /// Set if a read timed out, which means that it blocked the test from clearing `cold`.
    stuck: AtomicBool,
}

impl ColdDisk {
    fn set_cold(&self, cold: bool) {
        *self.cold.lock() = cold;
        self.warmed.notify_all();
    }

    fn wait(&self) {
        let mut cold = self.cold.lock();
        if *cold {
            self.waiting.fetch_add(1, Ordering::Relaxed);
            let longest = Duration::from_secs(20);
            let waited = self.warmed.wait_while_for(&mut cold, |cold| *cold, longest);
            if waited.timed_out() {
                self.stuck.store(true, Ordering::Relaxed);
            }
        }
    }
}

impl Engine for ColdDisk {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>, StorageError> {
        self.wait();
        self.memory.get(space, key)
    }

    fn scan(
        &self,
        space: Space,
        range: &KeyRange,
        limit: ScanLimit,
    ) -> Result<Vec<KeyValue>, StorageError> {
        self.wait();
        self.memory.scan(space, range, limit)
    }

    fn last_before(
        &self,
        space: Space,
        range: &KeyRange,
    ) -> Result<Option<KeyValue>, StorageError> {
        self.wait();
        self.memory.last_before(space, range)
    }

    fn write(&self, batch: WriteBatch, durability: Durability) -> Result<(), StorageError> {
        self.memory.write(batch, durability)
    }

    fn bytes_used(&self) -> Result<u64, StorageError> {
        self.memory.bytes_used()
    }

    fn space_left(&self) -> Result<Option<u64>, StorageError> {
        self.memory.space_left()
    }
}

/// Uses one worker thread, so that a single blocking read on it would stall the whole node.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn while_a_cold_disk_is_read_the_group_votes_and_takes_appends() {
    let disk = Arc::new(ColdDisk::default());
    let port = free_port();
    let first = [start_on(1, port, Disk::Given(disk.clone()), &[]).await];
    form_cluster(&first).await;
    create_unreplicated_topic(&first[0], "t", 1, TopicConfig::default()).await;
    for value in ["one", "two", "three"] {
        append(&first, "t", 0, value).await;
    }
    let [node] = first;
    node.node.stop().await;
    node.node.close().await;

    // After a restart none of the old records is in memory.
    let nodes = [start_on(1, port, Disk::Given(disk.clone()), &[]).await];
    append(&nodes, "t", 0, "four").await;
    let partition = wait_for_replica(&nodes[0], "t", 0).await;
    disk.set_cold(true);
    let fetch = |offset| {
        let partition = partition.clone();
        let query = FetchQuery {
            isolation: Isolation::Native,
            offset,
            bytes_max: 1 << 20,
            bytes_min: 0,
            wait_until: Instant::now(),
            level: Level::Committed,
            deadline: deadline_in(60),
        };
        tokio::spawn(async move { partition.fetch(query).await })
    };
    let fetched = [fetch(0), fetch(1)];
    let found = tokio::spawn({
        let partition = partition.clone();
        let position = OffsetPosition::EntryTime(1);
        let level = Level::Committed;
        let deadline = deadline_in(60);
        let query = OffsetQuery {
            isolation: Isolation::Native,
            position,
            level,
            deadline,
            search_until: deadline,
            may_store: true,
        };
        async move { partition.find_offset(query, &mut Reservation::unshared()).await }
    });
    let hash = tokio::spawn({
        let partition = partition.clone();
        async move { partition.chain_hash_at(1).await }
    });
    until("four reads that wait", async || {
        (disk.waiting.load(Ordering::Relaxed) >= 4).then_some(())
    })
    .await;

    assert_eq!(append(&nodes, "t", 0, "five").await, 4);
    assert!(partition.raft().read_index().await.is_ok());
    assert!(!disk.stuck.load(Ordering::Relaxed), "they waited for the disk too");

    disk.set_cold(false);
    for (fetched, from) in fetched.into_iter().zip(0..) {
        let fetched = fetched.await.expect("no panic").expect("it is read");
        let first = quipu_batch::split(fetched.record_set).next().expect("a batch");
        let header = quipu_batch::BatchHeader::parse(&first.expect("whole")).expect("a header");
        assert_eq!(header.base_offset, from);
    }
    assert_eq!(found.await.expect("no panic").expect("it is found").offset, 0);
    assert!(hash.await.expect("no panic").is_some());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_that_cannot_apply_stops_receiving_entries() {
    const ENTRIES: u64 = 40;
    let disks: [Arc<ColdDisk>; 3] = Default::default();
    let mut nodes = Vec::new();
    for (disk, label) in disks.iter().zip(1..) {
        nodes.push(start_on(label, free_port(), Disk::Given(disk.clone()), &[]).await);
    }
    form_cluster(&nodes).await;
    create_topic(&nodes[0], "t", 1, TopicConfig { keys_indexed: true, ..Default::default() }).await;
    assert_eq!(append_at(&nodes, "first", 0, "v").await, Ok(0));
    let follower = usize::from(leader(&nodes, "t", 0).await.address == nodes[0].address);
    let partition = wait_for_replica(&nodes[follower], "t", 0).await;
    let has = async |end| (partition.view().high_watermark == end).then_some(());
    until("the first record", async || has(1).await).await;

    // Apply reads the version of each new key.
    disks[follower].set_cold(true);
    let value = "v".repeat(1_000_000);
    for key in 1..=ENTRIES {
        assert_eq!(append_at(&nodes, &key.to_string(), 0, &value).await, Ok(key));
    }
    until("a backlog", async || partition.raft().log().has_apply_backlog().then_some(())).await;
    let received = partition.raft().summary().last_index;
    disks[follower].set_cold(false);
    assert!(received < Some(ENTRIES * 3 / 4), "{received:?}");
    until("all records", async || has(ENTRIES + 1).await).await;
}

/// Tasks should not migrate between threads, because each thread that runs them retains memory.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn tasks_stay_on_their_thread_while_partitions_are_opened() {
    let nodes = [start_on(1, free_port(), Disk::Given(Arc::new(ColdDisk::default())), &[]).await];
    form_cluster(&nodes).await;
    create_unreplicated_topic(&nodes[0], "first", 1, TopicConfig::default()).await;
    append(&nodes, "first", 0, "one").await;
    let mut threads = Vec::new();
    for number in 0..40 {
        let name = format!("t{number}");
        create_unreplicated_topic(&nodes[0], &name, 1, TopicConfig::default()).await;
        append(&nodes, &name, 0, "one").await;
        threads.push(tokio::spawn(async { std::thread::current().id() }).await.expect("no panic"));
    }
    threads.dedup();
    // Right after the bootstrap some work blocks in place, which moves tasks to a new thread.
    assert!(threads.len() <= 3, "{threads:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn tasks_stay_on_their_thread_while_an_index_or_raft_reads() {
    for reader in [WorkClass::Index, WorkClass::Consensus] {
        let thread = || std::thread::current().id();
        let task = tokio::spawn(async move { [thread(), reader.read(thread).await, thread()] });
        let [before, reading, after] = task.await.expect("no panic");
        assert!(before == after && reading != before, "{reader:?}");
    }
}
