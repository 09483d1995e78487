//! PostgreSQL's arithmetic, where Arrow's differs.

use datafusion::arrow::array::{ArrayRef, AsArray, Datum};
use datafusion::arrow::compute::kernels::numeric;
use datafusion::arrow::datatypes::{DataType, Float64Type, TimeUnit};
use datafusion::arrow::error::ArrowError;
use datafusion::common::{DFSchema, Result};
use datafusion::functions_nested::expr_fn::array_has_all;
use datafusion::logical_expr::planner::{PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::type_coercion::binary::binary_numeric_coercion;
use datafusion::logical_expr::{Expr, ExprSchemable, cast, when};
use datafusion::sql::sqlparser::ast::BinaryOperator::{
    ArrowAt, AtArrow, Divide, Minus, Modulo, Multiply, Plus, StringConcat,
};
use datafusion::sql::sqlparser::ast::BinaryOperator::{
    PGRegexIMatch, PGRegexMatch, PGRegexNotIMatch, PGRegexNotMatch,
};

use super::calls::{as_text, has_sum_of_bigint};
use super::times::is_span;
use crate::functions::arguments::{Refused, without};
use crate::functions::{function, intervals, regexes};

/// The most digits after the point of a product or quotient of type `numeric`.
const SCALE_MAX: i8 = 16;

type Kernel = fn(&dyn Datum, &dyn Datum) -> Result<ArrayRef, ArrowError>;

pub fn plan(mut expr: RawBinaryExpr, schema: &DFSchema) -> Result<PlannerResult<RawBinaryExpr>> {
    if matches!(expr.op, PGRegexMatch | PGRegexIMatch | PGRegexNotMatch | PGRegexNotIMatch) {
        expr.right = regexes::pattern(expr.right);
    }
    if !matches!(
        expr.op,
        Plus | Minus | Multiply | Divide | Modulo | StringConcat | AtArrow | ArrowAt
    ) {
        return Ok(PlannerResult::Original(expr));
    }
    let (Ok(of_left), Ok(of_right)) = (expr.left.get_type(schema), expr.right.get_type(schema))
    else {
        return Ok(PlannerResult::Original(expr));
    };
    let RawBinaryExpr { op, mut left, mut right } = expr;
    let timestamp = DataType::Timestamp(TimeUnit::Microsecond, None);
    let planned = |expr| Ok(PlannerResult::Planned(expr));
    match (&op, &of_left, &of_right) {
        // Arrow would drop the hours.
        (Plus | Minus, DataType::Date32, span) if is_span(span) => left = cast(left, timestamp),
        (Plus, span, DataType::Date32) if is_span(span) => right = cast(right, timestamp),
        (Multiply, span, factor) if is_span(span) && factor.is_numeric() => {
            return planned(intervals::product(intervals::interval(left, span), right));
        }
        (Multiply, factor, span) if is_span(span) && factor.is_numeric() => {
            return planned(intervals::product(intervals::interval(right, span), left));
        }
        (Divide, span, divisor) if is_span(span) && divisor.is_numeric() => {
            return planned(intervals::quotient(intervals::interval(left, span), right));
        }
        (Multiply | Divide, ..)
            if let (Some(scale_left), Some(scale_right)) = (scale(&of_left), scale(&of_right))
                && (of_left.is_decimal()
                    || of_right.is_decimal()
                    || op == Divide
                        && [&left, &right].iter().any(|it| has_sum_of_bigint(it, schema))) =>
        {
            // Arrow gives a quotient four more digits than its dividend, and a product all digits.
            let wide = |operand, scale| cast(operand, DataType::Decimal256(76, scale));
            let (result, scale) = match op {
                Divide => {
                    (wide(left, scale_left.max(SCALE_MAX)) / wide(right, scale_right), SCALE_MAX)
                }
                _ => (
                    wide(left, scale_left) * wide(right, scale_right),
                    SCALE_MAX.min(scale_left + scale_right),
                ),
            };
            return planned(cast(result, DataType::Decimal128(38, scale)));
        }
        (AtArrow | ArrowAt, DataType::List(_), DataType::List(_)) => {
            let (whole, part, of_part) =
                if op == AtArrow { (left, right, &of_right) } else { (right, left, &of_left) };
            let part = without(Refused::Null, part, of_part);
            let has_all =
                array_has_all(whole.clone(), without(Refused::NullElement, part, of_part));
            // DataFusion would find an empty array in NULL.
            return planned(when(whole.is_not_null(), has_all).end()?);
        }
        (StringConcat, DataType::Utf8, _) | (StringConcat, _, DataType::Utf8)
            if !of_left.is_nested() && !of_right.is_nested() =>
        {
            (left, right) = (as_text(left, &of_left), as_text(right, &of_right));
        }
        _ => {
            let common = binary_numeric_coercion(&of_left, &of_right);
            let operation: Option<(_, Kernel)> = match (&op, &common) {
                (Plus, Some(it)) if it.is_signed_integer() => Some(("add", numeric::add)),
                (Minus, Some(it)) if it.is_signed_integer() => Some(("subtract", numeric::sub)),
                (Multiply, Some(it)) if it.is_signed_integer() => Some(("multiply", numeric::mul)),
                (Divide | Modulo, Some(it)) if it.is_floating() => {
                    right = not_zero(right);
                    if *it != DataType::Float64 {
                        right = cast(right, it.clone());
                    }
                    None
                }
                _ => None,
            };
            if let (Some((name, kernel)), Some(common)) = (operation, common) {
                return planned(checked(name, kernel, common, [left, right]));
            }
        }
    }
    Ok(PlannerResult::Original(RawBinaryExpr { op, left, right }))
}

/// The digits after the point of an exact number.
fn scale(number: &DataType) -> Option<i8> {
    match number {
        DataType::Decimal128(_, scale) => Some(*scale),
        _ => number.is_integer().then_some(0),
    }
}

/// DataFusion's operators wrap around.
fn checked(name: &str, kernel: Kernel, common: DataType, operands: [Expr; 2]) -> Expr {
    let takes = [common.clone(), common.clone()];
    let udf = function(name, &takes, common, move |arrays| Ok(kernel(&arrays[0], &arrays[1])?));
    udf.call(operands.into())
}

fn not_zero(divisor: Expr) -> Expr {
    if divisor.as_literal().is_some_and(|it| it.to_string().parse().is_ok_and(f64::is_normal)) {
        return divisor;
    }
    let udf = function("divisor", &[DataType::Float64], DataType::Float64, |arrays| {
        match arrays[0].as_primitive::<Float64Type>().iter().any(|it| it == Some(0.0)) {
            true => Err(ArrowError::DivideByZero.into()),
            false => Ok(arrays[0].clone()),
        }
    });
    udf.call(vec![divisor])
}
