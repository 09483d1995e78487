//! Changes or refuses the arguments for which DataFusion's function would differ from PostgreSQL's.

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Float64Array, Int64Array};
use datafusion::arrow::datatypes::{DataType, Float64Type, Int64Type};
use datafusion::common::not_impl_err;
use datafusion::logical_expr::{Expr, ScalarUDF, Signature, Volatility, cast};

use super::{Function, function};

#[derive(Debug, Clone, Copy)]
pub enum Refused {
    Null,
    NullElement,
    EmptyArray,
    NotFinite,
    /// The functions of degrees lose their precision.
    OverABillion,
    /// A multiple of 90 degrees, where a tangent or cotangent is infinite.
    RightAngle,
    /// A year before the first.
    BelowOne,
    /// In a search from a position, `^` and `\y` would match at that position.
    Anchor,
}

/// Passes `argument` on, whose type is `of_type`, and fails at a value that is `refused`.
pub fn without(refused: Refused, argument: Expr, of_type: &DataType) -> Expr {
    let of_type = match refused {
        Refused::Null | Refused::NullElement | Refused::EmptyArray | Refused::Anchor => {
            of_type.clone()
        }
        _ => DataType::Float64,
    };
    let name = format!("without_{refused:?}");
    let udf = function(&name, std::slice::from_ref(&of_type), of_type.clone(), move |arrays| {
        let array = &arrays[0];
        let lists = || array.as_list_opt::<i32>().into_iter().flat_map(|it| it.iter().flatten());
        let numbers = || array.as_primitive::<Float64Type>().iter().flatten();
        let (is_found, what) = match refused {
            Refused::Null => (array.logical_null_count() > 0, "NULL"),
            Refused::NullElement => (lists().any(|it| has_null(&it)), "an array with NULL"),
            Refused::EmptyArray => (lists().any(|it| it.is_empty()), "an empty array"),
            Refused::NotFinite => (numbers().any(|it| !it.is_finite()), "NaN or infinity"),
            Refused::OverABillion => (numbers().any(|it| it.abs() > 1e9), "over a billion degrees"),
            Refused::RightAngle => {
                (numbers().any(|it| it % 90.0 == 0.0), "a multiple of 90 degrees")
            }
            Refused::BelowOne => (numbers().any(|it| it < 1.0), "a number below 1"),
            Refused::Anchor => {
                let is_anchored =
                    |it: &str| it.replace("[^", "").contains('^') || it.contains("\\b");
                (
                    array.as_string::<i32>().iter().flatten().any(is_anchored),
                    "a pattern with an anchor",
                )
            }
        };
        if is_found { not_impl_err!("{what} as this argument") } else { Ok(array.clone()) }
    });
    udf.call(vec![cast(argument, of_type)])
}

pub fn at_least_zero(count: Expr) -> Expr {
    let udf = function("at_least_zero", &[DataType::Int64], DataType::Int64, |arrays| {
        let counts: Int64Array = arrays[0].as_primitive::<Int64Type>().unary(|it| it.max(0));
        Ok(counts)
    });
    udf.call(vec![cast(count, DataType::Int64)])
}

pub fn round_half_even(number: Expr) -> Expr {
    let udf = function("rint", &[DataType::Float64], DataType::Float64, |arrays| {
        let rounded: Float64Array =
            arrays[0].as_primitive::<Float64Type>().unary(f64::round_ties_even);
        Ok(rounded)
    });
    udf.call(vec![cast(number, DataType::Float64)])
}

/// NULL for an array with a NULL, and else false: what `ANY` is if no element matches.
pub fn any_of_none() -> ScalarUDF {
    of_array("any_of_none", |array| (!array.is_some_and(|it| has_null(&it))).then_some(false))
}

/// `ANY` is false for such an array, even if the other operand is NULL.
pub fn is_empty_array() -> ScalarUDF {
    of_array("is_empty_array", |array| Some(array.is_some_and(|it| it.is_empty())))
}

/// `test` gets `None` for NULL, and for a value that is no array.
fn of_array(name: &str, test: fn(Option<ArrayRef>) -> Option<bool>) -> ScalarUDF {
    let signature = Signature::any(1, Volatility::Immutable);
    Function::new(name, signature, DataType::Boolean, move |arrays| {
        let lists = arrays[0].as_list_opt::<i32>();
        let at = |row| lists.filter(|it| it.is_valid(row)).map(|it| it.value(row));
        Ok(BooleanArray::from_iter((0..arrays[0].len()).map(at).map(test)))
    })
    .into()
}

fn has_null(elements: &ArrayRef) -> bool {
    elements.logical_null_count() > 0
}
