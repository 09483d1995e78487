//! Adapts the inputs of the operators that would escape a query's limits of memory and time.

use std::fmt;
use std::sync::Arc;

use datafusion::arrow::array::RecordBatch;
use datafusion::common::Result;
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::execution::memory_pool::MemoryConsumer;
use datafusion::execution::{SendableRecordBatchStream, TaskContext};
use datafusion::physical_expr::PhysicalExpr;
use datafusion::physical_plan::joins::{CrossJoinExec, NestedLoopJoinExec};
use datafusion::physical_plan::stream::RecordBatchStreamAdapter;
use datafusion::physical_plan::windows::WindowAggExec;
use datafusion::physical_plan::{DisplayAs, DisplayFormatType, ExecutionPlan, PlanProperties};
use futures::stream::{self, BoxStream};
use futures::{StreamExt, TryStreamExt};

/// The rows that a join compares with its whole other side before it yields.
const PROBE_ROWS: usize = 256;

type Batches = BoxStream<'static, Result<RecordBatch>>;
type Adapter = fn(Batches, &TaskContext) -> Batches;

#[derive(Debug)]
struct Adapted(Arc<dyn ExecutionPlan>, Adapter);

pub fn limited(plan: Arc<dyn ExecutionPlan>) -> Result<Arc<dyn ExecutionPlan>> {
    let limit = |node: Arc<dyn ExecutionPlan>| {
        let (input, adapter): (usize, Adapter) = if node.is::<WindowAggExec>() {
            (0, reserving)
        } else if node.is::<NestedLoopJoinExec>() || node.is::<CrossJoinExec>() {
            (1, yielding)
        } else {
            return Ok(Transformed::no(node));
        };
        let mut inputs = Vec::from_iter(node.children().into_iter().cloned());
        inputs[input] = Arc::new(Adapted(inputs[input].clone(), adapter));
        let mut inputs = inputs.into_iter();
        node.map_children(|old| Ok(Transformed::yes(inputs.next().unwrap_or(old))))
    };
    plan.transform_up(limit).data()
}

/// A window function whose frame reaches to the end, as in `sum(a) OVER ()`, holds its whole input.
/// DataFusion reserves no memory for it.
fn reserving(batches: Batches, task: &TaskContext) -> Batches {
    let memory = MemoryConsumer::new("window function").register(task.memory_pool());
    let reserve = move |batch: Result<RecordBatch>| {
        let batch = batch?;
        // The function copies all batches into one.
        memory.try_grow(2 * bytes_of(&batch)?)?;
        Ok(batch)
    };
    batches.map(reserve).boxed()
}

/// A join without an equality yields only to its input, and a query is cancelled only if it yields.
fn yielding(batches: Batches, _: &TaskContext) -> Batches {
    let slices = |batch: RecordBatch| {
        let rows = batch.num_rows();
        stream::iter((0..rows).step_by(PROBE_ROWS)).then(move |first| {
            let slice = batch.slice(first, PROBE_ROWS.min(rows - first));
            async {
                tokio::task::yield_now().await;
                Ok(slice)
            }
        })
    };
    batches.map_ok(slices).try_flatten().boxed()
}

impl ExecutionPlan for Adapted {
    fn name(&self) -> &str {
        "AdaptedExec"
    }

    fn properties(&self) -> &Arc<PlanProperties> {
        self.0.properties()
    }

    fn children(&self) -> Vec<&Arc<dyn ExecutionPlan>> {
        vec![&self.0]
    }

    fn with_new_children(
        self: Arc<Self>,
        mut children: Vec<Arc<dyn ExecutionPlan>>,
    ) -> Result<Arc<dyn ExecutionPlan>> {
        Ok(Arc::new(Self(children.swap_remove(0), self.1)))
    }

    fn apply_expressions(
        &self,
        _: &mut dyn FnMut(&Arc<dyn PhysicalExpr>) -> Result<TreeNodeRecursion>,
    ) -> Result<TreeNodeRecursion> {
        Ok(TreeNodeRecursion::Continue)
    }

    fn execute(&self, number: usize, task: Arc<TaskContext>) -> Result<SendableRecordBatchStream> {
        let batches = self.1(self.0.execute(number, task.clone())?.boxed(), &task);
        Ok(Box::pin(RecordBatchStreamAdapter::new(self.schema(), batches)))
    }
}

impl DisplayAs for Adapted {
    fn fmt_as(&self, _: DisplayFormatType, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// Batches can be slices of one buffer, of which each counts only its part.
fn bytes_of(batch: &RecordBatch) -> Result<usize> {
    batch.columns().iter().map(|column| Ok(column.to_data().get_slice_memory_size()?)).sum()
}
