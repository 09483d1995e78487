//! The memory that all reads of a node share. A read reserves its bytes BEFORE it reads the disk,
//! and the listener keeps the reservation until the answer is written.
//!
//! Reads wait first in, first out, so none starves. Answers shrink as memory gets scarce.
//!
//! Invariant: a reservation waits only while it is empty, so reads can't deadlock.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use tokio::sync::{Semaphore, SemaphorePermit};
use tokio::time::{sleep, timeout};

use node_runtime::limits;
use node_runtime::metrics::{InFlight, Now};

/// One connection's access to the node's budget.
#[derive(Debug, Clone)]
pub struct ReadMemory {
    node: Arc<Budget>,
    /// A permit for each large answer of the connection.
    slots: Arc<Pool>,
}

/// The bytes of one answer. Dropping it releases them.
#[derive(Debug)]
pub struct Reservation {
    memory: ReadMemory,
    wait_max: Duration,
    small_bytes: usize,
    large_bytes: usize,
    has_slot: bool,
    /// The large bytes in the metric.
    counted: Option<InFlight>,
}

/// No memory became free in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("too many reads wait for memory on this node")]
pub struct NoMemory;

/// A permit for each byte.
#[derive(Debug)]
struct Budget {
    small: Pool,
    large: Pool,
    /// Bytes in use beyond the budget, by answers that grew when they were decompressed.
    debt: Mutex<usize>,
    reserved: Now,
}

#[derive(Debug)]
struct Pool {
    free: Semaphore,
    waiters: AtomicUsize,
}

/// Counts a waiter until it is dropped.
struct Waiter<'a>(&'a AtomicUsize);

impl ReadMemory {
    /// The budget of a node. `reserved` shows what large answers hold.
    pub fn new(reserved: Now) -> Self {
        let small = Pool::new(limits::READ_MEMORY_SMALL_BYTES);
        let large = Pool::new(limits::READ_MEMORY_BYTES);
        Self::of(Arc::new(Budget { small, large, debt: Mutex::new(0), reserved }))
    }

    fn of(node: Arc<Budget>) -> Self {
        Self { node, slots: Arc::new(Pool::new(limits::LARGE_ANSWERS_PER_CONNECTION_MAX)) }
    }

    /// The same budget, for another connection.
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

    /// Whether a read waits for something that this connection's answers may hold.
    pub fn is_contended(&self) -> bool {
        [&self.node.large, &*self.slots].iter().any(|it| it.waiters.load(Ordering::Relaxed) > 0)
    }

    /// Whether there is enough to read what nobody has asked for yet.
    pub fn is_plentiful(&self) -> bool {
        self.node.large.free.available_permits() > limits::READ_MEMORY_BYTES / 2
    }
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.small_bytes + self.large_bytes
    }

    /// The size that an answer should not exceed now: a quarter of what is free, so that slow
    /// clients leave memory for others.
    pub fn allowance(&self) -> usize {
        (self.memory.node.large.free.available_permits() / 4).max(limits::FETCH_BYTES_DEFAULT)
    }

    /// Whether other answers hold much memory.
    pub(super) fn is_busy(&self) -> bool {
        let free = self.memory.node.large.free.available_permits();
        free + self.large_bytes + limits::READ_MEMORY_BUSY_BYTES < limits::READ_MEMORY_BYTES
    }

    /// Reserves `bytes` more, if that needs no waiting.
    pub(super) fn try_add(&mut self, bytes: usize) -> bool {
        if self.try_add_small(bytes) {
            return true;
        }
        self.has_slot = self.has_slot || self.memory.slots.try_take(1);
        let is_added = self.has_slot && self.memory.node.large.try_take(bytes);
        self.set_large(self.large_bytes + if is_added { bytes } else { 0 });
        is_added
    }

    /// Waits for the first `bytes` of an answer. After one failure it does not wait again.
    pub(super) async fn wait_for(&mut self, bytes: usize) -> Result<(), NoMemory> {
        assert_eq!(self.bytes(), 0, "only an empty reservation may wait");
        let bytes = bytes.min(limits::READ_MEMORY_BYTES);
        let memory = &self.memory;
        let both =
            async { Some((memory.slots.take(1).await?, memory.node.large.take(bytes).await?)) };
        let Ok(Some((slot, permits))) = timeout(self.wait_max, both).await else {
            self.wait_max = Duration::ZERO;
            return Err(NoMemory);
        };
        slot.forget();
        permits.forget();
        self.has_slot = true;
        self.set_large(bytes);
        Ok(())
    }

    /// Accounts for an answer that has `bytes` now. Later reads wait for any excess.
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

    /// Resolves once a client has had its time for one step of the answer, and others wait.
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
        let mut debt = self.debt.lock().unwrap_or_else(PoisonError::into_inner);
        *debt += bytes - self.large.free.forget_permits(bytes);
    }

    fn release(&self, bytes: usize) {
        if bytes > 0 {
            let mut debt = self.debt.lock().unwrap_or_else(PoisonError::into_inner);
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
        let permits = u32::try_from(count).ok().and_then(|it| self.free.try_acquire_many(it).ok());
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
    /// Of a budget of its own.
    pub fn unshared() -> Self {
        ReadMemory::new(Now::default()).reservation(Duration::ZERO)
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
        let node = ReadMemory::new(Now::default());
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
    async fn an_answer_that_grew_is_paid_for_by_later_reads_and_nothing_leaks() {
        let node = ReadMemory::new(Now::default());
        let (mut grown, other) = (holding(&node, 100), holding(&node, 8 * MIB));
        grown.resize(2 * READ_MEMORY_BYTES);
        drop(other);
        assert_eq!(usize::try_from(node.node.reserved.get()), Ok(2 * READ_MEMORY_BYTES - 100));
        assert_eq!(empty(&node).wait_for(MIB).await, Err(NoMemory));
        drop(grown);
        let Budget { small, large, .. } = &*node.node;
        assert_eq!(large.free.available_permits(), READ_MEMORY_BYTES);
        assert_eq!(small.free.available_permits(), limits::READ_MEMORY_SMALL_BYTES);
    }

    #[tokio::test(start_paused = true)]
    async fn one_connection_has_few_large_answers_and_only_it_waits_for_them() {
        let node = ReadMemory::new(Now::default());
        let greedy = node.for_connection();
        let mut all = Vec::from_iter((0..20).map(|_| greedy.reservation(READ_WAIT_MAX)));
        all.retain_mut(|it| it.try_add(MIB));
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
