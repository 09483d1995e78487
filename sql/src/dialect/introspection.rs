//! Rewrites the queries by which psql, drivers and Grafana read the catalog.
//!
//! The rules of `datafusion-pg-catalog` turn some subqueries into NULL. That suits tables without
//! defaults or constraints, but would falsify a query of events, which therefore never gets them.

use std::ops::ControlFlow;
use std::sync::LazyLock;

use datafusion::sql::sqlparser::ast::{
    DataType, Expr, JoinOperator, ObjectName, Query, Select, SelectItem, Statement,
};
use datafusion::sql::sqlparser::ast::{
    TableFactor, VisitMut, VisitorMut, visit_expressions, visit_relations,
};
use datafusion_pg_catalog::pg_catalog::PG_CATALOG_TABLES;
use datafusion_pg_catalog::sql::PostgresCompatibilityParser;

use super::expressions::{arguments, text};
use super::names::{name_columns, unqualified};
use super::{expression, parser, replace};
use crate::error::{Result, SqlError};

/// System tables of things that no topic has. Queries of them use SQL that DataFusion can't plan.
const EMPTY: [&str; 7] = [
    "pg_constraint",
    "pg_index",
    "pg_inherits",
    "pg_policy",
    "pg_publication",
    "pg_statistic_ext",
    "pg_trigger",
];
const FUNCTIONS: [&str; 5] =
    ["generate_series", "parse_ident", "pg_get_keywords", "string_to_array", "unnest"];

static RULES: LazyLock<PostgresCompatibilityParser> =
    LazyLock::new(PostgresCompatibilityParser::new);

struct Rewriter;

pub fn rewrite(mut statement: Statement) -> Result<Statement> {
    let (mut has_system, mut has_other) = (false, false);
    let _ = visit_relations(&statement, |name| {
        has_system |= is_system(name);
        has_other |= !is_system(name) && !FUNCTIONS.contains(&&*unqualified(name));
        ControlFlow::<()>::Continue(())
    });
    let _ = visit_expressions(&statement, |expr| {
        has_system |=
            matches!(expr, Expr::Function(call) if unqualified(&call.name).starts_with("pg_"));
        ControlFlow::<()>::Continue(())
    });
    if !has_system || has_other {
        return Ok(statement);
    }
    statement.visit(&mut Rewriter).break_value().map_or_else(|| Ok(RULES.rewrite(statement)), Err)
}

fn is_system(name: &ObjectName) -> bool {
    match &name.0[..] {
        [.., schema, _] => schema.as_ident().is_some_and(|schema| {
            matches!(&*schema.value.to_lowercase(), "pg_catalog" | "information_schema")
        }),
        _ => PG_CATALOG_TABLES.contains(&&*unqualified(name)),
    }
}

impl VisitorMut for Rewriter {
    type Break = SqlError;

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlError> {
        if query.body.as_select().is_some_and(|select| select.from.is_empty()) {
            query.order_by = None;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<SqlError> {
        name_columns(&mut select.projection);
        if let Some(empty) = without_rows(select) {
            *select = empty;
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        replace(simplified(expr).transpose(), expr)
    }
}

/// A query with the same columns, if `select` reads a table that is always empty.
fn without_rows(select: &Select) -> Option<Select> {
    if !reads_empty_table(select) {
        return None;
    }
    let columns = select.projection.iter().map(|item| match item {
        // An aggregate has a row all the same.
        SelectItem::ExprWithAlias { expr: Expr::Function(call), .. }
            if unqualified(&call.name) == "count" =>
        {
            None
        }
        SelectItem::ExprWithAlias { alias, .. }
        | SelectItem::UnnamedExpr(Expr::Identifier(alias)) => Some(alias),
        SelectItem::UnnamedExpr(Expr::CompoundIdentifier(names)) => names.last(),
        _ => None,
    });
    let nulls: Vec<_> =
        columns.map(|name| Some(format!("NULL AS {}", name?))).collect::<Option<_>>()?;
    let query =
        parser(&format!("SELECT {} WHERE false", nulls.join(", "))).ok()?.parse_query().ok()?;
    query.body.as_select().cloned()
}

fn reads_empty_table(select: &Select) -> bool {
    let joins = select.from.iter().flat_map(|from| &from.joins);
    let inner = joins
        .filter(|it| matches!(it.join_operator, JoinOperator::Join(_) | JoinOperator::Inner(_)));
    select.from.iter().map(|it| &it.relation).chain(inner.map(|it| &it.relation)).any(|table| {
        match table {
            TableFactor::Table { name, .. } => EMPTY.contains(&&*unqualified(name)),
            TableFactor::Derived { subquery, .. } => {
                subquery.body.as_select().is_some_and(reads_empty_table)
            }
            _ => false,
        }
    })
}

fn simplified(expr: &Expr) -> Option<Result<Expr>> {
    Some(match expr {
        Expr::InSubquery { expr, subquery, negated: false }
            if subquery.to_string().contains("current_setting('search_path')") =>
        {
            expression("$1 = 'public'", std::slice::from_ref(expr))
        }
        Expr::Cast { expr, data_type: DataType::Regclass, .. }
            if text(expr).is_some_and(|it| it.ends_with("pg_class")) =>
        {
            expression("1259", &[])
        }
        Expr::CompoundIdentifier(names) if names.last()?.value == "reloptions" => {
            expression("NULL::text[]", &[])
        }
        Expr::Function(call) => match &*unqualified(&call.name) {
            "array" => expression("ARRAY[]::text[]", &[]),
            "array_to_string" if call.args.to_string().contains("reloptions") => {
                expression("''", &[])
            }
            "col_description" | "obj_description" | "shobj_description" | "pg_size_pretty" => {
                expression("NULL::text", &[])
            }
            "pg_function_is_visible" | "pg_type_is_visible" => expression("true", &[]),
            "to_regtype" => expression(
                "(SELECT max(oid) FROM pg_catalog.pg_type WHERE typname = $1)",
                &arguments(call)?,
            ),
            "pg_get_viewdef" => expression(
                "(SELECT max(v.view_definition) FROM information_schema.views v, pg_class c \
                 WHERE v.table_name = c.relname AND c.oid = $1)",
                &arguments(call)?,
            ),
            _ => return None,
        },
        _ => return None,
    })
}
