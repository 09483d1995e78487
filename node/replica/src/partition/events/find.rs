//! A search in one replica's event index.
//!
//! The index only says where to look. Each event is read from the log and compared before it is
//! returned, so an answer never names an event that is not there.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use node_core::event_index::{Posting, Role, Run};
use quipu_batch::{Envelope, RecordView};
use tokio::time::{Instant, timeout_at};

use super::State;
use super::pages::{Bounded, Lost, Shelf};
use crate::partition::read::BatchReadError;
use crate::partition::select::Picking;
use crate::partition::{Level, Partition, ReadError, Reservation};
use node_runtime::env::{DiskReader, beside_tasks};
use node_runtime::limits;

/// What is looked for.
#[derive(Debug, Clone)]
pub struct FindQuery {
    /// An event with any of these is wanted. Ascending.
    pub terms: Vec<(Role, Bytes)>,
    pub offset: u64,
    /// Offsets of events that are not wanted.
    pub except: Vec<u64>,
    /// Until when to wait for an index that is behind.
    pub wait_until: Instant,
    pub level: Level,
    /// Until when the level's condition must be met.
    pub deadline: Instant,
}

/// All wanted events from the offset asked for up to `next_offset`.
#[derive(Debug, Clone)]
pub struct Found {
    pub group: node_core::ids::GroupId,
    pub picking: Picking,
    pub next_offset: u64,
    pub log_start: u64,
    pub high_watermark: u64,
}

/// The first offsets of a range that have a wanted posting.
struct Candidates {
    offsets: BTreeSet<u64>,
    /// Its end falls when they are too many.
    range: Range<u64>,
}

/// The candidates that are not read yet, and the events that were.
struct Search {
    offsets: BTreeSet<u64>,
    picking: Picking,
    decoded_bytes: usize,
}

impl Partition {
    /// Finds events by their ids and links.
    pub async fn find(
        &self,
        query: &FindQuery,
        memory: &mut Reservation,
    ) -> Result<Found, ReadError> {
        self.barrier(query.level, query.deadline).await?;
        let (index, high_watermark) = (&self.shared.events, self.view().high_watermark);
        let mut end = index.end.subscribe();
        if *end.borrow() < high_watermark && Instant::now() < query.wait_until {
            index.wishes.send_modify(|wishes| wishes.end = wishes.end.max(high_watermark));
            drop(timeout_at(query.wait_until, end.wait_for(|end| *end >= high_watermark)).await);
        }
        let start = query.offset.max(self.view().log_start);
        let Candidates { offsets, range } = self.candidates(query, start..high_watermark).await;
        let mut search = Search { offsets, picking: Picking::default(), decoded_bytes: 0 };
        for known in &query.except {
            search.offsets.remove(known);
        }
        while let Some(first) = search.offsets.first().copied() {
            let picked = self.pick(query, &mut search, memory).await;
            memory.resize(search.picking.bytes);
            match picked {
                Ok(true) => tokio::task::yield_now().await,
                Ok(false) => break,
                // Retention took it between the look and the read.
                Err(_) if first < self.view().log_start => drop(search.offsets.remove(&first)),
                // It fails again for the next search, which begins there.
                Err(_) if !search.picking.records.is_empty() => break,
                Err(failure) => return Err(failure),
            }
        }
        let Search { offsets, picking, .. } = search;
        let next_offset = offsets.first().copied().unwrap_or(range.end).max(start);
        Ok(Found {
            group: self.group(),
            picking,
            next_offset,
            log_start: self.view().log_start,
            high_watermark,
        })
    }

    async fn candidates(&self, query: &FindQuery, range: Range<u64>) -> Candidates {
        let index = &self.shared.events;
        let wanted = query.terms.iter().map(|(role, value)| Posting::of(*role, value)).collect();
        let state = index.state.read().await;
        let range = range.start..range.end.min(state.end);
        let mut found = Candidates { offsets: BTreeSet::new(), range };
        let search = || found.search(&index.shelf, &state, &wanted);
        if let Err(lost) = beside_tasks(DiskReader::Client, search).await {
            self.note_lost(&lost);
            // While the state is held, so that it is not the next index that is made again.
            index.wishes.send_modify(|wishes| wishes.rebuild = true);
            return Candidates { offsets: BTreeSet::new(), range: 0..0 };
        }
        found
    }

    /// Reads the batch of the first candidate. Answers whether the answer has room for more.
    async fn pick(
        &self,
        query: &FindQuery,
        search: &mut Search,
        memory: &mut Reservation,
    ) -> Result<bool, ReadError> {
        let Some(offset) = search.offsets.first().copied() else { return Ok(false) };
        let batch = self.reader.read_within(offset..offset + 1, 1, memory).await?.bytes;
        if batch.is_empty() {
            return Err(
                BatchReadError::Record { offset, reason: "the log does not have it" }.into()
            );
        }
        beside_tasks(DiskReader::Filter, || search.take_from(query, offset, batch)).await
    }
}

impl Search {
    /// Looks at the candidates in the batch of the first one, at `offset`, and removes them.
    fn take_from(
        &mut self,
        query: &FindQuery,
        offset: u64,
        batch: Bytes,
    ) -> Result<bool, ReadError> {
        let Search { offsets, picking, decoded_bytes } = self;
        let records =
            quipu_batch::records(batch).map_err(|it| BatchReadError::malformed(offset, &it))?;
        *decoded_bytes += records.plain_bytes();
        let header = records.header();
        let last = offsets.range(..=header.last_offset()).next_back().copied().unwrap_or(offset);
        let views = records.views().flatten().take_while(|view| view.offset <= last);
        for view in views.filter(|view| offsets.contains(&view.offset)) {
            if query.wants(&view) && !picking.take(header, &view, limits::FETCH_BYTES_DEFAULT)? {
                offsets.retain(|offset| *offset >= view.offset);
                return Ok(false);
            }
        }
        *offsets = offsets.split_off(&(header.last_offset().max(offset) + 1));
        Ok(*decoded_bytes < limits::DECODED_BYTES_PER_ANSWER_MAX)
    }
}

impl FindQuery {
    fn wants(&self, view: &RecordView<'_>) -> bool {
        Role::all_of(Envelope::of(view.headers.clone())).any(|term| {
            self.terms.binary_search_by(|(role, value)| (*role, &value[..]).cmp(&term)).is_ok()
        })
    }
}

impl Candidates {
    fn search(
        &mut self,
        shelf: &Shelf,
        state: &State,
        wanted: &BTreeSet<Posting>,
    ) -> Result<(), Lost> {
        for run in &state.catalog.runs {
            // The roles of one value are on one page.
            let mut page = None;
            for posting in wanted {
                self.search_run(shelf, run, *posting, &mut page)?;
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
        shelf: &Shelf,
        run: &Run,
        wanted: Posting,
        in_hand: &mut Option<Bounded>,
    ) -> Result<(), Lost> {
        let mut next = self.bounds(&run.offsets, wanted).map(|(first, _)| first);
        while let Some(from) = next
            && self.bounds(&run.offsets, wanted).is_some_and(|(_, last)| from <= last)
        {
            let page = match in_hand.take().filter(|page| from <= page.bound) {
                Some(page) => page,
                None => shelf.pages(run.number, from, 1)?,
            };
            self.take_from(&page.page.postings, &run.offsets, wanted);
            next = in_hand.insert(page).next();
        }
        Ok(())
    }

    /// The first and the last posting of a run that could be of use.
    fn bounds(&self, run: &Range<u64>, wanted: Posting) -> Option<(Posting, Posting)> {
        let (start, end) = (self.range.start.max(run.start), self.range.end.min(run.end));
        (start < end).then(|| (wanted.at(start - run.start), wanted.at(end - 1 - run.start)))
    }

    fn take_from(&mut self, postings: &[Posting], run: &Range<u64>, wanted: Posting) {
        let Some((first, last)) = self.bounds(run, wanted) else { return };
        let postings = &postings[postings.partition_point(|posting| *posting < first)..];
        for posting in postings.iter().take_while(|posting| **posting <= last) {
            let offset = run.start + posting.place();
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
