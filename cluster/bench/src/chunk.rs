//! Awaits the deliveries of several records with a single future.
//!
//! At a million records per second, one future per record adds a large share of the producer's own
//! cost. A chunk is woken once per batch and then polls its pending records. Records of one
//! partition complete in order, so polling stops at the first pending one. Records of several
//! partitions may complete in any order.

use std::collections::VecDeque;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};

use quipu_client::{Delivery, ProduceError};
use tokio::time::Instant;

/// Maximum number of records in a chunk.
pub(super) const RECORDS: usize = 16;

/// A record in flight.
#[derive(Debug)]
pub(super) struct Sent {
    /// The scheduled send time, from which latency is measured.
    pub(super) due: Instant,
    /// Size of the value.
    pub(super) bytes: u32,
    pub(super) delivery: Delivery,
}

/// The result and timing of one record.
#[derive(Debug)]
pub(super) struct Completion {
    pub(super) due: Instant,
    /// When the record was acknowledged or failed.
    pub(super) at: Instant,
    pub(super) bytes: u32,
    pub(super) result: Result<(), ProduceError>,
}

/// A future that resolves when all its records have completed.
#[derive(Debug)]
pub(super) struct Chunk {
    /// All records share one partition and one producer, so they complete in order.
    is_ordered: bool,
    waiting: VecDeque<Sent>,
    completed: Vec<Completion>,
}

impl Chunk {
    pub(super) fn new(is_ordered: bool) -> Chunk {
        let waiting = VecDeque::with_capacity(RECORDS);
        Chunk { is_ordered, waiting, completed: Vec::new() }
    }

    /// Takes the pushed records, leaving an empty chunk with the same ordering.
    pub(super) fn take(&mut self) -> Chunk {
        std::mem::replace(self, Chunk::new(self.is_ordered))
    }

    pub(super) fn push(&mut self, sent: Sent) {
        self.waiting.push_back(sent);
    }

    pub(super) fn is_full(&self) -> bool {
        self.waiting.len() >= RECORDS
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }
}

impl Future for Chunk {
    type Output = Vec<Completion>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Vec<Completion>> {
        let chunk = &mut *self;
        let at = Instant::now();
        // Pending records are requeued at the back, so a full pass preserves their order.
        for _ in 0..chunk.waiting.len() {
            let Some(mut sent) = chunk.waiting.pop_front() else { break };
            match Pin::new(&mut sent.delivery).poll(context) {
                Poll::Ready(result) => {
                    let result = result.map(|_| ());
                    chunk.completed.push(Completion {
                        due: sent.due,
                        at,
                        bytes: sent.bytes,
                        result,
                    });
                }
                Poll::Pending if chunk.is_ordered => {
                    chunk.waiting.push_front(sent);
                    break;
                }
                Poll::Pending => chunk.waiting.push_back(sent),
            }
        }
        if chunk.waiting.is_empty() {
            return Poll::Ready(std::mem::take(&mut chunk.completed));
        }
        Poll::Pending
    }
}
