//! JSON values and PostgreSQL's operators on them. They find a field as the nodes' filters do.

use std::borrow::Cow;
use std::sync::Arc;

use datafusion::arrow::array::{Array, ArrayRef, AsArray, BooleanArray, Int32Array};
use datafusion::arrow::array::{LargeStringArray, StringArray, StringBuilder};
use datafusion::arrow::datatypes::{DataType, Int64Type};
use datafusion::common::{DFSchema, Result, exec_datafusion_err, plan_err};
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::logical_expr::{ColumnarValue, ExprSchemable, ScalarFunctionArgs, ScalarUDF};
use datafusion::logical_expr::{ScalarUDFImpl, Signature, Volatility};
use datafusion::sql::sqlparser::ast::BinaryOperator;
use quipu_client::event::json_field;
use serde::de::IgnoredAny;
use serde_json::Value;
use serde_json::value::RawValue;

/// JSON has an Arrow type that text never gets. A field's metadata would be lost in expressions.
pub const JSON: DataType = DataType::LargeUtf8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Function {
    Get,
    GetText,
    Exists,
    Contains,
    TypeOf,
    ArrayLength,
}

#[derive(Debug, PartialEq, Eq, Hash)]
struct Udf(Function, Signature);

/// Plans `->`, `->>`, `?` and `@>`.
#[derive(Debug)]
pub struct Operators;

impl Function {
    pub fn name(self) -> &'static str {
        match self {
            Self::Get => "json_get",
            Self::GetText => "json_get_text",
            Self::Exists => "jsonb_exists",
            Self::Contains => "jsonb_contains",
            Self::TypeOf => "jsonb_typeof",
            Self::ArrayLength => "jsonb_array_length",
        }
    }

    pub fn udf(self) -> ScalarUDF {
        Udf(self, Signature::user_defined(Volatility::Immutable)).into()
    }
}

impl ExprPlanner for Operators {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        let function = match expr.op {
            BinaryOperator::Arrow => Function::Get,
            BinaryOperator::LongArrow => Function::GetText,
            BinaryOperator::Question => Function::Exists,
            BinaryOperator::AtArrow if expr.left.get_type(schema)? == JSON => Function::Contains,
            BinaryOperator::StringConcat
            | BinaryOperator::Lt
            | BinaryOperator::LtEq
            | BinaryOperator::Gt
            | BinaryOperator::GtEq
                if [&expr.left, &expr.right]
                    .iter()
                    .any(|it| it.get_type(schema).ok() == Some(JSON)) =>
            {
                return plan_err!("{} is not supported for JSON; use ->> and a cast", expr.op);
            }
            _ => return Ok(PlannerResult::Original(expr)),
        };
        Ok(PlannerResult::Planned(function.udf().call(vec![expr.left, expr.right])))
    }
}

impl ScalarUDFImpl for Udf {
    fn name(&self) -> &str {
        self.0.name()
    }

    fn signature(&self) -> &Signature {
        &self.1
    }

    fn coerce_types(&self, types: &[DataType]) -> Result<Vec<DataType>> {
        use Function::{ArrayLength, Contains, Exists, Get, GetText, TypeOf};
        Ok(match (self.0, types) {
            (TypeOf | ArrayLength, [_]) => vec![JSON],
            (Get | GetText, [_, step]) if step.is_integer() => vec![JSON, DataType::Int64],
            (Get | GetText | Exists | Contains, [_, _]) => vec![JSON, DataType::Utf8],
            _ => return plan_err!("{} does not take {} arguments", self.name(), types.len()),
        })
    }

    fn return_type(&self, _: &[DataType]) -> Result<DataType> {
        Ok(match self.0 {
            Function::Get => JSON,
            Function::GetText | Function::TypeOf => DataType::Utf8,
            Function::Exists | Function::Contains => DataType::Boolean,
            Function::ArrayLength => DataType::Int32,
        })
    }

    fn invoke_with_args(&self, args: ScalarFunctionArgs) -> Result<ColumnarValue> {
        // The commonest call needs no copy of its name for each row.
        if let [ColumnarValue::Array(all), ColumnarValue::Scalar(name)] = &args.args[..]
            && let (Function::GetText, Some(Some(name))) = (self.0, name.try_as_str())
        {
            return Ok(ColumnarValue::Array(Arc::new(field_texts(all.as_string(), name))));
        }
        let arrays = ColumnarValue::values_to_arrays(&args.args)?;
        let values = arrays[0].as_string::<i64>().iter();
        let found = values.clone().enumerate().map(|(row, json)| get(json?, &arrays[1], row));
        let test = |holds: fn(&str, &str) -> Result<bool>| -> Result<BooleanArray> {
            let pairs = values.clone().zip(arrays[1].as_string::<i32>());
            pairs
                .map(|(json, other)| json.zip(other).map(|(a, b)| holds(a, b)).transpose())
                .collect()
        };
        Ok(ColumnarValue::Array(match self.0 {
            Function::Get => Arc::new(LargeStringArray::from_iter(found)),
            Function::GetText => Arc::new(StringArray::from_iter(found.map(|json| text(json?)))),
            Function::Exists => Arc::new(test(exists)?),
            Function::Contains => {
                Arc::new(test(|a, b| Ok(contains_at_top(&parse(a)?, &parse(b)?)))?)
            }
            Function::TypeOf => Arc::new(StringArray::from_iter(values.map(|it| it.map(type_of)))),
            Function::ArrayLength => {
                let length = |json| Ok(parse::<Vec<IgnoredAny>>(json)?.len().try_into().ok());
                Arc::new(
                    values.map(|it| it.map_or(Ok(None), length)).collect::<Result<Int32Array>>()?,
                )
            }
        }))
    }
}

/// `json->>name` for each.
pub fn field_texts(all: &LargeStringArray, name: &str) -> StringArray {
    let mut texts = StringBuilder::with_capacity(all.len(), 16 * all.len());
    for json in all {
        texts.append_option(json.and_then(|json| text(json_field(json, name)?)));
    }
    texts.finish()
}

fn parse<'a, T: serde::Deserialize<'a>>(json: &'a str) -> Result<T> {
    serde_json::from_str(json).map_err(|error| exec_datafusion_err!("JSON {json:.40}: {error}"))
}

/// A field by its name, or an element by its index, which counts from the end if it is negative.
fn get<'a>(json: &'a str, steps: &ArrayRef, row: usize) -> Option<&'a str> {
    if steps.is_null(row) {
        return None;
    }
    let Some(indexes) = steps.as_primitive_opt::<Int64Type>() else {
        return json_field(json, steps.as_string::<i32>().value(row));
    };
    let elements: Vec<&RawValue> = serde_json::from_str(json).ok()?;
    let index = isize::try_from(indexes.value(row)).ok()?;
    let base = if index < 0 { elements.len() } else { 0 };
    elements.get(base.checked_add_signed(index)?).map(|element| element.get())
}

/// As in filters, a number beyond a double's range and a string with half a character are absent.
fn text(json: &str) -> Option<Cow<'_, str>> {
    // Only an exponent or hundreds of digits reach that far.
    let may_be_huge = || json.len() > 300 || json.bytes().max() >= Some(b'E');
    match type_of(json) {
        "null" => None,
        "string" if json.contains('\\') => serde_json::from_str(json).ok().map(Cow::Owned),
        "string" => Some(json.trim_matches('"').into()),
        "number" if may_be_huge() && json.parse().is_ok_and(f64::is_infinite) => None,
        _ => Some(json.into()),
    }
}

fn type_of(json: &str) -> &'static str {
    match json.trim_ascii_start().as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

fn exists(json: &str, name: &str) -> Result<bool> {
    Ok(match type_of(json) {
        "object" => json_field(json, name).is_some(),
        _ => contains_at_top(&parse(json)?, &name.into()),
    })
}

fn contains_at_top(whole: &Value, part: &Value) -> bool {
    match whole.as_array().filter(|_| !part.is_array() && !part.is_object()) {
        Some(elements) => elements.iter().any(|element| contains(element, part)),
        None => contains(whole, part),
    }
}

fn contains(whole: &Value, part: &Value) -> bool {
    match (whole, part) {
        (Value::Object(whole), Value::Object(parts)) => {
            parts.iter().all(|(name, part)| whole.get(name).is_some_and(|it| contains(it, part)))
        }
        (Value::Array(whole), Value::Array(parts)) => {
            parts.iter().all(|part| whole.iter().any(|it| contains(it, part)))
        }
        _ if whole.is_f64() || part.is_f64() => whole.as_f64() == part.as_f64(),
        _ => whole == part,
    }
}
