//! Quotas: throttles a caller that exceeds its rate.
//!
//! Usage is measured as time: at 1 MB/s, a byte costs a microsecond. A bucket stores until when its
//! holder has used up the quota. Nodes send each other their usage and count it too, so a quota
//! applies to the whole cluster, however the load is spread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use node_core::access::Holder;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use super::Principal;
use crate::RequestContext;
use crate::error::ApiError;
use node_runtime::limits;

/// Caps a holder's debt, whatever usage another node reports.
const DEBT_MAX: Duration = Duration::from_secs(3_600);

/// The quantity that a quota limits. The discriminant is the index into a quota's rates.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Meter {
    BytesIn,
    BytesOut,
    Requests,
}

/// Identifies a bucket. The rate is part of it, so a changed quota starts without the old debt.
pub(super) type Key = (Holder, Meter, u64);

#[derive(Default)]
pub(super) struct Buckets(Mutex<BTreeMap<Key, Bucket>>);

struct Bucket {
    /// The holder is in debt by as much as this lies more than [`limits::QUOTA_BURST`] ahead.
    used_until: Instant,
    /// Usage that has not been sent to the other nodes yet.
    unshared: u64,
    /// Each delayed call holds a clone, so the strong count is the number of waiting calls.
    waiters: Arc<()>,
}

impl Meter {
    pub(super) const ALL: [Meter; 3] = [Meter::BytesIn, Meter::BytesOut, Meter::Requests];
}

impl RequestContext {
    /// Charges `amount`, and waits out the caller's earlier debt. Returns OVERLOADED if the wait is
    /// too long or too many calls are waiting.
    pub async fn throttle(&self, meter: Meter, amount: usize) -> Result<(), ApiError> {
        let Some(key) = self.quota(meter) else { return Ok(()) };
        let (wait, waiters) =
            self.access_state.buckets.with(&key, |bucket| (bucket.debt(), bucket.waiters.clone()));
        let wait = if self.caller.is_throttled_by_connection { Duration::ZERO } else { wait };
        let over = || Err(ApiError::overloaded(format!("{} is over its quota", key.0)));
        if !wait.is_zero() && Arc::strong_count(&waiters) > limits::QUOTA_HELD_MAX {
            return over();
        }
        if wait > limits::QUOTA_HOLD_MAX {
            sleep(limits::QUOTA_BURST).await;
            return over();
        }
        self.charge(meter, amount);
        if !wait.is_zero() {
            sleep(wait).await;
        }
        Ok(())
    }

    /// Waits until the quota allows a stream's next message, however long that takes.
    pub async fn throttle_stream(&self) {
        while self.throttle(Meter::BytesOut, 0).await.is_err() {
            sleep(limits::QUOTA_BURST).await;
        }
    }

    /// Charges `amount` without waiting; the caller's next call waits for it.
    pub fn charge(&self, meter: Meter, amount: usize) {
        let Some(key) = self.quota(meter) else { return };
        self.access_state.buckets.with(&key, |bucket| {
            bucket.add(amount as u64, key.2);
            bucket.unshared = bucket.unshared.saturating_add(amount as u64);
        });
    }

    /// Charges the bytes of a read. Skipped for a listener that waits ahead: it also reads ahead,
    /// so it charges only what it sends.
    pub(crate) fn charge_read(&self, bytes: usize) {
        if !self.caller.is_throttled_by_connection {
            self.charge(Meter::BytesOut, bytes);
        }
    }

    /// Caps the size of one response to the caller's quota window.
    pub fn cap_response_bytes(&self, bytes: usize) -> usize {
        let window = self.window(Meter::BytesOut).and_then(|window| usize::try_from(window).ok());
        window.map_or(bytes, |window| bytes.min(window))
    }

    /// How long the caller has to wait until it is within its quota again.
    pub fn debt(&self, meter: Meter) -> Duration {
        self.quota(meter).map_or(Duration::ZERO, |key| {
            self.access_state.buckets.with(&key, |bucket| bucket.debt())
        })
    }

    /// How many bytes the caller should have in flight: a tenth of a second's quota, and less as
    /// the debt grows because many share the quota. `None` if it has no quota.
    pub fn window(&self, meter: Meter) -> Option<u64> {
        let (_, _, rate) = self.quota(meter)?;
        let contention = u64::try_from(self.debt(meter).as_millis() / 25).unwrap_or(0);
        Some((rate / (10 + contention)).max(1))
    }

    fn quota(&self, meter: Meter) -> Option<Key> {
        if matches!(self.caller.who, Principal::Node(_)) {
            return None;
        }
        let metadata = self.bootstrap.cluster_node()?.metadata();
        let (holder, quota) =
            metadata.access().quota_of(self.caller.user(), &self.caller.client)?;
        Some((holder, meter, quota[meter as usize])).filter(|(.., rate)| *rate > 0)
    }
}

impl Buckets {
    /// Takes the local usage since the last call, and drops the buckets that have refilled.
    pub(super) fn unshared(&self) -> Vec<(Key, u64)> {
        let mut used = Vec::new();
        let now = Instant::now();
        self.0.lock().retain(|key, bucket| {
            let amount = std::mem::take(&mut bucket.unshared);
            used.extend((amount > 0).then(|| (key.clone(), amount)));
            bucket.used_until > now
        });
        used
    }

    pub(super) fn add_remote_usage(&self, key: &Key, amount: u64) {
        self.with(key, |bucket| bucket.add(amount, key.2));
    }

    fn with<T>(&self, key: &Key, change: impl FnOnce(&mut Bucket) -> T) -> T {
        let mut all = self.0.lock();
        if let Some(bucket) = all.get_mut(key) {
            return change(bucket);
        }
        if all.len() >= limits::CALLERS_REMEMBERED_MAX {
            all.pop_last();
        }
        let full = Bucket { used_until: Instant::now(), unshared: 0, waiters: Arc::default() };
        change(all.entry(key.clone()).or_insert(full))
    }
}

impl Bucket {
    fn debt(&self) -> Duration {
        self.used_until.saturating_duration_since(Instant::now() + limits::QUOTA_BURST)
    }

    fn add(&mut self, amount: u64, rate: u64) {
        let now = Instant::now();
        let cost = Duration::try_from_secs_f64(amount as f64 / rate as f64).unwrap_or(DEBT_MAX);
        self.used_until = (self.used_until.max(now) + cost.min(DEBT_MAX)).min(now + DEBT_MAX);
    }
}
