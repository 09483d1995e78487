//! A result's columns with PostgreSQL's names and types, and its rows in PostgreSQL's formats.

use std::sync::Arc;

use arrow_pg::datatypes::{field_into_pg_type, into_pg_type};
use arrow_pg::encoder::encode_value;
use datafusion::arrow::array::{ArrayRef, AsArray, RecordBatch, RecordBatchOptions, StringArray};
use datafusion::arrow::compute::{CastOptions, cast_with_options};
use datafusion::arrow::datatypes::{
    DataType, Field, FieldRef, IntervalUnit, Schema, SchemaRef, TimeUnit,
};
use datafusion::arrow::util::display::FormatOptions;
use datafusion::execution::SendableRecordBatchStream;
use datafusion::logical_expr::LogicalPlan;
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use futures::StreamExt;
use pgwire::api::Type;
use pgwire::api::portal::Format;
use pgwire::api::results::{DataRowEncoder, FieldFormat, FieldInfo};
use pgwire::messages::data::DataRow;

use crate::dialect;
use crate::error::{Result, SqlState};
use crate::functions::intervals;
use crate::json::JSON;
use crate::spelling::{binary, spelled};

const CAST: CastOptions<'_> = CastOptions { safe: false, format_options: FormatOptions::new() };

pub fn schema(plan: &LogicalPlan) -> SchemaRef {
    if explains(plan) {
        return Arc::new(Schema::new(vec![Field::new("QUERY PLAN", DataType::Utf8, true)]));
    }
    Arc::new(Schema::new(Vec::from_iter(plan.schema().fields().iter().map(column))))
}

/// Converts the batches of `plan` to its [`schema`].
pub fn of_plan(
    plan: &LogicalPlan,
    batches: SendableRecordBatchStream,
) -> SendableRecordBatchStream {
    let (schema, explains) = (schema(plan), explains(plan));
    Box::pin(RecordBatchStreamAdapter::new(
        schema.clone(),
        batches.map(move |batch| {
            let batch = batch?;
            if explains {
                let lines =
                    batch.column(1).as_string::<i32>().iter().flatten().flat_map(str::lines);
                return Ok(RecordBatch::try_new(
                    schema.clone(),
                    vec![Arc::new(StringArray::from(Vec::from_iter(lines)))],
                )?);
            }
            let pairs = batch.columns().iter().zip(schema.fields());
            let columns = pairs.map(|(array, field)| converted(array, field.data_type()));
            let options = RecordBatchOptions::new().with_row_count(Some(batch.num_rows()));
            let columns = columns.collect::<Result<_, _>>()?;
            Ok(RecordBatch::try_new_with_options(schema.clone(), columns, &options)?)
        }),
    ))
}

pub fn pg_type(field: &FieldRef) -> Type {
    match field.data_type() {
        &JSON => Type::JSON,
        _ => field_into_pg_type(&column(field)).unwrap_or(Type::TEXT),
    }
}

pub fn fields(schema: &Schema, format: &Format) -> Result<Arc<Vec<FieldInfo>>> {
    if matches!(format, Format::Individual(codes) if codes.len() != schema.fields().len()) {
        return Err(SqlState::PROTOCOL_VIOLATION.error("the numbers of formats and columns differ"));
    }
    let info = |(index, field): (usize, &FieldRef)| {
        FieldInfo::new(field.name().clone(), None, None, pg_type(field), format.format_for(index))
            .with_type_size(-1)
    };
    Ok(Arc::new(schema.fields().iter().enumerate().map(info).collect()))
}

pub fn encode(batch: &RecordBatch, fields: &Arc<Vec<FieldInfo>>) -> Result<Vec<DataRow>> {
    let mut columns = Vec::new();
    for ((array, info), field) in
        batch.columns().iter().zip(fields.iter()).zip(batch.schema_ref().fields())
    {
        let (array, pg_type) = match info.format() {
            FieldFormat::Text if let Some(it) = spelled(array)? => {
                (Arc::new(it) as ArrayRef, Type::TEXT)
            }
            FieldFormat::Binary if let Some(it) = binary(array)? => {
                (Arc::new(it) as _, Type::BYTEA)
            }
            _ => (array.clone(), info.datatype().clone()),
        };
        columns.push((
            field.as_ref().clone().with_data_type(array.data_type().clone()),
            FieldInfo::new(info.name().into(), None, None, pg_type, info.format()),
            array,
        ));
    }
    let mut encoder =
        DataRowEncoder::new(Arc::new(columns.iter().map(|it| it.1.clone()).collect()));
    let rows = (0..batch.num_rows()).map(|row| {
        for (field, info, array) in &columns {
            match array.is_null(row) {
                // `arrow-pg` would write a null interval as zero.
                true => encoder.encode_field(&None::<i8>)?,
                false => encode_value(&mut encoder, array, row, field, info)?,
            }
        }
        Ok(encoder.take_row())
    });
    rows.collect()
}

/// The rows of a batch as text, where `None` is NULL.
pub fn texts(batch: &RecordBatch) -> Result<Vec<Vec<Option<String>>>> {
    let values = |row: DataRow| {
        let mut rest = &row.data[..];
        Vec::from_iter(std::iter::from_fn(|| {
            let length = i32::from_be_bytes(rest.split_off(..4)?.try_into().ok()?);
            let value = usize::try_from(length).ok().and_then(|length| rest.split_off(..length));
            Some(value.map(|value| String::from_utf8_lossy(value).into_owned()))
        }))
    };
    let fields = fields(batch.schema_ref(), &Format::UnifiedText)?;
    Ok(encode(batch, &fields)?.into_iter().map(values).collect())
}

pub fn text_column(array: &ArrayRef) -> Result<StringArray> {
    let field = column(&Arc::new(Field::new("", array.data_type().clone(), true)));
    let array = converted(array, field.data_type())?;
    let batch = RecordBatch::try_new(Arc::new(Schema::new([field])), vec![array])?;
    Ok(texts(&batch)?.into_iter().flatten().collect())
}

fn converted(array: &ArrayRef, to: &DataType) -> Result<ArrayRef> {
    if let (DataType::List(_), DataType::Utf8) = (array.data_type(), to)
        && let Some(texts) = spelled(array)?
    {
        return Ok(Arc::new(texts));
    }
    let converted = cast_with_options(array, to, &CAST)?;
    Ok(match array.data_type() {
        DataType::Duration(_) => Arc::new(intervals::with_days(&converted)),
        _ => converted,
    })
}

fn explains(plan: &LogicalPlan) -> bool {
    matches!(plan, LogicalPlan::Explain(_) | LogicalPlan::Analyze(_))
}

fn column(field: &FieldRef) -> FieldRef {
    let data_type = match field.data_type() {
        DataType::List(item) if let DataType::Timestamp(_, zone) = item.data_type() => {
            DataType::new_list(DataType::Timestamp(TimeUnit::Microsecond, zone.clone()), true)
        }
        DataType::Time64(_) => DataType::Time64(TimeUnit::Microsecond),
        DataType::Int8 => DataType::Int16,
        DataType::UInt64 => DataType::Int64,
        // Spark reads no nanoseconds from Parquet, either.
        DataType::Timestamp(_, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
        DataType::Duration(_) => DataType::Interval(IntervalUnit::MonthDayNano),
        other if other.is_null() || into_pg_type(other).is_err() => DataType::Utf8,
        other => other.clone(),
    };
    let column = Field::new(dialect::column_name(field.name()), data_type, true);
    Arc::new(column.with_metadata(field.metadata().clone()))
}
