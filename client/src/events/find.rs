//! Searches the event indexes, of one partition page by page or of whole topics.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use quipu_proto::v1;
use tokio::time::Instant;

use super::{events_client, records_of};
use crate::calls::{CallPolicy, Target};
use crate::client::{Client, millis_u32};
use crate::error::{AdminError, CallError, Code, ErrorCode, ReadError};
use crate::read::ReadLevel;
use crate::record::{ConsumedRecord, TopicPartition};

/// Number of partitions that are queried concurrently.
pub(super) const CONCURRENCY_MAX: usize = 32;

/// A search term for the event index.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Sought {
    /// Matches events with this id.
    Id(Bytes),
    /// Matches events that were caused by the event with this id.
    Cause(Bytes),
    /// Matches events with this correlation id, or this W3C trace id (32 hex digits).
    Story(Bytes),
}

/// Options for [`Client::find`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FindOptions {
    /// The offset at which to start. Default: the whole partition.
    pub offset: u64,
    /// Offsets to leave out, because the caller has those events already. Default: none.
    pub except: Vec<u64>,
    /// How long to wait for an index that lags behind its log. Default: 0.
    pub max_wait: Duration,
    /// The consistency level. Default: linearizable.
    pub level: ReadLevel,
    /// Search the replica on the node with this id. Default: the leader.
    pub node: Option<u64>,
}

/// One page of search results from a partition.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Found {
    /// The retained matches from [`FindOptions::offset`] up to `next_offset` (exclusive), in order,
    /// without those in [`FindOptions::except`].
    pub records: Vec<ConsumedRecord>,
    /// Where the search stopped. If below `high_watermark`, the index lags or the page is full.
    pub next_offset: u64,
    /// The first offset that is still retained.
    pub log_start_offset: u64,
    /// The end of the log when the search began.
    pub high_watermark: u64,
    /// Identifies the partition: a recreated topic has other Raft groups.
    pub(super) raft_group: u32,
}

/// Searches the events of topics with `events=indexed`. It covers the partitions that existed when
/// it was created.
///
/// A search sees every event that was acknowledged before it began, or returns an error.
#[derive(Debug, Clone)]
pub struct Events {
    pub(super) client: Client,
    pub(super) partitions: Vec<TopicPartition>,
    pub(super) bytes_max: usize,
}

impl Client {
    /// Returns a handle that searches all topics with `events=indexed` that the user may read.
    ///
    /// # Errors
    /// Fails if the cluster cannot be reached in time, or rejects the request.
    pub async fn events(&self) -> Result<Events, AdminError> {
        let admin = &self.admin();
        let indexed = stream::iter(admin.list_topics().await?).map(|topic| async move {
            match admin.describe_topic(&topic.name).await {
                Ok(topic) if topic.configs.get("events").is_some_and(|mode| mode == "indexed") => {
                    Ok((!self.is_search_denied(&topic.name).await).then_some(topic.name))
                }
                Ok(_) | Err(AdminError::UnknownTopic { .. }) => Ok(None),
                Err(error) => Err(error),
            }
        });
        let names: Vec<Option<String>> = indexed.buffered(CONCURRENCY_MAX).try_collect().await?;
        Ok(self.events_in(&Vec::from_iter(names.into_iter().flatten())).await?)
    }

    /// A user also sees topics that it may only write to or describe, and only a search tells them
    /// apart. Any other failure is left to the real search.
    async fn is_search_denied(&self, topic: &str) -> bool {
        let (first, sought) = (TopicPartition::new(topic, 0), [Sought::Cause("?".into())]);
        let options = FindOptions { level: ReadLevel::Committed, ..FindOptions::default() };
        let found = Box::pin(self.find(&first, &sought, &options)).await;
        found.is_err_and(|error| error.code() == Code::Server(ErrorCode::PermissionDenied))
    }

    /// Returns a handle that searches these topics.
    ///
    /// # Errors
    /// `UNKNOWN_TOPIC`, or a failure to reach the cluster.
    pub async fn events_in(&self, topics: &[impl AsRef<str>]) -> Result<Events, CallError> {
        let mut partitions = BTreeSet::new();
        for topic in topics {
            let count = self.partition_count(topic.as_ref()).await?;
            partitions.extend((0..count).map(|number| TopicPartition::new(topic.as_ref(), number)));
        }
        Ok(Events {
            client: self.clone(),
            partitions: partitions.into_iter().collect(),
            bytes_max: usize::MAX,
        })
    }

    /// Returns one page of a partition's events that match any of `sought` (at most 1,000 terms).
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the topic does not index its events.
    pub async fn find(
        &self,
        topic_partition: &TopicPartition,
        sought: &[Sought],
        options: &FindOptions,
    ) -> Result<Found, ReadError> {
        let (level, max_lag_ms) = options.level.to_wire();
        let mut request = v1::FindRequest {
            topic: topic_partition.topic.clone(),
            partition: topic_partition.partition,
            offset: options.offset,
            except_offsets: options.except.clone(),
            max_wait_ms: millis_u32(options.max_wait),
            level: level.into(),
            max_lag_ms,
            ..Default::default()
        };
        for sought in sought.iter().cloned() {
            match sought {
                Sought::Id(id) => request.ids.push(id),
                Sought::Cause(id) => request.causes.push(id),
                Sought::Story(id) => request.stories.push(id),
            }
        }
        let leader = || Target::Leader(topic_partition.topic.clone(), topic_partition.partition);
        let target = options.node.map_or_else(leader, Target::Node);
        let usual = self.shared.call_policy(true);
        let may_wait = options.max_wait;
        let policy = CallPolicy { deadline: usual.deadline + may_wait, may_wait, ..usual };
        let response = self.shared.call(&target, policy, |connection| {
            let request = request.clone();
            async move { events_client(connection).find(request).await }
        });
        let v1::FindResponse {
            events,
            next_offset,
            log_start_offset,
            high_watermark,
            raft_group,
            ..
        } = response.await?;
        let records = records_of(
            &topic_partition.topic,
            topic_partition.partition,
            options.offset..next_offset,
            events,
        )?;
        Ok(Found { records, next_offset, log_start_offset, high_watermark, raft_group })
    }

    /// Reads pages up to the current end of the log, or until the matches exceed a limit.
    pub(super) async fn find_all(
        &self,
        topic_partition: &TopicPartition,
        sought: &[Sought],
        options: FindOptions,
        (count_max, bytes_max): (usize, usize),
    ) -> Result<Found, ReadError> {
        let mut options = FindOptions { max_wait: Duration::from_millis(500), ..options };
        let mut deadline = self.shared.deadline();
        let mut all = self.find(topic_partition, sought, &options).await?;
        let size = |found: &Found| found.records.iter().map(|one| one.view().size_bytes()).sum();
        let mut bytes: usize = size(&all);
        while all.next_offset < all.high_watermark
            && bytes <= bytes_max
            && all.records.len() <= count_max
        {
            if Instant::now() >= deadline {
                let message = format!(
                    "the event index of {}/{} has reached offset {} of {}; try again later",
                    topic_partition.topic,
                    topic_partition.partition,
                    all.next_offset,
                    all.high_watermark
                );
                let error = CallError::rejected_locally(ErrorCode::StaleReplica, message);
                return Err(CallError { retriable: true, ..error }.into());
            }
            options.offset = all.next_offset;
            let page = self.find(topic_partition, sought, &options).await?;
            if !page.records.is_empty() {
                deadline = self.shared.deadline();
            }
            bytes += size(&page);
            all.records.extend(page.records);
            all.next_offset = page.next_offset;
        }
        Ok(all)
    }
}

impl Events {
    /// Returns the partitions that are searched, sorted.
    #[must_use]
    pub fn partitions(&self) -> &[TopicPartition] {
        &self.partitions
    }

    /// Returns all events with this id: none, one, or several if it was appended more than once.
    /// [`Client::find`] reads them page by page instead.
    ///
    /// # Errors
    /// Fails if a partition cannot be searched; `STALE_REPLICA` if its index lags too far.
    pub async fn get(&self, id: impl Into<Bytes>) -> Result<Vec<ConsumedRecord>, ReadError> {
        let sought = &[Sought::Id(id.into())];
        let found = stream::iter(0..self.partitions.len()).map(|number| async move {
            let topic_partition = &self.partitions[number];
            let options = FindOptions::default();
            Ok(self
                .client
                .find_all(topic_partition, sought, options, (usize::MAX, usize::MAX))
                .await?
                .records)
        });
        found.buffered(CONCURRENCY_MAX).try_concat().await
    }

    /// Returns the first events of each partition that no search finds, because their topic's
    /// `event.id.path` leads into data that can't be read.
    ///
    /// # Errors
    /// As [`Events::get`].
    pub async fn unreadable(&self) -> Result<Vec<ConsumedRecord>, ReadError> {
        let sought = &[Sought::Id(Bytes::new())];
        let found = stream::iter(0..self.partitions.len()).map(|number| async move {
            let topic_partition = &self.partitions[number];
            let options = FindOptions::default();
            Ok(self.client.find_all(topic_partition, sought, options, (0, 0)).await?.records)
        });
        found.buffered(CONCURRENCY_MAX).try_concat().await
    }
}
