//! Making an event: a record with the headers of CloudEvents, linked to the event that caused it.

use bytes::Bytes;
use quipu_batch::{Envelope, Header, RecordView, names};

use crate::record::{AppendRecord, ConsumedRecord, ProduceRecord};

tokio::task_local! {
    /// The event that this task is handling.
    static HANDLED: Cause;
}

/// An event that is to be appended.
///
/// ```
/// # use quipu_client::{AppendRecord, NewEvent};
/// let event = NewEvent::new("/billing", "order.paid").subject("order-7").json(r#"{"amount":9}"#);
/// assert_eq!(AppendRecord::from(event).key, Some("order-7".into()));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[must_use]
pub struct NewEvent(AppendRecord);

/// The links that an event passes on to those that it causes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause([(&'static str, Option<Bytes>); 3]);

impl NewEvent {
    /// An event of a type, with a new UUID as its id.
    ///
    /// One that is made in a handler of [`GroupConsumer::process`](crate::GroupConsumer::process),
    /// or [`during`](Cause::during) another event, is linked to that event.
    pub fn new(source: &str, event_type: &str) -> NewEvent {
        let mut event = NewEvent(AppendRecord::default())
            .header("ce_specversion", "1.0")
            .id(uuid::Uuid::now_v7().to_string())
            .header(names::SOURCE, source.to_owned())
            .header(names::TYPE, event_type.to_owned());
        // Outside a handler nothing has caused it.
        let _ = HANDLED.try_with(|cause| event.link_to(cause));
        event
    }

    /// Another id. For a topic with `ids=unique`, choose one that a second attempt would have too.
    pub fn id(self, id: impl Into<Bytes>) -> NewEvent {
        self.header(names::ID, id)
    }

    /// What it happened to. That is its key too.
    pub fn subject(mut self, subject: impl Into<Bytes>) -> NewEvent {
        let subject = self.0.key.insert(subject.into()).clone();
        self.header(names::SUBJECT, subject)
    }

    /// Its data, which is JSON.
    pub fn json(mut self, data: impl Into<Bytes>) -> NewEvent {
        self.0.value = Some(data.into());
        self.header("content-type", "application/json")
    }

    /// Sets a header, in the place of one with that name.
    pub fn header(mut self, name: &'static str, value: impl Into<Bytes>) -> NewEvent {
        self.set(name, Some(value.into()));
        self
    }

    /// The record for a [`Producer`](crate::Producer).
    #[must_use]
    pub fn to(self, topic: impl Into<String>) -> ProduceRecord {
        let AppendRecord { key, value, headers, timestamp_ms } = self.0;
        ProduceRecord { topic: topic.into(), partition: None, key, value, headers, timestamp_ms }
    }

    fn link_to(&mut self, cause: &Cause) {
        cause.0.iter().for_each(|(name, value)| self.set(name, value.clone()));
    }

    fn set(&mut self, name: &'static str, value: Option<Bytes>) {
        self.0.headers.retain(|header| header.name != name);
        self.0.headers.extend(value.map(|value| Header::new(name, value)));
    }
}

impl From<NewEvent> for AppendRecord {
    fn from(event: NewEvent) -> AppendRecord {
        event.0
    }
}

impl Cause {
    /// Does `work`. Each [`NewEvent`] that it makes is caused by this, but not in tasks it spawns.
    pub async fn during<T>(self, work: impl Future<Output = T>) -> T {
        HANDLED.scope(self, work).await
    }
}

impl ConsumedRecord {
    /// The value of the last header with this name, such as `ce_type`.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&[u8]> {
        self.view().headers.get(name)
    }

    /// Its id and its links to other events.
    #[must_use]
    pub fn envelope(&self) -> Envelope<'_> {
        Envelope::of(self.view().headers)
    }

    /// `effect`, with this event as its cause, and in this event's story and trace. An event that
    /// has no correlation id begins a story, whose correlation id is its id.
    pub fn caused(&self, mut effect: NewEvent) -> NewEvent {
        effect.link_to(&self.as_cause());
        effect
    }

    /// What [`ConsumedRecord::caused`] passes on.
    #[must_use]
    pub fn as_cause(&self) -> Cause {
        let Envelope { id, correlation, trace_parent, .. } = self.envelope();
        let links = [
            (names::CAUSE, id),
            (names::CORRELATION, correlation.or(id)),
            (names::TRACE_PARENT, trace_parent),
        ];
        Cause(links.map(|(name, value)| (name, value.map(Bytes::copy_from_slice))))
    }

    /// The record as the crate `quipu-cel` takes it.
    #[must_use]
    pub fn view(&self) -> RecordView<'_> {
        RecordView {
            offset: self.offset,
            timestamp_ms: self.timestamp_ms,
            key: self.key.as_deref(),
            value: self.value.as_deref(),
            headers: self.headers[..].into(),
        }
    }
}
