//! Reads topics from their newest events towards the oldest, in the order of all events.
//!
//! A partition can only be read forward. So this reads growing windows of offsets before the cursor
//! and keeps only the positions of the matches, until it knows which are the newest of all
//! partitions. Then it reads those again. So its memory does not grow with the partitions.

use std::collections::VecDeque;
use std::ops::Range;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quipu_client::{ConsumedRecord, EventPosition, FetchOptions, OrderedCursor, RecordInfo};
use quipu_proto::v1::SeekRequest;
use tokio::time::Instant;

use crate::error::Converted as _;
use crate::reader::{Page, Warnings, admit};
use crate::session::{Session, concurrently};
use node_core::features::FeatureLevel;
use node_runtime::limits;
use node_service::ApiResult;
use node_service::access::Operation;
use node_service::error::ApiError;

/// The size of a fetch for each offset that it has to cover.
const BYTES_PER_OFFSET: u64 = 1 << 10;

/// One partition of a read.
#[derive(Default)]
struct Source {
    /// The index of its topic.
    topic: usize,
    partition: u32,
    log_start: u64,
    /// The offsets that were searched. The cursor is at their end.
    searched: Range<u64>,
    /// All records before `searched` come before this position. `None` if none is known yet.
    bound: Option<EventPosition>,
    /// The matches in `searched`, the newest first.
    matches: Vec<Match>,
    /// An open transaction hides some of the offsets.
    is_held: bool,
}

struct Match {
    offset: u64,
    bytes: usize,
    info: RecordInfo,
}

struct Search<'a> {
    session: &'a Session,
    topics: &'a [String],
    filter: &'a str,
    limit: usize,
}

impl Session {
    /// Returns up to `limit` events before `end`, the newest first, and the cursor for older ones.
    pub fn read_backward<'a>(
        &'a self,
        end: &'a SeekRequest,
        filter: Option<&'a str>,
        limit: usize,
    ) -> BoxFuture<'a, ApiResult<(Page, OrderedCursor)>> {
        Box::pin(async move {
            let mut cursor = self.seek(end).await?;
            let first = self.topic(Operation::Read, &end.topics[0]).await?;
            if !first.has_order() {
                return Err(ApiError::level_too_low(FeatureLevel::ORDER));
            }
            let _permits = admit(self, &first).await?;
            let left_out = Warnings::listen_to(self);
            let sources = cursor.topics.iter().enumerate().flat_map(|(topic, own)| {
                own.offsets.iter().map(move |(&partition, &end)| Source {
                    topic,
                    partition,
                    searched: end..end,
                    ..Source::default()
                })
            });
            let filter = filter.unwrap_or("true");
            let limit = limit.min(limits::BACKWARD_EVENTS_MAX);
            let search = Search { session: self, topics: &end.topics, filter, limit };
            let sources = search.find(sources.collect()).boxed().await?;
            let (mut warnings, undecided_count) = left_out.take();
            // A fetch goes on past the end of its window, and counts there too.
            let searched = sources.iter().map(|it| it.searched.end - it.searched.start);
            let undecided_count = undecided_count.min(searched.sum());
            let counts = newest(&sources, limit);
            let (records, infos) = search.read(&sources, &counts).boxed().await?;
            let mut has_more = false;
            for (source, count) in sources.iter().zip(counts) {
                let end =
                    source.matches.get(count).map_or(source.searched.start, |it| it.offset + 1);
                cursor.topics[source.topic].offsets.insert(source.partition, end);
                has_more |= end > source.log_start;
            }
            warnings.extend(sources.iter().find(|source| source.is_held).map(|source| {
                let (topic, partition) = (&end.topics[source.topic], source.partition);
                format!("an open transaction hides the newest events of {topic}/{partition}")
            }));
            let events = self.decode_with(records, infos).await?;
            let page = Page { events, has_more, warnings, undecided_count, ..Page::default() };
            Ok((page, OrderedCursor(cursor)))
        })
    }
}

impl Search<'_> {
    /// Searches until the newest matches are known, or the time for a page is over.
    async fn find(&self, mut sources: Vec<Source>) -> ApiResult<Vec<Source>> {
        let deadline = Instant::now() + limits::PAGE_FILLED_WITHIN;
        let mut window = (self.limit / sources.len().max(1) + 1) as u64;
        loop {
            let began = Instant::now();
            let mut positions = Vec::from_iter(
                sources.iter().flat_map(|source| &source.matches).map(|it| it.info.position),
            );
            positions.sort_unstable();
            let oldest = positions.len().checked_sub(self.limit).map(|index| positions[index]);
            let (open, mut done): (Vec<_>, Vec<_>) =
                sources.into_iter().partition(|source| source.may_have_after(oldest));
            if open.is_empty() {
                return Ok(done);
            }
            done.extend(concurrently(open, |source| self.extend(source, window).boxed()).await?);
            if Instant::now() >= deadline {
                return Ok(done);
            }
            if began.elapsed() < limits::PAGE_FILLED_WITHIN / 8 {
                window = window.saturating_mul(4);
            }
            sources = done;
        }
    }

    /// Searches `window` more offsets of a partition.
    async fn extend(&self, mut source: Source, window: u64) -> ApiResult<Source> {
        let (client, at) = (&self.session.client, (&*self.topics[source.topic], source.partition));
        let offsets = client.list_offsets(at.0, at.1, quipu_client::Position::Earliest);
        source.log_start = offsets.await.converted()?.log_start_offset;
        let end = source.searched.start;
        let mut start = end.saturating_sub(window).max(source.log_start).min(end);
        let mut found = VecDeque::new();
        let keep_newest = |record: ConsumedRecord| {
            found.push_back((record.offset, record.view().size_bytes()));
            if found.len() > self.limit {
                found.pop_front();
            }
        };
        source.is_held |= !self.scan(at, start..end, keep_newest).await?;
        if found.len() == self.limit {
            start = found[0].0;
        }
        if start < end {
            let offsets = Vec::from_iter([start].into_iter().chain(found.iter().map(|it| it.0)));
            let infos = client.describe_offsets(at, &offsets).await.converted()?;
            source.bound = infos.iter().flatten().next().map(|it| it.position).or(source.bound);
            let matches = found.into_iter().zip(&infos[1..]).rev();
            source.matches.extend(matches.filter_map(|((offset, bytes), info)| {
                Some(Match { offset, bytes, info: (*info)? })
            }));
        }
        source.searched.start = start;
        Ok(source)
    }

    /// Reads so many matches of each source, and returns them with the newest first.
    async fn read(
        &self,
        sources: &[Source],
        counts: &[usize],
    ) -> ApiResult<(Vec<ConsumedRecord>, Vec<Option<RecordInfo>>)> {
        let chosen = sources.iter().zip(counts).filter(|(_, count)| **count > 0);
        let chosen = chosen.map(|(source, count)| (source, &source.matches[..*count]));
        let read = concurrently(chosen, |(source, matches)| {
            async move {
                let mut records = Vec::new();
                let at = (&*self.topics[source.topic], source.partition);
                let offsets = matches[matches.len() - 1].offset..matches[0].offset + 1;
                let keep = |record: ConsumedRecord| {
                    let index = matches.binary_search_by(|it| record.offset.cmp(&it.offset));
                    records.extend(index.ok().map(|index| (record, matches[index].info)));
                };
                self.scan(at, offsets, keep).await?;
                Ok(records)
            }
            .boxed()
        });
        let mut records = Vec::from_iter(read.await?.into_iter().flatten());
        records.sort_unstable_by_key(|(_, info)| std::cmp::Reverse(info.position));
        Ok(records.into_iter().map(|(record, info)| (record, Some(info))).unzip())
    }

    /// Passes on the matches among `offsets`. Returns `false` if an open transaction hides some.
    async fn scan(
        &self,
        at: (&str, u32),
        mut offsets: Range<u64>,
        mut each: impl FnMut(ConsumedRecord),
    ) -> ApiResult<bool> {
        while !offsets.is_empty() {
            let bytes = (offsets.end - offsets.start).saturating_mul(BYTES_PER_OFFSET);
            let max_bytes = bytes.min(limits::PAGE_BYTES_MAX as u64).try_into().expect("it fits");
            let options = FetchOptions { min_bytes: 0, max_bytes, ..FetchOptions::default() };
            let fetched = self.session.client.fetch_where(at, offsets.start, self.filter, options);
            let fetched = fetched.await.converted()?;
            fetched.records.into_iter().filter(|it| it.offset < offsets.end).for_each(&mut each);
            if fetched.next_offset == offsets.start {
                return Ok(false);
            }
            offsets.start = fetched.next_offset;
        }
        Ok(true)
    }
}

impl Source {
    /// Whether a record that was not searched may come after `position`, or after nothing.
    fn may_have_after(&self, position: Option<EventPosition>) -> bool {
        self.searched.start > self.log_start
            && self.bound.zip(position).is_none_or(|(bound, position)| bound > position)
    }
}

/// How many matches of each source make the page. No record that it leaves out is newer.
fn newest(sources: &[Source], limit: usize) -> Vec<usize> {
    let mut all = Vec::new();
    for (index, source) in sources.iter().enumerate() {
        all.extend(source.matches.iter().map(|it| (it.info.position, it.bytes, index)));
    }
    all.sort_unstable();
    let (mut counts, mut page_bytes) = (vec![0; sources.len()], 0);
    for (position, bytes, index) in all.into_iter().rev().take(limit) {
        if page_bytes >= limits::PAGE_BYTES_MAX
            || sources.iter().any(|source| source.may_have_after(Some(position)))
        {
            break;
        }
        page_bytes += bytes;
        counts[index] += 1;
    }
    counts
}
