//! Writes functions and operators of PostgreSQL and TimescaleDB with those of DataFusion.

use datafusion::sql::sqlparser::ast::{
    Array, BinaryOperator, DataType, Expr, Function, FunctionArg,
};
use datafusion::sql::sqlparser::ast::{
    FunctionArgExpr, FunctionArguments, Ident, Interval, ObjectName, SelectItem, TableFactor,
    UnaryOperator, Value,
};

use super::names::unqualified;
use super::{expression, string, unions};
use crate::error::{Result, SqlState, not_supported};
use crate::functions::parsing::{array_elements, with_units};
use crate::settings::Settings;

/// The patterns of `to_char`, each before those that begin it, with those of `strftime`.
const TIME_PATTERNS: [(&str, &str); 29] = [
    ("YYYY", "%Y"),
    ("YY", "%y"),
    ("IYYY", "%G"),
    ("IW", "%V"),
    ("MM", "%m"),
    ("FMMonth", "%B"),
    ("FMMM", "%-m"),
    ("FMDay", "%A"),
    ("FMDD", "%-d"),
    ("Q", "%q"),
    ("yyyy", "%Y"),
    ("mm", "%m"),
    ("dd", "%d"),
    ("hh24", "%H"),
    ("mi", "%M"),
    ("ss", "%S"),
    ("US", "%6f"),
    ("Mon", "%b"),
    ("DDD", "%j"),
    ("DD", "%d"),
    ("Dy", "%a"),
    ("HH24", "%H"),
    ("HH12", "%I"),
    ("MI", "%M"),
    ("SS", "%S"),
    ("MS", "%3f"),
    ("AM", "%p"),
    ("\"T\"", "T"),
    ("\"Z\"", "Z"),
];

/// Returns the replacement of `expr`, if it needs one.
pub fn rewrite(expr: &mut Expr, settings: &Settings) -> Result<Option<Expr>> {
    match expr {
        Expr::Function(call) => {
            if call.name.0.len() == 2 && call.name.0[0].to_string() == "pg_catalog" {
                call.name.0.remove(0);
            }
            match &*unqualified(&call.name) {
                "every" => call.name = ObjectName::from(Ident::new("bool_and")),
                "variance" => call.name = ObjectName::from(Ident::new("var_samp")),
                _ => {}
            }
            function(call, settings)
        }
        Expr::Identifier(name) if is_current_schema(name) => {
            Ok(Some(string(crate::catalog::SCHEMA)))
        }
        Expr::AnyOp { .. } | Expr::AllOp { .. } => any_or_all(expr),
        Expr::Cast { .. } => cast(expr),
        // The parser gives `^` precedence over the sign.
        Expr::UnaryOp { op: UnaryOperator::Minus, expr: power }
            if matches!(**power, Expr::BinaryOp { op: BinaryOperator::PGExp, .. }) =>
        {
            let mut base = &mut **power;
            while let Expr::BinaryOp { op: BinaryOperator::PGExp, left, .. } = base {
                base = left;
            }
            *base = expression("-$1", std::slice::from_ref(base))?;
            Ok(Some(*power.clone()))
        }
        Expr::BinaryOp { left, op: BinaryOperator::HashArrow, right } => {
            path(left, right, "$1 -> $2")
        }
        Expr::BinaryOp { left, op: BinaryOperator::HashLongArrow, right } => {
            path(left, right, "$1 ->> $2")
        }
        // The tokenizer takes the sign of a negative index for a part of the operator.
        Expr::BinaryOp { left, op: BinaryOperator::Custom(op), right }
            if op == "->-" || op == "->>-" =>
        {
            let template = format!("$1 {} -$2", op.trim_end_matches('-'));
            expression(&template, &[*left.clone(), *right.clone()]).map(Some)
        }
        Expr::Interval(Interval { value, .. }) => {
            if let Some(words) = text(value).filter(|text| text.contains(':')) {
                **value = string(with_units(words));
            }
            Ok(None)
        }
        Expr::Like { pattern, escape_char, .. } | Expr::ILike { pattern, escape_char, .. } => {
            if let Some(escape) = escape_char.take() {
                let arguments = [*pattern.clone(), Expr::Value(escape)];
                **pattern = expression("like_escape($1, $2)", &arguments)?;
            }
            Ok(None)
        }
        Expr::Extract { .. } => expression("$1::float8", std::slice::from_ref(expr)).map(Some),
        Expr::InList { expr, list, negated } => in_list(expr, Some(std::mem::take(list)), *negated),
        Expr::Substring { substring_from: Some(from), .. } if text(from).is_some() => {
            Err(not_supported("substring by a pattern"))
        }
        Expr::AtTimeZone { timestamp, time_zone } => {
            expression("timezone($1, $2)", &[*time_zone.clone(), *timestamp.clone()]).map(Some)
        }
        Expr::Collate { expr, collation }
            if matches!(&*unqualified(collation), "C" | "default") =>
        {
            Ok(Some(*expr.clone()))
        }
        _ => Ok(None),
    }
}

fn any_or_all(expr: &mut Expr) -> Result<Option<Expr>> {
    match expr {
        // DataFusion would take a column of the outer query for one of the same name within.
        Expr::AnyOp { right, .. } | Expr::AllOp { right, .. }
            if let Expr::Subquery(query) = &**right =>
        {
            let mut query = query.clone();
            unions::wrap(&mut query, "compared\0set")?;
            **right = Expr::Subquery(query);
            Ok(None)
        }
        Expr::AnyOp { left, compare_op: BinaryOperator::Eq, right, .. }
            if let list @ Some(_) = elements(right)? =>
        {
            in_list(left, list, false)
        }
        Expr::AnyOp { right, .. } => {
            let array = *right.clone();
            expression("($1 OR any_of_none($2)) AND NOT is_empty_array($2)", &[expr.clone(), array])
                .map(Some)
        }
        Expr::AllOp { left, compare_op: BinaryOperator::NotEq, right } => {
            in_list(left, elements(right)?, true)
        }
        _ => Ok(None),
    }
}

fn cast(expr: &mut Expr) -> Result<Option<Expr>> {
    match expr {
        // Arrow would cut off the fraction.
        Expr::Cast {
            expr, data_type: DataType::Timestamp(Some(digits @ (0 | 3)), zone), ..
        } => {
            let (unit, half) =
                if *digits == 0 { ("second", 500_000) } else { ("millisecond", 500) };
            let to = DataType::Timestamp(None, *zone);
            let template =
                format!("date_trunc('{unit}', $1::{to} + interval '{half} microseconds')");
            expression(&template, std::slice::from_ref(expr)).map(Some)
        }
        Expr::Cast { expr: inner, data_type: DataType::Array(_), .. } => {
            if let Some(elem) = elements(inner)? {
                **inner = Expr::Array(Array { elem, named: true });
            }
            Ok(None)
        }
        Expr::Cast { expr, data_type: DataType::JSON | DataType::JSONB, .. } => {
            let checked = text(expr).map(serde_json::from_str::<serde::de::IgnoredAny>).transpose();
            checked
                .map(|_| None)
                .map_err(|error| SqlState::INVALID_TEXT.error(format!("invalid JSON: {error}")))
        }
        Expr::Cast { expr, data_type: DataType::Bytea, .. } => {
            let hex = text(expr).and_then(|text| text.strip_prefix("\\x"));
            hex.map(|hex| expression("decode($1, 'hex')", &[string(hex)])).transpose()
        }
        _ => Ok(None),
    }
}

fn is_current_schema(name: &Ident) -> bool {
    name.quote_style.is_none() && name.value.eq_ignore_ascii_case("current_schema")
}

/// A series among a query's columns makes rows, where DataFusion makes an array.
pub fn unnest_series(item: &mut SelectItem) -> Result<()> {
    fn unnest(expr: &mut Expr) -> Result<()> {
        match expr {
            Expr::Function(call) if unqualified(&call.name) == "generate_series" => {
                *expr = expression("unnest($1)", std::slice::from_ref(expr))?;
                Ok(())
            }
            Expr::BinaryOp { left, right, .. } => unnest(left).and_then(|()| unnest(right)),
            Expr::Cast { expr, .. } | Expr::Nested(expr) => unnest(expr),
            _ => Ok(()),
        }
    }
    if let SelectItem::ExprWithAlias { expr, .. } = item { unnest(expr) } else { Ok(()) }
}

/// A series of times takes quoted constants, and makes instants of dates.
pub fn type_series(table: &mut TableFactor) -> Result<()> {
    let TableFactor::Table { name, args: Some(call), .. } = table else { return Ok(()) };
    if unqualified(name) != "generate_series" {
        return Ok(());
    }
    let is_number = |text: &str| text.parse::<i64>().is_ok();
    for (position, argument) in call.args.iter_mut().enumerate() {
        let FunctionArg::Unnamed(FunctionArgExpr::Expr(value)) = argument else { continue };
        let template = match (&*value, text(value)) {
            (_, Some(text)) if is_number(text) => "$1::bigint",
            (_, Some(_)) if position == 2 => "$1::interval",
            (_, Some(_)) | (Expr::Cast { data_type: DataType::Date, .. }, _) => "$1::timestamptz",
            (Expr::TypedString(it), _) if it.data_type == DataType::Date => "$1::timestamptz",
            _ => continue,
        };
        *value = expression(template, std::slice::from_ref(value))?;
    }
    Ok(())
}

pub fn arguments(call: &Function) -> Option<Vec<Expr>> {
    let plain = |argument: &FunctionArg| match argument {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr.clone()),
        _ => None,
    };
    match &call.args {
        FunctionArguments::List(list) => list.args.iter().map(plain).collect(),
        FunctionArguments::None => Some(Vec::new()),
        FunctionArguments::Subquery(_) => None,
    }
}

/// The text of a string constant.
pub fn text(expr: &Expr) -> Option<&str> {
    match expr {
        Expr::Cast { expr, data_type: DataType::Text | DataType::Varchar(None), .. }
        | Expr::Nested(expr) => text(expr),
        Expr::Value(value) => match &value.value {
            Value::SingleQuotedString(text) | Value::EscapedStringLiteral(text) => Some(text),
            _ => None,
        },
        _ => None,
    }
}

fn function(call: &Function, settings: &Settings) -> Result<Option<Expr>> {
    let (name, Some(arguments)) = (unqualified(&call.name), arguments(call)) else {
        return Ok(None);
    };
    let constant =
        |expr| text(expr).ok_or_else(|| not_supported(format!("{name} without a constant text")));
    Ok(Some(match (name.as_str(), &arguments[..]) {
        ("current_user" | "session_user" | "user", []) => string(&settings.user),
        // These can return the Arrow type that stands for JSON.
        ("string_agg" | "concat" | "concat_ws", _) => {
            expression("$1::text", &[Expr::Function(call.clone())])?
        }
        ("current_catalog", []) => string(crate::catalog::DATABASE),
        ("current_setting", [name, ..]) => string(settings.get(constant(name)?)?),
        ("version", []) => string(format!(
            "PostgreSQL {} (quipu-sql {})",
            settings.get("server_version")?,
            env!("CARGO_PKG_VERSION")
        )),
        ("time_bucket", [width, _]) => {
            // As in TimescaleDB, weeks begin on a Monday, and months on their first day.
            let width = width.to_string().to_lowercase();
            let mut units = width.split(|it: char| !it.is_alphabetic());
            let is_months = |unit: &str| ["mon", "y", "dec", "cent"].map(|it| unit.starts_with(it));
            let day = if units.any(|unit| is_months(unit).contains(&true)) { 1 } else { 3 };
            expression(
                &format!("date_bin($1::interval, $2, '2000-01-0{day}T00:00:00Z')"),
                &arguments,
            )?
        }
        ("time_bucket" | "date_bin", [_, _, origin]) => {
            let cast = if text(origin).is_some() { "::timestamptz" } else { "" };
            expression(&format!("date_bin($1::interval, $2, $3{cast})"), &arguments)?
        }
        // DataFusion's is NULL for a horizontal line.
        ("regr_r2", [_, _]) => {
            let spread = Function { name: Ident::new("regr_sxx").into(), ..call.clone() };
            let calls = [call.clone(), spread].map(Expr::Function);
            expression("coalesce($1, CASE WHEN $2 > 0 THEN 1::float8 END)", &calls)?
        }
        ("date", [_]) => expression("$1::date", &arguments)?,
        ("set_config", [name, value, _]) if settings.ignores(constant(name)?) => {
            expression("$1::text", std::slice::from_ref(value))?
        }
        ("date_part", _) => expression("$1::float8", &[Expr::Function(call.clone())])?,
        ("to_char" | "to_date" | "to_timestamp", [time, pattern]) => expression(
            &format!("{name}($1, $2)"),
            &[time.clone(), string(strftime(constant(pattern)?)?)],
        )?,
        _ => return Ok(None),
    }))
}

fn strftime(mut pattern: &str) -> Result<String> {
    let mut format = String::new();
    while !pattern.is_empty() {
        let known = TIME_PATTERNS.into_iter().find(|(ours, _)| pattern.starts_with(ours));
        let separator = pattern.get(..1).filter(|it| " -/:.,_".contains(it)).map(|it| (it, it));
        let (ours, theirs) =
            known.or(separator).ok_or_else(|| not_supported(format!("the pattern '{pattern}'")))?;
        format += theirs;
        pattern = &pattern[ours.len()..];
    }
    Ok(format)
}

/// The elements of an array that is written out.
fn elements(array: &Expr) -> Result<Option<Vec<Expr>>> {
    if let Some(text) = text(array) {
        let each = array_elements(text)?.into_iter();
        return Ok(Some(each.map(|it| it.map_or(Expr::value(Value::Null), string)).collect()));
    }
    match array {
        Expr::Array(array) => Ok(Some(array.elem.clone())),
        Expr::Nested(expr) | Expr::Cast { expr, data_type: DataType::Array(_), .. } => {
            elements(expr)
        }
        _ => Ok(None),
    }
}

/// Takes NULL out of the list, because DataFusion loses it when it merges two lists.
fn in_list(left: &Expr, list: Option<Vec<Expr>>, negated: bool) -> Result<Option<Expr>> {
    let Some(mut list) = list else { return Ok(None) };
    let nulls = list.extract_if(.., |it| is_null(it)).count();
    let others = match list.is_empty() {
        true => Expr::value(Value::Boolean(negated)),
        false => Expr::InList { expr: Box::new(left.clone()), list, negated },
    };
    let with_null = if negated { "$1 AND NULL::bool" } else { "$1 OR NULL::bool" };
    Ok(Some(if nulls == 0 { others } else { expression(with_null, &[others])? }))
}

fn is_null(expr: &Expr) -> bool {
    match expr {
        Expr::Cast { expr, .. } | Expr::Nested(expr) => is_null(expr),
        _ => *expr == Expr::value(Value::Null),
    }
}

fn path(json: &Expr, steps: &Expr, last_step: &str) -> Result<Option<Expr>> {
    let steps = elements(steps)?.filter(|steps| steps.len() <= 32);
    let steps =
        steps.ok_or_else(|| not_supported("a path that is no constant of at most 32 steps"))?;
    let mut found = json.clone();
    if steps.is_empty() {
        let wrapped = expression("('[' || $1::text || ']')::json", &[found])?;
        return expression(&last_step.replace("$2", "0"), &[wrapped]).map(Some);
    }
    for (number, step) in (1..).zip(&steps) {
        let index = text(step).and_then(|text| text.parse::<i32>().ok());
        let step = index.map_or(Ok(step.clone()), |index| expression(&index.to_string(), &[]))?;
        found =
            expression(if number == steps.len() { last_step } else { "$1 -> $2" }, &[found, step])?;
    }
    Ok(Some(found))
}
