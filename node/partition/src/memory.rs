//! The memory budget that all reads of a node share. A read reserves its bytes BEFORE it reads the
//! disk, and the listener keeps the reservation until the response is written.
//!
//! Reads wait first in, first out, so none starves. Responses shrink as memory gets scarce.
//!
//! Invariant: a reservation waits only while it is empty, so reads can't deadlock.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use node_runtime::limits;
use node_runtime::metrics::{GaugeMetric, InFlight};

/// One connection's access to the node's budget.
#[derive(Debug, Clone)]
pub struct ReadMemory {
    node: Arc<Budget>,
    /// One permit for each large response of the connection.
    slots: Arc<Pool>,
}

/// The memory reserved for one response. Dropping it releases the bytes.
#[derive(Debug)]
pub struct Reservation {
    memory: ReadMemory,
    wait_max: Duration,
    small_bytes: usize,
    large_bytes: usize,
    has_slot: bool,
    /// Counts `large_bytes` in the metric.
    counted: Option<InFlight>,
}

/// No memory became free in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many reads wait for memory on this node")]
pub struct NoMemoryError;

/// The node's memory pools, with one permit for each byte.
#[derive(Debug)]
struct Budget {
    small: Pool,
    large: Pool,
    /// Bytes in use beyond the budget, by responses that grew when they were decompressed.
    debt: Mutex<usize>,
    reserved: GaugeMetric,
}

#[derive(Debug)]
struct Pool {
    free: Semaphore,
    waiters: AtomicUsize,
}

/// Counts a waiter until it is dropped.
struct Waiter<'a>(&'a AtomicUsize);

impl ReadMemory {
    /// Creates a node's budget. The gauge `reserved` reports the bytes of large responses.
    pub fn new(reserved: GaugeMetric) -> Self {
        let small = Pool::new(limits::READ_MEMORY_SMALL_BYTES);
        let large = Pool::new(limits::READ_MEMORY_BYTES);
        Self::of(Arc::new(Budget { small, large, debt: Mutex::new(0), reserved }))
    }

    fn of(node: Arc<Budget>) -> Self {
        Self { node, slots: Arc::new(Pool::new(limits::LARGE_ANSWERS_PER_CONNECTION_MAX)) }
    }

    /// A handle to the same budget for another connection.
    pub fn for_connection(&self) -> Self {
        Self::of(self.node.clone())
    }

    /// An empty reservation, which waits for at most `wait_max` at a time.
    pub fn reservation(&self, wait_max: Duration) -> Reservation {
        let memory = self.clone();
        Reservation {
            memory,
            wait_max,
            small_bytes: 0,
            large_bytes: 0,
            has_slot: false,
            counted: None,
        }
    }

    /// Whether a read is waiting for memory or a slot that this connection's responses may hold.
    pub fn is_contended(&self) -> bool {
        [&self.node.large, &*self.slots].iter().any(|pool| pool.waiters.load(Ordering::Relaxed) > 0)
    }

    /// Whether enough memory is free for reading ahead.
    pub fn is_plentiful(&self) -> bool {
        self.node.large.free.available_permits() > limits::READ_MEMORY_BYTES / 2
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.small_bytes + self.large_bytes
    }

    /// The size that a response should not exceed now: a quarter of the free memory, so that slow
    /// clients leave some for others.
    pub fn allowance(&self) -> usize {
        (self.memory.node.large.free.available_permits() / 4).max(limits::FETCH_BYTES_DEFAULT)
    }

    /// Whether other responses hold more than [`limits::READ_MEMORY_BUSY_BYTES`].
    pub(super) fn is_busy(&self) -> bool {
        let free = self.memory.node.large.free.available_permits();
        free + self.large_bytes + limits::READ_MEMORY_BUSY_BYTES < limits::READ_MEMORY_BYTES
    }

    /// Reserves `bytes` more without waiting. Returns whether it succeeded.
    pub(super) fn try_add(&mut self, bytes: usize) -> bool {
        if self.try_add_small(bytes) {
            return true;
        }
        self.has_slot = self.has_slot || self.memory.slots.try_take(1);
        let is_added = self.has_slot && self.memory.node.large.try_take(bytes);
        self.set_large(self.large_bytes + if is_added { bytes } else { 0 });
        is_added
    }

    /// Waits for the first `bytes` of a response. After one timeout, later calls do not wait.
    pub(super) async fn wait_for(&mut self, bytes: usize) -> Result<(), NoMemoryError> {
        assert_eq!(self.bytes(), 0, "only an empty reservation may wait");
        let bytes = bytes.min(limits::READ_MEMORY_BYTES);
        let memory = &self.memory;
        let both =
            async { Some((memory.slots.take(1).await?, memory.node.large.take(bytes).await?)) };
        let Ok(Some((slot, permits))) = timeout(self.wait_max, both).await else {
            self.wait_max = Duration::ZERO;
            return Err(NoMemoryError);
        };
        slot.forget();
        permits.forget();
        self.has_slot = true;
        self.set_large(bytes);
        Ok(())
    }

    /// Sets the reservation to the response's actual size. Any excess over the budget delays later
    /// reads.
    pub fn resize(&mut self, bytes: usize) {
        if bytes > self.bytes() {
            let more = bytes - self.bytes();
            if !self.try_add(more) {
                self.memory.node.overdraw(more);
                self.set_large(self.large_bytes + more);
            }
            return;
        }
        let small = self.small_bytes.min(bytes);
        self.memory.node.small.free.add_permits(self.small_bytes - small);
        self.small_bytes = small;
        let large = if self.try_add_small(bytes - small) { 0 } else { bytes - small };
        self.memory.node.release(self.large_bytes - large);
        self.set_large(large);
    }

    /// Resolves once the client has used up its time for one step of the response, and other reads
    /// are waiting.
    pub async fn stalled(&self) {
        sleep(limits::ANSWER_STALL_MAX).await;
        while !self.memory.is_contended() {
            sleep(limits::ANSWER_STALL_POLL).await;
        }
    }

    fn try_add_small(&mut self, bytes: usize) -> bool {
        let fits = self.small_bytes + bytes <= limits::SMALL_ANSWER_BYTES_MAX;
        let is_added = fits && self.memory.node.small.try_take(bytes);
        self.small_bytes += if is_added { bytes } else { 0 };
        is_added
    }

    fn set_large(&mut self, bytes: usize) {
        self.large_bytes = bytes;
        self.counted = (bytes > 0).then(|| self.memory.node.reserved.hold(bytes));
        if bytes == 0 && std::mem::take(&mut self.has_slot) {
            self.memory.slots.free.add_permits(1);
        }
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        self.resize(0);
    }
}

impl Budget {
    fn overdraw(&self, bytes: usize) {
        let mut debt = self.debt.lock();
        *debt += bytes - self.large.free.forget_permits(bytes);
    }

    fn release(&self, bytes: usize) {
        if bytes > 0 {
            let mut debt = self.debt.lock();
            let repaid = bytes.min(*debt);
            *debt -= repaid;
            self.large.free.add_permits(bytes - repaid);
        }
    }
}

impl Pool {
    fn new(permits: usize) -> Self {
        Self { free: Semaphore::new(permits), waiters: AtomicUsize::new(0) }
    }

    /// Never overtakes a waiter: released permits go to waiters first.
    fn try_take(&self, count: usize) -> bool {
        let permits =
            u32::try_from(count).ok().and_then(|count| self.free.try_acquire_many(count).ok());
        permits.map(SemaphorePermit::forget).is_some()
    }

    async fn take(&self, count: usize) -> Option<SemaphorePermit<'_>> {
        self.waiters.fetch_add(1, Ordering::Relaxed);
        let _waiter = Waiter(&self.waiters);
        self.free.acquire_many(u32::try_from(count).ok()?).await.ok()
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Reservation {
    /// A reservation on a private budget.
    pub fn unshared() -> Self {
        ReadMemory::new(GaugeMetric::default()).reservation(Duration::ZERO)
    }
}

#[cfg(test)]
mod tests {
    use std::pin::pin;

    use futures::poll;

    use super::*;
    use node_runtime::limits::{READ_MEMORY_BYTES, READ_WAIT_MAX};

    const MIB: usize = 1 << 20;

    fn empty(node: &ReadMemory) -> Reservation {
        node.for_connection().reservation(READ_WAIT_MAX)
    }

    fn holding(node: &ReadMemory, bytes: usize) -> Reservation {
        let mut reservation = empty(node);
        assert!(reservation.try_add(bytes));
        reservation
    }

    #[tokio::test(start_paused = true)]
    async fn a_large_read_is_not_overtaken_and_small_ones_do_not_queue() {
        let node = ReadMemory::new(GaugeMetric::default());
        let mut first = holding(&node, READ_MEMORY_BYTES - 2 * MIB);
        assert_eq!(first.allowance(), MIB);
        let mut large = empty(&node);
        let mut waiting = pin!(large.wait_for(32 * MIB));
        assert!(poll!(&mut waiting).is_pending() && node.is_contended());
        first.resize(READ_MEMORY_BYTES - 16 * MIB);
        assert!(!empty(&node).try_add(MIB));
        assert!(empty(&node).try_add(1_000));
        drop(first);
        assert_eq!(waiting.await, Ok(()));
        assert!(!node.is_contended());
    }

    #[tokio::test(start_paused = true)]
    async fn a_response_that_grew_delays_later_reads_and_nothing_leaks() {
        let node = ReadMemory::new(GaugeMetric::default());
        let mut grown = holding(&node, 100);
        let other = holding(&node, 8 * MIB);
        grown.resize(2 * READ_MEMORY_BYTES);
        drop(other);
        assert_eq!(usize::try_from(node.node.reserved.get()), Ok(2 * READ_MEMORY_BYTES - 100));
        assert_eq!(empty(&node).wait_for(MIB).await, Err(NoMemoryError));
        drop(grown);
        let Budget { small, large, .. } = &*node.node;
        assert_eq!(large.free.available_permits(), READ_MEMORY_BYTES);
        assert_eq!(small.free.available_permits(), limits::READ_MEMORY_SMALL_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn the_limit_of_large_responses_delays_only_its_own_connection() {
        let node = ReadMemory::new(GaugeMetric::default());
        let greedy = node.for_connection();
        let mut all = Vec::from_iter((0..20).map(|_| greedy.reservation(READ_WAIT_MAX)));
        all.retain_mut(|reservation| reservation.try_add(MIB));
        assert_eq!(all.len(), limits::LARGE_ANSWERS_PER_CONNECTION_MAX);
        let mut next = greedy.reservation(READ_WAIT_MAX);
        let mut waiting = pin!(next.wait_for(MIB));
        assert!(poll!(&mut waiting).is_pending());
        assert!(greedy.is_contended() && !node.is_contended());
        drop(holding(&node, MIB));
        all[0].resize(100);
        assert_eq!(waiting.await, Ok(()));
    }
}
