//! Rewrites expressions by the types of their operands, which only the planner knows.
//!
//! The planner has a hook for operators but none for other expressions. So [`mark`] makes each of
//! those the left operand of an operator that no SQL text can contain.

use std::ops::ControlFlow;

use datafusion::common::{DFSchema, Result};
use datafusion::logical_expr::Expr;
use datafusion::logical_expr::planner::{ExprPlanner, PlannerResult, RawBinaryExpr};
use datafusion::sql::sqlparser::ast::{self, BinaryOperator, Statement, visit_expressions_mut};

use super::{calls, constants, operators};

const MARK: &str = "marked by dialect";

#[derive(Debug)]
pub struct Typed;

pub fn mark(statement: &mut Statement) {
    use ast::Expr::{AnyOp, Array, Between, BinaryOp, Case, Cast, Function, InList};
    use ast::Expr::{Overlay, Substring, TypedString};
    let _ = visit_expressions_mut(statement, |expr| {
        let needs_types = matches!(expr, Array(_) | Case { .. } | Cast { .. } | Function(_))
            || matches!(expr, AnyOp { .. } | Between { .. } | InList { .. } | TypedString(_))
            || matches!(expr, Overlay { .. } | Substring { .. });
        if !needs_types {
            return ControlFlow::<()>::Continue(());
        }
        let null = || ast::Expr::value(ast::Value::Null);
        let left = Box::new(std::mem::replace(expr, null()));
        *expr = BinaryOp { left, op: BinaryOperator::Custom(MARK.into()), right: Box::new(null()) };
        ControlFlow::Continue(())
    });
}

impl ExprPlanner for Typed {
    fn plan_binary_op(
        &self,
        expr: RawBinaryExpr,
        schema: &DFSchema,
    ) -> Result<PlannerResult<RawBinaryExpr>> {
        if !matches!(&expr.op, BinaryOperator::Custom(name) if name == MARK) {
            return operators::plan(constants::of_operator(expr, schema)?, schema);
        }
        // A function that is called by its second name comes with that as an alias.
        let expr = constants::of_expression(expr.left.unalias(), schema)?;
        Ok(PlannerResult::Planned(match expr {
            Expr::ScalarFunction(call) => calls::function(call, schema)?,
            Expr::AggregateFunction(call) => calls::aggregate(call, schema),
            Expr::WindowFunction(call) => calls::window(call, schema),
            Expr::Cast(cast) => calls::conversion(cast, schema)?,
            other => other,
        }))
    }
}
