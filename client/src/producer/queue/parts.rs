//! Replaces a batch that was rejected as too large with its parts.

use super::{Attempt, Batch, Queue};
use crate::error::Outcome;

impl<P> Queue<P> {
    /// Returns the payload of a batch that was rejected as too large, if it is safe to split.
    /// `None` if this is not the current attempt, or if an earlier attempt may have been appended.
    pub(crate) fn too_large(&self, Attempt { batch, request }: Attempt) -> Option<&P> {
        let batch = &self.batches[self.index_of(batch)?];
        let is_current = batch.current == Some(request) && batch.unanswered == [request];
        (is_current && !batch.unresolved).then_some(&batch.payload)
    }

    /// Replaces a batch that is [too large](Queue::too_large) with the parts that `split` returns,
    /// each with its record count. Returns the batch numbers of the parts.
    pub(crate) fn split(
        &mut self,
        number: u64,
        split: impl FnOnce(P) -> Vec<(u32, P)>,
    ) -> Vec<u64> {
        let Some(index) = self.index_of(number) else { return Vec::new() };
        let Batch { expires_at, identity, payload, .. } = self.remove(index);
        let mut next = number;
        let mut numbers = Vec::new();
        for (at, (record_count, payload)) in split(payload).into_iter().enumerate() {
            self.batches.insert(index + at, Batch::new(next, record_count, expires_at, payload));
            numbers.push(next);
            next += u64::from(record_count);
        }
        if let Some(missing) = identity {
            self.close_gap(index, missing, Outcome::Definite);
        }
        numbers
    }
}
