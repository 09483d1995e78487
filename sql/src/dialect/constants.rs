//! Gives quoted constants and untyped parameters the type that their place needs, as PostgreSQL
//! does. DataFusion takes them for text, and would turn the numbers beside them into text too.

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::{DFSchema, Result, ScalarValue};
use datafusion::functions_nested::expr_fn::make_array;
use datafusion::logical_expr::expr::{Case, ScalarFunction};
use datafusion::logical_expr::planner::RawBinaryExpr;
use datafusion::logical_expr::type_coercion::binary::type_union_coercion;
use datafusion::logical_expr::{Expr, ExprSchemable, cast, lit};
use datafusion::sql::sqlparser::ast::BinaryOperator as Operator;

use super::times::is_span;
use crate::functions::parsing::{array_elements, for_cast};
use crate::functions::{INTERVAL, intervals};

/// Functions whose arguments all have one type.
const OF_ONE_TYPE: [&str; 5] = ["coalesce", "greatest", "least", "make_array", "nullif"];
/// The untyped arguments of a call that are tried as numbers, in all combinations.
const GUESSES_MAX: usize = 4;

pub fn of_operator(mut expr: RawBinaryExpr, schema: &DFSchema) -> Result<RawBinaryExpr> {
    let (untyped, other) = match (is_untyped(&expr.left), is_untyped(&expr.right)) {
        (true, false) => (&mut expr.left, &expr.right),
        (false, true) => (&mut expr.right, &expr.left),
        _ => return Ok(expr),
    };
    let Ok(other) = other.get_type(schema) else { return Ok(expr) };
    let is_date = |text: &str| text.get(4..5) == Some("-");
    let wanted = match (&expr.op, &other) {
        (Operator::Minus, DataType::Date32 | DataType::Timestamp(..))
            if text(untyped).is_some_and(is_date) =>
        {
            other
        }
        (Operator::Plus | Operator::Minus, DataType::Date32)
            if text(untyped).is_none_or(|it| it.parse::<i32>().is_ok()) =>
        {
            DataType::Int32
        }
        (Operator::Plus | Operator::Minus, _) if other.is_temporal() => INTERVAL,
        (Operator::Multiply | Operator::Divide, _) if is_span(&other) => DataType::Float64,
        (Operator::StringConcat, DataType::List(_)) => other,
        (Operator::StringConcat | Operator::Arrow | Operator::LongArrow, _) => return Ok(expr),
        (Operator::PGExp, _) => DataType::Float64,
        _ => other,
    };
    convert(untyped, &wanted)?;
    Ok(expr)
}

pub fn of_expression(mut expr: Expr, schema: &DFSchema) -> Result<Expr> {
    match &mut expr {
        Expr::Case(case) => of_case(case, schema)?,
        Expr::Between(it) => drop(unify([&mut *it.expr, &mut it.low, &mut it.high], schema)?),
        Expr::InList(it) => {
            let common = unify(it.list.iter_mut().chain([&mut *it.expr]), schema)?;
            // A list tells -0 from 0, which is what adding 0 makes of it.
            if common == Some(DataType::Float64) {
                for operand in it.list.iter_mut().chain([&mut *it.expr]) {
                    *operand = std::mem::take(operand) + lit(0.0);
                }
            }
        }
        Expr::ScalarFunction(call) if OF_ONE_TYPE.contains(&call.name()) => {
            if let Some(instant @ DataType::Timestamp(_, Some(_))) = unify(&mut call.args, schema)?
            {
                for argument in &mut call.args {
                    *argument = std::mem::take(argument).cast_to(&instant, schema)?;
                }
            }
        }
        Expr::ScalarFunction(call) => of_call(call, schema)?,
        _ => {}
    }
    Ok(expr)
}

pub fn is_untyped(expr: &Expr) -> bool {
    text(expr).is_some() || matches!(expr, Expr::Placeholder(it) if it.field.is_none())
}

pub fn text(expr: &Expr) -> Option<&str> {
    if let Expr::Literal(ScalarValue::Utf8(text), _) = expr { text.as_deref() } else { None }
}

/// The type that holds all of `types`.
pub fn common_type(types: impl IntoIterator<Item = DataType>) -> Option<DataType> {
    let mut types = types.into_iter().filter(|it| !it.is_null());
    let first = types.next()?;
    types.try_fold(first, |common, next| match (&common, &next) {
        (instant @ DataType::Timestamp(_, Some(_)), DataType::Date32)
        | (DataType::Date32, instant @ DataType::Timestamp(_, Some(_))) => Some(instant.clone()),
        _ => type_union_coercion(&common, &next),
    })
}

/// Casts an untyped operand to the type `wanted`, without that type's limits of digits.
pub fn convert(untyped: &mut Expr, wanted: &DataType) -> Result<()> {
    let wanted = match wanted {
        DataType::List(item) if let Some(text) = text(untyped) => {
            let elements = array_elements(text)?.into_iter().map(|it| lit(ScalarValue::Utf8(it)));
            let elements = elements.map(|it| cast(it, item.data_type().clone()));
            *untyped = cast(make_array(elements.collect()), wanted.clone());
            return Ok(());
        }
        DataType::Decimal128(_, ..10) => DataType::Decimal128(38, 10),
        DataType::Duration(_) => {
            convert(untyped, &INTERVAL)?;
            *untyped = cast(intervals::duration(std::mem::take(untyped)), wanted.clone());
            return Ok(());
        }
        DataType::Timestamp(_, zone) => DataType::Timestamp(TimeUnit::Microsecond, zone.clone()),
        DataType::UInt32 | DataType::UInt64 => DataType::Int64,
        DataType::Boolean | DataType::List(_) => wanted.clone(),
        _ if wanted.is_numeric() || wanted.is_temporal() => wanted.clone(),
        _ => return Ok(()),
    };
    // A parameter must stay in its cast, from which a driver learns its type.
    let operand = std::mem::take(untyped);
    *untyped =
        cast(if text(&operand).is_some() { for_cast(operand, &wanted) } else { operand }, wanted);
    Ok(())
}

/// Gives the untyped operands the type of the others. Returns the type that holds all.
fn unify<'a>(
    operands: impl IntoIterator<Item = &'a mut Expr>,
    schema: &DFSchema,
) -> Result<Option<DataType>> {
    let (untyped, typed): (Vec<_>, Vec<_>) = operands.into_iter().partition(|it| is_untyped(it));
    let types = typed.iter().map(|it| it.get_type(schema)).collect::<Result<Vec<_>>>();
    let Some(mut common) = types.ok().and_then(common_type) else { return Ok(None) };
    for operand in untyped {
        convert(operand, &common)?;
        if let Expr::Cast(cast) = operand {
            common = cast.field.data_type().clone();
        }
    }
    Ok(Some(common))
}

/// The planner takes the first branch's type for that of all, so each gets the common type.
fn of_case(case: &mut Case, schema: &DFSchema) -> Result<()> {
    if let Some(subject) = &mut case.expr {
        let values = case.when_then_expr.iter_mut().map(|(when, _)| &mut **when);
        unify(values.chain([&mut **subject]), schema)?;
    }
    let branches = case.when_then_expr.iter_mut().map(|(_, then)| then).chain(&mut case.else_expr);
    let mut branches = Vec::from_iter(branches.map(|it| &mut **it));
    if let Some(common) = unify(branches.iter_mut().map(|it| &mut **it), schema)? {
        for branch in branches {
            let mut value = std::mem::take(branch);
            if common == INTERVAL {
                let from = value.get_type(schema)?;
                value = intervals::interval(value, &from);
            }
            *branch = value.cast_to(&common, schema)?;
        }
    }
    Ok(())
}

/// Makes as few untyped arguments numbers as the function needs.
fn of_call(call: &mut ScalarFunction, schema: &DFSchema) -> Result<()> {
    if let ("array_has", [array, element]) = (call.name(), &call.args[..])
        && is_untyped(array)
        && let Some(item) = element.get_type(schema).ok().filter(|it| !it.is_null())
    {
        return convert(&mut call.args[0], &DataType::new_list(item, true));
    }
    let number_type = |argument: &Expr| match text(argument) {
        Some(text) if text.parse::<i64>().is_ok() => Some(DataType::Int64),
        Some(text) => text.parse::<f64>().is_ok().then_some(DataType::Float64),
        None => is_untyped(argument).then_some(DataType::Int64),
    };
    let guesses = call.args.iter().enumerate().filter_map(|(at, it)| Some((at, number_type(it)?)));
    let guesses = Vec::from_iter(guesses.take(GUESSES_MAX));
    let mut choices = Vec::from_iter(0..1u32 << guesses.len());
    choices.sort_by_key(|choice| choice.count_ones());
    for choice in choices.into_iter().filter(|_| !guesses.is_empty()) {
        let mut args = call.args.clone();
        for (bit, (at, number)) in guesses.iter().enumerate() {
            let wanted = if choice & 1 << bit == 0 { &DataType::Utf8 } else { number };
            args[*at] = args[*at].clone().cast_to(wanted, schema)?;
        }
        if call.func.call(args.clone()).get_type(schema).is_ok() {
            call.args = args;
            break;
        }
    }
    Ok(())
}
