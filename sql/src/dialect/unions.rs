//! Gives a union's columns the type that holds the values of all its queries. The planner would
//! take those of the first, and what it plans above the union would cut off or misread the others.
//!
//! The planner has a hook for tables, so [`mark`] turns each union into one.

use std::sync::Arc;

use datafusion::arrow::datatypes::DataType;
use datafusion::common::Result;
use datafusion::logical_expr::planner::{
    PlannedRelation, RelationPlanner, RelationPlannerContext, RelationPlanning,
};
use datafusion::logical_expr::{Distinct, Expr, ExprSchemable, LogicalPlan, Projection, Union};
use datafusion::sql::sqlparser::ast::{Ident, Query, SetExpr, SetOperator, TableFactor};

use super::constants::{common_type, convert, is_untyped};
use super::parser;

const MARK: &str = "marked\0union";

#[derive(Debug)]
pub struct Unions;

/// Called for the inner queries first.
pub fn mark(query: &mut Query) -> crate::error::Result<()> {
    // A recursive query must remain a union.
    for recursive in
        query.with.iter_mut().filter(|it| it.recursive).flat_map(|it| &mut it.cte_tables)
    {
        if let Some(TableFactor::Derived { subquery, alias: Some(alias), .. }) =
            only_table(&mut recursive.query.body)
            && alias.name.value == MARK
        {
            recursive.query.body = subquery.body.clone();
        }
    }
    if matches!(*query.body, SetExpr::SetOperation { op: SetOperator::Union, .. }) {
        let mut outer = parser("SELECT 1")?.parse_query()?;
        std::mem::swap(&mut outer.body, &mut query.body);
        wrap(&mut outer, MARK)?;
        query.body = outer.body;
    }
    Ok(())
}

/// Turns `query` into `SELECT * FROM (query) AS name`.
pub fn wrap(query: &mut Query, name: &str) -> crate::error::Result<()> {
    let mut outer = parser("SELECT * FROM (SELECT 1) AS u")?.parse_query()?;
    if let Some(TableFactor::Derived { subquery, alias: Some(alias), .. }) =
        only_table(&mut outer.body)
    {
        alias.name = Ident::new(name);
        std::mem::swap(&mut **subquery, query);
        *query = *outer;
    }
    Ok(())
}

fn only_table(body: &mut SetExpr) -> Option<&mut TableFactor> {
    let SetExpr::Select(select) = body else { return None };
    select.from.first_mut().map(|from| &mut from.relation)
}

impl RelationPlanner for Unions {
    fn plan_relation(
        &self,
        mut table: TableFactor,
        context: &mut dyn RelationPlannerContext,
    ) -> Result<RelationPlanning> {
        if let TableFactor::Derived { alias, .. } = &mut table
            && alias.take_if(|it| it.name.value == MARK).is_some()
        {
            let plan = unified(context.plan(table)?)?;
            return Ok(RelationPlanning::Planned(Box::new(PlannedRelation::new(plan, None))));
        }
        Ok(RelationPlanning::Original(Box::new(table)))
    }
}

fn unified(plan: LogicalPlan) -> Result<LogicalPlan> {
    let inner = |input| unified(Arc::unwrap_or_clone(input));
    match plan {
        LogicalPlan::Distinct(Distinct::All(input)) => {
            Ok(LogicalPlan::Distinct(Distinct::All(Arc::new(inner(input)?))))
        }
        LogicalPlan::Union(Union { inputs, schema }) => {
            let inputs = inputs.into_iter().map(inner).collect::<Result<Vec<_>>>()?;
            let types = Vec::from_iter((0..schema.fields().len()).map(|column| {
                let typed = inputs.iter().filter(|input| !has_untyped(input, column));
                common_type(typed.map(|input| input.schema().field(column).data_type().clone()))
            }));
            let inputs = inputs.into_iter().map(|input| with_types(input, &types).map(Arc::new));
            Union::try_new_with_loose_types(inputs.collect::<Result<_>>()?).map(LogicalPlan::Union)
        }
        other => Ok(other),
    }
}

fn has_untyped(input: &LogicalPlan, column: usize) -> bool {
    matches!(input, LogicalPlan::Projection(it) if is_untyped(&it.expr[column].clone().unalias()))
}

fn with_types(input: LogicalPlan, types: &[Option<DataType>]) -> Result<LogicalPlan> {
    let schema = input.schema().clone();
    let mut pairs = schema.fields().iter().zip(types);
    if pairs.all(|(field, wanted)| wanted.as_ref().is_none_or(|it| it == field.data_type())) {
        return Ok(input);
    }
    let (exprs, input) = match input {
        LogicalPlan::Projection(Projection { expr, input, .. }) => (expr, input),
        other => (schema.iter().map(Expr::from).collect(), Arc::new(other)),
    };
    let each = exprs.into_iter().zip(schema.iter()).zip(types);
    let exprs = each.map(|((expr, (table, field)), wanted)| {
        let mut expr = expr.unalias();
        if let Some(wanted) = wanted {
            if is_untyped(&expr) {
                convert(&mut expr, wanted)?;
            }
            expr = expr.cast_to(wanted, input.schema())?;
        }
        Ok(expr.alias_qualified(table.cloned(), field.name()))
    });
    Projection::try_new(exprs.collect::<Result<_>>()?, input).map(LogicalPlan::Projection)
}
