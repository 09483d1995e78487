//! The functions that a prepared expression calls in addition to the interpreter's.
//!
//! Their names begin with `@`, so a user's expression cannot call them.

use std::sync::{Arc, LazyLock};

use cel::common::ast::operators;
use cel::{Context, Env, ExecutionError, FunctionContext, ResolveResult, Value};
use regex::Regex;
use regex_syntax::hir::{Hir, HirKind};

use crate::guard::{spend, steps_for, weight};

/// Charges steps for a value, plus a given number for each of its items, and returns the value.
pub(crate) const PAID: &str = "@paid";

/// Matches text against the precompiled pattern with a given index.
pub(crate) const MATCHES: &str = "@matches";

/// Rewrites a time as databases write it to RFC 3339, for `timestamp`. Other values stay.
pub(crate) const RFC_3339: &str = "@rfc3339";

type Operation = fn(Value, Value) -> ResolveResult;

/// Arithmetic that mixes integers and doubles. CEL rejects that, but JSON has one number type: an
/// amount is 10 in one event and 9.5 in the next.
pub(crate) const ARITHMETIC: [(&str, &str, Operation); 4] = [
    (operators::ADD, "@add", add),
    (operators::SUBSTRACT, "@subtract", |left, right| left - right),
    (operators::MULTIPLY, "@multiply", |left, right| left * right),
    (operators::DIVIDE, "@divide", |left, right| left / right),
];

/// The interpreter's built-in functions, listed here because it cannot enumerate them.
pub(crate) const STANDARD: &str = "size contains startsWith endsWith matches bool bytes double \
    duration dyn int string timestamp type uint getDate getDayOfMonth getDayOfWeek getDayOfYear \
    getFullYear getHours getMilliseconds getMinutes getMonth getSeconds";

/// Names that stand for types, as in `type(data.id) == string`.
pub(crate) const TYPES: &str = "bool bytes double int list map null_type string uint";

/// Builds the evaluation context for an expression with these patterns.
pub(crate) fn context(patterns: Vec<Regex>) -> Context<'static, 'static> {
    const UNIQUE: &str = "no standard function begins with @";
    static LIBRARY: LazyLock<Arc<Env>> = LazyLock::new(|| Arc::new(Env::stdlib()));
    let mut context = Context::with_env(LIBRARY.clone());
    context.add_function(PAID, paid).expect(UNIQUE);
    let length_of =
        |pattern: &Regex| regex_syntax::parse(pattern.as_str()).map_or(0, |hir| unrolled(&hir));
    let patterns =
        Vec::from_iter(patterns.into_iter().map(|pattern| (length_of(&pattern), pattern)));
    let matches = move |text: Arc<String>, number: u64| -> ResolveResult {
        let (length, pattern) = &patterns[usize::try_from(number).expect("it was a usize")];
        pay(steps_for(text.len()).saturating_mul(1 + length / 4))?;
        Ok(pattern.is_match(&text).into())
    };
    context.add_function(MATCHES, matches).expect(UNIQUE);
    context.add_function(RFC_3339, as_rfc3339).expect(UNIQUE);
    for (_, name, operation) in ARITHMETIC {
        let function = move |left: Value, right: Value| -> ResolveResult {
            pay(weight(&left) + weight(&right))?;
            mixed(operation, left, right)
        };
        context.add_function(name, function).expect(UNIQUE);
    }
    context
}

fn as_rfc3339(value: Value) -> ResolveResult {
    let Value::String(text) = &value else { return Ok(value) };
    pay(steps_for(text.len()))?;
    Ok(quipu_event::as_rfc3339(text).map_or(value, Value::from))
}

/// Returns the length of a pattern with its repetitions expanded, which is the worst-case cost of a
/// search for each byte.
fn unrolled(pattern: &Hir) -> usize {
    match pattern.kind() {
        HirKind::Literal(literal) => literal.0.len(),
        HirKind::Repetition(repetition) => unrolled(&repetition.sub)
            .saturating_mul(repetition.max.unwrap_or(repetition.min).max(1) as usize),
        other => other.subs().iter().map(unrolled).fold(1, usize::saturating_add),
    }
}

/// Applies `operation`, converting an integer to a double if the other operand is one.
pub(crate) fn mixed(operation: Operation, left: Value, right: Value) -> ResolveResult {
    match (left, right) {
        (Value::Int(left), right @ Value::Float(_)) => operation((left as f64).into(), right),
        (left @ Value::Float(_), Value::Int(right)) => operation(left, (right as f64).into()),
        (left, right) => operation(left, right),
    }
}

pub(crate) fn add(left: Value, right: Value) -> ResolveResult {
    match (left, right) {
        (Value::Bytes(left), Value::Bytes(right)) => Ok([&left[..], &right].concat().into()),
        (left, right) => left + right,
    }
}

fn paid(call: &FunctionContext<'_, '_>) -> ResolveResult {
    // Charge BEFORE the value is copied: `all` and `exists` continue after an error.
    pay(1)?;
    let argument = |index: usize| Value::try_from(call.args[index].as_ref());
    let value = argument(0)?;
    let steps_of_items = match (&value, argument(1)?) {
        (Value::List(items), Value::UInt(each)) => items.len() as u64 * each,
        (Value::Map(map), Value::UInt(each)) => map.map.len() as u64 * each,
        _ => 0,
    };
    pay(steps_of_items.try_into().unwrap_or(usize::MAX))?;
    pay(weight(&value)).map(|()| value)
}

fn pay(steps: usize) -> Result<(), ExecutionError> {
    spend(steps).ok_or_else(|| ExecutionError::function_error(PAID, "no steps are left"))
}
