//! `timezone(ZONE, TIME)`, which is `TIME AT TIME ZONE ZONE`: the local time of an instant, or the
//! instant of a local time. DataFusion's operator returns an instant for both.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{Result, internal_err, plan_err};
use datafusion::functions::expr_fn::to_local_time;
use datafusion::logical_expr::simplify::{ExprSimplifyResult, SimplifyContext};
use datafusion::logical_expr::{ColumnarValue, Expr, ScalarFunctionArgs, ScalarUDF, ScalarUDFImpl};
use datafusion::logical_expr::{Signature, Volatility, cast};

use crate::settings;

#[derive(Debug, PartialEq, Eq, Hash)]
struct TimeZone(Signature);

pub fn timezone() -> ScalarUDF {
    TimeZone(Signature::any(2, Volatility::Volatile)).into()
}

impl ScalarUDFImpl for TimeZone {
    fn name(&self) -> &str {
        "timezone"
    }

    fn signature(&self) -> &Signature {
        &self.0
    }

    fn return_type(&self, types: &[DataType]) -> Result<DataType> {
        match types {
            [_, DataType::Timestamp(_, zone)] => Ok(timestamp(zone.is_none().then_some("UTC"))),
            _ => plan_err!("AT TIME ZONE needs a timestamp or a timestamptz"),
        }
    }

    fn simplify(&self, args: Vec<Expr>, info: &SimplifyContext) -> Result<ExprSimplifyResult> {
        let zoned = cast(args[1].clone(), timestamp(Some(&zone_of(&args[0])?)));
        Ok(ExprSimplifyResult::Simplified(match info.get_data_type(&args[1])? {
            DataType::Timestamp(_, None) => cast(zoned, timestamp(Some("UTC"))),
            _ => to_local_time(vec![zoned]),
        }))
    }

    fn invoke_with_args(&self, _: ScalarFunctionArgs) -> Result<ColumnarValue> {
        internal_err!("timezone was not simplified")
    }
}

pub fn zone_of(name: &Expr) -> Result<String> {
    let zone = name.as_literal().and_then(|it| it.try_as_str()?).and_then(settings::zone);
    // Here PostgreSQL takes these for fixed offsets.
    let zone = zone.filter(|it| !["CET", "EET", "MET", "WET"].contains(&&**it));
    zone.map_or_else(|| plan_err!("a time zone must be a constant, such as 'Europe/Berlin'"), Ok)
}

fn timestamp(zone: Option<&str>) -> DataType {
    DataType::Timestamp(TimeUnit::Microsecond, zone.map(Into::into))
}
