//! The life of stored records: schedules their sealing, compaction, erasure and scrubbing on a
//! node, and remembers its progress across restarts. The work on one partition is in
//! `node_partition`.
//!
//! - `cleaning`: runs the passes of the partitions that this node leads.
//! - `erasures`: hides erased keys; `sweeps`: reports their removal, and sweeps the files.
//! - `sql_copy`: deletes the outdated files of SQL's columnar copy.
//! - `scrubs`: schedules scrubs; `replica_scrub`: checks one replica.
//! - `report`: the state of all this, on this node and in the cluster.

mod cleaning;
mod erasures;
mod replica_scrub;
mod report;
mod scrubs;
mod sql_copy;
mod sweeps;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use node_core::codec::{DecodeError, Reader, Writer};
use node_core::features::FeatureLevel;
use node_core::ids::{GroupId, ReplicaId};
use node_core::metadata::MetadataState;
use parking_lot::Mutex;
use quipu_proto::v1;
use tokio::sync::Notify;

use self::cleaning::Cleaning;
use self::erasures::Hiding;
pub use self::report::IntegritySurvey;
use self::scrubs::{BackgroundScrubs, Retry, Verifications};
use self::sweeps::Sweeps;
use node_cluster::ReplicaHost;
use node_partition::PassKind;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;
use node_storage::log_writer::WriteRequest;
use node_storage::{WriteBatch, keys, row};

const VERSION: u8 = 1;

/// A node's cleaner, erasures, sweeps and scrubs.
pub struct Lifecycle {
    host: Arc<ReplicaHost>,
    verify_now: Notify,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    stored: Stored,
    /// The scrubs by topic. The background scrub's key is `None`.
    scrubs: BTreeMap<Option<String>, v1::Scrub>,
    damage: BTreeMap<GroupId, (ReplicaId, String)>,
    /// A sweep has met a damaged entry.
    wants_scrub: bool,
    /// The node's repairs up to the end of the last scrub.
    repaired: u64,
    /// The damaged copies of some repaired data are still in the files.
    wants_sweep: bool,
}

#[derive(Debug, Clone, Copy, Default)]
struct Stored {
    /// When the node reached this feature level. The first intervals count from there.
    since_ms: u64,
    /// When the last complete sweep began.
    swept_ms: Option<u64>,
    /// When the last complete scrub ended.
    scrubbed_ms: Option<u64>,
    /// The group at which an interrupted scrub goes on.
    scrub_group: u32,
}

async fn start_jobs(lifecycle: Arc<Lifecycle>) {
    let has_blocks = |metadata: &Arc<MetadataState>| metadata.level() >= FeatureLevel::BLOCKS;
    drop(lifecycle.host.watch_metadata().wait_for(has_blocks).await);
    let engine = lifecycle.host.engine().clone();
    let row = run_blocking(WorkClass::Upkeep, move || row::get(&*engine, &keys::upkeep())).await;
    let found = match row.map(|body| body.map(|body| Stored::read(Reader::new("upkeep", body)))) {
        Ok(None) => Stored { since_ms: lifecycle.host.clock().now_ms(), ..Stored::default() },
        Ok(Some(Ok(found))) => found,
        // Everything is due.
        Ok(Some(Err(_))) | Err(_) => Stored::default(),
    };
    store(&lifecycle, |stored| *stored = found);
    lifecycle.host.jobs().start(Cleaning::new(&lifecycle, PassKind::Full));
    lifecycle.host.jobs().start(Cleaning::new(&lifecycle, PassKind::Seal));
    lifecycle.host.jobs().start(Hiding::new(&lifecycle));
    lifecycle.host.jobs().start(Sweeps::new(&lifecycle));
    let scrubs = BackgroundScrubs { lifecycle: lifecycle.clone(), retry: Retry::default() };
    lifecycle.host.jobs().start(scrubs);
    lifecycle.host.jobs().start(Verifications { lifecycle: lifecycle.clone() });
}

/// The pause between two visits of all replicas.
fn scan_interval(lifecycle: &Lifecycle) -> Duration {
    lifecycle
        .host
        .registry()
        .scan_pause(limits::CLEANER_INTERVAL_EACH)
        .max(limits::CLEANER_INTERVAL)
}

/// Stores the progress without a sync: if a crash loses the write, work is only repeated.
fn store(lifecycle: &Lifecycle, change: impl FnOnce(&mut Stored)) {
    let stored = &mut lifecycle.state.lock().stored;
    change(stored);
    let mut writer = Writer::default();
    writer.u8(VERSION);
    writer.u64(stored.since_ms);
    writer.option(stored.swept_ms, Writer::u64);
    writer.option(stored.scrubbed_ms, Writer::u64);
    writer.u32(stored.scrub_group);
    let mut batch = WriteBatch::new();
    row::put(&mut batch, keys::upkeep(), &writer.finish());
    lifecycle.host.writer().submit(WriteRequest { batch, sync: false, done: Box::new(drop) });
}

impl Lifecycle {
    pub fn new(host: Arc<ReplicaHost>) -> Arc<Self> {
        Arc::new(Self { host, verify_now: Notify::new(), state: Mutex::default() })
    }

    /// The jobs begin once the cluster has their feature level.
    pub fn start_jobs(self: &Arc<Self>) {
        self.host.jobs().spawn(start_jobs(self.clone()));
    }

    fn update_scrub(&self, topic: &Option<String>, change: impl FnOnce(&mut v1::Scrub)) {
        change(self.state.lock().scrubs.entry(topic.clone()).or_default());
    }

    /// Queues a scrub of this node's replicas of a topic, unless one runs or too many wait.
    fn verify(&self, topic: String) {
        let scrubs = &mut self.state.lock().scrubs;
        let topic = Some(topic);
        let is_full = scrubs.len() >= limits::VERIFICATIONS_MAX;
        scrubs.retain(|other, scrub| !(scrub.done && (is_full || *other == topic)));
        if scrubs.len() < limits::VERIFICATIONS_MAX {
            scrubs.entry(topic).or_default();
            self.verify_now.notify_one();
        }
    }
}

impl Stored {
    fn read(mut reader: Reader) -> Result<Self, DecodeError> {
        reader.version(VERSION)?;
        Ok(Self {
            since_ms: reader.u64()?,
            swept_ms: reader.option(Reader::u64)?,
            scrubbed_ms: reader.option(Reader::u64)?,
            scrub_group: reader.u32()?,
        })
    }

    /// The time since `last`. A clock that was set back does not put the next run off.
    fn elapsed_ms(&self, last: Option<u64>, now_ms: u64) -> u64 {
        now_ms.abs_diff(last.unwrap_or(self.since_ms))
    }
}
