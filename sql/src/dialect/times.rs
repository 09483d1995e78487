//! PostgreSQL's comparisons and parts of times and intervals.

use datafusion::arrow::array::Float64Array;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion::common::{DFSchema, Result, not_impl_err};
use datafusion::functions::expr_fn::date_part;
use datafusion::logical_expr::{Expr, ExprSchemable, cast, lit};

use crate::functions::parsing::for_cast;
use crate::functions::{INTERVAL, function, intervals};

const DAY_SECONDS: f64 = 86_400.0;

/// Compares intervals by their length, where Arrow takes days before hours. Gives the dates and
/// texts that are compared with a timestamp its type, and so its time zone.
pub fn comparison(expr: Expr, schema: &DFSchema) -> Result<Transformed<Expr>> {
    let mut types = Vec::new();
    expr.apply_children(|operand| {
        types.extend(operand.get_type(schema));
        Ok(TreeNodeRecursion::Continue)
    })?;
    if types.iter().any(is_span) {
        let length =
            function("length", &[INTERVAL], DataType::Float64, |it| Ok(intervals::seconds(&it[0])));
        return expr.map_children(|it| Ok(Transformed::yes(length.call(vec![cast(it, INTERVAL)]))));
    }
    let timestamps = types.iter().filter(|it| matches!(it, DataType::Timestamp(..)));
    let Some(common) = timestamps.min_by_key(|it| matches!(it, DataType::Timestamp(_, None)))
    else {
        return Ok(Transformed::no(expr));
    };
    expr.map_children(|operand| match operand.get_type(schema) {
        Ok(DataType::Utf8) => Ok(Transformed::yes(cast(for_cast(operand, common), common.clone()))),
        Ok(DataType::Date32 | DataType::Timestamp(_, None)) => {
            operand.cast_to(common, schema).map(Transformed::yes)
        }
        _ => Ok(Transformed::no(operand)),
    })
}

/// `date_part`, with the fraction of the seconds.
pub fn part(name: &Expr, of: Expr, schema: &DFSchema) -> Result<Expr> {
    let unit = name.as_literal().map(|it| it.to_string().to_lowercase()).unwrap_or_default();
    let micros = |of| cast(date_part(lit("microsecond"), of), DataType::Float64);
    Ok(match (unit.trim_matches('\'').trim_end_matches('s'), of.get_type(schema)?) {
        (unit, span) if is_span(&span) => interval_part(unit, intervals::interval(of, &span))?,
        ("second", _) => micros(of) / lit(1e6),
        ("millisecond", _) => micros(of) / lit(1e3),
        _ => date_part(name.clone(), of),
    })
}

pub fn is_span(data_type: &DataType) -> bool {
    matches!(data_type, DataType::Interval(_) | DataType::Duration(_))
}

fn interval_part(unit: &str, interval: Expr) -> Result<Expr> {
    let part: fn([f64; 4]) -> f64 = match unit {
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
    let udf =
        function(&format!("interval_{unit}"), &[INTERVAL], DataType::Float64, move |arrays| {
            let parts: Float64Array = intervals::of(&arrays[0]).unary(|it| {
                let [years, months, days] =
                    [it.months / 12, it.months % 12, it.days].map(f64::from);
                part([years, months, days, it.nanoseconds as f64 / 1e9])
            });
            Ok(parts)
        });
    Ok(udf.call(vec![cast(interval, INTERVAL)]))
}
