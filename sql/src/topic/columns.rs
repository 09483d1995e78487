//! The columns of a topic's table, and their values for a page of records.

use std::borrow::Cow;
use std::fmt::Write as _;
use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, Int32Array, Int64Array, LargeStringBuilder, RecordBatch};
use datafusion::arrow::array::{
    ListBuilder, RecordBatchOptions, StringArray, StringBuilder, TimestampMicrosecondArray,
};
use datafusion::arrow::datatypes::{DataType, Field, Schema, SchemaRef, TimeUnit};
use quipu_client::event::{Attribute, Event};
use quipu_client::{RecordInfo, RecordView};
use serde_json::Value;

use crate::error::Result;
use crate::json::JSON;

/// The years 1 to 9999. Other timestamps are NULL.
pub const TIMES_MS: Range<i64> = -62_135_596_800_000..253_402_300_800_000;

/// The columns that need no schema from a registry.
pub const OF_RECORD: [&str; 4] = ["partition", "offset", "timestamp", "key"];

/// Only a statement that names one of these columns has them, so that they change no `SELECT *` and
/// cost other statements nothing. The columnar copy lacks them.
pub const OPTIONAL: [&str; 4] = [OF_LOG[0], OF_LOG[1], OF_LOG[2], TAGS];

/// The columns that a node looks up.
pub const OF_LOG: [&str; 3] = ["_position", "_appended_at", "_version"];

pub const TAGS: &str = "_tags";

/// Takes one event at a time, while its bytes are in the processor's cache.
pub struct Builder {
    schema: SchemaRef,
    row_count: usize,
    columns: Vec<Column>,
}

enum Column {
    Partition(Vec<i32>),
    /// It was made from the records alone.
    Complete(ArrayRef),
    Attribute(Attribute, StringBuilder),
    Tags(ListBuilder<StringBuilder>),
    Headers(LargeStringBuilder),
    Data(LargeStringBuilder),
}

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

/// The [`schema`], and the [optional](OPTIONAL) columns.
pub fn whole_schema(time_zone: &Arc<str>) -> SchemaRef {
    let texts = DataType::new_list(DataType::Utf8, true);
    let types = [DataType::Utf8, timestamp_type(time_zone), DataType::Int64, texts];
    let more =
        OPTIONAL.into_iter().zip(types).map(|(name, it)| Arc::new(Field::new(name, it, true)));
    Arc::new(Schema::new(Vec::from_iter(schema(time_zone).fields().iter().cloned().chain(more))))
}

pub fn timestamp_type(time_zone: &Arc<str>) -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, Some(time_zone.clone()))
}

impl Builder {
    /// The event of each of `records` must then be pushed. `infos` are for the columns of the log.
    pub fn new(
        schema: &SchemaRef,
        records: &[RecordView<'_>],
        infos: &[Option<RecordInfo>],
    ) -> Self {
        let (each, count) = (|| records.iter(), records.len());
        let attribute = |it| Column::Attribute(it, StringBuilder::with_capacity(count, 16 * count));
        let json = |bytes: fn(&RecordView<'_>) -> usize| {
            LargeStringBuilder::with_capacity(count, each().map(bytes).sum())
        };
        let columns = schema.fields().iter().map(|field| match field.name().as_str() {
            "partition" => Column::Partition(Vec::with_capacity(count)),
            "offset" => Column::Complete(Arc::new(Int64Array::from_iter_values(
                each().map(|it| it.offset.cast_signed()),
            ))),
            "timestamp" => Column::Complete(timestamps(field, each().map(|it| it.timestamp_ms))),
            "key" => Column::Complete(texts(each().map(|it| it.key))),
            "_position" => Column::Complete(Arc::new(StringArray::from_iter(
                infos.iter().map(|info| info.map(|it| it.position.to_string())),
            ))),
            "_appended_at" => Column::Complete(timestamps(
                field,
                infos
                    .iter()
                    .map(|info| info.map_or(i64::MIN, |it| it.append_time_ms.cast_signed())),
            )),
            "_version" => Column::Complete(Arc::new(Int64Array::from_iter(
                infos.iter().map(|info| info.and_then(|it| it.version).map(u64::cast_signed)),
            ))),
            "id" => attribute(Attribute::Id),
            "type" => attribute(Attribute::Type),
            "source" => attribute(Attribute::Source),
            "subject" => attribute(Attribute::Subject),
            TAGS => Column::Tags(ListBuilder::with_capacity(StringBuilder::new(), count)),
            "headers" => Column::Headers(json(|it| it.headers.size_bytes())),
            _ => Column::Data(json(|it| it.value.map_or(0, <[u8]>::len))),
        });
        Self { schema: schema.clone(), row_count: count, columns: columns.collect() }
    }

    pub fn push(&mut self, event: &Event<'_>) {
        for column in &mut self.columns {
            match column {
                Column::Partition(numbers) => numbers.push(event.partition.cast_signed()),
                Column::Complete(_) => {}
                Column::Attribute(attribute, texts) => {
                    texts.append_option(event.attribute(*attribute).as_deref().map(text));
                }
                Column::Tags(lists) => lists.append_value(event.tags().into_iter().map(Some)),
                Column::Headers(texts) => texts.append_value(headers(event)),
                Column::Data(texts) => texts.append_option(data(event)),
            }
        }
    }

    pub fn finish(self) -> Result<RecordBatch> {
        let arrays = self.columns.into_iter().map(|column| match column {
            Column::Partition(numbers) => Arc::new(Int32Array::from(numbers)) as ArrayRef,
            Column::Complete(array) => array,
            Column::Attribute(_, mut texts) => Arc::new(texts.finish()),
            Column::Tags(mut lists) => Arc::new(lists.finish()),
            Column::Headers(mut texts) | Column::Data(mut texts) => Arc::new(texts.finish()),
        });
        batch(&self.schema, self.row_count, arrays)
    }
}

pub fn batch(
    schema: &SchemaRef,
    row_count: usize,
    columns: impl Iterator<Item = ArrayRef>,
) -> Result<RecordBatch> {
    let options = RecordBatchOptions::new().with_row_count(Some(row_count));
    Ok(RecordBatch::try_new_with_options(schema.clone(), columns.collect(), &options)?)
}

pub fn timestamps(field: &Field, ms: impl Iterator<Item = i64>) -> ArrayRef {
    let micros = ms.map(|ms| TIMES_MS.contains(&ms).then(|| ms * 1_000));
    Arc::new(TimestampMicrosecondArray::from_iter(micros).with_data_type(field.data_type().clone()))
}

pub fn texts<'a>(values: impl Iterator<Item = Option<&'a [u8]>>) -> ArrayRef {
    Arc::new(StringArray::from_iter(values.map(|bytes| bytes.map(text))))
}

/// Bytes that PostgreSQL's text can't hold are written like its `bytea`.
fn text(bytes: &[u8]) -> Cow<'_, str> {
    if let Some(text) = str::from_utf8(bytes).ok().filter(|_| !bytes.contains(&0)) {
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
        return Some(json.trim_ascii().into());
    }
    event.error()?;
    Some(Value::from(text(event.data().or(event.record.value)?)).to_string().into())
}
