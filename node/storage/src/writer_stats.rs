//! Counters of the log writer: bytes written and sync latencies.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

/// The number of buckets in the sync latency histogram.
pub const SYNC_LATENCY_BUCKETS: usize = 25;

/// The writer's totals since startup, and the current size of its queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LogWriterStats {
    /// Requests that were written.
    pub requests: u64,
    /// Group commits, each one atomic write.
    pub groups: u64,
    /// Group commits that were synced.
    pub syncs: u64,
    /// The total size of all group commits.
    pub bytes: u64,
    /// Requests that wait.
    pub queue_requests: usize,
    /// Bytes that wait or are being written.
    pub queue_bytes: usize,
    /// A histogram of the latency of synced writes. Bucket `i` counts those from `2^(i-1)` to under
    /// `2^i` microseconds; the last bucket counts everything from 8.4 s.
    pub sync_latency: [u64; SYNC_LATENCY_BUCKETS],
    /// Time that all synced writes took together.
    pub sync_time: Duration,
    /// Sums over those, for a regression of their time on their size: of 1, bytes, nanoseconds,
    /// bytes², and bytes × nanoseconds.
    pub sync_sums: [u128; 5],
    /// The latency of the latest synced write in the last bucket, which has no upper bound.
    sync_slow_latest: Duration,
}

impl LogWriterStats {
    /// The latency to report for the writes in bucket `index`: its upper bound, or for the last
    /// bucket the latency of its latest write.
    pub fn bucket_latency(&self, index: usize) -> Duration {
        Self::bucket_end(index).unwrap_or(self.sync_slow_latest)
    }

    fn bucket_end(index: usize) -> Option<Duration> {
        (index < SYNC_LATENCY_BUCKETS - 1).then(|| Duration::from_micros(1 << index))
    }
}

#[derive(Default)]
pub(super) struct Counters {
    requests: AtomicU64,
    groups: AtomicU64,
    syncs: AtomicU64,
    bytes: AtomicU64,
    sync_latency: [AtomicU64; SYNC_LATENCY_BUCKETS],
    sync_micros: AtomicU64,
    sync_sums: Mutex<[u128; 5]>,
    sync_slow_latest_micros: AtomicU64,
}

impl Counters {
    /// Counts one group commit; `sync` is its duration if it was synced.
    pub(super) fn wrote(&self, requests: usize, bytes: usize, sync: Option<Duration>) {
        add(&self.groups, 1);
        add(&self.requests, count(requests));
        add(&self.bytes, count(bytes));
        if let Some(took) = sync {
            let micros = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
            add(&self.syncs, 1);
            add(&self.sync_micros, micros);
            let (bytes, nanos) = (u128::from(count(bytes)), took.as_nanos());
            let terms = [1, bytes, nanos, bytes * bytes, bytes * nanos];
            self.sync_sums.lock().iter_mut().zip(terms).for_each(|(sum, term)| *sum += term);
            if LogWriterStats::bucket_end(bucket(micros)).is_none() {
                self.sync_slow_latest_micros.store(micros, Ordering::Relaxed);
            }
            add(&self.sync_latency[bucket(micros)], 1);
        }
    }

    pub(super) fn read(&self, queue_requests: usize, queue_bytes: usize) -> LogWriterStats {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        LogWriterStats {
            requests: read(&self.requests),
            groups: read(&self.groups),
            syncs: read(&self.syncs),
            bytes: read(&self.bytes),
            queue_requests,
            queue_bytes,
            sync_latency: std::array::from_fn(|index| read(&self.sync_latency[index])),
            sync_sums: *self.sync_sums.lock(),
            sync_time: Duration::from_micros(read(&self.sync_micros)),
            sync_slow_latest: Duration::from_micros(read(&self.sync_slow_latest_micros)),
        }
    }
}

fn add(counter: &AtomicU64, more: u64) {
    counter.fetch_add(more, Ordering::Relaxed);
}

fn count(of: usize) -> u64 {
    u64::try_from(of).expect("a usize fits 64 bits")
}

fn bucket(micros: u64) -> usize {
    let bits = u64::BITS - micros.leading_zeros();
    usize::try_from(bits).expect("at most 64").min(SYNC_LATENCY_BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_latency_falls_into_the_bucket_that_ends_above_it() {
        for micros in [0, 1, 2, 3, 4, 1023, 1024, 1_000_000, 8_000_000] {
            let index = bucket(micros);
            assert!(Some(Duration::from_micros(micros)) < LogWriterStats::bucket_end(index));
            let not_below = index == 0
                || Some(Duration::from_micros(micros)) >= LogWriterStats::bucket_end(index - 1);
            assert!(not_below, "{micros} us");
        }
        assert_eq!(bucket(u64::MAX), SYNC_LATENCY_BUCKETS - 1);
    }

    #[test]
    fn a_sync_in_the_unbounded_bucket_is_reported_with_its_own_latency() {
        let counters = Counters::default();
        for took in [9, 100].map(Duration::from_secs) {
            counters.wrote(1, 1, Some(took));
            counters.wrote(1, 1, Some(Duration::from_micros(700)));
            let stats = counters.read(0, 0);
            assert_eq!(stats.bucket_latency(SYNC_LATENCY_BUCKETS - 1), took);
            assert_eq!(stats.bucket_latency(10), Duration::from_micros(1_024));
        }
    }

    #[test]
    fn only_synced_groups_count_as_syncs() {
        let counters = Counters::default();
        counters.wrote(3, 100, Some(Duration::from_micros(700)));
        counters.wrote(1, 10, None);
        let stats = counters.read(0, 0);
        assert_eq!((stats.requests, stats.groups, stats.syncs, stats.bytes), (4, 2, 1, 110));
        assert_eq!(stats.sync_latency.iter().sum::<u64>(), 1);
        assert_eq!(stats.sync_latency[10], 1, "512 to 1024 microseconds");
    }
}
