//! Fetches from a partition replica, with long polling, and looks up offsets by time and term.

use std::time::Duration;

use bytes::Bytes;
use node_core::blocks::Stamp;
use node_core::cause::Cause;
use node_core::partition::Aborted;
use node_core::zoo::{self, Bug};
use quipu_batch::BatchHeader;
use tokio::time::{Instant, timeout_at};

use super::Partition;
use super::barrier::{Level, ReadError};
use super::machine::PartitionView;
use super::memory::Reservation;
use super::read::BatchReadError;
use super::time_search::{TimeSearch, TimedRecord};
use node_raft::Role;
use node_runtime::limits;

/// What a reader gets of transactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Isolation {
    /// Records below the stable offset, with placeholders instead of aborted batches.
    Native,
    /// As `ReadUncommitted` but below the stable offset, with the list of aborted transactions.
    ReadCommitted,
    /// All batches of Kafka's transactions, and of atomic appends only the committed records.
    ReadUncommitted,
}

impl Isolation {
    /// Where the log ends for such a reader.
    pub fn end(self, view: &PartitionView) -> u64 {
        if self == Isolation::ReadUncommitted { view.decided_offset } else { view.stable_offset }
    }
}

/// The parameters of a fetch.
#[derive(Debug, Clone, Copy)]
pub struct FetchQuery {
    pub offset: u64,
    pub bytes_max: usize,
    pub bytes_min: usize,
    /// How long to wait for `bytes_min`.
    pub wait_until: Instant,
    pub level: Level,
    pub isolation: Isolation,
    /// The deadline for the read barrier.
    pub deadline: Instant,
}

/// The result of a fetch.
#[derive(Debug, Clone)]
pub struct Fetched {
    pub record_set: Bytes,
    pub next_offset: u64,
    pub log_start: u64,
    pub high_watermark: u64,
    pub stable_offset: u64,
    /// Where the log [ends](Isolation::end) for this reader.
    pub readable_end: u64,
    /// Empty unless the isolation is `ReadCommitted`.
    pub aborted: Vec<Aborted>,
    pub staleness: Option<Duration>,
    /// The batch headers were checked against their records when they were appended.
    pub is_validated: bool,
}

/// Which offset to look up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OffsetPosition {
    Earliest,
    Latest,
    EntryTime(u64),
    EventTime(i64),
    /// The record with the greatest producer timestamp.
    GreatestTime,
}

/// A search for an offset.
#[derive(Debug, Clone, Copy)]
pub struct OffsetQuery {
    pub position: OffsetPosition,
    pub isolation: Isolation,
    pub level: Level,
    /// The deadline for the read barrier.
    pub deadline: Instant,
    /// The deadline for scanning the log in a search by time.
    pub search_until: Instant,
    /// Whether the feature level allows storing the time ranges that the search finds.
    pub may_store: bool,
}

/// The end of the records of a Raft term and all earlier terms (Kafka's OffsetForLeaderEpoch).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TermEnd {
    /// The latest of these terms that has records; `None` if no such records are left.
    pub term: Option<u64>,
    /// The first offset after those records.
    pub offset: u64,
}

/// An offset, and where the log begins and ends.
#[derive(Debug, Clone, Copy)]
pub struct OffsetsFound {
    pub offset: u64,
    pub log_start: u64,
    pub high_watermark: u64,
    /// The record that a search by producer timestamp found.
    pub record: Option<TimedRecord>,
}

impl Fetched {
    /// Whether a reader can get more batches at once.
    pub fn has_more(&self) -> bool {
        self.next_offset < self.readable_end
    }
}

impl Partition {
    /// Reads whole batches, starting with the one that contains the offset, and charges them to
    /// `memory`.
    pub async fn fetch_within(
        &self,
        query: FetchQuery,
        memory: &mut Reservation,
    ) -> Result<Fetched, ReadError> {
        let within = query.deadline.saturating_duration_since(Instant::now());
        let mut staleness = self.barrier(query.level, query.deadline).await?;
        // A commit is acknowledged before its markers are written, so even a fetch that waits for
        // no records gives them a moment. If they don't come, it ends before the high watermark.
        // It also waits for an open transaction: clients repeat such a fetch without a pause.
        let mut awaits_markers = query.isolation == Isolation::Native && query.bytes_min == 0;
        let led = self.leads();
        // Stop waiting if this leader is deposed, so that the client can go to another node.
        let is_over = || Instant::now() >= query.wait_until || (led && !self.leads());
        // Report OutOfRange if retention deleted the offset after it was checked.
        let failure = |fault: BatchReadError| {
            self.check_offset(query.offset, query.level, &self.view()).err().unwrap_or(fault.into())
        };
        let mut changes = self.shared.view.subscribe();
        loop {
            let view = changes.borrow_and_update().clone();
            self.check_offset(query.offset, query.level, &view)?;
            let end = query.isolation.end(&view);
            let bytes_max = query.bytes_max.min(memory.allowance());
            let plan = self.reader.for_load(memory).plan(query.offset..end, bytes_max).await;
            let mut plan = plan.map_err(failure)?;
            plan.finds_atomic = query.isolation != Isolation::Native;
            // A response that is limited by `bytes_max` will not grow by waiting.
            let cut = plan.next_offset < end || plan.is_sealed;
            if !cut && end < view.high_watermark && std::mem::take(&mut awaits_markers) {
                let until = Instant::now() + limits::MARKER_WAIT;
                drop(self.transactions().wait_until_stable(view.high_watermark, until).await);
                continue;
            }
            let enough = plan.bytes > 0 && (cut || plan.bytes >= query.bytes_min);
            if enough || is_over() {
                let mut run = self.reader.load_within(plan, memory).await.map_err(failure)?;
                let (mut aborted, has_aborted) = (Vec::new(), query.offset < view.aborted_end);
                if query.isolation != Isolation::Native {
                    let lists = has_aborted && query.isolation == Isolation::ReadCommitted;
                    aborted = self
                        .transactions()
                        .resolve_atomic(&mut run, lists)
                        .await
                        .map_err(failure)?;
                } else if has_aborted {
                    run.bytes =
                        self.transactions().hide_aborted(run.bytes).await.map_err(failure)?;
                }
                if !run.bytes.is_empty() {
                    self.ensure_open()?;
                }
                let sealed_end =
                    if run.next_offset > end.max(query.offset) { run.next_offset } else { 0 };
                return Ok(Fetched {
                    record_set: run.bytes,
                    aborted,
                    // A block that is newer than the view may end later.
                    stable_offset: view.stable_offset.max(sealed_end),
                    readable_end: end.max(sealed_end),
                    next_offset: run.next_offset,
                    log_start: view.log_start,
                    high_watermark: view.high_watermark.max(sealed_end),
                    staleness,
                    is_validated: run.is_validated,
                });
            }
            drop(plan);
            let _waiting = self.context.metrics.fetch.waiting.hold(1);
            while !is_over() {
                let next_check = match query.level {
                    Level::Committed => query.wait_until,
                    Level::Linearizable | Level::Bounded(_) => {
                        query.wait_until.min(Instant::now() + limits::FETCH_RECHECK_INTERVAL)
                    }
                };
                tokio::select! {
                    biased;
                    changed = changes.changed() => match changed {
                        Ok(()) => break,
                        Err(_) => {
                            let why = Cause::new("the replica is closing");
                            return Err(ReadError::Stopped(why));
                        }
                    },
                    () = self.raft.deposed(), if led => {}
                    () = tokio::time::sleep_until(next_check) => if next_check < query.wait_until {
                        staleness = self.barrier(query.level, next_check + within).await?;
                    }
                }
            }
            if query.level == Level::Committed {
                // Measure BEFORE reading the next view, which can only be fresher.
                staleness = self.lag();
            }
        }
    }

    /// Whether a few offsets before the end have only transaction markers and aborted records.
    pub async fn has_no_records_from(&self, offset: u64, deadline: Instant) -> bool {
        if self.view().high_watermark.saturating_sub(offset) > limits::LAG_OF_MARKERS_MAX {
            return false;
        }
        let query = FetchQuery {
            offset,
            bytes_max: 64 << 10,
            bytes_min: 1,
            wait_until: Instant::now(),
            level: Level::Committed,
            isolation: Isolation::Native,
            deadline,
        };
        let Ok(Ok(fetched)) = timeout_at(deadline, self.fetch(query)).await else { return false };
        let mut rest = &fetched.record_set[..];
        while let Some(header) = BatchHeader::parse(rest).ok().filter(BatchHeader::is_control) {
            rest = rest.get(header.size_bytes()..).unwrap_or_default();
        }
        rest.is_empty() && fetched.next_offset >= fetched.high_watermark
    }

    /// Fetches with a private memory budget.
    pub async fn fetch(&self, query: FetchQuery) -> Result<Fetched, ReadError> {
        self.fetch_within(query, &mut Reservation::unshared()).await
    }

    /// Resolves when the partition grows beyond `high_watermark` or, if `led`, when this replica is
    /// deposed.
    pub async fn changed(&self, high_watermark: u64, led: bool) {
        let _waiting = self.context.metrics.fetch.waiting.hold(1);
        let mut views = self.shared.view.subscribe();
        let grown =
            async { drop(views.wait_for(|view| view.high_watermark > high_watermark).await) };
        tokio::select! {
            biased;
            () = grown => {}
            () = self.raft.deposed(), if led => {}
        }
    }

    pub fn leads(&self) -> bool {
        self.raft.role() == Role::Leader
    }

    fn check_offset(
        &self,
        offset: u64,
        level: Level,
        view: &PartitionView,
    ) -> Result<(), ReadError> {
        let (log_start, high_watermark) = (view.log_start, view.high_watermark);
        // A lagging follower cannot tell whether an offset beyond its end exists on the leader.
        let knows_end = level == Level::Linearizable || self.leads();
        if offset < log_start || (offset > high_watermark && knows_end) {
            return Err(ReadError::OutOfRange { offset, log_start, high_watermark });
        }
        Ok(())
    }

    /// The Raft index of the entry that contains `offset`, clamped to the log: a replica with that
    /// entry can serve the offset. `None` if the lookup fails.
    pub async fn entry_at(&self, offset: u64) -> Option<u64> {
        let view = self.view();
        if view.log_start == view.high_watermark {
            return Some(0);
        }
        let offset = offset.clamp(view.log_start, view.high_watermark - 1);
        if let Some(sealed) = view.sealed.filter(|_| offset < view.stored_from) {
            return Some(sealed.purge_index);
        }
        Some(self.shared.index.at(offset).await.ok()??.position.index)
    }

    /// The Raft term of the record at `offset`; `None` if the lookup fails.
    pub async fn term_at(&self, offset: u64) -> Option<u64> {
        Some(self.reader.stamp_at(offset).await.ok()??.term)
    }

    /// Reads the partition's view linearizably.
    pub async fn linearizable_view(&self, deadline: Instant) -> Result<PartitionView, ReadError> {
        self.barrier(Level::Linearizable, deadline).await?;
        Ok(self.view())
    }

    /// Finds an offset by position or time.
    pub async fn find_offset(
        &self,
        query: OffsetQuery,
        memory: &mut Reservation,
    ) -> Result<OffsetsFound, ReadError> {
        self.barrier(query.level, query.deadline).await?;
        let is_by_time =
            matches!(query.position, OffsetPosition::EventTime(_) | OffsetPosition::GreatestTime);
        // Other readers get the high watermark, up to which they must read to miss no commit.
        let ends_early = query.isolation == Isolation::ReadCommitted
            || (query.isolation == Isolation::ReadUncommitted && is_by_time);
        if ends_early && is_by_time {
            // A consumer that is told of no record goes to the end, past those that were held back.
            self.transactions()
                .wait_for_atomic_appends(query.deadline.min(query.search_until))
                .await?;
        }
        loop {
            let mut view = self.view();
            if ends_early {
                view.high_watermark = query.isolation.end(&view);
            }
            let found = self.find_offset_in(&view, query, memory).await;
            self.ensure_open()?;
            // Retry if retention deleted part of the log during the search.
            let is_trimmed = found.is_err() && self.view().log_start != view.log_start;
            if !is_trimmed || Instant::now() >= query.search_until {
                if query.may_store {
                    self.store_time_ranges().await;
                }
                return Ok(found?);
            }
        }
    }

    async fn find_offset_in(
        &self,
        view: &PartitionView,
        query: OffsetQuery,
        memory: &mut Reservation,
    ) -> Result<OffsetsFound, BatchReadError> {
        let (log_start, high_watermark) = (view.log_start, view.high_watermark);
        let at = |offset| OffsetsFound { offset, log_start, high_watermark, record: None };
        let mut search = TimeSearch {
            partition: self,
            offsets: log_start..high_watermark,
            until: query.search_until,
            memory,
        };
        let record = match query.position {
            OffsetPosition::Earliest => return Ok(at(log_start)),
            OffsetPosition::Latest => return Ok(at(high_watermark)),
            OffsetPosition::EntryTime(ms) => {
                let reached = move |stamp: Stamp| stamp.time_ms >= ms;
                let found = self.reader.first_entry_where(log_start, high_watermark, reached);
                return found.await.map(at);
            }
            OffsetPosition::EventTime(ms) => Box::pin(search.first_at(ms)).await?,
            OffsetPosition::GreatestTime => Box::pin(search.greatest()).await?,
        };
        Ok(OffsetsFound { record, ..at(record.map_or(high_watermark, |record| record.offset)) })
    }

    /// Finds the end of a term, considering only committed records.
    pub async fn end_of_term(&self, term: u64, deadline: Instant) -> Result<TermEnd, ReadError> {
        if !zoo::is(Bug::EpochEndUnapplied) {
            self.barrier(Level::Linearizable, deadline).await?;
        }
        let view = self.view();
        let later = move |stamp: Stamp| stamp.term > term;
        let found = self.reader.first_entry_where(view.log_start, view.high_watermark, later);
        let offset = found.await?;
        let last = if offset > view.log_start {
            // Removed records count as being of the requested term.
            let last = self.reader.stamp_at(offset - 1).await?;
            Some(last.map_or(term, |last| last.term.min(term)))
        } else {
            None
        };
        self.ensure_open()?;
        Ok(TermEnd { term: last, offset })
    }
}
