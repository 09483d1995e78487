//! Quotas: a caller that uses more than its share is held back.
//!
//! Use is counted as time: a byte of a quota of 1 MB/s costs a microsecond. A bucket says until
//! when its holder has used the quota up. Each node tells the others what was used with it, and
//! they count that too, so the quota holds for the cluster however the load is spread.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use node_core::access::Holder;
use tokio::time::{Instant, sleep};

use super::{Who, locked};
use crate::RequestContext;
use crate::error::ApiError;
use node_runtime::limits;

/// Nobody is in debt for longer, whatever another node says.
const DEBT_MAX: Duration = Duration::from_secs(3_600);

/// What a quota limits, in the order of its numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Meter {
    BytesIn,
    BytesOut,
    Requests,
}

/// With its rate, so that a new quota begins without the debts of the old one.
pub(super) type Key = (Holder, Meter, u64);

#[derive(Default)]
pub(super) struct Buckets(Mutex<BTreeMap<Key, Bucket>>);

struct Bucket {
    /// The holder is in debt for what this is more than [`limits::QUOTA_BURST`] ahead.
    used_until: Instant,
    /// What the other nodes were not yet told.
    unshared: u64,
    /// Each call that is held back has a copy.
    held: Arc<()>,
}

impl Meter {
    pub(super) const ALL: [Meter; 3] = [Meter::BytesIn, Meter::BytesOut, Meter::Requests];
}

impl RequestContext {
    /// Waits for the caller's turn, and counts `amount`.
    pub async fn pace(&self, meter: Meter, amount: usize) -> Result<(), ApiError> {
        let Some(key) = self.quota(meter) else { return Ok(()) };
        let (wait, held) = self.warden.buckets.with(&key, |it| (it.debt(), it.held.clone()));
        let wait = if self.caller.waits_ahead { Duration::ZERO } else { wait };
        let over = || Err(ApiError::overloaded(format!("{} is over its quota", key.0)));
        if !wait.is_zero() && Arc::strong_count(&held) > limits::QUOTA_HELD_MAX {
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

    /// Waits for the turn of a stream's next message, however long that takes.
    pub async fn pace_stream(&self) {
        while self.pace(Meter::BytesOut, 0).await.is_err() {
            sleep(limits::QUOTA_BURST).await;
        }
    }

    /// Counts `amount`, for which the next call waits.
    pub fn charge(&self, meter: Meter, amount: usize) {
        let Some(key) = self.quota(meter) else { return };
        self.warden.buckets.with(&key, |bucket| {
            bucket.add(amount as u64, key.2);
            bucket.unshared = bucket.unshared.saturating_add(amount as u64);
        });
    }

    /// Counts what a read has found. A listener that waits ahead also reads ahead, and counts
    /// only what it sends.
    pub(crate) fn charge_read(&self, bytes: usize) {
        if !self.caller.waits_ahead {
            self.charge(Meter::BytesOut, bytes);
        }
    }

    /// Of `bytes`, those that one answer to the caller should have.
    pub fn portion(&self, bytes: usize) -> usize {
        let window = self.window(Meter::BytesOut).and_then(|it| usize::try_from(it).ok());
        window.map_or(bytes, |window| bytes.min(window))
    }

    /// How long the caller has to wait now.
    pub fn debt(&self, meter: Meter) -> Duration {
        self.quota(meter)
            .map_or(Duration::ZERO, |key| self.warden.buckets.with(&key, |it| it.debt()))
    }

    /// How many bytes the caller should have under way: those of a tenth of a second, and fewer
    /// where many share the quota. `None`: it has no quota.
    pub fn window(&self, meter: Meter) -> Option<u64> {
        let (_, _, rate) = self.quota(meter)?;
        let crowd = u64::try_from(self.debt(meter).as_millis() / 25).unwrap_or(0);
        Some((rate / (10 + crowd)).max(1))
    }

    fn quota(&self, meter: Meter) -> Option<Key> {
        if matches!(self.caller.who, Who::Node(_)) {
            return None;
        }
        let metadata = self.bootstrap.member()?.metadata();
        let (holder, quota) =
            metadata.access().quota_of(self.caller.user(), &self.caller.client)?;
        Some((holder, meter, quota[meter as usize])).filter(|(.., rate)| *rate > 0)
    }
}

impl Buckets {
    /// What was used here since the last call. Forgets the buckets that are full again.
    pub(super) fn unshared(&self) -> Vec<(Key, u64)> {
        let (mut used, now) = (Vec::new(), Instant::now());
        locked(&self.0).retain(|key, bucket| {
            let amount = std::mem::take(&mut bucket.unshared);
            used.extend((amount > 0).then(|| (key.clone(), amount)));
            bucket.used_until > now
        });
        used
    }

    pub(super) fn used_elsewhere(&self, key: &Key, amount: u64) {
        self.with(key, |bucket| bucket.add(amount, key.2));
    }

    fn with<T>(&self, key: &Key, change: impl FnOnce(&mut Bucket) -> T) -> T {
        let mut all = locked(&self.0);
        if let Some(bucket) = all.get_mut(key) {
            return change(bucket);
        }
        if all.len() >= limits::CALLERS_REMEMBERED_MAX {
            all.pop_last();
        }
        let full = Bucket { used_until: Instant::now(), unshared: 0, held: Arc::default() };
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
