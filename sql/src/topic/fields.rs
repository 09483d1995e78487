//! Makes the fields of `data` that a query uses columns of its scan, so that the columnar copy can
//! supply them without the JSON.
//!
//! `data->>'a'` becomes the column `text:a`. Its cast to a double becomes `float:a` where that is
//! not NULL, and else the cast of `rest:float:a`. So a cast still fails only in the rows that reach
//! it, and a scan may always leave a typed column NULL.

use std::collections::BTreeSet;
use std::sync::Arc;

use datafusion::arrow::array::{ArrayRef, AsArray, RecordBatch, new_null_array};
use datafusion::arrow::compute;
use datafusion::arrow::datatypes::{DataType, Field, SchemaRef};
use datafusion::common::tree_node::{Transformed, TransformedResult, TreeNode, TreeNodeRecursion};
use datafusion::common::{Column, Result as PlanResult, internal_err};
use datafusion::datasource::{TableProvider, provider_as_source, source_as_provider};
use datafusion::logical_expr::expr::{Cast, TryCast};
use datafusion::logical_expr::expr_rewriter::NamePreserver;
use datafusion::logical_expr::{Aggregate, Expr, Filter, LogicalPlan, Projection, SubqueryAlias};
use datafusion::logical_expr::{TableScan, TableScanBuilder, cast, when};

use super::{TopicTable, columns};
use crate::error::{Result, SqlState};
use crate::json::{self, Function};

pub const DATA: &str = "data";
pub const TEXT: &str = "text:";
pub const FLOAT: &str = "float:";
pub const INT: &str = "int:";
/// Before the name of a typed column: has the field's text at least where that one is NULL.
const REST: &str = "rest:";

/// What the column of a field holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FieldColumn<'a> {
    Text { name: &'a str },
    Typed { is_float: bool },
    Rest { name: &'a str, typed: &'a str },
}

impl<'a> FieldColumn<'a> {
    pub fn of(column: &'a str) -> Option<Self> {
        if let Some(typed) = column.strip_prefix(REST) {
            return Some(Self::Rest { name: typed.split_once(':')?.1, typed });
        }
        let is_float = column.starts_with(FLOAT);
        let typed = (is_float || column.starts_with(INT)).then_some(Self::Typed { is_float });
        typed.or(column.strip_prefix(TEXT).map(|name| Self::Text { name }))
    }
}

/// The field of a schema for such a column.
pub fn field(column: &str) -> Option<Field> {
    let data_type = match FieldColumn::of(column)? {
        FieldColumn::Typed { is_float: true } => DataType::Float64,
        FieldColumn::Typed { is_float: false } => DataType::Int32,
        FieldColumn::Text { .. } | FieldColumn::Rest { .. } => DataType::Utf8,
    };
    Some(Field::new(column, data_type, true))
}

/// Makes the columns of `schema` from those of `source`. If that has a typed column without the
/// field's text, the typed one must have all values.
pub fn derive(source: &RecordBatch, schema: &SchemaRef) -> Result<RecordBatch> {
    let text = |name: &str| -> Option<ArrayRef> {
        let stored = source.column_by_name(&format!("{TEXT}{name}")).cloned();
        stored.or_else(|| {
            let data = compute::cast(source.column_by_name(DATA)?, &json::JSON).ok()?;
            Some(Arc::new(json::field_texts(data.as_string(), name)))
        })
    };
    let each = schema.fields().iter().map(|field| {
        let nulls = || Some(new_null_array(field.data_type(), source.num_rows()));
        let array = match (source.column_by_name(field.name()), FieldColumn::of(field.name())) {
            (Some(array), _) => Some(compute::cast(array, field.data_type())?),
            (None, Some(FieldColumn::Typed { .. })) => nulls(),
            (None, Some(FieldColumn::Rest { name, typed }))
                if source.column_by_name(typed).is_some() =>
            {
                source.column_by_name(&format!("{TEXT}{name}")).cloned().or_else(nulls)
            }
            (None, Some(FieldColumn::Text { name } | FieldColumn::Rest { name, .. })) => text(name),
            (None, None) => None,
        };
        array.ok_or_else(|| SqlState::INTERNAL.error(format!("a scan lacks {}", field.name())))
    });
    columns::batch(schema, source.num_rows(), each.collect::<Result<Vec<_>>>()?.into_iter())
}

/// Rewrites an optimized plan, whose filters are as close to their scans as they can be.
pub fn push_into_scans(plan: LogicalPlan) -> PlanResult<LogicalPlan> {
    let rewrite = |node: LogicalPlan| {
        let (LogicalPlan::Projection(Projection { input, .. })
        | LogicalPlan::Aggregate(Aggregate { input, .. })) = &node
        else {
            return Ok(Transformed::no(node));
        };
        let Some(data) = name_of_data(input) else { return Ok(Transformed::no(node)) };
        let node = with_named_columns(node, &data)?;
        let wanted = used_columns(&node.expressions());
        let node = node.map_children(|input| with_only(input, &wanted).map(Transformed::yes))?;
        Ok(Transformed::yes(node.data))
    };
    plan.transform_down_with_subqueries(rewrite).data()
}

/// Replaces the fields of the column with the name `data` by their own columns.
pub fn with_columns(expr: Expr, data: &str) -> PlanResult<Expr> {
    let column = |name: String| Expr::Column(Column::new_unqualified(name));
    let rewrite = |expr: Expr| {
        use Expr::{Cast as Strict, TryCast as Lenient};
        if let Strict(Cast { expr: text, field }) | Lenient(TryCast { expr: text, field }) = &expr
            && let Some(name) = field_name(text, data)
            && let to @ (DataType::Float64 | DataType::Int32 | DataType::Int64) = field.data_type()
        {
            let typed = format!("{}{name}", if to.is_floating() { FLOAT } else { INT });
            let value = cast(column(typed.clone()), to.clone());
            let rest =
                expr.map_children(|_| Ok(Transformed::yes(column(format!("{REST}{typed}")))));
            let either = when(column(typed).is_not_null(), value).otherwise(rest?.data)?;
            return Ok(Transformed::new(either, true, TreeNodeRecursion::Jump));
        }
        Ok(match field_name(&expr, data) {
            Some(name) => Transformed::yes(column(format!("{TEXT}{name}"))),
            None => Transformed::no(expr),
        })
    };
    expr.transform_down(rewrite).data()
}

pub fn used_columns(exprs: &[Expr]) -> BTreeSet<String> {
    exprs.iter().flat_map(Expr::column_refs).map(|column| column.name.clone()).collect()
}

/// `NAME`, if `expr` is `data->>'NAME'`.
fn field_name<'a>(expr: &'a Expr, data: &str) -> Option<&'a str> {
    let Expr::ScalarFunction(call) = expr else { return None };
    let [Expr::Column(column), name] = &call.args[..] else { return None };
    let name = name.as_literal()?.try_as_str()??;
    (call.name() == Function::GetText.name() && column.name == data).then_some(name)
}

/// The name under which `plan` passes on the `data` of a topic's scan, if [`with_only`] can change
/// that plan.
fn name_of_data(plan: &LogicalPlan) -> Option<String> {
    let name = match plan {
        LogicalPlan::TableScan(scan) => topic_of(scan).map(|_| DATA.to_owned())?,
        LogicalPlan::Filter(Filter { input, .. })
        | LogicalPlan::SubqueryAlias(SubqueryAlias { input, .. }) => name_of_data(input)?,
        LogicalPlan::Projection(projection) => {
            let data = name_of_data(&projection.input)?;
            let is_data = |expr: &Expr| {
                let expr = if let Expr::Alias(alias) = expr { &alias.expr } else { expr };
                expr.try_as_col().is_some_and(|column| column.name == data)
            };
            projection.schema.field(projection.expr.iter().position(is_data)?).name().clone()
        }
        _ => return None,
    };
    let names = || plan.schema().fields().iter().map(|field| field.name());
    // A user's alias could look like a field's column.
    let is_clear = names().all(|name| FieldColumn::of(name).is_none());
    (is_clear && names().filter(|other| **other == name).count() == 1).then_some(name)
}

fn topic_of(scan: &TableScan) -> Option<TopicTable> {
    source_as_provider(&scan.source).ok()?.downcast_ref::<TopicTable>().cloned()
}

/// As [`with_columns`] for all expressions of a node, whose schema stays.
fn with_named_columns(node: LogicalPlan, data: &str) -> PlanResult<LogicalPlan> {
    let names = NamePreserver::new(&node);
    let rewrite = |expr: Expr| {
        let name = names.save(&expr);
        Ok(Transformed::yes(name.restore(with_columns(expr, data)?)))
    };
    let each = |expr| match expr {
        Expr::GroupingSet(_) => expr.map_children(rewrite),
        _ => rewrite(expr),
    };
    node.map_expressions(each).data()
}

/// The plan with at least the `wanted` columns, among which may be those of fields.
fn with_only(plan: LogicalPlan, wanted: &BTreeSet<String>) -> PlanResult<LogicalPlan> {
    let of_fields = || wanted.iter().filter_map(|name| field(name));
    let below = |input, wanted| with_only(Arc::unwrap_or_clone(input), &wanted).map(Arc::new);
    let data = plan.inputs().first().and_then(|input| name_of_data(input)).unwrap_or_default();
    Ok(match with_named_columns_unless_scan(plan, &data)? {
        LogicalPlan::TableScan(scan) if let Some(mut table) = topic_of(&scan) => {
            table.fields = of_fields().collect();
            let schema = table.schema();
            let projection = wanted.iter().map(|name| schema.index_of(name));
            let projection = projection.collect::<Result<_, _>>()?;
            let built = TableScanBuilder::new(scan.table_name, provider_as_source(Arc::new(table)))
                .with_projection(Some(projection))
                .with_filters(scan.filters)
                .with_fetch(scan.fetch);
            LogicalPlan::TableScan(built.build()?)
        }
        LogicalPlan::Filter(Filter { predicate, input, .. }) => {
            let input = below(input, wanted | &used_columns(std::slice::from_ref(&predicate)))?;
            LogicalPlan::Filter(Filter::try_new(predicate, input)?)
        }
        LogicalPlan::SubqueryAlias(SubqueryAlias { input, alias, .. }) => {
            LogicalPlan::SubqueryAlias(SubqueryAlias::try_new(
                below(input, wanted.clone())?,
                alias,
            )?)
        }
        LogicalPlan::Projection(Projection { expr, input, schema, .. }) => {
            let kept = expr.into_iter().zip(schema.fields());
            let kept = kept.filter(|(_, field)| wanted.contains(field.name())).map(|it| it.0);
            let added = of_fields().map(|it| Expr::Column(Column::new_unqualified(it.name())));
            let exprs = Vec::from_iter(kept.chain(added));
            let input = below(input, used_columns(&exprs))?;
            LogicalPlan::Projection(Projection::try_new(exprs, input)?)
        }
        other => return internal_err!("no scan is below {}", other.display()),
    })
}

/// A scan keeps its conditions, from which those for the nodes are made.
fn with_named_columns_unless_scan(plan: LogicalPlan, data: &str) -> PlanResult<LogicalPlan> {
    if matches!(plan, LogicalPlan::TableScan(_)) {
        Ok(plan)
    } else {
        with_named_columns(plan, data)
    }
}

#[cfg(test)]
mod tests {
    use datafusion::arrow::array::{Float64Array, LargeStringArray, StringArray};
    use datafusion::arrow::datatypes::Schema;

    use super::*;

    fn derived(source: Vec<(&str, ArrayRef)>, column: &str) -> ArrayRef {
        let schema = Arc::new(Schema::new(Vec::from_iter(field(column))));
        let source = RecordBatch::try_from_iter(source).expect("the lengths are equal");
        derive(&source, &schema).expect("the source has it").column(0).clone()
    }

    #[test]
    fn a_cast_gets_its_texts_unless_the_typed_column_has_all_values() {
        let data = || (DATA, Arc::new(LargeStringArray::from(vec![r#"{"a:b":1.0}"#])) as _);
        let typed = || ("float:a:b", Arc::new(Float64Array::from(vec![1.0])) as _);
        let text: ArrayRef = Arc::new(StringArray::from(vec!["1.0"]));
        assert_eq!(derived(vec![data()], "float:a:b").null_count(), 1);
        assert_eq!(&derived(vec![data()], "rest:float:a:b"), &text);
        assert_eq!(derived(vec![typed()], "rest:float:a:b").null_count(), 1);
        assert_eq!(&derived(vec![typed(), ("text:a:b", text.clone())], "rest:float:a:b"), &text);
    }
}
