//! Reads a scan's part of one partition, page by page. The client library retries each call, so a
//! new leader goes on at the same offset.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, stream};
use quipu_client::{
    ConsumedRecord, ErrorCode, FetchOptions, FetchedBatches, FindOptions, Position,
};
use quipu_client::{
    ReadError, ReadKeyOptions, RecordView, Sought, TagOptions, TagQuery, TopicPartition,
};

use super::Scan;
use super::pushdown::Index;
use crate::error::{Result, SqlError};

/// How long one call waits for an index that lags, or for an open transaction.
const WAIT: Duration = Duration::from_millis(500);

pub struct Page {
    pub partition: u32,
    /// Its other records are beyond the scan.
    offsets: Range<u64>,
    content: Content,
}

enum Content {
    Records(Vec<ConsumedRecord>),
    Batches(FetchedBatches),
}

const NOTHING: Content = Content::Records(Vec::new());

struct Reader {
    scan: Arc<Scan>,
    partition: u32,
    /// What is left to read.
    offsets: Range<u64>,
    step: Step,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Step {
    FindIds,
    QueryTags,
    ReadKey { number: usize, after_version: u64 },
    SeekTime,
    Filter,
    Fetch,
}

/// The records of each key come in their order.
pub fn pages(
    scan: Arc<Scan>,
    partition: u32,
    offsets: Range<u64>,
) -> impl Stream<Item = Result<Page>> {
    let step = match scan.pushdown.index {
        Some((Index::Id, _)) => Step::FindIds,
        Some((Index::Key, _)) => Step::ReadKey { number: 0, after_version: 0 },
        Some((Index::Tag, _)) => Step::QueryTags,
        None => Step::SeekTime,
    };
    stream::try_unfold(Reader { scan, partition, offsets, step }, move |mut reader| async move {
        while !reader.offsets.is_empty() {
            let offsets = reader.offsets.clone();
            let content = reader.step().await.map_err(|it| reader.scan.failure(partition, it))?;
            if !matches!(&content, Content::Records(records) if records.is_empty()) {
                return Ok(Some((Page { partition, offsets, content }, reader)));
            }
        }
        Ok(None)
    })
}

impl Page {
    pub fn records(&self, scan: &Scan) -> Result<Vec<RecordView<'_>>> {
        match &self.content {
            Content::Records(records) => {
                let wanted = records.iter().filter(|it| self.offsets.contains(&it.offset));
                Ok(wanted.map(ConsumedRecord::view).collect())
            }
            Content::Batches(batches) => {
                batches.records(self.offsets.end).map_err(|it| scan.failure(self.partition, it))
            }
        }
    }
}

impl Scan {
    fn failure(&self, partition: u32, error: ReadError) -> SqlError {
        let SqlError { state, message } = error.into();
        state.error(format!("{}/{partition}: {message}", self.topic))
    }
}

impl Reader {
    async fn step(&mut self) -> Result<Content, ReadError> {
        let scan = &self.scan.clone();
        let sought = scan.pushdown.index.as_ref().map_or(&[][..], |(_, values)| values);
        match self.step {
            Step::FindIds if !sought.is_empty() => return self.find(scan, sought).await,
            Step::QueryTags => return self.query_tags(scan, sought).await,
            Step::ReadKey { number, after_version } if number < sought.len() => {
                return self.read_key(scan, &sought[number], number, after_version).await;
            }
            Step::FindIds | Step::ReadKey { .. } => self.offsets.start = self.offsets.end,
            Step::SeekTime => {
                // A search may read the log from its start, which no short range is worth.
                let stored = &scan.offsets[self.partition as usize];
                let is_long =
                    self.offsets.end - self.offsets.start > (stored.end - stored.start) / 16;
                let time = scan.pushdown.timestamp_ms_min().filter(|_| is_long);
                if let Some(time) = time.map(Position::EventTime) {
                    let found =
                        scan.snapshot.client.list_offsets(&scan.topic, self.partition, time);
                    self.offsets.start = self.offsets.start.max(found.await?.offset);
                }
                self.step =
                    if scan.pushdown.filter.is_empty() { Step::Fetch } else { Step::Filter };
            }
            Step::Filter | Step::Fetch => return self.fetch(scan).await,
        }
        Ok(NOTHING)
    }

    async fn find(&mut self, scan: &Scan, ids: &[String]) -> Result<Content, ReadError> {
        let ids = Vec::from_iter(ids.iter().map(|id| Sought::Id(id.clone().into())));
        let options = FindOptions { offset: self.offsets.start, max_wait: WAIT, ..<_>::default() };
        let partition = TopicPartition::new(&scan.topic, self.partition);
        let found = scan.snapshot.client.find(&partition, &ids, &options).await?;
        // Without a record the page was not full, so a scan reads what the index still lacks.
        if found.records.is_empty() {
            self.step = Step::SeekTime;
        }
        self.offsets.start = self.offsets.start.max(found.next_offset);
        Ok(Content::Records(found.records))
    }

    async fn query_tags(&mut self, scan: &Scan, tags: &[String]) -> Result<Content, ReadError> {
        let query = tags.iter().fold(TagQuery::default(), |query, tag| query.or_tagged([tag]));
        let (from_offset, before_offset) = (self.offsets.start, Some(self.offsets.end));
        let options = TagOptions { from_offset, before_offset, ..<_>::default() };
        match scan.snapshot.client.query_tags(&scan.topic, &query, options).await {
            Ok(page) => {
                self.offsets.start = if page.more { page.next_offset } else { self.offsets.end };
                Ok(Content::Records(page.records))
            }
            // A scan reports the events that retention has deleted meanwhile.
            Err(ReadError::OffsetOutOfRange { .. }) => {
                self.step = Step::SeekTime;
                Ok(NOTHING)
            }
            Err(error) => Err(error),
        }
    }

    /// Each partition is asked, because a producer may have put a key into any.
    async fn read_key(
        &mut self,
        scan: &Scan,
        key: &str,
        number: usize,
        after_version: u64,
    ) -> Result<Content, ReadError> {
        let partition = Some(self.partition);
        let options = ReadKeyOptions { after_version, partition, ..<_>::default() };
        let (page, next) =
            match scan.snapshot.client.read_key(&scan.topic, key.to_owned(), options).await {
                Ok(page) => {
                    let is_past =
                        page.records.last().is_some_and(|it| it.record.offset >= self.offsets.end);
                    let next = page.next_after().filter(|_| !is_past);
                    (page.records.into_iter().map(|it| it.record).collect(), next)
                }
                Err(ReadError::KeyGone { version }) if version > after_version => {
                    (Vec::new(), Some(version))
                }
                Err(ReadError::Call(error))
                    if error.is(ErrorCode::KeysNotIndexed) && (number, after_version) == (0, 0) =>
                {
                    self.step = Step::SeekTime;
                    return Ok(NOTHING);
                }
                Err(error) => return Err(error),
            };
        let number = number + usize::from(next.is_none());
        self.step = Step::ReadKey { number, after_version: next.unwrap_or(0) };
        Ok(Content::Records(page))
    }

    async fn fetch(&mut self, scan: &Scan) -> Result<Content, ReadError> {
        let (client, topic) = (&scan.snapshot.client, scan.topic.as_str());
        let (partition, offset) = (self.partition, self.offsets.start);
        let options = FetchOptions { min_bytes: 1, max_wait: WAIT, ..<_>::default() };
        let fetched = if self.step == Step::Filter {
            let filtered =
                client.fetch_where((topic, partition), offset, &scan.pushdown.filter, options);
            filtered.await.map(|it| (it.next_offset, Content::Records(it.records)))
        } else {
            let fetched = client.fetch_batches((topic, partition), offset, options).await;
            fetched.map(|it| (it.next_offset, Content::Batches(it)))
        };
        match fetched {
            Ok((next_offset, content)) => {
                self.offsets.start = next_offset;
                return Ok(content);
            }
            Err(ReadError::OffsetOutOfRange { log_start_offset, .. })
                if offset < log_start_offset =>
            {
                scan.snapshot.warning.note(
                    topic,
                    partition,
                    offset,
                    "it was deleted during the query",
                );
                self.offsets.start = log_start_offset;
            }
            // An event can exceed a filter's limits, which a plain read does not have.
            Err(ReadError::Call(error)) if self.step == Step::Filter && !error.retriable => {
                tracing::info!(topic, partition, offset, %error, "a scan drops its filter");
                self.step = Step::Fetch;
            }
            Err(error) => return Err(error),
        }
        Ok(NOTHING)
    }
}
