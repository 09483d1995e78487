//! Looks up the postings of tags and types, up to the end of the log.
//!
//! A command reads what the one before has just appended, so it can't wait for the indexer. The
//! searches themselves index the newest events, once for all of them, in the [`Tail`].

use std::collections::VecDeque;
use std::ops::Range;

use node_core::event_index::{Posting, Run};
use node_core::zoo::{self, Bug};
use tokio::time::{Instant, sleep, timeout_at};

use super::State;
use super::chunk::Chunk;
use super::pages::{BoundedPage, IndexDamageError, IndexStore};
use crate::read::BatchReadError;
use crate::tags::{Candidates, Join};
use crate::{EventRules, Events, ReadError, scan};
use node_runtime::env::{WorkClass, run_blocking, run_in_place};
use node_runtime::limits;

/// The postings of the events that the indexer has not reached.
#[derive(Default)]
pub(super) struct Tail {
    rules: u64,
    offsets: Range<u64>,
    /// Each with its offset, by which they are sorted.
    postings: VecDeque<(u64, Posting)>,
}

/// The postings of one search's terms.
struct Postings<'a> {
    store: &'a IndexStore,
    state: &'a State,
    terms: &'a [Posting],
    is_backward: bool,
    /// The offsets from here on are looked up in `newest`.
    indexed_end: u64,
    /// For each term, its offsets in the tail.
    newest: Vec<Vec<u64>>,
    /// For each term, the last page that it has read, and the number of that run.
    pages: Vec<Option<(u64, BoundedPage)>>,
}

impl Events<'_> {
    /// Runs a join, and waits for an index that is far behind or being rebuilt.
    pub(crate) async fn join(
        self,
        mut join: Join<'_>,
        rules: &EventRules,
        deadline: Instant,
    ) -> Result<Candidates, ReadError> {
        let index = &self.partition.shared.events;
        let start = join.range.start;
        loop {
            join.range.start = start.max(self.partition.offsets().0).min(join.range.end);
            if let Some(candidates) = self.try_join(&join, rules, deadline).await? {
                return Ok(candidates);
            }
            if Instant::now() >= deadline {
                let blocked_by = index.blocked_by.lock().clone();
                let offsets = *index.end.borrow()..join.range.end;
                return Err(blocked_by.map_or(ReadError::TagIndexBehind { offsets }, Into::into));
            }
            index.demand.send_modify(|demand| demand.end = demand.end.max(join.range.end));
            sleep(limits::TAG_INDEX_POLL).await;
        }
    }

    /// Returns `None` if the index is not ready.
    async fn try_join(
        self,
        join: &Join<'_>,
        rules: &EventRules,
        deadline: Instant,
    ) -> Result<Option<Candidates>, ReadError> {
        // The setting was removed after the caller had checked it.
        if !rules.has_tags {
            return Ok(None);
        }
        let index = &self.partition.shared.events;
        let range = &join.range;
        let indexed_end = *index.end.borrow();
        let mut newest = vec![Vec::new(); join.terms().len()];
        // A query without terms needs no index.
        let needs_index = !range.is_empty() && !newest.is_empty();
        if needs_index && indexed_end < range.end && !zoo::is(Bug::TagTailUnread) {
            if range.end - indexed_end > limits::TAG_TAIL_EVENTS_MAX {
                return Ok(None);
            }
            let Ok(mut tail) = timeout_at(deadline, index.tail.lock()).await else {
                return Ok(None);
            };
            if !self.extend(&mut tail, rules, indexed_end..range.end, deadline).await? {
                return Ok(None);
            }
            tail.copy(join.terms(), indexed_end.max(range.start)..range.end, &mut newest);
        }
        let state = index.state.read().await;
        let is_current = state.catalog.rules == join.rules() && state.end >= indexed_end;
        if needs_index && (!is_current || index.demand.borrow().rebuild) {
            return Ok(None);
        }
        let mut postings = Postings {
            store: &index.store,
            state: &state,
            terms: join.terms(),
            is_backward: join.is_backward,
            indexed_end,
            pages: newest.iter().map(|_| None).collect(),
            newest,
        };
        let mut run = || join.run(|term, offsets| postings.seek(term, &offsets));
        let reads_pages = needs_index && range.start < state.catalog.end;
        if reads_pages && !index.demand.borrow().summaries {
            index.demand.send_modify(|demand| demand.summaries = true);
        }
        let found = if reads_pages { run_in_place(WorkClass::Client, run).await } else { run() };
        Ok(found
            .inspect_err(|lost| {
                self.log_rebuild(lost);
                // While holding the lock, so that it cannot hit an index that was already rebuilt.
                index.demand.send_modify(|demand| demand.rebuild = true);
            })
            .ok())
    }

    /// Makes the tail cover `offsets`, and drops what the indexer has passed. Returns `false` if
    /// the caller must begin again.
    async fn extend(
        self,
        tail: &mut Tail,
        rules: &EventRules,
        offsets: Range<u64>,
        deadline: Instant,
    ) -> Result<bool, ReadError> {
        tail.begin_at(offsets.start, rules.hash);
        while tail.offsets.end < offsets.end {
            let from = tail.offsets.end;
            let read = self.partition.reader.read(from, offsets.end, limits::SCANNED_BYTES_AT_ONCE);
            let read = timeout_at(deadline, Box::pin(read)).await;
            if from < self.partition.offsets().0 {
                return Ok(false);
            }
            let Ok(read) = read else { return Ok(false) };
            let (batches, own_rules) = (read?.bytes, rules.clone());
            let is_trivial = scan::is_trivial(quipu_batch::split(batches.clone()).flatten());
            let read = move || Chunk::read(batches, &own_rules, from..from);
            let chunk =
                if is_trivial { read() } else { run_blocking(WorkClass::Filter, read).await };
            tail.push(&chunk);
            match chunk.missing_schema {
                Some(id) => Box::pin(rules.schemas.load(id)).await?,
                None if chunk.end > from => {}
                None => Err(BatchReadError::Record { offset: from, reason: "the log lacks it" })?,
            }
        }
        Ok(true)
    }
}

impl Tail {
    fn begin_at(&mut self, start: u64, rules: u64) {
        if rules != self.rules || start > self.offsets.end {
            *self = Tail { rules, offsets: start..start, postings: VecDeque::new() };
        } else if start < self.offsets.start {
            // An earlier search has waited for the lock, or the index is being rebuilt.
            (self.offsets, self.postings) = (start..start, VecDeque::new());
        } else {
            self.postings.drain(..self.postings.partition_point(|(offset, _)| *offset < start));
            self.offsets.start = start;
        }
    }

    fn push(&mut self, chunk: &Chunk) {
        let from = std::mem::replace(&mut self.offsets.end, chunk.end);
        let placed = |posting: &Posting| (from + posting.relative_offset(), posting.at(0));
        let mut postings = Vec::from_iter(chunk.postings.iter().map(placed));
        postings.sort_unstable();
        self.postings.extend(postings);
    }

    /// Adds to `found` the offsets of each of the sorted `terms`.
    fn copy(&self, terms: &[Posting], offsets: Range<u64>, found: &mut [Vec<u64>]) {
        let index_of = |end| self.postings.partition_point(|(offset, _)| *offset < end);
        for (offset, posting) in self.postings.range(index_of(offsets.start)..index_of(offsets.end))
        {
            if let Ok(term) = terms.binary_search(posting) {
                found[term].push(*offset);
            }
        }
    }
}

impl Postings<'_> {
    /// The term's first offset within `offsets`, in the order of the search.
    fn seek(&mut self, term: usize, offsets: &Range<u64>) -> Result<Option<u64>, IndexDamageError> {
        let State { catalog, fresh, .. } = self.state;
        let indexed = offsets.start..offsets.end.min(self.indexed_end);
        let source_count = catalog.runs.len() + 2;
        for step in 0..source_count {
            let source = if self.is_backward { source_count - 1 - step } else { step };
            let found = match catalog.runs.get(source) {
                Some(run) => self.seek_in_run(term, run, &indexed)?,
                None if source == catalog.runs.len() => {
                    let run = catalog.end..self.state.end;
                    let bounds = bounds(self.terms[term], &run, &indexed);
                    let found = bounds.and_then(|bounds| self.first_of(fresh, bounds));
                    found.map(|posting| run.start + posting.relative_offset())
                }
                None if offsets.is_empty() => None,
                None => self.first_of(&self.newest[term], (offsets.start, offsets.end - 1)),
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(None)
    }

    fn seek_in_run(
        &mut self,
        term: usize,
        run: &Run,
        offsets: &Range<u64>,
    ) -> Result<Option<u64>, IndexDamageError> {
        let Some((first, last)) = bounds(self.terms[term], &run.offsets, offsets) else {
            return Ok(None);
        };
        let summary = self.state.summaries.get(&run.number);
        if summary.is_some_and(|summary| !summary.may_have(first)) {
            return Ok(None);
        }
        let mut next = Some(if self.is_backward { last } else { first });
        while let Some(from) = next.filter(|from| (first..=last).contains(from)) {
            let page = match (self.pages[term].take(), summary) {
                (Some((number, page)), _) if number == run.number && page.covers(from) => page,
                (_, Some(summary)) => self.store.page(run.number, summary.bound_of(from))?,
                (_, None) => self.store.pages(run.number, from, 1)?,
            };
            let found = self.first_of(&page.page.postings, (first, last));
            next = if self.is_backward { page.previous() } else { page.next() };
            self.pages[term] = Some((run.number, page));
            if let Some(posting) = found {
                return Ok(Some(run.offsets.start + posting.relative_offset()));
            }
        }
        Ok(None)
    }

    /// The first of the sorted items between two bounds, in the order of the search.
    fn first_of<T: Copy + Ord>(&self, sorted: &[T], (first, last): (T, T)) -> Option<T> {
        let index = match self.is_backward {
            true => sorted.partition_point(|item| *item <= last).checked_sub(1)?,
            false => sorted.partition_point(|item| *item < first),
        };
        sorted.get(index).copied().filter(|item| (first..=last).contains(item))
    }
}

/// The first and the last posting of a term that a run could have within `offsets`.
pub(super) fn bounds(
    term: Posting,
    run: &Range<u64>,
    offsets: &Range<u64>,
) -> Option<(Posting, Posting)> {
    let (start, end) = (offsets.start.max(run.start), offsets.end.min(run.end));
    (start < end).then(|| (term.at(start - run.start), term.at(end - 1 - run.start)))
}
