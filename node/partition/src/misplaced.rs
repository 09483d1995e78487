//! Detects misplaced keys: keys stored in a different partition than the one clients hash them to.
//!
//! A topic with `keys=indexed` and no partitioner accepts such keys, and the health check warns of
//! them. Nothing is stored for this: each replica scans its log, so it also finds keys that earlier
//! releases accepted.

use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;
use quipu_batch::{BatchHeader, partition_of_key};
use tokio::time::{Instant, sleep};

use super::Partition;
use super::read::BatchReader;
use node_runtime::admission::Work;
use node_runtime::env::{WorkClass, run_blocking};
use node_runtime::limits;

/// Whether a replica has found misplaced keys, and when it last logged one.
#[derive(Debug, Default)]
pub(super) struct MisplacedKeys {
    found: AtomicBool,
    logged_at: Mutex<Option<Instant>>,
}

impl Partition {
    /// Whether the partition has a misplaced key and would accept more.
    pub fn has_misplaced_keys(&self) -> bool {
        self.misplaced.found.load(Ordering::Relaxed) && self.takes_misplaced_keys()
    }

    /// Records that an append has a misplaced key, and logs it with a rate limit.
    pub fn report_misplaced_key(&self, reason: &str, is_refused: bool) {
        self.misplaced.found.fetch_or(!is_refused, Ordering::Relaxed);
        let mut logged_at = self.misplaced.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() >= limits::MISPLACED_KEYS_LOG_INTERVAL) {
            *logged_at = Some(Instant::now());
            tracing::warn!(reason, is_refused, "a producer sends keys to the wrong partition");
        }
    }

    /// Scans the log of partition `number` of `count`, paced like the event indexer, until it finds
    /// a misplaced key or the topic gets a partitioner.
    pub async fn find_misplaced_keys(&self, number: u32, count: u32) {
        let reader = BatchReader { disk: WorkClass::Index, ..self.reader.clone() };
        let mut views = self.shared.view.subscribe();
        let mut next = 0;
        while count > 1 && self.takes_misplaced_keys() && !self.has_misplaced_keys() {
            let view = views.borrow_and_update().clone();
            // The check is not worth a download of all old records at each start.
            next =
                view.log_start.max(next).max(if view.is_remote() { view.sealed_end() } else { 0 });
            if next >= view.high_watermark {
                if views.changed().await.is_err() {
                    return;
                }
                continue;
            }
            let permit = self.admit(Work::Index, 0).await;
            let run = reader.read(next, view.high_watermark, limits::SCANNED_BYTES_AT_ONCE).await;
            let batches = run.unwrap_or_default().bytes;
            let is_misplaced = move |key: &[u8]| partition_of_key(key, count) != number;
            let (found, end) =
                run_blocking(WorkClass::Index, move || scan(batches, next, is_misplaced)).await;
            drop(permit);
            self.misplaced.found.fetch_or(found, Ordering::Relaxed);
            // No progress means that retention has deleted the entry, or it is being repaired.
            let pause =
                if end > next { limits::EVENT_INDEX_PAUSE } else { limits::EVENT_INDEX_RETRY };
            next = end;
            sleep(pause).await;
        }
    }

    fn takes_misplaced_keys(&self) -> bool {
        let config = self.config.borrow();
        config.keys_indexed && config.partitioner.is_none()
    }
}

/// Whether a key from offset `from` on is misplaced, and the offset that was reached.
fn scan(batches: Bytes, from: u64, is_misplaced: impl Fn(&[u8]) -> bool) -> (bool, u64) {
    let mut end = from;
    let mut bytes = 0;
    for batch in quipu_batch::split(batches).flatten() {
        let Ok(header) = BatchHeader::parse(&batch) else { break };
        end = header.last_offset() + 1;
        let Ok(records) = quipu_batch::records(batch) else { continue };
        let views = records.views().flatten().filter(|view| view.offset >= from);
        if views.filter_map(|view| view.key).any(&is_misplaced) {
            return (true, end);
        }
        // Stop early, because compressed batches may expand far beyond the bytes read.
        bytes += records.plain_bytes();
        if bytes >= limits::SCANNED_BYTES_AT_ONCE {
            break;
        }
    }
    (false, end)
}
