//! Makes one run of several, a few pages at a time, and leaves out what retention has taken.

use std::ops::Range;

use node_core::event_index::{Posting, Run};
use node_core::zoo::{self, Bug};

use super::pages::{Lost, RunWriter, Shelf};
use node_runtime::limits;
use node_storage::WriteBatch;

/// A merge under way.
pub(super) struct Merge {
    sources: Vec<Source>,
    offsets: Range<u64>,
    writer: RunWriter,
}

struct Source {
    run: Run,
    /// Read and not yet written, with their places in the new run.
    postings: Vec<Posting>,
    /// Where to read on. `None`: all is read.
    next: Option<Posting>,
}

impl Merge {
    /// `runs` follow each other, and the last reaches beyond `log_start`.
    pub(super) fn new(runs: &[Run], log_start: u64, writer: RunWriter) -> Self {
        let offsets = runs[0].offsets.start.max(log_start)..runs[runs.len() - 1].offsets.end;
        let source = |run| Source { run, postings: Vec::new(), next: Some(Posting::default()) };
        Self { sources: runs.iter().cloned().map(source).collect(), offsets, writer }
    }

    pub(super) fn replaces(&self, run: &Run) -> bool {
        self.sources.iter().any(|source| source.run.number == run.number)
    }

    /// Adds some pages to `rows`. With the last of them it answers the new run.
    pub(super) fn step(
        &mut self,
        shelf: &Shelf,
        rows: &mut WriteBatch,
    ) -> Result<Option<Run>, Lost> {
        for source in &mut self.sources {
            source.fill(shelf, self.offsets.start)?;
        }
        // What is still to be read of a source comes after all that it has in hand.
        let unread = self.sources.iter().filter(|source| source.next.is_some());
        let safe = unread.map(|source| source.postings.last().copied()).min();
        let mut ready = Vec::new();
        for Source { postings, .. } in &mut self.sources {
            let count = postings.partition_point(|it| safe.is_none_or(|safe| Some(*it) <= safe));
            ready.extend(postings.drain(..count));
        }
        // This sort merges stretches that are in order already.
        ready.sort();
        self.writer.extend(&ready, rows);
        if safe.is_some() {
            return Ok(None);
        }
        self.writer.finish(rows);
        let RunWriter { number, postings, .. } = self.writer;
        Ok(Some(Run { number, offsets: self.offsets.clone(), postings }))
    }
}

impl Source {
    fn fill(&mut self, shelf: &Shelf, start: u64) -> Result<(), Lost> {
        let Some(from) = self.next.filter(|_| self.postings.is_empty()) else { return Ok(()) };
        let read = shelf.pages(self.run.number, from, limits::EVENT_PAGES_MERGED_AT_ONCE)?;
        self.next = read.next();
        let own_start = if zoo::is(Bug::MergeKeepsPlaces) { start } else { self.run.offsets.start };
        let moved = |it: Posting| Some(it.at((own_start + it.place()).checked_sub(start)?));
        self.postings = read.page.postings.into_iter().filter_map(moved).collect();
        Ok(())
    }
}
