//! Searches one replica's event index.
//!
//! The index only yields candidate offsets. Each event is read from the log and compared before it
//! is returned, so a response has no false positives.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use node_core::event_index::{Posting, Role, Run};
use node_core::zoo::{self, Bug};
use quipu_event::Event;
use tokio::time::{Instant, timeout_at};

use super::State;
use super::pages::{BoundedPage, IndexDamageError, IndexStore};
use crate::Events;
use crate::read::BatchReadError;
use crate::select::PickedRecords;
use crate::{EventRules, Level, PartitionView, ReadError, Reservation};
use node_runtime::env::{WorkClass, run_in_place};
use node_runtime::limits;

/// A search for events by their ids and links.
#[derive(Debug, Clone)]
pub struct FindQuery {
    /// An event matches if it has any of these terms. Sorted ascending.
    pub terms: Vec<(Role, Bytes)>,
    pub offset: u64,
    /// Offsets to exclude from the result.
    pub except: Vec<u64>,
    /// How long to wait for a lagging index.
    pub wait_until: Instant,
    pub level: Level,
    /// The deadline for the read barrier.
    pub deadline: Instant,
}

/// All matching events from the query's offset up to `next_offset`.
#[derive(Debug, Clone)]
pub struct Found {
    pub group: node_core::ids::GroupId,
    pub picking: PickedRecords,
    pub next_offset: u64,
    pub log_start: u64,
    pub high_watermark: u64,
}

/// The lowest offsets in a range that have a matching posting.
struct Candidates {
    offsets: BTreeSet<u64>,
    /// The end is lowered when there are too many candidates.
    range: Range<u64>,
}

/// A search in progress: the unread candidates, and the events found so far.
struct Search {
    offsets: BTreeSet<u64>,
    picking: PickedRecords,
    decoded_bytes: usize,
    rules: EventRules,
    /// The first candidate needs this schema.
    missing_schema: Option<u32>,
    /// A candidate has none of the postings that led to it.
    has_stale_posting: bool,
}

impl Events<'_> {
    /// Finds events by their ids and links.
    pub async fn find(
        self,
        query: &FindQuery,
        memory: &mut Reservation,
    ) -> Result<Found, ReadError> {
        let early = zoo::is(Bug::SearchBeforeBarrier).then(|| self.partition.view());
        self.partition.barrier(query.level, query.deadline).await?;
        let index = &self.partition.shared.events;
        let high_watermark = early.unwrap_or_else(|| self.partition.view()).high_watermark;
        let mut end = index.end.subscribe();
        if *end.borrow() < high_watermark && Instant::now() < query.wait_until {
            index.demand.send_modify(|demand| demand.end = demand.end.max(high_watermark));
            drop(timeout_at(query.wait_until, end.wait_for(|end| *end >= high_watermark)).await);
        }
        let start = query.offset.max(self.partition.view().log_start);
        let rules = self.partition.event_rules();
        if rules.schemas.url().is_some() {
            Box::pin(self.recheck_unreadable(query, &rules, memory)).await;
        }
        let Candidates { offsets, range } =
            self.candidates(query, &rules, start..high_watermark).await;
        if let Some(error) = index.blocked_by.lock().clone()
            && range.is_empty()
            && start < high_watermark
        {
            return Err(error.into());
        }
        let mut search = Search::of(offsets, rules);
        for known in &query.except {
            search.offsets.remove(known);
        }
        while let Some(first) = search.offsets.first().copied() {
            let picked = self.pick(query, &mut search, memory).await;
            memory.resize(search.picking.bytes);
            match picked {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => break,
                // Retention deleted the record after the index lookup.
                Err(_) if first < self.partition.view().log_start => {
                    search.offsets.remove(&first);
                }
                // Return the partial result; the next search starts here and gets the error.
                Err(_) if !search.picking.records.is_empty() => break,
                Err(failure) => return Err(failure),
            }
        }
        self.partition.ensure_open()?;
        let Search { offsets, picking, .. } = search;
        let next_offset = offsets.first().copied().unwrap_or(range.end).max(start);
        Ok(Found {
            group: self.partition.group(),
            picking,
            next_offset,
            log_start: self.partition.view().log_start,
            high_watermark,
        })
    }

    /// Requests a rebuild if an event that was indexed as unreadable has an id now, because the
    /// registry has got its schema. An error ends the check; a later search repeats it.
    async fn recheck_unreadable(
        self,
        query: &FindQuery,
        rules: &EventRules,
        memory: &mut Reservation,
    ) {
        let index = &self.partition.shared.events;
        let terms = vec![(Role::Id, Bytes::new())];
        let is_recent = |at: Instant| at.elapsed() < limits::MISSING_SCHEMA_KEPT;
        if query.terms != terms && index.rechecked_at.lock().is_some_and(is_recent) {
            return;
        }
        *index.rechecked_at.lock() = Some(Instant::now());
        let unreadable = FindQuery { terms, ..query.clone() };
        let PartitionView { log_start, high_watermark, .. } = self.partition.view();
        let found = self.candidates(&unreadable, rules, log_start..high_watermark).await;
        let mut search = Search::of(found.offsets, rules.clone());
        while !search.has_stale_posting
            && matches!(self.pick(&unreadable, &mut search, memory).await, Ok(true))
        {
            search.picking = PickedRecords::default();
            memory.resize(0);
        }
        memory.resize(0);
        if search.has_stale_posting {
            index.demand.send_modify(|demand| demand.rebuild = true);
        }
    }

    async fn candidates(
        self,
        query: &FindQuery,
        rules: &EventRules,
        range: Range<u64>,
    ) -> Candidates {
        let index = &self.partition.shared.events;
        let wanted = query.terms.iter().map(|(role, value)| Posting::of(*role, value)).collect();
        let state = index.state.read().await;
        if state.catalog.rules != rules.hash || index.demand.borrow().rebuild {
            // The indexer is about to begin again.
            return Candidates { offsets: BTreeSet::new(), range: 0..0 };
        }
        let range = range.start..range.end.min(state.end);
        let mut found = Candidates { offsets: BTreeSet::new(), range };
        let search = || found.search(&index.store, &state, &wanted);
        if let Err(lost) = run_in_place(WorkClass::Client, search).await {
            self.log_rebuild(&lost);
            // Request the rebuild while holding the lock, so that it cannot hit an index that was
            // already rebuilt.
            index.demand.send_modify(|demand| demand.rebuild = true);
            return Candidates { offsets: BTreeSet::new(), range: 0..0 };
        }
        found
    }

    /// Reads the batch of the first candidate. Returns whether the response can take more.
    async fn pick(
        self,
        query: &FindQuery,
        search: &mut Search,
        memory: &mut Reservation,
    ) -> Result<bool, ReadError> {
        let Some(offset) = search.offsets.first().copied() else { return Ok(false) };
        let batch = self.partition.reader.read_within(offset..offset + 1, 1, memory).await?.bytes;
        if batch.is_empty() {
            return Err(
                BatchReadError::Record { offset, reason: "the log does not have it" }.into()
            );
        }
        // The index has the events of all transactions, so that an open one delays no other search.
        self.partition.transactions().wait_for_batch(&batch, query.deadline).await?;
        let batch = self.partition.transactions().hide_aborted(batch).await?;
        let has_room =
            run_in_place(WorkClass::Filter, || search.take_from(query, offset, batch)).await?;
        let Some(id) = search.missing_schema.take() else { return Ok(has_room) };
        search.rules.schemas.load(id).await?;
        Ok(Instant::now() < query.deadline)
    }
}

impl Search {
    fn of(offsets: BTreeSet<u64>, rules: EventRules) -> Search {
        let picking = PickedRecords::default();
        Search {
            offsets,
            picking,
            decoded_bytes: 0,
            rules,
            missing_schema: None,
            has_stale_posting: false,
        }
    }

    /// Checks and removes the candidates in the batch that contains `offset`.
    fn take_from(
        &mut self,
        query: &FindQuery,
        offset: u64,
        batch: Bytes,
    ) -> Result<bool, ReadError> {
        let Search { offsets, picking, decoded_bytes, rules, missing_schema, has_stale_posting } =
            self;
        let records = quipu_batch::records(batch)
            .map_err(|error| BatchReadError::malformed(offset, &error))?;
        *decoded_bytes += records.plain_bytes();
        let header = records.header();
        let last = offsets.range(..=header.last_offset()).next_back().copied().unwrap_or(offset);
        let views = records.views().flatten().take_while(|view| view.offset <= last);
        for view in views.filter(|view| offsets.contains(&view.offset)) {
            let event = rules.event(0, view);
            let is_wanted = query.wants(&event);
            *missing_schema = EventRules::missing_schema(&event);
            *has_stale_posting |= !is_wanted && !query.collides_with(&event);
            if missing_schema.is_some()
                || (is_wanted
                    && !picking.take(header, &event.record, limits::FETCH_BYTES_DEFAULT)?)
            {
                let next = event.record.offset;
                offsets.retain(|offset| *offset >= next);
                return Ok(false);
            }
        }
        *offsets = offsets.split_off(&(header.last_offset().max(offset) + 1));
        Ok(*decoded_bytes < limits::DECODED_BYTES_PER_ANSWER_MAX)
    }
}

impl FindQuery {
    fn collides_with(&self, event: &Event<'_>) -> bool {
        Role::all_of(event, &event.links()).any(|(own_role, own)| {
            let own = Posting::of(own_role, own);
            self.terms.iter().any(|(role, value)| Posting::of(*role, value) == own)
        })
    }

    fn wants(&self, event: &Event<'_>) -> bool {
        Role::all_of(event, &event.links()).any(|term| {
            self.terms.binary_search_by(|(role, value)| (*role, &value[..]).cmp(&term)).is_ok()
        })
    }
}

impl Candidates {
    fn search(
        &mut self,
        store: &IndexStore,
        state: &State,
        wanted: &BTreeSet<Posting>,
    ) -> Result<(), IndexDamageError> {
        for run in &state.catalog.runs {
            // All roles of one value are on the same page, so keep it between postings.
            let mut page = None;
            for posting in wanted {
                self.search_run(store, run, *posting, &mut page)?;
            }
        }
        let fresh = state.catalog.end..state.end;
        for posting in wanted {
            self.take_from(&state.fresh, &fresh, *posting);
        }
        Ok(())
    }

    fn search_run(
        &mut self,
        store: &IndexStore,
        run: &Run,
        wanted: Posting,
        cached_page: &mut Option<BoundedPage>,
    ) -> Result<(), IndexDamageError> {
        let mut next = self.bounds(&run.offsets, wanted).map(|(first, _)| first);
        while let Some(from) = next
            && self.bounds(&run.offsets, wanted).is_some_and(|(_, last)| from <= last)
        {
            let page = match cached_page.take().filter(|page| from <= page.bound) {
                Some(page) => page,
                None => store.pages(run.number, from, 1)?,
            };
            self.take_from(&page.page.postings, &run.offsets, wanted);
            next = cached_page.insert(page).next();
        }
        Ok(())
    }

    /// The first and the last posting of a run that could match.
    fn bounds(&self, run: &Range<u64>, wanted: Posting) -> Option<(Posting, Posting)> {
        super::postings::bounds(wanted, run, &self.range)
    }

    fn take_from(&mut self, postings: &[Posting], run: &Range<u64>, wanted: Posting) {
        let Some((first, last)) = self.bounds(run, wanted) else { return };
        let postings = &postings[postings.partition_point(|posting| *posting < first)..];
        for posting in postings.iter().take_while(|posting| **posting <= last) {
            let offset = run.start + posting.relative_offset();
            if offset >= self.range.end {
                break;
            }
            self.offsets.insert(offset);
            if self.offsets.len() > limits::FOUND_EVENTS_MAX {
                self.range.end = self.offsets.pop_last().expect("there are too many");
            }
        }
    }
}
