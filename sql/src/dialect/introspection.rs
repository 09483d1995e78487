//! Rewrites the queries by which psql, drivers and Grafana read the catalog.
//!
//! Some rules hold only for tables without defaults or constraints, so a query of events never
//! gets them.

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    BinaryOperator, DataType, Expr, Function, FunctionArguments, JoinOperator, ObjectName,
    ObjectNamePart, Query, Select, SelectItem,
};
use datafusion::sql::sqlparser::ast::{
    SetExpr, Statement, TableFactor, TableWithJoins, Value, VisitMut, VisitorMut,
    visit_expressions, visit_relations,
};
use datafusion_pg_catalog::pg_catalog::PG_CATALOG_TABLES;
use datafusion_pg_catalog::sql::rules::{self, SqlStatementRewriteRule};

use super::expressions::arguments;
use super::names::{name_columns, unqualified};
use super::subqueries::{self, has_one_row};
use super::{bind, expression, parser, replace};
use crate::error::{Result, SqlError};

/// System tables of things that no topic has. Queries of them use SQL that DataFusion can't plan.
const EMPTY: [&str; 10] = [
    "pg_attrdef",
    "pg_constraint",
    "pg_enum",
    "pg_index",
    "pg_inherits",
    "pg_policy",
    "pg_publication",
    "pg_sequence",
    "pg_statistic_ext",
    "pg_trigger",
];
const FUNCTIONS: [&str; 5] =
    ["generate_series", "parse_ident", "pg_get_keywords", "string_to_array", "unnest"];

const LOOKUPS: [&str; 6] = [
    "pg_cancel_backend",
    "pg_get_viewdef",
    "pg_terminate_backend",
    "to_regclass",
    "to_regproc",
    "to_regtype",
];
/// Columns of `pg_type` that print as a function's name, and compare as its OID.
const REGPROCS: [&str; 4] = ["typinput", "typoutput", "typreceive", "typsend"];
/// What asyncpg asks about types with a recursive query. Here none is a domain or has fields.
const TYPE_TREE: &str = "
    SELECT t.oid::oid AS oid, 'pg_catalog' AS ns, t.typname AS name, t.typtype::bytea AS kind,
        NULL::oid AS basetype, t.typelem::oid AS elemtype, t.typdelim::bytea AS elemdelim,
        NULL::oid AS range_subtype, NULL::text[] AS attrtypoids, NULL::text[] AS attrnames,
        (t.oid <> wanted.oid)::int AS depth, NULL::text AS basetype_name,
        format_type(t.typelem, -1) AS elemtype_name, NULL::text AS range_subtype_name
    FROM pg_catalog.pg_type wanted
        JOIN pg_catalog.pg_type t ON t.oid IN (wanted.oid, wanted.typelem)
    WHERE wanted.oid = ANY($1) ORDER BY depth DESC";

/// Without the crate's rules for casts to OIDs, and for subqueries, which it would make NULL.
const RULES: [&dyn SqlStatementRewriteRule; 10] = [
    &rules::AliasDuplicatedProjectionRewrite,
    &rules::ResolveUnqualifiedIdentifier,
    &rules::RewriteArrayAnyAllOperation,
    &rules::PrependUnqualifiedPgTableName,
    &rules::StripCallableQualifier,
    &rules::FixArrayLiteral,
    &rules::CurrentUserVariableToSessionUserFunctionCall,
    &rules::StripCollate,
    &rules::RewritePgCatalogOperator,
    &rules::FixVersionColumnName,
];

struct Rewriter;

pub fn rewrite(mut statement: Statement) -> Result<Statement> {
    if let Some(oids) = types_of_asyncpg(&statement) {
        statement = parser(TYPE_TREE)?.parse_statement()?;
        bind(&mut statement, &[oids]);
    }
    let (mut has_system, mut has_other) = (names_table_by_cast(&statement), false);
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
    if let ControlFlow::Break(error) = statement.visit(&mut Rewriter) {
        return Err(error);
    }
    Ok(RULES.iter().fold(statement, |statement, rule| rule.rewrite(statement)))
}

/// Whether it has something like `'t'::regclass`, which needs the catalog without reading it.
pub fn names_table_by_cast(statement: &Statement) -> bool {
    let search = visit_expressions(statement, |expr| match expr {
        Expr::Cast { data_type, .. } if reference_type(data_type).is_some() => {
            ControlFlow::Break(())
        }
        Expr::Function(call) if LOOKUPS.contains(&&*unqualified(&call.name)) => {
            ControlFlow::Break(())
        }
        _ => ControlFlow::Continue(()),
    });
    search.is_break()
}

fn reference_type(data_type: &DataType) -> Option<String> {
    match data_type {
        DataType::Regclass => Some("regclass".into()),
        DataType::Custom(name, _) => {
            Some(unqualified(name)).filter(|it| matches!(&**it, "regclass" | "regproc" | "regtype"))
        }
        _ => None,
    }
}

fn types_of_asyncpg(statement: &Statement) -> Option<Expr> {
    let Statement::Query(query) = statement else { return None };
    let tree = query.with.as_ref()?.cte_tables.first()?;
    let SetExpr::SetOperation { left, .. } = &*tree.query.body else { return None };
    let Expr::AnyOp { right, .. } = left.as_select()?.selection.as_ref()? else { return None };
    (tree.alias.name.value == "typeinfo_tree").then(|| *right.clone())
}

fn is_system(name: &ObjectName) -> bool {
    match &name.0[..] {
        [.., schema, _] => schema.as_ident().is_some_and(|schema| {
            matches!(&*schema.value.to_lowercase(), "pg_catalog" | "information_schema")
        }),
        _ => PG_CATALOG_TABLES
            .iter()
            .chain(&["pg_cursors", "pg_indexes", "pg_stat_activity"])
            .any(|it| *it == unqualified(name)),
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

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<SqlError> {
        if name.0.len() == 1 && is_system(name) {
            name.0.insert(0, ObjectNamePart::Identifier("pg_catalog".into()));
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        replace(simplified(expr).transpose(), expr)
    }
}

/// A query with the same columns, if `select` reads a table that is always empty.
fn without_rows(select: &Select) -> Option<Select> {
    if !reads_empty_table(select) || has_one_row(select) {
        return None;
    }
    let columns = select.projection.iter().map(|item| match item {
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
        Expr::Cast { expr, data_type: DataType::Text, .. } => {
            let Expr::Cast { expr, data_type, .. } = &**expr else { return None };
            match &*reference_type(data_type)? {
                "regclass" => expression("regclass_name($1::regclass)", std::slice::from_ref(expr)),
                "regtype" => expression("format_type($1::regtype, -1)", std::slice::from_ref(expr)),
                _ => return None,
            }
        }
        Expr::Cast { expr, data_type, .. } => {
            let template = format!("to_{}(CAST($1 AS varchar))", reference_type(data_type)?);
            expression(&template, std::slice::from_ref(expr))
        }
        Expr::BinaryOp { left, op: op @ (BinaryOperator::Eq | BinaryOperator::NotEq), right }
            if is_regproc(left) || is_regproc(right) =>
        {
            let template = format!("$1::regproc {op} $2::regproc");
            expression(&template, &[*left.clone(), *right.clone()])
        }
        // No column has a default, a sequence or a collation.
        Expr::Case { conditions, else_result, .. }
            if conditions
                .iter()
                .map(|it| &it.result)
                .chain(else_result.as_deref())
                .all(is_absent) =>
        {
            expression("NULL", &[])
        }
        // No relation is a composite type.
        Expr::Subquery(query)
            if let Some([SelectItem::UnnamedExpr(only)]) =
                query.body.as_select().map(|it| &it.projection[..])
                && only.to_string().ends_with(".relkind = 'c'") =>
        {
            expression("false", &[])
        }
        Expr::Subquery(_) if is_absent(expr) => expression("NULL", &[]),
        Expr::Subquery(query) => subqueries::first_value(query)?,
        Expr::Function(Function { args: FunctionArguments::Subquery(query), .. }) => {
            match query.body.as_select().is_some_and(reads_empty_table) {
                true => expression("ARRAY[]::text[]", &[]),
                false => subqueries::array(query)?,
            }
        }
        Expr::Function(call) => match &*unqualified(&call.name) {
            "array_to_string" if call.args.to_string().contains("reloptions") => {
                expression("''", &[])
            }
            "col_description" | "obj_description" | "shobj_description" | "pg_size_pretty" => {
                expression("NULL::text", &[])
            }
            name if name.starts_with("pg_get_function_") => expression("NULL::text", &[]),
            name if name.ends_with("_is_visible") => expression("true", &[]),
            "pg_is_in_recovery" => expression("false", &[]),
            "pg_get_viewdef" => expression("view_query($1::int)", &arguments(call)?),
            _ => return None,
        },
        _ => return None,
    })
}

fn is_regproc(expr: &Expr) -> bool {
    match expr {
        Expr::Identifier(name) => REGPROCS.contains(&&*name.value),
        Expr::CompoundIdentifier(names) => {
            names.last().is_some_and(|it| REGPROCS.contains(&&*it.value))
        }
        _ => false,
    }
}

fn is_absent(expr: &Expr) -> bool {
    let is_collation = |it: &TableWithJoins| match &it.relation {
        TableFactor::Table { name, .. } => unqualified(name) == "pg_collation",
        _ => false,
    };
    match expr {
        Expr::Subquery(query) => query.body.as_select().is_some_and(|select| {
            let is_count =
                select.projection.iter().any(|it| it.to_string().to_lowercase().contains("count("));
            !is_count && (reads_empty_table(select) || select.from.iter().any(is_collation))
        }),
        _ => *expr == Expr::value(Value::Null),
    }
}
