//! Reads records as events, as the nodes do: by the topic's mapping, and with values of a schema
//! registry decoded by a node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use quipu_batch::{Record, RecordView};
use quipu_event::{ENCODED_BYTES_MAX, Encoded, Event, EventError, Mapping, Schemas};
use quipu_proto::v1;
use quipu_proto::v1::decoded_value::Result as Decoded;

use super::data_client;
use crate::calls::Target;
use crate::client::Client;
use crate::error::{CallError, ErrorCode, ReadError};
use crate::record::ConsumedRecord;

/// A request to decode ends with the value that reaches this size.
const REQUEST_BYTES: usize = 256 << 10;

/// Reads the records for which [`Client::event_reader`] has made it as events.
#[derive(Debug, Clone, Default)]
pub struct EventReader {
    mapping: Arc<Mapping>,
    /// By schema id and payload: the JSON, or why there is none.
    decoded: BTreeMap<u32, BTreeMap<Bytes, Result<Bytes, String>>>,
}

/// Which parts of events will be read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Parts {
    /// Values are decoded only if the topic has paths into them.
    Attributes,
    All,
}

impl Client {
    /// Prepares to read records of `topic` as events, whether they are CloudEvents, plain JSON, or
    /// Avro or Protobuf of a schema registry. The topic's settings are cached for 30 s.
    ///
    /// # Errors
    /// `TIMED_OUT` if the registry is down; `UNKNOWN_TOPIC`, or a failure to reach the cluster.
    pub async fn event_reader<'a>(
        &self,
        topic: &str,
        records: impl IntoIterator<Item = &'a ConsumedRecord>,
    ) -> Result<EventReader, ReadError> {
        self.reader_of(Parts::All, topic, Vec::from_iter(records)).await
    }

    /// Like [`Client::event_reader`], for the records of [`Client::fetch_batches`].
    ///
    /// # Errors
    /// As [`Client::event_reader`].
    pub async fn view_reader(
        &self,
        topic: &str,
        records: &[RecordView<'_>],
    ) -> Result<EventReader, ReadError> {
        self.reader_of_values(Parts::All, topic, records.iter().map(|it| it.value).collect()).await
    }

    pub(crate) async fn reader_of(
        &self,
        parts: Parts,
        topic: &str,
        records: Vec<&ConsumedRecord>,
    ) -> Result<EventReader, ReadError> {
        let values = records.iter().map(|record| record.value.as_deref()).collect();
        self.reader_of_values(parts, topic, values).await
    }

    async fn reader_of_values(
        &self,
        parts: Parts,
        topic: &str,
        values: Vec<Option<&[u8]>>,
    ) -> Result<EventReader, ReadError> {
        if values.is_empty() {
            return Ok(EventReader::default());
        }
        self.partition_count(topic).await?;
        let mapping = self.shared.routing().mapping(topic);
        let mut reader = EventReader { mapping, decoded: BTreeMap::new() };
        if parts == Parts::Attributes && reader.mapping.is_empty() {
            return Ok(reader);
        }
        let needs_schema = |value: &&[u8]| {
            Encoded::of(value)
                .is_some_and(|value| value.payload.len() <= ENCODED_BYTES_MAX && !value.is_json())
        };
        let values = BTreeSet::from_iter(values.into_iter().flatten().filter(needs_schema));
        let values = Vec::from_iter(values.into_iter().map(Bytes::copy_from_slice));
        let mut rest = &values[..];
        while !rest.is_empty() {
            for result in Box::pin(self.decode(topic, rest)).await? {
                let value = rest.split_off_first().ok_or_else(CallError::wrong_response_kind)?;
                let Encoded { schema_id, payload } = Encoded::of(value).expect("it has a prefix");
                let of_schema = reader.decoded.entry(schema_id).or_default();
                of_schema.insert(value.slice_ref(payload), result);
            }
        }
        Ok(reader)
    }

    /// Returns the results for the first values, at least one.
    async fn decode(
        &self,
        topic: &str,
        values: &[Bytes],
    ) -> Result<Vec<Result<Bytes, String>>, CallError> {
        let mut bytes = 0;
        let has_room = |value: &&Bytes| {
            let before = bytes;
            bytes += value.len();
            before < REQUEST_BYTES
        };
        let values = Vec::from_iter(values.iter().take_while(has_room).cloned());
        let response =
            self.shared.call(&Target::Any, self.shared.call_policy(true), |connection| {
                let request = v1::DecodeRequest { topic: topic.to_owned(), values: values.clone() };
                async move { data_client(connection).decode(request).await }
            });
        let decoded = match response.await {
            Err(error) if error.is(ErrorCode::NotSupported) => {
                let reason = "its data needs a schema, and a node is too old to decode it";
                return Ok(vec![Err(reason.to_owned()); values.len()]);
            }
            response => response?.values,
        };
        let results = decoded.into_iter().map(|value| match value.result? {
            Decoded::Json(json) => Some(Ok(json)),
            Decoded::Error(reason) => Some(Err(reason)),
        });
        let results = results.collect::<Option<Vec<_>>>().filter(|results| !results.is_empty());
        results.ok_or_else(CallError::wrong_response_kind)
    }
}

impl EventReader {
    /// Finds attributes by these paths instead of the cached ones. No stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn with_mapping(self, mapping: Arc<Mapping>) -> Self {
        Self { mapping, ..self }
    }

    /// Returns the record's event, with its attributes, time and data.
    #[must_use]
    pub fn event<'a>(&'a self, record: &'a ConsumedRecord) -> Event<'a> {
        self.event_of_view(record.partition, record.view())
    }

    /// Like [`EventReader::event`], for a record of [`Client::fetch_batches`].
    #[must_use]
    #[inline]
    pub fn event_of_view<'a>(&'a self, partition: u32, record: RecordView<'a>) -> Event<'a> {
        Event::of_topic(partition, record, &self.mapping, self)
    }
}

impl Schemas for EventReader {
    fn decode(&self, value: Encoded<'_>) -> Result<Vec<u8>, EventError> {
        match self.decoded.get(&value.schema_id).and_then(|values| values.get(value.payload)) {
            Some(Ok(json)) => Ok(json.to_vec()),
            Some(Err(reason)) => Err(EventError::Undecodable(reason.clone())),
            None if value.payload.len() > ENCODED_BYTES_MAX => Err(EventError::Undecodable(
                format!("its data has more than {} MiB", ENCODED_BYTES_MAX >> 20),
            )),
            None => Err(EventError::SchemaNotLoaded(value.schema_id)),
        }
    }
}

impl ConsumedRecord {
    /// Returns this record with the headers, value and timestamp of `event` in
    /// [binary mode](Event::to_record).
    #[must_use]
    pub fn in_binary_mode(&self, event: &Event<'_>) -> ConsumedRecord {
        let Record { timestamp_ms, key, value, headers } = event.to_record();
        ConsumedRecord { topic: self.topic.clone(), timestamp_ms, key, value, headers, ..*self }
    }
}
