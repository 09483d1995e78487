//! Reads the events that match a query of types and tags.
//!
//! The index only yields candidates. Each is read from the log and compared, so a page has no
//! false positives, and no event that is erased, compacted or aborted.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use quipu_batch::{BatchError, BatchHeader, Records};
use quipu_event::TagQuery;
use tokio::time::{Instant, timeout_at};

use super::join::{Candidates, Join};
use super::terms::QueryTerms;
use crate::read::{BatchReadError, Tier};
use crate::scan::{self, Visitor};
use crate::select::PickedRecords;
use crate::{EventRules, Events, Level, LoadToken, ReadError, Reservation};
use node_runtime::limits;

/// The parameters of a query.
#[derive(Debug, Clone)]
pub struct TagRead {
    pub query: Arc<TagQuery>,
    /// The end is capped at the high watermark.
    pub offsets: Range<u64>,
    pub is_backward: bool,
    /// At least 1.
    pub count_max: usize,
    /// The size limit, which a single event may exceed.
    pub bytes_max: usize,
    /// A leader may skip the confirmation of its leadership, and leave that to an append.
    pub is_speculative: bool,
    /// That of the page from which `offsets` come.
    pub token: Option<LoadToken>,
    /// How long a forward query waits while no event matches.
    pub wait_until: Instant,
    /// The deadline of everything else.
    pub deadline: Instant,
}

/// All matching events among some offsets.
#[derive(Debug, Clone)]
pub struct TagPage {
    /// In the order of the query.
    pub picking: PickedRecords,
    pub offsets: Range<u64>,
    /// The query has further offsets to look at.
    pub has_more: bool,
    pub log_start: u64,
    pub token: LoadToken,
}

/// A query in progress.
pub(super) struct Search {
    query: Arc<TagQuery>,
    pub(super) terms: Arc<QueryTerms>,
    rules: EventRules,
    is_backward: bool,
    count_max: usize,
    bytes_max: usize,
    /// The offsets that are not searched yet, apart from `unread`.
    pub(super) rest: Range<u64>,
    unread: VecDeque<u64>,
    pub(super) picking: PickedRecords,
    decoded_bytes: usize,
    stop: Option<Stop>,
}

/// Why a search does not take its next candidate.
enum Stop {
    Full,
    MissingSchema(u32),
    Failed(ReadError),
}

impl<'a> Events<'a> {
    /// Reads one page. It is linearizable unless its token names a term.
    pub fn query_tags(
        self,
        read: TagRead,
        memory: &'a mut Reservation,
    ) -> BoxFuture<'a, Result<TagPage, ReadError>> {
        Box::pin(self.read_page(read, memory))
    }

    async fn read_page(
        self,
        read: TagRead,
        memory: &mut Reservation,
    ) -> Result<TagPage, ReadError> {
        let (partition, mut deadline) = (self.partition, read.deadline);
        let mut token = LoadToken::confirmed(partition.group());
        if read.is_speculative
            && let Some(unconfirmed) = partition.unconfirmed_barrier(deadline).await
        {
            token = unconfirmed;
        } else {
            partition.barrier(Level::Linearizable, deadline).await?;
        }
        if read.token.is_some_and(|earlier| earlier.group != token.group) {
            return Err(ReadError::OtherTopic);
        }
        let Range { start, end } = read.offsets;
        let (log_start, high_watermark) = partition.offsets();
        if start > high_watermark || (1..log_start).contains(&start) {
            return Err(ReadError::OutOfRange { offset: start, log_start, high_watermark });
        }
        let mut offsets = start..end.clamp(start, high_watermark);
        let mut search = Search {
            is_backward: read.is_backward,
            count_max: read.count_max,
            bytes_max: read.bytes_max.min(memory.allowance()),
            ..Search::of(read.query, partition.event_rules(), offsets.clone())
        };
        self.search(&mut search, deadline, memory).await?;
        while !read.is_backward
            && offsets.end < end
            && search.rest.is_empty()
            && search.picking.records.is_empty()
            && Instant::now() < read.wait_until
        {
            let mut views = partition.shared.view.subscribe();
            let grown = views.wait_for(|view| view.high_watermark > offsets.end);
            if !timeout_at(read.wait_until, grown).await.is_ok_and(|grown| grown.is_ok()) {
                break;
            }
            search.rest = offsets.end..partition.offsets().1.min(end);
            offsets.end = search.rest.end;
            deadline = Instant::now() + limits::CALL_WITHIN;
            self.search(&mut search, deadline, memory).await?;
        }
        let has_more = !search.rest.is_empty();
        match read.is_backward {
            true if has_more => offsets.start = search.rest.end,
            false if has_more => offsets.end = search.rest.start,
            _ => {}
        }
        let log_start = partition.offsets().0;
        Ok(TagPage { picking: search.picking, offsets, has_more, log_start, token })
    }

    /// Searches until the page is full or nothing is left. Once it has made progress, an error or
    /// the deadline only ends the page; the next one gets the error.
    pub(super) async fn search(
        self,
        search: &mut Search,
        deadline: Instant,
        memory: &mut Reservation,
    ) -> Result<(), ReadError> {
        let whole = search.rest.clone();
        let mut result = Ok(());
        while result.is_ok() && search.goes_on() {
            result = self.step(search, deadline, memory).await;
            memory.resize(search.picking.bytes);
            if Instant::now() >= deadline {
                break;
            }
        }
        search.return_unread();
        self.partition.ensure_open()?;
        if search.rest == whole { result } else { Ok(()) }
    }

    /// Looks candidates up, or reads some.
    async fn step(
        self,
        search: &mut Search,
        deadline: Instant,
        memory: &mut Reservation,
    ) -> Result<(), ReadError> {
        let Some(&first) = search.unread.front() else {
            let count_max = search.count_max - search.picking.records.len();
            let count_max =
                count_max.clamp(limits::TAG_UNTYPED_MAX * 2, limits::TAG_CANDIDATES_MAX);
            let (query, range, is_backward) =
                (&search.terms, search.rest.clone(), search.is_backward);
            let join =
                Join { query, range, is_backward, count_max, untyped_max: limits::TAG_UNTYPED_MAX };
            let Candidates { offsets, rest } = self.join(join, &search.rules, deadline).await?;
            (search.unread, search.rest) = (offsets, rest);
            return Ok(());
        };
        let batches = match self.committed_batches(search, deadline, memory).await {
            // Retention has deleted the event after the lookup.
            Err(_) if first < self.partition.offsets().0 => {
                search.unread.pop_front();
                return Ok(());
            }
            batches => batches?,
        };
        if batches.is_empty() {
            // Memory is short.
            search.stop = Some(Stop::Full);
            return Ok(());
        }
        *search = scan::visit(batches, search.take()).await;
        match search.stop.take() {
            Some(Stop::Failed(failure)) => return Err(failure),
            Some(Stop::MissingSchema(id)) => Box::pin(search.rules.schemas.load(id)).await?,
            // Its batch is a gap, which has no header that would cover it.
            None if search.unread.front() == Some(&first) => drop(search.unread.pop_front()),
            stop => search.stop = stop,
        }
        Ok(())
    }

    /// Reads the batches of the next candidates, once their transactions have ended.
    async fn committed_batches(
        self,
        search: &Search,
        deadline: Instant,
        memory: &mut Reservation,
    ) -> Result<VecDeque<Bytes>, ReadError> {
        let (partition, bytes_max) = (self.partition, search.bytes_max);
        // Batches are read in ascending order only.
        let newest =
            VecDeque::from_iter(search.unread.front().copied().filter(|_| search.is_backward));
        let offsets = if search.is_backward { &newest } else { &search.unread };
        let cached = Tier::Cache { known: &[] };
        let mut batches =
            partition.local_batches_at(offsets.iter().copied(), cached, bytes_max, memory);
        if batches.is_empty() {
            batches = Box::pin(partition.batches_at(offsets, bytes_max, memory)).await?;
        }
        for batch in &mut batches {
            if BatchHeader::parse(batch).is_ok_and(|header| header.is_transactional()) {
                Box::pin(partition.transactions().wait_for_batch(batch, deadline)).await?;
                *batch = Box::pin(partition.transactions().hide_aborted(batch.clone())).await?;
            }
        }
        Ok(batches)
    }
}

impl Search {
    /// A search for the first matching event.
    pub(super) fn of(query: Arc<TagQuery>, rules: EventRules, offsets: Range<u64>) -> Search {
        Search {
            terms: Arc::new(QueryTerms::new(&rules, &query)),
            query,
            rules,
            is_backward: false,
            count_max: 1,
            bytes_max: limits::FETCH_BYTES_DEFAULT,
            rest: offsets,
            unread: VecDeque::new(),
            picking: PickedRecords::default(),
            decoded_bytes: 0,
            stop: None,
        }
    }

    pub(super) fn rules(&self) -> &EventRules {
        &self.rules
    }

    fn goes_on(&self) -> bool {
        let is_done = self.unread.is_empty() && self.rest.is_empty();
        !is_done && self.stop.is_none() && self.picking.records.len() < self.count_max
    }

    /// Ends a page, so that `rest` has all that is left.
    fn return_unread(&mut self) {
        match std::mem::take(&mut self.unread).front() {
            Some(offset) if self.is_backward => self.rest.end = offset + 1,
            Some(offset) => self.rest.start = *offset,
            None => {}
        }
        (self.stop, self.decoded_bytes) = (None, 0);
    }

    /// Moves the search to a visitor, which may go to another thread.
    fn take(&mut self) -> Search {
        Search {
            query: self.query.clone(),
            terms: self.terms.clone(),
            rules: self.rules.clone(),
            rest: self.rest.clone(),
            unread: std::mem::take(&mut self.unread),
            picking: std::mem::take(&mut self.picking),
            stop: None,
            ..*self
        }
    }

    /// The number of the next candidates that a batch settles.
    fn count_within(&self, header: &BatchHeader) -> usize {
        self.unread.partition_point(|offset| match self.is_backward {
            true => *offset >= header.base_offset,
            false => *offset <= header.last_offset(),
        })
    }

    /// Takes the matching events among the first `count` candidates. Returns the candidate at which
    /// it has stopped.
    fn pick(&mut self, records: &Records, count: usize) -> Option<(u64, Stop)> {
        let mut wanted = Vec::from_iter(self.unread.range(..count).copied());
        wanted.sort_unstable();
        let last = *wanted.last()?;
        let views = records.views().flatten().take_while(|view| view.offset <= last);
        let mut views = Vec::from_iter(views.filter(|it| wanted.binary_search(&it.offset).is_ok()));
        if self.is_backward {
            views.reverse();
        }
        for view in views {
            let event = self.rules.event(0, view);
            let (offset, is_match) = (event.record.offset, self.query.matches(&event));
            if let Some(id) = EventRules::missing_schema(&event) {
                return Some((offset, Stop::MissingSchema(id)));
            }
            if !is_match {
                continue;
            }
            if self.picking.records.len() == self.count_max {
                return Some((offset, Stop::Full));
            }
            match self.picking.take(records.header(), &event.record, self.bytes_max) {
                Ok(true) => {}
                Ok(false) => return Some((offset, Stop::Full)),
                Err(failure) => return Some((offset, Stop::Failed(failure))),
            }
        }
        None
    }
}

impl Visitor for Search {
    /// Markers and aborted batches have no events.
    fn opens(&mut self, header: &BatchHeader) -> bool {
        if header.is_control() {
            self.unread.drain(..self.count_within(header));
        }
        !header.is_control()
    }

    fn visit(&mut self, header: &BatchHeader, records: Result<Records, BatchError>) -> bool {
        let mut count = self.count_within(header);
        match records {
            Ok(records) => {
                self.decoded_bytes += records.plain_bytes();
                if let Some((offset, stop)) = self.pick(&records, count) {
                    count = self.unread.iter().take_while(|it| **it != offset).count();
                    self.stop = Some(stop);
                } else if self.decoded_bytes >= limits::DECODED_BYTES_PER_ANSWER_MAX {
                    self.stop = Some(Stop::Full);
                }
            }
            Err(error) => {
                let malformed = BatchReadError::malformed(header.base_offset, &error);
                (count, self.stop) = (0, Some(Stop::Failed(malformed.into())));
            }
        }
        self.unread.drain(..count);
        self.stop.is_none()
    }
}
