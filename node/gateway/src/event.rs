//! Decodes records for callers that know nothing of formats, paths and schemas.

use futures::FutureExt as _;
use futures::future::BoxFuture;
use quipu_client::{ConsumedRecord, EventReader};
use quipu_event::{Encoded, EventError};

use crate::error::Converted as _;
use crate::session::Session;
use node_service::ApiResult;

/// A record in CloudEvents' binary mode, whatever format it was appended in.
pub struct Event {
    /// Its timestamp is the event's time.
    pub record: ConsumedRecord,
    /// Why its data is not decoded, or its time is that of the record.
    pub error: Option<EventError>,
    /// Its value is JSON that a schema has made, so its content type is that of other bytes.
    pub is_decoded: bool,
    /// In a trace, the index of its cause.
    pub cause: Option<usize>,
}

impl Event {
    pub(crate) fn of(record: &ConsumedRecord, reader: &EventReader) -> Event {
        let event = reader.event(record);
        let encoded = record.value.as_deref().and_then(Encoded::of);
        let is_decoded = encoded.is_some_and(|value| !value.is_json()) && event.data().is_some();
        let record = record.in_binary_mode(&event);
        Event { record, error: event.error().cloned(), is_decoded, cause: None }
    }
}

impl Session {
    pub fn decode(&self, records: Vec<ConsumedRecord>) -> BoxFuture<'_, ApiResult<Vec<Event>>> {
        Box::pin(async move {
            let mut events = Vec::with_capacity(records.len());
            let runs = Vec::from_iter(records.chunk_by(|one, next| one.topic == next.topic));
            for run in runs {
                let reader =
                    self.client.event_reader(&run[0].topic, run).boxed().await.converted()?;
                events.extend(run.iter().map(|record| Event::of(record, &reader)));
            }
            Ok(events)
        })
    }
}
