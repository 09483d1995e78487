//! Splits a batch that is too large for its topic, because it was formed before the topic's limit
//! was known or lowered.

use std::sync::Arc;

use super::Sender;
use crate::error::CallError;
use crate::producer::queue::Attempt;

impl Sender {
    /// Splits the batch into parts that the node accepts. Returns `false` if it cannot be split.
    pub(super) fn split(&mut self, lane: usize, attempt: Attempt, error: &CallError) -> bool {
        let bytes_max = error.batch_bytes_max();
        if bytes_max.is_none() {
            // Older nodes don't report the limit, so fetch the topic's settings. Meanwhile, halve.
            self.refresh_topic(Arc::clone(&self.partitions[lane].topic));
        }
        let bytes_max = bytes_max.unwrap_or(usize::MAX);
        let queue = &mut self.partitions[lane].queue;
        let parts = queue.too_large(attempt).and_then(|payload| payload.apart(bytes_max));
        let Some(parts) = parts else { return false };
        let numbers = queue.split(attempt.batch, |payload| payload.split(parts));
        self.accumulator.batcher().split(numbers);
        true
    }
}
