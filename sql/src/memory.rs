//! The memory of one query.
//!
//! Operators that can spill share half of it. In DataFusion's own pool they take all, and a sort
//! that starts later, or must merge its runs, then fails.

use std::fmt;

use datafusion::common::Result;
use datafusion::execution::memory_pool::{FairSpillPool, GreedyMemoryPool, MemoryPool};
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryLimit, MemoryReservation};

#[derive(Debug)]
pub struct QueryMemory {
    all: GreedyMemoryPool,
    spillable: FairSpillPool,
}

impl QueryMemory {
    pub fn new(bytes: usize) -> Self {
        Self { all: GreedyMemoryPool::new(bytes), spillable: FairSpillPool::new(bytes / 2) }
    }

    fn share_of(&self, consumer: &MemoryConsumer) -> Option<&FairSpillPool> {
        consumer.can_spill().then_some(&self.spillable)
    }
}

impl MemoryPool for QueryMemory {
    fn name(&self) -> &str {
        "query"
    }

    fn register(&self, consumer: &MemoryConsumer) {
        self.share_of(consumer).inspect(|share| share.register(consumer));
    }

    fn unregister(&self, consumer: &MemoryConsumer) {
        self.share_of(consumer).inspect(|share| share.unregister(consumer));
    }

    fn grow(&self, reservation: &MemoryReservation, bytes: usize) {
        self.share_of(reservation.consumer()).inspect(|share| share.grow(reservation, bytes));
        self.all.grow(reservation, bytes);
    }

    fn shrink(&self, reservation: &MemoryReservation, bytes: usize) {
        self.share_of(reservation.consumer()).inspect(|share| share.shrink(reservation, bytes));
        self.all.shrink(reservation, bytes);
    }

    fn try_grow(&self, reservation: &MemoryReservation, bytes: usize) -> Result<()> {
        self.all.try_grow(reservation, bytes)?;
        let Some(share) = self.share_of(reservation.consumer()) else { return Ok(()) };
        share.try_grow(reservation, bytes).inspect_err(|_| self.all.shrink(reservation, bytes))
    }

    fn reserved(&self) -> usize {
        self.all.reserved()
    }

    fn memory_limit(&self) -> MemoryLimit {
        self.all.memory_limit()
    }
}

impl fmt::Display for QueryMemory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.all.fmt(f)
    }
}
