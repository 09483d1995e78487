//! Turns a scan's conditions into partitions, offsets, index lookups and a filter for the nodes.
//!
//! Invariant: these select every event for which the conditions are true. They may select more.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::{Range, RangeInclusive};

use datafusion::arrow::datatypes::{DataType, TimeUnit};
use datafusion::common::ScalarValue;
use datafusion::logical_expr::expr::{BinaryExpr, Cast, InList, TryCast};
use datafusion::logical_expr::utils::{split_binary, split_conjunction};
use datafusion::logical_expr::{Expr, Operator};
use datafusion::sql::unparser::expr_to_sql;
use quipu_client::event::check_tag;
use serde_json::Value;

use super::Topic;
use super::columns::{TAGS, TIMES_MS, is_verbatim};
use crate::json::Function;

/// Below the nodes' limits.
const FILTER_BYTES_MAX: usize = 8_000;
const FILTER_DEPTH_MAX: usize = 6;
const IDS_MAX: usize = 1_000;
/// Each key is a call to each partition.
const KEYS_MAX: usize = 100;
/// Integers and doubles compare alike below this.
const EXACT_MAX: f64 = 1e15;

#[derive(Debug)]
pub struct Pushdown {
    pub partitions: Vec<u32>,
    pub offsets: Range<u64>,
    pub timestamps_ms: RangeInclusive<i64>,
    pub index: Option<(Index, Vec<String>)>,
    /// In CEL; empty if there is none.
    pub filter: String,
    /// The conditions that `filter` stands for.
    pub filtered: Vec<Expr>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Index {
    Id,
    Key,
    /// An event has any of the tags.
    Tag,
}

/// A condition that the nodes can check.
enum Condition<'a> {
    All(Vec<Self>),
    Any(Vec<Self>),
    /// `partition`, `offset`, or `timestamp` in ms.
    Within(&'a str, RangeInclusive<i64>),
    Equals(&'a str, &'a str),
    Cel(String),
}

impl Pushdown {
    pub fn new(topic: &Topic, filters: &[Expr]) -> Self {
        let (mut conditions, mut filter, mut filtered) = (Vec::new(), String::new(), Vec::new());
        for expr in filters {
            let Some(condition) = Condition::of(expr, 0) else { continue };
            let cel = condition.cel();
            let is_position = matches!(condition, Condition::Within("partition" | "offset", _));
            if !is_position && filter.len() + cel.len() < FILTER_BYTES_MAX {
                filter = if filter.is_empty() { cel } else { format!("{filter} && {cel}") };
                filtered.push(expr.clone());
            }
            conditions.push(condition);
        }
        let all = Condition::All(conditions);
        let lookup = |index, setting, column, count_max| {
            let values =
                all.values(column).filter(|it| it.len() <= count_max && !it.contains(""))?;
            topic.indexes(setting).then(|| (index, values.into_iter().map(String::from).collect()))
        };
        let (first, last) = all.bounds("offset");
        let [start, end] = [first, last.saturating_add(1)].map(|it| it.try_into().unwrap_or(0));
        let (earliest, latest) = all.bounds("timestamp");
        let numbers = (0..).take(topic.description.partitions.len());
        Self {
            partitions: numbers.filter(|number| all.admits_partition(*number)).collect(),
            offsets: start..end,
            timestamps_ms: earliest..=latest,
            index: lookup(Index::Id, "events", "id", IDS_MAX)
                .or_else(|| lookup(Index::Key, "keys", "key", KEYS_MAX))
                .or_else(|| {
                    let mut all = filters.iter().filter_map(|expr| any_of_tags(expr, 0));
                    let tags = all.find(|tags| (1..=IDS_MAX).contains(&tags.len()))?;
                    topic.indexes("tags").then_some((Index::Tag, tags))
                }),
            filter,
            filtered,
        }
    }

    /// Where a read of the log can begin. It can't end early, because a late event can follow.
    pub fn timestamp_ms_min(&self) -> Option<i64> {
        Some(*self.timestamps_ms.start()).filter(|ms| *ms > 0)
    }
}

impl fmt::Display for Pushdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "partitions={}", self.partitions.len())?;
        match self.offsets {
            Range { start, end } if end < i64::MAX.cast_unsigned() => {
                write!(f, ", offsets={start}..{end}")?;
            }
            Range { start: start @ 1.., .. } => write!(f, ", offsets={start}..")?,
            _ => {}
        }
        match (&self.index, self.timestamp_ms_min()) {
            (Some((Index::Id, _)), _) => return f.write_str(", index=id"),
            (Some((Index::Key, _)), _) => return f.write_str(", index=key"),
            (Some((Index::Tag, _)), _) => return f.write_str(", index=tag"),
            (None, Some(_)) => f.write_str(", index=timestamp")?,
            (None, None) => {}
        }
        let sql = |expr| expr_to_sql(expr).map_or_else(|_| expr.to_string(), |it| it.to_string());
        write!(f, ", node_filter=[{}]", Vec::from_iter(self.filtered.iter().map(sql)).join(", "))
    }
}

impl<'a> Condition<'a> {
    fn of(expr: &'a Expr, depth: usize) -> Option<Self> {
        let part = |part| Self::of(part, depth + 1);
        match expr {
            _ if depth > FILTER_DEPTH_MAX => None,
            Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }) => {
                let parts = Vec::from_iter(split_conjunction(expr).into_iter().filter_map(part));
                (!parts.is_empty()).then_some(Self::All(parts))
            }
            Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) => {
                let parts = split_binary(expr, Operator::Or).into_iter().map(part);
                parts.collect::<Option<_>>().map(Self::Any)
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => match right.as_literal() {
                Some(value) => Self::comparison(left, *op, value),
                None => Self::comparison(right, op.swap()?, left.as_literal()?),
            },
            Expr::InList(InList { expr, list, negated: false }) if !list.is_empty() => {
                let parts =
                    list.iter().map(|it| Self::comparison(expr, Operator::Eq, it.as_literal()?));
                parts.collect::<Option<_>>().map(Self::Any)
            }
            _ => None,
        }
    }

    fn comparison(left: &'a Expr, op: Operator, value: &'a ScalarValue) -> Option<Self> {
        let (inner, casts) = without_casts(left);
        let column = inner.try_as_col().map(|column| column.name());
        let text = value.try_as_str().flatten();
        match (column, &casts[..]) {
            (Some(name @ ("partition" | "offset")), [] | [DataType::Int64]) => {
                within(name, op, integer(value)?, 1)
            }
            (
                Some("timestamp"),
                [] | [DataType::Timestamp(TimeUnit::Nanosecond | TimeUnit::Microsecond, Some(_))],
            ) => {
                let (time, per_ms) = match value {
                    ScalarValue::TimestampMicrosecond(time, _) => ((*time)?, 1_000),
                    ScalarValue::TimestampNanosecond(time, _) => ((*time)?, 1_000_000),
                    _ => return None,
                };
                within("timestamp", op, time, per_ms)
            }
            (Some(name @ ("key" | "id" | "type" | "source" | "subject")), []) => {
                match (op, text.filter(|text| is_verbatim(text))?) {
                    (Operator::Eq, text) => Some(Self::Equals(name, text)),
                    (Operator::NotEq, text) => {
                        Some(Self::Cel(format!("{name} != {}", string(text))))
                    }
                    _ => None,
                }
            }
            (None, []) if op == Operator::Eq => {
                field_equals(&field(inner, Function::GetText)?, text?)
            }
            (None, [_, ..]) => field_compares(&field(inner, Function::GetText)?, &casts, op, value),
            _ => None,
        }
    }

    fn cel(&self) -> String {
        let joined = |parts: Vec<String>, operator| format!("({})", parts.join(operator));
        match self {
            Self::All(parts) => joined(parts.iter().map(Self::cel).collect(), " && "),
            Self::Any(parts) => joined(parts.iter().map(Self::cel).collect(), " || "),
            Self::Within(name, range) => {
                let bound = |operator, number: i64| match *name {
                    "timestamp" => format!("timestamp {operator} {}", timestamp(number)),
                    _ => format!("{name} {operator} {number}"),
                };
                match (*range.start(), *range.end()) {
                    (i64::MIN, last) => bound("<=", last),
                    (first, i64::MAX) => bound(">=", first),
                    (first, last) => joined(vec![bound(">=", first), bound("<=", last)], " && "),
                }
            }
            Self::Equals(name, text) => format!("{name} == {}", string(text)),
            Self::Cel(text) => text.clone(),
        }
    }

    /// The least and the greatest value that a column can have.
    fn bounds(&self, column: &str) -> (i64, i64) {
        let each = |part: &Self| part.bounds(column);
        let bounds = match self {
            Self::All(parts) => parts.iter().map(each).reduce(|a, b| (a.0.max(b.0), a.1.min(b.1))),
            Self::Any(parts) => parts.iter().map(each).reduce(|a, b| (a.0.min(b.0), a.1.max(b.1))),
            Self::Within(name, range) if *name == column => Some(range.clone().into_inner()),
            _ => None,
        };
        bounds.unwrap_or((i64::MIN, i64::MAX))
    }

    /// The values of which a column must have one.
    fn values(&self, column: &str) -> Option<BTreeSet<&'a str>> {
        match self {
            Self::All(parts) => {
                parts.iter().filter_map(|it| it.values(column)).reduce(|a, b| &a & &b)
            }
            Self::Any(parts) => parts.iter().try_fold(BTreeSet::new(), |mut all, part| {
                all.extend(part.values(column)?);
                Some(all)
            }),
            Self::Equals(name, text) if *name == column => Some([*text].into()),
            _ => None,
        }
    }

    fn admits_partition(&self, number: u32) -> bool {
        match self {
            Self::All(parts) => parts.iter().all(|part| part.admits_partition(number)),
            Self::Any(parts) => parts.iter().any(|part| part.admits_partition(number)),
            Self::Within("partition", range) => range.contains(&number.into()),
            _ => true,
        }
    }
}

/// Tags of which an event must have one, as in `'a' = ANY(_tags) OR 'b' = ANY(_tags)`.
fn any_of_tags(expr: &Expr, depth: usize) -> Option<Vec<String>> {
    let part = |part| any_of_tags(part, depth + 1);
    match expr {
        _ if depth > FILTER_DEPTH_MAX => None,
        Expr::BinaryExpr(BinaryExpr { op: Operator::And, .. }) => {
            split_conjunction(expr).into_iter().find_map(part)
        }
        Expr::BinaryExpr(BinaryExpr { op: Operator::Or, .. }) => {
            let parts = split_binary(expr, Operator::Or).into_iter().map(part);
            Some(parts.collect::<Option<Vec<_>>>()?.concat())
        }
        Expr::ScalarFunction(call) => match (call.name(), &call.args[..]) {
            // The dialect adds it to each `ANY`. It is never true.
            ("any_of_none", _) => Some(Vec::new()),
            ("array_has", [array, element]) => {
                without_casts(array).0.try_as_col().filter(|column| column.name() == TAGS)?;
                let tag = element.as_literal()?.try_as_str().flatten()?;
                check_tag(tag).is_ok().then(|| vec![tag.to_owned()])
            }
            _ => None,
        },
        _ => None,
    }
}

/// `column * scale OP value`.
fn within(column: &str, op: Operator, value: i64, scale: i64) -> Option<Condition<'_>> {
    let floor = value.div_euclid(scale);
    let ceiling = floor + i64::from(value.rem_euclid(scale) > 0);
    let range = match op {
        Operator::Eq => floor..=floor,
        Operator::Lt => i64::MIN..=ceiling.saturating_sub(1),
        Operator::LtEq => i64::MIN..=floor,
        Operator::Gt => floor.saturating_add(1)..=i64::MAX,
        Operator::GtEq => ceiling..=i64::MAX,
        _ => return None,
    };
    Some(Condition::Within(column, range))
}

/// `->>` gives the same text for `7` and `"7"`.
fn field_equals(field: &str, text: &str) -> Option<Condition<'static>> {
    let as_string = format!("{field} == {}", string(text));
    let other = match serde_json::from_str(text) {
        _ if text.starts_with(['[', '{']) => return None,
        Ok(Value::Bool(truth)) => truth.to_string(),
        Ok(Value::Number(number)) => double(number.as_f64()?)?,
        _ => return Some(Condition::Cel(as_string)),
    };
    Some(Condition::Cel(format!("({field} == {other} || {as_string})")))
}

/// Selects all strings too, which the cast may turn into numbers.
fn field_compares(
    field: &str,
    casts: &[&DataType],
    op: Operator,
    value: &ScalarValue,
) -> Option<Condition<'static>> {
    // The most by which the casts round.
    let mut margin = 0.0;
    for (number, cast) in casts.iter().rev().enumerate() {
        margin += match cast {
            DataType::Float64 => 0.0,
            DataType::Int16 | DataType::Int32 | DataType::Int64 => f64::from(number > 0),
            DataType::Decimal128(_, 0..) => 1.0,
            _ => return None,
        };
    }
    let ScalarValue::Float64(Some(number)) = value.cast_to(&DataType::Float64).ok()? else {
        return None;
    };
    let (least, most) = (double(number - margin)?, double(number + margin)?);
    let as_number = match op {
        Operator::Eq if least == most => format!("{field} == {least}"),
        Operator::Eq => format!("{field} >= {least} && {field} <= {most}"),
        Operator::Lt | Operator::LtEq => format!("{field} <= {most}"),
        Operator::Gt | Operator::GtEq => format!("{field} >= {least}"),
        _ => return None,
    };
    Some(Condition::Cel(format!("({as_number} || {field} >= \"\")")))
}

/// The CEL for a path of names into `data`, whose last step is `function`.
fn field(expr: &Expr, function: Function) -> Option<String> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let [parent, name] = &call.args[..] else { return None };
    let parent = match parent {
        Expr::Column(column) if column.name == "data" => "data".into(),
        _ => field(parent, Function::Get)?,
    };
    let name = string(name.as_literal()?.try_as_str()??);
    (call.name() == function.name()).then(|| format!("{parent}[{name}]"))
}

/// The outermost cast comes first.
fn without_casts(mut inner: &Expr) -> (&Expr, Vec<&DataType>) {
    let mut casts = Vec::new();
    while let Expr::Cast(Cast { expr, field }) | Expr::TryCast(TryCast { expr, field }) = inner {
        casts.push(field.data_type());
        inner = expr;
    }
    (inner, casts)
}

fn integer(value: &ScalarValue) -> Option<i64> {
    match value {
        ScalarValue::Int32(number) => number.map(i64::from),
        ScalarValue::Int64(number) => *number,
        _ => None,
    }
}

/// Writes each character as its number, so that no text of a user is in a filter's source.
fn string(text: &str) -> String {
    let escaped = text.chars().map(u32::from).map(|code| match code {
        0..0x80 => format!("\\x{code:02x}"),
        _ => format!("\\U{code:08x}"),
    });
    format!("\"{}\"", String::from_iter(escaped))
}

fn double(number: f64) -> Option<String> {
    (number.abs() < EXACT_MAX).then(|| format!("{number:?}"))
}

fn timestamp(ms: i64) -> String {
    let time = chrono::DateTime::from_timestamp_millis(ms.clamp(TIMES_MS.start, TIMES_MS.end - 1));
    format!("timestamp(\"{}\")", time.expect("it is in the range").to_rfc3339())
}
