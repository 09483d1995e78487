//! The prefetch buffer of one partition, shared by its fetcher and the consumer.
//!
//! The lock is held briefly and never across an await: the fetcher pushes a chunk, and the consumer
//! takes a whole chunk and delivers its records without the lock. A slot lives as long as its
//! partition is assigned, regardless of other changes to the assignment.

use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::consumer::Missed;
use crate::consumer::position::{Deliverable, NextFetch, PartitionBuffer};
use crate::error::ReadError;
use crate::read::Fetched;
use crate::record::TopicPartition;

/// An assigned partition. Dropping it aborts its fetcher.
#[derive(Debug)]
pub(crate) struct Assigned {
    pub(crate) topic_partition: TopicPartition,
    pub(crate) slot: Arc<Slot>,
    pub(crate) fetcher: AbortHandle,
}

impl Drop for Assigned {
    fn drop(&mut self) {
        self.fetcher.abort();
    }
}

/// The state that the consumer shares with one fetcher.
#[derive(Debug)]
pub(crate) struct Slot {
    buffer: Mutex<PartitionBuffer>,
    /// Wakes the fetcher when it may be able to fetch again.
    fetchable: Notify,
    /// Cancels the fetch in flight after a seek.
    seeked: Notify,
    /// Wakes the consumer when any of its slots has something to deliver.
    ready: Arc<Notify>,
    limits: Arc<PrefetchLimits>,
}

/// The prefetch limits of each partition, recomputed when the number of partitions changes.
#[derive(Debug, Default)]
pub(crate) struct PrefetchLimits {
    share_bytes: AtomicU32,
    fetch_bytes: AtomicU32,
    /// Whether fetchers skip malformed batches instead of stopping there. Set by the application,
    /// for all partitions.
    pub(crate) skips_malformed: AtomicBool,
}

impl PrefetchLimits {
    /// Divides `prefetch_bytes` among `count` partitions, with fetches of at most
    /// `fetch_bytes_max`.
    pub(crate) fn divide(&self, count: usize, prefetch_bytes: u32, fetch_bytes_max: u32) {
        let count = u32::try_from(count).unwrap_or(u32::MAX).max(1);
        let share_bytes = (prefetch_bytes / count).max(1);
        self.share_bytes.store(share_bytes, Ordering::Relaxed);
        // Fetch half a share, so that one fetch is in flight while the previous one is consumed.
        self.fetch_bytes.store(fetch_bytes_max.min((share_bytes / 2).max(1)), Ordering::Relaxed);
    }

    /// The size limit of one fetch.
    pub(crate) fn fetch_bytes(&self) -> u32 {
        self.fetch_bytes.load(Ordering::Relaxed)
    }

    fn share_bytes(&self) -> u32 {
        self.share_bytes.load(Ordering::Relaxed)
    }
}

impl Slot {
    pub(crate) fn new(offset: u64, ready: Arc<Notify>, limits: Arc<PrefetchLimits>) -> Slot {
        let buffer = Mutex::new(PartitionBuffer::new(offset));
        Slot { buffer, fetchable: Notify::new(), seeked: Notify::new(), ready, limits }
    }

    pub(crate) fn buffer(&self) -> MutexGuard<'_, PartitionBuffer> {
        self.buffer.lock().expect("no panic while the lock is held")
    }

    /// Waits until the buffer has space, and returns the next fetch to make.
    pub(crate) async fn next_fetch(&self) -> NextFetch {
        let to_usize = |bytes: u32| usize::try_from(bytes).unwrap_or(usize::MAX);
        loop {
            let fetch = self.limits.fetch_bytes();
            let share_bytes = self.limits.share_bytes();
            let next_fetch = self.buffer().next_fetch(to_usize(fetch), to_usize(share_bytes));
            match next_fetch {
                Some(next_fetch) => return next_fetch,
                None => self.fetchable.notified().await,
            }
        }
    }

    /// Completes when a seek has made the fetch in flight obsolete.
    pub(crate) async fn seeked(&self) {
        self.seeked.notified().await;
    }

    /// Buffers a fetch response and wakes the consumer. A response that does not start where the
    /// previous one ended stops the partition with an error.
    pub(crate) fn put(&self, next_fetch: NextFetch, fetched: Fetched) {
        let mut buffer = self.buffer();
        if let Err(gap) = buffer.on_fetched(next_fetch, fetched) {
            buffer.on_error(next_fetch, gap, true);
        }
        drop(buffer);
        self.ready.notify_one();
    }

    /// Records a fetch error and wakes the consumer. Fetching continues unless `stop` is set.
    pub(crate) fn put_error(&self, next_fetch: NextFetch, error: ReadError, stop: bool) {
        self.buffer().on_error(next_fetch, error, stop);
        self.ready.notify_one();
    }

    /// Skips offsets that are out of range or malformed, and wakes the consumer to report them.
    pub(crate) fn put_missed(&self, next_fetch: NextFetch, missed: Missed) {
        self.buffer().on_missed(next_fetch, missed);
        self.ready.notify_one();
    }

    /// Takes the next item to deliver, if there is one.
    pub(crate) fn take(&self) -> Option<Deliverable> {
        let item = self.buffer().take()?;
        self.fetchable.notify_one();
        Some(item)
    }

    /// Seeks to `offset` and restarts the fetcher there.
    pub(crate) fn seek(&self, offset: u64) {
        self.buffer().seek(offset);
        self.seeked.notify_one();
        self.fetchable.notify_one();
    }

    /// Wakes the fetcher after the prefetch limits have changed.
    pub(crate) fn wake_fetcher(&self) {
        self.fetchable.notify_one();
    }
}
