//! Refuses the SQL for which DataFusion 55 would return wrong rows.

use std::ops::ControlFlow;

use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{Result as PlanResult, not_impl_err};
use datafusion::logical_expr::WindowFunctionDefinition;
use datafusion::logical_expr::utils::split_conjunction;
use datafusion::logical_expr::{BinaryExpr, Expr as Planned, LogicalPlan, Operator, Subquery};
use datafusion::sql::sqlparser::ast::{
    BinaryOperator, DataType, Expr, JoinConstraint, JoinOperator, Query, Select, SetExpr,
    SetOperator,
};
use datafusion::sql::sqlparser::ast::{
    SetQuantifier, Statement, TableFactor, TableWithJoins, Visit, Visitor,
};

use crate::error::{Result, SqlState};

type Refusal = ControlFlow<&'static str>;

struct Syntax;

pub fn check_syntax(statement: &Statement) -> Result<()> {
    let refusal = statement.visit(&mut Syntax).break_value();
    refusal
        .map_or(Ok(()), |what| Err(SqlState::NOT_SUPPORTED.error(format!("not supported: {what}"))))
}

/// A subquery becomes a join, which in most places can't tell NULL from false.
pub fn check_subqueries(plan: &LogicalPlan) -> Result<()> {
    plan.apply_with_subqueries(|node| {
        check_order(node)?;
        let LogicalPlan::Filter(filter) = node else {
            return node.apply_expressions(|it| check(it, false));
        };
        for condition in split_conjunction(&filter.predicate) {
            let is_plain = matches!(condition, Planned::InSubquery(it)
                if it.subquery.outer_ref_columns.is_empty() && it.expr.try_as_col().is_some());
            if !is_plain {
                check(condition, true)?;
            }
        }
        Ok(TreeNodeRecursion::Continue)
    })?;
    Ok(())
}

/// Aggregates and windows don't get their rows in the order of a subquery without `LIMIT`.
fn check_order(node: &LogicalPlan) -> PlanResult<()> {
    let (calls, mut input) = match node {
        LogicalPlan::Aggregate(it) => (&it.aggr_expr, &it.input),
        LogicalPlan::Window(it) => (&it.window_expr, &it.input),
        _ => return Ok(()),
    };
    let takes_order = |call: &Planned| match call.clone().unalias() {
        Planned::AggregateFunction(it) => {
            // PostgreSQL has no IGNORE NULLS: such a call collects the values of a percentile.
            let has_no_order = it.params.distinct || it.params.null_treatment.is_some();
            it.params.order_by.is_empty() && !has_no_order && it.func.name().ends_with("_agg")
        }
        Planned::WindowFunction(it) => {
            let frame = &it.params.window_frame;
            let is_whole = matches!(it.fun, WindowFunctionDefinition::AggregateUDF(_))
                && frame.start_bound.is_unbounded()
                && frame.end_bound.is_unbounded();
            it.params.order_by.is_empty() && !is_whole
        }
        _ => false,
    };
    loop {
        input = match &**input {
            LogicalPlan::Filter(it) => &it.input,
            LogicalPlan::Projection(it) => &it.input,
            LogicalPlan::SubqueryAlias(it) => &it.input,
            LogicalPlan::Sort(_) if calls.iter().any(takes_order) => {
                return not_impl_err!(
                    "a subquery's order for an aggregate or a window; give that its own ORDER BY"
                );
            }
            _ => return Ok(()),
        };
    }
}

fn check(expr: &Planned, null_is_false: bool) -> PlanResult<TreeNodeRecursion> {
    match expr {
        Planned::BinaryExpr(BinaryExpr { op: Operator::And | Operator::Or, .. }) => {
            expr.apply_children(|it| check(it, null_is_false))
        }
        Planned::InSubquery(it) if it.negated || !null_is_false => {
            not_impl_err!("IN or NOT IN with a subquery in this place; use EXISTS or NOT EXISTS")
        }
        Planned::InSubquery(it) => check_correlated(&it.subquery),
        Planned::Exists(it) => check_correlated(&it.subquery),
        _ => expr.apply_children(|it| check(it, false)),
    }
}

fn check_correlated(subquery: &Subquery) -> PlanResult<TreeNodeRecursion> {
    let is_lost = |node: &LogicalPlan| {
        Ok(match node {
            LogicalPlan::Aggregate(aggregate) => aggregate.group_expr.is_empty(),
            LogicalPlan::Limit(limit) => limit.skip.is_some(),
            _ => false,
        })
    };
    if !subquery.outer_ref_columns.is_empty() && subquery.subquery.exists(is_lost)? {
        return not_impl_err!("OFFSET, or an aggregate without GROUP BY, in this subquery");
    }
    Ok(TreeNodeRecursion::Continue)
}

impl Visitor for Syntax {
    type Break = &'static str;

    fn pre_visit_query(&mut self, query: &Query) -> Refusal {
        check_set(&query.body)
    }

    fn pre_visit_select(&mut self, select: &Select) -> Refusal {
        select.from.iter().try_for_each(check_joins)
    }

    fn pre_visit_table_factor(&mut self, table: &TableFactor) -> Refusal {
        match table {
            TableFactor::Table { sample: Some(_), .. } => {
                Refusal::Break("TABLESAMPLE; use random()")
            }
            TableFactor::NestedJoin { table_with_joins, .. } => check_joins(table_with_joins),
            _ => Refusal::Continue(()),
        }
    }

    fn pre_visit_expr(&mut self, expr: &Expr) -> Refusal {
        Refusal::Break(match expr {
            Expr::Cast {
                data_type: DataType::Char(Some(_)) | DataType::Character(Some(_)),
                ..
            } => "char(n); use left(…, n)",
            Expr::SimilarTo { .. } => "SIMILAR TO; use LIKE or ~",
            Expr::IsDistinctFrom(_, right) | Expr::IsNotDistinctFrom(_, right)
                if matches!(
                    **right,
                    Expr::BinaryOp { op: BinaryOperator::And | BinaryOperator::Or, .. }
                ) =>
            {
                "AND or OR after IS DISTINCT FROM; put that in parentheses"
            }
            _ => return Refusal::Continue(()),
        })
    }
}

fn check_set(set: &SetExpr) -> Refusal {
    let SetExpr::SetOperation { left, op, set_quantifier, right } = set else {
        return Refusal::Continue(());
    };
    if *op != SetOperator::Union && *set_quantifier == SetQuantifier::All {
        return Refusal::Break("EXCEPT ALL and INTERSECT ALL");
    }
    check_set(left)?;
    check_set(right)
}

fn check_joins(from: &TableWithJoins) -> Refusal {
    from.joins.iter().try_for_each(|join| match &join.join_operator {
        JoinOperator::Right(by) | JoinOperator::RightOuter(by) | JoinOperator::FullOuter(by)
            if !matches!(by, JoinConstraint::On(_)) =>
        {
            Refusal::Break("a RIGHT or FULL JOIN without ON")
        }
        _ => Refusal::Continue(()),
    })
}
