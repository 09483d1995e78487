//! The trace of an event: the events that share its correlation id or W3C trace, everything they
//! caused, and the causes of all of these. Other effects of those causes are not included.
//!
//! The search is breadth-first: each round queries all partitions for the links that the previous
//! round found.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};

use super::Parts;
use super::find::{CONCURRENCY_MAX, Events, FindOptions, Sought};
use crate::error::{CallError, ErrorCode, ReadError};
use crate::record::ConsumedRecord;

/// The most search terms that a node accepts in one request; also limits the excluded offsets.
const TERMS_MAX: usize = 1_000;

/// The related events that [`Events::trace`] has found so far.
#[derive(Debug, Clone)]
pub struct Trace {
    events: Events,
    state: TraceState,
    /// For each partition: the offset up to which all terms have been searched.
    searched: Vec<u64>,
}

/// The events found so far, and the links that remain to be followed.
#[derive(Debug, Clone, Default)]
struct TraceState {
    id: Bytes,
    count_max: usize,
    bytes_left: usize,
    follows_links: bool,
    is_cut: bool,
    /// In the order in which they were found.
    records: Vec<ConsumedRecord>,
    /// The same in binary mode.
    events: Vec<ConsumedRecord>,
    /// Keyed by partition index and offset: whether the event's effects belong to the trace too.
    known: BTreeMap<(usize, u64), bool>,
    /// Keyed by partition index. Detects a topic that is recreated during the trace.
    raft_groups: BTreeMap<usize, u32>,
    sought: BTreeSet<Sought>,
    /// The terms in `sought` that have not yet been searched from the start of the log.
    new: Vec<Sought>,
}

impl Events {
    /// Collects up to `count_max` events that are related to `id`, which is an event id, a
    /// correlation id or a W3C trace id.
    ///
    /// # Errors
    /// As [`Events::get`].
    pub async fn trace(&self, id: impl Into<Bytes>, count_max: usize) -> Result<Trace, ReadError> {
        let id = id.into();
        let sought = [Sought::Id, Sought::Cause, Sought::Story].map(|kind| kind(id.clone())).into();
        let state =
            TraceState { id, count_max, sought, follows_links: true, ..TraceState::default() };
        self.search(state).await
    }

    /// Like [`Events::get`], with the limits of a trace. No links are followed.
    ///
    /// # Errors
    /// As [`Events::get`].
    pub async fn get_up_to(
        &self,
        id: impl Into<Bytes>,
        count_max: usize,
    ) -> Result<Trace, ReadError> {
        let sought = [Sought::Id(id.into())].into();
        self.search(TraceState { count_max, sought, ..TraceState::default() }).await
    }

    /// Also truncates each [`Trace`] once its events have this many bytes. Default: no limit.
    #[must_use]
    pub fn with_bytes_max(self, bytes_max: usize) -> Events {
        Events { bytes_max, ..self }
    }

    async fn search(&self, state: TraceState) -> Result<Trace, ReadError> {
        let state = TraceState { bytes_left: self.bytes_max, ..state };
        let searched = vec![0; self.partitions.len()];
        let mut trace = Trace { events: self.clone(), state, searched };
        trace.read_on().await?;
        Ok(trace)
    }
}

impl Trace {
    /// Returns the events, in the order in which they were found.
    #[must_use]
    pub fn records(&self) -> &[ConsumedRecord] {
        &self.state.records
    }

    /// Returns [`Trace::records`] in CloudEvents' binary mode, so that each has its id and links in
    /// its [envelope](ConsumedRecord::envelope), and its time as its timestamp.
    #[must_use]
    pub fn events(&self) -> &[ConsumedRecord] {
        &self.state.events
    }

    /// Whether the trace was truncated at its limit of events or bytes.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.state.is_cut
    }

    /// Appends the related events written since the last read to [`Trace::records`].
    ///
    /// # Errors
    /// As [`Events::get`]. No event is missed if the call is repeated after an error.
    pub async fn read_on(&mut self) -> Result<(), ReadError> {
        let all = Vec::from_iter(self.state.sought.iter().cloned());
        self.searched = self.round(&all, &self.searched.clone()).await?;
        while !self.state.new.is_empty() {
            let new = self.state.new.clone();
            self.round(&new, &vec![0; self.searched.len()]).await?;
            self.state.new.drain(..new.len());
        }
        Ok(())
    }

    /// Searches each partition from its offset in `from`, and returns the offsets reached.
    async fn round(&mut self, sought: &[Sought], from: &[u64]) -> Result<Vec<u64>, ReadError> {
        let Trace { events, state, .. } = self;
        let events = &*events;
        let mut reached = vec![u64::MAX; from.len()];
        for sought in sought.chunks(TERMS_MAX) {
            let options = from.iter().enumerate().map(|(number, offset)| FindOptions {
                offset: *offset,
                except: state.settled_in(number),
                ..FindOptions::default()
            });
            let options = Vec::from_iter(options);
            let limits = (state.count_max, events.bytes_max);
            let searches = stream::iter(options).enumerate().map(|(number, options)| async move {
                let partition = &events.partitions[number];
                let found = events.client.find_all(partition, sought, options, limits).await?;
                let records = found.records.iter().collect();
                let reader = events.client.reader_of(Parts::Attributes, &partition.topic, records);
                let reader = reader.await?;
                Ok::<_, ReadError>((number, found, reader))
            });
            let mut searches = searches.buffered(CONCURRENCY_MAX);
            while !state.is_cut
                && let Some((number, found, reader)) = searches.try_next().await?
            {
                if *state.raft_groups.entry(number).or_insert(found.raft_group) != found.raft_group
                {
                    let topic = &events.partitions[number].topic;
                    let message = format!("topic {topic} was made again; begin a new trace");
                    return Err(
                        CallError::rejected_locally(ErrorCode::UnknownTopic, message).into()
                    );
                }
                reached[number] = reached[number].min(found.next_offset);
                for record in found.records {
                    let event = record.in_binary_mode(&reader.event(&record));
                    state.take(number, record, event);
                }
                state.is_cut |= found.next_offset < found.high_watermark;
            }
        }
        Ok(reached)
    }
}

impl TraceState {
    /// Returns offsets of a partition whose links were all followed, so a search can skip them.
    fn settled_in(&self, partition: usize) -> Vec<u64> {
        let known = self.known.range((partition, 0)..=(partition, u64::MAX)).rev();
        known
            .take(TERMS_MAX)
            .filter_map(|((_, offset), followed)| followed.then_some(*offset))
            .collect()
    }

    fn take(&mut self, partition: usize, record: ConsumedRecord, event: ConsumedRecord) {
        let is_new = !self.known.contains_key(&(partition, record.offset));
        if is_new && (self.records.len() >= self.count_max || self.bytes_left == 0) {
            self.is_cut = true;
            return;
        }
        if is_new {
            self.bytes_left = self.bytes_left.saturating_sub(record.view().size_bytes());
        }
        let envelope = event.envelope();
        let copy = Bytes::copy_from_slice;
        let stories = || envelope.stories().map(copy).map(Sought::Story);
        let is_first = envelope.id == Some(&self.id);
        let mut links = stories().chain(envelope.cause.map(copy).map(Sought::Cause));
        let leads_on = is_first || links.any(|link| self.sought.contains(&link));
        let cause = envelope.cause.map(copy).map(Sought::Id);
        let effects = envelope.id.filter(|_| leads_on).map(copy).map(Sought::Cause);
        for sought in stories().filter(|_| is_first).chain(cause).chain(effects) {
            if self.follows_links && self.sought.insert(sought.clone()) {
                self.new.push(sought);
            }
        }
        drop(links);
        self.known.insert((partition, record.offset), leads_on);
        self.records.extend(is_new.then_some(record));
        self.events.extend(is_new.then_some(event));
    }
}
