//! PostgreSQL's comparisons, sums and parts of times and intervals.

use std::sync::Arc;

use datafusion::arrow::array::{AsArray, Float64Array};
use datafusion::arrow::datatypes::{DataType, IntervalMonthDayNanoType, IntervalUnit, TimeUnit};
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, not_impl_err};
use datafusion::functions::expr_fn::date_part;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{
    ColumnarValue, Expr, ExprSchemable, Volatility, cast, create_udf, lit,
};
use datafusion::sql::sqlparser::ast::BinaryOperator;

const INTERVAL: DataType = DataType::Interval(IntervalUnit::MonthDayNano);
const DAY_SECONDS: f64 = 86_400.0;

/// A date plus an interval is a timestamp. Arrow would drop the hours.
#[derive(Debug)]
pub struct DateSums;

impl ExprPlanner for DateSums {
    fn plan_binary_op(
        &self,
        mut expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if matches!(expr.op, BinaryOperator::Plus | BinaryOperator::Minus) {
            let timestamp = DataType::Timestamp(TimeUnit::Microsecond, None);
            match (expr.left.get_type(schema), expr.right.get_type(schema)) {
                (Ok(DataType::Date32), Ok(other)) if is_span(&other) => {
                    expr.left = cast(expr.left, timestamp)
                }
                (Ok(other), Ok(DataType::Date32)) if is_span(&other) => {
                    expr.right = cast(expr.right, timestamp)
                }
                _ => {}
            }
        }
        Ok(PlannerResult::Original(expr))
    }
}

/// Compares intervals by their length, where Arrow takes days before hours. Gives the dates and
/// texts that are compared with a timestamp its type, and so its time zone.
pub fn comparison(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let mut types = Vec::new();
    expr.apply_children(|operand| {
        types.extend(operand.get_type(schema));
        Ok(TreeNodeRecursion::Continue)
    })?;
    if types.iter().any(is_span) {
        return expr.map_children(|it| interval_part("length", it, false).map(Transformed::yes));
    }
    let timestamps = types.iter().filter(|it| matches!(it, DataType::Timestamp(..)));
    let Some(common) = timestamps.min_by_key(|it| matches!(it, DataType::Timestamp(_, None)))
    else {
        return Ok(Transformed::no(expr));
    };
    expr.map_children(|operand| match operand.get_type(schema) {
        Ok(DataType::Date32 | DataType::Utf8 | DataType::Timestamp(_, None)) => {
            with_seconds(operand).cast_to(common, schema).map(Transformed::yes)
        }
        _ => Ok(Transformed::no(operand)),
    })
}

/// Completes a constant like `'2013-01-02 10:00'`, which Arrow does not parse.
pub fn with_seconds(time: Expr) -> Expr {
    match time.as_literal().and_then(|it| it.try_as_str()??.split_at_checked(16)) {
        Some((minute, zone)) if minute.as_bytes()[13] == b':' && !zone.starts_with(':') => {
            lit(format!("{minute}:00{zone}"))
        }
        _ => time,
    }
}

/// `date_part`, with the fraction of the seconds.
pub fn part(name: &Expr, of: Expr, schema: &DFSchema) -> Result<Expr> {
    let unit = name.as_literal().map(|it| it.to_string().to_lowercase()).unwrap_or_default();
    let micros = |of| cast(date_part(lit("microsecond"), of), DataType::Float64);
    Ok(match (unit.trim_matches('\'').trim_end_matches('s'), of.get_type(schema)?) {
        (unit, span) if is_span(&span) => interval_part(unit, of, span != INTERVAL)?,
        ("second", _) => micros(of) / lit(1e6),
        ("millisecond", _) => micros(of) / lit(1e3),
        _ => date_part(name.clone(), of),
    })
}

fn is_span(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

/// In a difference of times, 24 hours count as a day.
fn interval_part(unit: &str, interval: Expr, is_difference: bool) -> Result<Expr> {
    let part: fn([f64; 4]) -> f64 = match unit {
        "length" => |[years, months, days, seconds]| {
            (years * 360.0 + months * 30.0 + days) * DAY_SECONDS + seconds
        },
        "epoch" => |[years, months, days, seconds]| {
            (years * 365.25 + months * 30.0 + days) * DAY_SECONDS + seconds
        },
        "year" => |[years, ..]| years,
        "month" => |[_, months, ..]| months,
        "day" => |[.., days, _]| days,
        "hour" => |[.., seconds]| (seconds / 3_600.0).trunc(),
        "minute" => |[.., seconds]| (seconds / 60.0).trunc() % 60.0,
        "second" => |[.., seconds]| (seconds % 60.0 * 1e6).round() / 1e6,
        _ => return not_impl_err!("the part {unit} of an interval"),
    };
    let function = move |arguments: &[ColumnarValue]| {
        let arrays = ColumnarValue::values_to_arrays(arguments)?;
        let parts: Float64Array =
            arrays[0].as_primitive::<IntervalMonthDayNanoType>().unary(|it| {
                let seconds = it.nanoseconds as f64 / 1e9;
                let more_days = if is_difference { (seconds / DAY_SECONDS).trunc() } else { 0.0 };
                let [years, months, days] =
                    [it.months / 12, it.months % 12, it.days].map(f64::from);
                part([years, months, days + more_days, seconds - more_days * DAY_SECONDS])
            });
        Ok(ColumnarValue::Array(Arc::new(parts)))
    };
    let name = format!("interval_{unit}");
    let udf = create_udf(
        &name,
        vec![INTERVAL],
        DataType::Float64,
        Volatility::Immutable,
        Arc::new(function),
    );
    Ok(udf.call(vec![cast(interval, INTERVAL)]))
}
