//! Names a query's columns as PostgreSQL does. DataFusion needs unique names, so a repeated one
//! gets a suffix that results don't show.

use std::collections::BTreeSet;

use datafusion::sql::sqlparser::ast::{
    DataType, Expr, Ident, ObjectName, ObjectNamePart, SelectItem, TableAlias, TableAliasColumnDef,
    TableFactor,
};

const SUFFIX: char = '\u{1f}';

pub fn column_name(unique: &str) -> &str {
    unique.split(SUFFIX).next().unwrap_or(unique)
}

pub fn name_columns(items: &mut [SelectItem]) {
    let has_all = items.iter().any(|item| matches!(item, SelectItem::Wildcard(_)));
    let mut taken = BTreeSet::new();
    for (position, item) in items.iter_mut().enumerate() {
        let (expr, mut name, is_column) = match &*item {
            SelectItem::ExprWithAlias { expr, alias } => (expr, folded(alias), false),
            SelectItem::UnnamedExpr(expr) => {
                let name = name_of(expr).unwrap_or("?column?".into());
                let is_column = matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_))
                    && name != "current_schema";
                (expr, name, is_column)
            }
            _ => continue,
        };
        let may_repeat = matches!(&*item, SelectItem::UnnamedExpr(it) if is_named_as_column(it));
        if !taken.insert(name.clone()) || (may_repeat && has_all) {
            name = format!("{name}{SUFFIX}{position}");
        } else if is_column {
            continue;
        }
        *item =
            SelectItem::ExprWithAlias { expr: expr.clone(), alias: Ident::with_quote('"', name) };
    }
}

/// DataFusion would look a table function up as it is spelled.
pub fn fold_function(table: &mut TableFactor) {
    if let TableFactor::Table { name, args: Some(_), .. } = table
        && let Some(ObjectNamePart::Identifier(function)) = name.0.last_mut()
    {
        function.value = folded(function);
    }
}

/// The column of a series has the name of its table.
pub fn name_series(table: &mut TableFactor) {
    if let TableFactor::Table { name, args: Some(_), alias, .. } = table
        && unqualified(name) == "generate_series"
    {
        let name = Ident::new("generate_series");
        let alias =
            alias.get_or_insert(TableAlias { explicit: true, name, columns: Vec::new(), at: None });
        if alias.columns.is_empty() {
            alias.columns.push(TableAliasColumnDef { name: alias.name.clone(), data_type: None });
        }
    }
}

/// The name without its schema.
pub fn unqualified(name: &ObjectName) -> String {
    name.0.last().and_then(|part| part.as_ident()).map(folded).unwrap_or_default()
}

fn is_named_as_column(expr: &Expr) -> bool {
    match expr {
        Expr::Cast { expr, .. } | Expr::Nested(expr) => is_named_as_column(expr),
        _ => matches!(expr, Expr::Identifier(_) | Expr::CompoundIdentifier(_)),
    }
}

fn name_of(expr: &Expr) -> Option<String> {
    Some(match expr {
        Expr::Identifier(name) => folded(name),
        Expr::CompoundIdentifier(names) => folded(names.last()?),
        Expr::Function(call) => unqualified(&call.name),
        Expr::Nested(expr) => name_of(expr)?,
        Expr::Cast { expr, data_type, .. } => name_of(expr).unwrap_or(type_name(data_type)),
        Expr::TypedString(it) => type_name(&it.data_type),
        Expr::Subquery(query) => match query.body.as_select()?.projection.first()? {
            SelectItem::ExprWithAlias { alias, .. } => folded(alias),
            SelectItem::UnnamedExpr(only) => name_of(only)?,
            _ => return None,
        },
        Expr::AtTimeZone { .. } => "timezone".into(),
        Expr::Case { .. } => "case".into(),
        Expr::Ceil { .. } => "ceil".into(),
        Expr::Exists { .. } => "exists".into(),
        Expr::Extract { .. } => "extract".into(),
        Expr::Floor { .. } => "floor".into(),
        Expr::Substring { .. } => "substring".into(),
        _ => return None,
    })
}

fn type_name(data_type: &DataType) -> String {
    match data_type.to_string().to_lowercase().as_str() {
        "int" | "integer" => "int4".into(),
        "bigint" => "int8".into(),
        "float" | "double precision" => "float8".into(),
        other => other.split('(').next().unwrap_or(other).into(),
    }
}

pub fn folded(name: &Ident) -> String {
    if name.quote_style.is_some() { name.value.clone() } else { name.value.to_ascii_lowercase() }
}
