//! Merges several runs into one, a few pages at a time, dropping postings before the log start.

use std::ops::Range;

use node_core::event_index::{Posting, Run};
use node_core::zoo::{self, Bug};

use super::pages::{IndexDamageError, IndexStore, RunWriter};
use node_runtime::limits;
use node_storage::WriteBatch;

/// A merge in progress.
pub(super) struct Merge {
    sources: Vec<Source>,
    offsets: Range<u64>,
    writer: RunWriter,
}

struct Source {
    run: Run,
    /// Postings read but not yet written, with positions relative to the new run.
    postings: Vec<Posting>,
    /// Where to continue reading; `None` when the run is exhausted.
    next: Option<Posting>,
}

impl Merge {
    /// `runs` must be consecutive, and the last must extend beyond `log_start`.
    pub(super) fn new(runs: &[Run], log_start: u64, writer: RunWriter) -> Self {
        let offsets = runs[0].offsets.start.max(log_start)..runs[runs.len() - 1].offsets.end;
        let source = |run| Source { run, postings: Vec::new(), next: Some(Posting::default()) };
        Self { sources: runs.iter().cloned().map(source).collect(), offsets, writer }
    }

    pub(super) fn replaces(&self, run: &Run) -> bool {
        self.sources.iter().any(|source| source.run.number == run.number)
    }

    /// Adds some merged pages to `rows`. Returns the new run with the last pages.
    pub(super) fn step(
        &mut self,
        store: &IndexStore,
        rows: &mut WriteBatch,
    ) -> Result<Option<Run>, IndexDamageError> {
        for source in &mut self.sources {
            source.fill(store, self.offsets.start)?;
        }
        // A source's unread postings sort after its buffered ones, so only postings up to the
        // smallest buffer end are safe to write.
        let unread = self.sources.iter().filter(|source| source.next.is_some());
        let safe = unread.map(|source| source.postings.last().copied()).min();
        let mut ready = Vec::new();
        for Source { postings, .. } in &mut self.sources {
            let count =
                postings.partition_point(|posting| safe.is_none_or(|safe| Some(*posting) <= safe));
            ready.extend(postings.drain(..count));
        }
        // The stable sort is fast here, because it merges already sorted sequences.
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
    fn fill(&mut self, store: &IndexStore, start: u64) -> Result<(), IndexDamageError> {
        let Some(from) = self.next.filter(|_| self.postings.is_empty()) else { return Ok(()) };
        let read = store.pages(self.run.number, from, limits::EVENT_PAGES_MERGED_AT_ONCE)?;
        self.next = read.next();
        let own_start = if zoo::is(Bug::MergeKeepsPlaces) { start } else { self.run.offsets.start };
        let moved = |posting: Posting| {
            Some(posting.at((own_start + posting.relative_offset()).checked_sub(start)?))
        };
        self.postings = read.page.postings.into_iter().filter_map(moved).collect();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use node_core::event_index::{PAGE_POSTINGS_MAX, Role};
    use node_core::ids::GroupId;
    use node_storage::memory::MemoryEngine;
    use node_storage::{Durability, Engine, Space, keys};

    use super::*;

    #[test]
    fn a_merge_of_several_steps_keeps_every_posting_from_the_log_start_in_order() {
        let (group, engine) = (GroupId(1_000), Arc::new(MemoryEngine::new()));
        let store = IndexStore { group, engine: engine.clone() };
        let postings_of = |offsets: Range<u64>| {
            let posting = |offset: u64| {
                Posting::of(Role::Id, &offset.to_be_bytes()).at(offset - offsets.start)
            };
            let mut postings = Vec::from_iter(offsets.clone().map(posting));
            postings.sort_unstable();
            postings
        };
        let step = u64::try_from(limits::EVENT_PAGES_MERGED_AT_ONCE * PAGE_POSTINGS_MAX).unwrap();
        let (log_start, end) = (600, step + 3_000);
        let runs = [(0, 100..1_000), (1, 1_000..end)].map(|(number, offsets)| {
            let (mut writer, mut rows) = (RunWriter::new(group, number), WriteBatch::new());
            writer.extend(&postings_of(offsets.clone()), &mut rows);
            writer.finish(&mut rows);
            engine.write(rows, Durability::Synced).unwrap();
            Run { number, offsets, postings: writer.postings }
        });

        let mut merge = Merge::new(&runs, log_start, RunWriter::new(group, 2));
        let mut rows = WriteBatch::new();
        assert_eq!(merge.step(&store, &mut rows).unwrap(), None);
        let merged = merge.step(&store, &mut rows).unwrap();
        assert_eq!(
            merged,
            Some(Run { number: 2, offsets: log_start..end, postings: end - log_start })
        );
        engine.write(rows, Durability::Synced).unwrap();
        let stored = store.pages(2, Posting::default(), usize::MAX).unwrap();
        assert!(stored.page.postings == postings_of(log_start..end));

        // A page that is missing between two others must not be skipped.
        let second_bound = stored.page.postings[2 * PAGE_POSTINGS_MAX - 1];
        let mut rows = WriteBatch::new();
        rows.delete(Space::State, keys::event_page(group, 2, second_bound.0));
        engine.write(rows, Durability::Synced).unwrap();
        assert!(store.pages(2, Posting::default(), 2).is_err());
    }
}
