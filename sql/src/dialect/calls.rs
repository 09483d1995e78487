//! PostgreSQL's meaning of the calls and casts for which the arguments' types matter.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::tree_node::TreeNode;
use datafusion::common::{DFSchema, Result, not_impl_err};
use datafusion::functions::expr_fn::nullif;
use datafusion::functions_aggregate::array_agg::array_agg_udaf;
use datafusion::functions_nested::expr_fn::{array_compact, array_remove_all, array_replace_all};
use datafusion::logical_expr::expr::NullTreatment;
use datafusion::logical_expr::expr::{AggregateFunction, Cast, ScalarFunction, WindowFunction};
use datafusion::logical_expr::{Expr, ExprSchemable, cast, lit};

use super::constants::{self, text};
use super::time_zone::zone_of;
use super::times::is_span;
use crate::functions::arguments::{Refused, at_least_zero, round_half_even, without};
use crate::functions::{intervals, parsing, percentiles, regexes, texts};

/// DataFusion's sum of `bigint` wraps around. The cast of the exact sum to `bigint` fails instead.
const EXACT_SUMMAND: DataType = DataType::Decimal128(20, 0);
/// PostgreSQL rounds a time after it has subtracted its own epoch, the year 2000.
const EPOCH_SECONDS: i64 = 946_684_800;

pub fn function(mut call: ScalarFunction, schema: &DFSchema) -> Result<Expr> {
    let Some(types) = types_of(&call.args, schema) else { return Ok(Expr::ScalarFunction(call)) };
    let args = &mut call.args;
    if call.func.name() == "round" && types == [DataType::Float64] && is_double(&args[0], schema) {
        return Ok(round_half_even(args.remove(0)));
    }
    let mut take = |at: usize| std::mem::take(&mut args[at]);
    match (call.func.name(), &types[..]) {
        ("array_dims", _) => return not_impl_err!("array_dims; use array_length"),
        ("array_length", [_, _]) => return Ok(nullif(Expr::ScalarFunction(call), lit(0_u64))),
        ("array_ndims", [array]) => args[0] = without(Refused::EmptyArray, take(0), array),
        ("array_remove", [_, element]) => {
            return Ok(match (take(0), take(1)) {
                (array, Expr::Literal(value, _)) if value.is_null() => array_compact(array),
                (array, other) => array_remove_all(array, without(Refused::Null, other, element)),
            });
        }
        ("array_replace", [_, _, _]) => return Ok(array_replace_all(take(0), take(1), take(2))),
        ("concat" | "concat_ws" | "format", _) => {
            let each = std::mem::take(args).into_iter().zip(&types);
            args.extend(each.map(|(argument, from)| match from {
                DataType::Boolean => texts::output(argument, from),
                _ => as_text(argument, from),
            }));
        }
        ("cosd" | "sind", [from]) => args[0] = without(Refused::OverABillion, take(0), from),
        ("cotd" | "tand", [from]) => {
            let degrees = without(Refused::OverABillion, take(0), from);
            args[0] = without(Refused::RightAngle, degrees, from);
        }
        ("like_escape", [DataType::Binary, _]) => return not_impl_err!("ESCAPE for bytea"),
        ("make_date", [from, _, _]) => {
            args[0] = cast(without(Refused::BelowOne, take(0), from), from.clone())
        }
        ("mod", [left, right]) if left.is_integer() && right.is_integer() => {
            return Ok(take(0) % take(1));
        }
        ("to_timestamp", [from]) if from.is_floating() => {
            let seconds = cast(take(0), DataType::Float64) - lit(EPOCH_SECONDS as f64);
            let micros = round_half_even(seconds * lit(1e6));
            let to = call.func.call(vec![lit(0.0)]).get_type(schema)?;
            let DataType::Timestamp(_, zone) = to else { return not_impl_err!("to_timestamp") };
            let micros = cast(micros, DataType::Int64) + lit(EPOCH_SECONDS * 1_000_000);
            return Ok(cast(micros, DataType::Timestamp(TimeUnit::Microsecond, zone)));
        }
        ("date_trunc", [_, from @ DataType::Timestamp(_, Some(_)), _]) => {
            let zoned = DataType::Timestamp(TimeUnit::Microsecond, Some(zone_of(&take(2))?.into()));
            return Ok(cast(call.func.call(vec![take(0), cast(take(1), zoned)]), from.clone()));
        }
        ("encode", [_, _]) => match text(&args[1]) {
            Some("hex") => {}
            Some("base64") => return Ok(texts::padded_base64(Expr::ScalarFunction(call))),
            _ => return not_impl_err!("encode without the constant 'hex' or 'base64'"),
        },
        ("signum", [from]) if from.is_floating() => {
            args[0] = without(Refused::NotFinite, take(0), from)
        }
        ("lpad" | "rpad", [_, _, ..]) => args[1] = at_least_zero(take(1)),
        // DataFusion's would tell -0 from 0, which is what adding 0 makes of it.
        ("nullif", [DataType::Float64, _]) => {
            (args[0], args[1]) = (take(0) + lit(0.0), take(1) + lit(0.0));
        }
        ("overlay", [DataType::Binary, ..]) => return not_impl_err!("overlay of bytea"),
        ("regexp_replace", [_, _, _, ..]) => {
            (args[1], args[2]) = (regexes::pattern(take(1)), regexes::replacement(take(2)));
        }
        (name, [_, _, rest @ ..]) if name.starts_with("regexp_") => {
            let mut pattern = regexes::pattern(take(1));
            if matches!(name, "regexp_count" | "regexp_instr") && !rest.is_empty() {
                pattern = without(Refused::Anchor, pattern, &DataType::Utf8);
            }
            args[1] = pattern;
            if let ("regexp_like" | "regexp_match", [flags]) = (name, rest) {
                args[2] = without(Refused::Null, std::mem::take(&mut args[2]), flags);
            }
        }
        ("to_char", [span, _]) if is_span(span) => {
            let Some(pattern) = text(&args[1]) else {
                return not_impl_err!("to_char without a constant pattern");
            };
            return texts::interval_to_char(intervals::interval(args[0].clone(), span), pattern);
        }
        ("to_hex", [DataType::Int32]) => args[0] = take(0) & lit(i64::from(u32::MAX)),
        _ => {}
    }
    Ok(Expr::ScalarFunction(call))
}

pub fn aggregate(mut call: AggregateFunction, schema: &DFSchema) -> Expr {
    let (name, args) = (call.func.name(), &mut call.params.args);
    match types_of(args, schema).as_deref() {
        Some([DataType::Int64]) if name == "sum" => {
            args[0] = cast(std::mem::take(&mut args[0]), EXACT_SUMMAND);
            return cast(Expr::AggregateFunction(call), DataType::Int64);
        }
        Some([values, _]) if name == "percentile_cont" && values.is_numeric() => {
            let fraction = args.remove(1);
            args[0] = cast(std::mem::take(&mut args[0]), DataType::Float64);
            let is_descending = call.params.order_by.pop().is_some_and(|sort| !sort.asc);
            call.func = array_agg_udaf();
            call.params.null_treatment = Some(NullTreatment::IgnoreNulls);
            return percentiles::of_array(Expr::AggregateFunction(call), fraction, is_descending);
        }
        Some(types)
            if ["corr", "covar", "regr_", "stddev", "var"]
                .iter()
                .any(|it| name.starts_with(it))
                && types.iter().all(|it| it.is_numeric() || it.is_null()) =>
        {
            let each = std::mem::take(args).into_iter().zip(types);
            args.extend(each.map(|(argument, from)| without(Refused::NotFinite, argument, from)));
        }
        _ => {}
    }
    Expr::AggregateFunction(call)
}

pub fn window(mut call: Box<WindowFunction>, schema: &DFSchema) -> Expr {
    let args = &mut call.params.args;
    match (call.fun.name(), types_of(args, schema).as_deref()) {
        ("sum", Some([DataType::Int64])) => {
            args[0] = cast(std::mem::take(&mut args[0]), EXACT_SUMMAND);
            return cast(Expr::WindowFunction(call), DataType::Int64);
        }
        // DataFusion would cast the default to the value's type.
        ("lag" | "lead", Some([value, _, default])) if default.is_numeric() => {
            let common = constants::common_type([value.clone(), default.clone()]);
            if let Some(common) = common.filter(|it| value.is_integer() && !it.is_integer()) {
                args[0] = cast(std::mem::take(&mut args[0]), common);
            }
        }
        _ => {}
    }
    Expr::WindowFunction(call)
}

/// Whether `number` is made of a sum of `bigint`, which is a `numeric` in PostgreSQL.
pub fn has_sum_of_bigint(number: &Expr, schema: &DFSchema) -> bool {
    let of_bigint = |args: &[Expr]| {
        matches!(args, [Expr::Cast(it)]
            if *it.field.data_type() == EXACT_SUMMAND && is_bigint(&it.expr, schema))
    };
    match number {
        // A user's cast to `bigint` has another one within.
        Expr::Cast(it) => match &*it.expr {
            Expr::AggregateFunction(call) => of_bigint(&call.params.args),
            Expr::WindowFunction(call) => of_bigint(&call.params.args),
            _ => false,
        },
        Expr::ScalarFunction(call) => call.args.iter().any(|it| has_sum_of_bigint(it, schema)),
        _ => false,
    }
}

/// A whole constant is an `integer` in PostgreSQL, and here a `bigint`.
fn is_bigint(number: &Expr, schema: &DFSchema) -> bool {
    match number {
        Expr::Literal(..) => false,
        Expr::ScalarFunction(call) => call.args.iter().any(|it| is_bigint(it, schema)),
        Expr::BinaryExpr(it) => is_bigint(&it.left, schema) || is_bigint(&it.right, schema),
        Expr::Case(case) => {
            let branches = case.when_then_expr.iter().map(|(_, then)| then).chain(&case.else_expr);
            // `constants` has cast the narrower branches.
            let is_widened = |branch: &Expr| {
                matches!(branch, Expr::Cast(it)
                    if it.expr.get_type(schema).is_ok_and(|from| from.is_integer()))
            };
            branches.into_iter().any(|it| !is_widened(it) && is_bigint(it, schema))
        }
        _ => number.get_type(schema).is_ok_and(|it| it == DataType::Int64),
    }
}

pub fn conversion(mut it: Cast, schema: &DFSchema) -> Result<Expr> {
    let Ok(from) = it.expr.get_type(schema) else { return Ok(Expr::Cast(it)) };
    match (&from, it.field.data_type()) {
        (_, DataType::Utf8) => *it.expr = as_text(*it.expr, &from),
        (DataType::Utf8, to @ DataType::List(_)) if constants::is_untyped(&it.expr) => {
            constants::convert(&mut it.expr, to)?;
        }
        // Arrow would make the whole text the only element.
        (DataType::Utf8, DataType::List(_)) => return not_impl_err!("a cast of text to an array"),
        (DataType::Utf8, to) => *it.expr = parsing::for_cast(*it.expr, to),
        (_, DataType::Interval(_)) => *it.expr = intervals::interval(*it.expr, &from),
        (_, to) if from.is_floating() && to.is_integer() && is_double(&it.expr, schema) => {
            *it.expr = round_half_even(*it.expr);
        }
        _ => {}
    }
    Ok(Expr::Cast(it))
}

/// Spells the values for which Arrow's cast to text is not PostgreSQL's.
pub fn as_text(value: Expr, from: &DataType) -> Expr {
    let is_same = from.is_integer() || from.is_null() || from.is_string();
    if is_same || *from == DataType::Boolean { value } else { texts::output(value, from) }
}

/// `None` leaves the error to the planner.
fn types_of(arguments: &[Expr], schema: &DFSchema) -> Option<Vec<DataType>> {
    arguments.iter().map(|it| it.get_type(schema).ok()).collect()
}

/// Whether PostgreSQL has a double too, whose halves it rounds to the even number. For constants
/// like `2.5`, `extract` and the `avg` of integers it has a `numeric`.
fn is_double(number: &Expr, schema: &DFSchema) -> bool {
    let is_source = |part: &Expr| {
        let is_made = match part {
            Expr::Cast(it) => {
                !matches!(&*it.expr, Expr::ScalarFunction(it) if it.name() == "date_part")
            }
            _ => matches!(part, Expr::Column(_)),
        };
        Ok(is_made && part.get_type(schema)?.is_floating())
    };
    number.exists(is_source).unwrap_or_default()
}
