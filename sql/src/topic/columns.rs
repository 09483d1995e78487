//! The columns of a topic's table, and their values for a page of records.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int32Array, Int64Array, LargeStringArray, StringArray};
use datafusion::arrow::array::{RecordBatch, RecordBatchOptions, TimestampMicrosecondArray};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use quipu_client::event::{Attribute, Event};
use serde_json::Value;

use crate::error::Result;
use crate::json::JSON;

/// The years 1 to 9999. Other timestamps are NULL.
pub const TIMES_MS: Range<i64> = -62_135_596_800_000..253_402_300_800_000;

/// The columns that need no schema from a registry.
pub const OF_RECORD: [&str; 4] = ["partition", "offset", "timestamp", "key"];

pub fn schema(time_zone: &Arc<str>) -> SchemaRef {
    let mut fields = vec![
        Field::new("partition", DataType::Int32, false),
        Field::new("offset", DataType::Int64, false),
        Field::new("timestamp", timestamp_type(time_zone), true),
    ];
    let texts = ["key", "id", "type", "source", "subject"];
    fields.extend(texts.map(|name| Field::new(name, DataType::Utf8, true)));
    fields.extend(["headers", "data"].map(|name| Field::new(name, JSON, true)));
    Arc::new(Schema::new(fields))
}

pub fn timestamp_type(time_zone: &Arc<str>) -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some(time_zone.clone()))
}

pub fn of_events(schema: &SchemaRef, events: &[Event<'_>]) -> Result<RecordBatch> {
    let each = || events.iter();
    let attribute = |attribute| texts(each().map(|event| event.attribute(attribute)));
    batch(schema, events.len(), |field| match field.name().as_str() {
        "partition" => Arc::new(Int32Array::from_iter(each().map(|it| it.partition.cast_signed()))),
        "offset" => {
            Arc::new(Int64Array::from_iter(each().map(|it| it.record.offset.cast_signed())))
        }
        "timestamp" => timestamps(field, each().map(|it| it.record.timestamp_ms)),
        "key" => texts(each().map(|it| it.record.key.map(Cow::from))),
        "id" => attribute(Attribute::Id),
        "type" => attribute(Attribute::Type),
        "source" => attribute(Attribute::Source),
        "subject" => attribute(Attribute::Subject),
        "headers" => Arc::new(LargeStringArray::from_iter_values(each().map(headers))),
        _ => Arc::new(LargeStringArray::from_iter(each().map(data))),
    })
}

pub fn batch(
    schema: &SchemaRef,
    rows: usize,
    column: impl Fn(&Field) -> ArrayRef,
) -> Result<RecordBatch> {
    let columns = schema.fields().iter().map(|field| column(field)).collect();
    let options = RecordBatchOptions::new().with_row_count(Some(rows));
    Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
}

pub fn timestamps(field: &Field, ms: impl Iterator<Item = i64>) -> ArrayRef {
    let micros = ms.map(|ms| TIMES_MS.contains(&ms).then(|| ms * 1_000));
    Arc::new(TimestampMicrosecondArray::from_iter(micros).with_data_type(field.data_type().clone()))
}

pub fn texts<'a>(values: impl Iterator<Item = Option<Cow<'a, [u8]>>>) -> ArrayRef {
    Arc::new(StringArray::from_iter(values.map(|bytes| match bytes? {
        Cow::Borrowed(bytes) => Some(text(bytes)),
        Cow::Owned(bytes) => Some(text(&bytes).into_owned().into()),
    })))
}

/// Bytes that PostgreSQL's text can't hold are written like its `bytea`.
fn text(bytes: &[u8]) -> Cow<'_, str> {
    if let Some(text) = str::from_utf8(bytes).ok().filter(|text| !text.contains('\0')) {
        return text.into();
    }
    let mut hex = String::from("\\x");
    bytes.iter().for_each(|byte| _ = write!(hex, "{byte:02x}"));
    hex.into()
}

/// Whether a column has this text exactly if the record has its bytes.
pub fn is_verbatim(text: &str) -> bool {
    !text.starts_with("\\x") && !text.contains('\0')
}

fn headers(event: &Event<'_>) -> String {
    let headers = event.to_record().headers;
    let pairs = headers.iter().map(|it| (text(it.name.as_ref()), it.value.as_deref().map(text)));
    Value::from_iter(pairs).to_string()
}

/// Data that is not JSON becomes a JSON string.
fn data<'a>(event: &'a Event<'_>) -> Option<Cow<'a, str>> {
    if let Some(json) = event.json_at(&[]) {
        return Some(json.trim().into());
    }
    event.error()?;
    Some(Value::from(text(event.data().or(event.record.value)?)).to_string().into())
}
