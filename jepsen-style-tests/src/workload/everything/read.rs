//! Asks each read path about all records of a partition, and notes the answers for the model.

use std::convert::Infallible;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::{LocalBoxFuture, join_all};
use quipu_client::{
    Aggregate, ConsumedRecord, FetchOptions, FindOptions, Moment, Position, ProveRequest,
    ReadError, ReadKeyOptions, ReadLevel, Repository, RepositoryError, Snapshots, Sought,
    TopicPartition, VersionedRecord,
};
use quipu_proof::Proof;
use tokio::time::timeout;

use super::records::number_of;
use super::{KEYS, NAMES, PARTITIONS, Session, TOPICS, partition_of};
use crate::kafka::{Isolation, KafkaError, ResponseError, fetch_page};
use crate::model::{Feature, Number, Read, Seen, Selector};

/// The operator waits no longer for a path that a fault or an open transaction holds up.
pub(super) const ANSWERS_WITHIN: Duration = Duration::from_millis(1_500);
/// The topic of the aggregates' snapshots.
pub(super) const SNAPSHOTS: &str = "snapshots";
/// The ids of one search.
const IDS_MAX: usize = 1_000;

/// A topic and a partition.
type Place = (usize, u32);

/// An aggregate that keeps the numbers and offsets of its events.
#[derive(Clone, Default)]
pub(super) struct History(pub Vec<(Number, u64)>);

impl Session {
    pub(super) async fn read_often(mut self) {
        let paths = Vec::from_iter(Feature::paths());
        loop {
            self.worker.pause(150).await;
            let rng = &mut self.worker.rng;
            let place = (rng.usize(..TOPICS.len()), rng.u32(..PARTITIONS));
            let path = paths[rng.usize(..paths.len())];
            drop(timeout(ANSWERS_WITHIN, self.fork().ask(path, place)).await);
        }
    }

    /// Asks all paths at once.
    pub(super) async fn ask_all(&mut self, topic: usize) {
        let questions = Feature::paths().flat_map(|path| (0..PARTITIONS).map(move |it| (path, it)));
        let asked = questions.map(|(path, partition)| self.fork().ask(path, (topic, partition)));
        drop(timeout(ANSWERS_WITHIN, join_all(asked)).await);
    }

    /// Succeeds if the path has answered about all records, or the topic lacks it.
    pub(super) fn ask(
        mut self,
        path: Feature,
        place: Place,
    ) -> LocalBoxFuture<'static, anyhow::Result<()>> {
        use Feature as F;
        let setting = match path {
            F::Find => Some(F::EventIndex),
            F::KeyForward | F::KeyBackward | F::KeyList | F::Aggregate | F::Snapshot => {
                Some(F::Keys)
            }
            F::Proof => Some(F::Proofs),
            _ => None,
        };
        Box::pin(async move {
            if setting.is_some_and(|setting| !self.shared.has(place.0, setting)) {
                return Ok(());
            }
            let asked = match path {
                F::Fetch | F::CommittedFetch | F::Filter => self.scan(path, place).boxed_local(),
                F::Find => self.find(place).boxed_local(),
                F::TimeSearch => self.search_by_time(place).boxed_local(),
                F::KeyList => self.list_keys(place).boxed_local(),
                F::Proof => self.prove(place).boxed_local(),
                F::KafkaCommitted | F::KafkaUncommitted => self.consume(path, place).boxed_local(),
                _ => self.read_keys(path, place).boxed_local(),
            };
            let asked = asked.await;
            if let Some(error @ (ReadError::Corrupt { .. } | ReadError::Gap { .. })) =
                asked.as_ref().err().and_then(|error| error.downcast_ref())
            {
                self.shared.report("damaged-read", format!("{path:?} of {place:?}: {error}"));
            }
            asked
        })
    }

    async fn scan(&mut self, path: Feature, place: Place) -> anyhow::Result<()> {
        let (topic, partition, kind) = (NAMES[place.0], place.1, self.worker.rng.u8(..3));
        let is_linearizable = path != Feature::CommittedFetch;
        let level = if is_linearizable { ReadLevel::Linearizable } else { ReadLevel::Committed };
        let options = FetchOptions {
            level,
            node: self.draw_node(place),
            max_bytes: self.worker.rng.u32(4_000..200_000),
            ..FetchOptions::default()
        };
        let filter = (path == Feature::Filter).then(|| format!(r#"type == "t{kind}""#));
        let selector = filter.as_ref().map_or(Selector::All, |_| Selector::Kind(kind));
        let mut read = Read { is_linearizable, selector, ..self.begin_read(path, place) };
        loop {
            let (offset, options) = (read.covered.end, options.clone());
            let fetched = match &filter {
                Some(it) => self.client.fetch_where((topic, partition), offset, it, options).await,
                None => self.client.fetch(topic, partition, offset, options).await,
            };
            let page = match fetched {
                Err(ReadError::OffsetOutOfRange { log_start_offset: start, .. })
                    if start > offset =>
                {
                    read.covered.end = start;
                    continue;
                }
                fetched => fetched?,
            };
            let end = *read.high_watermark.get_or_insert(page.high_watermark);
            (read.covered.end, read.log_start) = (page.next_offset, Some(page.log_start_offset));
            read.records.extend(self.identify_all(page.records));
            let (is_at_end, is_held) = (page.next_offset >= end, page.next_offset == offset);
            read.is_complete = is_at_end && is_linearizable;
            read.high_watermark = Some(if is_at_end { page.high_watermark } else { end });
            if is_at_end || is_held {
                self.end_read(read);
                ensure!(is_at_end, "the read stops at {offset}, before {end}");
                return Ok(());
            }
            if !is_linearizable {
                // Each page may come from another time.
                let covered = page.next_offset..page.next_offset;
                let next = Read { is_linearizable, covered, ..self.begin_read(path, place) };
                self.end_read(std::mem::replace(&mut read, next));
            }
        }
    }

    async fn find(&mut self, place: Place) -> anyhow::Result<()> {
        let count = self.shared.model.borrow().records.len();
        let ids = count.saturating_sub(IDS_MAX - 1)..count + 1;
        let sought = Vec::from_iter(ids.clone().map(|id| Sought::Id(id.to_string().into())));
        let mut read =
            Read { selector: Selector::Ids(ids), ..self.begin_read(Feature::Find, place) };
        let (node, max_wait) = (self.draw_node(place), Duration::from_millis(200));
        let of = TopicPartition::new(NAMES[place.0], place.1);
        loop {
            let offset = read.covered.end;
            let options = FindOptions { offset, node, max_wait, ..FindOptions::default() };
            let found = self.client.find(&of, &sought, &options).await?;
            (read.covered.end, read.log_start) = (found.next_offset, Some(found.log_start_offset));
            read.is_complete = found.next_offset >= found.high_watermark;
            read.records.extend(self.identify_all(found.records));
            if read.is_complete || found.next_offset <= offset {
                let is_complete = read.is_complete;
                self.end_read(read);
                ensure!(is_complete, "the search stops at {offset}");
                return Ok(());
            }
        }
    }

    /// No record before the answer has the time. The time is that of a record, or just after it.
    async fn search_by_time(&mut self, place: Place) -> anyhow::Result<()> {
        let rng = &mut self.worker.rng;
        let of_record = rng.choice(&self.shared.model.borrow().records).map(|it| it.timestamp_ms);
        let time_ms = of_record.unwrap_or(0) + rng.i64(0..=1);
        let read = self.begin_read(Feature::TimeSearch, place);
        let position = Position::EventTime(time_ms);
        let found = self.client.list_offsets(NAMES[place.0], place.1, position).await?;
        let (covered, log_start) = (0..found.offset, Some(found.log_start_offset));
        self.end_read(Read { selector: Selector::Since(time_ms), covered, log_start, ..read });
        Ok(())
    }

    async fn read_keys(&mut self, path: Feature, place: Place) -> anyhow::Result<()> {
        for key in (0..KEYS).filter(|key| partition_of(*key) == place.1) {
            let selector = Selector::Key(key);
            let mut read = Read { selector, is_complete: true, ..self.begin_read(path, place) };
            let (topic, key) = (NAMES[place.0], key.to_string());
            if matches!(path, Feature::Aggregate | Feature::Snapshot) {
                let mut repository = Repository::new(&self.client, topic, History::default());
                if path == Feature::Snapshot {
                    let (topic, name) = (SNAPSHOTS.to_owned(), "history".to_owned());
                    repository = repository.with_snapshots(Snapshots { topic, name, every: 5 });
                }
                match repository.load(key, Moment::Now).await {
                    Ok(loaded) => {
                        read.version = Some(loaded.version);
                        let records = loaded.state.0.into_iter();
                        let seen = |(number, offset)| Seen { number, offset, version: None };
                        read.records = records.map(seen).collect();
                    }
                    Err(RepositoryError::Read(ReadError::KeyGone { .. })) => {
                        (read.is_gone, read.is_complete) = (true, false);
                    }
                    Err(error) => return Err(error.into()),
                }
            } else {
                let mut options =
                    ReadKeyOptions { node: self.draw_node(place), ..Default::default() };
                let (records, version) = loop {
                    match self.read_key(path, topic, &key, options.clone()).await {
                        Err(ReadError::KeyGone { version }) if version > options.after_version => {
                            options.after_version = version;
                        }
                        answer => break answer?,
                    }
                };
                read.version = Some(version);
                read.records.extend(records.into_iter().filter_map(|it| {
                    let seen = self.shared.identify_consumed(it.record)?;
                    Some(Seen { version: Some(it.version), ..seen })
                }));
            }
            self.end_read(read);
        }
        Ok(())
    }

    /// Returns the records with the oldest first, and the key's version.
    async fn read_key(
        &mut self,
        path: Feature,
        topic: &str,
        key: &str,
        options: ReadKeyOptions,
    ) -> Result<(Vec<VersionedRecord>, u64), ReadError> {
        if path == Feature::KeyForward {
            let page = self.client.read_whole_key(topic, key.to_owned(), options).await?;
            return Ok((page.records, page.version));
        }
        let (mut records, mut before, count) = (Vec::new(), None, self.worker.rng.u32(8..60));
        loop {
            let (key, options) = (key.to_owned(), options.clone());
            let page = self.client.read_key_backward(topic, key, before, count, options).await?;
            records.extend(page.records);
            before = page.next;
            if before.is_none() {
                records.reverse();
                return Ok((records, page.version));
            }
        }
    }

    async fn list_keys(&mut self, place: Place) -> anyhow::Result<()> {
        let read = self.begin_read(Feature::KeyList, place);
        let (mut keys, mut cursor) = (Vec::new(), None);
        loop {
            let page = self.client.list_keys(NAMES[place.0], place.1, cursor, 0).await?;
            keys.extend(page.keys);
            cursor = page.next;
            if cursor.is_none() {
                break;
            }
        }
        for key in (0..KEYS).filter(|key| partition_of(*key) == place.1) {
            let version = keys.iter().find(|it| it.key == key.to_string()).map(|it| it.version);
            let (selector, is_complete) = (Selector::Key(key), version.is_none());
            self.end_read(Read { selector, is_complete, version, ..read.clone() });
        }
        Ok(())
    }

    /// Checks a head against an earlier one of its life, and then asks for one record's proof.
    async fn prove(&mut self, place: Place) -> anyhow::Result<()> {
        let (topic, partition) = (NAMES[place.0].to_owned(), place.1);
        let id = self.shared.topics[place.0].borrow().id.clone();
        let heads = self.shared.heads.borrow().clone();
        let heads = heads.iter().filter(|it| it.partition == partition && it.topic_id == id);
        let earlier = self.worker.rng.choice(Vec::from_iter(heads));
        let mut request = ProveRequest { topic, partition, offset: None, since_size: None };
        let head = self.get_proof(&request).await?.head;
        self.shared.heads.borrow_mut().push(head.clone());
        // Both of these are refused once their records are gone.
        let (since_size, offset) = (earlier.map(|it| it.size), self.worker.rng.u64(..=head.size));
        let extension = self.get_proof(&ProveRequest { since_size, ..request.clone() }).await;
        request.offset = Some(offset);
        let mut read = self.begin_read(Feature::Proof, place);
        let inclusion = self.get_proof(&request).await;
        for (proof, earlier) in [(&extension, earlier), (&inclusion, None)] {
            let proof = proof.as_ref().ok().filter(|it| it.head.topic_id == id);
            if let Some(Err(error)) = proof.map(|it| it.check(earlier)) {
                self.shared.report("proof-fails", format!("{request:?}, {since_size:?}: {error}"));
            }
        }
        if let Ok(Proof { event: Some(event), .. }) = inclusion {
            let headers = event.headers.into_iter();
            let record = quipu_batch::Record {
                timestamp_ms: event.timestamp_ms,
                key: event.key.map(|it| it.0),
                value: event.value.map(|it| it.0),
                headers: Vec::from_iter(headers.map(|(name, value)| quipu_batch::Header {
                    name: name.0,
                    value: value.map(|it| it.0),
                })),
            };
            read.records.extend(self.shared.identify(event.offset, record));
        }
        self.end_read(read);
        Ok(())
    }

    async fn get_proof(&self, request: &ProveRequest) -> anyhow::Result<Proof> {
        Ok(serde_json::from_str(&self.client.admin().prove(request).await?)?)
    }

    async fn consume(&mut self, path: Feature, place: Place) -> anyhow::Result<()> {
        let isolation = match path {
            Feature::KafkaCommitted => Isolation::ReadCommitted,
            _ => Isolation::ReadUncommitted,
        };
        let (mut brokers, partition) = (self.brokers(NAMES[place.0]), place.1.cast_signed());
        let (mut offset, bytes_max) = (0, self.worker.rng.i32(4_000..200_000));
        loop {
            let mut read = Read { is_linearizable: false, ..self.begin_read(path, place) };
            let page = match fetch_page(&mut brokers, partition, offset, bytes_max, isolation).await
            {
                Err(KafkaError::Refused(ResponseError::OffsetOutOfRange)) => {
                    let start = Some(brokers.earliest(partition).await?);
                    offset = start.filter(|start| *start > offset).context("no such offset")?;
                    continue;
                }
                Err(error @ KafkaError::Damaged(_)) => {
                    self.shared.report("damaged-read", format!("{path:?} of {place:?}: {error}"));
                    return Err(error.into());
                }
                page => page?,
            };
            let is_foreign =
                |(id, _): &&(u64, u64)| !self.shared.kafka_producers.borrow().contains(id);
            if let Some((id, at)) = page.abort_markers.iter().find(is_foreign) {
                let what = format!("{path:?} of {place:?} has an abort of producer {id} at {at}");
                self.shared.report("refused-marker-consumed", what);
            }
            (read.covered, read.log_start) =
                (offset..page.next_offset, Some(page.log_start_offset));
            let records = page.records.into_iter();
            read.records
                .extend(records.filter_map(|it| self.shared.identify(it.offset, it.record)));
            self.end_read(read);
            if page.next_offset >= page.high_watermark {
                return Ok(());
            }
            ensure!(page.next_offset > offset, "the fetch stops at {offset}");
            offset = page.next_offset;
        }
    }

    /// A replica, or `None` for the leader.
    pub(super) fn draw_node(&mut self, (topic, partition): Place) -> Option<u64> {
        let state = self.shared.topics[topic].borrow();
        let node = self.worker.rng.choice(state.replicas.get(partition as usize)?).copied();
        node.filter(|_| self.worker.rng.bool())
    }

    pub(super) fn identify_all(&self, records: Vec<ConsumedRecord>) -> Vec<Seen> {
        records.into_iter().filter_map(|it| self.shared.identify_consumed(it)).collect()
    }

    pub(super) fn begin_read(&self, path: Feature, place: Place) -> Read {
        Read::new(path, place, self.shared.tick())
    }

    pub(super) fn end_read(&self, mut read: Read) {
        read.span.ended = self.shared.tick();
        self.shared.model.borrow_mut().reads.push(read);
    }
}

impl Aggregate for History {
    type Error = Infallible;

    fn apply(&mut self, event: &ConsumedRecord) -> Result<(), Infallible> {
        self.0.extend(number_of(&event.headers).map(|number| (number, event.offset)));
        Ok(())
    }

    fn snapshot(&self) -> Option<Bytes> {
        serde_json::to_vec(&self.0).ok().map(Bytes::from)
    }

    fn restored(&self, snapshot: &[u8]) -> Option<Self> {
        serde_json::from_slice(snapshot).ok().map(Self)
    }
}
