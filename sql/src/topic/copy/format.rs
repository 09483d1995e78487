//! Writes and reads one Parquet file of the copy, without I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use anyhow::{Context, Result, ensure};
use bytes::buf::Reader;
use bytes::{Buf, Bytes};
use datafusion::arrow::array::{AsArray, LargeStringArray, RecordBatch};
use datafusion::arrow::compute::cast;
use datafusion::arrow::datatypes::{Field, Schema, SchemaRef, TimestampMicrosecondType};
use datafusion::parquet::arrow::arrow_reader::{
    ArrowReaderMetadata, ArrowReaderOptions, ParquetRecordBatchReaderBuilder,
};
use datafusion::parquet::arrow::arrow_writer::ArrowWriterOptions;
use datafusion::parquet::arrow::{ArrowWriter, ProjectionMask};
use datafusion::parquet::basic::{Compression, Encoding, ZstdLevel};
use datafusion::parquet::errors::{ParquetError, Result as ParquetResult};
use datafusion::parquet::file::metadata::{ColumnChunkMetaData, KeyValue, ParquetMetaDataReader};
use datafusion::parquet::file::properties::{EnabledStatistics, WriterProperties};
use datafusion::parquet::file::reader::{ChunkReader, Length};
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::json;
use crate::topic::fields::{self, DATA, FLOAT, FieldColumn, INT, TEXT};

const TIMESTAMP: &str = "timestamp";
const GROUPS_KEY: &str = "quipu.groups";
/// A row group ends with the page that reaches one of these. A query skips whole groups.
const GROUP_ROWS: usize = 32_768;
const GROUP_BYTES: usize = 16 << 20;
/// Also the rows of a page, which a query decompresses whole or not at all.
const BATCH_ROWS: usize = 8_192;
/// Of a file's first page, the events that decide which fields get columns.
const SAMPLE_ROWS: usize = 256;
const FIELDS_MAX: usize = 32;
const FIELD_NAME_BYTES_MAX: usize = 100;
/// Parquet ends with the length of its metadata and a magic number.
const TRAILER_BYTES: usize = 8;

/// What the file says of a row group besides Parquet's metadata.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Group {
    pub offsets: Range<u64>,
    pub timestamps_ms: RangeInclusive<i64>,
    /// The first event that could not be read: its offset, and why.
    pub warning: Option<(u64, String)>,
    /// By column: the values that are not NULL.
    counts: Vec<usize>,
    /// By column: the CRC-32C of its chunk.
    checksums: Vec<u32>,
}

/// The rows of consecutive offsets, with the columns of a topic's table.
pub struct Page {
    pub rows: RecordBatch,
    pub offsets: Range<u64>,
    pub timestamps_ms: RangeInclusive<i64>,
    pub warning: Option<(u64, String)>,
}

pub struct Writer {
    parquet: ArrowWriter<Vec<u8>>,
    schema: SchemaRef,
    groups: Vec<Group>,
    /// Of the last group, before compression; 0 once it is complete.
    group_bytes: usize,
}

pub struct Written {
    pub bytes: Bytes,
    pub timestamps_ms: RangeInclusive<i64>,
    pub footer: Range<u64>,
    pub footer_checksum: u32,
}

pub struct Footer {
    metadata: ArrowReaderMetadata,
    pub groups: Vec<Group>,
}

/// Some column chunks of a file, by their positions.
struct Chunks(BTreeMap<u64, Bytes>);

impl Writer {
    /// The `first` rows decide which fields get columns.
    pub fn new(first: &RecordBatch) -> Result<Self> {
        let data = first.column_by_name(DATA).context("a table has data")?;
        let own = first.schema_ref().fields().iter().map(|field| Field::clone(field));
        let added = columns_for(data.as_string()).into_iter().filter_map(|it| fields::field(&it));
        let schema = Arc::new(Schema::new(Vec::from_iter(own.chain(added))));
        let mut properties = WriterProperties::builder()
            .set_compression(Compression::ZSTD(ZstdLevel::default()))
            .set_max_row_group_row_count(None)
            .set_data_page_row_count_limit(BATCH_ROWS)
            .set_offset_index_disabled(true)
            .set_statistics_enabled(EnabledStatistics::None)
            .set_column_statistics_enabled(TIMESTAMP.into(), EnabledStatistics::Chunk);
        for name in schema.fields().iter().map(|field| field.name().as_str()) {
            let is_ascending = matches!(name, "offset" | TIMESTAMP);
            if is_ascending || matches!(name, "id" | "headers" | DATA) || name.starts_with(FLOAT) {
                properties = properties.set_column_dictionary_enabled(name.into(), false);
            }
            if is_ascending {
                properties =
                    properties.set_column_encoding(name.into(), Encoding::DELTA_BINARY_PACKED);
            }
        }
        let options = ArrowWriterOptions::new().with_properties(properties.build());
        let options = options.with_skip_arrow_metadata(true);
        let parquet = ArrowWriter::try_new_with_options(Vec::new(), schema.clone(), options)?;
        Ok(Self { parquet, schema, groups: Vec::new(), group_bytes: 0 })
    }

    pub fn push(&mut self, Page { rows, offsets, timestamps_ms, warning }: Page) -> Result<()> {
        let mut arrays = rows.columns().to_vec();
        let data = rows.column_by_name(DATA).context("a table has data")?.as_string();
        let mut text = 0;
        for field in &self.schema.fields()[arrays.len()..] {
            if let Some(FieldColumn::Text { name }) = FieldColumn::of(field.name()) {
                text = arrays.len();
                arrays.push(Arc::new(json::field_texts(data, name)));
            } else {
                // A query's cast, with NULL where that would fail.
                arrays.push(cast(&arrays[text], field.data_type())?);
            }
        }
        let batch = RecordBatch::try_new(self.schema.clone(), arrays)?;
        if self.group_bytes == 0 {
            let start = self.groups.last().map_or(offsets.start, |last| last.offsets.end);
            self.groups.push(Group {
                offsets: start..start,
                timestamps_ms: timestamps_ms.clone(),
                warning: None,
                counts: vec![0; batch.num_columns()],
                checksums: Vec::new(),
            });
        }
        let group = self.groups.last_mut().expect("one was just added");
        group.offsets.end = offsets.end;
        group.timestamps_ms = hull(group.timestamps_ms.clone(), timestamps_ms);
        group.warning = group.warning.take().or(warning);
        for (count, array) in group.counts.iter_mut().zip(batch.columns()) {
            *count += array.len() - array.null_count();
            self.group_bytes += array.to_data().get_slice_memory_size()?;
        }
        self.parquet.write(&batch)?;
        if self.parquet.in_progress_rows() >= GROUP_ROWS || self.group_bytes >= GROUP_BYTES {
            self.parquet.flush()?;
            self.group_bytes = 0;
        }
        Ok(())
    }

    /// Of the complete row groups.
    pub fn size_bytes(&self) -> usize {
        self.parquet.bytes_written()
    }

    pub fn finish(mut self) -> Result<Written> {
        self.parquet.flush()?;
        self.parquet.sync()?;
        for (group, stored) in self.groups.iter_mut().zip(self.parquet.flushed_row_groups()) {
            for Range { start, end } in stored.columns().iter().map(range_of) {
                let chunk = &self.parquet.inner()[start.try_into()?..end.try_into()?];
                group.checksums.push(crc32c::crc32c(chunk));
            }
        }
        let groups = serde_json::to_string(&self.groups)?;
        self.parquet.append_key_value_metadata(KeyValue::new(GROUPS_KEY.into(), groups));
        let start = self.parquet.bytes_written();
        let bytes = Bytes::from(self.parquet.into_inner()?);
        let end = bytes.len() - TRAILER_BYTES;
        let timestamps_ms = self.groups.into_iter().map(|it| it.timestamps_ms).reduce(hull);
        Ok(Written {
            timestamps_ms: timestamps_ms.context("a file has rows")?,
            footer: start as u64..end as u64,
            footer_checksum: crc32c::crc32c(&bytes[start..end]),
            bytes,
        })
    }
}

/// The columns for the commonest fields that are no objects or arrays, each text before its types.
fn columns_for(data: &LargeStringArray) -> Vec<String> {
    let sample = data.iter().step_by(data.iter().len().div_ceil(SAMPLE_ROWS).max(1)).flatten();
    let mut values = BTreeMap::<String, Vec<&str>>::new();
    for json in sample {
        let object: BTreeMap<String, &RawValue> = serde_json::from_str(json).unwrap_or_default();
        for (name, value) in object {
            if name.len() <= FIELD_NAME_BYTES_MAX && !value.get().starts_with(['{', '[']) {
                values.entry(name).or_default().push(value.get().trim_matches('"'));
            }
        }
    }
    let mut values = Vec::from_iter(values);
    values.sort_by_key(|(_, values)| std::cmp::Reverse(values.len()));
    let each = values.into_iter().take(FIELDS_MAX).flat_map(|(name, mut values)| {
        values.retain(|it| *it != "null");
        let is_usual =
            |is: fn(&str) -> bool| 2 * values.iter().filter(|it| is(it)).count() > values.len();
        let float = is_usual(|it| it.parse::<f64>().is_ok()).then_some(FLOAT);
        let int = is_usual(|it| it.parse::<i32>().is_ok()).then_some(INT);
        [Some(TEXT), float, int].into_iter().flatten().map(move |kind| format!("{kind}{name}"))
    });
    each.collect()
}

fn hull(one: RangeInclusive<i64>, other: RangeInclusive<i64>) -> RangeInclusive<i64> {
    *one.start().min(other.start())..=*one.end().max(other.end())
}

fn range_of(chunk: &ColumnChunkMetaData) -> Range<u64> {
    let (start, length) = chunk.byte_range();
    start..start + length
}

impl Footer {
    pub fn decode(bytes: &[u8], checksum: u32) -> Result<Self> {
        ensure!(crc32c::crc32c(bytes) == checksum, "its metadata is damaged");
        let metadata = ParquetMetaDataReader::decode_metadata(bytes)?;
        let mut pairs = metadata.file_metadata().key_value_metadata().into_iter().flatten();
        let groups = pairs.find(|it| it.key == GROUPS_KEY).and_then(|it| it.value.as_ref());
        let groups = serde_json::from_str(groups.context("it is no file of the copy")?)?;
        let metadata = ArrowReaderMetadata::try_new(Arc::new(metadata), ArrowReaderOptions::new())?;
        Ok(Self { metadata, groups })
    }

    /// The stored columns from which [`fields::derive`] makes these, and their places in the file.
    pub fn chunks<'a>(
        &self,
        group: usize,
        columns: impl Iterator<Item = &'a str>,
    ) -> Vec<(usize, Range<u64>)> {
        let index = |name: &str| self.metadata.schema().index_of(name).ok();
        let text = |name: &str| index(&format!("{TEXT}{name}")).or_else(|| index(DATA));
        let count = |index: Option<usize>| index.map(|it| self.groups[group].counts[it]);
        let needed = columns.filter_map(|column| match FieldColumn::of(column) {
            Some(FieldColumn::Rest { name, typed }) if count(index(typed)) == count(text(name)) => {
                index(typed)
            }
            Some(FieldColumn::Text { name } | FieldColumn::Rest { name, .. }) => text(name),
            Some(FieldColumn::Typed { .. }) | None => index(column),
        });
        let stored = self.metadata.metadata().row_group(group);
        BTreeSet::from_iter(needed)
            .into_iter()
            .map(|it| (it, range_of(stored.column(it))))
            .collect()
    }

    /// Decodes the [`Footer::chunks`] of a group. If they have the timestamps, it skips the rows
    /// before the first and after the last one within `timestamps_ms`.
    pub fn rows(
        &self,
        group: usize,
        chunks: Vec<(usize, Bytes)>,
        timestamps_ms: &RangeInclusive<i64>,
    ) -> Result<Vec<RecordBatch>> {
        let stored = self.metadata.metadata().row_group(group);
        let columns = Vec::from_iter(chunks.iter().map(|(column, _)| *column));
        let mut by_position = BTreeMap::new();
        for (column, bytes) in chunks {
            let is_whole = crc32c::crc32c(&bytes) == self.groups[group].checksums[column];
            ensure!(is_whole, "a column is damaged");
            by_position.insert(range_of(stored.column(column)).start, bytes);
        }
        let reader = |columns: &[usize]| {
            let mask = ProjectionMask::leaves(self.metadata.parquet_schema(), columns.to_vec());
            let chunks = Chunks(by_position.clone());
            ParquetRecordBatchReaderBuilder::new_with_metadata(chunks, self.metadata.clone())
                .with_row_groups(vec![group])
                .with_projection(mask)
                .with_batch_size(BATCH_ROWS)
        };
        let mut rows = reader(&columns);
        let own = &self.groups[group].timestamps_ms;
        if !(timestamps_ms.contains(own.start()) && timestamps_ms.contains(own.end()))
            && let Ok(column) = self.metadata.schema().index_of(TIMESTAMP)
            && columns.contains(&column)
        {
            let timestamps: Vec<_> = reader(&[column]).build()?.collect::<Result<_, _>>()?;
            let Some(wanted) = span_of(&timestamps, timestamps_ms) else { return Ok(Vec::new()) };
            rows = rows.with_offset(wanted.start).with_limit(wanted.len());
        }
        Ok(rows.build()?.collect::<Result<_, _>>()?)
    }
}

/// The rows from the first to the last whose timestamp is within `wanted_ms`.
fn span_of(timestamps: &[RecordBatch], wanted_ms: &RangeInclusive<i64>) -> Option<Range<usize>> {
    let wanted = wanted_ms.start().saturating_mul(1_000)..=wanted_ms.end().saturating_mul(1_000);
    let columns =
        timestamps.iter().map(|it| it.column(0).as_primitive::<TimestampMicrosecondType>());
    let rows = columns.flat_map(|column| column.iter()).enumerate();
    let mut within = rows.filter(|(_, time)| time.is_some_and(|it| wanted.contains(&it)));
    let (first, _) = within.next()?;
    Some(first..within.last().map_or(first, |(last, _)| last) + 1)
}

impl Chunks {
    /// The rest of the chunk that has this position, if that is at least `length` bytes.
    fn from(&self, position: u64, length: usize) -> ParquetResult<Bytes> {
        let found = self.0.range(..=position).next_back().and_then(|(start, bytes)| {
            let skipped = usize::try_from(position - start).ok()?;
            (skipped.checked_add(length)? <= bytes.len()).then(|| bytes.slice(skipped..))
        });
        found.ok_or_else(|| ParquetError::EOF(format!("no chunk has the position {position}")))
    }
}

impl Length for Chunks {
    fn len(&self) -> u64 {
        self.0.last_key_value().map_or(0, |(start, bytes)| start + bytes.len() as u64)
    }
}

impl ChunkReader for Chunks {
    type T = Reader<Bytes>;

    fn get_read(&self, start: u64) -> ParquetResult<Self::T> {
        Ok(self.from(start, 0)?.reader())
    }

    fn get_bytes(&self, start: u64, length: usize) -> ParquetResult<Bytes> {
        Ok(self.from(start, length)?.slice(..length))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topic::columns;

    fn written(values: &[&str]) -> Result<(Bytes, Footer)> {
        let data = values.iter().map(|value| format!(r#"{{"a":{value}}}"#));
        let data = Arc::new(LargeStringArray::from_iter_values(data));
        written_rows(RecordBatch::try_from_iter([(DATA, data as _)])?)
    }

    fn written_rows(rows: RecordBatch) -> Result<(Bytes, Footer)> {
        let mut writer = Writer::new(&rows)?;
        writer.push(Page { rows, offsets: 5..9, timestamps_ms: 1..=9, warning: None })?;
        let Written { bytes, footer, footer_checksum, .. } = writer.finish()?;
        let footer = &bytes[footer.start.try_into()?..footer.end.try_into()?];
        let footer = Footer::decode(footer, footer_checksum)?;
        Ok((bytes, footer))
    }

    fn chunks(file: &[u8], footer: &Footer, columns: [&str; 2]) -> Result<Vec<(usize, Bytes)>> {
        let mut chunks = Vec::new();
        for (column, Range { start, end }) in footer.chunks(0, columns.into_iter()) {
            chunks
                .push((column, Bytes::copy_from_slice(&file[start.try_into()?..end.try_into()?])));
        }
        Ok(chunks)
    }

    fn read(file: &[u8], footer: &Footer, columns: [&str; 2]) -> Result<Vec<String>> {
        let schema = footer.rows(0, chunks(file, footer, columns)?, &(1..=9))?[0].schema();
        Ok(schema.fields().iter().map(|field| field.name().clone()).collect())
    }

    #[test]
    fn texts_are_read_only_for_the_values_that_a_typed_column_lacks() -> Result<()> {
        let (file, footer) = written(&["1", "2", "2.5", "null"])?;
        assert_eq!(read(&file, &footer, ["float:a", "rest:float:a"])?, ["float:a"]);
        assert_eq!(read(&file, &footer, ["int:a", "rest:int:a"])?, ["text:a", "int:a"]);
        assert_eq!(read(&file, &footer, ["int:b", "rest:int:b"])?, [DATA]);
        Ok(())
    }

    #[test]
    fn a_range_of_time_decodes_the_rows_from_its_first_to_its_last() -> Result<()> {
        let field = Field::new(TIMESTAMP, columns::timestamp_type(&Arc::from("UTC")), true);
        let times = columns::timestamps(&field, [1, 4, 9, i64::MIN, 5, 2].into_iter());
        let data = Arc::new(LargeStringArray::from_iter_values(["a", "b", "c", "d", "e", "f"]));
        let rows = RecordBatch::try_from_iter([(TIMESTAMP, times), (DATA, data as _)])?;
        let (file, footer) = written_rows(rows)?;
        let decoded = |timestamps_ms| {
            let rows =
                footer.rows(0, chunks(&file, &footer, [TIMESTAMP, DATA])?, &timestamps_ms)?;
            let data = rows.iter().flat_map(|it| it.column(1).as_string::<i32>().iter().flatten());
            anyhow::Ok(String::from_iter(data))
        };
        assert_eq!(decoded(4..=5)?, "bcde");
        assert_eq!(decoded(9..=i64::MAX)?, "c");
        assert_eq!(decoded(6..=8)?, "");
        assert_eq!(decoded(i64::MIN..=i64::MAX)?, "abcdef");
        Ok(())
    }

    #[test]
    fn a_changed_bit_is_an_error() -> Result<()> {
        let (file, footer) = written(&["1", "2"])?;
        for position in footer.chunks(0, ["float:a"].into_iter()).remove(0).1 {
            let mut damaged = file.to_vec();
            damaged[usize::try_from(position)?] ^= 1;
            assert!(read(&damaged, &footer, ["float:a", "rest:float:a"]).is_err());
        }
        Ok(())
    }
}
