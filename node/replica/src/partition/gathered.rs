//! What becomes the next entry of a partition, while it waits for its turn.
//!
//! An entry costs the same whether it holds one record or a thousand: three nodes write, sync and
//! answer it. So a small one waits until those before it are answered (Nagle's rule, RFC 896), and
//! grows meanwhile; a large one, or one that has waited, goes at once. Who appends alone never
//! waits.

use tokio::time::Instant;

use node_runtime::limits;

/// Appends in their order, with their sizes added up.
#[derive(Debug)]
pub(super) struct Gathered<W> {
    waiting: Vec<W>,
    bytes: usize,
    /// The first of the entry after: it would make this one too large.
    next: Option<(W, usize)>,
}

impl<W> Default for Gathered<W> {
    fn default() -> Self {
        Self { waiting: Vec::new(), bytes: 0, next: None }
    }
}

impl<W> Gathered<W> {
    pub(super) fn push(&mut self, waiting: W, bytes: usize) {
        if !self.waiting.is_empty() && self.bytes + bytes > limits::GATHERED_BYTES_MAX {
            self.next = Some((waiting, bytes));
        } else {
            self.bytes += bytes;
            self.waiting.push(waiting);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Nothing may be pushed before an entry was taken.
    pub(super) fn is_full(&self) -> bool {
        self.next.is_some() || self.waiting.len() >= limits::GATHERED_BATCHES_MAX
    }

    /// Until when the entry waits for those before it, of which the last was proposed at
    /// `proposed_at`.
    pub(super) fn waits_until(&self, proposed_at: Instant) -> Option<Instant> {
        let is_small = self.bytes < limits::ENTRY_BYTES_SMALL && !self.is_full();
        is_small.then(|| proposed_at + limits::SMALL_ENTRY_WAITS)
    }

    /// What goes into one entry.
    pub(super) fn take(&mut self) -> Vec<W> {
        let taken = std::mem::take(&mut self.waiting);
        self.bytes = 0;
        if let Some((waiting, bytes)) = self.next.take() {
            self.push(waiting, bytes);
        }
        taken
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_holds_what_came_in_its_order_up_to_its_size() {
        let mut gathered = Gathered::default();
        let half = limits::GATHERED_BYTES_MAX / 2;
        for (name, bytes) in [("a", half), ("b", half), ("c", 1)] {
            assert!(!gathered.is_full());
            gathered.push(name, bytes);
        }
        assert!(gathered.is_full());
        assert_eq!(gathered.take(), ["a", "b"]);
        assert!(!gathered.is_full());
        // One append may be larger than an entry else is.
        gathered.push("d", limits::GATHERED_BYTES_MAX);
        assert_eq!((gathered.take(), gathered.take()), (vec!["c"], vec!["d"]));
        assert!(gathered.is_empty());
    }

    #[test]
    fn only_a_small_entry_waits_for_those_before_it_and_not_for_long() {
        let proposed_at = Instant::now();
        let mut gathered = Gathered::default();
        gathered.push((), 100);
        let until = proposed_at + limits::SMALL_ENTRY_WAITS;
        assert_eq!(gathered.waits_until(proposed_at), Some(until));
        gathered.push((), limits::ENTRY_BYTES_SMALL);
        assert_eq!(gathered.waits_until(proposed_at), None);
    }
}
