//! Functions that DataFusion lacks, or for which its result is not PostgreSQL's.

pub mod arguments;
pub mod intervals;
pub mod parsing;
pub mod percentiles;
pub mod regexes;
mod sizes;
pub mod texts;

use std::hash::{Hash, Hasher};
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, make_array};
use datafusion::arrow::datatypes::{DataType, IntervalUnit};
use datafusion::common::Result;
use datafusion::execution::{FunctionRegistry, SessionState};
use datafusion::logical_expr::{ColumnarValue, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl};
use datafusion::logical_expr::{Signature, Volatility};

pub const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);

type Kernel = dyn Fn(&[ArrayRef]) -> Result<ArrayRef> + Send + Sync;

/// Unlike DataFusion's `create_udf`, two of one name and signature are equal, as `GROUP BY` needs.
struct Function {
    name: String,
    signature: Signature,
    returns: DataType,
    kernel: Arc<Kernel>,
}

pub fn register(state: &mut SessionState) -> Result<()> {
    for function in sizes::limited(state)?.into_iter().chain([
        texts::format(),
        parsing::like_escape(),
        arguments::any_of_none(),
        arguments::is_empty_array(),
    ]) {
        state.register_udf(Arc::new(function))?;
    }
    Ok(())
}

pub fn function<A: Array + 'static>(
    name: &str,
    takes: &[DataType],
    returns: DataType,
    kernel: impl Fn(&[ArrayRef]) -> Result<A> + Send + Sync + 'static,
) -> ScalarUDF {
    Function::new(name, Signature::exact(takes.into(), Volatility::Immutable), returns, kernel)
        .into()
}

/// The whole part of `number`, if the type has it.
#[expect(
    clippy::cast_possible_truncation,
    reason = "the cast saturates, and no result is that large"
)]
fn whole<T: TryFrom<i128>>(number: f64) -> Option<T> {
    T::try_from(number as i128).ok().filter(|_| !number.is_nan())
}

impl Function {
    fn new<A: Array + 'static>(
        name: &str,
        signature: Signature,
        returns: DataType,
        kernel: impl Fn(&[ArrayRef]) -> Result<A> + Send + Sync + 'static,
    ) -> Self {
        let kernel =
            Arc::new(move |arrays: &[ArrayRef]| Ok(make_array(kernel(arrays)?.into_data())));
        Self { name: name.into(), signature, returns, kernel }
    }
}

impl ScalarUDFImpl for Function {
    fn name(&self) -> &str {
        &self.name
    }

    fn signature(&self) -> &Signature {
        &self.signature
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(self.returns.clone())
    }

    fn invoke_with_args(&self, call: ScalarFunctionArgs) -> Result<ColumnarValue> {
        let arrays = call.args.into_iter().map(|it| it.into_array(call.number_rows));
        Ok(ColumnarValue::Array((self.kernel)(&arrays.collect::<Result<Vec<_>>>()?)?))
    }
}

impl PartialEq for Function {
    fn eq(&self, other: &Self) -> bool {
        (&self.name, &self.signature) == (&other.name, &other.signature)
    }
}

impl Eq for Function {}

impl Hash for Function {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.name.hash(state);
    }
}

impl std::fmt::Debug for Function {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.name)
    }
}
