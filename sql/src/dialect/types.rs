//! PostgreSQL's meaning of type names and casts.

use std::sync::Arc;

use datafusion::arrow::datatypes::{DataType, Field, FieldRef};
use datafusion::common::tree_node::Transformed;
use datafusion::common::{DFSchema, Result};
use datafusion::config::ConfigOptions;
use datafusion::functions::expr_fn::{round, to_local_time};
use datafusion::logical_expr::expr_rewriter::FunctionRewrite;
use datafusion::logical_expr::planner::TypePlanner;
use datafusion::logical_expr::{BinaryExpr, Expr, ExprSchemable};
use datafusion::sql::sqlparser::ast::{DataType as Named, ExactNumberInfo};
use datafusion_pg_catalog::pg_catalog::oid_type_planner::PgOidTypePlanner;

use super::names::unqualified;
use super::times;
use crate::json::JSON;

/// Names the field of a cast to this type, which Arrow does not tell from `int[]`.
pub const OIDS: &str = "oid[]";

#[derive(Debug)]
pub struct Types;

impl TypePlanner for Types {
    fn plan_type_field(&self, named: &Named) -> Result<Option<FieldRef>> {
        let data_type = match named {
            Named::Array(_) if named.to_string().eq_ignore_ascii_case(OIDS) => {
                let list = DataType::new_list(DataType::Int32, true);
                return Ok(Some(Arc::new(Field::new(OIDS, list, true))));
            }
            Named::JSON | Named::JSONB => JSON,
            Named::Float(ExactNumberInfo::None | ExactNumberInfo::Precision(25..)) => {
                DataType::Float64
            }
            Named::Uuid | Named::CharacterVarying(_) => DataType::Utf8,
            Named::Custom(name, _) if matches!(&*unqualified(name), "name" | "bpchar" | "char") => {
                DataType::Utf8
            }
            _ => return PgOidTypePlanner.plan_type_field(named),
        };
        Ok(Some(Arc::new(Field::new("", data_type, true))))
    }
}

impl FunctionRewrite for Types {
    fn name(&self) -> &str {
        "postgres_casts"
    }

    /// Arrow would cut off a fraction, and take a time's UTC for its local time.
    fn rewrite(
        &self,
        expr: Expr,
        schema: &DFSchema,
        _: &ConfigOptions,
    ) -> Result<Transformed<Expr>> {
        let mut cast = match expr {
            Expr::Cast(cast) => cast,
            Expr::Between(_) | Expr::InList(_) => return times::comparison(expr, schema),
            Expr::BinaryExpr(BinaryExpr { op, .. }) if op.negate().is_some() => {
                return times::comparison(expr, schema);
            }
            _ => return Ok(Transformed::no(expr)),
        };
        let from = cast.expr.get_type(schema);
        *cast.expr = match (*cast.expr, from, cast.field.data_type()) {
            // `expressions` puts a cast around each, within which its type may change.
            (Expr::ScalarFunction(call), ..)
                if call.name() == "date_part" && call.args.len() == 2 =>
            {
                times::part(&call.args[0], call.args[1].clone(), schema)?
            }
            (number, Ok(from), to)
                if from.is_numeric() && !from.is_integer() && to.is_integer() =>
            {
                round(vec![number])
            }
            (time, Ok(DataType::Timestamp(_, Some(_))), DataType::Timestamp(_, None)) => {
                to_local_time(vec![time])
            }
            (other, ..) => other,
        };
        Ok(Transformed::yes(Expr::Cast(cast)))
    }
}
