//! The table function `state(TOPIC [, TIME])`: for each key, what `quipu state --at` gives.

use std::collections::{BTreeMap, BTreeSet};
use std::pin::pin;
use std::sync::Arc;

use async_trait::async_trait;
use datafusion::arrow::array::{ArrayRef, Int32Array, Int64Array, LargeStringArray, RecordBatch};
use datafusion::arrow::datatypes::SchemaRef;
use datafusion::catalog::{Session, TableFunctionArgs, TableFunctionImpl, TableProvider};
use datafusion::common::{Result as PlanResult, ScalarValue, plan_err, project_schema};
use datafusion::execution::TaskContext;
use datafusion::execution::memory_pool::{MemoryConsumer, MemoryReservation};
use datafusion::logical_expr::{Expr, TableProviderFilterPushDown, TableType};
use datafusion::physical_plan::ExecutionPlan;
use futures::{Stream, StreamExt, TryFutureExt, TryStreamExt, stream};
use quipu_cel::Fold;
use serde_json::Value;

use super::{Rows, Scan, Snapshot, columns, reader};
use crate::error::{Result, SqlState};
use crate::functions::parsing::with_seconds;

const COLUMNS: [&str; 5] = ["partition", "offset", "timestamp", "key", "data"];
const BATCH_ROWS: usize = 1_024;

#[derive(Debug)]
pub struct StateFunction(pub Arc<Snapshot>);

#[derive(Debug)]
struct StateTable {
    snapshot: Arc<Snapshot>,
    topic: String,
    at_ms: i64,
    schema: SchemaRef,
}

#[derive(Default)]
struct State {
    json: Value,
    /// Of the last event that was applied.
    offset: u64,
    timestamp_ms: i64,
    /// A later event has come, after which none is applied.
    is_final: bool,
    /// Its memory when it was last measured, and the size of the events since.
    bytes: usize,
    applied_bytes: usize,
}

impl TableFunctionImpl for StateFunction {
    fn call_with_args(&self, args: TableFunctionArgs) -> PlanResult<Arc<dyn TableProvider>> {
        let (topic, at_ms) = match args.exprs() {
            [Expr::Literal(topic, _)] => (topic, i64::MAX),
            [Expr::Literal(topic, _), Expr::Literal(at, _)] if !at.data_type().is_numeric() => {
                let text = at.try_as_str().flatten();
                let at = text.map_or(at.clone(), |text| with_seconds(text).into());
                match at.cast_to(&columns::timestamp_type(&self.0.time_zone))? {
                    ScalarValue::TimestampMicrosecond(Some(at), _) => (topic, at.div_euclid(1_000)),
                    _ => (topic, i64::MIN),
                }
            }
            _ => return plan_err!("write state('TOPIC') or state('TOPIC', 'TIME')"),
        };
        let all = columns::schema(&self.0.time_zone);
        let indexes = Vec::from_iter(COLUMNS.iter().flat_map(|name| all.index_of(name)));
        let schema = Arc::new(all.project(&indexes)?);
        Ok(Arc::new(StateTable {
            snapshot: self.0.clone(),
            topic: topic.to_string(),
            at_ms,
            schema,
        }))
    }
}

#[async_trait]
impl TableProvider for StateTable {
    fn schema(&self) -> SchemaRef {
        self.schema.clone()
    }

    fn table_type(&self) -> TableType {
        TableType::Temporary
    }

    /// Any other condition would keep events from the states.
    fn supports_filters_pushdown(
        &self,
        filters: &[&Expr],
    ) -> PlanResult<Vec<TableProviderFilterPushDown>> {
        let support = |filter: &&Expr| match filter
            .column_refs()
            .iter()
            .all(|it| matches!(it.name(), "key" | "partition"))
        {
            true => TableProviderFilterPushDown::Inexact,
            false => TableProviderFilterPushDown::Unsupported,
        };
        Ok(filters.iter().map(support).collect())
    }

    async fn scan(
        &self,
        session: &dyn Session,
        projection: Option<&Vec<usize>>,
        filters: &[Expr],
        _limit: Option<usize>,
    ) -> PlanResult<Arc<dyn ExecutionPlan>> {
        let (rows, schema) =
            (Rows::States { at_ms: self.at_ms }, project_schema(&self.schema, projection)?);
        Ok(Scan::plan(session, &self.snapshot, &self.topic, filters, rows, schema).await?)
    }
}

pub fn batches(
    scan: Arc<Scan>,
    partition: u32,
    at_ms: i64,
    task: &TaskContext,
) -> impl Stream<Item = Result<RecordBatch>> + use<> {
    let memory = MemoryConsumer::new("state").register(task.memory_pool());
    let folded = async move {
        let mut states = fold(&scan, partition, at_ms, &memory).await?;
        states.retain(|_, state| !state.json.is_null());
        Ok(stream::iter(states).chunks(BATCH_ROWS).map(move |states| {
            memory.shrink(states.iter().map(|(_, state)| state.bytes).sum());
            batch(&scan.schema, partition, &states)
        }))
    };
    folded.try_flatten_stream()
}

async fn fold(
    scan: &Arc<Scan>,
    partition: u32,
    at_ms: i64,
    memory: &MemoryReservation,
) -> Result<BTreeMap<Vec<u8>, State>> {
    let (mut states, mut bytes) = (BTreeMap::<_, State>::new(), 0);
    let mut pages = pin!(reader::pages(scan.clone(), partition, scan.offsets_in(partition)));
    while let Some(page) = pages.try_next().await? {
        let records = page.records(scan)?;
        let reader = scan.event_reader(&records).await?;
        for event in records.into_iter().map(|record| reader.event_of_view(partition, record)) {
            let Some(key) = event.record.key else { continue };
            let state = states.entry(key.to_vec()).or_default();
            state.is_final |= event.time_ms() > at_ms;
            if !state.is_final {
                (state.offset, state.timestamp_ms) =
                    (event.record.offset, event.record.timestamp_ms);
                let applied = Fold::default().apply(&mut state.json, &event, &mut BTreeSet::new());
                if let Some(why) = applied.map_err(|error| SqlState::DATA_EXCEPTION.error(error))? {
                    scan.snapshot.warning.note(&scan.topic, partition, state.offset, why);
                }
                state.applied_bytes += event.record.size_bytes();
            }
            // Measuring a large state after each event would take quadratic time.
            if 16 * state.applied_bytes >= state.bytes {
                let measured = key.len() + 2 * size_of::<State>() + heap_bytes(&state.json);
                bytes = bytes + measured - state.bytes;
                (state.bytes, state.applied_bytes) = (measured, 0);
            }
        }
        memory.try_resize(bytes)?;
    }
    Ok(states)
}

fn heap_bytes(json: &Value) -> usize {
    let inner = |value| 2 * size_of::<Value>() + heap_bytes(value);
    match json {
        Value::String(text) => text.len(),
        Value::Array(elements) => elements.iter().map(inner).sum(),
        Value::Object(fields) => fields.iter().map(|(name, value)| name.len() + inner(value)).sum(),
        _ => 0,
    }
}

fn batch(schema: &SchemaRef, partition: u32, states: &[(Vec<u8>, State)]) -> Result<RecordBatch> {
    let each = || states.iter().map(|(_, state)| state);
    let columns = schema.fields().iter().map(|field| -> ArrayRef {
        match field.name().as_str() {
            "partition" => Arc::new(Int32Array::from_value(partition.cast_signed(), states.len())),
            "offset" => Arc::new(Int64Array::from_iter(each().map(|it| it.offset.cast_signed()))),
            "timestamp" => columns::timestamps(field, each().map(|it| it.timestamp_ms)),
            "key" => columns::texts(states.iter().map(|(key, _)| Some(&key[..]))),
            _ => Arc::new(LargeStringArray::from_iter_values(each().map(|it| it.json.to_string()))),
        }
    });
    columns::batch(schema, states.len(), columns)
}
