//! One partition's replica on this node: appending where it leads, reading anywhere.
//!
//! - `append`: the leader's way: many waiting appends become one Raft entry.
//! - `fetch`: reading at a level, and waiting for more.
//! - `read`, `index`: offset → entry → batches.
//! - `read_key`, `key_heads`: the records of one key, where the topic indexes its keys.
//! - `select`: the records that a filter wants; `events`: the index of event ids and links.
//! - `decode`: the threads that decompress and parse batches.
//! - `misplaced`: keys that belong to another partition.
//! - `scan`: many batches of a read on those threads; `time_search`: records by their timestamps.
//! - `memory`: the budget that all reads share.
//! - `machine`: what applying an entry changes, in memory and in the store.
//! - `producers`: the remembered producers, for tools.
//! - `retention`: the leader's proposals to let old records go; `trim`: deleting the first ones.

mod append;
mod barrier;
pub mod decode;
mod events;
mod fetch;
mod gathered;
mod index;
mod key_heads;
mod machine;
mod memory;
mod misplaced;
mod producers;
mod read;
mod read_key;
mod retention;
mod scan;
mod select;
mod time_search;
mod trim;

use std::sync::{Arc, Mutex};

use node_core::ids::{GroupId, ReplicaId, TopicName};
use node_core::time::EntryTime;
use node_core::topic_config::TopicConfig;
use tokio::sync::{Semaphore, watch};

pub use append::{AppendError, Appended, Appender, NewAppend, Ticket};
pub use barrier::{Level, ReadError};
pub use events::{FindQuery, Found};
pub use fetch::{FetchQuery, Fetched, OffsetPosition, OffsetQuery, OffsetsFound};
pub use machine::{PartitionMachine, PartitionShared, PartitionView};
pub use memory::{ReadMemory, Reservation};
pub use read::{BatchReadError, BatchReader};
pub use read_key::{KeyQuery, KeyRead};
pub use select::{Picked, Selected};
pub use trim::TrimError;

use crate::linearize::Linearizer;
use crate::liveness::GroupActivity;
use node_raft::RaftGroup;
use node_runtime::env::{Clock, DiskReader};
use node_runtime::metrics::Metrics;

/// What all partitions of a node use.
pub struct PartitionContext {
    pub clock: Arc<dyn Clock>,
    pub(crate) linearizer: Linearizer,
    pub metrics: Arc<Metrics>,
    /// Bytes of appends that may wait on this node, one permit each.
    pub(crate) append_bytes: Arc<Semaphore>,
}

/// One partition's replica.
pub struct Partition {
    pub topic: TopicName,
    context: Arc<PartitionContext>,
    raft: Arc<RaftGroup>,
    activity: Arc<GroupActivity>,
    shared: Arc<PartitionShared>,
    reader: BatchReader,
    appender: Appender,
    config: watch::Sender<TopicConfig>,
    ages: retention::Ages,
    known_times: Mutex<time_search::KnownTimes>,
    misplaced: misplaced::MisplacedKeys,
}

/// What makes a partition replica.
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
        let reader = BatchReader {
            log: raft.log().clone(),
            index: shared.index.clone(),
            disk: DiskReader::Client,
        };
        let appender =
            Appender::start(raft.clone(), shared.clone(), context.clone(), activity.clone());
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
            appender,
            config,
            ages,
            misplaced,
            known_times: Mutex::default(),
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

    /// What this replica has applied so far.
    pub fn view(&self) -> PartitionView {
        self.shared.view.borrow().clone()
    }

    /// The topic's settings as this node last heard them.
    pub fn config(&self) -> TopicConfig {
        self.config.borrow().clone()
    }

    pub fn set_config(&self, config: TopicConfig) {
        self.config.send_if_modified(|current| {
            let changed = *current != config;
            *current = config;
            changed
        });
    }

    /// Has openraft take the rung at the log start as its snapshot whenever the start has moved.
    pub(crate) async fn follow_log_start(&self) {
        loop {
            self.shared.start_moved.notified().await;
            self.raft.snapshot().await;
        }
    }

    /// When the entry with the record at `offset` was stamped, where it is applied and kept.
    pub(crate) async fn entry_time_at(&self, offset: u64) -> Option<EntryTime> {
        Some(self.shared.index.at(offset).await.ok()??.time)
    }

    /// The chain hash over everything below `offset`, where an entry ends there and its record is
    /// still kept.
    pub async fn chain_hash_at(&self, offset: u64) -> Option<[u8; 16]> {
        let view = self.view();
        if offset == view.high_watermark {
            return Some(view.chain_hash.0);
        }
        let record = self.shared.index.at(offset.checked_sub(1)?).await.ok()??;
        (record.next_offset() == offset).then_some(record.chain_hash.0)
    }
}
