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
use crate::consumer::position::{Given, Place, Wanted};
use crate::error::ReadError;
use crate::read::Fetched;
use crate::record::TopicPartition;

/// An assigned partition. Dropping it aborts its fetcher.
#[derive(Debug)]
pub(crate) struct Assigned {
    pub(crate) place: TopicPartition,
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
    place: Mutex<Place>,
    /// Wakes the fetcher when it may be able to fetch again.
    room: Notify,
    /// Cancels the fetch in flight after a seek.
    jumped: Notify,
    /// Wakes the consumer when any of its slots has something to deliver.
    news: Arc<Notify>,
    share: Arc<Share>,
}

/// The prefetch limits of each partition, recomputed when the number of partitions changes.
#[derive(Debug, Default)]
pub(crate) struct Share {
    share_bytes: AtomicU32,
    fetch_bytes: AtomicU32,
    /// Set by the application, for all partitions.
    pub(crate) skips_malformed: AtomicBool,
}

impl Share {
    /// Divides `prefetch_bytes` among `count` partitions, with fetches of at most
    /// `fetch_bytes_max`.
    pub(crate) fn among(&self, count: usize, prefetch_bytes: u32, fetch_bytes_max: u32) {
        let count = u32::try_from(count).unwrap_or(u32::MAX).max(1);
        let share = (prefetch_bytes / count).max(1);
        self.share_bytes.store(share, Ordering::Relaxed);
        // Fetch half a share, so that one fetch is in flight while the previous one is consumed.
        self.fetch_bytes.store(fetch_bytes_max.min((share / 2).max(1)), Ordering::Relaxed);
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
    pub(crate) fn new(offset: u64, news: Arc<Notify>, share: Arc<Share>) -> Slot {
        let place = Mutex::new(Place::new(offset));
        Slot { place, room: Notify::new(), jumped: Notify::new(), news, share }
    }

    pub(crate) fn place(&self) -> MutexGuard<'_, Place> {
        self.place.lock().expect("no panic while the lock is held")
    }

    /// Waits until the buffer has space, and returns the next fetch to make.
    pub(crate) async fn wanted(&self) -> Wanted {
        let to_usize = |bytes: u32| usize::try_from(bytes).unwrap_or(usize::MAX);
        loop {
            let (fetch, share) = (self.share.fetch_bytes(), self.share.share_bytes());
            let wanted = self.place().wanted(to_usize(fetch), to_usize(share));
            match wanted {
                Some(wanted) => return wanted,
                None => self.room.notified().await,
            }
        }
    }

    /// Completes when a seek has made the fetch in flight obsolete.
    pub(crate) async fn jumped(&self) {
        self.jumped.notified().await;
    }

    /// Buffers a fetch response and wakes the consumer.
    pub(crate) fn put(&self, wanted: Wanted, fetched: Fetched) {
        let mut place = self.place();
        if let Err(gap) = place.on_fetched(wanted, fetched) {
            place.on_error(wanted, gap, true);
        }
        drop(place);
        self.news.notify_one();
    }

    /// Records a fetch error and wakes the consumer.
    pub(crate) fn put_error(&self, wanted: Wanted, error: ReadError, stop: bool) {
        self.place().on_error(wanted, error, stop);
        self.news.notify_one();
    }

    /// Records a gap and wakes the consumer.
    pub(crate) fn put_missed(&self, wanted: Wanted, missed: Missed) {
        self.place().on_missed(wanted, missed);
        self.news.notify_one();
    }

    /// Takes the next item to deliver, if there is one.
    pub(crate) fn take(&self) -> Option<Given> {
        let given = self.place().take()?;
        self.room.notify_one();
        Some(given)
    }

    /// Seeks to `offset` and restarts the fetcher there.
    pub(crate) fn jump(&self, offset: u64) {
        self.place().jump(offset);
        self.jumped.notify_one();
        self.room.notify_one();
    }

    /// Wakes the fetcher after the prefetch limits have changed.
    pub(crate) fn look_again(&self) {
        self.room.notify_one();
    }
}
