//! Makes aggregates of the subqueries that are values, because DataFusion plans a correlated one
//! only in that form.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    Expr, FunctionArgumentClause, FunctionArguments, GroupByExpr, OrderByKind, Query, Select,
    SelectItem, SetExpr, visit_expressions,
};

use super::expression;
use super::names::unqualified;
use crate::error::Result;

const AGGREGATES: [&str; 9] =
    ["avg", "bool_and", "bool_or", "count", "every", "first_value", "max", "min", "sum"];

/// For `(query)`. Unlike PostgreSQL, it does not fail for several rows.
pub fn first_value(query: &Query) -> Option<Result<Expr>> {
    let limit = query.limit_clause.as_ref().map(ToString::to_string);
    limit.is_none_or(|it| it.trim() == "LIMIT 1").then(|| aggregated(query, "first_value"))?.map(Ok)
}

/// For `ARRAY(query)`.
pub fn array(query: &Query) -> Option<Result<Expr>> {
    let is_whole = query.limit_clause.is_none() && query.body.as_select()?.distinct.is_none();
    let values = is_whole.then(|| aggregated(query, "array_agg"))??;
    Some(expression("coalesce($1, ARRAY[])", &[values]))
}

/// Whether it has an aggregate without groups, and so a row even for an empty table.
pub fn has_one_row(select: &Select) -> bool {
    let search = visit_expressions(&select.projection, |expr| match expr {
        Expr::Function(call) if call.over.is_none() => match &*unqualified(&call.name) {
            name if AGGREGATES.contains(&name) || name.ends_with("_agg") => {
                ControlFlow::Break(true)
            }
            _ => ControlFlow::Continue(()),
        },
        // The aggregates of a subquery are its own.
        Expr::Subquery(_) => ControlFlow::Break(false),
        _ => ControlFlow::Continue(()),
    });
    search.break_value() == Some(true) && !has_groups(select)
}

fn has_groups(select: &Select) -> bool {
    !matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty())
}

fn aggregated(query: &Query, function: &str) -> Option<Expr> {
    let mut query = query.clone();
    let SetExpr::Select(select) = &mut *query.body else { return None };
    if select.from.is_empty() || has_one_row(select) || has_groups(select) || query.fetch.is_some()
    {
        return None;
    }
    let [SelectItem::UnnamedExpr(value) | SelectItem::ExprWithAlias { expr: value, .. }] =
        &select.projection[..]
    else {
        return None;
    };
    let mut call = expression(&format!("{function}($1)"), std::slice::from_ref(value)).ok()?;
    if let Some(order) = query.order_by.take() {
        let (Expr::Function(call), OrderByKind::Expressions(mut keys)) = (&mut call, order.kind)
        else {
            return None;
        };
        let FunctionArguments::List(list) = &mut call.args else { return None };
        for key in keys.iter_mut().filter(|key| key.expr.to_string() == "1") {
            key.expr = value.clone();
        }
        list.clauses.push(FunctionArgumentClause::OrderBy(keys));
    }
    (select.projection, select.distinct) = (vec![SelectItem::UnnamedExpr(call)], None);
    query.limit_clause = None;
    Some(Expr::Subquery(Box::new(query)))
}
