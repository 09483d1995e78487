//! Limits the functions that make a large value of a small argument. No memory pool counts it.

use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray};
use datafusion::arrow::compute::cast;
use datafusion::arrow::compute::kernels::length::length;
use datafusion::arrow::datatypes::{DataType, FieldRef, Float64Type, TimeUnit};
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{ColumnarValue, ReturnFieldArgs, ScalarFunctionArgs, ScalarUDF};
use datafusion::logical_expr::{ScalarUDFImpl, Signature};

use super::intervals;
use crate::error::SqlState;
use crate::limits;

#[derive(Debug, PartialEq, Eq, Hash)]
struct Limited(Arc<ScalarUDF>);

pub fn limited(state: &SessionState) -> Result<Vec<ScalarUDF>> {
    ["array_repeat", "array_resize", "generate_series", "lpad", "range", "repeat", "rpad"]
        .into_iter()
        .map(|name| Ok(Limited(state.udf(name)?).into()))
        .collect()
}

/// About the bytes of each row's result.
fn sizes(name: &str, arguments: &[ArrayRef]) -> Result<Vec<f64>> {
    let products = |left: Vec<f64>, right: Vec<f64>| {
        Vec::from_iter(left.into_iter().zip(right).map(|(left, right)| left * right))
    };
    Ok(match (name, arguments) {
        ("lpad" | "rpad", [_, count, ..]) => numbers(count)?,
        ("repeat" | "array_repeat", [value, count]) | ("array_resize", [_, count, value]) => {
            products(numbers(count)?, bytes(value)?)
        }
        (_, [count]) | ("array_resize", [_, count]) => products(numbers(count)?, bytes(count)?),
        (_, [first, last, step @ ..]) => {
            let steps = step.first().map_or(Ok(vec![1.0; first.len()]), numbers)?;
            let each = numbers(first)?.into_iter().zip(numbers(last)?).zip(steps);
            let counts = each.map(|((first, last), step)| (last - first) / step);
            products(
                counts.map(|it| if it.is_finite() { it } else { 0.0 }).collect(),
                bytes(first)?,
            )
        }
        _ => Vec::new(),
    })
}

fn bytes(values: &ArrayRef) -> Result<Vec<f64>> {
    if values.data_type().is_nested() {
        let mean = values.get_buffer_memory_size() / values.len().max(1);
        return Ok(vec![mean as f64; values.len()]);
    }
    length(values).map_or(Ok(vec![8.0; values.len()]), |lengths| numbers(&lengths))
}

/// Times and intervals count in seconds, and NULL is 0.
fn numbers(values: &ArrayRef) -> Result<Vec<f64>> {
    let values = match values.data_type() {
        DataType::Interval(_) => Arc::new(intervals::seconds(&cast(values, &super::INTERVAL)?)),
        DataType::Date32 | DataType::Timestamp(..) => {
            cast(&cast(values, &DataType::Timestamp(TimeUnit::Second, None))?, &DataType::Int64)?
        }
        _ => values.clone(),
    };
    let values = cast(&values, &DataType::Float64)?;
    Ok(values.as_primitive::<Float64Type>().iter().map(Option::unwrap_or_default).collect())
}

impl ScalarUDFImpl for Limited {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn aliases(&self) -> &[String] {
        self.0.aliases()
    }

    fn signature(&self) -> &Signature {
        self.0.signature()
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        self.0.coerce_types(types)
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        self.0.return_type(types)
    }

    fn return_field_from_args(&self, arguments: ReturnFieldArgs<'_>) -> Result<FieldRef> {
        self.0.return_field_from_args(arguments)
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let sizes = sizes(self.name(), &ColumnarValue::values_to_arrays(&call.args)?)?;
        let (name, mib) = (self.name(), limits::VALUES_BYTES_MAX >> 20);
        if sizes.iter().map(|size| size.max(0.0)).sum::<f64>() > limits::VALUES_BYTES_MAX as f64 {
            let why = format!("{name} would return over {mib} MiB for one batch of rows");
            return Err(SqlState::LIMIT_EXCEEDED.error(why).into());
        }
        self.0.invoke_with_args(call)
    }
}
