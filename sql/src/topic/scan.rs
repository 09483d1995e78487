//! The operator that reads a topic. It holds a few pages at a time, whatever the topic's size.

use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion::catalog::Session;
use datafusion::common::stats::Precision;
use datafusion::common::tree_node::TreeNodeRecursion;
use datafusion::common::{Result as PlanResult, Statistics};
use datafusion::datasource::source::{DataSource, DataSourceExec};
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::logical_expr::Expr;
use datafusion::physical_expr::projection::ProjectionExprs;
use datafusion::physical_expr::{EquivalenceProperties, PhysicalExpr};
use datafusion::physical_plan::metrics::{ExecutionPlanMetricsSet, MetricBuilder};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::{DisplayFormatType, ExecutionPlan, Partitioning};
use futures::stream::BoxStream;
use futures::{StreamExt, TryStreamExt, stream};
use quipu_client::{EventReader, RecordView};

use super::copy::CopyScan;
use super::fields::{self, DATA, FieldColumn};
use super::{Pushdown, Snapshot, columns, mapping_of, reader, state};
use crate::error::Result;
use crate::{json, limits};

#[derive(Debug)]
pub struct Scan {
    pub snapshot: Arc<Snapshot>,
    pub topic: String,
    /// By partition.
    pub offsets: Vec<Range<u64>>,
    pub pushdown: Pushdown,
    pub schema: SchemaRef,
    rows: Rows,
    /// The columns that records give, from which those of fields are made.
    record_schema: SchemaRef,
    copy: Option<Arc<CopyScan>>,
    /// The streams that share the partitions.
    stream_count: usize,
    metrics: ExecutionPlanMetricsSet,
}

#[derive(Debug, Clone, Copy)]
pub enum Rows {
    Events,
    States { at_ms: i64 },
}

#[derive(Debug)]
struct Source(Arc<Scan>);

impl Scan {
    pub async fn plan(
        session: &dyn Session,
        snapshot: &Arc<Snapshot>,
        name: &str,
        filters: &[Expr],
        rows: Rows,
        schema: SchemaRef,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        let topic = snapshot.topic(name).await?;
        let pushdown = Pushdown::new(&topic, if snapshot.pushes_down { filters } else { &[] });
        let metrics = ExecutionPlanMetricsSet::new();
        let copied_rows = || MetricBuilder::new(&metrics).global_counter("copied_rows");
        let copy = match rows {
            Rows::Events => {
                CopyScan::plan(session, (snapshot, &topic), (&pushdown, &schema), copied_rows)
            }
            Rows::States { .. } => None,
        };
        Ok(DataSourceExec::from_data_source(Source(Arc::new(Self {
            snapshot: snapshot.clone(),
            topic: name.into(),
            offsets: topic.offsets(&snapshot.client).await?.clone(),
            stream_count: pushdown.partitions.len().clamp(1, session.config().target_partitions()),
            pushdown,
            record_schema: record_schema(&schema),
            schema,
            rows,
            copy,
            metrics,
        }))))
    }

    pub fn offsets_in(&self, partition: u32) -> Range<u64> {
        let (stored, wanted) = (&self.offsets[partition as usize], &self.pushdown.offsets);
        stored.start.max(wanted.start)..stored.end.min(wanted.end)
    }

    /// Reads by the settings that the topic had for this statement, as its copy is chosen by them.
    pub async fn event_reader(&self, records: &[RecordView<'_>]) -> Result<EventReader> {
        let topic = self.snapshot.topic(&self.topic).await?;
        let reader = self.snapshot.client.view_reader(&self.topic, records).await?;
        Ok(reader.with_mapping(mapping_of(&topic.description)))
    }

    /// Reads from the log.
    pub fn events(
        self: Arc<Self>,
        partition: u32,
        offsets: Range<u64>,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let pages = reader::pages(self.clone(), partition, offsets);
        pages.and_then(move |page| self.clone().batch(page)).boxed()
    }

    fn read(
        self: Arc<Self>,
        partition: u32,
        task: &TaskContext,
    ) -> BoxStream<'static, Result<RecordBatch>> {
        let offsets = self.offsets_in(partition);
        match (self.rows, self.copy.clone()) {
            (Rows::States { at_ms }, _) => state::batches(self, partition, at_ms, task).boxed(),
            (Rows::Events, Some(copy)) => copy.read(self, partition, offsets),
            (Rows::Events, None) => self.events(partition, offsets),
        }
    }

    async fn batch(self: Arc<Self>, page: reader::Page) -> Result<RecordBatch> {
        let records = page.records(&self)?;
        let names = self.record_schema.fields().iter().map(|field| field.name().as_str());
        let (of_log, others): (Vec<_>, Vec<_>) = names.partition(|it| columns::OF_LOG.contains(it));
        let mut infos = Vec::new();
        if !of_log.is_empty() {
            let offsets = Vec::from_iter(records.iter().map(|record| record.offset));
            let described =
                self.snapshot.client.describe_offsets((&self.topic, page.partition), &offsets);
            infos = described.await?;
        }
        let reader = match others.iter().all(|name| columns::OF_RECORD.contains(name)) {
            true => EventReader::default(),
            false => self.event_reader(&records).await?,
        };
        let mut rows = columns::Builder::new(&self.record_schema, &records, &infos);
        for record in records {
            let event = reader.event_of_view(page.partition, record);
            rows.push(&event);
            if let Some(why) = event.error() {
                self.snapshot.warning.note(&self.topic, page.partition, event.record.offset, why);
            }
        }
        fields::derive(&rows.finish()?, &self.schema)
    }
}

fn record_schema(schema: &Schema) -> SchemaRef {
    let all = schema.fields().iter().map(|field| Field::clone(field));
    let (of_data, mut others): (Vec<_>, Vec<_>) =
        all.partition(|field| field.name() == DATA || FieldColumn::of(field.name()).is_some());
    others.extend(of_data.first().map(|_| Field::new(DATA, json::JSON, true)));
    Arc::new(Schema::new(others))
}

impl DataSource for Source {
    fn open(&self, number: usize, task: Arc<TaskContext>) -> PlanResult<SendableRecordBatchStream> {
        let scan = self.0.clone();
        let own =
            scan.pushdown.partitions.clone().into_iter().skip(number).step_by(scan.stream_count);
        let concurrency =
            if scan.pushdown.index.is_some() { limits::LOOKUPS_MAX } else { limits::FETCHES_MAX };
        let rows = MetricBuilder::new(&scan.metrics).output_rows(number);
        let batches = stream::iter(own)
            .flat_map_unordered(concurrency, move |partition| scan.clone().read(partition, &task))
            .inspect_ok(move |batch| rows.add(batch.num_rows()));
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.0.schema.clone(), batches.err_into())))
    }

    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "topic={}, {}", self.0.topic, self.0.pushdown)
    }

    fn output_partitioning(&self) -> Partitioning {
        Partitioning::UnknownPartitioning(self.0.stream_count)
    }

    fn eq_properties(&self) -> EquivalenceProperties {
        EquivalenceProperties::new(self.0.schema.clone())
    }

    /// The estimate lets a join keep its smaller side in memory.
    fn partition_statistics(&self, number: Option<usize>) -> PlanResult<Arc<Statistics>> {
        let all: u64 = self.0.offsets.iter().map(|it| it.end - it.start).sum();
        let rows =
            usize::try_from(all).unwrap_or(usize::MAX) / number.map_or(1, |_| self.0.stream_count);
        Ok(Arc::new(
            Statistics::new_unknown(&self.0.schema).with_num_rows(Precision::Inexact(rows)),
        ))
    }

    fn metrics(&self) -> ExecutionPlanMetricsSet {
        self.0.metrics.clone()
    }

    fn with_fetch(&self, _: Option<usize>) -> Option<Arc<dyn DataSource>> {
        None
    }

    fn fetch(&self) -> Option<usize> {
        None
    }

    fn try_swapping_with_projection(
        &self,
        _: &ProjectionExprs,
    ) -> PlanResult<Option<Arc<dyn DataSource>>> {
        Ok(None)
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> PlanResult<TreeNodeRecursion>,
    ) -> PlanResult<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }
}
