//! Parses PostgreSQL's SQL, and rewrites what DataFusion lacks or would understand differently.
//!
//! - On the syntax tree work `expressions`, `names`, `refusals` and `size`, and for queries of the
//!   catalog `introspection` and `subqueries`.
//! - During planning work `unions` and `typed`, which applies `constants`, `operators` and `calls`.
//! - On the plan work `types`, `times` and `time_zone`.

mod calls;
mod constants;
mod expressions;
mod introspection;
mod names;
mod operators;
mod refusals;
mod size;
mod subqueries;
mod time_zone;
mod times;
mod typed;
mod types;
mod unions;

use std::ops::ControlFlow;

use datafusion::sql::sqlparser::ast::{
    CopySource, Expr, Ident, LimitClause, Query, Select, Statement, TableFactor, Value,
};
use datafusion::sql::sqlparser::ast::{VisitMut, VisitorMut, visit_expressions_mut};
use datafusion::sql::sqlparser::dialect::PostgreSqlDialect;
use datafusion::sql::sqlparser::parser::Parser;
use datafusion::sql::sqlparser::tokenizer::Token;

pub use self::introspection::names_table_by_cast;
pub use self::names::{column_name, folded};
pub use self::refusals::check_subqueries;
pub use self::time_zone::timezone;
pub use self::typed::Typed;
pub use self::types::{OIDS, Types};
pub use self::unions::Unions;
use crate::error::{Result, SqlError, SqlState, not_supported};
use crate::limits;
use crate::settings::Settings;

struct Rewriter<'a>(&'a Settings);

pub fn parse(sql: &str) -> Result<Vec<Statement>> {
    let too_complex =
        || SqlState::LIMIT_EXCEEDED.error("the statement is too complex; use IN for long lists");
    let tokens = parser(sql)?.into_tokens();
    let is_of_list = |token: &Token| {
        matches!(
            token,
            Token::Whitespace(_)
                | Token::Comma
                | Token::Number(..)
                | Token::SingleQuotedString(_)
                | Token::Placeholder(_)
        )
    };
    if tokens.iter().filter(|it| !is_of_list(&it.token)).count() > limits::TOKENS_MAX {
        return Err(too_complex());
    }
    let statements =
        Parser::new(&PostgreSqlDialect {}).with_tokens_with_locations(tokens).parse_statements()?;
    if size::is_within_limits(&statements) { Ok(statements) } else { Err(too_complex()) }
}

pub fn rewrite(mut statement: Statement, settings: &Settings) -> Result<Statement> {
    if let Statement::ShowVariable { variable } = &statement {
        let name = Vec::from_iter(variable.iter().map(|word| word.value.to_lowercase())).join(" ");
        let (value, name) = (string(settings.get(&name)?), Settings::spelling(&name)?);
        statement =
            parser(&format!("SELECT $1 AS {}", Ident::with_quote('"', name)))?.parse_statement()?;
        bind(&mut statement, &[value]);
    }
    statement = introspection::rewrite(statement)?;
    refusals::check_syntax(&statement)?;
    if let ControlFlow::Break(error) = statement.visit(&mut Rewriter(settings)) {
        return Err(error);
    }
    typed::mark(&mut statement);
    Ok(statement)
}

/// A text that parses to the same query. `Display` alone loses quotes within strings.
pub fn text_of(mut query: Box<Query>) -> Result<String> {
    let _ = visit_expressions_mut(&mut query, |expr| {
        if let Expr::Value(constant) = expr
            && let Value::SingleQuotedString(text) = &constant.value
            && text.contains('\'')
        {
            constant.value = Value::EscapedStringLiteral(text.clone());
        }
        ControlFlow::<()>::Continue(())
    });
    let text = query.to_string();
    if parse(&text)? != [Statement::Query(query)] {
        return Err(not_supported("storing this query's syntax"));
    }
    Ok(text)
}

/// The query for the rows of a `COPY`.
pub fn copied(source: &CopySource) -> Result<Statement> {
    match source {
        CopySource::Query(query) => Ok(Statement::Query(query.clone())),
        CopySource::Table { table_name, columns } => {
            let names = columns.iter().map(Ident::to_string).reduce(|all, name| all + ", " + &name);
            Ok(parser(&format!("SELECT {} FROM {table_name}", names.unwrap_or("*".into())))?
                .parse_statement()?)
        }
    }
}

/// Puts `values` in the places of `$1`, `$2`, …, as nodes of the tree and never as SQL text.
/// Returns the highest number of a placeholder.
pub fn bind(tree: &mut impl VisitMut, values: &[Expr]) -> usize {
    let mut highest = 0;
    let _ = visit_expressions_mut(tree, |expr| {
        if let Expr::Value(value) = expr
            && let Value::Placeholder(name) = &value.value
            && let Ok(number @ 1..) = name.trim_start_matches('$').parse::<u16>()
        {
            highest = highest.max(number.into());
            values.get(usize::from(number) - 1).inspect(|value| expr.clone_from(value));
        }
        ControlFlow::<()>::Continue(())
    });
    highest
}

/// An expression from a template with placeholders.
pub fn expression(template: &str, values: &[Expr]) -> Result<Expr> {
    let mut expr = parser(template)?.parse_expr()?;
    bind(&mut expr, values);
    Ok(expr)
}

pub fn string(text: impl Into<String>) -> Expr {
    Expr::value(Value::SingleQuotedString(text.into()))
}

fn parser(sql: &str) -> Result<Parser<'static>> {
    Ok(Parser::new(&PostgreSqlDialect {}).try_with_sql(sql)?)
}

/// Replaces `expr`, if `new` has an expression.
fn replace(new: Result<Option<Expr>>, expr: &mut Expr) -> ControlFlow<SqlError> {
    match new {
        Ok(Some(new)) => *expr = new,
        Ok(None) => {}
        Err(error) => return ControlFlow::Break(error),
    }
    ControlFlow::Continue(())
}

impl VisitorMut for Rewriter<'_> {
    type Break = SqlError;

    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlError> {
        let none = LimitClause::LimitOffset { limit: None, offset: None, limit_by: Vec::new() };
        if (query.fetch.is_some() || query.limit_clause.is_some())
            && let LimitClause::LimitOffset { limit, offset, .. } =
                query.limit_clause.get_or_insert(none)
        {
            if let Some(fetch) = query.fetch.take_if(|it| !it.with_ties && !it.percent) {
                *limit = fetch.quantity.or(Some(string("1")));
            }
            // A parameter without a type is a text.
            for count in limit.iter_mut().chain(offset.iter_mut().map(|it| &mut it.value)) {
                replace(expression("$1::bigint", std::slice::from_ref(count)).map(Some), count)?;
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<SqlError> {
        unions::mark(query).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<SqlError> {
        names::name_columns(&mut select.projection);
        let unnested = select.projection.iter_mut().try_for_each(expressions::unnest_series);
        unnested.map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn pre_visit_table_factor(&mut self, table: &mut TableFactor) -> ControlFlow<SqlError> {
        names::fold_function(table);
        names::name_series(table);
        expressions::type_series(table).map_or_else(ControlFlow::Break, ControlFlow::Continue)
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<SqlError> {
        replace(expressions::rewrite(expr, self.0), expr)
    }
}
