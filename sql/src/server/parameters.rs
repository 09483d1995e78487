//! Turns bound parameters into constants, so that their conditions can go to the nodes.

use std::collections::BTreeMap;
use std::sync::Arc;

use arrow_pg::datatypes::df::deserialize_parameters;
use datafusion::arrow::array::Array as _;
use datafusion::arrow::datatypes::DataType;
use datafusion::common::tree_node::{TreeNode, TreeNodeRecursion};
use datafusion::common::{ParamValues, ScalarValue};
use datafusion::logical_expr::{Expr as Planned, LogicalPlan};
use datafusion::sql::sqlparser::ast::{Array, Expr, Value};
use pgwire::api::Type;
use pgwire::api::portal::{Format, Portal};
use pgwire::api::stmt::StoredStatement;
use pgwire::messages::extendedquery::Bind;
use uuid::Uuid;

use crate::dialect::{OIDS, expression, string};
use crate::error::{Result, SqlState, not_supported};
use crate::rows;

pub fn format_of(codes: &[i16]) -> Format {
    match codes {
        [] => Format::UnifiedText,
        [code] => Format::from(*code),
        _ => Format::Individual(codes.into()),
    }
}

pub fn constants(bind: &Bind, types: &[Option<Type>]) -> Result<Vec<Expr>> {
    if bind.parameters.len() != types.len()
        || ![0, 1, types.len()].contains(&bind.parameter_format_codes.len())
    {
        return Err(SqlState::PROTOCOL_VIOLATION
            .error(format!("the statement has {} parameters", types.len())));
    }
    let format = format_of(&bind.parameter_format_codes);
    let each = bind.parameters.iter().zip(types).enumerate().map(|(index, (bytes, pg_type))| {
        let value = match (bytes, pg_type) {
            (None, _) => Expr::value(Value::Null),
            (Some(bytes), &Some(Type::UUID)) => {
                let uuid = Uuid::from_slice(bytes).or_else(|_| Uuid::try_parse_ascii(bytes));
                string(uuid.map_err(|error| SqlState::INVALID_TEXT.error(error))?)
            }
            (Some(bytes), Some(pg_type)) if format.is_binary(index) => binary(bytes, pg_type)?,
            (Some(bytes), _) => text(bytes)?,
        };
        typed(value, pg_type.as_ref())
    });
    each.collect()
}

/// By placeholder: the type of what it is cast to, or compared with.
pub fn implied_types(plan: &LogicalPlan) -> BTreeMap<String, Type> {
    let mut types = BTreeMap::new();
    let mut visit = |expr: &Planned| {
        let (operand, pg_type) = match expr {
            Planned::Cast(cast) if cast.field.name() == OIDS => {
                (&*cast.expr, Some(Type::OID_ARRAY))
            }
            Planned::Cast(cast) => (&*cast.expr, Some(rows::pg_type(&cast.field))),
            Planned::Placeholder(it) => (expr, it.field.as_ref().map(rows::pg_type)),
            _ => (expr, None),
        };
        if let (Planned::Placeholder(placeholder), Some(pg_type)) = (operand, pg_type) {
            types.entry(placeholder.id.clone()).or_insert(pg_type);
        }
        Ok(TreeNodeRecursion::Continue)
    };
    drop(plan.apply_with_subqueries(|node| node.apply_expressions(|it| it.apply(&mut visit))));
    types
}

pub fn typed(value: Expr, pg_type: Option<&Type>) -> Result<Expr> {
    let Some(name) = pg_type.map(Type::name) else { return Ok(value) };
    match name.strip_prefix('_') {
        Some(element) => expression(&format!("$1::{element}[]"), &[value]),
        None => expression(&format!("$1::{name}"), &[value]),
    }
}

fn text(bytes: &[u8]) -> Result<Expr> {
    str::from_utf8(bytes)
        .map(string)
        .map_err(|_| SqlState::INVALID_TEXT.error("a parameter is not UTF-8"))
}

fn binary(bytes: &[u8], pg_type: &Type) -> Result<Expr> {
    if let (&Type::JSON, json) | (&Type::JSONB, [1, json @ ..]) = (pg_type, bytes) {
        return text(json);
    }
    let pg_type = if *pg_type == Type::OID_ARRAY { &Type::INT4_ARRAY } else { pg_type };
    // The library returns an instant as UTC without a zone.
    let zone =
        if [Type::TIMESTAMPTZ, Type::TIMESTAMPTZ_ARRAY].contains(pg_type) { "Z" } else { "" };
    let bind = Bind::new(None, None, vec![1], vec![Some(bytes.to_vec().into())], Vec::new());
    let statement = StoredStatement::new(String::new(), (), vec![Some(pg_type.clone())]);
    match deserialize_parameters(&Portal::try_new(&bind, Arc::new(statement))?, &[None])? {
        ParamValues::List(values) if values.len() == 1 => constant(&values[0].value, zone),
        _ => Err(not_supported(format!("a binary parameter of type {pg_type}"))),
    }
}

fn constant(value: &ScalarValue, zone: &str) -> Result<Expr> {
    Ok(match value {
        _ if value.is_null() => Expr::value(Value::Null),
        ScalarValue::Binary(Some(bytes)) => {
            string(bytes.iter().fold("\\x".to_owned(), |hex, it| hex + &format!("{it:02x}")))
        }
        ScalarValue::List(list) => {
            let values = list.value(0);
            let each = (0..values.len())
                .map(|index| constant(&ScalarValue::try_from_array(&values, index)?, zone));
            Expr::Array(Array { elem: each.collect::<Result<_>>()?, named: true })
        }
        ScalarValue::TimestampMicrosecond(_, None) => {
            string(format!("{}{zone}", value.cast_to(&DataType::Utf8)?))
        }
        _ => string(value.cast_to(&DataType::Utf8)?.to_string()),
    })
}
