//! Builds an event: a record with CloudEvents headers, linked to the event that caused it.

use bytes::Bytes;
use quipu_batch::{Envelope, Header, RecordView, names};
use quipu_event::{TagError, check_tag};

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

/// The causation, correlation and trace ids that an event passes on to the events it causes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Cause([(&'static str, Option<Bytes>); 3]);

impl NewEvent {
    /// Creates an event of the given type, with a new UUID as its id.
    ///
    /// An event that is created in a handler of
    /// [`GroupConsumer::process`](crate::GroupConsumer::process), or [`during`](Cause::during)
    /// another event, is linked to that event as its cause.
    pub fn new(source: &str, event_type: &str) -> NewEvent {
        let mut event = NewEvent(AppendRecord::default())
            .header("ce_specversion", "1.0")
            .id(uuid::Uuid::now_v7().to_string())
            .header(names::SOURCE, source.to_owned())
            .header(names::TYPE, event_type.to_owned());
        // Outside a handler the event has no cause.
        let _ = HANDLED.try_with(|cause| event.link_to(cause));
        event
    }

    /// Sets the id. For a topic with `ids=unique`, choose an id that a retry would use too.
    pub fn id(self, id: impl Into<Bytes>) -> NewEvent {
        self.header(names::ID, id)
    }

    /// Sets the subject (what the event is about), which also becomes the record's key.
    pub fn subject(mut self, subject: impl Into<Bytes>) -> NewEvent {
        let subject = self.0.key.insert(subject.into()).clone();
        self.header(names::SUBJECT, subject)
    }

    /// Adds tags, by which a topic with `tags=indexed` finds the event.
    ///
    /// # Errors
    /// If a tag is empty, too long, or has a comma, which would make two tags of it.
    pub fn tags(
        mut self,
        tags: impl IntoIterator<Item = impl AsRef<str>>,
    ) -> Result<NewEvent, TagError> {
        let known = self.0.headers.iter().rfind(|header| header.name == names::TAGS);
        let mut list = known.and_then(|header| header.value.clone()).unwrap_or_default().to_vec();
        for tag in tags {
            check_tag(tag.as_ref())?;
            list.extend((!list.is_empty()).then_some(b','));
            list.extend(tag.as_ref().bytes());
        }
        self.set(names::TAGS, (!list.is_empty()).then(|| list.into()));
        Ok(self)
    }

    /// Sets the event's data, with the content type `application/json`.
    pub fn json(mut self, data: impl Into<Bytes>) -> NewEvent {
        self.0.value = Some(data.into());
        self.header("content-type", "application/json")
    }

    /// Sets a header, replacing any with the same name.
    pub fn header(mut self, name: &'static str, value: impl Into<Bytes>) -> NewEvent {
        self.set(name, Some(value.into()));
        self
    }

    /// Converts the event into a record for a [`Producer`](crate::Producer).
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
    /// A cause that is no event, such as a request. Its id is also the correlation id.
    pub fn of_id(id: impl Into<Bytes>) -> Cause {
        let id = Some(id.into());
        Cause([(names::CAUSE, id.clone()), (names::CORRELATION, id), (names::TRACE_PARENT, None)])
    }

    /// Runs `work`, and links each [`NewEvent`] that it creates to this cause. Tasks that it spawns
    /// are not covered.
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

    /// Returns the id and the links that the headers have. For events in other formats, see
    /// [`Client::event_reader`](crate::Client::event_reader).
    #[must_use]
    pub fn envelope(&self) -> Envelope<'_> {
        Envelope::of(self.view().headers)
    }

    /// Returns `effect` with this event as its cause, and with this event's correlation id and W3C
    /// trace. If this event has no correlation id, its own id is used as one.
    pub fn caused(&self, mut effect: NewEvent) -> NewEvent {
        effect.link_to(&self.as_cause());
        effect
    }

    /// Returns the links that [`ConsumedRecord::caused`] passes on.
    #[must_use]
    pub fn as_cause(&self) -> Cause {
        let event = quipu_event::Event::new(self.partition, self.view());
        let own = event.links();
        let Envelope { id, correlation, trace_parent, .. } = own.envelope();
        let links = [
            (names::CAUSE, id),
            (names::CORRELATION, correlation.or(id)),
            (names::TRACE_PARENT, trace_parent),
        ];
        Cause(links.map(|(name, value)| (name, value.map(Bytes::copy_from_slice))))
    }

    /// Borrows the record in the form that [`event::Event`](crate::event::Event) reads.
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
