//! One partition replica: appends on the leader, reads on any replica.
//!
//! - `append`, `entry_builder`: combine queued appends into Raft entries.
//! - `barrier`: read consistency levels; `fetch`: reads with long polling.
//! - `location`: where an offset is. `read`, `index`: offset → entry → batches.
//! - `read_key`, `list_keys`, `erased_version`, `back_pointers`: reads by key.
//! - `entry_cache`, `entry_starts`: caches for the scattered reads by key and by tag.
//! - `key_store`: the rows of keys and ids; `pages` sends them to a new replica; `backfill` adds
//!   the keys of older records.
//! - `select`: filtered reads; `events`: the index of event ids and links; `event_rules`: how
//!   both read a record.
//! - `tags`: queries by types and tags, and the conditions of appends on them.
//! - `decode`, `scan`: decompress and parse batches on blocking threads.
//! - `misplaced`: detects keys that belong to another partition.
//! - `time_search`: finds records by timestamp; `time_bounds`: lets filters skip by it.
//! - `closing`, `describe`: for reads in one order, the time that is closed and those of records.
//! - `memory`: the budget that all reads share.
//! - `machine`: the Raft state machine and its rows in the store.
//! - `transactions`: markers, and waiting for them; `aborted`: hides aborted records.
//! - `producers`: lists the producer state, for tools.
//! - `retention`: deletes records by age and size; `trim`: deletes them on request.
//! - `blocks`: sealed records; `cleaner`: seals, compacts and erases; `proofs`: of sealed records.
//! - `scrub`: checks blocks and chain hashes; `base`: the snapshot that a backup takes.
//! - [`archive`]: the node's object store; [`findings`]: the damage that it has found.

mod aborted;
mod append;
pub mod archive;
mod back_pointers;
mod backfill;
mod barrier;
mod base;
mod blocks;
mod cleaner;
mod closing;
pub mod decode;
mod describe;
mod entry_builder;
mod entry_cache;
mod entry_starts;
mod erased_version;
mod event_rules;
mod events;
mod fetch;
pub mod findings;
mod head_cache;
mod index;
mod key_store;
mod list_keys;
mod load;
mod location;
mod machine;
mod memory;
mod misplaced;
mod pages;
mod producers;
mod proofs;
mod read;
mod read_key;
mod retention;
mod scan;
mod scrub;
mod select;
mod tags;
#[cfg(test)]
mod tests;
mod time_bounds;
mod time_search;
mod transactions;
mod trim;

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use node_core::ids::{GroupId, ReplicaId, TopicName};
use node_core::time::EntryTime;
use node_core::topic_config::TopicConfig;
use parking_lot::Mutex;
use tokio::sync::{Notify, RwLock, Semaphore, watch};

pub use append::{AppendError, Appended, Appender, NewAppend, Ticket};
pub use back_pointers::RecordRef;
pub use barrier::{Level, ReadError};
pub use blocks::LostSegments;
pub use cleaner::{CleanError, CleanPolicy, Cleaner, PassKind};
pub use describe::{Described, Span};
pub use entry_cache::EntryCache;
pub use erased_version::ErasedVersion;
pub use event_rules::EventRules;
pub use events::{FindQuery, Found};
pub use fetch::{
    FetchQuery, Fetched, Isolation, OffsetPosition, OffsetQuery, OffsetsFound, TermEnd,
};
pub use head_cache::HeadCache;
pub use list_keys::{KeyList, KeyListCursor, KeyListQuery};
pub use load::LoadToken;
pub use machine::{PartitionMachine, PartitionShared, PartitionView};
pub use memory::{ReadMemory, Reservation};
pub use proofs::{ProofQuery, ProveError};
pub use read::{BatchReadError, BatchReader};
pub use read_key::{Backward, KeyQuery, KeyRead};
pub use scrub::ChainCheck;
pub use select::{LeftOut, Picked, Selected};
pub use tags::{BatchTerms, TagCondition, TagConflict, TagPage, TagRead};
pub use transactions::marker_batch;
pub use trim::TrimError;

use crate::archive::Archive;
use crate::findings::Findings;
use node_liveness::GroupActivity;
use node_liveness::Linearizer;
use node_raft::RaftGroup;
use node_runtime::admission::{Admission, Flow, Permit, Work};
use node_runtime::env::{Clock, WorkClass};
use node_runtime::metrics::Metrics;

/// The resources that all partitions of a node share.
pub struct PartitionContext {
    pub clock: Arc<dyn Clock>,
    pub linearizer: Linearizer,
    pub metrics: Arc<Metrics>,
    /// Limits the bytes of pending appends on this node; one permit for each byte.
    pub append_bytes: Arc<Semaphore>,
    pub entry_cache: EntryCache,
    pub head_cache: Arc<HeadCache>,
    pub admission: Arc<Admission>,
    pub findings: Arc<Findings>,
    /// Signalled when a proof waits for records to be sealed.
    pub seal_now: Arc<Notify>,
    pub archive: Arc<Archive>,
}

/// One partition's replica.
pub struct Partition {
    pub topic: TopicName,
    context: Arc<PartitionContext>,
    raft: Arc<RaftGroup>,
    activity: Arc<GroupActivity>,
    shared: Arc<PartitionShared>,
    reader: BatchReader,
    appends: Arc<Flow>,
    /// Started by the first append, so a follower has none.
    appender: OnceLock<Appender>,
    /// Appends wait while `backfill` holds this.
    append_pause: RwLock<()>,
    latches: Arc<tags::Latches>,
    config: watch::Sender<TopicConfig>,
    /// `None` until the metadata has the topic.
    event_rules: watch::Sender<Option<EventRules>>,
    ages: retention::Ages,
    known_times: Mutex<time_search::KnownTimes>,
    time_bounds: time_bounds::TimeBounds,
    misplaced: misplaced::MisplacedKeys,
    cleaner: cleaner::CleanerState,
}

/// A partition's reads by key, and its key index.
#[derive(Clone, Copy)]
pub struct Keys<'a> {
    partition: &'a Partition,
}

/// A partition's filtered reads, and its index of event ids and links.
#[derive(Clone, Copy)]
pub struct Events<'a> {
    partition: &'a Partition,
}

/// The open and the aborted transactions of a partition.
#[derive(Clone, Copy)]
pub struct Transactions<'a> {
    partition: &'a Partition,
}

/// The arguments of [`Partition::new`].
pub struct PartitionParts {
    pub topic: TopicName,
    pub config: TopicConfig,
    pub context: Arc<PartitionContext>,
    pub raft: Arc<RaftGroup>,
    pub shared: Arc<PartitionShared>,
    pub activity: Arc<GroupActivity>,
}

impl Partition {
    pub fn new(parts: PartitionParts) -> Self {
        let PartitionParts { topic, config, context, raft, shared, activity } = parts;
        shared.keys.use_cache(context.head_cache.clone());
        shared.use_clock(context.linearizer.peers.clock());
        let reader = BatchReader {
            log: raft.log().clone(),
            index: shared.index.clone(),
            shared: shared.clone(),
            context: context.clone(),
            disk: WorkClass::Client,
            flow: context.admission.flow(Work::Read, topic.as_str()),
            tasks: raft.tasks().clone(),
        };
        let appends = context.admission.flow(Work::Append, topic.as_str());
        let config = watch::Sender::new(config);
        let ages = retention::Ages::new();
        let misplaced = misplaced::MisplacedKeys::default();
        Self {
            topic,
            context,
            raft,
            activity,
            shared,
            reader,
            appends,
            appender: OnceLock::new(),
            append_pause: RwLock::default(),
            latches: Arc::default(),
            config,
            event_rules: watch::Sender::default(),
            ages,
            misplaced,
            cleaner: cleaner::CleanerState::default(),
            known_times: Mutex::default(),
            time_bounds: time_bounds::TimeBounds::default(),
        }
    }

    pub fn group(&self) -> GroupId {
        self.raft.group()
    }

    pub fn replica(&self) -> ReplicaId {
        self.raft.replica()
    }

    pub fn raft(&self) -> &Arc<RaftGroup> {
        &self.raft
    }

    pub fn cleaner(self: &Arc<Self>) -> Cleaner<'_> {
        Cleaner { partition: self }
    }

    pub fn keys(&self) -> Keys<'_> {
        Keys { partition: self }
    }

    pub fn transactions(&self) -> Transactions<'_> {
        Transactions { partition: self }
    }

    pub fn events(&self) -> Events<'_> {
        Events { partition: self }
    }

    /// What this replica has applied so far.
    pub fn view(&self) -> PartitionView {
        self.shared.view.borrow().clone()
    }

    /// The log start and the high watermark, without a copy of the whole view.
    fn offsets(&self) -> (u64, u64) {
        let view = self.shared.view.borrow();
        (view.log_start, view.high_watermark)
    }

    /// The topic's settings as last applied on this node.
    pub fn config(&self) -> TopicConfig {
        self.config.borrow().clone()
    }

    pub fn set_config(&self, config: TopicConfig) {
        let target = config.latency_p99_ms().map(Duration::from_millis);
        self.appends.set_target(target);
        self.raft.tasks().set_urgent(target.is_some());
        self.config.send_if_modified(|current| {
            let changed = *current != config;
            *current = config;
            changed
        });
    }

    /// Frees the index records of entries that have left memory, which the node limits as a whole.
    pub fn trim_index_cache(&self) {
        self.shared.index.evict_before(self.raft.log().cached_range().start);
    }

    /// Waits for the turn of one step of `work`, which is charged until the result is dropped.
    async fn admit(&self, work: Work, bytes: usize) -> Permit {
        self.context.admission.flow(work, "").admit(bytes).await
    }

    /// Has openraft adopt the checkpoint at the log start as its snapshot whenever the start moves.
    pub async fn follow_log_start(&self) {
        loop {
            self.shared.start_moved.notified().await;
            self.raft.snapshot().await;
        }
    }

    /// Purges the entries before the log start if they are still there, as after a restart.
    pub async fn resume_purge(&self) {
        // The first checkpoint of an empty partition is at the start as soon as it is made.
        // Any other gets there only once the backup has its entries.
        let awaits_backup = |index| self.view().stored_from == 0 && index >= self.purgeable_end();
        if self.unpurged().is_some_and(|index| !awaits_backup(index)) {
            self.raft.snapshot().await;
            self.raft.purge().await;
        }
    }

    /// The entries below may be purged. A gap in the backup is better than a full disk.
    fn purgeable_end(&self) -> u64 {
        let is_disk_low = self.context.linearizer.liveness.any_disk_low();
        if is_disk_low { u64::MAX } else { self.context.archive.purgeable_end(self.group()) }
    }

    /// The last erasure whose records this replica has deleted from its store.
    pub fn removed_erasure_id(&self) -> u64 {
        let id = self.view().cleaned_erasure_id();
        if self.unpurged().is_none() { id } else { 0 }
    }

    /// The last entry before the log start, unless it is purged.
    fn unpurged(&self) -> Option<u64> {
        let view = self.shared.view.borrow();
        let start = view.checkpoints.first().filter(|it| it.next_offset == view.stored_from)?;
        Some(start.position.index).filter(|index| !self.raft.log().is_purged(*index))
    }

    /// The time of the entry that contains `offset`, if it is applied and retained.
    pub async fn entry_time_at(&self, offset: u64) -> Option<EntryTime> {
        Some(EntryTime::from_ms(self.reader.stamp_at(offset).await.ok()??.time_ms))
    }

    /// The chain hash of everything below `offset`, if a retained entry ends exactly there.
    pub async fn chain_hash_at(&self, offset: u64) -> Option<[u8; 16]> {
        let view = self.view();
        if offset == view.high_watermark {
            return Some(view.chain_hash.0);
        }
        let record = self.shared.index.at(offset.checked_sub(1)?).await.ok()??;
        (record.next_offset() == offset).then_some(record.chain_hash.0)
    }
}
